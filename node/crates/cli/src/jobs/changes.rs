//! Prints what experiments have changed and gained: `fnode jobs --changes`, lines of `fnode show`, and the main metrics
//! in the tables of pipelines, schedules and models.

use api::error::ErrorCode;
use api::job::compare::{CompareKind, CompareRow};
use api::job::experiment::{ExperimentChange, ExperimentResult};
use api::job::{JobLine, columns};
use comfy_table::Cell;
use serde::Serialize;

use super::compare::{distinct_texts, title};
use crate::error::message;
use crate::output::time::{ago, now_unix_ms};
use crate::output::tracking::shown;
use crate::output::{Printer, say, screen, table};
use client::error::ClientError;
use client::{Client, segment};

/// Number of differences in a row of a table, and in the details of one experiment.
const IN_ROW: usize = 4;
const IN_DETAILS: usize = 8;

#[derive(Serialize)]
struct ChangedExperiments<'a> {
    jobs: Vec<ChangedExperiment<'a>>,
}

#[derive(Serialize)]
struct ChangedExperiment<'a> {
    #[serde(flatten)]
    line: &'a JobLine,
    change: Option<ExperimentChange>,
}

/// `None` if the node does not know the experiment.
async fn read(client: &mut Client, id: &str) -> Result<Option<ExperimentChange>, ClientError> {
    match client.get(&format!("/experiments/{}/change", segment(id))).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => Ok(None),
        change => change.map(Some),
    }
}

/// For details that are useful without the change.
pub(crate) async fn read_or_warn(client: &mut Client, id: &str) -> Option<ExperimentChange> {
    read(client, id).await.unwrap_or_else(|error| {
        say(&format!("fnode: cannot compare it with the previous experiment: {}", message(&error)));
        None
    })
}

pub(super) async fn print_list(client: &mut Client, lines: &[JobLine], output: Printer) -> Result<(), ClientError> {
    let mut jobs = Vec::new();
    for line in lines {
        let change = match line.array {
            None => read(client, &line.id).await?,
            // A sweep stands for its best trial. An array, or a sweep without a result, has none.
            Some(_) => match read(client, &format!("{}/best", line.id)).await {
                Err(error) if error.has_code(ErrorCode::Conflict) => None,
                change => change?,
            },
        };
        jobs.push(ChangedExperiment { line, change });
    }
    output.print(&ChangedExperiments { jobs }, |all| list_text(&all.jobs, super::shown_ids(lines), output))
}

fn list_text(experiments: &[ChangedExperiment<'_>], ids: Vec<String>, output: Printer) -> String {
    let row = |(ChangedExperiment { line, change }, id): (&ChangedExperiment<'_>, String)| {
        let change = change.clone().unwrap_or_default();
        let changed = change
            .previous
            .as_ref()
            .map(|previous| format!("since {}: {}", label(previous), differences(&change, IN_ROW).join(", ")));
        vec![
            Cell::new(id),
            Cell::new(&line.project),
            Cell::new(&line.name),
            super::state_cell(line, output),
            Cell::new(&line.user),
            Cell::new(format!("{} ago", ago(line.submitted_unix_ms, now_unix_ms()))),
            Cell::new(result_text(&change)),
            Cell::new(changed.unwrap_or_default()),
        ]
    };
    let titles = ["job", "project", "name", "state", "user", "submitted", "result", "changed"];
    table(&titles, experiments.iter().zip(ids).map(row))
}

/// The lines for the details of a job or a pipeline. They are empty for a first experiment.
pub(crate) fn fields(change: Option<&ExperimentChange>) -> [(&'static str, String); 3] {
    let texts = change.and_then(|change| {
        let previous = change.previous.as_ref()?;
        let command = format!("fnode job compare {} {}", short_id(previous), short_id(&change.current));
        let kind = if previous.is_pipeline { "pipeline" } else { "job" };
        let changed = differences(change, IN_DETAILS).join("\n");
        Some([format!("{kind} {}; see {command}", label(previous)), changed, result_text(change)])
    });
    let [previous, changed, result] = texts.unwrap_or_default();
    [("previous", previous), ("changed", changed), ("result", result)]
}

/// The id of a pipeline begins like those of its steps, and a trial's like those of other rounds.
fn short_id(experiment: &ExperimentResult) -> String {
    if experiment.is_pipeline || experiment.id.contains('/') {
        return experiment.id.clone();
    }
    screen::short_ids(vec![experiment.id.clone()]).concat()
}

fn label(experiment: &ExperimentResult) -> String {
    match experiment.id.split_once('/') {
        _ if experiment.name.is_empty() => screen::short_ids(vec![experiment.id.clone()]).concat(),
        Some((_, index)) => format!("{}/{index}", experiment.name),
        None => experiment.name.clone(),
    }
}

/// For example `auc 0.773 (+0.0149, better)`.
fn result_text(change: &ExperimentChange) -> String {
    if change.current.value.is_null() {
        return String::new();
    }
    let before = change.previous.as_ref().and_then(|previous| columns::number(&previous.value));
    let gain = columns::number(&change.current.value).zip(before).map(|(now, before)| now - before);
    let verdict = match gain.filter(|gain| gain.is_finite()) {
        None => String::new(),
        Some(0.0) => " (the same)".to_owned(),
        Some(gain) => {
            let word = match gain * f64::from(change.direction) {
                0.0 => "",
                weighted if weighted > 0.0 => ", better",
                _ => ", worse",
            };
            format!(" ({}{}{word})", if gain > 0.0 { "+" } else { "" }, shown(&gain.into()))
        }
    };
    format!("{} {}{verdict}", change.metric, shown(&change.current.value))
}

fn differences(change: &ExperimentChange, max: usize) -> Vec<String> {
    let mut texts: Vec<String> = change.differences.iter().take(max).map(difference_text).collect();
    match change.differences.len() - texts.len() + change.more as usize {
        0 if texts.is_empty() => texts.push("nothing that was recorded".to_owned()),
        0 => {}
        more => texts.push(format!("and {more} more")),
    }
    texts
}

fn difference_text(row: &CompareRow) -> String {
    if row.kind == CompareKind::EarlierResult {
        let another = if row.is_input { "another " } else { "" };
        return format!("got {another}{} from an earlier job", row.name.trim_start_matches("file "));
    }
    let name = title(row);
    if let (Some(path), [before, now]) = (name.strip_prefix("file "), row.values.as_slice()) {
        let verb = if before.is_null() {
            "added"
        } else if now.is_null() {
            "removed"
        } else {
            "edited"
        };
        return format!("{path} {verb}");
    }
    let start = if row.kind == CompareKind::Parameter { "params." } else { "key " };
    format!("{} {}", name.strip_prefix(start).unwrap_or(&name), distinct_texts(row).join(" → "))
}

//! Prints pipelines, and follows one to its end. Ctrl-C ends the command, and the pipeline continues. If the daemon
//! restarts, the command reconnects.

use std::time::Duration;

use api::job::experiment::ExperimentChange;
use api::pipeline::{PipelineDetails, PipelineLine, PipelineStatus, Pipelines, StepInfo, StepStatus};
use api::submit::TriggerOption;
use comfy_table::{Cell, Color};
use serde::de::IgnoredAny;

use super::file::PipelineFile;
use super::path;
use crate::args::PipelineFollowArgs;
use crate::exit::Exit;
use crate::follow::{interruptible, is_passing, reconnect};
use crate::jobs::changes;
use crate::output::metric_columns::MetricColumns;
use crate::output::screen::shortest_name;
use crate::output::time::{ago, length, now_unix_ms};
use crate::output::tracking;
use crate::output::{Printer, fields, say, serde_text, table};
use client::error::ClientError;
use client::find_job::own_user;
use client::report::counted;
use client::{Client, query};

/// Seconds for which a request waits for the end of a step, while the progress is shown and while it is not.
const WATCH_S: u64 = 1;
const WAIT_S: u64 = 30;
/// The list has the main metrics after the state.
const METRICS_COLUMN: usize = 5;
/// Minimum time between two requests.
const PAUSE: Duration = Duration::from_millis(50);

/// What the text of a pipeline has beyond its JSON.
#[derive(Default)]
struct Results {
    metrics: String,
    change: Option<ExperimentChange>,
    /// What suggested commands call the pipeline.
    short_name: String,
}

impl Results {
    async fn read(client: &mut Client, pipeline: &PipelineDetails, output: Printer) -> Result<Self, ClientError> {
        let PipelineLine { id, name, project, user, state, .. } = &pipeline.line;
        let columns = MetricColumns::read(client, [id.as_str()].into_iter(), output).await?;
        let metrics = columns.experiment(id).map(|it| tracking::metrics(&it.tracking.metrics)).unwrap_or_default();
        let change = if *state == PipelineStatus::Running { None } else { changes::read_or_warn(client, id).await };
        let mut is_newest = false;
        if *state != PipelineStatus::Completed && own_user(client).await? == *user {
            let query = query(&[("project", project.as_str()), ("user", user), ("limit", "1")]);
            let newest: Pipelines = client.get(&format!("/pipelines{query}")).await?;
            is_newest = newest.pipelines.first().is_some_and(|newest| newest.id == *id);
        }
        Ok(Self { metrics, change, short_name: shortest_name(id, if is_newest { name } else { "" }, project) })
    }
}

pub(super) async fn present(
    mut client: Client,
    mut pipeline: PipelineDetails,
    then: PipelineFollowArgs,
    output: Printer,
) -> Result<Exit, ClientError> {
    pipeline.warnings.iter().for_each(|warning| say(&format!("fnode: warning: {warning}")));
    let follows = then.watch || then.wait;
    if follows {
        let id = pipeline.line.id.clone();
        let Some(ended) = interruptible(follow(&mut client, pipeline, then.watch)).await else {
            say(&format!("\nfnode: pipeline {id} continues; stop it with: fnode pipeline stop {id}"));
            return Ok(Exit::Interrupted);
        };
        pipeline = ended.inspect_err(|error| {
            if is_passing(error) {
                say(&format!(
                    "fnode: pipeline {id} was accepted, and is not stopped; wait for it with: fnode wait {id}"
                ));
            }
        })?;
    }
    for (name, job) in
        pipeline.steps.iter().filter_map(|it| Some((&it.name, it.job.as_ref().filter(|job| !job.warning.is_empty())?)))
    {
        say(&format!("fnode: warning: step {name}: {}", client::report::clean(&job.warning, &[])));
    }
    let results =
        if output.is_json() { Results::default() } else { Results::read(&mut client, &pipeline, output).await? };
    output.print(&pipeline, |pipeline| text(pipeline, &results, output))?;
    Ok(if follows && pipeline.line.state != PipelineStatus::Completed { Exit::Failed } else { Exit::Done })
}

async fn follow(
    client: &mut Client,
    mut pipeline: PipelineDetails,
    is_shown: bool,
) -> Result<PipelineDetails, ClientError> {
    let mut shown: Vec<String> = Vec::new();
    let mut announced = std::collections::BTreeSet::new();
    loop {
        for (name, job) in pipeline.steps.iter().filter_map(|step| Some((&step.name, step.job.as_ref()?))) {
            if !job.cache.is_empty() && announced.insert(job.id.clone()) {
                say(&format!("fnode: step {name} {}", client::report::clean(&job.cache, &[])));
            }
        }
        if pipeline.line.state != PipelineStatus::Running {
            return Ok(pipeline);
        }
        let lines: Vec<String> = pipeline.steps.iter().filter(|_| is_shown).map(progress).collect();
        lines.iter().filter(|line| !shown.contains(line)).for_each(|line| say(line));
        shown = lines;
        let is_starting = pipeline.steps.iter().any(|step| step.state == StepStatus::Queued);
        match next(client, &pipeline, if is_shown || is_starting { WATCH_S } else { WAIT_S }).await {
            Ok(next) => pipeline = next,
            Err(error) if is_passing(&error) => reconnect(client, error).await?,
            Err(error) => return Err(error),
        }
    }
}

/// Waits a while for the end of a step, and reads the pipeline again.
async fn next(client: &mut Client, pipeline: &PipelineDetails, seconds: u64) -> Result<PipelineDetails, ClientError> {
    tokio::time::sleep(PAUSE).await;
    if let Some(job) = pipeline.steps.iter().find_map(|step| step.job.as_ref().filter(|_| step.state.is_active())) {
        client.get::<IgnoredAny>(&format!("/jobs/{}/wait?timeout_s={seconds}", job.id)).await?;
    }
    client.get(&path(&pipeline.line.id)).await
}

fn progress(step: &StepInfo) -> String {
    let node = step.job.as_ref().and_then(|job| job.node.as_ref()).filter(|_| step.state == StepStatus::Running);
    let node = node.map(|node| format!(" on {}", node.name)).unwrap_or_default();
    let reason = if step.reason.is_empty() { String::new() } else { format!(" ({})", step.reason) };
    format!("{}: {}{node}{reason}", step.name, step.state.as_str())
}

fn text(pipeline: &PipelineDetails, results: &Results, output: Printer) -> String {
    let (short, [previous, changed, result]) = (&results.short_name, changes::fields(results.change.as_ref()));
    let PipelineLine { id, name, project, user, state, retries, .. } = &pipeline.line;
    let params: Vec<String> = pipeline.params.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let failed = pipeline.steps.iter().find(|step| step.state == StepStatus::Failed).and_then(|step| step.job.as_ref());
    let next = match (state, failed) {
        (PipelineStatus::Completed, _) => String::new(),
        (PipelineStatus::Running, _) => format!("fnode pipeline show --watch {short}"),
        (_, Some(job)) if job.array.is_none() => format!("fnode logs {}    fnode pipeline retry {short}", job.id),
        _ => format!("fnode pipeline retry {short}"),
    };
    let head = fields(&[
        ("pipeline", format!("{name} ({id})")),
        ("project", format!("{project}, by {user}")),
        ("state", serde_text(state)),
        ("params", params.join(" ")),
        ("metrics", results.metrics.clone()),
        previous,
        changed,
        result,
        ("retries", if *retries == 0 { String::new() } else { retries.to_string() }),
        ("next", next),
        (
            "",
            if *state == PipelineStatus::Failed { "after a change of the code, retry with --fresh" } else { "" }.into(),
        ),
    ]);
    let rows = pipeline.steps.iter().map(|step| row(step, output));
    format!("{head}\n{}", table(&["step", "state", "needs", "job", "node", "time", "detail"], rows))
}

fn row(step: &StepInfo, output: Printer) -> Vec<Cell> {
    let colour = match step.state {
        StepStatus::Completed => Color::Green,
        StepStatus::Failed | StepStatus::Missing => Color::Red,
        StepStatus::Running => Color::Cyan,
        StepStatus::Queued | StepStatus::Waiting => Color::Yellow,
        StepStatus::Skipped | StepStatus::Stopped => Color::DarkGrey,
    };
    let job = step.job.clone().unwrap_or_default();
    let took = |started: u64| length(job.ended_unix_ms.unwrap_or_else(now_unix_ms).saturating_sub(started));
    vec![
        Cell::new(&step.name),
        output.cell(step.state.as_str(), colour),
        Cell::new(some_names(&step.needs)),
        Cell::new(step.sweep.as_ref().map_or(job.id.clone(), |sweep| format!("sweep {sweep}"))),
        Cell::new(job.node.as_ref().map_or("", |node| &node.name)),
        Cell::new(job.started_unix_ms.map(took).unwrap_or_default()),
        Cell::new(match step.reason.as_str() {
            "" if step.is_reused => "kept from an earlier try",
            "" if step.is_continued => "continued from its checkpoint",
            reason => reason,
        }),
    ]
}

pub(super) fn list_text(list: &Pipelines, metrics: &MetricColumns, output: Printer) -> String {
    if list.pipelines.is_empty() {
        return "no pipelines; start one with: fnode pipeline run FILE".to_owned();
    }
    let row = |line: &PipelineLine| {
        let colour = match line.state {
            PipelineStatus::Completed => Color::Green,
            PipelineStatus::Running => Color::Cyan,
            PipelineStatus::Stopped => Color::DarkGrey,
            PipelineStatus::Failed | PipelineStatus::Incomplete => Color::Red,
        };
        let counts: Vec<String> = line.counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
        let cells = vec![
            Cell::new(&line.id),
            Cell::new(&line.name),
            Cell::new(&line.project),
            Cell::new(&line.user),
            output.cell(&serde_text(&line.state), colour),
            Cell::new(counts.join(", ")),
            Cell::new(ago(line.submitted_unix_ms, now_unix_ms())),
        ];
        metrics.among_cells(cells, METRICS_COLUMN, &line.id)
    };
    let titles =
        metrics.among_titles(&["pipeline", "name", "project", "user", "state", "steps", "age"], METRICS_COLUMN);
    table(&titles, list.pipelines.iter().map(row))
}

pub(super) fn preview_text(file: &PipelineFile) -> String {
    let steps = &file.request.definition.steps;
    let rows = file.graph.iter().filter_map(|step| {
        let request = steps.iter().find(|request| request.name == step.name)?;
        let when = (request.when != TriggerOption::AllSucceeded).then(|| serde_text(&request.when));
        let conditions: Vec<String> =
            when.into_iter().chain(Some(step.condition.clone()).filter(|it| !it.is_empty())).collect();
        let cells = [step.name.clone(), some_names(&step.needs), conditions.join(", "), request.job.command.join(" ")];
        Some(cells.map(Cell::new).into())
    });
    let head = fields(&[
        ("pipeline", format!("{} in project {}", file.request.name, file.request.project)),
        ("steps", format!("{}; nothing was submitted", counted(steps.len(), "step"))),
    ]);
    format!("{head}\n{}", table(&["step", "needs", "if", "command"], rows))
}

/// A step may wait for a whole matrix.
fn some_names(names: &[String]) -> String {
    if names.len() <= 8 { names.join(", ") } else { format!("{} and {} more", names[..3].join(", "), names.len() - 3) }
}

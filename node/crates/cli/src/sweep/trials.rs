//! `fnode sweep trials`, `best` and `export`: the trials of a sweep as tables.

use std::collections::{BTreeMap, BTreeSet};

use comfy_table::{Cell, Color};
use serde_json::{Value, json};

use super::overview::{metric, number, result};
use super::{details, word};
use crate::args::{ExportFormat, SweepBestArgs, SweepExportArgs, SweepTrialsArgs};
use crate::exit::Exit;
use crate::jobs::export::{ExportTarget, Spool, print_exported};
use crate::output::sheet::{ColumnKind, SheetColumn};
use crate::output::time::{length, now_unix_ms};
use crate::output::tracking::shown;
use crate::output::{ColumnRank, Printer, fields, ranked_table, say, screen};
use api::error::ErrorBody;
use api::sweep::{SweepDetails, TrialInfo, TrialPage, TrialQuery, TrialSort, TrialStatus};
use client::error::ClientError;
use client::{Client, query};

/// Number of trials per request of an export.
const PAGE: u32 = 2_000;
/// The columns of an export that come before the parameters.
const EXPORTED: [(&str, ColumnKind); 10] = [
    ("trial", ColumnKind::Whole),
    ("job", ColumnKind::Text),
    ("state", ColumnKind::Text),
    ("value", ColumnKind::Number),
    ("step", ColumnKind::Whole),
    ("node", ColumnKind::Text),
    ("attempts", ColumnKind::Whole),
    ("started_unix_ms", ColumnKind::Whole),
    ("ended_unix_ms", ColumnKind::Whole),
    ("compute_ms", ColumnKind::Whole),
];

type TrialParams = BTreeMap<String, Value>;

pub(super) async fn page(client: &mut Client, id: &str, wanted: &TrialQuery) -> Result<TrialPage, ClientError> {
    let pairs = [
        ("sort", word(wanted.sort)),
        ("state", word(wanted.state)),
        ("offset", wanted.offset.to_string()),
        ("limit", wanted.limit.map(|limit| limit.to_string()).unwrap_or_default()),
    ];
    client.get(&format!("/sweeps/{id}/trials{}", query(&pairs))).await
}

pub(super) async fn list(mut client: Client, args: &SweepTrialsArgs, output: Printer) -> Result<Exit, ClientError> {
    let sweep = details(&mut client, &args.name.sweep).await?;
    let wanted =
        TrialQuery { state: args.state, offset: args.offset, limit: Some(args.limit), sort: TrialSort::Number };
    let page = page(&mut client, &sweep.line.id, &wanted).await?;
    output.print(&page, |page| match page.trials.as_slice() {
        [] => "no such trials".to_owned(),
        trials => trials_table(&sweep, trials, output),
    })?;
    let next = args.offset.saturating_add(args.limit);
    if next < page.total && !output.is_json() {
        say(&format!("fnode: there are {} more; show them with --offset {next}", page.total - next));
    }
    Ok(Exit::Done)
}

pub(super) async fn best(mut client: Client, args: &SweepBestArgs, output: Printer) -> Result<Exit, ClientError> {
    let details = details(&mut client, &args.name.sweep).await?;
    let sweep = &details.line;
    let wanted = TrialQuery { sort: TrialSort::Best, limit: Some(args.limit), ..TrialQuery::default() };
    let mut page = page(&mut client, &sweep.id, &wanted).await?;
    page.trials.retain(|trial| trial.state != TrialStatus::Failed);
    let Some(first) = page.trials.first() else {
        let hint = match &sweep.objective {
            None => "its file has no `metric`, so trials are not compared".to_owned(),
            Some(_) if !details.warning.is_empty() => details.warning.clone(),
            Some(_) => format!("see fnode sweep show {}", sweep.id),
        };
        return Err(ClientError::Refused(ErrorBody::not_found(
            format!("no trial of sweep {} has a result", sweep.id),
            hint,
        )));
    };
    let mut rows = Vec::new();
    let mut table = String::new();
    if args.limit == 1 {
        let step = first.step.filter(|_| !sweep.scheduler.is_empty()).map(|step| format!(" at step {step}"));
        let exact = assignments(&details, first, Value::to_string);
        rows.push(("trial", format!("{} ({})", first.number, word(first.state))));
        rows.push(("result", result(sweep, first) + &step.unwrap_or_default()));
        rows.push(("params", exact.join("\n")));
    } else {
        table = trials_table(&details, &page.trials, output) + "\n\n";
    }
    let commands = [("its log", "logs"), ("its files", "job get"), ("run again", "job rerun")];
    rows.extend(commands.map(|(what, command)| (what, format!("fnode {command} {}", first.job))));
    output.finish(&page, |_| table + &fields(&rows))
}

pub(super) async fn export(mut client: Client, args: &SweepExportArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = details(&mut client, &args.name.sweep).await?.line.id;
    let mut target = ExportTarget::open(&args.out)?;
    let mut spool = Spool::new(EXPORTED.map(|(name, kind)| SheetColumn { name: name.to_owned(), kind }).into())?;
    let mut wanted = TrialQuery { limit: Some(PAGE), ..TrialQuery::default() };
    loop {
        let page = page(&mut client, &id, &wanted).await?;
        page.trials.into_iter().try_for_each(|trial| spool.push(exported(trial)))?;
        wanted.offset = wanted.offset.saturating_add(PAGE);
        if wanted.offset >= page.total {
            break;
        }
    }
    let format = args.format.unwrap_or_else(|| ExportFormat::of_file(&args.out, output.is_json()));
    let rows = spool.write(format, target.writer()?)?;
    target.finish(&args.out)?;
    print_exported(&args.out, rows, "trials", output).map(|()| Exit::Done)
}

fn exported(trial: TrialInfo) -> Vec<(String, Value)> {
    let values: [Value; EXPORTED.len()] = [
        json!(trial.number),
        json!(trial.job),
        json!(trial.state),
        json!(trial.value),
        json!(trial.step),
        json!(trial.node),
        json!(trial.attempts),
        json!(trial.started_unix_ms),
        json!(trial.ended_unix_ms),
        json!(trial.compute_ms),
    ];
    let params = trial.params.into_iter().map(|(name, value)| (format!("params.{name}"), value));
    EXPORTED.iter().map(|(name, _)| (*name).to_owned()).zip(values).chain(params).collect()
}

/// The parameters of a trial as `name = value`. If there are many, a terminal shows only those that the sweep varies.
pub(super) fn assignments(sweep: &SweepDetails, trial: &TrialInfo, text: fn(&Value) -> String) -> Vec<String> {
    let line = |(name, value): (&String, &Value)| {
        ((!is_fixed(sweep, name)).then_some(()), format!("{name} = {}", text(value)))
    };
    screen::chosen(trial.params.iter().map(line).collect())
}

pub(super) fn is_fixed(sweep: &SweepDetails, name: &str) -> bool {
    sweep.parameters.iter().any(|it| it.name == name && it.values.len() == 1)
}

/// The names that occur in any of the parameters.
pub(super) fn parameter_names<'a>(all: impl Iterator<Item = &'a TrialParams>) -> Vec<String> {
    all.flat_map(TrialParams::keys).collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

pub(super) fn parameter_cells(names: &[String], params: &TrialParams) -> Vec<Cell> {
    names.iter().map(|name| Cell::new(params.get(name).map(shown).unwrap_or_default())).collect()
}

fn trials_table(sweep: &SweepDetails, trials: &[TrialInfo], output: Printer) -> String {
    let before = |trial: &TrialInfo| vec![Cell::new(trial.number), state_cell(trial.state, output)];
    let after = |trial: &TrialInfo| {
        let took = if trial.compute_ms > 0 { length(trial.compute_ms) } else { String::new() };
        vec![Cell::new(&trial.node), Cell::new(took), Cell::new(&trial.job)]
    };
    table_with_results(sweep, trials, (&["TRIAL", "STATE"], &before), (&["NODE", "TOOK", "JOB"], &after))
}

pub(super) fn running_table(sweep: &SweepDetails, trials: &[TrialInfo]) -> String {
    let before = |trial: &TrialInfo| {
        let since = trial.started_unix_ms.map(|started| length(now_unix_ms().saturating_sub(started)));
        vec![Cell::new(trial.number), Cell::new(&trial.node), Cell::new(since.unwrap_or_default())]
    };
    table_with_results(sweep, trials, (&["RUNNING", "NODE", "AGE"], &before), (&[], &|_| Vec::new()))
}

/// The titles of some columns, and their cells for a trial.
type Columns<'a> = (&'a [&'a str], &'a dyn Fn(&TrialInfo) -> Vec<Cell>);

/// A table that has the objective and the parameters between other columns. Their names keep their case.
fn table_with_results(details: &SweepDetails, trials: &[TrialInfo], before: Columns<'_>, after: Columns<'_>) -> String {
    let sweep = &details.line;
    let names = parameter_names(trials.iter().map(|trial| &trial.params));
    let (has_steps, metric) = (super::overview::has_steps(sweep), metric(sweep));
    let titles = before.0.iter().copied().chain(sweep.objective.as_ref().map(|_| metric.as_str()));
    let titles = titles.chain(has_steps.then_some("STEP")).chain(names.iter().map(String::as_str));
    let titles: Vec<String> = titles.chain(after.0.iter().copied()).map(str::to_owned).collect();
    let row = |trial: &TrialInfo| {
        let mut cells = before.1(trial);
        cells.extend(sweep.objective.as_ref().map(|_| Cell::new(trial.value.map(number).unwrap_or_default())));
        cells.extend(has_steps.then(|| Cell::new(trial.step.map(|step| step.to_string()).unwrap_or_default())));
        cells.extend(parameter_cells(&names, &trial.params));
        cells.extend(after.1(trial));
        cells
    };
    let mut ranks = vec![ColumnRank::Vital; titles.len() - names.len() - after.0.len()];
    ranks.extend(
        names.iter().map(|name| if is_fixed(details, name) { ColumnRank::Noise } else { ColumnRank::Usual(0) }),
    );
    ranked_table(&titles, &ranks, trials.iter().map(row))
}

fn state_cell(state: TrialStatus, output: Printer) -> Cell {
    let colour = match state {
        TrialStatus::Waiting | TrialStatus::Paused => Color::Yellow,
        TrialStatus::Running => Color::Cyan,
        TrialStatus::Completed => Color::Green,
        TrialStatus::Pruned => Color::Blue,
        TrialStatus::Failed => Color::Red,
        TrialStatus::Stopped => Color::Magenta,
    };
    output.cell(&word(state), colour)
}

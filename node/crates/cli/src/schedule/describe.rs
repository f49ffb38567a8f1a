//! The texts about schedules.

use std::collections::BTreeSet;
use std::time::Duration;

use comfy_table::Cell;

use crate::output::metric_columns::MetricColumns;
use crate::output::time::{date, exact, length, now_unix_ms};
use crate::output::{Printer, fields, serde_text, table};
use api::schedule::{ScheduleDetails, ScheduleInfo, SchedulePreview, TickInfo, TickTime};
use client::report::counted;

/// Number of rows of the history that are shown by default.
const ROWS: usize = 10;
/// The history has the main metrics after the state.
const METRICS_COLUMN: usize = 2;

pub(super) fn list(schedules: &[ScheduleInfo], output: Printer) -> String {
    if schedules.is_empty() {
        return "there are no schedules; add one with: fnode schedule add \"0 2 * * *\" . -- COMMAND".to_owned();
    }
    let row = |one: &ScheduleInfo| {
        let next = one.next.first().map_or_else(|| serde_text(&one.state), |next| next.local.clone());
        let texts = [one.name.clone(), one.project.clone(), one.user.clone(), one.words.clone(), next];
        let last = one.last.as_ref().map_or_else(|| Cell::new(""), |last| state(last, output));
        texts.into_iter().map(Cell::new).chain([last]).collect()
    };
    let rows = table(&["name", "project", "user", "when", "next", "last"], schedules.iter().map(row));
    crate::output::with_notes(rows, schedules.iter().map(|it| (&it.name, &it.conflict)))
}

pub(super) fn summary(details: &ScheduleDetails) -> String {
    fields(&first_fields(details))
}

fn first_fields(details: &ScheduleDetails) -> Vec<(&'static str, String)> {
    let schedule = &details.schedule;
    let mut lines = vec![
        ("schedule", schedule.name.clone()),
        ("state", serde_text(&schedule.state)),
        ("conflict", schedule.conflict.clone()),
        ("when", format!("{}, {} ({})", schedule.words, schedule.timezone, schedule.pattern)),
    ];
    lines.extend(next_fields(&schedule.next));
    lines.push(("variables", variables(details)));
    lines
}

/// The variables that the schedule has stored. They outlast the shell from which they came.
fn variables(details: &ScheduleDetails) -> String {
    let steps = details.pipeline.iter().flat_map(|pipeline| &pipeline.definition.steps).map(|step| &step.job);
    let mut parts = BTreeSet::new();
    for job in details.job.iter().chain(steps) {
        let given = job.env.keys().filter(|name| !proto::private::machine::is_of_machine(name));
        parts.extend(given.chain(job.shell.iter().flat_map(|shell| shell.shown.keys())).cloned());
        parts.extend(job.shell.iter().map(|shell| format!("those of the shell of {}", shell.user)));
    }
    Vec::from_iter(parts).join(", ")
}

/// Every run gets the files of that time, however the directory has changed since.
fn code(details: &ScheduleDetails) -> String {
    let steps = details.pipeline.iter().flat_map(|pipeline| &pipeline.definition.steps).map(|step| &step.job);
    let mut parts = Vec::from_iter(details.files_unix_ms.map(|at| format!("as submitted on {}", date(at))));
    if let Some(checkout) = details.job.iter().chain(steps).find_map(|job| job.checkout.as_ref()) {
        parts.push(crate::jobs::record::commit_text(checkout));
        parts.extend(checkout.is_dirty.then(|| "with uncommitted changes".to_owned()));
    }
    parts.join(", ")
}

fn next_fields(next: &[TickTime]) -> impl Iterator<Item = (&'static str, String)> {
    next.iter().enumerate().map(|(at, time)| match at {
        0 => ("next", format!("{} (in {})", time.local, length(time.unix_ms.saturating_sub(now_unix_ms())))),
        _ => ("", time.local.clone()),
    })
}

pub(super) fn preview(preview: &SchedulePreview) -> String {
    let when = ("when", format!("{}, {}", preview.words, preview.timezone));
    fields(&std::iter::once(when).chain(next_fields(&preview.next)).collect::<Vec<_>>())
}

pub(super) fn overview(details: &ScheduleDetails, metrics: &MetricColumns, all: bool, output: Printer) -> String {
    let schedule = &details.schedule;
    let duration = |seconds| (seconds > 0).then(|| format!("up to {}", exact(Duration::from_secs(seconds))));
    let mut lines = first_fields(details);
    lines.extend([
        ("project", schedule.project.clone()),
        ("user", schedule.user.clone()),
        ("command", schedule.command.join(" ")),
        ("code", code(details)),
        ("overlap", serde_text(&schedule.overlap)),
        ("catch-up", duration(schedule.catch_up_s).unwrap_or_else(|| "never".to_owned())),
        ("jitter", duration(schedule.jitter_s).unwrap_or_default()),
        ("start", schedule.start_unix_ms.map(date).unwrap_or_default()),
        ("end", schedule.end_unix_ms.map(date).unwrap_or_default()),
        ("fired by", format!("{}, or another node if that one fails", details.node)),
    ]);
    if details.history.is_empty() {
        return fields(&lines);
    }
    let row = |row: &TickInfo| {
        let since = row.first.as_ref().map(|first| format!("{} since {}: ", counted(row.count, "tick"), first.local));
        let run = row.job.as_ref().or(row.pipeline.as_ref()).map_or("", String::as_str);
        let reason = format!("{}{}", since.unwrap_or_default(), row.reason);
        let cells = vec![Cell::new(&row.tick.local), state(row, output), Cell::new(run), Cell::new(reason)];
        metrics.among_cells(cells, METRICS_COLUMN, run)
    };
    let rows = details.history.iter().take(if all { usize::MAX } else { ROWS }).map(row);
    format!(
        "{}\n{}",
        fields(&lines),
        table(&metrics.among_titles(&["tick", "state", "run", "reason"], METRICS_COLUMN), rows)
    )
}

fn state(row: &TickInfo, output: Printer) -> Cell {
    match row.state {
        Some(state) => output.state(state),
        None => Cell::new(if row.job.is_some() || row.pipeline.is_some() { "deleted" } else { "skipped" }),
    }
}

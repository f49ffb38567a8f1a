//! Describes a sweep for people: its progress, its best trial, its rungs, and which parameters matter.

use comfy_table::{Cell, Color};

use super::{chart, trials, word};
use crate::output::time::{length, now_unix_ms};
use crate::output::tracking::shortened;
use crate::output::tracking::shown;
use crate::output::{Printer, screen, table};
use api::job::{JobDetails, JobPage};
use api::sweep::{
    ParameterInfo, RungInfo, SweepDetails, SweepLine, SweepStatus, TrialCounts, TrialInfo, TrialQuery, TrialStatus,
};
use client::Client;
use client::error::ClientError;
use client::report::clean;
use client::report::counted;

const PROGRESS_WIDTH: usize = 40;
const BAR_WIDTH: usize = 20;
/// Maximum number of running trials and of rungs that are shown.
const ROWS_MAX: u32 = 8;
/// Number of characters after which the parameters of a trial continue in the next line.
const LINE_MAX: usize = 70;

/// A sweep with the trials that its description mentions.
pub(super) struct Overview {
    pub(super) sweep: SweepDetails,
    running: Vec<TrialInfo>,
    first_failed: Option<TrialInfo>,
    reused: Option<String>,
}

impl Overview {
    pub(super) async fn read(client: &mut Client, sweep: SweepDetails) -> Result<Self, ClientError> {
        let SweepLine { id, trials: counts, .. } = &sweep.line;
        let first = |state, limit| TrialQuery { state: Some(state), limit: Some(limit), ..TrialQuery::default() };
        let (mut running, mut first_failed) = (Vec::new(), None);
        if counts.running > 0 {
            running = trials::page(client, id, &first(TrialStatus::Running, ROWS_MAX)).await?.trials;
        }
        if counts.failed > 0 {
            first_failed = trials::page(client, id, &first(TrialStatus::Failed, 1)).await?.trials.pop();
        }
        // A round that cannot be read, such as a deleted one, must not hide the sweep.
        let reused = reused(client, &sweep).await.unwrap_or_default();
        Ok(Self { sweep, running, first_failed, reused })
    }

    pub(super) fn text(&self, output: Printer) -> String {
        let sweep = &self.sweep;
        let running = if self.running.is_empty() { String::new() } else { trials::running_table(sweep, &self.running) };
        let sections = [self.summary(output), self.curve(output), rungs(&sweep.rungs), parameters(sweep), running];
        let sections = sections.iter().map(|section| section.trim_end()).filter(|section| !section.is_empty());
        sections.collect::<Vec<_>>().join("\n\n") + "\n"
    }

    /// The first lines of [`Self::text`].
    pub(super) fn summary(&self, output: Printer) -> String {
        let (sweep, line) = (&self.sweep, &self.sweep.line);
        let name = if line.name.is_empty() { line.id.clone() } else { format!("{} ({})", line.name, line.id) };
        let reason = if line.reason.is_empty() { String::new() } else { format!(": {}", clean(&line.reason, &[])) };
        let state = output.paint(&word(line.state), state_colour(line.state));
        let mut rows = vec![
            ("sweep", clean(&name, &[])),
            ("state", format!("{state}{reason}")),
            ("search", clean(&search(sweep), &[])),
            ("trials", format!("{}  {}/{}", progress(line.trials, output), ended(line.trials), line.trials.total)),
            ("", counts(line.trials)),
            ("time", time(sweep)),
        ];
        rows.extend(self.reused.clone().map(|text| ("reused", text)));
        if let Some(best) = &line.best {
            let result = output.paint(&clean(&result(line, best), &[]), Color::Green);
            let step = best.step.filter(|_| has_steps(line)).map(|step| format!(" at step {step}"));
            rows.push(("best", format!("{result} in trial {}{}", best.number, step.unwrap_or_default())));
            rows.extend(
                wrapped(trials::assignments(sweep, best, shown)).into_iter().map(|text| ("", clean(&text, &[]))),
            );
        }
        if let Some(failed) = &self.first_failed {
            rows.push(("failed", format!("see why: fnode logs {}", failed.job)));
            rows.push(("", format!("run them again: fnode sweep resume --failed {}", line.id)));
        }
        if !sweep.warning.is_empty() {
            rows.push(("warning", output.paint(&clean(&sweep.warning, &[]), Color::Yellow)));
        }
        // `fields` would escape the colours.
        rows.iter().map(|(name, value)| screen::hanging(&format!("{name:7}  "), value)).collect()
    }

    fn curve(&self, output: Printer) -> String {
        let line = &self.sweep.line;
        let curve = chart::curve(&self.sweep.improvements, line.trials.completed + line.trials.pruned);
        if curve.is_empty() {
            return curve;
        }
        let lines: Vec<String> = curve.lines().map(|line| output.paint(line, Color::Cyan)).collect();
        format!("BEST {} SO FAR\n{}", clean(&metric(line), &[]), lines.join("\n"))
    }
}

/// Says how many trials of an ended sweep did not have to run. It reads only the first page of each round.
async fn reused(client: &mut Client, sweep: &SweepDetails) -> Result<Option<String>, ClientError> {
    let (mut count, mut is_partial) = (0, false);
    for round in sweep.rounds.iter().filter(|_| sweep.line.ended_unix_ms.is_some()) {
        let job: JobDetails = client.get(&format!("/jobs/{round}")).await?;
        if job.options.iter().any(|word| word.starts_with("--cache")) {
            let page: JobPage = client.get(&format!("/jobs/{round}/members?limit=1000")).await?;
            count += page.jobs.iter().filter(|job| job.reused_from.is_some()).count();
            is_partial |= !page.next.is_empty();
        }
    }
    let (bound, total) = (if is_partial { "at least " } else { "" }, counted(sweep.line.trials.total, "trial"));
    Ok((count > 0).then(|| format!("{bound}{count} of {total}, from earlier jobs")))
}

pub(super) fn state_colour(state: SweepStatus) -> Color {
    match state {
        SweepStatus::Running => Color::Cyan,
        SweepStatus::Paused => Color::Yellow,
        SweepStatus::Completed => Color::Green,
        SweepStatus::Failed => Color::Red,
        SweepStatus::Stopped => Color::Magenta,
    }
}

/// A number with at most five significant digits.
pub(super) fn number(value: f64) -> String {
    shown(&value.into())
}

/// The objective, such as `loss` for the last value, or `min:loss`.
pub(super) fn metric(sweep: &SweepLine) -> String {
    match &sweep.objective {
        Some(objective) if is_summarized(sweep) => format!("{}:{}", objective.summary, objective.metric),
        Some(objective) => objective.metric.clone(),
        None => "value".to_owned(),
    }
}

fn is_summarized(sweep: &SweepLine) -> bool {
    sweep.objective.as_ref().is_some_and(|objective| !["", "last"].contains(&objective.summary.as_str()))
}

/// Whether the values of its trials are from different steps.
pub(super) fn has_steps(sweep: &SweepLine) -> bool {
    !sweep.scheduler.is_empty() || is_summarized(sweep)
}

/// The objective of a trial, such as `loss 0.25`.
pub(super) fn result(sweep: &SweepLine, trial: &TrialInfo) -> String {
    match trial.mean.zip(trial.seeds) {
        Some((mean, seeds)) => format!("{} {} (mean of {seeds} seeds)", metric(sweep), number(mean)),
        None => trial.value.map(|value| format!("{} {}", metric(sweep), number(value))).unwrap_or_default(),
    }
}

/// The search and the scheduler, such as `tpe with asha`.
pub(super) fn method(sweep: &SweepLine) -> String {
    if sweep.scheduler.is_empty() { sweep.search.clone() } else { format!("{} with {}", sweep.search, sweep.scheduler) }
}

fn search(sweep: &SweepDetails) -> String {
    let mut parts = vec![method(&sweep.line)];
    if let Some(objective) = &sweep.line.objective {
        let target = objective.target.map(|target| format!(" to {}", number(target))).unwrap_or_default();
        parts.push(format!("{} {}{target} ({} value)", objective.goal, objective.metric, objective.summary));
    }
    parts.extend(sweep.max_concurrent.map(|max| format!("at most {} at a time", counted(max, "trial"))));
    parts.join("; ")
}

/// Number of trials that have ended.
pub(super) fn ended(trials: TrialCounts) -> u32 {
    trials.completed + trials.pruned + trials.failed + trials.stopped
}

/// The number of trials in each state that has any.
pub(super) fn counts(trials: TrialCounts) -> String {
    let TrialCounts { completed, pruned, failed, stopped, paused, running, waiting, total: _ } = trials;
    let states = ["completed", "pruned", "failed", "stopped", "paused", "running", "waiting"];
    let counts = [completed, pruned, failed, stopped, paused, running, waiting].into_iter().zip(states);
    let texts = counts.filter(|(count, _)| *count > 0).map(|(count, state)| format!("{count} {state}"));
    texts.collect::<Vec<_>>().join(", ")
}

/// A bar with a part for each state. The characters differ, so that it can be read without colours.
fn progress(trials: TrialCounts, output: Printer) -> String {
    let TrialCounts { completed, pruned, failed, stopped, paused, running, waiting, total: _ } = trials;
    let lengths = chart::lengths([completed, pruned, failed, stopped, paused, running, waiting], PROGRESS_WIDTH);
    let looks = [
        ("█", Color::Green),
        ("▓", Color::Blue),
        ("x", Color::Red),
        ("-", Color::Magenta),
        ("▒", Color::Yellow),
        ("░", Color::Cyan),
        ("·", Color::Reset),
    ];
    looks
        .iter()
        .zip(lengths)
        .map(|((character, colour), length)| output.paint(&character.repeat(length), *colour))
        .collect()
}

fn time(sweep: &SweepDetails) -> String {
    let line = &sweep.line;
    let elapsed = length(line.ended_unix_ms.unwrap_or_else(now_unix_ms).saturating_sub(line.submitted_unix_ms));
    let left = line.remaining_ms.map(|left| format!(", about {} left", length(left))).unwrap_or_default();
    format!("{elapsed}{left}; trials have run for {} in total", length(sweep.compute_ms))
}

/// Joins short texts into lines.
fn wrapped(texts: Vec<String>) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for text in texts {
        match lines.last_mut() {
            Some(line) if line.len() + text.len() < LINE_MAX => line.extend(["   ", text.as_str()]),
            _ => lines.push(text),
        }
    }
    lines
}

/// The highest rungs, with the number of trials that have reached them.
fn rungs(rungs: &[RungInfo]) -> String {
    let Some(most) = rungs.iter().map(|rung| rung.trials).max() else { return String::new() };
    let row = |rung: &RungInfo| {
        let bar = chart::bar(f64::from(rung.trials) / f64::from(most), BAR_WIDTH);
        let best = rung.best.map(number).unwrap_or_default();
        vec![Cell::new(rung.step), Cell::new(best), Cell::new(rung.trials), Cell::new(bar)]
    };
    table(&["step", "best", "trials", ""], rungs.iter().skip(rungs.len().saturating_sub(ROWS_MAX as usize)).map(row))
}

/// The parameters, the most important one first.
fn parameters(sweep: &SweepDetails) -> String {
    const RANGE_MAX: usize = 80;
    let mut parameters: Vec<&ParameterInfo> = sweep.parameters.iter().collect();
    parameters.sort_by(|a, b| b.importance.unwrap_or(-1.0).total_cmp(&a.importance.unwrap_or(-1.0)));
    if screen::width().is_some() && parameters.len() > screen::LINES_MAX {
        parameters.retain(|it| !trials::is_fixed(sweep, &it.name));
    }
    let note = match sweep.parameters.len() - parameters.len() {
        0 => String::new(),
        fixed => format!("\n({fixed} more with a fixed value; {})", screen::THE_REST),
    };
    let Some(first) = parameters.first() else { return String::new() };
    let row = |parameter: &&ParameterInfo| {
        let when = if parameter.when.is_empty() { String::new() } else { format!(", if {}", parameter.when) };
        let share = |share: f64| format!("{:3.0}% {}", share * 100.0, chart::bar(share, BAR_WIDTH));
        let importance = parameter.importance.map(share).unwrap_or_default();
        vec![
            Cell::new(&parameter.name),
            Cell::new(shortened(&format!("{}{when}", parameter.range), RANGE_MAX)),
            Cell::new(importance),
        ]
    };
    let importance = if first.importance.is_some() { "importance" } else { "" };
    table(&["parameter", "values", importance], parameters.iter().map(row)) + &note
}

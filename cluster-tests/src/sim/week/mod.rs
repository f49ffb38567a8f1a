//! A week of a busy lab with real cores, beside a central scheduler that plays the same trace. It measures the use of
//! the GPUs and the waits of jobs, and checks the invariants of the queue.
//!
//! A simulated second stands for a minute. So each delay of the protocol costs sixty times what it does in reality.

mod central;
mod cores;
mod generated;
mod i26_queue;
mod i30_shown;
mod i31_turns;
pub(crate) mod lab;
mod labs;
mod planned;

use std::collections::BTreeMap;

use super::invariants::Violation;
use central::CentralScheduler;
use cores::CoreLab;
pub use i30_shown::shown_starts;
use lab::{ClosureKind, DAY_MINUTES, WeekGroup, WeekTrace, minutes_of_job};
pub use labs::{check_lab, shrunk_lab};

/// A job is large from this number of GPUs on.
const LARGE_GPUS: u32 = 4;
/// Timers fire only at multiples of this time. Most steps would otherwise be ticks in which nothing happens.
pub(crate) const TIMER_US: u64 = 200_000;
/// The factor by which jobs are shorter than real ones.
pub(crate) const SPEED: u32 = 60;
/// Interval in minutes at which the queue is read. It is also read before each restart.
const READ_EVERY: u64 = 120;

/// The minute in which each job has started, by the number of its group and its index.
type JobStarts = BTreeMap<(usize, u32), u64>;

/// Which week is played.
#[derive(Clone, Copy, Debug)]
pub struct WeekChoice {
    pub seed: u64,
    pub days: u64,
    pub lab: LabChoice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabChoice {
    /// The lab of `lab.rs`. With a quota, two of its six users share one.
    Fixed { has_quota: bool },
    /// That of `generated.rs`. Without cores, the plan alone plays it.
    Generated { has_cores: bool },
}

/// The result for one scheduler. Waits count only for jobs that can run, and that nobody cancels.
#[derive(Debug, serde::Serialize)]
pub struct WeekResult {
    /// The part of all GPU time that jobs have used, without preemptible ones.
    pub gpu_utilisation: f64,
    /// Of the single jobs with one GPU.
    pub mean_small_wait_hours: f64,
    /// Of the large jobs.
    pub longest_wait_hours: f64,
    pub mean_wait_hours: f64,
    /// Of the arrays, until their last job starts.
    pub longest_last_wait_hours: f64,
    /// Whether it breaks I28.
    pub has_starved: bool,
    /// The number of starts that the queue has shown as a bound, and that were compared with the processes.
    pub bounds_checked: usize,
}

/// Plays minutes until all jobs that were submitted before the minute `end`, and that are awaited, have started.
fn play(
    groups: &[WeekGroup],
    end: u64,
    mut minute: impl FnMut(u64, &mut JobStarts) -> Result<(), Violation>,
) -> Result<JobStarts, Violation> {
    let mut starts = JobStarts::new();
    let mut open = Vec::from_iter(awaited(groups, end).map(|(number, _)| number));
    for now in 0..end + i26_queue::WAIT_MAX_MINUTES {
        minute(now, &mut starts)?;
        if now >= end {
            open.retain(|&number| starts.range((number, 0)..(number + 1, 0)).count() < groups[number].jobs as usize);
            if open.is_empty() {
                break;
            }
        }
    }
    Ok(starts)
}

fn awaited(groups: &[WeekGroup], end: u64) -> impl Iterator<Item = (usize, &WeekGroup)> {
    groups.iter().enumerate().filter(move |(_, group)| group.at < end && group.is_awaited())
}

fn measure(trace: &WeekTrace, end: u64, starts: &JobStarts) -> WeekResult {
    let groups = &trace.groups;
    let gpu_minutes = |(&(number, index), &start): (&(usize, u32), &u64)| {
        let group = &groups[number];
        let left = end.min(group.cancelled_at).saturating_sub(start);
        u64::from(group.all_gpus()) * minutes_of_job(group.minutes, index).min(left)
    };
    let offered = end * u64::from(trace.machines.iter().map(|it| it.gpus).sum::<u32>());
    let last_wait = |(number, group): (usize, &WeekGroup)| {
        let last = (0..group.jobs).map(|index| i26_queue::start_of(starts, (number, index), end)).max();
        (last.unwrap_or(group.at) - group.at) as f64 / 60.0
    };
    let waits =
        |counts: fn(&WeekGroup) -> bool| Vec::from_iter(awaited(groups, end).filter(|it| counts(it.1)).map(last_wait));
    let mean = |waits: &[f64]| waits.iter().sum::<f64>() / waits.len().max(1) as f64;
    let longest = |waits: &[f64]| waits.iter().copied().fold(0.0, f64::max);
    let large = waits(|group| group.all_gpus() >= LARGE_GPUS);
    WeekResult {
        gpu_utilisation: starts.iter().map(gpu_minutes).sum::<u64>() as f64 / offered as f64,
        mean_small_wait_hours: mean(&waits(|group| group.jobs == 1 && group.all_gpus() == 1)),
        longest_wait_hours: longest(&large),
        mean_wait_hours: mean(&large),
        longest_last_wait_hours: longest(&waits(|group| group.jobs > 1)),
        has_starved: i26_queue::check_starvation(groups, end, starts).is_err(),
        bounds_checked: 0,
    }
}

/// Also returns the number of bounds that were checked.
fn play_with_cores(lab: &mut CoreLab, trace: &WeekTrace, end: u64) -> Result<(JobStarts, usize), Violation> {
    let mut bounds = Vec::new();
    let starts = play(&trace.groups, end, |now, starts| {
        lab.minute(now, starts)?;
        let restarts_next = trace.closures.iter().any(|it| it.kind == ClosureKind::Restart && it.from == now + 1);
        if now < end && (restarts_next || now.is_multiple_of(READ_EVERY)) {
            bounds.extend(i30_shown::read_bounds(lab, now));
        }
        Ok(())
    })?;
    let checked = i30_shown::check_bounds(trace, &bounds, &starts)?;
    Ok((starts, checked))
}

/// The results of `fnode` and of the central scheduler for the chosen days. Users go on submitting after them.
///
/// # Errors
/// The first violation of an invariant.
pub fn week(choice: WeekChoice) -> Result<[WeekResult; 2], Violation> {
    week_with_report(choice, |_| {})
}

/// Like [`week`]. `report` also gets the results of a week in which a job has starved, so that no mean leaves it out.
///
/// # Errors
/// The first violation of an invariant.
pub fn week_with_report(choice: WeekChoice, report: impl Fn(&[WeekResult; 2])) -> Result<[WeekResult; 2], Violation> {
    let end = choice.days * DAY_MINUTES;
    let trace = match choice.lab {
        LabChoice::Fixed { has_quota } => lab::trace(choice.seed, end + i26_queue::WAIT_MAX_MINUTES, has_quota),
        LabChoice::Generated { .. } => generated::trace(choice.seed, end + i26_queue::WAIT_MAX_MINUTES),
    };
    let groups = &trace.groups;
    let mut scheduler = CentralScheduler::new(&trace);
    let central = play(groups, end, |now, starts| {
        starts.extend(scheduler.minute(now).into_iter().map(|job| (job, now)));
        Ok(())
    })?;
    let of_central = measure(&trace, end, &central);
    if choice.lab == (LabChoice::Generated { has_cores: false }) {
        let results = [measure(&trace, end, &labs::play_with_plan(&trace, end)?), of_central];
        report(&results);
        return Ok(results);
    }
    let mut lab = CoreLab::start(choice.seed, &trace)?;
    let (own, bounds_checked) = play_with_cores(&mut lab, &trace, end)?;
    let results = [WeekResult { bounds_checked, ..measure(&trace, end, &own) }, of_central];
    report(&results);
    i26_queue::check_order(groups, &own)?;
    if let LabChoice::Fixed { .. } = choice.lab {
        i26_queue::check_starvation(groups, end, &own)?;
    }
    Ok(results)
}

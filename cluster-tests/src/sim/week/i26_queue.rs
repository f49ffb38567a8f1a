//! The invariants of the queue in a connected cluster. I26: a quota is never exceeded. I27: no job passes a higher
//! priority of its user that needs the same. I28: no job starves.

use super::lab::{QUOTA_GPUS, WeekGroup};
use super::{DAY_MINUTES, JobStarts};
use crate::sim::invariants::Violation;

const LONGEST_JOB_MINUTES: u64 = 4 * DAY_MINUTES;
/// No scheduler lets a job wait for longer than this.
pub(super) const WAIT_MAX_MINUTES: u64 = 14 * DAY_MINUTES;
/// In this time, all nodes have heard of a submission.
const NEWS_MINUTES: u64 = 2;
/// A job may see this many later ones of its user start under its quota, while it waits for the quota or for a node.
/// Those with a timeout do not count, because any number of them can backfill a long wait for a node.
const PASSED_MAX: usize = 200;

pub(super) fn check_quota(now: u64, gpus: usize) -> Result<(), Violation> {
    if gpus > QUOTA_GPUS as usize {
        return Err(Violation::new("I26", format!("in minute {now}, {gpus} GPUs run under a quota of {QUOTA_GPUS}")));
    }
    Ok(())
}

pub(super) fn check_order(trace: &[WeekGroup], starts: &JobStarts) -> Result<(), Violation> {
    for (number, urgent) in trace.iter().enumerate().filter(|(_, group)| group.priority > 0) {
        let Some(last) = starts.range((number, 0)..(number + 1, 0)).map(|(_, &start)| start).max() else { continue };
        for (&(other, index), &start) in starts.iter().filter(|(_, it)| urgent.at + NEWS_MINUTES < **it) {
            let group = &trace[other];
            let is_alike = (group.user, group.all_gpus(), group.cpus) == (urgent.user, urgent.all_gpus(), urgent.cpus);
            // It may have filled a gap that was too short for the urgent jobs.
            let is_shorter = group.timeout > 0 && (urgent.timeout == 0 || group.timeout < urgent.timeout);
            if is_alike && !is_shorter && group.priority < urgent.priority && start + NEWS_MINUTES < last {
                let what = format!("job {index} of {group:?} started in minute {start}, while {urgent:?} waited");
                return Err(Violation::new("I27", what));
            }
        }
    }
    Ok(())
}

/// A job starves if it waits for more than a week. Where users ask for so much that they wait for days under any
/// scheduler, it may wait for one longest job more than any does under the `central` one.
pub(super) fn starving_after(trace: &[WeekGroup], end: u64, central: &JobStarts) -> u64 {
    let first_jobs = central.iter().filter(|&(&(number, index), _)| index == 0 && trace[number].at < end);
    let longest = first_jobs.map(|(&(number, _), start)| start - trace[number].at).max().unwrap_or(0);
    (longest + LONGEST_JOB_MINUTES).clamp(7 * DAY_MINUTES, WAIT_MAX_MINUTES)
}

pub(super) fn check_starvation(
    trace: &[WeekGroup],
    end: u64,
    wait_max: u64,
    starts: &JobStarts,
) -> Result<(), Violation> {
    for (number, group) in trace.iter().enumerate().filter(|(_, group)| group.at < end) {
        let start = starts.get(&(number, 0)).copied().unwrap_or(u64::MAX);
        let is_passing = |(job, other_start): &(&(usize, u32), &u64)| {
            let other = &trace[job.0];
            let is_rival = other.user == group.user && other.gpus > 0 && other.priority <= group.priority;
            is_rival && other.timeout == 0 && **other_start < start
        };
        let passed = if group.has_quota() { starts.range((number + 1, 0)..).filter(is_passing).count() } else { 0 };
        if start > group.at + wait_max || passed > PASSED_MAX {
            let what = format!("{group:?} started in minute {start}, after {passed} later jobs under its quota");
            return Err(Violation::new("I28", what));
        }
    }
    Ok(())
}

//! The invariants of the queue in a connected cluster. I26: a quota is never exceeded. I27: no job passes a higher
//! priority of its user that needs the same. I28: no job starves.

use super::JobStarts;
use super::lab::{QUOTA_GPUS, WeekGroup, minutes_of_job};
use crate::sim::invariants::Violation;

/// No job waits for longer than this, counted in an array from the start before. The longest job runs for four days.
pub(super) const WAIT_MAX_MINUTES: u64 = 7 * 24 * 60;
/// In this time, all nodes have heard of a submission.
const NEWS_MINUTES: u64 = 2;

pub(super) fn check_quota(now: u64, gpus: usize) -> Result<(), Violation> {
    if gpus > QUOTA_GPUS as usize {
        return Err(Violation::new("I26", format!("in minute {now}, {gpus} GPUs run under a quota of {QUOTA_GPUS}")));
    }
    Ok(())
}

/// The minutes of the longest job of an array that has ended before the minute `end`.
fn learned(trace: &[WeekGroup], starts: &JobStarts, number: usize, end: u64) -> Option<u64> {
    let runs = starts.range((number, 0)..(number + 1, 0));
    let runs = runs.map(|(&(_, index), &start)| (start, minutes_of_job(trace[number].minutes, index)));
    runs.filter(|(start, minutes)| start + minutes < end).map(|(_, minutes)| minutes).max()
}

/// Whether the completed jobs of both arrays may have shown in the minute `start` that those of `one` are shorter.
fn is_known_to_be_shorter(trace: &[WeekGroup], starts: &JobStarts, [one, other]: [usize; 2], start: u64) -> bool {
    let around =
        |number| [start.saturating_sub(NEWS_MINUTES), start + 1].map(|end| learned(trace, starts, number, end));
    let of_other = around(other).map(|minutes| minutes.unwrap_or(u64::MAX));
    around(one).into_iter().flatten().any(|minutes| of_other.iter().any(|&longer| minutes <= longer))
}

pub(super) fn check_order(trace: &[WeekGroup], starts: &JobStarts) -> Result<(), Violation> {
    for (number, urgent) in trace.iter().enumerate().filter(|(_, group)| group.priority > 0 && group.is_awaited()) {
        let Some(last) = starts.range((number, 0)..(number + 1, 0)).map(|(_, &start)| start).max() else { continue };
        for (&(other, index), &start) in starts.iter().filter(|(_, it)| urgent.at + NEWS_MINUTES < **it) {
            let group = &trace[other];
            let is_alike = (group.user, group.all_gpus(), group.cpus) == (urgent.user, urgent.all_gpus(), urgent.cpus);
            // It may have filled a gap that was too short for the urgent jobs.
            let is_shorter = group.timeout > 0 && (urgent.timeout == 0 || group.timeout < urgent.timeout);
            // A service may start until shortly before a maintenance.
            let is_shorter = is_shorter || group.is_service();
            if is_alike
                && !is_shorter
                && group.priority < urgent.priority
                && start + NEWS_MINUTES < last
                && !is_known_to_be_shorter(trace, starts, [other, number], start)
            {
                let what = format!("job {index} of {group:?} started in minute {start}, while {urgent:?} waited");
                return Err(Violation::new("I27", what));
            }
        }
    }
    Ok(())
}

pub(super) fn check_starvation(trace: &[WeekGroup], end: u64, starts: &JobStarts) -> Result<(), Violation> {
    for (number, group) in super::awaited(trace, end) {
        let start = starts.get(&(number, 0)).copied().unwrap_or(u64::MAX);
        if start > group.at + WAIT_MAX_MINUTES {
            return Err(Violation::new("I28", format!("{group:?} started in minute {start}")));
        }
        let mut minutes = Vec::from_iter((0..group.jobs).map(|index| start_of(starts, (number, index), end)));
        minutes.sort_unstable();
        if let Some(pause) = minutes.windows(2).find(|pair| pair[1] > pair[0] + WAIT_MAX_MINUTES) {
            return Err(Violation::new("I28", format!("no job of {group:?} started between the minutes {pause:?}")));
        }
    }
    Ok(())
}

/// A job that has not started counts with the last minute that is played.
pub(super) fn start_of(starts: &JobStarts, job: (usize, u32), end: u64) -> u64 {
    starts.get(&job).copied().unwrap_or(end + WAIT_MAX_MINUTES)
}

//! Plays generated labs with the plan, checks its policy, and shrinks a lab that fails.

use super::i31_turns::{PolicyCheck, check_fairness};
use super::lab::{DAY_MINUTES, WeekTrace};
use super::planned::PlanLab;
use super::{JobStarts, generated, play};
use crate::sim::invariants::Violation;

const CONTEST_MINUTES: u64 = 3 * DAY_MINUTES;

pub(super) fn play_with_plan(trace: &WeekTrace, end: u64) -> Result<JobStarts, Violation> {
    let (mut lab, mut check) = (PlanLab::new(trace), PolicyCheck::default());
    play(&trace.groups, end, |now, starts| if lab.minute(now, starts) { check.check(now, &lab) } else { Ok(()) })
}

/// Removes submissions for as long as the same invariant fails, and adds those that are left to its message.
pub(super) fn shrink(mut trace: WeekTrace, end: u64, mut violation: Violation) -> Violation {
    let mut size = trace.groups.len();
    while size > 1 {
        size = size.div_ceil(2);
        for start in (0..trace.groups.len()).step_by(size).rev() {
            let removed = Vec::from_iter(trace.groups.drain(start..trace.groups.len().min(start + size)));
            match play_with_plan(&trace, end) {
                Err(again) if again.invariant == violation.invariant => violation = again,
                _ => drop(trace.groups.splice(start..start, removed)),
            }
        }
    }
    let lines =
        trace.machines.iter().map(|it| format!("{it:?}")).chain(trace.groups.iter().map(|it| format!("{it:?}")));
    Violation::new(violation.invariant, format!("{}\n{}", violation.what, Vec::from_iter(lines).join("\n")))
}

/// Checks I30 to I33 for the lab of a seed, and for a contest of two users in it.
///
/// # Errors
/// The first violation.
pub fn check_lab(seed: u64, days: u64) -> Result<(), Violation> {
    let end = days * DAY_MINUTES;
    play_with_plan(&generated::varied_trace(seed, end), end)?;
    let contest = generated::contest(seed);
    let (mut lab, mut starts) = (PlanLab::new(&contest), JobStarts::new());
    (0..CONTEST_MINUTES).for_each(|now| _ = lab.minute(now, &mut starts));
    check_fairness(&contest, CONTEST_MINUTES, &starts)
}

/// Like [`check_lab`], but its error names the few submissions that cause it.
///
/// # Errors
/// The first violation.
pub fn shrunk_lab(seed: u64, days: u64) -> Result<(), Violation> {
    let end = days * DAY_MINUTES;
    check_lab(seed, days)
        .map_err(|it| if it.invariant == "I32" { it } else { shrink(generated::varied_trace(seed, end), end, it) })
}

//! I30: the queue shows the plan that decides. No job starts after its bound, whatever restarts or arrives meanwhile. If
//! all jobs end at their timeouts and none arrives, each starts when the queue has said.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::JobStarts;
use super::cores::CoreLab;
use super::lab::{self, ClosureKind, WeekGroup, WeekTrace};
use crate::sim::invariants::Violation;

/// A preemptible job runs for at least 10 s, which are minutes here. A restart takes two.
const BOUND_SLACK_MINUTES: u64 = 13;
/// Each start takes a fraction of a second, and these add up along the jobs of one GPU.
const START_SLACK_MINUTES: u64 = 5;
/// All jobs are submitted before this minute, in which the queue is read.
const SHOWN_AT: u64 = 200;
const SHOWN_JOBS: usize = 50;

/// A start that the queue has shown as "within".
pub(super) struct ShownBound {
    group: usize,
    /// Minutes.
    shown_at: u64,
    start_by: u64,
}

pub(super) fn read_bounds(lab: &CoreLab, now: u64) -> impl Iterator<Item = ShownBound> {
    let waiting = lab.shown_queue(now as usize).into_iter().filter(|(_, queued)| queued.is_bound);
    waiting.filter_map(move |(group, it)| {
        Some(ShownBound { group, shown_at: now, start_by: now + it.start?.in_ms / 1_000 })
    })
}

/// Returns the number of bounds that were checked. A bound assumes that no node is drained or booked, and that its user
/// gives no other job a higher priority.
pub(super) fn check_bounds(trace: &WeekTrace, bounds: &[ShownBound], starts: &JobStarts) -> Result<usize, Violation> {
    let mut checked = 0;
    for &ShownBound { group: number, shown_at, start_by } in bounds {
        let group = &trace.groups[number];
        let period = shown_at..=start_by + BOUND_SLACK_MINUTES;
        let closures =
            trace.closures.iter().filter(|it| !matches!(it.kind, ClosureKind::Restart | ClosureKind::NotJoined));
        let mut own = trace.groups[number + 1..].iter().filter(|other| other.user == group.user);
        let is_void = closures.clone().any(|closure| period.contains(&closure.announced))
            || own.any(|other| period.contains(&other.at) && other.priority > group.priority)
            || group.cancelled_at <= *period.end()
            || starts.values().all(|last| last < period.end());
        if is_void {
            continue;
        }
        checked += 1;
        if !starts.range((number, 0)..(number + 1, 0)).any(|(_, start)| period.contains(start)) {
            let what = format!("in minute {shown_at}, {group:?} was to start by minute {start_by}, and has not");
            return Err(Violation::new("I30", what));
        }
    }
    Ok(checked)
}

/// Single jobs that run until their timeouts. A day into the queue, one daemon restarts and a maintenance begins.
fn steady_trace(seed: u64) -> WeekTrace {
    let rng = &mut StdRng::seed_from_u64(seed);
    let usual = lab::trace(seed, 7 * lab::DAY_MINUTES, seed.is_multiple_of(2));
    let single = usual.groups.iter().copied().filter(|it| it.jobs == 1 && it.is_awaited() && !it.is_service());
    let mut groups = Vec::from_iter(single.take(SHOWN_JOBS));
    for (number, group) in (0..).zip(&mut groups) {
        // The grace period is one further minute.
        let timeout = rng.random_range(SHOWN_AT..2_000);
        *group = WeekGroup { at: 2 + 3 * number, timeout, minutes: timeout + 1, ..*group };
    }
    let from = SHOWN_AT + lab::DAY_MINUTES + rng.random_range(0..600);
    let maintenance =
        lab::Closure { machine: 2, kind: ClosureKind::Maintenance, announced: 1, from, until: from + 240 };
    let restart = lab::Closure { machine: 0, kind: ClosureKind::Restart, announced: from, from, until: from + 2 };
    WeekTrace { groups, closures: vec![maintenance, restart], ..usual }
}

/// Compares the starts that the queue shows with those of the processes. Returns the number of jobs that have waited.
///
/// # Errors
/// A job has started at another time, or was not shown with a start.
pub fn shown_starts(seed: u64) -> Result<usize, Violation> {
    let trace = steady_trace(seed);
    let mut lab = CoreLab::start(seed, &trace)?;
    let mut starts = JobStarts::new();
    (0..=SHOWN_AT).try_for_each(|now| lab.minute(now, &mut starts))?;
    let shown = lab.shown_queue(seed as usize);
    for now in SHOWN_AT + 1..14 * lab::DAY_MINUTES {
        lab.minute(now, &mut starts)?;
        if starts.len() == trace.groups.len() {
            break;
        }
    }
    let compared = shown.iter().map(|(number, queued)| {
        (starts.get(&(*number, 0)).copied(), queued.start.map(|start| SHOWN_AT + start.in_ms / 1_000), *number)
    });
    let differing = Vec::from_iter(compared.filter(|(start, expected, _)| {
        start.zip(*expected).is_none_or(|(start, expected)| start.abs_diff(expected) > START_SLACK_MINUTES)
    }));
    // The first difference causes the others.
    if let Some((start, expected, number)) = differing.iter().min_by_key(|(start, expected, _)| start.min(expected)) {
        let (group, others) = (&trace.groups[*number], differing.len() - 1);
        let what =
            format!("{group:?} was shown for minute {expected:?}, and started in {start:?}; {others} more differ");
        return Err(Violation::new("I30", format!("{what}; closed: {:?}", trace.closures[0])));
    }
    Ok(shown.len())
}

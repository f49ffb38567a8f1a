//! The attempts that hold the resources of the nodes, and when they will probably end.

use std::collections::BTreeMap;

use proto::model::id::{GroupId, NodeId};

use super::{Basis, HeldRoom, Moment, QueueInputs, shared_spec};
use crate::cluster::view::View;
use crate::scheduling::plan::running::{self, RunningAttempt};

/// A job that has just started is not about to end.
const GUESS_MIN_MS: u64 = 60_000;

/// From the leases of the nodes that have answered, and from the log for the others.
pub(super) fn running<'a>(view: &'a View, now_unix_ms: u64, inputs: &QueueInputs) -> Vec<RunningAttempt<'a>> {
    let mut all = Vec::new();
    for (&node, leases) in &inputs.leases {
        for (attempt, reservation) in leases {
            let running = RunningAttempt::of(view, now_unix_ms, *attempt, node);
            all.extend(running.map(|running| RunningAttempt { reservation: reservation.clone(), ..running }));
        }
    }
    let mut logged: BTreeMap<NodeId, Vec<RunningAttempt>> = BTreeMap::new();
    for (attempt, node) in running::logged(view).filter(|(_, node)| !inputs.leases.contains_key(node)) {
        logged.entry(node).or_default().extend(RunningAttempt::of(view, now_unix_ms, attempt, node));
    }
    for (node, mut attempts) in logged {
        if let Some(seen) = view.nodes.get(&node) {
            running::deal(&seen.capacity, &seen.used(), &mut attempts);
        }
        all.extend(attempts);
    }
    all.sort_by_key(|it| (it.spec.requirement.gpus == 0, it.started_unix_ms.unwrap_or(u64::MAX), it.attempt));
    all
}

pub(super) fn held_room(
    view: &View,
    now_unix_ms: u64,
    running: &RunningAttempt,
    inputs: &QueueInputs,
) -> Option<HeldRoom> {
    Some(HeldRoom {
        attempt: running.attempt,
        spec: shared_spec(view, running.attempt.job.group)?.clone(),
        node: running.node,
        gpus: running.reservation.cards(),
        are_gpus_known: running.spec.requirement.gpus == 0 || inputs.leases.contains_key(&running.node),
        since_unix_ms: running.started_unix_ms,
        end: likely_end(view, now_unix_ms, running, inputs),
        longest_ms: longest_ms(now_unix_ms, running),
    })
}

/// The timeout begins after the preparation, whose time is not known.
fn longest_ms(now_unix_ms: u64, running: &RunningAttempt) -> Option<u64> {
    running.started_unix_ms.and(running.latest_end_unix_ms).map(|end| end.saturating_sub(now_unix_ms))
}

/// `None` for a service or a workspace without a timeout.
pub(super) fn likely_end(
    view: &View,
    now_unix_ms: u64,
    running: &RunningAttempt,
    inputs: &QueueInputs,
) -> Option<Moment> {
    let job = running.attempt.job;
    let elapsed_ms = running.elapsed_ms(now_unix_ms);
    let latest_ms = running.latest_end_unix_ms.map(|end| end.saturating_sub(now_unix_ms));
    let is_earlier = |moment: &Moment| latest_ms.is_none_or(|latest_ms| moment.in_ms < latest_ms);
    let reported = inputs.left_ms.get(&job).map(|&in_ms| Moment { in_ms, basis: Basis::Progress });
    let learned_ms = learned_ms(view, job.group).and_then(|ms| ms.checked_sub(elapsed_ms));
    let learned = learned_ms.map(|in_ms| Moment { in_ms, basis: Basis::Estimate });
    let basis = if running.started_unix_ms.is_some() { Basis::Timeouts } else { Basis::Estimate };
    let as_long_again = Moment { in_ms: elapsed_ms.max(GUESS_MIN_MS), basis: Basis::Age };
    (reported.or(learned).filter(is_earlier))
        .or(latest_ms.map(|in_ms| Moment { in_ms, basis }))
        .or((!running.spec.stays()).then_some(as_long_again))
}

/// How long the jobs of an array run, by those that have completed.
pub(super) fn learned_ms(view: &View, group: GroupId) -> Option<u64> {
    view.groups.get(&group).map(|live| live.longest_run_ms).filter(|&ms| ms > 0)
}

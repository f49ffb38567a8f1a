//! The order of waiting jobs. The plan, the workers and the list of the queue all use it.

use std::cmp::Reverse;

use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::id::GroupId;
use proto::model::job::GroupSpec;
use proto::people::{Ledger, cost};

use crate::cluster::view::View;

/// Past usage counts at most this multiple of what a user runs now. So a heavy user still gets a shell at once, and
/// a quarter of what a newcomer gets.
const PAST_FACTOR_MAX: u64 = 3;
/// This part of it counts in any case, and decides among users who run equally much.
const PAST_DIVISOR: u64 = 1_024;

/// Stands in [`QueueRank::turn_since_unix_ms`] for a job that holds no turn.
pub(crate) const NO_TURN: u64 = u64::MAX;

/// The place of a job among the next jobs of all users. The smallest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueRank {
    pub(crate) is_preemptible: bool,
    pub(crate) is_first: Reverse<bool>,
    /// See [`proto::cluster::turns::HeldTurn`].
    pub(crate) turn_since_unix_ms: u64,
    pub(crate) share: u64,
    pub(crate) group: GroupId,
}

/// The place of a job among those of its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnRank {
    pub(crate) priority: Reverse<i32>,
    /// Whether it is an array that has started a job. Nothing else of its user waits for the rest.
    pub(crate) has_begun: bool,
    pub(crate) group: GroupId,
}

impl OwnRank {
    pub(crate) fn new(group: GroupId, priority: i32, has_begun: bool) -> Self {
        let priority = Reverse(if is_injected(InjectedBug::IgnorePriority) { 0 } else { priority });
        Self { priority, has_begun, group }
    }
}

/// What a job counts in the fair share, on the least number of nodes that it needs.
pub(crate) fn job_cost(spec: &GroupSpec) -> u64 {
    u64::from(cost(&spec.requirement)) * u64::from(spec.node_count().min)
}

/// The cost of a user's `running` jobs, plus what counts of the average cost in the `past`.
pub(crate) fn with_past(running: u64, past: u64) -> u64 {
    running.saturating_add(past.min(running.saturating_mul(PAST_FACTOR_MAX)) + past / PAST_DIVISOR)
}

impl View {
    /// What counts against `user` in the fair share, if `ledger` has the running jobs.
    pub(crate) fn share_of(&self, now_unix_ms: u64, ledger: &Ledger, user: &str, is_preemptible: bool) -> u64 {
        let running = ledger.users.get(user).map_or(0, |usage| usage.cost(is_preemptible));
        self.policy.share(user, with_past(running, self.policy.past_usage(now_unix_ms, user)))
    }

    /// Whether an administrator has put `group` before the jobs of all users.
    #[must_use]
    pub fn is_first(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|live| live.record.is_first())
    }

    /// See [`OwnRank::has_begun`].
    pub(crate) fn has_begun(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|live| live.has_begun)
    }
}

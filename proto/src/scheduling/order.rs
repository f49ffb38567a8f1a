//! The order of waiting jobs. Coordinators, workers and the list of the queue all use it.

use std::cmp::Reverse;
use std::time::Duration;

use crate::core_io::Now;
use crate::id::GroupId;
use crate::job::GroupSpec;
use crate::people::Ledger;
use crate::scheduling::seniority::waiting_since;
use crate::view::View;

/// Past usage counts at most this multiple of what a user runs now. So a heavy user still gets a shell at once, and
/// a quarter of what a newcomer gets.
const PAST_FACTOR_MAX: u64 = 3;
/// This part of it counts in any case, and decides among users who run equally much.
const PAST_DIVISOR: u64 = 1_024;

/// The place of a waiting job. The smallest has the next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueTurn {
    pub is_preemptible: bool,
    /// Whether an administrator has put it first.
    pub is_first: Reverse<bool>,
    pub share: u64,
    pub priority: Reverse<i32>,
    /// The time of the submission. It is later for an array that has begun.
    pub since_unix_ms: u64,
    pub group: GroupId,
}

impl View {
    /// What counts against `user` in the fair share, if `ledger` has the running jobs.
    #[must_use]
    pub fn share_of(&self, now_unix_ms: u64, ledger: &Ledger, user: &str, is_preemptible: bool) -> u64 {
        let running = ledger.users.get(user).map_or(0, |usage| usage.cost(is_preemptible));
        self.policy.share(user, self.with_past(now_unix_ms, user, running))
    }

    /// The cost of the `running` jobs of `user`, plus what counts of the past.
    pub(crate) fn with_past(&self, now_unix_ms: u64, user: &str, running: u64) -> u64 {
        let past = self.policy.past_usage(now_unix_ms, user);
        running.saturating_add(past.min(running.saturating_mul(PAST_FACTOR_MAX)) + past / PAST_DIVISOR)
    }

    /// Whether a job on one node has waited for long enough to reserve room.
    pub(crate) fn may_reserve(&self, now: Now, submitted_unix_ms: u64) -> bool {
        Duration::from_millis(now.unix_ms.saturating_sub(submitted_unix_ms)) > self.reserve_after
    }

    /// Whether an administrator has put `group` before the jobs of all users.
    #[must_use]
    pub fn is_first(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|live| live.record.is_first())
    }

    pub(crate) fn last_start_unix_ms(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |live| live.last_start_unix_ms)
    }

    /// The place of the next job of `group`, if `ledger` has the running jobs.
    #[must_use]
    pub fn turn_of(&self, now_unix_ms: u64, ledger: &Ledger, group: GroupId, spec: &GroupSpec) -> QueueTurn {
        let is_preemptible = spec.requirement.is_preemptible();
        QueueTurn {
            is_preemptible,
            is_first: Reverse(self.is_first(group)),
            share: self.share_of(now_unix_ms, ledger, &spec.user, is_preemptible),
            priority: Reverse(spec.priority),
            since_unix_ms: waiting_since(now_unix_ms, group, self.last_start_unix_ms(group), self),
            group,
        }
    }
}

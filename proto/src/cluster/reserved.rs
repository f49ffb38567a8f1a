//! The room that a node keeps for waiting jobs, as all nodes see it, and when running jobs are expected to end.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{GroupId, JobId};

/// Jobs may backfill this part of a wait that is only guessed.
const GUESS_DIVISOR: u64 = 4;
/// Timeouts are often far too long. So a job that backfills a bound may run for at most this many times as long as
/// one that backfills a guess.
const BOUND_FACTOR: u64 = 3;

/// A time in the future, and how sure it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expected {
    /// Seconds from now.
    pub seconds: u64,
    /// Whether timeouts guarantee it. Otherwise it is a guess.
    pub is_bound: bool,
}

impl Expected {
    pub const NOW: Self = Self { seconds: 0, is_bound: true };

    /// The end of a job that has run for `elapsed_s`, and may run for `longest_s`. Without a timeout, the guess is that
    /// it runs as long again.
    #[must_use]
    pub fn end_of(elapsed_s: u64, longest_s: Option<u64>) -> Self {
        let seconds = longest_s.map_or(elapsed_s, |longest_s| longest_s.saturating_sub(elapsed_s));
        Self { seconds, is_bound: longest_s.is_some() }
    }

    /// The seconds within which a job must end to backfill this wait. A wrong guess costs at most `delay_max`, and
    /// only once, because jobs that backfill have timeouts.
    pub(crate) fn gap_s(self, delay_max: Duration) -> u64 {
        let most_s = delay_max.as_secs();
        if self.is_bound { self.seconds.min(BOUND_FACTOR * most_s) } else { (self.seconds / GUESS_DIVISOR).min(most_s) }
    }

    /// When both have happened.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { seconds: self.seconds.max(other.seconds), is_bound: self.is_bound && other.is_bound }
    }
}

/// A reservation on one node that keeps its turn, whatever the shares of the users are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedRoom {
    pub job: JobId,
    /// The UUIDs of the GPUs that are idle for it.
    pub gpus: BTreeSet<String>,
}

/// What a node tells the others for their explanations. No decision depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueNotes {
    /// The reservations with free GPUs that still yield to users with a lower share.
    pub yielding: Vec<ReservedRoom>,
    pub kept_quotas: Vec<KeptQuota>,
    /// The running groups that count in a quota with more nodes than they have.
    pub elastic: Vec<GroupId>,
}

/// Jobs like those of `waiting` fit into their quota, but could delay the group `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptQuota {
    pub waiting: GroupId,
    pub first: GroupId,
    /// They may start if they end before this time. 0 if no timeout would let them.
    pub until_unix_ms: u64,
}

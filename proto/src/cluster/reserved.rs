//! The room that a node keeps for waiting jobs, as all nodes see it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::id::{GroupId, JobId};

/// Room on one node that is kept for a waiting job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedRoom {
    pub job: JobId,
    /// The UUIDs of the GPUs that are idle for it.
    pub gpus: BTreeSet<String>,
}

/// What a node tells the others for their explanations. No decision depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueNotes {
    /// Unused, like `elastic`. Both keep the layout of the message.
    pub yielding: Vec<ReservedRoom>,
    pub kept_quotas: Vec<KeptQuota>,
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

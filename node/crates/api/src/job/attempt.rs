//! The attempts of a job, and their checkpoints.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ending::EndingInfo;
use crate::node::NodeRef;
use crate::runtime_info::RuntimeInfo;

/// One execution of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AttemptInfo {
    /// Id of the attempt, `EPOCH.NUMBER`.
    pub id: String,
    /// Node of the attempt.
    pub node: NodeRef,
    /// Start, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_unix_ms: Option<u64>,
    /// End, in milliseconds since 1970. Absent if the attempt was lost, because nobody saw its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_unix_ms: Option<u64>,
    /// How the attempt ended, or that it was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<EndingInfo>,
    /// Whether this attempt decided the result of the job.
    pub counts: bool,
    /// Whether it ran beside another attempt during an outage, and that one went on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
    /// Used CPU time, in milliseconds.
    pub cpu_ms: u64,
    /// Largest resident set size, in bytes.
    pub memory_max_bytes: u64,
    /// Length of the complete log. Absent until the attempt has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_bytes: Option<u64>,
    /// Machine, GPUs and packages of the attempt. While it runs, this is the current state of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_info: Option<RuntimeInfo>,
    /// The other nodes of a job on several nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranks: Vec<crate::submit::RankInfo>,
    /// Where its time went. Absent until the attempt has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<AttemptTimes>,
}

/// The phases of an attempt in milliseconds. Those of its node are known only for the last attempt, and in an array
/// only if they reach 100 ms together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AttemptTimes {
    /// From the submission, or from the end of the attempt before, until a node began to prepare it.
    pub queue_ms: u64,
    /// Fetching and unpacking its directory, inputs and checkpoint.
    pub files_ms: Option<u64>,
    /// Its Python environment, container image and secrets.
    pub environment_ms: Option<u64>,
    /// From the start of its command to its end.
    pub process_ms: u64,
    /// Hashing and storing its results.
    pub storing_ms: Option<u64>,
}

/// A saved checkpoint directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointInfo {
    /// Id of the attempt that wrote it, `EPOCH.NUMBER`.
    pub attempt: String,
    /// Node of that attempt.
    pub node: NodeRef,
    /// Time at which it was saved, in milliseconds since 1970.
    pub saved_unix_ms: u64,
    /// Sum of the file sizes.
    pub total_bytes: u64,
    /// Number of files, links and empty directories.
    pub files: u32,
}

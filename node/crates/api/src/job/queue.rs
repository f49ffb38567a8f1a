//! The queue: who holds which GPUs, and the waiting jobs in the order of their turn.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::node::NodeRef;

/// `GET /queue`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct QueueQuery {
    /// Only list the jobs of this user. They keep their turns.
    pub user: String,
    /// Only list the jobs of this project.
    pub project: String,
    /// Maximum number of waiting jobs and arrays, up to 1000. 0 means 100.
    pub limit: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct QueueReport {
    /// The time of the answering node, in milliseconds since 1970. Expected times count from it.
    pub now_unix_ms: u64,
    /// The GPUs of all nodes, by the name of their node and their number.
    pub gpus: Vec<QueueGpu>,
    /// Number of all jobs that run or are being prepared.
    pub running_count: u64,
    /// Number of all waiting jobs.
    pub waiting_count: u64,
    /// One entry for each node of each job that runs or is being prepared. Those with GPUs come first, then the oldest.
    pub running: Vec<QueueHolder>,
    /// The waiting jobs in the order of their turn. An array is one entry.
    pub waiting: Vec<QueueEntry>,
    /// Number of entries that `waiting` lacks because of the limit.
    pub more: u64,
    /// The current and future bookings of nodes, by their start.
    pub bookings: Vec<QueueBooking>,
}

/// Who a job belongs to. All texts are empty if the caller may not read its project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueJob {
    pub id: String,
    /// The name of the job, or else the beginning of its command.
    pub name: String,
    pub user: String,
    pub project: String,
}

impl QueueJob {
    /// The job in a sentence, such as `bob's job train`.
    #[must_use]
    pub fn text(&self) -> String {
        match self.id.split_once('/') {
            _ if self.id.is_empty() => "a job of a closed project".to_owned(),
            Some((_, index)) => format!("{}'s job {}/{index}", self.user, self.name),
            None => format!("{}'s job {}", self.user, self.name),
        }
    }
}

/// A time in the future.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExpectedTime {
    pub in_ms: u64,
    /// `true`: timeouts guarantee that it is not later. `false`: it is a guess.
    pub is_bound: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum GpuState {
    /// Jobs have it, or shares of it.
    Held,
    /// It is idle for a waiting job.
    Reserved,
    /// It is idle, and its node is booked now.
    Booked,
    /// It is drained, a program outside of the cluster uses it, or its node takes no jobs.
    Unavailable,
    Free,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct QueueGpu {
    pub node: NodeRef,
    /// Number of the GPU on its node.
    pub number: u32,
    /// Model name.
    pub name: String,
    pub state: GpuState,
    /// The waiting job for which it is idle.
    pub reserved_for: Option<QueueJob>,
}

/// A job on one node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct QueueHolder {
    pub job: QueueJob,
    pub node: NodeRef,
    /// The numbers of its GPUs.
    pub gpus: Vec<u32>,
    /// `false` if the node has not said which of its leased GPUs the job has. It cannot be reached.
    pub are_gpus_known: bool,
    /// The memory that the job has of each GPU. `null`: it has whole GPUs.
    pub gpu_share_bytes: Option<u64>,
    /// CPUs in thousandths.
    pub cpu_milli: u32,
    pub memory_bytes: u64,
    /// Whether other jobs can displace it.
    pub is_preemptible: bool,
    /// `null` while the job is being prepared.
    pub started_unix_ms: Option<u64>,
    /// The time that it has left. `null` if neither a timeout, its progress nor its array says when it ends.
    pub end: Option<ExpectedTime>,
    /// The time until its timeout has ended it. `null` without a timeout.
    pub longest_ms: Option<u64>,
}

/// A waiting job, or the waiting jobs of an array.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct QueueEntry {
    pub job: QueueJob,
    /// Its place in the queue, from 1 on. `null` if it is not ready, or behind the first 200 and the limit.
    pub turn: Option<u32>,
    /// `false` if room alone would not start it: it is on hold, waits for other jobs, or fits on no node.
    pub is_ready: bool,
    /// Number of waiting jobs. More than 1 for an array.
    pub count: u64,
    /// The number of nodes that each job needs.
    pub nodes: u32,
    /// The GPUs that each job needs on each node.
    pub gpus: u32,
    /// CPUs in thousandths.
    pub cpu_milli: u32,
    pub memory_bytes: u64,
    pub submitted_unix_ms: u64,
    /// Why it waits, in a few words. Empty if the caller may not read its project.
    pub reason: String,
    /// The nodes that keep room for it.
    pub reserved_on: Vec<NodeRef>,
    /// When its next job starts. `null` if nothing is known, or if too many jobs come before it.
    pub start: Option<ExpectedTime>,
    /// Where and when its first jobs are expected to have GPUs.
    pub plan: Vec<PlannedGpus>,
}

/// The GPUs that a waiting job is expected to get on one node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PlannedGpus {
    /// Id of the node.
    pub node: String,
    /// The numbers of the GPUs.
    pub gpus: Vec<u32>,
    pub start_in_ms: u64,
    /// `null` for a service or a workspace without a timeout.
    pub end_in_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueBooking {
    pub name: String,
    /// Whom it is for: `user NAME`, `project NAME`, `a closed project` or `maintenance`.
    pub holder: String,
    pub nodes: Vec<NodeRef>,
    pub from_unix_ms: u64,
    pub until_unix_ms: u64,
}

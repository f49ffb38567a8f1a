//! Nodes and the cluster in the API.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::job::JobLine;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RemoveNodeQuery {
    /// Whether jobs that were submitted on the node continue. By default, they are stopped.
    pub keep_jobs: bool,
    /// Whether to remove a live node at once. By default, it first hands over its files, and stays if it cannot.
    pub force: bool,
}

/// The answering node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeInfo {
    pub name: String,
    pub id: String,
    /// Id of the cluster.
    pub cluster: String,
    /// Name of the cluster.
    pub cluster_name: String,
    /// Version of the software.
    pub version: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Path of the data directory.
    pub home: String,
    /// Addresses at which other nodes reach this node, as multiaddresses.
    pub addrs: Vec<String>,
    /// Address of the API on loopback, `127.0.0.1:PORT`.
    pub api: String,
    /// Path of the API's Unix socket. Empty if there is none.
    pub socket: String,
    /// Why the other members of the cluster reject this node, and what to do. Absent if they accept it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<String>,
}

/// Id and name of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct NodeRef {
    pub id: String,
    /// Name of the node, or its short id if the name is not known.
    pub name: String,
}

/// State of a node, as the answering node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PresenceState {
    /// The node responds.
    Alive,
    /// The node did not respond to a probe. It is declared dead if it does not respond in the next seconds.
    Suspect,
    /// The machine responds, but its daemon does not. The daemon may be restarting. Jobs on the node continue.
    DaemonDown,
    /// The node was declared dead.
    Down,
    /// The answering node has never had contact with this node.
    #[default]
    Unknown,
}

/// Whether a node accepts new jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AcceptingState {
    /// The node accepts jobs.
    Yes,
    /// The node is starting and does not accept jobs yet.
    #[default]
    Starting,
    /// The owner of the node has paused it.
    Paused,
    /// The node finishes its jobs and accepts no new ones.
    Draining,
}

/// Why a node gets no jobs of a project, unless no other node can run them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SetAsideInfo {
    pub project: String,
    /// Id of the last job that has failed there.
    pub failed_job: String,
    /// When the node is tried again.
    pub until_unix_ms: u64,
    /// The cause and the remedy, for people.
    pub reason: String,
}

/// Why a node cannot be reached, has left or cannot work, as the answering node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeProblem {
    /// A name for programs, such as `stopped`, `crashed`, `no_machine`, `firewall`, `wrong_secret` or `disk`. Later
    /// releases may have more.
    pub kind: String,
    /// The cause, for people.
    pub text: String,
    /// What to do.
    pub remedy: String,
    /// Where the node was tried, as `HOST:PORT`. Absent if it has no address, or has reported the problem itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Since when the node cannot be reached. Absent if it can, or if it was away before the answering node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_unix_ms: Option<u64>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    pub id: String,
    pub name: String,
    /// Whether this is the answering node.
    pub is_me: bool,
    /// State of the node, as the answering node sees it.
    pub presence: PresenceState,
    /// Whether the node accepts new jobs.
    pub accepting: AcceptingState,
    /// Absent if nothing is wrong with the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<NodeProblem>,
    /// The projects whose jobs fail on this node, while they succeed on others. Only the status has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<SetAsideInfo>,
    /// Notes about jobs that have failed in a row on this node, without proving it broken. Only the status has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failure_notes: Vec<String>,
    /// Its current or next booking. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub booking: Option<super::job::queue::QueueBooking>,
    /// Version of the software.
    pub version: String,
    /// Addresses of the node, as multiaddresses.
    pub addrs: Vec<String>,
    /// Labels from the configuration of the node and from `fnode node label`.
    pub labels: BTreeMap<String, String>,
    /// CPUs for jobs, in thousandths.
    pub cpu_milli: u32,
    /// CPUs that no job has reserved, in thousandths.
    pub cpu_free_milli: u32,
    /// Memory for jobs.
    pub memory_bytes: u64,
    /// Memory that no job has reserved.
    pub memory_free_bytes: u64,
    /// Free space on the disk with the data directory.
    pub disk_free_bytes: u64,
    /// GPUs for jobs.
    pub gpus: Vec<GpuInfo>,
    /// Sentences that say which GPUs jobs do not get, and why.
    #[serde(default)]
    pub gpu_notes: Vec<String>,
    /// Python versions that are available without a download.
    pub pythons: BTreeSet<String>,
    /// Properties of the machine, such as operating system, kernel and processor.
    pub facts: BTreeMap<String, String>,
    /// Whether the node has stored the complete log of the answering node.
    pub holds_log: bool,
    /// Absent for a permanent node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub temporary: Option<TemporaryInfo>,
}

/// A node that will leave, and whose disk never counts as a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TemporaryInfo {
    /// When it ends, in milliseconds since 1970.
    pub until_unix_ms: Option<u64>,
    /// The pool that has started it.
    pub pool: Option<String>,
}

/// A GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GpuInfo {
    /// Number of the GPU on its node, as in `fnode node drain --gpu`.
    #[serde(default)]
    pub number: u32,
    /// Id of the GPU: NVIDIA's UUID, or else the PCI address.
    pub uuid: String,
    /// Model name.
    pub name: String,
    /// PCI address.
    pub pci: String,
    /// Name and version of the driver.
    pub driver: String,
    /// Highest CUDA version that the driver supports. Empty if the GPU does not support CUDA.
    pub cuda: String,
    /// Total memory.
    pub memory_bytes: u64,
    /// Memory that no process uses now.
    pub memory_free_bytes: u64,
    /// Measured speed in GFLOP/s with 32-bit floats. 0: not measured.
    pub gflops: u32,
    /// Measured memory bandwidth in GB/s. 0: not measured.
    pub gbytes_per_s: u32,
    /// Whether a job has the GPU, or a share of it.
    pub is_leased: bool,
    /// Whether the GPU is kept idle for a waiting job.
    #[serde(default)]
    pub is_reserved: bool,
    /// The jobs that have the GPU, or for which it is kept idle. Only `GET /nodes/{node}` has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<super::job::queue::QueueJob>,
    /// Memory that is promised to jobs which share the GPU.
    #[serde(default)]
    pub shared_bytes: u64,
    /// Whether it is drained, or a program outside of the cluster uses it.
    #[serde(default)]
    pub is_unavailable: bool,
    /// `nvidia`, `amd` or `intel`. Empty if it is not known.
    #[serde(default)]
    pub vendor: String,
    /// NVIDIA's number for its generation, such as `8.6`. Empty if it is not known.
    #[serde(default)]
    pub compute_capability: String,
}

impl GpuInfo {
    /// Whether a job could get it now.
    #[must_use]
    pub fn is_free(&self) -> bool {
        !self.is_leased && !self.is_reserved && !self.is_unavailable
    }
}

/// A list of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Nodes {
    /// The answering node first, then sorted by name.
    pub nodes: Vec<NodeStatus>,
}

/// The replicated log, as stored on the answering node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogInfo {
    /// Size on disk, without the index.
    pub bytes: u64,
    /// Number of entries that the snapshot at the start of the log replaces. 0: the log has all entries.
    pub snapshot_entries: u64,
    /// Size of that snapshot.
    pub snapshot_bytes: u64,
    /// Number of nodes that created the same snapshot independently.
    pub snapshot_signers: u32,
}

/// Overview of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    pub node: NodeInfo,
    /// All nodes. The answering node first, then sorted by name.
    pub nodes: Vec<NodeStatus>,
    /// Number of nodes that have stored the complete log of the answering node. This includes the answering node.
    pub holders: u32,
    pub log: LogInfo,
    /// Number of copies that are still missing until two nodes have the files of every job.
    #[serde(default)]
    pub copies_pending: u64,
    /// The risks of the stored files, as of their last count.
    #[serde(default)]
    pub storage_risks: Vec<crate::storage::StorageRisk>,
    /// A message for the owner of the answering node, with what to do. `null`: none.
    #[serde(default)]
    pub notice: Option<String>,
    /// Number of jobs that have not started.
    pub queued: u64,
    /// Number of jobs whose files are being fetched or whose environment is being built.
    pub preparing: u64,
    /// Number of running jobs.
    pub running: u64,
    /// Unfinished jobs and arrays, the newest first, at most 100.
    pub unfinished: Vec<JobLine>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// `true`: finish the current jobs and accept no new ones. `false`: accept jobs again.
    pub drained: bool,
    /// Numbers, PCI addresses or UUIDs of the GPUs to drain or to use again. Empty: the whole node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LabelRequest {
    /// Labels to add or change.
    #[serde(default)]
    pub set: BTreeMap<String, String>,
    /// Keys of labels to remove. The node must have all of them.
    #[serde(default)]
    pub remove: BTreeSet<String>,
}

/// A setting of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingInfo {
    /// Name of the setting, as in `config.toml`.
    pub name: String,
    /// The value for people.
    pub value: String,
    /// Where the value comes from: an option, a variable, the path of a file, `fnode limit` or `default`.
    pub origin: String,
    /// The value after a restart, if the configuration was changed after the start. Only `fnode config show` sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_restart: Option<String>,
}

/// The settings that a daemon uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingsInfo {
    pub settings: Vec<SettingInfo>,
}

/// How much of the machine is offered to jobs. Fields that are absent do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LimitRequest {
    /// Whether to return to the limits of the start first.
    pub reset: bool,
    /// Maximum number of CPUs for jobs, in thousandths.
    pub cpu_milli: Option<u32>,
    /// Maximum memory for jobs.
    pub memory_bytes: Option<u64>,
    /// Maximum number of GPUs for jobs.
    pub gpus: Option<u32>,
}

//! Requests and responses about pools, which ask an engine such as Slurm for machines while jobs wait.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::node::NodeRef;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddPoolRequest {
    /// Up to 40 lowercase letters, digits and `-`.
    pub name: String,
    pub engine: PoolEngine,
    /// Arguments for `sbatch`, `kubectl` or `sky launch`, or `$@` of the commands.
    #[serde(default)]
    pub options: Vec<String>,
    /// Maximum lifetime of a machine.
    pub time_s: u64,
    pub max_nodes: u32,
    /// Time without a job after which a node gives its machine back.
    pub idle_exit_s: u64,
    /// CPUs of each machine, in thousandths.
    pub cpu_milli: u32,
    pub memory_bytes: u64,
    #[serde(default)]
    pub gpus: u32,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Variables of the nodes and their jobs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The program for the machines: an absolute path on this node, or for Kubernetes a path in the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// For Kubernetes: a part of a Pod, which is merged into each pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<serde_json::Value>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum PoolEngine {
    Slurm { ssh: Option<String> },
    Kubernetes { image: String },
    Skypilot,
    Commands { start: String, list: String, stop: String, log: Option<String> },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RemovePoolQuery {
    /// Remove it at once, without stopping its machines.
    pub force: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Pools {
    pub pools: Vec<PoolInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolInfo {
    pub name: String,
    pub engine: String,
    pub options: Vec<String>,
    /// The node that calls the engine.
    pub owner: NodeRef,
    /// `active`, `paused`, `failed` or `removing`.
    pub state: String,
    /// What the pool does or waits for.
    pub status: String,
    pub time_s: u64,
    pub max_nodes: u32,
    pub idle_exit_s: u64,
    pub cpu_milli: u32,
    pub memory_bytes: u64,
    pub gpus: u32,
    pub labels: BTreeMap<String, String>,
    pub allocations: Vec<AllocationInfo>,
    /// About the last machine that has ended, or one that is slow to join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<AllocationLog>,
    /// What could not be checked when the pool was added. Only that response has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AllocationLog {
    pub allocation: String,
    /// What the engine says about the machine, and the last lines that it has printed.
    pub text: String,
}

/// A machine that a pool has asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AllocationInfo {
    /// Its name in the engine.
    pub id: String,
    /// `requested`, `queued`, `starting`, `joined` or `stopping`.
    pub state: String,
    /// Why it waits, according to the engine.
    pub reason: String,
    pub asked_unix_ms: u64,
    pub started_unix_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolScript {
    /// What the engine gets for one machine. It contains no ticket.
    pub script: String,
}

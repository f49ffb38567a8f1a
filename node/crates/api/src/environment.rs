//! Python environments in the API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The environments on all nodes that can be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EnvironmentList {
    /// The most recently used first.
    pub environments: Vec<EnvironmentSummary>,
    /// Names of the nodes that have not answered.
    pub silent: Vec<String>,
}

/// The environments for the same requirements, version of Python, platform and user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EnvironmentSummary {
    pub id: String,
    /// Version of Python of the most recently used copy. `packages` and `bytes` are of that copy, too.
    pub python: String,
    pub platform: String,
    /// The only user whose jobs run in it. Empty on nodes where all jobs share one account.
    pub user: String,
    /// Path of the requirements in the project.
    pub requirements: String,
    /// Number of packages.
    pub packages: u32,
    pub bytes: u64,
    pub used_unix_ms: u64,
    /// Names of the nodes that have it.
    pub nodes: Vec<String>,
    /// Whether nodes without an index can get it from one of these nodes.
    pub is_portable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EnvironmentDetails {
    pub environment: EnvironmentSummary,
    /// The most recently used first.
    pub copies: Vec<EnvironmentCopy>,
    /// `name==version` of the packages in the first copy.
    pub packages: Vec<String>,
}

/// An environment on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EnvironmentCopy {
    pub node: String,
    /// Its name on that node, which the runtime information of jobs contains.
    pub key: String,
    pub python: String,
    /// The tool that installed the packages: `uv` or `pip`.
    pub tool: String,
    /// Name of the node from which it came. Empty if this node has installed the packages.
    pub copied_from: String,
    pub bytes: u64,
    pub built_unix_ms: u64,
    pub used_unix_ms: u64,
    /// Why other nodes cannot use it. Empty if they can.
    pub obstacle: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EnvironmentGcRequest {
    /// Remove the environments that no job has used for this many seconds. `null`: 30 days.
    pub older_than_s: Option<u64>,
    /// Whether to only report what would be removed.
    pub dry_run: bool,
}

/// The environments that were removed from the answering node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EnvironmentsRemoved {
    /// `nodes` names the other nodes that still have them.
    pub environments: Vec<EnvironmentSummary>,
    pub dry_run: bool,
}

//! Requests of machines without a node. Their client has only Python's standard library, so it can compute neither
//! content ids nor manifests, and it cannot read YAML.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::SubmitRequest;

/// The nodes that have a TLS port for the lab.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LabPorts {
    /// Id of the cluster.
    pub cluster: String,
    /// Id of the answering node.
    pub node: String,
    pub ports: Vec<LabPort>,
}

/// Where other machines reach the API of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LabPort {
    /// Id of the node.
    pub node: String,
    /// For example `https://10.0.0.7:4682`.
    pub url: String,
    /// SHA-256 of the certificate, as browsers show it.
    pub fingerprint: String,
}

/// A request that the Python package would give to the program `fnode`. The node answers it from copies of the files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PlanRequest {
    /// `plan`, `read-config`, `object-stores` or `parallel-stages`.
    pub name: String,
    /// The file or directory that the request is about, as a path like those in `files`.
    pub path: String,
    /// Further arguments as JSON text.
    pub input: String,
    /// Texts by their relative paths. `here` is the working directory, and `home` is `FOUNDATIONS_HOME`.
    pub files: BTreeMap<String, String>,
    /// The client's value of `FNODE_CACHE`.
    pub cache_mode: String,
    /// The client's value of `FOUNDATIONS_DEFAULT_PROJECT`.
    pub default_project: String,
}

/// What the program has printed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanResponse {
    /// Messages for the user, and a JSON object with the `result` or the `error`, one in each line.
    pub output: String,
    /// The directory in which the copies were. Messages may name it.
    pub root: String,
}

/// A job whose files a laptop has sent, with what only the laptop knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PreparationRequest {
    pub job: SubmitRequest,
    /// Whether trials or calls are made from the job.
    pub is_sweep: bool,
    /// The job from which each path of the bundle was fetched.
    pub fetched: BTreeMap<String, String>,
}

/// What the laptop changes before it submits the job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreparationResponse {
    /// The paths of the bundle that the job must not get.
    pub left_out: Vec<String>,
    pub warnings: Vec<String>,
    /// It replaces the field of the job.
    pub env: BTreeMap<String, String>,
}

/// A script on a machine without a node becomes a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClientRunRequest {
    pub project: String,
    /// Command that started the script, for people.
    pub command: Vec<String>,
    /// Name of the job. Empty: none.
    pub name: String,
}

/// What a script on a machine without a node has logged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TrackRequest {
    /// Lines of a track file. The blobs of its artifacts must be on this node. Tags have no effect here.
    pub lines: String,
    /// Ends the job with this exit code.
    pub exit_code: Option<u8>,
}

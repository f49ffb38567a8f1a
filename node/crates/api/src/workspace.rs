//! Requests and responses about workspaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::node::NodeRef;
use crate::submit::SubmitRequest;

/// Creates a workspace, or starts one that exists. Absent fields keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StartWorkspaceRequest {
    pub name: String,
    /// Only the owner of the node may name another user. Empty: the calling user.
    pub user: String,
    /// Project, resources, variables and environment. It has no command. Its bundle has the first files.
    pub job: Option<SubmitRequest>,
    /// The preferred node. If it is empty, the node of the last run is preferred. The workspace may still start on
    /// another node; the nodes of `job` can prevent that.
    pub node: String,
    /// Seconds without activity after which it stops. 0: never. The default is one hour.
    pub idle_s: Option<u32>,
    /// Seconds between two saves. The default is one minute.
    pub save_every_s: Option<u32>,
    /// Further tools: shell commands by name, which listen on `$PORT`. An empty command removes a tool.
    pub tools: BTreeMap<String, String>,
    /// Id of the save to start from, or the beginning of one. Empty: the last save.
    pub from: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WorkspaceQuery {
    /// Only workspaces of this project. Empty: all.
    pub project: String,
    /// Only workspaces of this user. Empty: all.
    pub user: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct KeepWorkspaceRequest {
    /// Seconds from now in which it does not stop for idleness. 0 ends an earlier request.
    pub for_s: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MoveWorkspaceRequest {
    /// Name, id or id prefix of a node. Empty: any other node.
    pub node: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WorkspaceLinkRequest {
    /// Only the owner of the node may name another user. Empty: the calling user.
    pub user: String,
    /// The tool to show first. Empty: the first one that is installed.
    pub tool: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WorkspaceFilesQuery {
    /// Id of a save, or the beginning of one. Empty: the last save.
    pub save: String,
}

/// An address that lets one browser in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkspaceLink {
    /// It works once, on the machine of the node or through an SSH tunnel to its port. A browser on the page for the
    /// lab gets an address that other machines reach.
    pub url: String,
    pub expires_unix_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkspaceStatus {
    /// It waits for a node, or a node prepares it.
    Starting,
    Running,
    /// Its files are being saved for the last time.
    Stopping,
    Stopped,
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkspaceInfo {
    pub name: String,
    pub project: String,
    pub user: String,
    pub state: WorkspaceStatus,
    /// Why it has stopped or failed, or what it waits for. Empty while it runs.
    pub reason: String,
    /// What the user should know, for example that it will stop soon, or that files were not saved.
    pub warnings: Vec<String>,
    /// The node on which it runs, or has last run.
    pub node: Option<NodeRef>,
    /// Id of its newest job, which has its log and its usage.
    pub job: String,
    pub cpu_milli: u32,
    pub memory_bytes: u64,
    pub gpus: u32,
    /// Seconds without activity after which it stops. 0: never.
    pub idle_s: u32,
    /// When it will stop for idleness. Only set during the warning.
    pub stops_unix_ms: Option<u64>,
    /// It does not stop for idleness before this time.
    pub keep_until_unix_ms: Option<u64>,
    /// Names of the tools that are installed. Empty unless it runs.
    pub tools: Vec<String>,
    pub created_unix_ms: u64,
    /// The save from which it would start.
    pub last_save: Option<SaveInfo>,
    /// Whether a requested save is not complete yet.
    pub is_saving: bool,
}

/// The files and packages of a workspace at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SaveInfo {
    /// The beginning of the hash of its content.
    pub id: String,
    pub saved_unix_ms: u64,
    pub node: NodeRef,
    pub files: u32,
    pub total_bytes: u64,
    /// Number of nodes that have confirmed a copy of it.
    pub copies: u32,
    /// Whether it comes from a node that was lost, and the workspace went on without these changes.
    pub is_second_version: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkspaceDetails {
    #[serde(flatten)]
    pub workspace: WorkspaceInfo,
    pub save_every_s: u32,
    /// The commands of the tools that the user has added.
    pub own_tools: BTreeMap<String, String>,
    /// The request from which its jobs are made.
    pub request: SubmitRequest,
    /// The newest first.
    pub saves: Vec<SaveInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Workspaces {
    /// Sorted by name.
    pub workspaces: Vec<WorkspaceInfo>,
}

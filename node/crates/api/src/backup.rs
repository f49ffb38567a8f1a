//! Backups in the API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ErrorBody;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackupRequest {
    /// `file:///DIRECTORY` on the machine of the node, `s3://BUCKET/PREFIX`, `gs://…` or `az://…`.
    pub place: String,
    /// Whether to include the secrets of all nodes. They are not encrypted.
    pub secrets: bool,
    /// Whether to go on without nodes that cannot be reached, although they may have files or secrets.
    pub skip_missing: bool,
    /// Afterwards, remove all but this number of backups from the place. 0: keep all.
    pub keep: u32,
    /// Time without progress after which a busy or unreachable store ends the backup. Default: 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_for_s: Option<u64>,
}

/// A complete backup. The place has the same JSON in `backups/NAME.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupInfo {
    /// Version of the layout of the place.
    pub format: u32,
    /// The time in UTC, such as `2026-03-01T02-00-00.000Z`.
    pub name: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Id of the node that made it.
    pub node: String,
    /// Version of `fnode` that made it.
    pub software: String,
    /// Number of jobs. Each job of an array counts.
    pub jobs: u64,
    /// Number of different files.
    pub files: u64,
    /// Sum of their sizes.
    pub total_bytes: u64,
    /// Number of files and directories that records name, but that no reachable node had.
    pub missing: u64,
    /// A line for each use of these, such as `dataset rows@v2: train.csv`. A very long list is cut off.
    #[serde(default)]
    pub affected: Vec<String>,
    /// Number of secrets.
    pub secrets: u64,
    /// Hash of the file that lists all others.
    pub index: String,
}

/// A backup that has just been made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupResult {
    pub place: String,
    pub backup: BackupInfo,
    /// Size of the files that the place did not have yet.
    pub new_bytes: u64,
    /// Names of the older backups that were removed because of `keep`.
    pub removed: Vec<String>,
}

/// Progress of a backup. The last event of the stream has `result` or `error`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupEvent {
    pub bytes_done: u64,
    /// Size of the files that the place does not have yet.
    pub bytes_total: u64,
    /// Why the backup waits for the store. Such an event has no numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<BackupResult>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorBody>,
}

//! Bundles and blobs in the API. Their content is sent as raw bytes, not as JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ErrorBody;

/// Maximum size in bytes of the body of `POST /blobs`.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Maximum number of blobs in it.
pub const BATCH_BLOBS_MAX: usize = 4_096;

/// The files of a new bundle that the node does not have yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BundleResponse {
    /// Id of the bundle: the content id of its manifest.
    pub manifest: String,
    /// Sum of the file sizes.
    pub total_bytes: u64,
    /// Number of files, links and empty directories.
    pub files: u32,
    /// Content ids of files that the client must send with `PUT /blobs/{id}` before it can use the bundle.
    pub missing: Vec<String>,
    /// Maximum size of a body for `POST /blobs`, which takes many small files at once.
    pub batch_bytes_max: u64,
}

/// The blobs that `POST /blobs` has stored. In its body, each blob follows its length as 4 bytes in little-endian order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlobBatchResponse {
    /// Content ids, in the order of the request.
    pub contents: Vec<String>,
}

/// The bundle of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BundleInfo {
    /// Content id of the manifest.
    pub manifest: String,
    /// Sum of the file sizes.
    pub total_bytes: u64,
    /// Number of files, links and empty directories.
    pub files: u32,
}

/// Progress of fetching the files of a job to the answering node. The last event of the stream has `done` or `error`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FetchEvent {
    /// Bytes that have been fetched.
    pub bytes_done: u64,
    /// Bytes that were missing at the start.
    pub bytes_total: u64,
    /// Whether all files are on the node.
    pub done: bool,
    /// Why the files cannot be fetched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorBody>,
}

/// A blob that has been stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlobResponse {
    /// Content id of the blob.
    pub content: String,
    pub size_bytes: u64,
}

/// Result of verifying a blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlobCheck {
    /// Whether the blob is on this node and its hash is correct.
    pub is_whole: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OutputsQuery {
    /// `1`: also include the submitted files that the job did not change or remove.
    pub whole: u8,
    /// `1`: only the files as they were submitted, also before the job has ended.
    pub submitted: u8,
    /// `1`: follow the job's list of files. It adds the artifacts, and leaves out the submitted files in a checkpoint.
    pub artifacts: u8,
    /// `EPOCH.NUMBER`: the outputs of this attempt, instead of those of the job.
    pub attempt: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FetchOutputsQuery {
    /// `1`: also fetch the submitted files.
    pub whole: u8,
    /// `1`: only the files as they were submitted, also before the job has ended.
    pub submitted: u8,
    /// `1`: follow the job's list of files. It adds the artifacts, and leaves out the submitted files in a checkpoint.
    pub artifacts: u8,
    /// `EPOCH.NUMBER`: the outputs of this attempt, instead of those of the job.
    pub attempt: String,
    /// Fetch only this file, or the files below this directory. Submitted files are included.
    pub path: String,
}

/// The files that a job created or changed. They are now on the answering node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Outputs {
    /// Id of the job.
    pub job: String,
    /// Content id of the manifest. Empty if the list combines submitted and changed files, because its manifest is
    /// not stored.
    pub manifest: String,
    /// Sum of the file sizes.
    pub total_bytes: u64,
    /// Files, sorted by path.
    pub files: Vec<OutputFile>,
    /// Submitted files that the job removed, sorted by path. For a removed directory, this contains each of its
    /// files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    /// Absent if the files were stored without their modification times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<OutputTimes>,
}

/// Modification times in nanoseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutputTimes {
    /// The times of files, links and folders, by path.
    pub paths: BTreeMap<String, i64>,
    /// When the job has started, by the clock that has dated its files.
    pub started_unix_ns: i64,
    /// When the job has ended, by the same clock.
    pub ended_unix_ns: i64,
    /// The newest time among the submitted files, if the answering node has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_submitted_unix_ns: Option<i64>,
}

impl OutputTimes {
    /// The times of two jobs of one array.
    #[must_use]
    pub fn join(mut self, other: Self) -> Self {
        self.paths.extend(other.paths);
        self.started_unix_ns = self.started_unix_ns.min(other.started_unix_ns);
        self.ended_unix_ns = self.ended_unix_ns.max(other.ended_unix_ns);
        self
    }
}

/// A file, a link or an empty directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutputFile {
    /// Path relative to the directory of the job.
    pub path: String,
    pub kind: OutputKind,
    /// Content id of a file. Empty for links and directories.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub content: String,
    /// Target of a link. Empty for files and directories.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub target: String,
    /// Size of a file, in bytes.
    #[serde(default)]
    pub size_bytes: u64,
    /// Whether the owner of the file may execute it.
    #[serde(default)]
    pub executable: bool,
}

/// Type of an output file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OutputKind {
    /// A regular file.
    File,
    /// A symbolic link.
    Link,
    /// An empty directory.
    EmptyDirectory,
}

/// Small blobs that are wanted in one response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BlobReadRequest {
    /// Their content ids. A blob that is missing, or for which the response has no room, comes without any bytes.
    pub contents: Vec<String>,
}

/// The blobs of a body in which each follows its length, as 4 bytes in little-endian order.
#[must_use]
pub fn split_blobs(mut body: &[u8]) -> Option<Vec<&[u8]>> {
    let mut blobs = Vec::new();
    while !body.is_empty() {
        let (len, rest) = body.split_first_chunk().filter(|_| blobs.len() < BATCH_BLOBS_MAX)?;
        let (blob, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        blobs.push(blob);
        body = rest;
    }
    Some(blobs)
}

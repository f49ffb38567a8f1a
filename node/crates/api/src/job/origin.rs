//! Where a file comes from: the job that wrote it, and the jobs that made the inputs of that job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::directory::FileRole;
use crate::version::LineageJob;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OriginQuery {
    /// The name of the file. Of several jobs that wrote a small file, those that used this name are preferred.
    pub name: String,
    /// The id of the job from which the file was fetched, or the end of that id. If it wrote the file, it comes first.
    pub job: String,
    /// Only jobs of this project and of `default` are searched, apart from `job`. Empty: all projects.
    pub project: String,
}

/// Files whose writers are searched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WritersRequest {
    /// The BLAKE3 hash of the file at each path.
    pub files: BTreeMap<String, String>,
    /// Only this project and `default` are searched. Empty: all projects.
    pub project: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WritersResponse {
    /// For each path, a job that has written this content, perhaps at another path. Paths without such a job are missing.
    pub jobs: BTreeMap<String, String>,
}

/// The origin of a file or of a job. It has only jobs that the caller can read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OriginChain {
    /// The first jobs that wrote the file: the preferred ones, and then the oldest. Empty if none is known, and for the origin of a job.
    pub writers: Vec<FileWriter>,
    /// The first writer or the requested job, and then the jobs that it builds on, the nearest first.
    pub jobs: Vec<OriginJob>,
    /// Whether the node has not read the files of all jobs yet. A later request may find more.
    pub is_searching: bool,
    /// Whether some jobs could not be searched, because no reachable node has the list of their files.
    pub is_incomplete: bool,
    /// If no writer was found, the other projects in which a job has written this content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_projects: Vec<String>,
}

/// A job that wrote a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileWriter {
    /// Id of the job.
    pub job: String,
    /// The path of the file in the list of that job.
    pub path: String,
    pub role: FileRole,
    /// Whether the job was submitted with this content. It may then have only touched or copied it.
    #[serde(default)]
    pub was_submitted: bool,
}

/// A job in a chain.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OriginJob {
    #[serde(flatten)]
    pub job: LineageJob,
    /// Time of the submission, in milliseconds since 1970.
    pub submitted_unix_ms: u64,
    /// What it got from other jobs. A long chain ends before it has all of these jobs.
    pub sources: Vec<OriginSource>,
    /// Number of further jobs whose results were among its submitted files.
    pub more_sources: u32,
}

/// Something that a job got from another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OriginSource {
    /// Id of the job that made it.
    pub job: String,
    pub kind: OriginSourceKind,
    /// A version such as `images@v2`, or a path in the directory of the job that got it. Empty for a checkpoint.
    pub name: String,
    /// Number of further submitted files from the same job.
    pub more_files: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OriginSourceKind {
    Dataset,
    Model,
    /// Outputs that the job got through `--input`, or as a step.
    Input,
    /// The checkpoint from which the job continued.
    Checkpoint,
    /// A file that the job was submitted with. The job may not have read it.
    Submitted,
}

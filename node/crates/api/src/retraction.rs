//! Retractions: finding the results that a fault has spoiled, and marking them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /retractions/preview`: where the fault is. Give one of `path`, `job`, `dataset` and `retracted`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FaultQuery {
    /// A submitted file, or the end of its path. It needs `containing` or `content`.
    pub path: String,
    /// The faulty versions of that file are those with this text.
    pub containing: String,
    /// The content id of the faulty version.
    pub content: String,
    /// Id or name of a job, an array or a sweep.
    pub job: String,
    /// A version of a dataset, such as `images@v2`.
    pub dataset: String,
    /// The jobs that were retracted with this reason. The empty text means any reason.
    pub retracted: Option<String>,
    /// The fault is only searched in this project, and followed from there into all. Empty: all.
    pub project: String,
}

/// All that has used the faulty thing, or the result of something that has, as far as the caller can read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SpoiledWork {
    /// In the order of their starts.
    pub jobs: Vec<SpoiledJob>,
    /// The versions that these jobs have made, such as `model sorter@v2`.
    pub versions: Vec<String>,
    /// The services that serve one of these versions or jobs.
    pub services: Vec<String>,
    /// The jobs whose lists of files are on no reachable node. They were not examined.
    pub unexamined: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SpoiledJob {
    pub id: String,
    /// Its name, or else its command.
    pub name: String,
    pub user: String,
    pub project: String,
    /// For example `used data/val.bin`.
    pub cause: String,
    /// Whether it got the fault through a dataset, a model, an earlier step or `--input`.
    pub has_spoiled_input: bool,
    /// Whether later jobs were submitted with its files, and have used them.
    pub has_readers: bool,
    /// The content ids of up to 20 results of spoiled jobs that it has used, by their paths.
    pub spoiled_files: std::collections::BTreeMap<String, String>,
    /// The reason of its retraction. Absent if it is not retracted.
    pub retracted: Option<String>,
    /// Whether a rerun with new files waits, runs or has completed. Only a query with `retracted` says so.
    pub is_repeated: bool,
    /// Whether the caller can write in its project.
    pub may_change: bool,
}

/// `POST /retractions`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RetractRequest {
    /// Jobs of a preview. Only `id` and `has_spoiled_input` are read.
    pub jobs: Vec<SpoiledJob>,
    /// The reason, with 1 to 500 bytes. `null` undoes their retraction.
    pub why: Option<String>,
}

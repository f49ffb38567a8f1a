//! Requests and responses about datasets and models. Both are names for series of versions, and have the same routes
//! below `/datasets` and `/models`.
//!
//! A *reference* names one version: `NAME`, `NAME@v3`, `NAME@ALIAS`, `NAME@HASH` or `hf://OWNER/NAME@REVISION`.
//! `PROJECT/NAME` is a name of that project. A bare name is searched in the caller's project, and then in `default`.

pub mod hub;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AssetKind {
    #[default]
    Dataset,
    Model,
}

/// `GET /datasets`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AssetQuery {
    /// Only those of this project. Empty: all.
    pub project: String,
    /// Only those of this user. Empty: all.
    pub user: String,
    /// Only those with this text in their name, description or tags. Empty: all.
    pub search: String,
    /// Only names that are sorted after this one. Equal names are sorted by project, so write `PROJECT/NAME`.
    pub after: String,
    /// Maximum number of results. The default is 200, and the maximum is 1,000.
    pub limit: Option<u32>,
}

/// Datasets or models, sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Assets {
    pub assets: Vec<AssetInfo>,
    /// Number of all matches, including those of other pages.
    pub total: u32,
}

/// A dataset or a model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AssetInfo {
    pub kind: AssetKind,
    pub name: String,
    /// Says that both sides of a partition have taken the number of a version. Empty: they have not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub conflict: String,
    pub project: String,
    /// The user who added the first version.
    pub owner: String,
    pub description: String,
    pub tags: BTreeSet<String>,
    /// Number of versions.
    pub versions: u32,
    pub latest: VersionInfo,
    /// The label of the version that each alias points to.
    pub aliases: BTreeMap<String, String>,
    /// `mlflow` for a model in the registry of MLflow, which only its clients can change. Lists have no hashes of its
    /// versions. Otherwise absent.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub registry: String,
}

impl AssetInfo {
    /// The text that means it in every project.
    #[must_use]
    pub fn full_name(&self) -> String {
        full_name(&self.project, &self.name)
    }
}

/// The text that means a listed name in every project. `project` is empty for a model of MLflow that is not registered.
#[must_use]
pub fn full_name(project: &str, name: &str) -> String {
    match name.strip_prefix("models:/") {
        _ if project.is_empty() => name.to_owned(),
        Some(registered) => format!("models:/{project}:{registered}"),
        None => format!("{project}/{name}"),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionInfo {
    /// `v3`. If a partition gave a number twice, the newer version is called `v3-1a2b`.
    pub label: String,
    pub number: u64,
    /// Content id of the manifest.
    pub hash: String,
    pub files: u32,
    pub total_bytes: u64,
    /// Whether a single file was added, and not a directory.
    pub is_file: bool,
    pub user: String,
    pub added_unix_ms: u64,
    /// Id of the job that made it. Empty if none.
    pub job: String,
    /// The URL that it was downloaded from. Empty if none.
    pub source: String,
    pub aliases: BTreeSet<String>,
    #[schema(value_type = Object)]
    pub metadata: BTreeMap<String, Value>,
}

/// `GET /datasets/{reference}`: a dataset, its versions, and the lineage of the one that the reference names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AssetDetails {
    pub asset: AssetInfo,
    pub version: VersionInfo,
    /// The newest 200 versions, the newest first.
    pub versions: Vec<VersionInfo>,
    /// Names of the reachable nodes that have all files of the version.
    pub held_by: Vec<String>,
    pub made_by: Option<LineageJob>,
    /// The newest 100 jobs that read the version.
    pub used_by: Vec<LineageJob>,
    /// Number of all jobs that read the version.
    pub uses: u32,
    /// Names of the services that run the version.
    pub services: Vec<String>,
}

/// A job, with the versions that it read and made.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LineageJob {
    pub id: String,
    /// Whether only this description is left of the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deleted: bool,
    pub name: String,
    pub project: String,
    pub user: String,
    pub command: Vec<String>,
    /// The git commit of its code. Empty if unknown.
    pub commit: String,
    /// Whether its code had changes that were not committed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dirty: bool,
    #[schema(value_type = Object)]
    pub params: BTreeMap<String, Value>,
    /// The last value of each metric, or the one that the job has chosen.
    #[schema(value_type = Object)]
    pub metrics: BTreeMap<String, Value>,
    /// The last, smallest and largest value of each metric, with their steps.
    #[serde(default)]
    pub metric_summaries: BTreeMap<String, crate::track::MetricInfo>,
    pub read: Vec<VersionLink>,
    pub made: Vec<VersionLink>,
}

/// A version as part of a lineage. `GET /jobs/{id}/lineage` returns a [`LineageJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionLink {
    pub kind: AssetKind,
    pub name: String,
    /// The project that has the name now. Empty if it is not known, or if the caller cannot read it.
    #[serde(default)]
    pub project: String,
    pub label: String,
    /// Empty if the version may be in a project that the caller cannot read.
    pub hash: String,
}

/// `POST /datasets/{reference}/versions`, where the reference is only a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AddVersionRequest {
    /// Content id of a manifest whose files the node already has. Empty: files of `job`.
    pub bundle: String,
    /// The job that made the version. The default is the calling job, or else the job that wrote these files.
    pub job: String,
    /// Without `bundle`: a file or a directory in the job's directory after its end. Empty: all of it.
    pub path: String,
    /// Whether `bundle` is a single file, and not a directory.
    pub is_file: bool,
    /// The URL that the files were downloaded from. Without `bundle`, it may name a model of MLflow.
    pub source: String,
    /// The user who adds the version. Only the owner of the node may name another one. Empty: the calling user.
    pub user: String,
    /// The project of a bare name. The default is the caller's project, or else that of `job`.
    pub project: String,
    pub description: Option<String>,
    pub tags: BTreeSet<String>,
    /// Aliases that then point to this version.
    pub aliases: BTreeSet<String>,
    #[schema(value_type = Object)]
    pub metadata: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddVersionResponse {
    /// Name of the dataset or model.
    #[serde(default)]
    pub name: String,
    #[serde(default)]
    pub project: String,
    pub version: VersionInfo,
    /// False if the latest version already had this content.
    pub is_new: bool,
    /// Names of the nodes that have the files on disk.
    pub held_by: Vec<String>,
    /// Whether the second copy is still being made. `POST /datasets/{reference}/copies` waits for it.
    pub is_copying: bool,
}

/// `PATCH /datasets/{reference}`. Fields that are absent do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ChangeAssetRequest {
    /// Moves the name with all its versions to this project.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    pub description: Option<String>,
    pub tags: Option<BTreeSet<String>>,
    /// Aliases that then point to the version.
    pub set_aliases: BTreeSet<String>,
    pub remove_aliases: BTreeSet<String>,
    /// Metadata of the version. `null` removes a key.
    #[schema(value_type = Object)]
    pub metadata: BTreeMap<String, Value>,
}

/// `DELETE /datasets/{reference}`. A name without `@` means all versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RemoveVersionsQuery {
    /// Number of the newest versions that stay. If it is not 0, versions with an alias stay, too.
    pub keep: u32,
}

/// `GET /datasets/{reference}/files`. `GET /datasets/{reference}/files/{file}` returns the bytes of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct VersionFilesQuery {
    /// Only paths that match this pattern, such as `train/**/*.png`. Empty: all.
    pub pattern: String,
    /// Only paths that are sorted after this one.
    pub after: String,
    /// Maximum number of files. The default is 200, and the maximum is 10,000.
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionFiles {
    pub files: Vec<VersionFile>,
    /// Number of all matches, including those of other pages.
    pub total: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionFile {
    pub path: String,
    pub size_bytes: u64,
    /// Content id. Empty for links and empty directories.
    pub hash: String,
}

/// A version that a job gets as files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct InputRequest {
    pub kind: AssetKind,
    pub reference: String,
    /// Only paths that match this pattern. Empty: all.
    pub pattern: String,
    /// Path in the job's directory. Empty: `datasets/NAME` or `models/NAME`.
    pub path: String,
}

impl InputRequest {
    /// Its path in the job's directory.
    #[must_use]
    pub fn place(&self) -> String {
        if !self.path.is_empty() {
            return self.path.clone();
        }
        let (kind, text) = (self.kind.into(), self.reference.as_str());
        let name = if let Some(registered) = text.strip_prefix("models:/") {
            let name = registered.rsplit_once(['/', '@']).map_or(registered, |(name, _)| name);
            name.rsplit(':').next().unwrap_or(name).to_owned()
        } else if let Ok(address) = hub::HubAddress::parse(text) {
            address.name()
        } else if let Ok(reference) = proto::version::Reference::parse(kind, text) {
            reference.name
        } else {
            text.to_owned()
        };
        proto::version::usual_path(kind, &name)
    }

    /// What the user of a job in `project` has asked for.
    #[must_use]
    pub fn of(input: &proto::version::Input, project: &str) -> Self {
        let proto::version::Input { kind, name, label, pattern, path, .. } = input;
        let path = if *path == proto::version::usual_path(*kind, name) { String::new() } else { path.clone() };
        let name = match name.split_once('/') {
            Some((first, bare)) if first == project || first == proto::scope::SHELF => bare,
            _ => name,
        };
        Self { kind: (*kind).into(), reference: format!("{name}@{label}"), pattern: pattern.clone(), path }
    }
}

/// `POST /datasets/{reference}/uses`: makes the files available on this machine, and records that a job reads them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UseRequest {
    /// Only paths that match this pattern. Empty: all.
    pub pattern: String,
    /// The job that reads the files. The default is the calling job.
    pub job: String,
    /// Only record the use, and fetch no files. A cache hit does this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub record_only: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UseResponse {
    #[serde(flatten)]
    pub progress: TransferProgress,
    /// A read-only directory with the files. Empty until it is ready.
    pub path: String,
    pub name: String,
    #[serde(default)]
    pub project: String,
    pub version: VersionInfo,
}

/// The state of work that continues after the response. The client repeats its request until it is ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferProgress {
    pub is_ready: bool,
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// `POST /datasets/{reference}/copies`: waits until a second node has the files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopyResponse {
    #[serde(flatten)]
    pub progress: TransferProgress,
    pub held_by: Vec<String>,
}

/// `POST /datasets/{reference}/imports`: lets the node read a file or a directory of its machine. This is faster than
/// an upload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ImportRequest {
    /// An absolute path.
    pub path: String,
    /// Device and inode of the path. A client in a container may see other files than the node.
    pub device: u64,
    pub inode: u64,
    /// Only paths that match this pattern. Empty: all.
    pub pattern: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportResponse {
    #[serde(flatten)]
    pub progress: TransferProgress,
    /// Content id of the manifest. Empty until it is ready.
    pub bundle: String,
}

twins!(AssetKind, proto::version::AssetKind: Dataset Model);

impl From<proto::version::Link> for VersionLink {
    fn from(link: proto::version::Link) -> Self {
        let name = proto::version::series::bare_name(&link.name).to_owned();
        Self {
            kind: link.kind.into(),
            name,
            project: String::new(),
            label: link.label,
            hash: link.manifest.to_string(),
        }
    }
}

/// Whether a reference names a model of MLflow, such as `models:/NAME/3`, `models:/NAME@ALIAS` or `runs:/RUN/PATH`.
#[must_use]
pub fn is_mlflow_reference(reference: &str) -> bool {
    reference.starts_with("models:/") || reference.starts_with("runs:/")
}

//! JSON types of the HTTP API. The server fills them in. The command line prints them as tables, or unchanged with
//! `--json`. This crate does no I/O.
//!
//! Names of plain numbers end with their unit (`memory_bytes`, `started_unix_ms`). Requests with unknown fields are
//! rejected, so that typing errors are noticed. New fields may be added to responses.

/// Converts in both directions between an enum of the API and a stored one with the same variants.
macro_rules! twins {
    ($shown:ty, $stored:ty: $($variant:ident)*) => {
        twins!($shown => $stored: $($variant)*);
        twins!($stored => $shown: $($variant)*);
    };
    ($from:ty => $to:ty: $($variant:ident)*) => {
        impl From<$from> for $to {
            fn from(value: $from) -> Self {
                match value { $(<$from>::$variant => Self::$variant,)* }
            }
        }
    };
}

pub mod atlas;
pub mod backup;
pub mod blob;
pub mod cache;
pub mod directory;
pub mod ending;
pub mod environment;
pub mod error;
pub mod explain;
pub mod forecast;
pub mod http;
pub mod image;
pub mod job;
pub mod journal;
pub mod levers;
pub mod node;
pub mod options;
pub mod overview;
pub mod page;
pub mod part;
pub mod people;
pub mod pipeline;
pub mod pool;
pub mod project;
pub mod record;
pub mod replica;
pub mod results;
pub mod retraction;
pub mod runtime_info;
pub mod schedule;
pub mod search;
pub mod service;
pub mod storage;
pub mod submit;
pub mod sweep;
pub mod sweep_definition;
pub mod text;
pub mod track;
pub mod version;
pub mod workspace;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Some fields of an object, with their new values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(value_type = Object)]
pub struct FieldChanges(pub serde_json::Map<String, serde_json::Value>);

impl FieldChanges {
    /// # Errors
    /// A field is unknown, or its value has another type.
    pub fn applied_to<T: Serialize + serde::de::DeserializeOwned>(&self, present: &T) -> Result<T, error::ErrorBody> {
        let changed = serde_json::to_value(present).and_then(|mut all| {
            all.as_object_mut().into_iter().for_each(|fields| fields.extend(self.0.clone()));
            serde_json::from_value(all)
        });
        changed.map_err(|why| error::ErrorBody::bad_input(why.to_string(), "correct the changed fields"))
    }
}

/// What a change would do. It answers a request with the header `fnode-preview`, which changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Preview {
    /// What would stop, restart, be lost or serve something else, each as a sentence for people.
    pub effects: Vec<String>,
}

/// The result of an operation that changed something and returns no data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Done {
    /// Name of the operation: `stop`, `delete`, `mark`, `drain`, `undrain`, `label`, `remove`, `pause`, `resume`,
    /// `limit`, `shutdown`, `leave`, `describe`, `note`, `purge`, `set`, `forget`, `export`, `hold`, `release`, `edit`, `check`,
    /// `first`, `requeue`.
    pub action: String,
    /// Id of the job that was changed. Empty if none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub job: String,
    /// Id of the node that was changed, or on which something was changed. Empty if none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Name of the project that was changed. Empty if none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// Name of the secret that was changed. Empty if none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub secret: String,
    /// Key of the cached result that was changed. Empty if none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cache_entry: String,
    /// Path of the file that was written. Empty if none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub file: String,
    /// Number of rows that were written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    /// The result in one sentence, for people.
    pub done: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteRequest {
    /// Number of seconds for which the ticket is valid.
    pub ttl_s: u64,
    /// Whether to change the secret of the cluster first. Tickets that were created earlier then become invalid.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoke: bool,
}

/// A ticket for a new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Invitation {
    /// Text of the ticket, `fnode1…`.
    pub ticket: String,
    /// Name of the cluster that the node will join.
    pub cluster_name: String,
    /// Time at which the ticket expires, in milliseconds since 1970.
    pub expires_unix_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShutdownRequest {
    /// Whether to stop the jobs on this node. By default, they continue.
    #[serde(default)]
    pub stop_jobs: bool,
    /// For a temporary node: hand over and leave, within this number of seconds. 0: as long as it takes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leave_within_s: Option<u64>,
}

/// Names of secrets. The API never returns their values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecretNames {
    /// The caller's own as `NAME`, and those of projects as `PROJECT/NAME`. Sorted.
    pub names: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CollectRequest {
    /// Also remove files of jobs that ended more than this many seconds ago, unless the job is kept, and Python
    /// environments that no job has used for this time. 0: only remove files of deleted jobs, and environments that no
    /// job has used for 30 days.
    pub older_than_s: u64,
    /// Then remove the least recently used files of ended jobs, until all files take at most this many bytes. Files of
    /// kept jobs stay. `null`: no limit.
    pub max_bytes: Option<u64>,
    /// Whether these two limits spare each item of which no other node confirms an intact copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_last_copies: bool,
    /// Whether to only report what would be removed.
    pub dry_run: bool,
}

/// Files and Python environments that were removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Collected {
    /// Number of files.
    pub blobs: u64,
    /// Sum of their sizes.
    pub freed_bytes: u64,
    /// Size of the files that are still on this node.
    pub left_bytes: u64,
    /// Number of removed files that something still names: spare copies, and files above a limit.
    pub named_blobs: u64,
    /// Number of items that leave this node as soon as other nodes have confirmed their copies.
    #[serde(default)]
    pub moving: u64,
    /// Number of jobs that are recorded as expired. Their missing copies are not replaced.
    #[serde(default)]
    pub expired_jobs: u64,
    /// Number of removed Python environments. They are built again when a job needs them.
    #[serde(default)]
    pub environments: u64,
    /// Sum of their sizes.
    #[serde(default)]
    pub environments_bytes: u64,
    /// Only in a dry run: number of files of jobs that would be removed although no other reachable node has them.
    #[serde(default)]
    pub last_copies: u64,
    /// Sum of their sizes.
    #[serde(default)]
    pub last_copies_bytes: u64,
    /// What now takes space on the disk, the largest part first.
    #[serde(default)]
    pub disk: Vec<DiskPart>,
    /// Free space on the disk.
    #[serde(default)]
    pub disk_free_bytes: u64,
    /// Names of the nodes that have erased deleted data from their disks now.
    #[serde(default)]
    pub erased_on: Vec<String>,
    /// One line for each node that may still have deleted data, with the reason.
    #[serde(default)]
    pub erasure_pending: Vec<String>,
    /// Whether this was a dry run, which removes nothing.
    pub dry_run: bool,
}

/// Files with the same purpose on the disk of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskPart {
    /// The purpose of the files.
    pub what: String,
    pub bytes: u64,
}

/// Result of one check of `fnode doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// Name of the check: `disk`, `clock`, `firewall`, ….
    pub subject: String,
    pub verdict: Verdict,
    /// What the check found.
    pub text: String,
    /// What to do. Empty if nothing needs to be done.
    pub remedy: String,
}

/// Result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// There is no problem.
    Good,
    /// The check does not apply to this machine, or could not be made.
    Skipped,
    /// Something works worse than it could.
    Warning,
    /// Something does not work.
    Bad,
}

/// Results of all checks of `fnode doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Findings {
    /// In the order of the checks.
    pub findings: Vec<Finding>,
}

/// The last second of the year 9999, in milliseconds since 1970. Later times cannot be shown as dates.
pub const TIME_MAX_MS: u64 = 253_402_300_799_000;

/// An event of `GET /events`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventInfo {
    /// Type of the event: `job`, `changed`, `node`, `take_over`, `notice`, or `missed` if the client was too slow.
    pub kind: String,
    /// Id of the job. Empty if the event is not about a job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub job: String,
    /// Id of the node. Empty if the event is not about a node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// What happened, for people.
    pub text: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EventQuery {
    /// Only events of this job: an id or the beginning of one. Empty: all events.
    #[serde(default)]
    pub job: String,
}

//! Projects in the API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A project. Each job belongs to one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectInfo {
    pub name: String,
    /// Description that a user wrote. Empty if there is none.
    #[serde(default)]
    pub description: String,
    /// Whether only its members can use the project.
    #[serde(default)]
    pub is_closed: bool,
    /// Number of submissions. An array counts once. Deleted ones are not included.
    pub submissions: u64,
    /// Number of jobs, with archived ones and without deleted ones. Each job of an array counts.
    pub jobs: u64,
    /// Number of jobs that have not started.
    pub queued: u64,
    /// Number of running jobs.
    pub running: u64,
    /// Number of jobs that ended with exit code 0.
    pub completed: u64,
    /// Number of failed jobs.
    pub failed: u64,
    /// Number of jobs that a user stopped.
    pub stopped: u64,
    /// Number of steps of pipelines that were skipped.
    #[serde(default)]
    pub skipped: u64,
    /// Time of the latest submission, in milliseconds since 1970. 0: none.
    pub last_submitted_unix_ms: u64,
    /// Missing in lists of projects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<ProjectCounts>,
}

/// The numbers of the things in a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectCounts {
    /// Names, not versions. The same holds for `models`.
    pub datasets: u64,
    /// Jobs and runs that have parameters or metrics, and are not archived.
    pub experiments: u64,
    pub models: u64,
    pub services: u64,
    /// Without deleted and archived jobs.
    pub jobs: u64,
    pub schedules: u64,
    pub pipelines: u64,
    pub workspaces: u64,
}

/// A list of projects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Projects {
    /// Sorted by name.
    pub projects: Vec<ProjectInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectRequest {
    /// Description of at most 4096 bytes.
    pub description: String,
}

/// Notes on a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectNotes {
    /// The latest 200 notes, the oldest first.
    pub notes: Vec<ProjectNoteInfo>,
}

/// A note on a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectNoteInfo {
    /// Tells it from the other notes of its project.
    #[serde(default)]
    pub id: String,
    /// Time at which it was written, in milliseconds since 1970. The clock is that of the node that received it.
    pub written_unix_ms: u64,
    /// Author of the note.
    pub user: String,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectNoteRequest {
    /// Text of at most 4096 bytes. It must not be blank.
    pub text: String,
    /// Author of the note. Only the owner of the node may name another user. Empty: the calling user.
    #[serde(default)]
    pub user: String,
}

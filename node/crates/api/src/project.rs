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
    /// Number of submissions. An array counts once. Submissions that the cluster has forgotten are not included.
    pub submissions: u64,
    /// Number of jobs. Each job of an array counts.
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
    /// Time of the latest submission, in milliseconds since 1970. 0: none.
    pub last_submitted_unix_ms: u64,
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

//! What a name means: `GET /names/{name}`, and the headers with which all routes resolve names.

use proto::destination::ProjectSource;
use proto::names::WorkKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Request header with a [`NameContext`] in the form of a query.
pub const CONTEXT_HEADER: &str = "fnode-context";
/// Response header with a sentence in UTF-8, if a name meant the work of another user, or one of several.
pub const NOTE_HEADER: &str = "fnode-note";

/// Whose work a name means first. It gives no rights.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NameContext {
    /// The user for whom an admin acts. Empty: the caller.
    pub user: String,
    pub project: String,
    /// Whether the client will change the work in a later request.
    pub change: bool,
    /// The project in which the client is about to store work. Empty if it stores none.
    pub destination: String,
    /// Where the name of `destination` has come from.
    pub source: ProjectSource,
    /// The [marks](proto::destination) of the git repository from which that work comes, one in each line.
    pub repository: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NameQuery {
    /// Only work of this kind. `job` includes sweeps.
    #[schema(value_type = Option<String>)]
    pub kind: Option<WorkKind>,
    /// Whether a schedule stands for its newest run.
    pub run: bool,
    /// Refuse a name that is too ambiguous for a change.
    pub change: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WorkInfo {
    /// `job`, `sweep`, `pipeline`, `schedule`, `service` or `workspace`.
    #[schema(value_type = String)]
    pub kind: WorkKind,
    /// What the routes of that kind take. For the last three kinds, this is the name.
    pub id: String,
    pub user: String,
    pub project: String,
    /// The job itself, the rounds of a sweep, the steps of a pipeline, or the newest job of a workspace.
    pub jobs: Vec<String>,
}

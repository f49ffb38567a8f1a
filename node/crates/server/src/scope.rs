//! The project in which the names of a request are meant, and the projects to which its work may go. The rules are in
//! `proto::scope` and `proto::destination`.

use std::collections::BTreeMap;

use api::error::{ErrorBody, ErrorCode};
use daemon::NodeHandle;
use proto::destination::{ProjectSource, RepositoryMarks, has_more_readers, known_marks};
use proto::people::Level;
use proto::scope::ScopeError;

use crate::auth::rights;
use crate::auth::rights::Rights;
use crate::error::ApiError;

/// The caller's own project: that in which its client stores work, that of its job or its token, or else the one that its
/// client has found. Empty if it has none. The names in a submission are meant in the project of that submission.
#[must_use]
pub fn own_project() -> String {
    let Some(rights) = rights::current() else { return String::new() };
    let names = &rights.names;
    if names.destination.is_empty() { names.project.clone() } else { names.destination.clone() }
}

/// The user for whom the caller acts.
#[must_use]
pub fn own_user() -> String {
    rights::current().map(|rights| rights.names.user.clone()).unwrap_or_default()
}

/// Refuses work from the repository of another project, unless its user has chosen where it goes. Otherwise the project
/// remembers the repository.
pub(crate) async fn check_repository(node: &NodeHandle, rights: &Rights) -> Result<(), ApiError> {
    let (project, source) = (&rights.names.destination, rights.names.source);
    let marks = RepositoryMarks::parse(&rights.names.repository);
    if marks.is_empty() || api::submit::check_project(project).is_err() || !rights.has(project, Level::Write) {
        return Ok(());
    }
    if !source.is_chosen() && !rights.policy.closed.contains(project) {
        let mut closed = BTreeMap::new();
        for name in &rights.policy.closed {
            closed.insert(name.clone(), known_marks(name).names(node)?);
        }
        if let Some(owner) = marks.closed_project(&closed) {
            let message = format!("this repository belongs to the closed project {owner}, but {project} is open");
            let hint = format!("write project = {owner:?} into fnode.toml, or choose a project with --project");
            return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
        }
    }
    let known = known_marks(project).names(node)?;
    if source == ProjectSource::Repository && marks.is_foreign_to(&known) {
        let message = format!("the project {project} belongs to another repository with the same name");
        let hint = format!("write project = \"NAME\" into fnode.toml, or join it once with --project {project}");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
    }
    let events: Vec<_> =
        marks.new_for(&known).iter().map(|mark| known_marks(project).put(mark, &String::new())).collect();
    if !events.is_empty() {
        node.write_all(events).await?;
    }
    Ok(())
}

/// Refuses to give `what` of a closed project to work in a project with further readers, unless the caller has named
/// that project. They could read all that the work makes of it.
pub fn check_flow(node: &NodeHandle, what: &str, from: &str, to: &str) -> Result<(), ApiError> {
    let Some(rights) = rights::current() else { return Ok(()) };
    let names = &rights.names;
    let is_named = if names.destination == to { names.source == ProjectSource::Option } else { names.project != to };
    if is_named {
        return Ok(());
    }
    refuse_flow(node, what, (from, to), &format!("use --project {from}, or confirm with --project {to}"))
}

/// Like [`check_flow`], whatever the caller has named.
pub(crate) fn refuse_flow(node: &NodeHandle, what: &str, (from, to): (&str, &str), hint: &str) -> Result<(), ApiError> {
    if !has_more_readers(&*node.policy()?, from, to) {
        return Ok(());
    }
    let message = format!("{what} is in the closed project {from}, and project {to} has further readers");
    Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into())
}

impl From<ScopeError> for ApiError {
    fn from(error: ScopeError) -> Self {
        let code =
            if matches!(error, ScopeError::NoProject { .. }) { ErrorCode::BadInput } else { ErrorCode::NotFound };
        Self(ErrorBody::new(code, error.to_string(), error.hint()))
    }
}

//! What the caller of a request may do. All features use these checks. The rules are in `proto::people`.
//!
//! The responder keeps the [`Rights`] of the caller in a task-local variable while a handler runs. So the functions
//! that find a job or a dataset can check its project, and no handler can forget to pass the caller to them. The
//! variable follows into `blocking`, but not into spawned tasks or the bodies of responses. Outside of a
//! request, the functions of this file allow everything: the node then acts by itself.

pub(crate) mod foreign;
mod request;
pub(crate) mod tokens;

use std::sync::Arc;

use daemon::NodeHandle;
use proto::GroupSpec;
use proto::people::AccessError;

use crate::error::ApiError;
pub(crate) use proto::people::Level;
pub(crate) use request::Rights;

tokio::task_local! {
    static RIGHTS: Option<Arc<Rights>>;
}

/// Runs the handler of a request.
pub(crate) fn with_rights<F: Future>(rights: Arc<Rights>, handler: F) -> impl Future<Output = F::Output> {
    RIGHTS.scope(Some(rights), handler)
}

/// Lets `work` keep the rights of this request on another thread.
pub(crate) fn with_caller_rights<T>(work: impl FnOnce() -> T + Send) -> impl FnOnce() -> T + Send {
    let rights = current();
    move || RIGHTS.sync_scope(rights, work)
}

/// The rights of the request that is being handled.
pub(crate) fn current() -> Option<Arc<Rights>> {
    RIGHTS.try_with(Clone::clone).ok().flatten()
}

/// Fails unless the caller has this level in the project.
pub(crate) fn require(project: &str, level: Level) -> Result<(), ApiError> {
    let Some(rights) = current() else { return Ok(()) };
    let checked = rights.policy.check(&rights.actor, project, level);
    if level > Level::Read || checked.is_err() {
        rights.note_check(project, checked.is_ok());
    }
    Ok(checked.map(drop)?)
}

/// Fails if the caller cannot have this level in any project.
pub(crate) fn require_scope(needs: Level) -> Result<(), ApiError> {
    let Some(rights) = current() else { return Ok(()) };
    rights.policy.check_enabled(&rights.actor.user)?;
    if rights.actor.scope < needs { Err(AccessError::Scope { has: rights.actor.scope, needs }.into()) } else { Ok(()) }
}

/// Fails unless the caller may change `what`, which belongs to `user` and is in `project`.
pub(crate) fn require_owner(what: &str, user: &str, project: &str) -> Result<(), ApiError> {
    let Some(rights) = current() else { return Ok(()) };
    let checked = rights.policy.check_change(&rights.actor, what, user, project);
    rights.note_check(project, checked.is_ok());
    Ok(checked?)
}

/// Whether the caller may submit under any name, and change objects that belong to no project.
pub(crate) fn acts_for_all() -> bool {
    current().is_none_or(|rights| rights.policy.acts_for_all(&rights.actor))
}

pub(crate) fn may_name(user: &str) -> bool {
    acts_for_all() || current().is_some_and(|rights| rights.actor.user == user)
}

/// Names the object of this request in the audit.
pub(crate) fn note_target(target: impl std::fmt::Display) {
    if let Some(rights) = current() {
        rights.note_target(target.to_string());
    }
}

/// The projects that a caller can read.
#[derive(Clone, Default)]
pub(crate) struct Visible(Option<Arc<Rights>>);

impl Visible {
    pub(crate) fn allows(&self, project: &str) -> bool {
        self.0.as_ref().is_none_or(|rights| rights.policy.check(&rights.actor, project, Level::Read).is_ok())
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the caller can read a group. Its submission may not be known yet.
    pub(crate) fn allows_group(&self, group: &proto::record::GroupRecord) -> bool {
        group.submitted.as_ref().map_or(self.is_everything(), |submitted| self.allows(&submitted.spec.project))
    }
}

pub(crate) fn visible() -> Visible {
    Visible(current().filter(|rights| !rights.policy.reads_all(&rights.actor)))
}

/// Checks work that is submitted later on behalf of `spec.user`: the user, the membership and the quotas.
pub(crate) async fn admit(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    Ok(node.admit(spec).await??)
}

/// Checks a submission of the caller.
pub(crate) async fn check_submission(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    require(&spec.project, Level::Write)?;
    if current().is_some_and(|rights| rights.actor.user == spec.user) {
        Ok(node.check_quotas(spec).await??)
    } else {
        admit(node, spec).await
    }
}

//! What the caller of a request may do. All features use these checks. The rules are in `proto::people`.
//!
//! The responder keeps the [`Rights`] of the caller in a task-local variable while a handler runs. So the functions
//! that find a job or a dataset can check its project, and no handler can forget to pass the caller to them. The
//! variable follows into `blocking` and the bodies of responses, but not into spawned tasks. Work that the node
//! does by itself runs in [`as_node`]. A check outside of both is a bug: it fails, and is logged.

pub mod foreign;
pub mod private;
mod request;
pub mod tokens;

use std::sync::Arc;

use api::error::{ErrorBody, ErrorCode};
use daemon::NodeHandle;
use futures::{Stream, StreamExt as _};
use proto::GroupSpec;
use proto::people::AccessError;

use crate::error::ApiError;
pub use proto::people::Level;
pub(crate) use request::Rights;

tokio::task_local! {
    static ACTING: Acting;
}

/// For whom a task works.
#[derive(Clone)]
enum Acting {
    For(Arc<Rights>),
    AsNode,
    Unknown,
}

fn acting() -> Acting {
    ACTING.try_with(Clone::clone).unwrap_or(Acting::Unknown)
}

/// Runs the handler of a request.
pub fn with_rights<F: Future>(rights: Arc<Rights>, handler: F) -> impl Future<Output = F::Output> {
    ACTING.scope(Acting::For(rights), handler)
}

/// Runs work that the node does by itself. All checks in it pass.
pub fn as_node<F: Future>(work: F) -> impl Future<Output = F::Output> {
    ACTING.scope(Acting::AsNode, work)
}

/// Lets the body of a response keep the rights of its request.
pub(crate) fn stream_with_rights<S: Stream + Unpin>(rights: Arc<Rights>, mut stream: S) -> impl Stream<Item = S::Item> {
    futures::stream::poll_fn(move |cx| ACTING.sync_scope(Acting::For(rights.clone()), || stream.poll_next_unpin(cx)))
}

/// Lets `work` keep the rights of this request on another thread.
pub fn with_caller_rights<T>(work: impl FnOnce() -> T + Send) -> impl FnOnce() -> T + Send {
    let acting = acting();
    move || ACTING.sync_scope(acting, work)
}

/// The rights of the request that is being handled. Do not decide by this whether something is allowed.
pub(crate) fn current() -> Option<Arc<Rights>> {
    if let Acting::For(rights) = acting() { Some(rights) } else { None }
}

/// The rights that a check applies. `None` if the node acts by itself.
pub(crate) fn to_check() -> Result<Option<Arc<Rights>>, ApiError> {
    match acting() {
        Acting::For(rights) => Ok(Some(rights)),
        Acting::AsNode => Ok(None),
        Acting::Unknown => {
            let message = "rights were checked without a caller";
            tracing::error!("{message}");
            Err(ErrorBody::new(ErrorCode::Internal, message, "please report this bug").into())
        }
    }
}

/// Fails unless the caller has this level in the project.
pub fn require(project: &str, level: Level) -> Result<(), ApiError> {
    let Some(rights) = to_check()? else { return Ok(()) };
    let checked = rights.policy.check(&rights.actor, project, level);
    if level > Level::Read || checked.is_err() {
        rights.note_check(project, checked.is_ok());
    }
    Ok(checked.map(drop)?)
}

/// Like [`require`], for a preview. The audit does not note it.
pub(crate) fn has_level(project: &str, level: Level) -> bool {
    to_check()
        .is_ok_and(|rights| rights.is_none_or(|rights| rights.policy.check(&rights.actor, project, level).is_ok()))
}

/// Fails if the caller cannot have this level in any project.
pub fn require_scope(needs: Level) -> Result<(), ApiError> {
    let Some(rights) = to_check()? else { return Ok(()) };
    rights.policy.check_enabled(&rights.actor.user)?;
    if rights.actor.scope < needs { Err(AccessError::Scope { has: rights.actor.scope, needs }.into()) } else { Ok(()) }
}

/// Fails unless the caller may change `what`, which belongs to `user` and is in `project`.
pub fn require_owner(what: &str, user: &str, project: &str) -> Result<(), ApiError> {
    let Some(rights) = to_check()? else { return Ok(()) };
    let checked = rights.policy.check_change(&rights.actor, what, user, project);
    rights.note_check(project, checked.is_ok());
    Ok(checked?)
}

/// Whether the caller may submit under any name, and change objects that belong to no project.
pub fn acts_for_all() -> bool {
    to_check().is_ok_and(|rights| rights.is_none_or(|rights| rights.policy.acts_for_all(&rights.actor)))
}

/// Whether the caller is an admin of the cluster.
pub(crate) fn is_admin() -> bool {
    to_check().is_ok_and(|rights| rights.is_none_or(|rights| rights.is_admin()))
}

pub fn may_name(user: &str) -> bool {
    acts_for_all() || current().is_some_and(|rights| rights.actor.user == user)
}

/// Names the object of this request in the audit.
pub fn note_target(target: impl std::fmt::Display) {
    if let Some(rights) = current() {
        rights.note_target(target.to_string());
    }
}

/// Like [`note_target`], for a change of who gets the nodes. The audit has it even in a cluster without users.
pub(crate) fn note_lever(what: &str) {
    note_target(what);
    if let Some(rights) = current() {
        rights.noted().is_lever = true;
    }
}

/// Adds a sentence to the response, which the command line prints.
pub fn tell_caller(note: String) {
    match current() {
        Some(rights) => rights.noted().names.extend([note]),
        None => tracing::debug!(note, "a note has no caller"),
    }
}

/// Lets the audit record this request as the change `action`, although its route usually changes nothing.
pub fn note_change(action: String) {
    if let Some(rights) = current() {
        rights.noted().change = Some(action);
    }
}

/// The projects that a caller can read.
#[derive(Clone, Default)]
pub enum Visible {
    Everything,
    To(Arc<Rights>),
    #[default]
    Nothing,
}

impl Visible {
    pub fn allows(&self, project: &str) -> bool {
        match self {
            Self::To(rights) => rights.policy.check(&rights.actor, project, Level::Read).is_ok(),
            other => other.is_everything(),
        }
    }

    /// Whether a list with the `filter` of a project and a user has what belongs to these. An empty filter means all.
    pub fn lists(&self, filter: [&str; 2], project: &str, user: &str) -> bool {
        filter.iter().zip([project, user]).all(|(wanted, value)| wanted.is_empty() || *wanted == value)
            && self.allows(project)
    }

    pub(crate) fn is_everything(&self) -> bool {
        matches!(self, Self::Everything)
    }

    /// Whether the caller can read a group. Its submission may not be known yet.
    pub(crate) fn allows_group(&self, group: &proto::history::record::GroupRecord) -> bool {
        group.submitted.as_ref().map_or(self.is_everything(), |submitted| self.allows(&submitted.spec.project))
    }
}

pub fn visible() -> Visible {
    match to_check() {
        Ok(Some(rights)) if !rights.policy.reads_all(&rights.actor) => Visible::To(rights),
        Ok(_) => Visible::Everything,
        Err(_) => Visible::Nothing,
    }
}

/// Checks work that is submitted later on behalf of `spec.user`: the user, the membership and the quotas.
pub(crate) async fn admit(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    Ok(node.admit(spec).await??)
}

/// Checks a submission of the caller.
pub async fn check_submission(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    require(&spec.project, Level::Write)?;
    private::require_own_files(node, spec).await?;
    if current().is_some_and(|rights| rights.actor.user == spec.user) {
        Ok(node.check_quotas(spec).await??)
    } else {
        admit(node, spec).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn checks_fail_without_a_caller_and_pass_for_the_node_itself() {
        let checks = || {
            let (level, owner) = (require("p", Level::Read).is_ok(), require_owner("it", "ada", "p").is_ok());
            [level, owner, require_scope(Level::Read).is_ok(), may_name("ada"), visible().allows("p")]
        };
        assert_eq!((checks(), with_caller_rights(checks)()), ([false; 5], [false; 5]));
        let later = as_node(async { with_caller_rights(checks) }).await;
        assert_eq!(later(), [true; 5]);
    }
}

//! Users, members of projects, tokens, quotas and the audit. The rules are in `proto::people`.
//!
//! The responder keeps the [`Rights`] of the caller in a task-local variable while a handler runs. So the functions
//! that find a job or a dataset can check its project, and no handler can forget to pass the caller to them. The
//! variable follows into `error::blocking`, but not into spawned tasks or the bodies of responses. Outside of a
//! request, the functions of this file allow everything: the node then acts by itself.

pub(crate) mod audit;
pub(crate) mod foreign;
pub(crate) mod members;
mod rights;
pub(crate) mod tokens;
mod usage;
pub(crate) mod users;
pub(crate) mod work;

use std::sync::Arc;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use daemon::NodeHandle;
use daemon::versions::written;
use proto::GroupSpec;
use proto::event::Event;
use proto::people::{Key, PEOPLE, Refusal, Resource};
use proto::version::to_text;
use serde::Serialize;

use crate::error::ApiError;
use crate::handlers::ApiResult;
pub(crate) use proto::people::Level;
pub(crate) use rights::Rights;
pub(crate) use usage::check_storage;

/// Maximum length of the name of a user, in characters.
const NAME_MAX: usize = 64;
/// Maximum length of a description or of the name of a token, in bytes.
const TEXT_MAX: usize = 200;

tokio::task_local! {
    static RIGHTS: Option<Arc<Rights>>;
}

/// Held from reading the policy until a change is written, so that requests to one node lose no change.
static EDITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Runs the handler of a request.
pub(crate) fn with_rights<F: Future>(rights: Arc<Rights>, handler: F) -> impl Future<Output = F::Output> {
    RIGHTS.scope(Some(rights), handler)
}

/// Lets `work` keep the rights of this request on another thread.
pub(crate) fn keeping_rights<T>(work: impl FnOnce() -> T + Send) -> impl FnOnce() -> T + Send {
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
    if rights.actor.scope < needs { Err(Refusal::Scope { has: rights.actor.scope, needs }.into()) } else { Ok(()) }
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

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let hint = match &refusal {
            Refusal::Disabled(_) => "ask an admin",
            Refusal::NotMember { .. } | Refusal::Level { .. } => "ask an admin of the project or of the cluster",
            Refusal::OtherProject(_) => "name that project with --project, or use another token",
            Refusal::Scope { .. } => "use a terminal without FNODE_TOKEN, or a token with a higher scope",
            Refusal::NotOwner { .. } => "ask that user, or an admin",
            Refusal::NotAdmin(_) => "fnode user list shows the admins",
            Refusal::Quota(reached) => match reached.resource {
                Resource::Cpus | Resource::Gpus => "request less, or ask an admin for a higher quota",
                Resource::Queued => "submit fewer jobs at a time, or ask an admin for a higher quota",
                Resource::Stored => "remove old versions, or ask an admin for a higher quota",
            },
        };
        Self(ErrorBody::new(ErrorCode::Forbidden, refusal.to_string(), hint))
    }
}

/// Makes the account of this node the first admin of the cluster that it has just started.
pub(crate) async fn record_founder(node: &NodeHandle, account: &str) {
    if let Err(error) = node.write(set(Key::Founder(&node.cluster().0.to_string()), &account)).await {
        tracing::warn!(%error, "cannot record who has started the cluster; the owners of all nodes are admins");
    }
}

/// A change of the policy.
struct Edit<'a> {
    node: &'a NodeHandle,
    /// With the newest policy.
    rights: Rights,
    _turn: tokio::sync::MutexGuard<'static, ()>,
}

impl<'a> Edit<'a> {
    async fn begin(node: &'a NodeHandle, rights: &Rights) -> Result<Self, ApiError> {
        node.check_member()?;
        node.catch_up().await?;
        let turn = EDITING.lock().await;
        Ok(Self { node, rights: rights.renewed(node)?, _turn: turn })
    }

    /// Like [`Self::begin`], for changes that only admins may make.
    async fn as_admin(node: &'a NodeHandle, rights: &Rights) -> Result<Self, ApiError> {
        let edit = Self::begin(node, rights).await?;
        edit.rights.policy.check_admin(&edit.rights.actor)?;
        Ok(edit)
    }

    async fn write(self, mut events: Vec<Event>) -> Result<(), ApiError> {
        // A cluster that an earlier version has started has no founder.
        if self.rights.policy.founder.is_none()
            && self.rights.policy.admins().next().is_none()
            && let Some(account) = &self.rights.actor.node_account
        {
            events.insert(0, set(Key::Founder(&self.node.cluster().0.to_string()), account));
        }
        Ok(self.node.write_all(events).await?)
    }

    /// Writes the change, and describes it for the caller and for the audit.
    async fn finish(self, events: Vec<Event>, action: &str, done: String) -> ApiResult<Done> {
        self.write(events).await?;
        note_target(&done);
        Ok(Json(Done { action: action.to_owned(), done, ..Done::default() }))
    }
}

fn set(key: Key<'_>, value: &impl Serialize) -> Event {
    written(PEOPLE, &key.name(), Some(to_text(value)))
}

fn unset(key: Key<'_>) -> Event {
    written(PEOPLE, &key.name(), None)
}

fn check_name(name: &str) -> Result<(), ErrorBody> {
    let is_plain = |c: char| !c.is_control() && !c.is_whitespace() && c != '/';
    if (1..=NAME_MAX).contains(&name.chars().count()) && name.chars().all(is_plain) && !matches!(name, "." | "..") {
        return Ok(());
    }
    let message = format!("the name of a user must have 1 to {NAME_MAX} characters, without spaces and slashes");
    Err(ErrorBody::bad_input(message, "use the name of the person's account"))
}

fn check_text(what: &str, text: &str) -> Result<(), ErrorBody> {
    if text.len() <= TEXT_MAX && !text.contains(char::is_control) {
        return Ok(());
    }
    Err(ErrorBody::bad_input(format!("{what} must be printable and have at most {TEXT_MAX} bytes"), "shorten it"))
}

fn check_count(count: usize, max: usize, what: &str) -> Result<(), ErrorBody> {
    let message = format!("the limit of {max} {what} is reached");
    if count < max { Ok(()) } else { Err(ErrorBody::new(ErrorCode::Conflict, message, "remove some first")) }
}

//! The one rule for work that somebody else may have defined: **what a caller gives or sets going never has more rights
//! than the caller.** The rights of work are its user, its limit to one project, its secrets and its inputs.
//!
//! A route that makes a job from a stored one calls [`adopt`]. A route that steers or enters work which keeps its rights
//! calls [`require_rights_of`]. A route that builds on earlier settings calls [`keep_limit`].

use std::sync::Arc;

use api::error::{ErrorBody, ErrorCode};
use daemon::NodeHandle;
use proto::{GroupSpec, JobOrigin};

use super::secrets::may_use_secrets;
use super::set_lineage;
use crate::auth::acting_user::user;
use crate::auth::guard::Caller;
use crate::auth::rights::tokens::{token_of, token_without_secrets};
use crate::auth::rights::{Rights, current, may_name, to_check, visible, with_rights};
use crate::error::ApiError;
use crate::versions::check_inputs_readable;

/// The only project that the caller can use.
pub(crate) fn only_project() -> Option<String> {
    current().and_then(|rights| rights.actor.project.clone())
}

/// Passes the caller's limit to one project on. Otherwise a job would have all rights of its user.
pub(crate) fn pass_limit(origin: &mut JobOrigin) {
    origin.only_project = only_project().or(origin.only_project.take());
}

/// Gives a job the limit and the token of the caller.
pub(crate) fn restrict(spec: &mut GroupSpec) {
    pass_limit(&mut spec.origin);
    spec.origin.token = current().and_then(|rights| rights.from_token.clone());
}

/// What a limited caller has put into `old` may still be in `new`, so the limit stays, whoever makes the change.
pub fn keep_limit(old: &GroupSpec, new: &mut GroupSpec) {
    new.origin.only_project = new.origin.only_project.take().or_else(|| old.origin.only_project.clone());
}

/// The user of work that the caller makes from that of `owner`.
pub async fn user_for(caller: &Caller, owner: &str) -> Result<String, ApiError> {
    if may_name(owner) { Ok(owner.to_owned()) } else { user(caller, "").await }
}

/// Reduces a copy of stored work to the rights of the caller. Fails if it needs secrets or inputs beyond those.
pub async fn adopt(node: &NodeHandle, caller: &Caller, spec: &mut GroupSpec) -> Result<(), ApiError> {
    spec.check_readable()
        .map_err(|error| ErrorBody::new(ErrorCode::Conflict, error.to_string(), "upgrade this node"))?;
    may_use_secrets(spec, caller)?;
    check_inputs_readable(node, spec)?;
    // Such an input does not say from which project it comes.
    let has_mlflow_model = proto::version::inputs(spec).iter().any(|input| input.label.starts_with("mlflow"));
    if has_mlflow_model && !visible().is_everything() && require_identity("", spec).is_err() {
        let message = "the job has a model of MLflow that was found with other permissions than yours";
        return Err(forbidden(message.to_owned(), "submit a new job, and name the model with --model"));
    }
    spec.user = user_for(caller, &spec.user).await?;
    set_lineage(node, spec, caller)
}

/// Fails unless the caller has all rights with which `what` runs.
pub fn require_rights_of(node: &NodeHandle, what: &str, spec: &GroupSpec) -> Result<(), ApiError> {
    let Some(rights) = to_check()? else { return Ok(()) };
    require_identity(what, spec)?;
    may_use_secrets(spec, &rights.caller)?;
    if !spec.secrets.is_empty() && rights.names.user != spec.user {
        return Err(forbidden(format!("{what} has secrets of {}", spec.user), "ask that user, or start your own"));
    }
    if let Some(token) = token_without_secrets()
        && spec.shell().is_some_and(|shell| shell.owner.token.as_ref() != Some(&token))
    {
        let message = format!("{what} has private variables, and this token may not use secrets");
        return Err(forbidden(message, "use a new token from: fnode token create NAME"));
    }
    check_inputs_readable(node, spec)
}

/// Fails unless the caller may give code to `what`, which `user` will run again.
pub fn require_user(what: &str, user: &str) -> Result<(), ApiError> {
    if may_name(user) {
        return Ok(());
    }
    Err(forbidden(format!("{what} runs with the permissions of {user}"), "ask that user, or start your own"))
}

fn require_identity(what: &str, spec: &GroupSpec) -> Result<(), ApiError> {
    require_user(what, &spec.user)?;
    match only_project() {
        Some(only) if spec.origin.only_project.as_ref() != Some(&only) => {
            let message = format!("this token or job can only use project {only}, but {what} has no such limit");
            Err(forbidden(message, "do it without this token, or start your own with it"))
        }
        _ => Ok(()),
    }
}

/// The rights with which the node continues stored work by itself.
pub fn rights_of(node: &NodeHandle, spec: &GroupSpec) -> Result<Arc<Rights>, ApiError> {
    let mut rights = Rights::new(node, &Caller::User { name: spec.user.clone() }, None)?;
    rights.actor.project.clone_from(&spec.origin.only_project);
    rights.from_token = token_of(spec).map(str::to_owned);
    Ok(Arc::new(rights))
}

/// Like [`require_rights_of`], outside of a handler.
pub(crate) async fn check_rights_of(
    rights: Rights,
    node: &NodeHandle,
    what: &str,
    spec: &GroupSpec,
) -> Result<(), ApiError> {
    with_rights(Arc::new(rights), async { require_rights_of(node, what, spec) }).await
}

fn forbidden(message: String, hint: &str) -> ApiError {
    ErrorBody::new(ErrorCode::Forbidden, message, hint).into()
}

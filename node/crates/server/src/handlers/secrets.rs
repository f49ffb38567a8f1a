//! Handlers for the secrets of users and projects. The API never returns their values.

use std::collections::BTreeSet;

use api::error::{ErrorBody, ErrorCode};
use api::submit::{check_project, check_variable};
use api::{Done, SecretNames};
use axum::Json;
use daemon::NodeHandle;
use proto::private::secret::{SecretKey, SecretOwner};

use crate::auth::acting_user;
use crate::auth::guard::Caller;
use crate::auth::rights::{self, Level};
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, Raw};
use crate::submission::secrets::require_right_to_secrets;

/// The user whose secrets the caller manages.
async fn user(caller: &Caller) -> Result<String, ApiError> {
    if matches!(caller, Caller::Job(_)) {
        let hint = "use a terminal; docs/operate/access.md lists what jobs may do";
        return Err(ErrorBody::new(ErrorCode::Forbidden, "a job may not do that", hint).into());
    }
    rights::require_scope(Level::Write)?;
    require_right_to_secrets()?;
    acting_user::of_request(caller).await
}

/// The secret that the caller means by `NAME` or `PROJECT/NAME` and may change, and its owner in words.
async fn own(caller: &Caller, name: &str) -> Result<(SecretKey, String), ApiError> {
    let (user, SecretKey { variable, owner }) = (user(caller).await?, SecretKey::parse(name));
    check_variable(&variable)?;
    match owner {
        SecretOwner::Project(project) => {
            check_project(&project)?;
            rights::require(&project, Level::Write)?;
            Ok((SecretKey::of_project(&project, &variable), format!("project {project}")))
        }
        SecretOwner::User(other) if other != user => {
            let message = format!("secret {variable:?} belongs to {other}");
            Err(ErrorBody::new(ErrorCode::Forbidden, message, format!("your own is called {variable}")).into())
        }
        SecretOwner::User(_) | SecretOwner::Node => Ok((SecretKey::of_user(&user, &variable), user)),
    }
}

pub(crate) async fn list(node: NodeHandle, caller: Caller) -> ApiResult<SecretNames> {
    let user = user(&caller).await?;
    let mut names = BTreeSet::new();
    for secret in node.private().secrets().await? {
        match &secret.key.owner {
            SecretOwner::User(owner) if *owner == user => names.insert(secret.key.variable),
            SecretOwner::Project(project) if rights::visible().allows(project) => names.insert(secret.key.to_string()),
            _ => false,
        };
    }
    Ok(Json(SecretNames { names: names.into_iter().collect() }))
}

pub(crate) async fn set(
    node: NodeHandle,
    caller: Caller,
    Path(name): Path<String>,
    Raw(value): Raw,
) -> ApiResult<Done> {
    let (key, owner) = own(&caller, &name).await?;
    let variable = &key.variable;
    if value.is_empty() {
        return Err(ErrorBody::bad_input(format!("the value of {name} is empty"), "write it to standard input").into());
    }
    if value.len() > api::submit::SECRET_MAX {
        return Err(ErrorBody::bad_input(format!("the value of {name} is longer than 64 KiB"), "use a file").into());
    }
    if std::str::from_utf8(&value).is_err() || value.contains(&0) {
        let hint = "encode it as text, for example with base64";
        return Err(ErrorBody::bad_input(format!("the value of {name} is not UTF-8 text"), hint).into());
    }
    node.private().set_secret(&key, value.to_vec()).await?;
    node.keeper().wake_all();
    let message = format!("secret {variable} is stored for {owner}; jobs receive it with --secret {variable}");
    Ok(done("set", To::Secret(&name, node.me()), message))
}

pub(crate) async fn remove(node: NodeHandle, caller: Caller, Path(name): Path<String>) -> ApiResult<Done> {
    let (key, owner) = own(&caller, &name).await?;
    let variable = &key.variable;
    if !node.private().remove_secrets(|other| *other == key).await? {
        return Err(ErrorBody::not_found(format!("{owner} has no secret {variable:?}"), "see fnode secret list").into());
    }
    node.keeper().wake_all();
    Ok(done("forget", To::Secret(&name, node.me()), format!("secret {variable} of {owner} was deleted")))
}

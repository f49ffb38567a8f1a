//! Handlers for the secrets of this node. The API never returns their values.

use axum::Json;
use axum::extract::State;

use crate::auth::blocking::blocking;
use crate::done::{To, done};
use crate::error::{ApiResult, Path, Raw};
use crate::state::RouterState;
use api::error::ErrorBody;
use api::submit::check_variable;
use api::{Done, SecretNames};

pub(crate) async fn list(State(RouterState { api, .. }): State<RouterState>) -> ApiResult<SecretNames> {
    let handle = api.node.clone();
    let names = blocking(move || handle.replication().secret_names()).await?.into_iter().collect();
    Ok(Json(SecretNames { names }))
}

pub(crate) async fn set(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
    Raw(value): Raw,
) -> ApiResult<Done> {
    check_variable(&name)?;
    if value.is_empty() {
        return Err(ErrorBody::bad_input(format!("the value of {name} is empty"), "write it to standard input").into());
    }
    if std::str::from_utf8(&value).is_err() {
        let hint = "encode it as text, for example with base64";
        return Err(ErrorBody::bad_input(format!("the value of {name} is not UTF-8 text"), hint).into());
    }
    api.node.replication().set_secret(&name, value.to_vec()).await?;
    api.node.keeper().publish().await;
    api.node.keeper().wake_all();
    Ok(done(
        "set",
        To::Secret(&name, api.node.me()),
        format!("secret {name} is stored on {}; jobs receive it with --secret {name}", api.node.name()),
    ))
}

pub(crate) async fn remove(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
) -> ApiResult<Done> {
    if !api.node.replication().remove_secret(&name).await? {
        let message = format!("{} has no secret {name:?}", api.node.name());
        return Err(ErrorBody::not_found(message, "see fnode secret list").into());
    }
    api.node.keeper().wake_all();
    Ok(done("forget", To::Secret(&name, api.node.me()), format!("secret {name} was deleted from {}", api.node.name())))
}

//! Finds the person who has sent a token, and the token from which a job comes. The routes that manage tokens are in
//! `people/tokens.rs`.

use api::error::{ErrorBody, ErrorCode};
use api::page::Role;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::GroupSpec;
use proto::people::token_hash;
use tokio::sync::Semaphore;

use crate::auth::sessions::Person;
use crate::error::ApiError;

/// Number of characters of the hash that identify a token.
const ID_LENGTH: usize = 12;
/// Anybody can send an unknown token, so only one of them at a time causes requests to other nodes.
static SEARCHES: Semaphore = Semaphore::const_new(1);

pub fn token_of(spec: &GroupSpec) -> Option<&str> {
    spec.origin.token.as_deref()
}

pub(crate) fn id_of(hash: &str) -> &str {
    hash.get(..ID_LENGTH).unwrap_or(hash)
}

/// The id of the token from which the request or its job comes, if that token may not use secrets.
pub(crate) fn token_without_secrets() -> Option<String> {
    let rights = super::current()?;
    let id = rights.from_token.clone()?;
    let (_, token) = rights.policy.tokens.range(id.clone()..).next().filter(|(hash, _)| id_of(hash) == id)?;
    (!token.secrets).then_some(id)
}

/// Whether the token with this id has expired or was revoked.
pub(crate) fn has_ended(node: &NodeHandle, id: &str) -> Result<bool, NodeError> {
    let policy = node.policy()?;
    let found = policy.tokens.range(id.to_owned()..).next().filter(|(hash, _)| id_of(hash) == id);
    Ok(found.is_none_or(|(hash, _)| policy.token(hash, unix_ms()).is_none()))
}

/// Fails if this node would not know that a token was revoked.
pub(crate) async fn check_current(node: &NodeHandle) -> Result<(), ApiError> {
    if node.misses_changes().await {
        let message = format!("{} cannot check tokens, because its disk is full", node.name());
        return Err(ErrorBody::new(ErrorCode::DiskFull, message, "use another node, or free some space there").into());
    }
    Ok(())
}

/// The person who has sent a token.
pub(crate) async fn person(node: &NodeHandle, token: &str) -> Result<Person, ApiError> {
    check_current(node).await?;
    let hash = token_hash(token);
    // The token may have been created on another node a moment ago.
    if !node.policy()?.tokens.contains_key(&hash)
        && let Ok(_turn) = SEARCHES.try_acquire()
    {
        node.replication().catch_up().await?;
    }
    let user = node.policy()?.token(&hash, unix_ms()).ok_or_else(invalid_token)?.user.clone();
    Ok(Person { user, role: Role::Submit, is_local_user: false, token: Some(hash) })
}

pub(super) fn invalid_token() -> ApiError {
    let hint = "unset FNODE_TOKEN, or get a new token: fnode token create";
    ErrorBody::new(ErrorCode::Unauthorized, "the token is unknown, has expired or was revoked", hint).into()
}

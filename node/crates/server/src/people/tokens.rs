//! Tokens of users and programs. They work on every node, and only their hashes are stored.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::people::{NewToken, TokenInfo, TokenList, TokenRequest};
use api::submit::check_project;
use axum::Json;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::people::{AccessError, Actor, Key, Policy, TOKEN_PREFIX, Token, token_hash};

use super::users::is_added;
use super::{Edit, check_count, check_text, delete_ended, set, unset};
use crate::auth::blocking::blocking;
use crate::auth::rights::tokens::{id_of, token_of};
use crate::auth::rights::{Level, Rights, note_target};
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::features::Features;
use crate::features::ServicesFeature;
use crate::preview;

const DAY_S: u64 = 24 * 3_600;
const TTL_DEFAULT_S: u64 = 90 * DAY_S;
const TTL_MAX_S: u64 = 3_650 * DAY_S;
const PER_USER_MAX: usize = 100;
const TOKENS_MAX: usize = 10_000;
/// Maximum number of objects of a kind that a revocation names.
const NAMED_MAX: usize = 20;

fn info(hash: &str, token: &Token) -> TokenInfo {
    let Token { name, user, project, scope, created_by, created_unix_ms, expires_unix_ms, secrets, .. } = token.clone();
    let (id, scope) = (id_of(hash).to_owned(), scope.into());
    TokenInfo { id, name, user, project, scope, created_by, created_unix_ms, expires_unix_ms, secrets }
}

/// The tokens that the caller may see, and with the scope `admin` also revoke.
fn managed(rights: &Rights) -> impl Iterator<Item = (&String, &Token)> {
    let (actor, is_admin) = (&rights.actor, rights.is_admin());
    rights.policy.tokens.iter().filter(move |(_, token)| {
        let is_own = token.user == actor.user && (actor.project.is_none() || actor.project == token.project);
        is_admin || is_own || token.project.as_ref().is_some_and(|project| rights.has(project, Level::Admin))
    })
}

pub(crate) async fn list(rights: Arc<Rights>) -> ApiResult<TokenList> {
    let mut tokens: Vec<TokenInfo> = managed(&rights).map(|(hash, token)| info(hash, token)).collect();
    tokens.sort_by_key(|token| token.created_unix_ms);
    Ok(Json(TokenList { tokens }))
}

pub(crate) async fn create(
    node: NodeHandle,
    rights: Arc<Rights>,
    ValidJson(request): ValidJson<TokenRequest>,
) -> ApiResult<NewToken> {
    let edit = Edit::begin(&node, &rights).await?;
    let token = checked(&edit.rights, request)?;
    let (valid, expired): (Vec<_>, Vec<_>) =
        edit.rights.policy.tokens.iter().partition(|(_, known)| token.created_unix_ms < known.expires_unix_ms);
    check_count(valid.iter().filter(|(_, known)| known.user == token.user).count(), PER_USER_MAX, "tokens of a user")?;
    check_count(valid.len(), TOKENS_MAX, "tokens")?;
    let is_admin = edit.rights.policy.check_admin(&proto::people::Actor::user(&token.user)).is_ok();
    let reach = match &token.project {
        Some(project) => format!("only project {project}"),
        None if is_admin => "all projects, also closed ones, because that user is an admin".to_owned(),
        None => "all projects of that user".to_owned(),
    };
    preview::effect(format!("whoever has the token acts as {}, and sees {reach}", token.user));
    preview::end()?;
    let secret = format!("{TOKEN_PREFIX}{}", proto::ContentId(rand::random()));
    let hash = token_hash(&secret);
    let expired = expired.into_iter().map(|(hash, known)| (Key::Token(hash), known.expires_unix_ms));
    let mut events = delete_ended(&node, expired.collect()).await;
    events.push(set(Key::Token(&hash), &token));
    edit.write(events).await?;
    rights.note_project(token.project.as_deref().unwrap_or_default());
    note_target(format!("token {} for {} with the scope {}", id_of(&hash), token.user, token.scope));
    Ok(Json(NewToken { token: secret, info: info(&hash, &token) }))
}

/// A new token never has more rights than its creator, and does not outlive the token with which it is created.
fn checked(rights: &Rights, request: TokenRequest) -> Result<Token, ApiError> {
    let (policy, actor, now) = (&rights.policy, &rights.actor, unix_ms());
    check_text("the name of a token", &request.name)?;
    let ttl_s = request.ttl_s.unwrap_or(TTL_DEFAULT_S);
    if !(1..=TTL_MAX_S).contains(&ttl_s) {
        return Err(ErrorBody::bad_input("a token is valid for 1 second to 3650 days", "change --ttl").into());
    }
    check_manages_tokens(actor)?;
    if let Some(only) = actor.project.as_ref().filter(|only| **only != request.project) {
        return Err(AccessError::OtherProject(only.clone()).into());
    }
    let user = if request.user.is_empty() { actor.user.clone() } else { request.user };
    if user != actor.user {
        policy.check_admin(actor)?;
    }
    policy.check_enabled(&user)?;
    // A guest of one node must not get a way into all nodes.
    let is_owner_or_token = user == actor.user && (actor.node_account.is_some() || rights.token().is_some());
    if !is_added(policy, &user) && !is_owner_or_token {
        let hint = "an admin must add the user first: fnode user add";
        return Err(ErrorBody::new(ErrorCode::Forbidden, format!("there is no user {user:?}"), hint).into());
    }
    let project = Some(request.project).filter(|project| !project.is_empty());
    let scope = request.scope.map_or(if project.is_some() { Level::Write } else { Level::Admin }, Level::from);
    if let Some(project) = &project {
        check_project(project)?;
        policy.check(&Actor::user(&user), project, scope)?;
    }
    let may_use_secrets = rights.token().is_none_or(|parent| parent.secrets);
    let secrets = request.secrets.unwrap_or(may_use_secrets && scope >= Level::Write);
    if secrets && !may_use_secrets {
        let message = "this token may not use secrets, so it cannot create one that may";
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "create it on a node, or ask an admin").into());
    }
    if secrets && scope < Level::Write {
        return Err(ErrorBody::bad_input("a token that only reads cannot use secrets", "use --scope write").into());
    }
    let expires_unix_ms = rights.token().map_or(u64::MAX, |parent| parent.expires_unix_ms).min(now + ttl_s * 1_000);
    let (name, created_by, parent) = (request.name, actor.user.clone(), rights.token_hash().map(str::to_owned));
    Ok(Token { name, user, project, scope, created_by, created_unix_ms: now, expires_unix_ms, secrets, parent })
}

/// Jobs and tokens with a lower scope do not manage tokens.
fn check_manages_tokens(actor: &Actor) -> Result<(), AccessError> {
    if actor.scope < Level::Admin { Err(AccessError::Scope { has: actor.scope, needs: Level::Admin }) } else { Ok(()) }
}

pub(crate) async fn revoke(
    node: NodeHandle,
    features: Features,
    rights: Arc<Rights>,
    Path(id): Path<String>,
) -> ApiResult<Done> {
    check_manages_tokens(&rights.actor)?;
    let edit = Edit::begin(&node, &rights).await?;
    let found = managed(&edit.rights).find(|(hash, _)| id_of(hash) == id);
    let Some((revoked, token)) = found.map(|(hash, token)| (hash.clone(), token.clone())) else {
        // The text could be a token itself, which must not appear in messages.
        return Err(ErrorBody::not_found("you have no token with this id", "see fnode token list").into());
    };
    rights.note_project(token.project.as_deref().unwrap_or_default());
    let (mut hashes, names) = descendants(&edit.rights.policy, |hash, _| hash == revoked);
    hashes.push(revoked);
    let events = hashes.iter().map(|hash| unset(Key::Token(hash))).collect();
    let ids = hashes.iter().map(|hash| id_of(hash).to_owned()).collect();
    let unknown = |_| "; what was made with it cannot be listed now".to_owned();
    let made = made_with(&node, features.services, ids).await.unwrap_or_else(unknown);
    let made = describe(("tokens that end with it", names)) + &made;
    made.split("; ").skip(1).for_each(|effect| preview::effect(effect.to_owned()));
    preview::end()?;
    let mut done = edit.finish(events, "remove", format!("token {id} of {} was revoked", token.user)).await?;
    done.0.done += &made;
    Ok(done)
}

/// The hashes of the tokens that end with the chosen ones, and their names for people.
pub(super) fn descendants(policy: &Policy, is_chosen: impl Fn(&str, &Token) -> bool) -> (Vec<String>, Vec<String>) {
    policy.tokens_made_with(is_chosen).map(|(hash, it)| (hash.clone(), format!("{} of {}", it.name, it.user))).unzip()
}

/// Describes the work that comes from these tokens and outlives them.
async fn made_with(
    node: &NodeHandle,
    services: &'static dyn ServicesFeature,
    ids: BTreeSet<String>,
) -> Result<String, ApiError> {
    let unfinished = node.jobs().unfinished().await?;
    let running = unfinished.running.iter().map(|(job, spec)| (job.group, spec));
    let all = running.chain(unfinished.waiting.iter().map(|(group, spec, _)| (*group, spec)));
    let jobs: BTreeSet<String> = all
        .filter(|(_, spec)| token_of(spec).is_some_and(|id| ids.contains(id)))
        .map(|(group, spec)| if spec.name.is_empty() { group.to_string() } else { format!("{group} ({})", spec.name) })
        .collect();
    let node = node.clone();
    let (schedules, services) = blocking(move || {
        let mut found = (Vec::new(), Vec::new());
        for id in &ids {
            found.0.extend(crate::schedules::made_with(&node, id)?);
            found.1.extend(services.made_with(&node, id)?);
        }
        Ok::<_, NodeError>(found)
    })
    .await?;
    let kinds = [
        ("schedules that skip their runs from now on", schedules),
        ("services that stay until you remove them", services),
        ("jobs that continue until you stop them", jobs.into_iter().collect()),
    ];
    Ok(kinds.into_iter().map(describe).collect())
}

/// Continues the sentence about a revocation. Empty without names.
fn describe((what, names): (&str, Vec<String>)) -> String {
    let named = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        _ if names.is_empty() => String::new(),
        0 => format!("; {what}: {named}"),
        more => format!("; {what}: {named} and {more} more"),
    }
}

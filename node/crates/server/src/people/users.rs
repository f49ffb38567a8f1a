//! Handlers for users. An account of a machine is a user without being added. Adding gives it settings and tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::people::{AddUserRequest, Identity, UserChange, UserInfo, UserList};
use axum::Json;
use daemon::NodeHandle;
use proto::people::{Holder, Key, Policy, User, WEIGHT_MAX};
use proto::private::secret::SecretOwner;
use proto::version::to_text;

use super::usage::AllUsage;
use super::{Edit, check_count, check_name, check_text, set, unset};
use crate::auth::rights::{Level, Rights, note_target};
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::preview;

const USERS_MAX: usize = 5_000;

fn info(rights: &Rights, usage: &AllUsage, name: &str) -> UserInfo {
    let (policy, user) = (&rights.policy, rights.policy.user(name));
    let level = |project: &String| Some((project.clone(), (*policy.members.get(project)?.get(name)?).into()));
    UserInfo {
        name: name.to_owned(),
        description: user.description,
        is_admin: user.is_admin,
        is_disabled: user.is_disabled,
        is_added: is_added(policy, name),
        weight: user.weight,
        quota: user.quota.into(),
        usage: usage.of(&Holder::User(name.to_owned())),
        projects: policy
            .closed
            .iter()
            .filter_map(level)
            .filter(|(project, _)| rights.has(project, Level::Read))
            .collect(),
    }
}

pub(super) fn is_added(policy: &Policy, name: &str) -> bool {
    policy.users.contains_key(name) || policy.founder.as_deref() == Some(name)
}

fn names<'a>(rights: &'a Rights, usage: &'a AllUsage) -> BTreeSet<&'a String> {
    let policy = &rights.policy;
    let members = policy.members.iter().filter(|(project, _)| rights.has(project, Level::Read));
    let members = members.flat_map(|(_, members)| members.keys());
    policy.users.keys().chain(&policy.founder).chain(members).chain(usage.users()).collect()
}

fn unknown(name: &str) -> ApiError {
    ErrorBody::not_found(format!("there is no user {name:?}"), "see fnode user list").into()
}

pub(crate) async fn whoami(node: NodeHandle, rights: Arc<Rights>) -> ApiResult<Identity> {
    let usage = AllUsage::read(&node).await?;
    Ok(Json(Identity {
        user: info(&rights, &usage, &rights.actor.user),
        via: rights.via.clone(),
        is_admin: rights.is_admin(),
        is_node_owner: rights.actor.node_account.is_some(),
        project: rights.actor.project.clone(),
        scope: rights.actor.scope.into(),
        node: node.name().to_owned(),
    }))
}

pub(crate) async fn list(node: NodeHandle, rights: Arc<Rights>) -> ApiResult<UserList> {
    let usage = AllUsage::read(&node).await?;
    Ok(Json(UserList { users: names(&rights, &usage).into_iter().map(|name| info(&rights, &usage, name)).collect() }))
}

pub(crate) async fn show(node: NodeHandle, rights: Arc<Rights>, Path(name): Path<String>) -> ApiResult<UserInfo> {
    let usage = AllUsage::read(&node).await?;
    let is_known = name == rights.actor.user || names(&rights, &usage).contains(&name);
    if is_known { Ok(Json(info(&rights, &usage, &name))) } else { Err(unknown(&name)) }
}

pub(crate) async fn add(
    node: NodeHandle,
    rights: Arc<Rights>,
    ValidJson(AddUserRequest { name, settings }): ValidJson<AddUserRequest>,
) -> ApiResult<Done> {
    check_name(&name)?;
    let edit = Edit::as_admin(&node, &rights).await?;
    if is_added(&edit.rights.policy, &name) {
        let hint = format!("change the settings with: fnode user edit {name}");
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("user {name} already exists"), hint).into());
    }
    save(edit, &name, settings, "add", format!("user {name} was added")).await
}

pub(crate) async fn change(
    node: NodeHandle,
    rights: Arc<Rights>,
    Path(name): Path<String>,
    ValidJson(change): ValidJson<UserChange>,
) -> ApiResult<Done> {
    let edit = Edit::as_admin(&node, &rights).await?;
    if !is_added(&edit.rights.policy, &name) && crate::lookup::check_user(&node, &name).is_err() {
        let hint = "add the user with these settings: fnode user add";
        return Err(ErrorBody::not_found(format!("there is no user {name:?}"), hint).into());
    }
    save(edit, &name, change, "set", format!("user {name} was changed")).await
}

/// Makes the owner of this node an admin. The owner could write the log anyway, and this way leaves a trace.
pub(crate) async fn recover(node: NodeHandle, rights: Arc<Rights>) -> ApiResult<Done> {
    let (edit, name) = (Edit::begin(&node, &rights).await?, &rights.actor.user);
    let change = UserChange { is_admin: Some(true), is_disabled: Some(false), ..UserChange::default() };
    save(edit, name, change, "set", format!("{name} is an admin now; the audit shows how")).await
}

async fn save(edit: Edit<'_>, name: &str, change: UserChange, action: &str, done: String) -> ApiResult<Done> {
    let (policy, before) = (&edit.rights.policy, edit.rights.policy.user(name));
    let user = User {
        description: change.description.unwrap_or(before.description),
        is_admin: change.is_admin.unwrap_or(before.is_admin),
        is_disabled: change.is_disabled.unwrap_or(before.is_disabled),
        weight: change.weight.unwrap_or(before.weight),
        quota: change.limits.unwrap_or_default().applied_to(change.quota.map_or(before.quota, Into::into)),
    };
    check_text("the description", &user.description)?;
    if !(1..=WEIGHT_MAX).contains(&user.weight) {
        return Err(ErrorBody::bad_input(format!("the weight must be from 1 to {WEIGHT_MAX}"), "1 is normal").into());
    }
    if !user.is_admin || user.is_disabled {
        check_not_last_admin(policy, name)?;
    }
    if !is_added(policy, name) {
        check_count(policy.users.len(), USERS_MAX, "users")?;
    }
    let done = edit.finish(vec![set(Key::User(name), &user)], action, done).await?;
    let User { is_admin, is_disabled, weight, quota, .. } = user;
    note_target(format!("{name}: admin {is_admin}, disabled {is_disabled}, weight {weight}, {}", to_text(&quota)));
    Ok(done)
}

fn check_not_last_admin(policy: &Policy, name: &str) -> Result<(), ErrorBody> {
    if !policy.admins().eq([name]) {
        return Ok(());
    }
    let hint = "appoint another one first: fnode user edit NAME --admin";
    Err(ErrorBody::new(ErrorCode::Conflict, format!("{name} is the only admin"), hint))
}

/// Notes the work of a user that goes on without that user.
fn note_remaining_work(node: &NodeHandle, user: &str) -> Result<(), daemon::NodeError> {
    let filter = store::GroupFilter { user: Some(user.to_owned()), unfinished: true, ..store::GroupFilter::default() };
    let name = |(id, group): (proto::GroupId, proto::history::record::GroupRecord)| {
        group.submitted.map(|it| it.spec.name.clone()).filter(|name| !name.is_empty()).unwrap_or_else(|| id.to_string())
    };
    let jobs: Vec<String> = node.all_groups(filter).map(|found| found.map(name)).collect::<Result<_, _>>()?;
    let services = rules::service::SERVICES.all(node)?.into_iter().filter(|(_, it)| it.user == user && !it.stopped);
    let schedules = rules::schedule::SCHEDULES.all(node)?.into_iter().filter(|(_, it)| it.user == user && !it.paused);
    let mut skipping = BTreeSet::new();
    for (hash, _) in node.policy()?.tokens.iter().filter(|(_, token)| token.user == user) {
        skipping.extend(crate::schedules::made_with(node, crate::auth::rights::tokens::id_of(hash))?);
    }
    let schedules = Vec::from_iter(schedules.map(|(name, _)| name).filter(|name| !skipping.contains(name)));
    let skips = ["loses its token, and skips its runs", "lose their tokens, and skip their runs"];
    preview::effect_on(&Vec::from_iter(skipping), "schedule", skips);
    let verbs = ["of this user is not stopped", "of this user are not stopped"];
    preview::effect_on(&jobs, "job", verbs);
    preview::effect_on(&Vec::from_iter(services.map(|(name, _)| name)), "service", verbs);
    preview::effect_on(&schedules, "schedule", verbs);
    Ok(())
}

pub(crate) async fn remove(node: NodeHandle, rights: Arc<Rights>, Path(name): Path<String>) -> ApiResult<Done> {
    let edit = Edit::as_admin(&node, &rights).await?;
    let policy = edit.rights.policy.clone();
    check_not_last_admin(&policy, &name)?;
    let tokens = policy.tokens.iter().filter(|(_, token)| token.user == name);
    let mut events: Vec<_> = tokens.map(|(hash, _)| unset(Key::Token(hash))).collect();
    let projects = policy.members.iter().filter(|(_, members)| members.contains_key(&name));
    preview::effect(format!("user {name} loses {}, and all secrets", preview::counted(events.len(), "token")));
    let (made, made_names) = super::tokens::descendants(&policy, |_, token| token.user == name);
    events.extend(made.iter().map(|hash| unset(Key::Token(hash))));
    let verbs = ["was made with one of them, and ends too", "were made with them, and end too"];
    preview::effect_on(&made_names, "token", verbs);
    let names = Vec::from_iter(projects.clone().map(|(project, _)| project.clone()));
    preview::effect_on(&names, "project", ["loses this member", "lose this member"]);
    note_remaining_work(&node, &name)?;
    events.extend(projects.map(|(project, _)| unset(Key::Member { project, user: &name })));
    if policy.founder.as_ref() == Some(&name) {
        events.push(unset(Key::Founder(&node.cluster().0.to_string())));
    }
    events.extend(policy.users.contains_key(&name).then(|| unset(Key::User(&name))));
    if events.is_empty() {
        return Err(unknown(&name));
    }
    preview::end()?;
    node.private().remove_secrets(|key| key.owner == SecretOwner::User(name.clone())).await?;
    edit.finish(events, "remove", format!("user {name} was removed, with all tokens, secrets and memberships")).await
}

//! Handlers for the members and the quota of a project. A project can be closed before its first job.

use std::sync::Arc;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::people::{MemberRequest, ProjectMembers, QuotaInfo};
use api::submit::check_project;
use axum::Json;
use daemon::{NodeError, NodeHandle};
use proto::people::{AccessError, Holder, Key, Quota};
use proto::pipeline::PIPELINES;
use proto::version::{AssetKind, to_text};
use proto::workspace::WORKSPACES;
use rules::schedule::SCHEDULES;
use rules::service::SERVICES;
use serde::Deserialize;
use store::GroupFilter;

use super::usage::AllUsage;
use super::users::is_added;
use super::{Edit, check_count, check_name, set, unset};
use crate::auth::blocking::blocking;
use crate::auth::rights::{Level, Rights, note_target};
use crate::error::{ApiError, ApiResult, Path, ValidJson};

const PROJECTS_MAX: usize = 5_000;
/// In all projects together.
const MEMBERS_MAX: usize = 20_000;
/// A project with more submissions can only be closed by an admin.
const SEARCHED_MAX: usize = 10_000;

pub(crate) async fn list(
    node: NodeHandle,
    rights: Arc<Rights>,
    Path(project): Path<String>,
) -> ApiResult<ProjectMembers> {
    check_project(&project)?;
    let (policy, usage) = (&rights.policy, AllUsage::read(&node).await?);
    let is_closed = policy.closed.contains(&project);
    let members = policy.members.get(&project).filter(|_| is_closed).into_iter().flatten();
    Ok(Json(ProjectMembers {
        is_closed,
        members: members.map(|(user, level)| (user.clone(), (*level).into())).collect(),
        level: policy.check(&rights.actor, &project, Level::Read)?.into(),
        quota: policy.quotas.get(&project).copied().unwrap_or_default().into(),
        usage: usage.of(&Holder::Project(project.clone())),
        project,
    }))
}

pub(crate) async fn put(
    node: NodeHandle,
    rights: Arc<Rights>,
    Path((project, user)): Path<(String, String)>,
    ValidJson(request): ValidJson<MemberRequest>,
) -> ApiResult<Done> {
    check_project(&project)?;
    check_name(&user)?;
    let edit = Edit::begin(&node, &rights).await?;
    let (policy, actor, level) = (edit.rights.policy.clone(), &rights.actor, Level::from(request.level));
    let member = |user: &str, level: Level| set(Key::Member { project: &project, user }, &level);
    let mut done = format!("{user} has the level {level} in project {project}");
    let mut events = Vec::new();
    if policy.closed.contains(&project) {
        policy.check(actor, &project, Level::Admin)?;
    } else {
        check_may_close(&edit, &project).await?;
        check_count(policy.closed.len(), PROJECTS_MAX, "closed projects")?;
        // These remain if a member was added on one node while the project was opened on another.
        let stale = policy.members.get(&project).into_iter().flat_map(|members| members.keys());
        events.extend(stale.map(|user| unset(Key::Member { project: &project, user })));
        events.extend((!edit.rights.is_admin()).then(|| member(&actor.user, Level::Admin)));
        events.push(set(Key::Closed(&project), &actor.user));
        done += ", which is now closed to others";
    }
    if user == actor.user && level < Level::Admin && !edit.rights.is_admin() {
        let hint = "ask another admin of the project to change your level";
        return Err(ErrorBody::new(ErrorCode::Conflict, "you would no longer be an admin of the project", hint).into());
    }
    if !policy.members.get(&project).is_some_and(|members| members.contains_key(&user)) {
        check_count(policy.members.values().map(|members| members.len()).sum(), MEMBERS_MAX, "memberships")?;
    }
    events.push(member(&user, level));
    if !is_added(&policy, &user) {
        done += &format!("; {user} was never added as a user, so check that an account has this name");
    }
    edit.finish(events, "set", done).await
}

/// Admins may close every project. Others may close those in which only they have worked.
async fn check_may_close(edit: &Edit<'_>, project: &str) -> Result<(), ApiError> {
    let Rights { policy, actor, .. } = &edit.rights;
    if edit.rights.is_admin() {
        return Ok(());
    }
    policy.check(actor, project, Level::Write)?;
    if actor.scope < Level::Admin {
        return Err(AccessError::Scope { has: actor.scope, needs: Level::Admin }.into());
    }
    let (node, name, user) = (edit.node.clone(), project.to_owned(), actor.user.clone());
    let is_common = matches!(project, "default" | "tensorboard");
    if is_common || !blocking(move || is_only_used_by(&node, &name, &user)).await? {
        let message = format!("others also use project {project}, so only an admin may close it");
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "fnode user list shows the admins").into());
    }
    Ok(())
}

/// What all documents of objects in a project have.
#[derive(Deserialize, serde::Serialize)]
struct Owned {
    project: String,
    /// Empty for an experiment that nobody has created.
    #[serde(default)]
    user: String,
}

fn is_only_used_by(node: &NodeHandle, project: &str, user: &str) -> Result<bool, NodeError> {
    let filter = GroupFilter { project: Some(project.to_owned()), hidden: true, ..GroupFilter::default() };
    let groups = node.groups(&filter, SEARCHED_MAX)?;
    let mut submissions = groups.iter().filter_map(|(_, group)| group.submitted.as_ref());
    let mut is_alone = groups.len() < SEARCHED_MAX && submissions.all(|submitted| submitted.spec.user == user);
    for kind in AssetKind::ALL {
        is_alone &= node.versions().assets(kind)?.iter().all(|(_, it)| it.project != project || it.owner == user);
    }
    let of_work = [SERVICES.read_as::<Owned>(), SCHEDULES.read_as(), PIPELINES.read_as(), WORKSPACES.read_as()];
    for collection in of_work.into_iter().chain([proto::image::IMAGES.read_as(), crate::mlflow::EXPERIMENTS.read_as()])
    {
        is_alone &=
            collection.values(node)?.iter().all(|it| it.project != project || it.user == user || it.user.is_empty());
    }
    let policy = node.policy()?;
    Ok(is_alone && policy.tokens.values().all(|it| it.project.as_deref() != Some(project) || it.user == user))
}

pub(crate) async fn remove(
    node: NodeHandle,
    rights: Arc<Rights>,
    Path((project, user)): Path<(String, String)>,
) -> ApiResult<Done> {
    let edit = as_project_admin(&node, &rights, &project).await?;
    if !edit.rights.policy.members.get(&project).is_some_and(|members| members.contains_key(&user)) {
        let hint = format!("see fnode project member list {project}");
        return Err(ErrorBody::not_found(format!("{user:?} is not a member of project {project}"), hint).into());
    }
    let done = format!("{user} is no longer a member of project {project}, which stays closed");
    edit.finish(vec![unset(Key::Member { project: &project, user: &user })], "remove", done).await
}

pub(crate) async fn open(node: NodeHandle, rights: Arc<Rights>, Path(project): Path<String>) -> ApiResult<Done> {
    let edit = as_project_admin(&node, &rights, &project).await?;
    let mut events = vec![unset(Key::Closed(&project))];
    let members = edit.rights.policy.members.get(&project).into_iter().flat_map(|members| members.keys());
    events.extend(members.map(|user| unset(Key::Member { project: &project, user })));
    edit.finish(events, "remove", format!("project {project} is open to all users")).await
}

async fn as_project_admin<'a>(node: &'a NodeHandle, rights: &Rights, project: &str) -> Result<Edit<'a>, ApiError> {
    check_project(project)?;
    let edit = Edit::begin(node, rights).await?;
    if !edit.rights.policy.closed.contains(project) {
        let hint = "only closed projects have members";
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("project {project} is open"), hint).into());
    }
    edit.rights.policy.check(&rights.actor, project, Level::Admin)?;
    Ok(edit)
}

/// The number of waiting groups of `project` whose jobs need more than the whole `quota`.
async fn count_too_large(node: &NodeHandle, project: &str, quota: Quota) -> Result<u64, ApiError> {
    let policy = proto::people::Policy { quotas: [(project.to_owned(), quota)].into(), ..Default::default() };
    let scan = rules::scheduling::queue::QueueScan::new(0, Box::new(move |spec| policy.check_size(spec).is_err()));
    Ok(node.jobs().scan_queue(scan).await?.matching_groups)
}

pub(crate) async fn set_quota(
    node: NodeHandle,
    rights: Arc<Rights>,
    Path(project): Path<String>,
    ValidJson(quota): ValidJson<QuotaInfo>,
) -> ApiResult<Done> {
    save_quota(node, rights, project, |_| quota.into()).await
}

pub(crate) async fn change_quota(
    node: NodeHandle,
    rights: Arc<Rights>,
    Path(project): Path<String>,
    ValidJson(change): ValidJson<api::people::QuotaChange>,
) -> ApiResult<Done> {
    save_quota(node, rights, project, |before| change.applied_to(before)).await
}

async fn save_quota(
    node: NodeHandle,
    rights: Arc<Rights>,
    project: String,
    change: impl FnOnce(Quota) -> Quota,
) -> ApiResult<Done> {
    check_project(&project)?;
    let edit = Edit::as_admin(&node, &rights).await?;
    let quota = change(edit.rights.policy.quotas.get(&project).copied().unwrap_or_default());
    if quota == Quota::default() {
        return edit.finish(vec![unset(Key::Quota(&project))], "set", format!("project {project} has no quota")).await;
    }
    if !edit.rights.policy.quotas.contains_key(&project) {
        check_count(edit.rights.policy.quotas.len(), PROJECTS_MAX, "projects with a quota")?;
    }
    let events = vec![set(Key::Quota(&project), &quota)];
    let warning = match count_too_large(&node, &project, quota).await? {
        0 => String::new(),
        count => {
            format!("; it is too small for {count} of the waiting submissions, see fnode queue --project {project}")
        }
    };
    let done = edit.finish(events, "set", format!("project {project} has a new quota{warning}")).await?;
    note_target(to_text(&quota));
    Ok(done)
}

//! Finds work and nodes by the names and ids that users write. All features use it. A job is only found if the caller
//! can read its project.

pub mod files;
pub(crate) mod names;
pub(crate) mod parts;
pub(crate) mod recent;
pub(crate) mod times;

use std::time::{Duration, Instant};

use api::error::{ErrorBody, ErrorCode};
use api::job::names::NameQuery;
use daemon::{NodeHandle, ViewSnapshot};
use proto::history::record::{GroupRecord, JobRecord};
use proto::names::{NamedWork, WorkKind};
use proto::{GroupId, JobId, Member, NodeId};
use rules::pool::{Pool, PoolState};
use store::GroupFilter;

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::auth::rights::Level;
use crate::describe::Names;
use crate::error::ApiError;
pub(crate) use names::{missing, resolve};

/// A failed exchange of log entries is repeated several times in this time.
const RESULTS_WAIT: Duration = Duration::from_secs(8);
const RESULTS_CHECK_EVERY: Duration = Duration::from_millis(10);

/// The current state of the cluster, and the names of all nodes.
pub async fn view(node: &NodeHandle) -> Result<(ViewSnapshot, Names), ApiError> {
    let view = node.view().await?;
    let handle = node.clone();
    let (records, pools) = blocking(move || Ok::<_, daemon::NodeError>((handle.nodes()?, pools(&handle)?))).await?;
    let names = Names::new(&records, &view).with_pools(pools, &view);
    Ok((view, names))
}

/// Fails unless `name` is the caller, was added, or has jobs. Otherwise it is probably a typing error.
pub(crate) fn check_user(node: &NodeHandle, name: &str) -> Result<(), ApiError> {
    let policy = node.policy()?;
    let filter = GroupFilter { user: Some(name.to_owned()), hidden: true, ..GroupFilter::default() };
    let is_known = rights::current().is_some_and(|rights| rights.actor.user == name)
        || policy.users.contains_key(name)
        || policy.founder.as_deref() == Some(name)
        || policy.members.values().any(|members| members.contains_key(name))
        || (!name.is_empty() && !node.groups(&filter, 1)?.is_empty());
    let hint = "see fnode user list, or add the user with: fnode user add";
    if is_known { Ok(()) } else { Err(ErrorBody::not_found(format!("there is no user {name:?}"), hint).into()) }
}

/// Fails unless the project has jobs, a description, members or a quota.
pub(crate) fn check_project(node: &NodeHandle, name: &str) -> Result<(), ApiError> {
    let policy = node.policy()?;
    let is_known = policy.closed.contains(name)
        || policy.quotas.contains_key(name)
        || node.projects()?.iter().any(|project| project.name == name);
    let hint = "see fnode project list; a project exists from its first job";
    if is_known { Ok(()) } else { Err(ErrorBody::not_found(format!("there is no project {name:?}"), hint).into()) }
}

/// All pools, sorted by name. Blocks.
pub(crate) fn pools(node: &NodeHandle) -> Result<Vec<(Pool, PoolState)>, daemon::NodeError> {
    rules::pool::read(node)
}

/// See [`resolve`].
pub(crate) async fn find(node: &NodeHandle, text: &str, kind: WorkKind) -> Result<NamedWork, ApiError> {
    resolve(node, text, &NameQuery { kind: Some(kind), ..NameQuery::default() }).await
}

pub async fn job_id(node: &NodeHandle, text: &str) -> Result<JobId, ApiError> {
    Ok(find(node, text, WorkKind::Job).await?.id)
}

/// Fails if the group is in a project that the caller cannot read.
pub fn check_readable(node: &NodeHandle, group: GroupId) -> Result<(), ApiError> {
    if rights::visible().is_everything() {
        return Ok(());
    }
    let submitted = node.group(group)?.and_then(|record| record.submitted).ok_or_else(|| no_job(&group.to_string()))?;
    rights::require(&submitted.spec.project, Level::Read)
}

pub(crate) fn no_job(text: &str) -> ApiError {
    missing(text, None)
}

/// The records of a job. Returns an error if the job does not exist or was deleted. Whoever sees its end must also see
/// its results, so this waits a little for those that are on their way.
pub async fn job_records(node: &NodeHandle, id: JobId) -> Result<(GroupRecord, Option<JobRecord>), ApiError> {
    let began = Instant::now();
    loop {
        let (group, job) = stored_records(node, id).await?;
        if !job.as_ref().is_some_and(|job| job.awaits_results(&group)) || began.elapsed() > RESULTS_WAIT {
            return Ok((group, job));
        }
        tokio::time::sleep(RESULTS_CHECK_EVERY).await;
    }
}

async fn stored_records(node: &NodeHandle, id: JobId) -> Result<(GroupRecord, Option<JobRecord>), ApiError> {
    let handle = node.clone();
    let records = blocking(move || Ok::<_, daemon::NodeError>((handle.group(id.group)?, handle.job(id)?)));
    let is_deleted = |job: &Option<JobRecord>| job.as_ref().is_some_and(|job| job.marks.deleted);
    match records.await? {
        (Some(group), job) if group.submitted.is_some() && !group.marks.deleted && !is_deleted(&job) => {
            group.submitted.iter().try_for_each(|it| rights::require(&it.spec.project, Level::Read))?;
            let mut group = group.without_dropped();
            rights::foreign::hide_bundle(&mut group);
            Ok((group, job))
        }
        _ => Err(no_job(&id.to_string())),
    }
}

/// Whether the job has ended. For an array, whether all its jobs have ended.
pub(crate) fn has_ended(id: JobId, group: &GroupRecord, job: Option<&JobRecord>) -> bool {
    match id.member {
        Member::Only if group.submitted.as_ref().is_some_and(|submitted| !submitted.spec.array.is_empty()) => {
            group.is_finished()
        }
        _ => job.is_some_and(|job| job.outcome.is_some()),
    }
}

/// Finds a node by name, id or id prefix. The name of a reinstalled machine means its living node.
pub(crate) fn node_id(view: &ViewSnapshot, names: &Names, text: &str) -> Result<NodeId, ApiError> {
    let mut living = view.nodes.iter().filter(|&(&id, seen)| seen.absence.is_none() && names.name(id) == text);
    match (living.next(), living.next()) {
        (Some((&id, _)), None) => Ok(id),
        _ => only_node_id(view, names, text),
    }
}

/// Like [`node_id`], but refuses a name that a dead node has, too. Whoever removes a node may mean that one.
pub(crate) fn only_node_id(view: &ViewSnapshot, names: &Names, text: &str) -> Result<NodeId, ApiError> {
    // Shorter texts are only compared with names.
    const PREFIX_MIN: usize = 4;
    let ids: Vec<NodeId> = view.nodes.keys().copied().collect();
    let mut found: Vec<NodeId> = ids.iter().copied().filter(|&id| names.name(id) == text).collect();
    if found.is_empty() && text.len() >= PREFIX_MIN {
        found = ids.into_iter().filter(|id| id.to_string().starts_with(&text.to_lowercase())).collect();
    }
    match found.as_slice() {
        [one] => Ok(*one),
        [] => Err(ApiError(ErrorBody::not_found(format!("there is no node {text:?}"), "see fnode node list"))),
        several => {
            let state = |id| if view.nodes[id].absence.is_some() { " (unreachable)" } else { "" };
            let ids: Vec<String> = several.iter().map(|id| id.short() + state(id)).collect();
            let message = format!("{text:?} matches several nodes: {}", ids.join(", "));
            Err(ApiError(ErrorBody::new(ErrorCode::Ambiguous, message, "use one of these ids")))
        }
    }
}

/// The outputs of a job, with its last checkpoint.
pub(crate) async fn results(
    node: &NodeHandle,
    group: &GroupRecord,
    job: Option<&JobRecord>,
) -> Result<Option<proto::model::job::BundleRef>, ApiError> {
    let Some((submitted, job)) = group.submitted.as_ref().zip(job) else { return Ok(None) };
    Ok(node.jobs().results(&submitted.spec, job).await?)
}

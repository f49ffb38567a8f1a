//! Finds jobs and nodes by the names and ids that users write. All features use it. A job is only found if the caller
//! can read its project.

use api::error::{ErrorBody, ErrorCode};
use api::submit::NAME_MAX;
use daemon::{NodeError, NodeHandle, Resolved, ViewSnapshot};
use proto::pool::{Pool, PoolState};
use proto::record::{GroupRecord, JobRecord};
use proto::{GroupId, JobId, Member, NodeId};
use store::GroupFilter;

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::auth::rights::Level;
use crate::describe::{self, Names};
use crate::error::ApiError;
use crate::explain::clock_time;

/// Maximum number of submissions that are searched for a name, the newest first. Names have no index. An older job
/// can still be found by its id.
const NAMED_MAX: usize = 20_000;
/// Number of submissions that are read from the store at a time.
const NAMED_BATCH: usize = 200;
/// Number of characters of a name or a command in an error.
const DESCRIBED_MAX: usize = 40;

/// The current state of the cluster, and the names of all nodes.
pub(crate) async fn view(node: &NodeHandle) -> Result<(ViewSnapshot, Names), ApiError> {
    let view = node.view().await?;
    let handle = node.clone();
    let (records, pools) = blocking(move || Ok::<_, daemon::NodeError>((handle.nodes()?, pools(&handle)?))).await?;
    let names = Names::new(&records, &view).with_pools(pools, &view);
    Ok((view, names))
}

/// All pools, sorted by name. Blocks.
pub fn pools(node: &NodeHandle) -> Result<Vec<(Pool, PoolState)>, daemon::NodeError> {
    proto::pool::read(node)
}

/// Finds a job by id, unique prefix or name. If several jobs have the name, the newest is meant. `/INDEX` after any of
/// them selects a job of an array.
pub(crate) async fn job_id(node: &NodeHandle, text: &str) -> Result<JobId, ApiError> {
    if text.is_empty() || text.len() > NAME_MAX {
        return Err(no_job(text));
    }
    let (handle, wanted) = (node.clone(), text.to_owned());
    match blocking(move || resolve_visible(&handle, &wanted)).await? {
        Resolved::Job(id) => return check_readable(node, id.group).map(|()| id),
        Resolved::Ambiguous(groups) => return Err(ambiguous(node, text, groups).await),
        Resolved::Unknown => {}
    }
    let (handle, wanted) = (node.clone(), text.to_owned());
    blocking(move || named_with_index(&handle, &wanted)).await?.ok_or_else(|| no_job(text))
}

/// Looks up the start of an id among the jobs that the caller can read. Otherwise an outsider could find the ids of a
/// closed project digit by digit. Blocks.
fn resolve_visible(node: &NodeHandle, text: &str) -> Result<Resolved, NodeError> {
    /// Number of jobs that an error names, and of those that are looked at.
    const SHOWN: usize = 5;
    const SEARCHED: usize = 1_000;
    /// So many digits of an id cannot be guessed. Whoever has them learns that the project is closed.
    const KNOWN: usize = 26;
    let (visible, (start, index)) = (rights::visible(), text.split_at(text.find('/').unwrap_or(text.len())));
    if visible.is_everything() || start.chars().filter(char::is_ascii_hexdigit).count() >= KNOWN {
        return node.resolve(text, SHOWN);
    }
    let groups = match node.resolve(text, SEARCHED)? {
        Resolved::Job(id) => vec![id.group],
        Resolved::Ambiguous(groups) => groups,
        Resolved::Unknown => Vec::new(),
    };
    let mut shown = Vec::new();
    for &group in &groups {
        if shown.len() < SHOWN && node.group(group)?.is_some_and(|record| visible.allows_group(&record)) {
            shown.push(group);
        }
    }
    match shown.as_slice() {
        [] if groups.len() < SEARCHED => Ok(Resolved::Unknown),
        [group] if groups.len() < SEARCHED => node.resolve(&format!("{group}{index}"), SHOWN),
        _ => Ok(Resolved::Ambiguous(shown)),
    }
}

/// Fails if the group is in a project that the caller cannot read.
pub(crate) fn check_readable(node: &NodeHandle, group: GroupId) -> Result<(), ApiError> {
    if rights::visible().is_everything() {
        return Ok(());
    }
    let submitted = node.group(group)?.and_then(|record| record.submitted).ok_or_else(|| no_job(&group.to_string()))?;
    rights::require(&submitted.spec.project, Level::Read)
}

/// An error that describes the jobs whose ids begin with `text`, so that the user recognizes the right one.
async fn ambiguous(node: &NodeHandle, text: &str, groups: Vec<GroupId>) -> ApiError {
    let handle = node.clone();
    let describe_all = move || {
        let describe = |group: GroupId| {
            let id = JobId::only(group);
            let (record, job) = (handle.group(group)?.unwrap_or_default(), handle.job(id)?);
            if !rights::visible().allows_group(&record) {
                return Ok("a job in a closed project".to_owned());
            }
            let line = describe::job_line(id, &record, job.as_ref(), 0, &Names::default()).unwrap_or_default();
            let name = if line.name.is_empty() { line.command.join(" ") } else { line.name };
            let name: String = name.chars().take(DESCRIBED_MAX).collect();
            let submitted = clock_time(group.unix_ms());
            Ok::<_, NodeError>(format!("{group} ({name}, {}, submitted {submitted})", line.state.as_str()))
        };
        groups.into_iter().map(describe).collect::<Result<Vec<_>, _>>()
    };
    match blocking(describe_all).await {
        Ok(described) => {
            let list = if described.is_empty() { String::new() } else { format!(": {}", described.join(", ")) };
            let message = format!("{text:?} is the beginning of several job ids{list}");
            ApiError(ErrorBody::new(ErrorCode::Ambiguous, message, "write more characters of the id"))
        }
        Err(error) => error,
    }
}

/// The newest job with the name `text`. If there is none and `text` ends with `/INDEX`, the job with this index in the
/// newest array that has the name and the index.
fn named_with_index(node: &NodeHandle, text: &str) -> Result<Option<JobId>, NodeError> {
    if let Some(group) = named(node, text, Member::Only)? {
        return Ok(Some(JobId::only(group)));
    }
    let index = text.rsplit_once('/').and_then(|(name, index)| Some((name, Member::Index(index.parse().ok()?))));
    let Some((name, member)) = index else { return Ok(None) };
    Ok(named(node, name, member)?.map(|group| JobId { group, member }))
}

/// The newest job with this name. The name of a job can come from `FOUNDATIONS_JOB_ID`.
fn named(node: &NodeHandle, name: &str, member: Member) -> Result<Option<GroupId>, NodeError> {
    let mut filter = GroupFilter { hidden: true, ..GroupFilter::default() };
    let visible = rights::visible();
    for _ in 0..NAMED_MAX / NAMED_BATCH {
        let groups = node.groups(&filter, NAMED_BATCH)?;
        let is_it = |record: &GroupRecord| {
            let spec = record.submitted.as_ref().filter(|_| !record.marks.deleted).map(|submitted| &submitted.spec);
            spec.is_some_and(|spec| spec.name == name && (member == Member::Only || spec.contains(member)))
        };
        if let Some((group, _)) = groups.iter().find(|(_, record)| is_it(record) && visible.allows_group(record)) {
            return Ok(Some(*group));
        }
        if groups.len() < NAMED_BATCH {
            break;
        }
        filter.before = groups.last().map(|(group, _)| *group);
    }
    Ok(None)
}

pub(crate) fn no_job(text: &str) -> ApiError {
    let message = format!("there is no job {text:?}");
    ApiError(ErrorBody::not_found(message, "see fnode jobs --all; fnode jobs ARRAY lists the jobs of an array"))
}

/// The records of a job. Returns an error if the job does not exist or was deleted.
pub(crate) async fn job_records(node: &NodeHandle, id: JobId) -> Result<(GroupRecord, Option<JobRecord>), ApiError> {
    let handle = node.clone();
    let records = blocking(move || Ok::<_, daemon::NodeError>((handle.group(id.group)?, handle.job(id)?)));
    let is_deleted = |job: &Option<JobRecord>| job.as_ref().is_some_and(|job| job.marks.deleted);
    match records.await? {
        (Some(mut group), job) if group.submitted.is_some() && !group.marks.deleted && !is_deleted(&job) => {
            group.submitted.iter().try_for_each(|it| rights::require(&it.spec.project, Level::Read))?;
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

/// Finds a node by name, id or id prefix.
pub(crate) fn node_id(view: &ViewSnapshot, names: &Names, text: &str) -> Result<NodeId, ApiError> {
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
            let ids: Vec<String> = several.iter().map(NodeId::short).collect();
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
) -> Result<Option<proto::job::BundleRef>, ApiError> {
    let Some((submitted, job)) = group.submitted.as_ref().zip(job) else { return Ok(None) };
    Ok(node.jobs().results(&submitted.spec, job).await?)
}

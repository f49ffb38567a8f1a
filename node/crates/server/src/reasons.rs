//! Finds out why jobs wait or are paused, for lists of jobs and of the steps of pipelines. `explain.rs` has the texts.

use std::collections::{BTreeMap, BTreeSet};

use api::job::{JobLine, JobStatus};
use daemon::{NodeError, NodeHandle, StorageNotices, ViewSnapshot};
use proto::history::record::{GroupRecord, JobRecord};
use proto::reuse::ReuseStage;
use proto::{JobId, NodeId};
use rules::scheduling::explain::Explanation;

use crate::auth::blocking::blocking;
use crate::describe::Names;
use crate::error::ApiError;
use crate::explain;
use crate::lookup::has_ended;
use crate::outage;

/// Explains an unfinished job. `None` if it has ended or is unknown.
pub(crate) async fn explanation_of(
    node: &NodeHandle,
    id: JobId,
    group: &GroupRecord,
) -> Result<Option<Explanation>, ApiError> {
    let Some(mut explanation) = node.jobs().explain(id).await? else { return Ok(None) };
    // Only the coordinator knows for which jobs this one waits. Other nodes find them in the log.
    let after = group.submitted.as_ref().map(|submitted| submitted.spec.after.clone()).unwrap_or_default();
    if explanation.state == proto::JobState::Queued && explanation.waits_for.is_empty() && !after.is_empty() {
        let handle = node.clone();
        let unfinished = move || {
            let mut jobs = Vec::new();
            for dependency in after {
                let (on, group) = (dependency.on, handle.group(dependency.on.group)?.unwrap_or_default());
                if !has_ended(on, &group, handle.job(on)?.as_ref()) {
                    jobs.push(on);
                }
            }
            Ok::<_, NodeError>(jobs)
        };
        explanation.waits_for = blocking(unfinished).await?;
    }
    node.jobs().add_unfit(id, &mut explanation).await;
    Ok(Some(explanation))
}

/// Sets [`JobLine::reason`] for the jobs of a list. An array gets the reason of its next job, as long as none has
/// started.
pub(crate) async fn add_reasons(
    node: &NodeHandle,
    jobs: &mut [JobLine],
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(), ApiError> {
    let running = jobs.iter().filter(|line| line.state == JobStatus::Running);
    let workers = running.flat_map(|line| match &line.node {
        Some(worker) => Vec::from_iter(worker.id.parse::<NodeId>()),
        None => view.nodes.iter().filter(|(_, seen)| seen.used().cpu_milli > 0).map(|(&worker, _)| worker).collect(),
    });
    let is_reachable =
        |worker: &NodeId| *worker == view.me || view.nodes.get(worker).is_some_and(|seen| seen.connected);
    let workers: BTreeSet<NodeId> = workers.filter(is_reachable).collect();
    let asked = futures::future::join_all(workers.into_iter().map(|worker| node.jobs().storage_notices(worker)));
    let notices: BTreeMap<JobId, StorageNotices> = asked.await.into_iter().flatten().collect();
    let fetches = if jobs.iter().any(|line| line.state == JobStatus::Preparing) {
        node.jobs().fetching(view).await
    } else {
        BTreeMap::new()
    };
    for line in jobs {
        let Ok(id) = line.id.parse::<JobId>() else { continue };
        let preparer = view.preparing.range(id..).next().filter(|(job, _)| job.group == id.group);
        let notice = notices
            .range(id..)
            .next()
            .filter(|(job, _)| **job == id || (job.group == id.group && line.array.is_some()));
        let fetch = fetches
            .range(id..)
            .next()
            .filter(|(job, _)| **job == id || (job.group == id.group && line.array.is_some()));
        line.fetching = fetch.filter(|_| line.state == JobStatus::Preparing).map(|(_, fetch)| fetch.clone());
        let worker = preparer.map(|(_, &worker)| worker).or_else(|| line.node.as_ref()?.id.parse().ok());
        let in_the_way = worker.and_then(|worker| outage::in_the_way_of_preparation(worker, view));
        line.reason = match line.state {
            JobStatus::Preparing
                if let Some((reason, _)) = in_the_way.and_then(|it| explain::of_problem(it, names)) =>
            {
                line.node = worker.map(|worker| names.of(worker));
                reason
            }
            JobStatus::Running if let Some((job, StorageNotices { outputs, checkpoint })) = notice => {
                line.waits_for_storage = !outputs.is_empty();
                let subject = if *job == id { "the job".to_owned() } else { format!("job {job}") };
                match line.waits_for_storage {
                    true => format!("{subject} has ended, but {outputs}"),
                    false => format!("{subject} has no checkpoint of its last save: {checkpoint}"),
                }
            }
            JobStatus::Preparing if let Some((_, &worker)) = preparer => {
                line.node = Some(names.of(worker));
                line.fetching.as_ref().map_or("fetches files or installs packages".to_owned(), ToString::to_string)
            }
            JobStatus::Preparing if let Some(fetch) = &line.fetching => fetch.to_string(),
            JobStatus::Queued => outage::with_deferral(waiting(node, id, names).await?, view),
            JobStatus::Running if let Some(counts) = line.array => {
                let group = if counts.queued > 0 { node.group(id.group)? } else { None };
                match group.and_then(|group| held_back_by_user(id, &group, None)) {
                    Some((reason, _)) => reason,
                    None if let Some(text) = outage::of_array(node, id, view, names).await? => text,
                    None if !line.warning.is_empty() => line.warning.clone(),
                    None => paused_members(node, id, names).await?,
                }
            }
            JobStatus::Running | JobStatus::Preparing => away(node, id, line, view)?,
            _ => line.warning.clone(),
        };
    }
    Ok(())
}

/// Sets [`JobLine::cache`]. The records name other jobs by their ids, so that a deleted one leaves no name.
pub(crate) fn add_cache_note(node: &NodeHandle, line: &mut JobLine) -> Result<(), NodeError> {
    let Some(job) = line.id.parse().ok().map(|id| node.job(id)).transpose()?.flatten() else { return Ok(()) };
    let text = match (proto::reuse::origin(&job), ReuseStage::of(&job)) {
        (Some((origin, saved_ms)), _) => {
            format!("reuses job {origin}, which saves {}", proto::text::length(saved_ms))
        }
        (None, Some((ReuseStage::Runs, why))) => format!("runs because {why}"),
        _ => return Ok(()),
    };
    line.cache = with_job_name(node, text)?;
    Ok(())
}

/// Replaces the id of the other job in a text by its user and its name, if the caller may read it.
fn with_job_name(node: &NodeHandle, text: String) -> Result<String, NodeError> {
    let word =
        ["reuses job ", "from job "].iter().find_map(|before| text.split_once(before)?.1.split([' ', ',', ';']).next());
    let Some(id) = word.and_then(|word| word.parse::<JobId>().ok()) else { return Ok(text) };
    let group = node.group(id.group)?.filter(|it| !it.marks.deleted && crate::auth::rights::visible().allows_group(it));
    let Some(spec) = group.and_then(|it| it.submitted).map(|it| it.spec) else { return Ok(text) };
    let name = match id.member {
        _ if spec.name.is_empty() => id.to_string(),
        proto::Member::Only => spec.name.clone(),
        proto::Member::Index(index) => format!("{}/{index}", spec.name),
    };
    Ok(text.replacen(&format!("job {id}"), &format!("{}'s job {name}", spec.user), 1))
}

/// Why a waiting job does not start even if there is room, and what would help.
pub(crate) fn held_back(
    node: &NodeHandle,
    id: JobId,
    group: &GroupRecord,
) -> Result<Option<(String, String)>, NodeError> {
    match held_back_by_user(id, group, node.job(id)?.as_ref()) {
        None => crate::sweeps::held_back_reason(node, id),
        reason => Ok(reason),
    }
}

/// The part of [`held_back`] that a hold, an equal job or the limit of an array explains.
pub(crate) fn held_back_by_user(id: JobId, group: &GroupRecord, job: Option<&JobRecord>) -> Option<(String, String)> {
    if group.is_on_hold(job) {
        let held = if group.is_on_hold(None) { JobId::only(id.group) } else { id };
        return Some(("it is on hold".to_owned(), format!("release it: fnode job release {held}")));
    }
    if let Some((ReuseStage::WaitsFor(twin), _)) = job.and_then(ReuseStage::of) {
        let help = "it takes that result, and runs only if that job does not succeed".to_owned();
        return Some((format!("it waits for the equal job {twin}"), help));
    }
    let limit = group.array_limit().filter(|&limit| group.tally.running >= limit)?;
    if group.submitted.as_ref().is_some_and(|it| proto::sweep::is_sweep(&it.spec)) {
        let help = format!("to change that: fnode sweep edit {} --max-concurrent N", id.group);
        return Some((format!("its sweep runs at most {limit} at a time"), help));
    }
    let help = format!("to change that: fnode job edit {} --array-limit N", id.group);
    Some((format!("the array runs at most {limit} at a time"), help))
}

/// How many jobs of an array are paused. Empty if none is.
async fn paused_members(node: &NodeHandle, id: JobId, names: &Names) -> Result<String, ApiError> {
    if !names.has_present_owners() {
        return Ok(String::new());
    }
    let mut paused = 0;
    for (member, spec) in node.jobs().unfinished().await?.running.iter().filter(|(job, _)| job.group == id.group) {
        let job = node.job(*member)?.unwrap_or_default();
        paused += usize::from(job.running().any(|attempt| !names.pause(attempt.worker, spec).is_empty()));
    }
    Ok(if paused == 0 { String::new() } else { format!("{paused} paused for the owner of their node") })
}

async fn waiting(node: &NodeHandle, id: JobId, names: &Names) -> Result<String, ApiError> {
    let group = node.group(id.group)?.unwrap_or_default();
    let explanation = explanation_of(node, id, &group).await?;
    let id = explanation.as_ref().map_or(id, |it| it.job);
    if let Some((reason, _)) = held_back(node, id, &group)? {
        return Ok(reason);
    }
    let explanation = explanation.map(|it| explain::explanation(id, &it, &group, names));
    Ok(explanation.as_ref().map(explain::short_reason).unwrap_or_default())
}

/// What happens to a job whose node cannot be reached, or else why it is paused, or else its warning. Usually empty.
pub(crate) fn away(node: &NodeHandle, id: JobId, line: &JobLine, view: &ViewSnapshot) -> Result<String, ApiError> {
    let Some(worker) = &line.node else { return Ok(String::new()) };
    let Ok(worker) = worker.id.parse::<NodeId>().map(|id| (id, worker.name.as_str())) else { return Ok(String::new()) };
    let usual = if line.paused.is_empty() { &line.warning } else { &line.paused };
    Ok(outage::of_job(node, id, worker, view)?.unwrap_or_else(|| usual.clone()))
}

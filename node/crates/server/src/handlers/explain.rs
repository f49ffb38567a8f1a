//! Handler that explains why a job waits. Also adds the reasons to the jobs of a list.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use proto::explain::Explanation;
use proto::job::OnLost;
use proto::record::{GroupRecord, JobRecord};
use proto::{JobId, Member, NodeId};

use super::{ApiResult, has_ended, job_id, job_records, view};
use crate::describe::{self, Names};
use crate::error::{ApiError, Path, blocking};
use crate::explain;
use crate::routes::Shared;
use api::explain::JobExplanation;
use api::job::{JobLine, JobStatus};
use daemon::{NodeError, NodeHandle, ViewSnapshot};

/// Maximum number of jobs of an array among which the first waiting one is searched.
const SEARCHED_MAX: usize = 1_000;

pub(crate) async fn show(
    State(Shared { api, .. }): State<Shared>,
    Path(id): Path<String>,
) -> ApiResult<JobExplanation> {
    let id = job_id(&api.node, &id).await?;
    let (group, job) = job_records(&api.node, id).await?;
    let (view, names) = view(&api.node).await?;
    let member = first_waiting(&api.node, id, &group).await?;
    let job = if member == id { job } else { api.node.job(member)? };
    let id = member;
    match explanation_of(&api.node, id, &group).await? {
        Some(explanation) if !has_ended(id, &group, job.as_ref()) => {
            let mut explanation = explain::explanation(id, &explanation, &group, &names);
            let line = describe::job_line(id, &group, job.as_ref(), 0, &names).unwrap_or_default();
            if !line.paused.is_empty() {
                "it continues when the owner is idle, or moves to a node with room".clone_into(&mut explanation.help);
            }
            let away = away(&api.node, id, &JobLine { node: explanation.worker.clone(), ..line }, &view)?;
            if explanation.state != JobStatus::Queued && !away.is_empty() {
                explanation.summary = away;
            }
            if explanation.state == JobStatus::Queued
                && let Some(reason) = crate::sweeps::held_back_reason(&api.node, id)?
            {
                (explanation.summary, explanation.help) = reason;
            }
            Ok(Json(explanation))
        }
        _ => Ok(Json(ended_explanation(id, &group, job.as_ref(), &names))),
    }
}

/// Selects the job for which the explanation of an array is given: the first one that has not started, or else the
/// first one that has not ended.
async fn first_waiting(node: &NodeHandle, id: JobId, group: &GroupRecord) -> Result<JobId, ApiError> {
    let Some(submitted) = &group.submitted else { return Ok(id) };
    if id.member != Member::Only || submitted.spec.array.is_empty() || group.is_finished() {
        return Ok(id);
    }
    let (handle, members) = (node.clone(), submitted.spec.array.clone());
    let first = blocking(move || {
        let begun = handle.jobs_of(id.group, None, SEARCHED_MAX)?;
        let runs = begun.iter().find(|(_, job)| job.outcome.is_none()).map(|(member, _)| *member);
        let begun: BTreeSet<Member> = begun.into_iter().map(|(member, _)| member).collect();
        let mut indices = members.iter().map(Member::Index);
        Ok::<_, NodeError>(indices.find(|member| !begun.contains(member)).or(runs))
    });
    Ok(JobId { group: id.group, member: first.await?.unwrap_or(id.member) })
}

fn ended_explanation(id: JobId, group: &GroupRecord, job: Option<&JobRecord>, names: &Names) -> JobExplanation {
    let line = describe::job_line(id, group, job, 0, names).unwrap_or_default();
    let how = line.ending.as_ref().map(|ending| ending.text.clone());
    JobExplanation {
        job: id.to_string(),
        state: line.state,
        summary: match how {
            Some(how) => format!("it has ended: {how}"),
            None => format!("it is {}", line.state.as_str()),
        },
        help: String::new(),
        coordinator: group.claim.map(|claim| names.of(claim.coordinator)),
        coordinator_up: true,
        worker: line.node,
        waits_for: Vec::new(),
        fits_somewhere: true,
        nodes: Vec::new(),
        files_on: Vec::new(),
        quota: String::new(),
    }
}

/// Explains an unfinished job. `None` if it has ended or is unknown.
pub(crate) async fn explanation_of(
    node: &NodeHandle,
    id: JobId,
    group: &GroupRecord,
) -> Result<Option<Explanation>, ApiError> {
    let Some(mut explanation) = node.explain(id).await? else { return Ok(None) };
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
    Ok(Some(explanation))
}

/// Sets [`JobLine::reason`] for the jobs of a list. An array gets the reason of its first job, as long as none has
/// started.
pub(crate) async fn add_reasons(
    node: &NodeHandle,
    jobs: &mut [JobLine],
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(), ApiError> {
    for line in jobs {
        let Ok(id) = line.id.parse::<JobId>() else { continue };
        let preparer = view.preparing.range(id..).next().filter(|(job, _)| job.group == id.group);
        line.reason = match line.state {
            JobStatus::Preparing if let Some((_, &worker)) = preparer => {
                line.node = Some(names.of(worker));
                "fetches files or installs packages".to_owned()
            }
            JobStatus::Queued => waiting(node, id, names).await?,
            JobStatus::Running if line.array.is_some() => paused_members(node, id, names).await?,
            JobStatus::Running | JobStatus::Preparing => away(node, id, line, view)?,
            _ => String::new(),
        };
    }
    Ok(())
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
    let first = group.submitted.as_ref().and_then(|submitted| submitted.spec.members().next());
    let member = if id.member == Member::Only { first.unwrap_or(Member::Only) } else { id.member };
    let id = JobId { group: id.group, member };
    if let Some((reason, _)) = crate::sweeps::held_back_reason(node, id)? {
        return Ok(reason);
    }
    let Some(explanation) = explanation_of(node, id, &group).await? else { return Ok(String::new()) };
    Ok(explain::short_reason(&explain::explanation(id, &explanation, &group, names)))
}

/// What happens to a job whose node cannot be reached, or else why it is paused. Usually empty.
fn away(node: &NodeHandle, id: JobId, line: &JobLine, view: &ViewSnapshot) -> Result<String, ApiError> {
    let Some(worker) = &line.node else { return Ok(String::new()) };
    let Some(text) = worker.id.parse::<NodeId>().ok().and_then(|id| explain::away(id, &worker.name, view)) else {
        return Ok(line.paused.clone());
    };
    let submitted = node.group(id.group)?.and_then(|group| group.submitted);
    let next = match submitted.map(|submitted| submitted.spec.on_lost) {
        Some(OnLost::Fail) => "the job fails",
        _ => "the job starts again on another node",
    };
    Ok(format!("{text}; if it does not return within 30 s, {next}"))
}

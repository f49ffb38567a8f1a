//! Reads a pipeline. Its state is not stored: it follows from the records of its jobs.

use std::collections::BTreeMap;

use api::job::{JobLine, JobStatus};
use api::pipeline::{PipelineDetails, PipelineLine, PipelineStatus, StepInfo, StepInputInfo, StepStatus};
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::dependency::{DependencyStatus, Gate, gate};
use proto::model::job::{Dependency, Ending, StartFailure};
use proto::pipeline::{Condition, PIPELINES, Pipeline, Round, Step, StepInput, collection};
use proto::{GroupId, JobId};

use crate::describe::{Names, job_line};

/// For this time after a round was written, its missing jobs are expected to arrive.
const SUBMITTING_MS: u64 = 10_000;

/// A pipeline with all its documents.
#[derive(Clone)]
pub(crate) struct StoredPipeline {
    pub(crate) id: GroupId,
    pub(crate) pipeline: Pipeline,
    /// The valid round.
    pub(crate) round: Round,
    pub(crate) earlier: Vec<Round>,
    pub(crate) documents: Vec<(String, String)>,
}

impl StoredPipeline {
    pub(crate) fn read(node: &NodeHandle, id: GroupId, pipeline: Pipeline) -> Result<Self, NodeError> {
        let documents = collection(id).all(node)?;
        let mut earlier = Round::all(&documents);
        Ok(Self { id, pipeline, round: earlier.pop().unwrap_or_default(), earlier, documents })
    }
}

/// Blocks.
pub(crate) fn read_by_id(node: &NodeHandle, id: GroupId) -> Result<Option<StoredPipeline>, NodeError> {
    let pipeline = PIPELINES.get(node, id)?;
    pipeline.map(|pipeline| StoredPipeline::read(node, id, pipeline)).transpose()
}

/// The job of a step, or all rounds of its sweep. Blocks.
pub(crate) fn groups_of(node: &NodeHandle, step: &proto::pipeline::Step) -> Result<Vec<GroupId>, NodeError> {
    let submitted = step
        .job
        .filter(|_| step.is_sweep)
        .map(|job| node.group(job))
        .transpose()?
        .flatten()
        .and_then(|it| it.submitted);
    let Some((sweep, job)) = submitted.and_then(|it| proto::sweep::Definition::of(&it.spec)).zip(step.job) else {
        return Ok(Vec::from_iter(step.job));
    };
    Ok(crate::lookup::parts::rounds(node, JobId::only(sweep.sweep(job)))?
        .iter()
        .map(|(round, _)| round.group)
        .collect())
}

/// `None` if there is no such pipeline. Blocks.
pub(crate) fn status_of(node: &NodeHandle, id: GroupId) -> Result<Option<PipelineStatus>, NodeError> {
    let Some(stored) = read_by_id(node, id)? else { return Ok(None) };
    Ok(Some(line(&stored, &steps(node, &stored, &Names::default())?).state))
}

/// A pipeline without the reasons why its steps wait. `None` if there is no such pipeline. Blocks.
pub(crate) fn plain_details(node: &NodeHandle, id: GroupId) -> Result<Option<PipelineDetails>, NodeError> {
    let Some(stored) = read_by_id(node, id)? else { return Ok(None) };
    let steps = steps(node, &stored, &Names::default())?;
    let line = line(&stored, &steps);
    let Round { file, params, chosen, .. } = stored.round;
    Ok(Some(PipelineDetails { line, file, params, chosen, steps, warnings: Vec::new() }))
}

pub(crate) fn line(stored: &StoredPipeline, steps: &[StepInfo]) -> PipelineLine {
    let mut counts = BTreeMap::new();
    steps.iter().for_each(|step| *counts.entry(step.state.as_str().to_owned()).or_default() += 1);
    let states: Vec<StepStatus> = steps.iter().map(|step| step.state).collect();
    let state = status(&states, unix_ms().abs_diff(stored.round.unix_ms) < SUBMITTING_MS);
    let ends = steps.iter().filter_map(|step| step.job.as_ref()?.ended_unix_ms);
    let failed = steps.iter().find(|step| step.state == StepStatus::Failed);
    PipelineLine {
        id: stored.id.to_string(),
        name: stored.pipeline.name.clone(),
        project: stored.pipeline.project.clone(),
        user: stored.pipeline.user.clone(),
        state,
        counts,
        total: u32::try_from(steps.len()).unwrap_or(u32::MAX),
        retries: stored.round.number,
        failure: failed.map(|step| format!("{}: {}", step.name, step.reason)).unwrap_or_default(),
        submitted_unix_ms: stored.id.unix_ms(),
        ended_unix_ms: ends.max().filter(|_| state != PipelineStatus::Running),
    }
}

fn status(states: &[StepStatus], is_new: bool) -> PipelineStatus {
    let has = |state| states.contains(&state);
    if has(StepStatus::Missing) || states.is_empty() {
        if is_new { PipelineStatus::Running } else { PipelineStatus::Incomplete }
    } else if states.iter().any(|state| state.is_active()) {
        PipelineStatus::Running
    } else if has(StepStatus::Failed) {
        PipelineStatus::Failed
    } else if has(StepStatus::Stopped) {
        PipelineStatus::Stopped
    } else {
        PipelineStatus::Completed
    }
}

/// The steps of the valid round. Blocks.
pub(crate) fn steps(node: &NodeHandle, stored: &StoredPipeline, names: &Names) -> Result<Vec<StepInfo>, NodeError> {
    let mut infos: Vec<StepInfo> = Vec::new();
    for step in &stored.round.steps {
        let mut groups = groups_of(node, step)?;
        let has_unused_rounds = drop_unused_rounds(node, &stored.round, step, &mut groups)?;
        let (job, blocker) = match groups.last() {
            Some(&job) => read_job(node, job, names)?,
            None => (None, None),
        };
        let blocker = stored.round.steps.iter().find(|other| other.job.is_some() && other.job == blocker);
        let (state, mut reason) = state(step, job.as_ref(), blocker, &infos);
        if has_unused_rounds && reason.is_empty() {
            "its sweep has more trials now; to use them, retry the pipeline from the next step".clone_into(&mut reason);
        }
        let mut earlier_jobs: Vec<GroupId> = stored.earlier.iter().filter_map(|it| it.job_of(&step.name)).collect();
        earlier_jobs.dedup();
        let input = |StepInput { step, path, pattern }| StepInputInfo { step, path, pattern };
        infos.push(StepInfo {
            name: step.name.clone(),
            depth: step.depth,
            needs: step.needs.clone(),
            when: step.when.into(),
            inputs: step.inputs.iter().cloned().map(input).collect(),
            condition: step.condition.clone(),
            state,
            reason,
            job,
            is_continued: false,
            sweep: groups.first().filter(|_| step.is_sweep).map(GroupId::to_string),
            is_reused: step.job.is_some_and(|job| earlier_jobs.contains(&job)),
            earlier_jobs: earlier_jobs.iter().filter(|job| Some(**job) != step.job).map(GroupId::to_string).collect(),
        });
    }
    Ok(infos)
}

/// Takes out the rounds that a sweep got after a later step had started with its best trial. Returns whether there are any.
fn drop_unused_rounds(
    node: &NodeHandle,
    round: &Round,
    step: &Step,
    groups: &mut Vec<GroupId>,
) -> Result<bool, NodeError> {
    let (count, mut used_unix_ms) = (groups.len(), u64::MAX);
    for job in round.steps.iter().filter(|later| count > 1 && later.needs.contains(&step.name)).filter_map(|it| it.job)
    {
        let first = node.jobs().jobs_of(job, None, 1)?.pop();
        let starts = first.iter().flat_map(|(_, job)| job.attempts.values().filter_map(|it| it.began_unix_ms()));
        used_unix_ms = starts.filter(|&start| start > 0).fold(used_unix_ms, u64::min);
    }
    while let [_, .., last] = groups[..]
        && node.group(last)?.and_then(|it| it.submitted).is_some_and(|it| it.hlc.unix_ms > used_unix_ms)
    {
        groups.pop();
    }
    Ok(groups.len() < count)
}

/// The row of a job, and the job because of which it could not start.
fn read_job(node: &NodeHandle, id: GroupId, names: &Names) -> Result<(Option<JobLine>, Option<GroupId>), NodeError> {
    let group = node.group(id)?.unwrap_or_default();
    // All jobs of an array have the same dependencies, so the first one is enough.
    let first = node.jobs().jobs_of(id, None, 1)?.pop().map(|(_, job)| job);
    let blocker = match first.as_ref().and_then(|job| job.outcome.as_ref()).map(|outcome| &outcome.ending) {
        Some(Ending::NotStarted(StartFailure::Dependency(on))) => Some(on.group),
        _ => None,
    };
    let is_array = group.submitted.as_ref().is_some_and(|submitted| !submitted.spec.array.is_empty());
    Ok((job_line(JobId::only(id), &group, first.as_ref().filter(|_| !is_array), 0, names), blocker))
}

/// The state of a step with its reason. `earlier` contains its needs.
fn state(step: &Step, job: Option<&JobLine>, blocker: Option<&Step>, earlier: &[StepInfo]) -> (StepStatus, String) {
    let needs: Vec<&StepInfo> = earlier.iter().filter(|other| step.needs.contains(&other.name)).collect();
    let is_false = || format!("the condition is not met: {}", step.condition);
    let because = |name: &str| {
        let state = needs.iter().find(|need| need.name == name).map_or(StepStatus::Skipped, |need| need.state);
        match state {
            StepStatus::Completed if Condition::parse(&step.condition).is_ok_and(|it| it.step().is_some()) => {
                is_false()
            }
            StepStatus::Completed | StepStatus::Failed => format!("{name} has {}", state.as_str()),
            _ => format!("{name} was {}", state.as_str()),
        }
    };
    let Some(job) = job else {
        let skipped = needs.iter().find(|need| need.state == StepStatus::Skipped);
        return match (step.job, skipped) {
            (Some(_), _) => (StepStatus::Missing, "its job was not submitted".to_owned()),
            (None, Some(need)) => (StepStatus::Skipped, because(&need.name)),
            (None, None) => (StepStatus::Skipped, is_false()),
        };
    };
    let has_recovered = step.condition.is_empty()
        && needs.iter().any(|need| need.sweep.is_some())
        && gate_now(step, &needs) == Gate::Open;
    match (job.state, blocker) {
        (_, Some(blocker)) if has_recovered => {
            (StepStatus::Stopped, format!("{} was resumed later; retry the pipeline", blocker.name))
        }
        (JobStatus::Failed | JobStatus::Skipped, Some(blocker)) => (StepStatus::Skipped, because(&blocker.name)),
        (JobStatus::Skipped, None) => (StepStatus::Skipped, String::new()),
        (JobStatus::Failed, None) => {
            let failed = job.array.map(|counts| format!("{} of {} jobs have failed", counts.failed, counts.total));
            (StepStatus::Failed, failed.or_else(|| job.failure()).unwrap_or_default())
        }
        (JobStatus::Queued, _) if gate_now(step, &needs) != Gate::Open => {
            let open = needs.iter().filter(|need| need.state.is_active() || need.state == StepStatus::Missing);
            let open: Vec<&str> = open.map(|need| need.name.as_str()).collect();
            (
                StepStatus::Waiting,
                if open.is_empty() { String::new() } else { format!("waits for {}", open.join(", ")) },
            )
        }
        (JobStatus::Queued, _) => (StepStatus::Queued, String::new()),
        (JobStatus::Preparing | JobStatus::Running, _) => (StepStatus::Running, String::new()),
        (JobStatus::Completed, _) => (
            StepStatus::Completed,
            job.reused_from.as_ref().and(job.ending.clone()).map(|it| it.text).unwrap_or_default(),
        ),
        (JobStatus::Stopped, _) => (StepStatus::Stopped, String::new()),
    }
}

fn gate_now(step: &Step, needs: &[&StepInfo]) -> Gate {
    let status = |need: &&StepInfo| {
        let has_failed = matches!(need.state, StepStatus::Failed | StepStatus::Stopped | StepStatus::Skipped);
        let (succeeded, failed) = (u64::from(need.state == StepStatus::Completed), u64::from(has_failed));
        let dependency = Dependency { on: JobId::only(GroupId([0; 16])), trigger: step.when };
        (dependency, DependencyStatus { total: 1, succeeded, failed })
    };
    gate(&needs.iter().map(status).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_steps_do_not_fail_a_pipeline_and_missing_ones_are_noticed() {
        use StepStatus::{Completed, Failed, Missing, Skipped, Stopped, Waiting};
        for (states, expected) in [
            ([Completed, Skipped], PipelineStatus::Completed),
            ([Failed, Waiting], PipelineStatus::Running),
            ([Failed, Stopped], PipelineStatus::Failed),
            ([Stopped, Skipped], PipelineStatus::Stopped),
            ([Completed, Missing], PipelineStatus::Incomplete),
        ] {
            assert_eq!(status(&states, false), expected, "{states:?}");
        }
        assert_eq!(status(&[Completed, Missing], true), PipelineStatus::Running);
    }
}

//! Prepares a step of a pipeline: checks its condition, and links the outputs of earlier steps into its directory.

use std::time::{Duration, Instant};

use proto::core_io::Run;
use proto::event::Event;
use proto::fields::{SKIP_REASON, TaggedFields};
use proto::job::StartFailure;
use proto::pipeline::{Condition, INPUT_JOBS_MAX, Plan, StepInput};
use proto::record::{GroupRecord, JobRecord};
use proto::version::Input;
use proto::{ContentId, GroupId, JobId, Manifest, Member, codec};

use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::results::collect;

/// Maximum time to wait for the records of earlier steps. The offer of a job can arrive before them.
const RECORDS_WAIT: Duration = Duration::from_secs(5);
const RECORDS_CHECK_EVERY: Duration = Duration::from_millis(50);
/// Gives the job back to its coordinator, which offers it again later.
const NOT_YET: StartFailure = StartFailure::BundleMissing(ContentId([0; 32]));

/// Returns the outputs of earlier steps that this one gets. Fails if the step must be skipped.
pub(super) async fn begin(jobs: &Jobs, run: &Run) -> Result<Vec<Input>, StartFailure> {
    let (plan, mut inputs) = (Plan::of(&run.spec), Vec::new());
    check(jobs, run, &plan).await?;
    for (group, input) in &plan.inputs {
        for (member, outputs) in outputs_of(jobs, *group).map_err(|_| NOT_YET)? {
            inputs.push(linked(jobs, input, member, outputs)?);
        }
    }
    Ok(inputs)
}

/// Waits until the earlier steps are known here, and tests the condition.
async fn check(jobs: &Jobs, run: &Run, plan: &Plan) -> Result<(), StartFailure> {
    let has_ended = |job| jobs.group(job).ok().flatten().is_some_and(|group| group.is_finished());
    if !plan.jobs().all(has_ended) {
        jobs.replication.catch_up().await.map_err(|_| NOT_YET)?;
    }
    let deadline = Instant::now() + RECORDS_WAIT;
    while plan.follows_all && !plan.jobs().all(has_ended) {
        if Instant::now() >= deadline {
            return Err(NOT_YET);
        }
        tokio::time::sleep(RECORDS_CHECK_EVERY).await;
    }
    for group in plan.inputs.iter().map(|(group, _)| *group).chain(plan.condition.iter().map(|(group, _)| *group)) {
        if is_erased(jobs, group).map_err(|_| NOT_YET)? {
            let why = format!("it needs the results of job {group}, which was deleted; use fnode pipeline retry");
            return Err(StartFailure::System(why));
        }
    }
    let Some((group, text)) = plan.condition.clone() else { return Ok(()) };
    let Ok(Condition::Metric { step, metric, comparison }) = Condition::parse(&text) else {
        return Err(StartFailure::System(format!("this node cannot read the condition {text}")));
    };
    let job = jobs.job(JobId::only(group)).map_err(|_| NOT_YET)?.unwrap_or_default();
    let Some(value) = job.counted().and_then(|(_, attempt)| attempt.tracked.as_ref()?.summary.metrics.get(&metric))
    else {
        return Err(StartFailure::System(format!("step {step} has not logged the metric {metric:?} of the condition")));
    };
    let (holds, value) = comparison.test(&value.last);
    if holds {
        return Ok(());
    }
    let reason = format!("it needs {text}, but the metric is {value}");
    collect::note_in_log(jobs, run, &format!("the step is skipped: {reason}"));
    let event = Event::JobFields { job: run.attempt.job, fields: TaggedFields::of(&SKIP_REASON, &reason) };
    jobs.context.event_loop.write(event).await.map_err(|_| NOT_YET)?;
    Err(StartFailure::Dependency(JobId::only(group)))
}

/// Whether a job of the group has run, and its results were erased. It would look like a job without outputs.
fn is_erased(jobs: &Jobs, group: GroupId) -> Result<bool, NodeError> {
    let is_deleted = jobs.group(group)?.is_some_and(|record| record.marks.deleted);
    let has_run = |job: &JobRecord| job.outcome.as_ref().is_some_and(|outcome| outcome.attempt.is_some());
    let is_erased = |job: &JobRecord| (is_deleted || job.marks.deleted) && has_run(job) && job.attempts.is_empty();
    Ok(jobs.jobs_of(group, None, INPUT_JOBS_MAX)?.iter().any(|(_, job)| is_erased(job)))
}

/// A job without outputs gives an empty directory, and each job of an array has its own.
fn linked(jobs: &Jobs, input: &StepInput, member: Member, outputs: Option<ContentId>) -> Result<Input, StartFailure> {
    let empty = || jobs.context.blobs.put_bytes(&codec::encode(&Manifest::default()));
    let manifest = outputs.map_or_else(empty, Ok).map_err(|error| match error.is_disk_full() {
        true => StartFailure::DiskFull,
        false => StartFailure::System(error.to_string()),
    })?;
    let mut linked = input.with_files(manifest);
    if let Member::Index(index) = member {
        linked.path = format!("{}/{index}", linked.path);
    }
    Ok(linked)
}

/// The jobs of a group that have ended, each with the manifest of its outputs.
fn outputs_of(jobs: &Jobs, group: GroupId) -> Result<Vec<(Member, Option<ContentId>)>, NodeError> {
    let outputs = |job: &JobRecord| Some(job.counted()?.1.finished.as_ref()?.outputs?.manifest);
    let records = jobs.jobs_of(group, None, INPUT_JOBS_MAX)?;
    Ok(records.iter().filter(|(_, job)| job.outcome.is_some()).map(|(member, job)| (*member, outputs(job))).collect())
}

/// The outputs of earlier steps that a group still needs.
pub(crate) fn needed_outputs(jobs: &Jobs, group: &GroupRecord) -> Result<Vec<ContentId>, NodeError> {
    let mut needed = Vec::new();
    let submitted = group.submitted.iter().filter(|_| !group.is_finished());
    for (earlier, _) in submitted.flat_map(|submitted| Plan::of(&submitted.spec).inputs) {
        needed.extend(outputs_of(jobs, earlier)?.into_iter().filter_map(|(_, outputs)| outputs));
    }
    Ok(needed)
}

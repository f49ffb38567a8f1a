//! `--each-checkpoint`. This file checks a submission and opens evaluations, and `controllers/evaluations.rs` follows
//! the open ones. `proto::experiment::evaluation` has the rules.

use api::error::ErrorBody;
use daemon::{NodeError, NodeHandle};
use proto::experiment::evaluation::{OPEN, is_last, series_event, series_of};
use proto::history::event::Event;
use proto::model::job::{Dependency, Trigger};
use proto::{GroupId, GroupSpec, JobId, JobRole, Member};

use crate::error::ApiError;
use crate::lookup::{job_id, job_records};

/// Makes `spec` the last evaluation of the job that `training` names.
pub(crate) async fn add_training(node: &NodeHandle, spec: &mut GroupSpec, training: &str) -> Result<(), ApiError> {
    let refuse = |message: String, hint: &str| Err(ErrorBody::bad_input(message, hint).into());
    let id = job_id(node, training).await?;
    let Some(theirs) = job_records(node, id).await?.0.submitted.map(|submitted| submitted.spec) else {
        return refuse(format!("job {id} is not known on this node yet"), "try again in a moment");
    };
    let is_training = matches!(theirs.role, JobRole::Plain | JobRole::Step { .. }) && theirs.external_process.is_none();
    if id.member != Member::Only || !theirs.array.is_empty() || !is_training {
        return refuse(format!("{training} is no single submitted job"), "give --each-checkpoint one training");
    }
    if (&theirs.user, &theirs.project) != (&spec.user, &spec.project) {
        let message = format!("the scores would join a job of {} in project {}", theirs.user, theirs.project);
        return refuse(message, "evaluate a training of your own, in its project");
    }
    if !spec.array.is_empty() || spec.options.nodes.is_some() || spec.options.checkpoint.is_some() {
        let message = "an evaluation is one job on one node, and saves no checkpoint".to_owned();
        return refuse(message, "leave out --array, --nodes and --checkpoint");
    }
    follow(spec, id);
    Ok(())
}

fn follow(spec: &mut GroupSpec, training: JobId) {
    let earlier = spec.options.each_checkpoint;
    spec.after.retain(|dependency| dependency.on != training && Some(dependency.on) != earlier);
    spec.after.push(Dependency { on: training, trigger: Trigger::AllDone });
    spec.edit_options(|options| options.each_checkpoint = Some(training));
}

/// The events that tell the controllers and the training of the evaluation `id`. They must be written before its job, so
/// that a crash in between loses no scores.
pub(crate) fn opening(id: GroupId, spec: &GroupSpec) -> Vec<Event> {
    let Some(training) = spec.options.each_checkpoint else { return Vec::new() };
    [OPEN.put(id, &true)].into_iter().chain(is_last(spec).then(|| series_event(training, id))).collect()
}

/// The events after which the scores of these jobs are read anew, because they were deleted, retracted or restored.
pub(crate) fn reopening(node: &NodeHandle, jobs: impl IntoIterator<Item = JobId>) -> Result<Vec<Event>, NodeError> {
    let mut events = Vec::new();
    for job in jobs {
        let submitted = node.group(job.group)?.and_then(|group| group.submitted);
        events.extend(submitted.and_then(|it| it.spec.options.each_checkpoint).map(|_| OPEN.put(job.group, &true)));
    }
    Ok(events)
}

/// The last evaluations for the job `later`, which resumes `earlier`. A series that was stopped does not go on.
pub(crate) fn continued(node: &NodeHandle, earlier: JobId, later: JobId) -> Result<Vec<GroupSpec>, NodeError> {
    let mut specs = Vec::new();
    let (Some(training), Some(resumed)) = (node.group(earlier.group)?, node.group(later.group)?) else {
        return Ok(specs);
    };
    let owner = resumed.submitted.as_ref().map(|it| (&it.spec.user, &it.spec.project));
    for id in training.marks.evaluators() {
        let Some(group) = node.group(id)?.filter(|group| group.stop.is_none() && !group.marks.deleted) else {
            continue;
        };
        let Some(submitted) = group.submitted.filter(|it| owner == Some((&it.spec.user, &it.spec.project))) else {
            continue;
        };
        let (mut spec, series) = (GroupSpec::clone(&submitted.spec), series_of(id, &submitted.spec));
        follow(&mut spec, later);
        spec.edit_options(|options| options.evaluation_series = Some(series));
        specs.push(spec);
    }
    Ok(specs)
}

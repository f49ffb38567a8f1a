//! Connects a new job with the earlier ones whose outputs or checkpoints it gets.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::error::ErrorBody;
use api::job::JobStatus;
use api::job::origin::WritersRequest;
use api::submit::{Choices, SubmitRequest};
use daemon::{NodeError, NodeHandle};
use local::saves::{self, FetchedResults, JobProgram};
use proto::model::job::{Dependency, Trigger};
use proto::pipeline::{INPUT_JOBS_MAX, StepInput};
use proto::sweep::Definition;
use proto::sweep::history::TrialSource as _;
use proto::{GroupId, GroupSpec, JobId, Manifest, Member};

use crate::auth::blocking::blocking;
use crate::describe::{self, Names};
use crate::error::ApiError;
use crate::lookup::names::of_colleague;
use crate::lookup::parts::rounds;
use crate::lookup::{has_ended, job_id, job_records};
use crate::scope;
use crate::writers::WriterIndex;

/// Adds the values of `--input`. Each must succeed, unless the job waits for it with another trigger. Values that the
/// `earlier` job had mean what they meant for it, unless their job has failed and was repeated.
pub(super) async fn add_inputs(
    node: &NodeHandle,
    spec: &mut GroupSpec,
    texts: &[String],
    earlier: Option<&GroupSpec>,
) -> Result<(), ApiError> {
    let kept = earlier.map(|earlier| SubmitRequest::of_spec(earlier).job_inputs).unwrap_or_default();
    for text in texts {
        let input = StepInput::parse(text).map_err(|why| ErrorBody::bad_input(why, ""))?;
        let mut named = job_id(node, &input.step).await?;
        if kept.contains(text) {
            named = repetition(node, named).await.unwrap_or(named);
        }
        let on = rounds(node, named)?.pop().filter(|_| !kept.contains(text)).map_or(named, |(last, _)| last);
        let (group, job) = job_records(node, on).await?;
        group.submitted.iter().try_for_each(|it| check_source(&input, &it.spec, on.member))?;
        if let Some(theirs) = group.submitted.as_ref().map(|it| &it.spec).filter(|_| !kept.contains(text)) {
            if theirs.user != spec.user && theirs.name == input.step {
                return Err(of_colleague(&input.step, &theirs.user, named));
            }
            scope::check_flow(node, &format!("job {on}"), &theirs.project, &spec.project)?;
        }
        if let Some(theirs) = group.submitted.as_ref().filter(|_| on.member == Member::Only)
            && let Some(array) = check_repaired(node, &input, &theirs.spec).await?
        {
            accept_failed(spec, earlier, &input, [named, JobId::only(array)])?;
        }
        if !has_ended(on, &group, job.as_ref()) {
            if spec.after.iter().all(|it| it.on != named) {
                spec.after.push(Dependency { on, trigger: Trigger::AllSucceeded });
            }
        } else if outcome(node, on).await.is_some_and(|(_, has_failed)| has_failed) {
            accept_failed(spec, earlier, &input, [named, on])?;
        }
        spec.edit_options(|options| options.job_inputs.get_or_insert_default().push((on, input)));
    }
    if texts.is_empty() { Ok(()) } else { crate::versions::check_inputs(node, spec).await }
}

/// Refuses an input whose job has failed, unless its user has said that any end will do. `jobs` are that which was named
/// and its last round. A rerun keeps what the user has said.
fn accept_failed(
    spec: &mut GroupSpec,
    earlier: Option<&GroupSpec>,
    input: &StepInput,
    jobs: [JobId; 2],
) -> Result<(), ErrorBody> {
    let tolerates =
        |it: &&Dependency| it.trigger != Trigger::AllSucceeded && jobs.iter().any(|job| job.group == it.on.group);
    if spec.after.iter().any(|it| tolerates(&it)) {
        return Ok(());
    }
    if let Some(dependency) = earlier.and_then(|earlier| earlier.after.iter().find(tolerates)) {
        spec.after.push(Dependency { on: dependency.on, trigger: Trigger::AllDone });
        return Ok(());
    }
    let step = &input.step;
    Err(ErrorBody::bad_input(
        format!("the input {step} has not completed"),
        format!("repeat that job first, or take the files that it has left with --after {step}:all_done"),
    ))
}

/// A rerun of some jobs of an array stands for the whole array. Checks that the rest of it can be an input, too. Returns
/// an array with a job that has neither completed nor been repeated.
async fn check_repaired(node: &NodeHandle, input: &StepInput, repair: &GroupSpec) -> Result<Option<GroupId>, ApiError> {
    let (mut repeated, mut incomplete) = (vec![repair.clone()], None);
    let mut repaired = Choices::of(&repair.env).repaired_array();
    while let Some(array) = repaired {
        let Some(whole) = job_records(node, JobId::only(array)).await?.0.submitted.map(|it| it.spec) else { break };
        if (&whole.user, &whole.project) != (&repair.user, &repair.project) {
            let message = format!(
                "the input {} repeats only some jobs of {array}, which is of another user or project",
                input.step
            );
            return Err(ErrorBody::bad_input(message, "name the single jobs, as in ID/3").into());
        }
        check_source(input, &whole, Member::Only)?;
        let (source, later) = (node.sweeps().stored(), repeated.clone());
        let count = move || {
            let mut usable = 0;
            source.visit_jobs(array, &mut |member, job| {
                usable +=
                    u64::from(job.state() == proto::JobState::Completed || later.iter().any(|it| it.contains(member)));
            })?;
            Ok::<_, NodeError>(usable)
        };
        if blocking(count).await? < whole.len() {
            incomplete = incomplete.or(Some(array));
        }
        repaired = Choices::of(&whole.env).repaired_array();
        repeated.push(GroupSpec::clone(&whole));
    }
    Ok(incomplete)
}

/// The specification of a job, and whether it has ended without success.
async fn outcome(node: &NodeHandle, id: JobId) -> Option<(Arc<GroupSpec>, bool)> {
    let (group, job) = job_records(node, id).await.ok()?;
    let state = describe::job_line(id, &group, job.as_ref(), 0, &Names::default())?.state;
    Some((group.submitted?.spec, state.is_final() && state != JobStatus::Completed))
}

/// The later job that repeats all of a `failed` one, and has not failed itself.
async fn repetition(node: &NodeHandle, failed: JobId) -> Option<JobId> {
    let (old, _) = outcome(node, failed).await.filter(|it| it.1 && !proto::sweep::is_sweep(&it.0))?;
    let id = JobId { member: failed.member, ..job_id(node, &old.name).await.ok()? };
    let (new, _) = outcome(node, id).await.filter(|it| !it.1)?;
    let is_same = (&old.user, &old.project, &old.command, &old.params_json)
        == (&new.user, &new.project, &new.command, &new.params_json);
    let covers_all = old.array == new.array || new.contains(id.member) || repairs(node, &new, failed.group).await;
    (is_same && id.group > failed.group && covers_all).then_some(id)
}

/// Whether `spec` repeats some jobs of `array`, or of one of its repairs.
async fn repairs(node: &NodeHandle, spec: &GroupSpec, array: GroupId) -> bool {
    let mut repaired = Choices::of(&spec.env).repaired_array();
    while let Some(earlier) = repaired.filter(|&earlier| earlier != array) {
        let whole = outcome(node, JobId::only(earlier)).await;
        repaired = whole.and_then(|(whole, _)| Choices::of(&whole.env).repaired_array());
    }
    repaired.is_some()
}

/// The newest repair of `array` that its name means, or else the array. A further repair builds on it, so that the
/// reruns of `seeds/2` and of `seeds/3` both count.
pub(crate) async fn last_repair(node: &NodeHandle, array: GroupId, spec: &GroupSpec) -> GroupId {
    if !spec.name.is_empty()
        && let Ok(newest) = job_id(node, &spec.name).await
        && let Some((later, _)) = outcome(node, newest).await
        && (&later.user, &later.project) == (&spec.user, &spec.project)
        && repairs(node, &later, array).await
    {
        return newest.group;
    }
    array
}

/// Adds to `fetched` what [`local::saves`] needs to know about the jobs that have written the `files` of `job`.
pub(crate) async fn complete_origins(
    node: &NodeHandle,
    index: &WriterIndex,
    job: &SubmitRequest,
    files: &Manifest,
    fetched: &mut FetchedResults,
) -> Result<(), ApiError> {
    add_programs(node, fetched).await;
    let unknown = saves::of_unknown_origin(job, files, fetched);
    if !unknown.is_empty() {
        fetched.files.extend(index.originals(WritersRequest { files: unknown, project: String::new() }).await?);
        add_programs(node, fetched).await;
    }
    Ok(())
}

async fn add_programs(node: &NodeHandle, fetched: &mut FetchedResults) {
    for origin in BTreeSet::from_iter(fetched.files.values()) {
        // The job may have been deleted, or belong to another cluster.
        if let Ok(id) = job_id(node, origin).await
            && let Some((spec, _)) = outcome(node, id).await
        {
            fetched.programs.insert(origin.clone(), JobProgram::of(&spec.command, spec.options.chdir.as_deref()));
        }
    }
}

/// Refuses to let `spec` continue a job if `--resume-args` could make it continue another run among its files.
pub(crate) async fn check_resume_args(
    node: &NodeHandle,
    index: &WriterIndex,
    spec: &GroupSpec,
) -> Result<(), ApiError> {
    let job = SubmitRequest::of_spec(spec);
    let Some(bundle) = spec.bundle.filter(|_| saves::concerns(&job, false)) else { return Ok(()) };
    let (files, mut fetched) = (node.replication().fetch_manifest(bundle.manifest).await?, FetchedResults::default());
    complete_origins(node, index, &job, &files, &mut fetched).await?;
    // New files have the results of the jobs that it continues.
    let mut continued = spec.options.resume.as_ref().map(|resume| resume.job);
    while let Some(id) = continued {
        fetched.programs.remove(&id.to_string());
        continued = outcome(node, id).await.and_then(|(earlier, _)| Some(earlier.options.resume.as_ref()?.job));
    }
    Ok(saves::check_resume_args(&job, &files, &fetched)?)
}

/// Checks that the outputs of a job can be an input.
pub(crate) fn check_source(input: &StepInput, spec: &GroupSpec, member: Member) -> Result<(), ErrorBody> {
    let (why, hint) = match Definition::of(spec).filter(|_| !input.has_all_trials()) {
        _ if !spec.keep_outputs => ("does not store its outputs".to_owned(), "run it without --no-outputs"),
        _ if member != Member::Only => return Ok(()),
        Some(sweep) if sweep.objective.is_none() => {
            ("has no best trial".to_owned(), "give the sweep an objective, or add /* for all trials")
        }
        None if spec.len() > INPUT_JOBS_MAX as u64 => {
            (format!("has more than {INPUT_JOBS_MAX} jobs"), "name single ones")
        }
        _ => return Ok(()),
    };
    Err(ErrorBody::bad_input(format!("the input {} {why}", input.step), hint))
}

/// Lets the jobs of `spec` continue those of the `earlier` groups, the newest first. If these have saved nothing, the
/// jobs stay as they are.
pub(crate) async fn continue_from(
    node: &NodeHandle,
    spec: &mut GroupSpec,
    earlier: Vec<GroupId>,
) -> Result<(), ApiError> {
    let (source, new) = (node.sweeps().stored(), spec.clone());
    let read = move || {
        let mut has_saved = false;
        for &group in &earlier {
            source.visit_jobs(group, &mut |member, job| {
                has_saved |=
                    new.contains(member) && (!job.checkpoints.is_empty() || job.state() == proto::JobState::Running);
            })?;
        }
        Ok::<_, NodeError>(has_saved.then_some(earlier))
    };
    let continues = blocking(read).await?;
    if let Some(&newest) = continues.iter().flatten().next()
        && let Some(earlier) = node.group(newest)?.and_then(|it| it.submitted)
    {
        check_continued(&earlier.spec, spec)
            .map_err(|it| ErrorBody::bad_input(it.message, "keep the earlier paths, or add --restart"))?;
    }
    spec.edit_options(|options| options.continues = continues);
    Ok(())
}

/// The checkpoint of one directory can be restored into another one. Other checkpoints fit only their own paths.
pub(crate) fn check_continued(earlier: &GroupSpec, new: &GroupSpec) -> Result<(), ErrorBody> {
    if earlier.options.checkpoint_paths.is_some() != new.options.checkpoint_paths.is_some() {
        let message = "the checkpoint of the earlier job does not fit the new paths of --checkpoint";
        return Err(ErrorBody::bad_input(message, "leave out --checkpoint; its other outputs are restored too"));
    }
    Ok(())
}

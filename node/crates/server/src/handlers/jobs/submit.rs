//! Handlers that submit a job, repeat one, or add a part to one. The checks are in `submission/`.

use std::ops::ControlFlow;

use daemon::NodeHandle;
use proto::Member;
use proto::model::job::{Checkpoint, IndexRanges};
use proto::model::job_options::JobOptions;

use super::members::each_member;
use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights::private::require_own_function;
use crate::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson};
use crate::lookup::{has_ended, job_id, job_records, view};
use crate::repeats;
use crate::submission::{self, accept, bundle_of, change, check_secrets};
use crate::trial_spec::{spec_of_trial, spec_to_repeat};
use crate::versions;
use crate::writers::WriterIndex;
use api::error::{ErrorBody, ErrorCode};
use api::part::PartRequest;
use api::submit::{Choices, RerunRequest, SubmitRequest, SubmitResponse};

/// Maximum number of the jobs of an array among which a rerun looks for an environment.
const SEARCHED_JOBS_MAX: usize = 1_000;

pub(crate) async fn submit(
    node: NodeHandle,
    caller: Caller,
    ValidJson(mut request): ValidJson<SubmitRequest>,
) -> ApiResult<SubmitResponse> {
    if let Some(response) = submission::repeated::submitted(&node, &request.id).await? {
        return Ok(axum::Json(response));
    }
    if let Some(id) = repeats::request_id().filter(|_| request.id.is_empty()) {
        request.id = id.to_string();
    }
    let is_dated_back = request.id.parse().is_ok_and(is_dated_back);
    let response = submission::submit(&node, &caller, &request).await?;
    if let Some(group) = response.id.parse().ok().filter(|_| is_dated_back)
        && let Err(error) = node.write(proto::history::newest::ordering(group)).await
    {
        tracing::warn!(%error, %group, "cannot move a job with an old id to the top of the lists");
    }
    Ok(response)
}

/// Whether the client has made the id with a clock that is behind, or before a long upload. The core cannot decide this,
/// because the node itself gives old times to the later groups of sweeps and pipelines.
fn is_dated_back(id: proto::GroupId) -> bool {
    proto::Hlc::at(daemon::unix_ms()).is_in_future(id.unix_ms())
}

/// Tells the workers of the rerun `spec` which Python and packages the job `id` had.
async fn note_first_run(
    node: &NodeHandle,
    id: proto::JobId,
    repeated: &proto::GroupSpec,
    spec: &mut proto::GroupSpec,
) -> Result<(), ApiError> {
    let info = if spec.environment.is_some() { first_run(node, id, repeated).await } else { None };
    let record = node.group(proto::cluster::environments::recording_group(id.group, repeated))?;
    let first = record.and_then(|record| record.first_environment());
    Choices::edit(&mut spec.env, |choices| {
        choices.first_run = info.map(|info| info.to_string()).or(choices.first_run.take());
        choices.first_environment = first.map(|first| (first.python, first.list));
    });
    Ok(())
}

/// The environment of the job that is repeated. An array has that of the first of its jobs that has one.
async fn first_run(node: &NodeHandle, id: proto::JobId, spec: &proto::GroupSpec) -> Option<proto::ContentId> {
    if id.member != proto::Member::Only || spec.array.is_empty() {
        return environment_of(node, id).await;
    }
    let jobs = node.clone();
    let group = id.group;
    let begun =
        crate::auth::blocking::blocking(move || jobs.jobs().jobs_of(group, None, SEARCHED_JOBS_MAX)).await.ok()?;
    for (member, _) in begun.into_iter().filter(|(_, record)| !record.attempts.is_empty()) {
        if let Some(found) = environment_of(node, proto::JobId { group, member }).await {
            return Some(found);
        }
    }
    None
}

/// The runtime information of the last attempt that had an environment.
async fn environment_of(node: &NodeHandle, id: proto::JobId) -> Option<proto::ContentId> {
    let job = job_records(node, id).await.ok()?.1?;
    let read = |content| serde_json::from_slice::<api::runtime_info::RuntimeInfo>(&node.inline(content).ok()??).ok();
    let mut all = job.rounds().filter_map(|(_, attempt)| attempt.finished.as_ref()?.runtime_info);
    all.rfind(|content| read(*content).is_some_and(|info| !info.environment.is_empty()))
}

pub(crate) async fn rerun(
    node: NodeHandle,
    writers: WriterIndex,
    caller: Caller,
    Path(id): Path<String>,
    OptionalJson(mut request): OptionalJson<RerunRequest>,
) -> ApiResult<SubmitResponse> {
    if let Some(response) = submission::repeated::submitted(&node, "").await? {
        return Ok(axum::Json(response));
    }
    node.membership().check_member()?;
    let id = job_id(&node, &id).await?;
    let (group, job) = job_records(&node, id).await?;
    let has_ended = has_ended(id, &group, job.as_ref());

    let (view, names) = view(&node).await?;
    let Some(submitted) = &group.submitted else {
        return Err(
            ErrorBody::not_found(format!("job {id} is not known on this node yet"), "try again in a moment").into()
        );
    };
    let mut spec = spec_to_repeat(&node, id, (&submitted.spec, &group), job.as_ref())?;
    check_kind(id, &spec)?;
    if request.failed {
        spec.array = failed_indices(&node, id, &submitted.spec).await?;
    }
    if request.failed || (id.member != Member::Only && !proto::sweep::is_sweep(&submitted.spec)) {
        let repaired = submission::earlier::last_repair(&node, id.group, &submitted.spec).await;
        Choices::edit(&mut spec.env, |it| it.repairs = Some(repaired.to_string()));
    }
    let found =
        if request.resume { Some(resume_of(&node, (id, has_ended), &submitted.spec, job).await?) } else { None };
    let (resume, takes_outputs) = found.unzip();
    Choices::edit(&mut spec.env, |it| it.files_unix_ms = it.files_unix_ms.or(spec.bundle.map(|_| id.group.unix_ms())));
    spec.edit_options(|options| options.resume = resume);
    let options = request.options()?;
    if options.has("array") && (request.failed || request.resume) {
        return Err(ErrorBody::bad_input("--failed and --resume choose the jobs", "leave out --array").into());
    }
    let inputs = spec.options.job_inputs.as_deref().unwrap_or_default();
    let waited = spec
        .after
        .iter()
        .any(|it| Some(it.on) != spec.options.each_checkpoint && inputs.iter().all(|(job, _)| *job != it.on))
        && !options.has("after");
    crate::params::keep_together(&submitted.spec, &spec, &mut request)?;
    let replaces = request.bundle.is_some().then(|| id.to_string());
    change(&node, &mut spec, RerunRequest { resume: false, failed: false, ..request }).await?;
    Choices::edit(&mut spec.env, |it| it.replaces = replaces);
    check_input(id, &spec)?;
    if takes_outputs == Some(true) {
        // Outputs are what a checkpoint of the whole directory has.
        spec.edit_options(JobOptions::save_everything);
    } else if spec.options.resume.is_some() {
        submission::earlier::check_continued(&submitted.spec, &spec)?;
    }
    submission::earlier::check_resume_args(&node, &writers, &spec).await?;
    // A rerun really runs, unless it is given --cache anew.
    let may_reuse = options.value("cache").is_some();
    spec.edit_options(|options| options.cache = options.cache.and(Some(may_reuse)));
    if !may_reuse {
        note_first_run(&node, id, &submitted.spec, &mut spec).await?;
    }
    versions::check_inputs(&node, &mut spec).await?;
    versions::check_repeatable(&node, &spec).await?;
    submission::work::adopt(&node, &caller, &mut spec).await?;
    spec.user = acting_user::of_request(&caller).await?;
    require_own_function(&spec, &submitted.spec.user)?;
    check_secrets(&node, &caller, &spec).await?;
    crate::params::warnings(&spec).into_iter().for_each(crate::preview::effect);
    crate::preview::end()?;
    let resumed = spec.options.resume.as_ref().map(|resume| resume.job);
    let mut response = accept(&node, repeats::request_id(), spec, &view, &names).await?;
    if let Some((earlier, later)) = resumed.zip(response.id.parse().ok()) {
        for mut evaluation in crate::evaluations::continued(&node, earlier, later)? {
            submission::work::adopt(&node, &caller, &mut evaluation).await?;
            drop(accept(&node, None, evaluation, &view, &names).await?);
        }
    }
    if waited && response.warning.is_empty() {
        "the new job does not wait for the dependencies of the old one (--after)".clone_into(&mut response.0.warning);
    }
    Ok(response)
}

/// The job of a run with a session would wait for a client that never comes.
fn check_input(id: proto::JobId, spec: &proto::GroupSpec) -> Result<(), ErrorBody> {
    let Some(command) = api::job::session::command_of_run(spec) else { return Ok(()) };
    let command = proto::text::shell::join(command);
    let hint = format!("use fnode run -i or -it again, or run it without input: fnode job rerun {id} -- {command}");
    Err(ErrorBody::new(ErrorCode::Conflict, format!("job {id} got its input from its user"), hint))
}

/// Refuses the kinds of jobs that cannot be repeated.
fn check_kind(id: proto::JobId, spec: &proto::GroupSpec) -> Result<(), ApiError> {
    if proto::sweep::is_sweep(spec) {
        let hint =
            "repeat its failed trials with fnode sweep resume --failed, or start it again with fnode sweep start";
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("job {id} is a sweep"), hint).into());
    }
    if spec.external_process.is_some() {
        let message = format!("job {id} was a script that fnode did not start, so the cluster cannot start it again");
        let hint = "start the script again, or submit its directory with: fnode submit";
        return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
    }
    Ok(())
}

/// The indices of the jobs of an array that have failed so far.
async fn failed_indices(node: &NodeHandle, id: proto::JobId, spec: &proto::GroupSpec) -> Result<IndexRanges, ApiError> {
    if spec.contains(id.member) {
        return Err(ErrorBody::bad_input(format!("job {id} is not an array"), "leave out --failed").into());
    }
    let (node, (group, _)) = (node.clone(), job_records(node, id).await?);
    let read = move || {
        let mut failed = IndexRanges::default();
        each_member(&node, id.group, &group, None, |member, job| {
            if let (Member::Index(index), Some(job)) = (member, job)
                && job.state() == proto::JobState::Failed
                && !job.marks.deleted
            {
                failed.insert(index);
            }
            Ok::<_, daemon::NodeError>(ControlFlow::Continue(()))
        })?;
        Ok::<_, daemon::NodeError>(failed)
    };
    let failed = blocking(read).await?;
    if failed.is_empty() {
        let (message, hint) = (format!("no job of array {id} has failed"), "leave out --failed to repeat all its jobs");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
    }
    Ok(failed)
}

/// The checkpoints from which a new job continues the job `id`, and whether its outputs stand in for them.
async fn resume_of(
    node: &NodeHandle,
    (id, has_ended): (proto::JobId, bool),
    spec: &proto::GroupSpec,
    record: Option<proto::history::record::JobRecord>,
) -> Result<(proto::model::job_options::Resume, bool), ErrorBody> {
    let refuse = |what: &str, hint: String| ErrorBody::new(ErrorCode::Conflict, format!("job {id} {what}"), hint);
    if !spec.contains(id.member) {
        return Err(refuse(
            "is an array, and each of its jobs has its own checkpoints",
            format!("name one, as in {id}/1"),
        ));
    }
    if !has_ended {
        return Err(refuse("has not ended", format!("stop it first: fnode stop {id}")));
    }
    let (mut id, mut record) = (id, record.unwrap_or_default());
    if let Some((origin, _)) = proto::reuse::origin(&record)
        && let Ok((_, Some(theirs))) = job_records(node, origin).await
    {
        (id, record) = (origin, theirs);
    }
    if !record.smaller_bundles().is_empty() {
        return Err(refuse("has lost outputs that a user has deleted", "leave out --resume".to_owned()));
    }
    let mut checkpoints = rules::checkpoint::known(spec, &record);
    if record.state() == proto::JobState::Completed {
        checkpoints.truncate(1);
    }
    let takes_outputs = checkpoints.is_empty();
    if takes_outputs {
        let mut ends = record.valid_rounds().rev().filter_map(|(_, attempt)| attempt.finished.as_deref());
        let outputs = ends.find_map(|end| {
            Some(Checkpoint {
                bundle: end.intact_outputs().filter(|it| it.files > 0)?,
                saved_unix_ms: end.ended_unix_ms,
            })
        });
        checkpoints
            .push(outputs.ok_or_else(|| refuse("has no checkpoint and no outputs", "leave out --resume".to_owned()))?);
    }
    for checkpoint in &checkpoints {
        if node.replication().fetch_manifest(checkpoint.bundle.manifest).await.is_ok() {
            return Ok((proto::model::job_options::Resume { job: id, checkpoints }, takes_outputs));
        }
    }
    let hint = "try again when more nodes are up (fnode status), unless fnode gc has removed it".to_owned();
    Err(refuse("has its checkpoint on no node that can be reached", hint))
}

/// A running job submits a part of itself. Its bundle is used again, so no files are sent.
pub(crate) async fn part(
    node: NodeHandle,
    caller: Caller,
    Path(id): Path<String>,
    ValidJson(request): ValidJson<PartRequest>,
) -> ApiResult<SubmitResponse> {
    if let Some(response) = submission::repeated::submitted(&node, "").await? {
        return Ok(axum::Json(response));
    }
    node.membership().check_member()?;
    let id = job_id(&node, &id).await?;
    let (group, job) = job_records(&node, id).await?;
    let Some(submitted) = &group.submitted else {
        return Err(
            ErrorBody::not_found(format!("job {id} is not known on this node yet"), "try again in a moment").into()
        );
    };
    if has_ended(id, &group, job.as_ref()) {
        let message = format!("job {id} has ended, so it cannot have more parts");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "submit a separate job with: fnode submit").into());
    }
    if submitted.spec.external_process.is_some() {
        let message = format!("job {id} is a script that fnode did not start, so it has no directory for other jobs");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "submit its directory with: fnode submit").into());
    }
    let near = node.cache().near(request.reads()?).await?;
    let mut spec = request.to_spec(id, &spec_of_trial(&node, id, &submitted.spec)?, near)?;
    submission::work::adopt(&node, &caller, &mut spec).await?;
    require_own_function(&spec, &submitted.spec.user)?;
    if let Some(bundle) = spec.bundle {
        bundle_of(&node, &bundle.manifest.to_string()).await?;
    }
    let (view, names) = view(&node).await?;
    accept(&node, repeats::request_id(), spec, &view, &names).await
}

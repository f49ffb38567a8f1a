//! Handlers that stop, delete and mark jobs.

use std::collections::BTreeSet;

use super::corrections::CorrectedJob;
use super::dropping::DropPlan;
use crate::auth::blocking::blocking;
use crate::describe::cached_run::NAME_TAG;
use crate::describe::{self, Names};
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::experiments::ExperimentReader;
use crate::lookup::parts::{later_rounds, rounds};
use crate::lookup::{has_ended, job_id, job_records};
use crate::mlflow::check_unregistered;
use crate::preview;
use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::job::{JobLine, MarkRequest, StopQuery};
use api::submit::{check_label, check_text};
use daemon::jobs::clients::client_runs;
use daemon::jobs::clients::receive::Addition;
use daemon::{NodeHandle, unix_ms};
use proto::history::event::{Event, Mark};
use proto::history::record::GroupRecord;
use proto::model::fields::{EXPIRED, INTERRUPTED, TaggedFields};
use proto::{JobId, JobRole, Member};
use rules::storage::output_replication::JobArtifacts;
use store::{GroupFilter, Parts};

/// Maximum size of a note or of the value of a tag, in bytes.
const NOTE_MAX: usize = 4_096;
/// Maximum number of tags of a job.
const TAGS_MAX: usize = 64;

pub(crate) async fn stop_or_interrupt(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<StopQuery>,
) -> ApiResult<Done> {
    if query.interrupt && node.can_record() {
        let (job, fields) = (job_id(&node, &id).await?, TaggedFields::of(&INTERRUPTED, &true));
        node.write_all(vec![Event::JobFields { job, fields }]).await?;
    }
    stop(node, Path(id)).await
}

pub(crate) async fn stop(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    let id = job_id(&node, &id).await?;
    let (group, job) = job_records(&node, id).await?;
    let (later, has_ended) = (later_rounds(&node, id)?, has_ended(id, &group, job.as_ref()));
    if has_ended && later.is_empty() {
        let line = describe::job_line(id, &group, job.as_ref(), 0, &Names::default()).unwrap_or_default();
        let message = format!("job {id} has already ended: {}", line.state.as_str());
        return Err(ErrorBody::new(ErrorCode::Conflict, message, format!("see fnode job show {id}")).into());
    }
    if job.as_ref().is_some_and(client_runs::is_client_run) {
        node.jobs().add_to_job(id, Addition::End(proto::model::job::Ending::Stopped, unix_ms())).await?;
        return Ok(done("stop", To::Job(id), format!("run {id} is marked as stopped; its program may still run")));
    }
    // A later round would start as soon as the one before it has ended, so it is stopped first.
    let jobs = later.into_iter().rev().chain((!has_ended).then_some(id));
    let events = jobs.map(|job| Event::StopRequested { job }).collect();
    if !node.can_record() {
        // The worker of this node acts on a request that waits for the disk.
        daemon::spawn::task(async move { node.write_all(events).await });
        let text =
            format!("job {id} will be stopped if it runs on this node; other nodes learn it when this disk has room");
        return Ok(done("stop", To::Job(id), text));
    }
    node.write_all(events).await?;
    Ok(done("stop", To::Job(id), format!("job {id} will be stopped")))
}

pub(crate) async fn delete(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    let id = job_id(&node, &id).await?;
    let (group, job) = job_records(&node, id).await?;
    if !has_ended(id, &group, job.as_ref()) {
        let message = format!("job {id} has not ended");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, format!("stop it first: fnode stop {id}")).into());
    }
    let handle = node.clone();
    let (jobs, events) = blocking(move || deletion(&handle, id)).await?;
    let mut copies = DropPlan::default();
    copies.add_unused_copies(&node, &jobs, node.cleanup().written_by(jobs.clone()).await?).await?;
    preview::end()?;
    node.write_all(events).await?;
    copies.write(&node).await?;
    let text = format!("job {id} was deleted; it is erased from all disks within an hour, or now with: fnode gc");
    Ok(done("delete", To::Job(id), text))
}

/// A job with its parts and those that it resumes, or a sweep with its rounds, and the events that delete them. Blocks.
fn deletion(node: &NodeHandle, id: JobId) -> Result<(Vec<JobId>, Vec<Event>), ApiError> {
    let mut whole = [id].into_iter().chain(crate::sweeps::deleted_with(node, id)?).chain(resumed_by(node, id)?);
    whole.try_for_each(|job| check_unregistered(node, job))?;
    let jobs = deleted_with(node, id)?;
    let marks = jobs.iter().rev().map(|&job| Event::Marked { job, mark: Mark::Deleted });
    let (versions, kept) = crate::versions::describe::keeping_makers(node, &jobs)?;
    let others = Vec::from_iter(jobs[1..].iter().map(ToString::to_string));
    preview::effect_on(&others, "other job", ["goes with it", "go with it"]);
    let keeps = "the parameters and metrics, but not the code and the log";
    preview::effect_on(&versions, "version", [&format!("keeps {keeps}"), &format!("keep {keeps}")]);
    let events =
        kept.into_iter().chain(marks).chain(crate::evaluations::reopening(node, jobs.iter().copied())?).collect();
    Ok((jobs, events))
}

/// The earlier jobs of the experiment that `id` ends, as far as no other job continues them. Blocks.
fn resumed_by(node: &NodeHandle, id: JobId) -> Result<Vec<JobId>, ApiError> {
    let names = Names::default();
    let reader = ExperimentReader::new(node, &names);
    let earlier = reader.read(id)?.map(|whole| whole.earlier_jobs).unwrap_or_default();
    if earlier.is_empty() {
        return Ok(earlier);
    }
    let mut continued = BTreeSet::new();
    for found in node.all_groups(GroupFilter { hidden: true, ..GroupFilter::default() }) {
        let (group, record) = found?;
        let is_other = !record.marks.deleted && group != id.group && !earlier.contains(&JobId::only(group));
        continued.extend(record.resumed_job().filter(|_| is_other));
    }
    Ok(earlier.into_iter().rev().take_while(|job| !continued.contains(job) && !continued.contains(&id)).collect())
}

/// The job, and the rounds, parts, evaluations and earlier jobs that go with it. Blocks.
pub(crate) fn deleted_with(node: &NodeHandle, id: JobId) -> Result<Vec<JobId>, ApiError> {
    let mut jobs: Vec<JobId> =
        [id].into_iter().chain(crate::sweeps::deleted_with(node, id)?).chain(resumed_by(node, id)?).collect();
    let mut parts = Vec::new();
    for found in node.all_groups(GroupFilter { hidden: true, parts: Parts::Shown, ..GroupFilter::default() }) {
        let (part, record) = found?;
        let parent = record.submitted.as_ref().and_then(|it| it.spec.parent).filter(|_| record.is_finished());
        let options = record.submitted.as_ref().map(|it| &it.spec.options).filter(|_| record.is_finished());
        let evaluated = options.into_iter().flat_map(|it| [it.each_checkpoint, it.evaluation_series.map(JobId::only)]);
        parts.extend(evaluated.chain([parent]).flatten().map(|parent| (JobId::only(part), parent)));
    }
    let mut parents: BTreeSet<JobId> = jobs.iter().copied().collect();
    while !parents.is_empty() {
        let is_deleted = |of: &JobId| parents.contains(of) || parents.contains(&JobId::only(of.group));
        parents = parts.extract_if(.., |(_, of)| is_deleted(of)).map(|(part, _)| part).collect();
        parts.retain(|(part, _)| !parents.contains(part));
        jobs.extend(&parents);
    }
    Ok(jobs)
}

pub(crate) async fn mark(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidJson(request): ValidJson<MarkRequest>,
) -> ApiResult<Done> {
    let id = job_id(&node, &id).await?;
    let (group, job) = job_records(&node, id).await?;
    let line = describe::job_line(id, &group, job.as_ref(), 0, &Names::default()).unwrap_or_default();
    let renaming = request.name.as_deref().map(|name| renaming(id, &group, name)).transpose()?.unwrap_or_default();
    let new_name = request.name.as_ref().map(|name| format!("named {name}"));
    let corrected = CorrectedJob { id, line: &line, group: &group, record: job.as_ref() };
    let (corrections, of_corrections) = corrected.events(&node, request.project.as_deref(), &request.params).await?;
    let marks = marks(request, &line)?;
    if marks.contains(&Mark::Archived(true))
        && !(has_ended(id, &group, job.as_ref()) && later_rounds(&node, id)?.is_empty())
    {
        // An archived job is in no list, so users would not notice that it still runs.
        let message = format!("job {id} has not ended, and archived jobs are hidden from lists");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, format!("stop it first: fnode stop {id}")).into());
    }
    let expired =
        job.as_ref().filter(|job| marks.contains(&Mark::Kept(true)) && matches!(job.fields.get(&EXPIRED), Ok(Some(_))));
    if let Some(files) = expired.and_then(|job| JobArtifacts::of(id, job))
        && node.replication().holders(&files.roots()).await?.is_empty()
    {
        let message = format!("the files of job {id} have expired, and no reachable node has them");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "a backup may have them: fnode restore --job").into());
    }
    let texts: Vec<String> = new_name.into_iter().chain(marks.iter().map(mark_text)).chain(of_corrections).collect();
    if preview::is_asked() {
        preview::effect(format!("the job is {}", texts.join(", ")));
    }
    preview::end()?;
    let marks = [renaming, marks].concat();
    if !corrections.is_empty() {
        node.write_all(corrections).await?;
    }
    for (job, _) in rounds(&node, id)?.into_iter().filter(|_| !marks.is_empty()) {
        node.write_all(marks.iter().map(|mark| Event::Marked { job, mark: mark.clone() }).collect()).await?;
    }
    Ok(done("mark", To::Job(id), format!("job {id} is {}", texts.join(", "))))
}

/// The marks that rename a job. One job of an array has no name of its own, so it only gets the tag that lists show.
fn renaming(id: JobId, group: &GroupRecord, name: &str) -> Result<Vec<Mark>, ErrorBody> {
    check_text("the name", name)?;
    if name.trim().is_empty() {
        return Err(ErrorBody::bad_input("the name is empty", "give a name"));
    }
    if let Some(JobRole::Replica { .. } | JobRole::Workspace(_) | JobRole::Step { .. }) =
        group.submitted.as_ref().map(|submitted| &submitted.spec.role)
    {
        let message = format!("job {id} has the name of its service, workspace or step");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "give it a tag or a note instead"));
    }
    let is_whole = id.member == Member::Only;
    let shown = (!is_whole || group.marks.tags.contains_key(NAME_TAG))
        .then(|| Mark::Tagged { key: NAME_TAG.to_owned(), value: name.to_owned() });
    Ok(is_whole.then(|| proto::cluster::edits::renaming(name)).into_iter().chain(shown).collect())
}

fn marks(request: MarkRequest, line: &JobLine) -> Result<Vec<Mark>, ErrorBody> {
    let mut marks = Vec::new();
    marks.extend(request.archived.map(Mark::Archived));
    marks.extend(request.kept.map(Mark::Kept));
    if let Some(note) = request.note {
        if note.len() > NOTE_MAX {
            return Err(ErrorBody::bad_input(format!("the note is longer than {NOTE_MAX} bytes"), "shorten it"));
        }
        marks.push(Mark::Noted(note));
    }
    for key in request.untag {
        if !line.tags.contains_key(&key) {
            let hint = format!("see fnode job show {}", line.id);
            return Err(ErrorBody::not_found(format!("the job has no tag {key:?}"), hint));
        }
        marks.push(Mark::Untagged { key });
    }
    if line.tags.len() + request.tags.len() > TAGS_MAX {
        return Err(ErrorBody::bad_input(format!("a job has at most {TAGS_MAX} tags"), "remove some with --remove"));
    }
    for (key, value) in request.tags {
        check_label(&key, &value)?;
        marks.push(Mark::Tagged { key, value });
    }
    if marks.is_empty() && request.name.is_none() && request.project.is_none() && request.params.is_empty() {
        return Err(ErrorBody::bad_input(
            "the request changes nothing",
            "set archived, kept, name, project, params, note, tags or untag",
        ));
    }
    Ok(marks)
}

fn mark_text(mark: &Mark) -> String {
    match mark {
        Mark::Archived(true) => "archived".to_owned(),
        Mark::Archived(false) => "shown in lists again".to_owned(),
        Mark::Deleted => "deleted".to_owned(),
        Mark::Tagged { key, value } if value.is_empty() => format!("tagged {key}"),
        Mark::Tagged { key, value } => format!("tagged {key}={value}"),
        Mark::Untagged { key } => format!("no longer tagged {key}"),
        Mark::Noted(note) if note.is_empty() => "without a note".to_owned(),
        Mark::Noted(_) => "saved with your note".to_owned(),
        Mark::Kept(true) => "protected from fnode gc".to_owned(),
        Mark::Kept(false) => "no longer protected from fnode gc".to_owned(),
    }
}

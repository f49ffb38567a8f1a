//! Handlers that create, read, end, delete and search runs.

use std::collections::BTreeSet;

use api::submit::NAME_MAX;
use daemon::jobs::clients::client_runs;
use daemon::jobs::clients::receive::Addition;
use daemon::jobs::results::reported;
use daemon::unix_ms;
use proto::history::event::{Event, Mark};
use proto::model::job::Ending;
use proto::{GroupId, GroupSpec, JobId};
use serde_json::json;

use crate::call::MlflowCall;
use crate::experiments::{self};
use crate::fields::Fields;
use crate::further_runs::JOB_TAG;
use crate::logged_models;
use crate::run::{Details, Records, check_tags, read_run};
use crate::run::{info_json, to_json};
use crate::search::{MlflowSearch, wants_deleted};
use server::auth::guard::Caller;
use server::auth::rights;
use server::auth::rights::Level;
use server::describe::attempt_id;
use server::describe::cached_run::{EXPERIMENT_TAG, MlflowRun, NAME_TAG};
use server::mlflow::documents::Pairs;
use server::mlflow::documents::job_id;
use server::mlflow::documents::run_id;
use server::mlflow::error::{MlflowReply, Result, empty, invalid, not_found};
use server::mlflow::experiments::DEFAULT_ID;
use server::mlflow::experiments::Experiment;

pub(crate) fn find(call: &MlflowCall, run: &str) -> Result<Records> {
    let records = job_id(run).map(|id| Records::read(call.node(), id)).transpose()?.flatten();
    let records = records.ok_or_else(|| not_found(format!("Run with id={run} not found")))?;
    rights::require(&records.spec.project, Level::Read)?;
    Ok(records)
}

/// The run that the request names.
pub(crate) fn requested(call: &MlflowCall) -> Result<Records> {
    let fields = call.fields();
    find(
        call,
        fields.required(if fields.0["run_id"].is_null() && fields.0["run_uuid"].is_string() {
            "run_uuid"
        } else {
            "run_id"
        })?,
    )
}

/// Like [`requested`], if the caller may add to the run.
pub(crate) fn writable(call: &MlflowCall) -> Result<Records> {
    let run = requested(call)?;
    check_writable(call, &run).map(|()| run)
}

pub(crate) fn check_writable(call: &MlflowCall, run: &Records) -> Result<()> {
    call.check_right_in(&run.spec.project, &run.spec.user, "run")?;
    if run.line.archived {
        return Err(invalid(format!("The run {} must be in the 'active' state; restore it first", run_id(run.id))));
    }
    Experiment::with_key(call.node(), run.experiment())?.check_active()
}

/// Changes the details of the requested run. `change` returns further events.
pub(crate) async fn edit(call: &MlflowCall, change: impl FnOnce(&mut Records) -> Result<Vec<Event>>) -> MlflowReply {
    let _editing = call.lock().await;
    let mut run = writable(call)?;
    let before = run.details.clone();
    let mut events = change(&mut run)?;
    if run.details != before {
        events.push(run.details.written(run.id)?);
    }
    call.node().write_all(events).await?;
    empty()
}

/// Sets those of the tags that have another value now.
pub(crate) fn set_tags(run: &mut Records, mut tags: Pairs) -> Result<Vec<Event>> {
    let known = run.tags();
    tags.retain(|key, value| known.get(key) != Some(value));
    if !tags.is_empty() {
        let stored =
            run.group.marks.tags.iter().chain(&run.job.marks.tags).map(|(key, (_, value))| (key, value.as_ref()));
        check_tags(stored.chain(tags.iter().map(|(key, value)| (key, Some(value)))))?;
    }
    Ok(tag_events(run.id, &mut run.details, tags))
}

fn tag_events(job: JobId, details: &mut Details, tags: Pairs) -> Vec<Event> {
    let marks = tags.into_iter().filter_map(|(key, value)| details.set_tag(key, Some(value)));
    marks.map(|mark| Event::Marked { job, mark }).collect()
}

/// The job of the caller.
fn calling_job(call: &MlflowCall) -> Result<Option<Records>> {
    let Caller::Job(job) = &call.caller else { return Ok(None) };
    Ok(Records::read(call.node(), job.id)?)
}

/// The experiment for a new run or model. In a job, the default is the project of the job.
pub(crate) async fn chosen_experiment(call: &MlflowCall) -> Result<Experiment> {
    let experiment = match (call.fields().text("experiment_id")?, calling_job(call)?) {
        ("" | DEFAULT_ID, Some(job)) => Experiment::with_key(call.node(), &job.spec.project)?,
        (id, _) => experiments::find(call, if id.is_empty() { DEFAULT_ID } else { id }).await?,
    };
    rights::require(&experiment.project, Level::Write)?;
    experiment.check_active().map(|()| experiment)
}

/// The experiments to search. In a job, the default includes the project of the job.
pub(crate) fn searched_experiments(call: &MlflowCall) -> Result<BTreeSet<String>> {
    let mut ids: BTreeSet<String> = call.fields().texts("experiment_ids")?.into_iter().map(str::to_owned).collect();
    if ids.contains(DEFAULT_ID) {
        ids.extend(calling_job(call)?.map(|job| server::mlflow::experiments::id_of_project(&job.spec.project)));
    }
    Ok(ids)
}

fn new_details(call: &MlflowCall, experiment: &Experiment, id: JobId) -> Result<Details> {
    let artifact_uri = match experiment.location.trim_end_matches('/') {
        "" => String::new(),
        location => format!("{location}/{}/artifacts", run_id(id)),
    };
    Ok(Details { user_id: call.fields().text("user_id")?.to_owned(), artifact_uri, ..Details::default() })
}

pub(crate) async fn create(call: &MlflowCall) -> MlflowReply {
    let (name, mut tags) = (call.fields().text("run_name")?, call.fields().pairs("tags", Fields::run_tag)?);
    if !name.is_empty() && tags.insert(NAME_TAG.to_owned(), name.to_owned()).is_some_and(|tag| tag != name) {
        return Err(invalid("'run_name' and the tag 'mlflow.runName' have different values"));
    }
    let experiment = chosen_experiment(call).await?;
    let id = match adopt_job(call, &experiment, &tags).await? {
        Some(id) => id,
        None => create_client_run(call, &experiment, tags, false).await?,
    };
    reply(call, &find(call, &run_id(id))?)
}

/// Makes the calling job the new run, if this is the first run of its attempt.
async fn adopt_job(call: &MlflowCall, experiment: &Experiment, tags: &Pairs) -> Result<Option<JobId>> {
    let Some(job) = calling_job(call)?.filter(|job| client_runs::can_be_run(&job.spec)) else { return Ok(None) };
    // This waits until the log has the attempt.
    call.node().jobs().add_lines(job.id, "\n").await?;
    let _editing = call.lock().await;
    let mut run = find(call, &run_id(job.id))?;
    let attempt = run.job.counted().filter(|(key, _)| key.worker == call.node().me()).map(|(key, _)| attempt_id(&key));
    let Some(attempt) = attempt.filter(|attempt| *attempt != run.details.attempt) else {
        // If the job fails from now on, its ended first run is not the cause.
        if let Some((status, is_fixed @ false)) = &mut run.details.status
            && matches!(status.as_str(), "FINISHED" | "FAILED" | "KILLED")
        {
            *is_fixed = true;
            call.node().write(run.details.written(run.id)?).await?;
        }
        return Ok(None);
    };
    run.details = Details { attempt, ..new_details(call, experiment, run.id)? };
    let mut events = set_tags(&mut run, tags.clone())?;
    if experiment.key() != run.experiment() {
        let mark = Mark::Tagged { key: EXPERIMENT_TAG.to_owned(), value: experiment.key().to_owned() };
        events.push(Event::Marked { job: run.id, mark });
    }
    if experiment.project != run.spec.project {
        events.push(server::mlflow::linked_jobs::link(&experiment.project, run.id.group, run.spec.len())?);
    }
    events.push(run.details.written(run.id)?);
    call.node().write_all(events).await?;
    Ok(Some(run.id))
}

pub(crate) async fn create_client_run(
    call: &MlflowCall,
    experiment: &Experiment,
    mut tags: Pairs,
    is_model_only: bool,
) -> Result<JobId> {
    check_tags(tags.iter().map(|(key, value)| (key, Some(value))))?;
    let id = JobId::only(GroupId::v7(unix_ms(), rand::random()));
    let printable = |text: &str| text[..text.floor_char_boundary(NAME_MAX)].replace(char::is_control, " ");
    let command = printable(tags.get("mlflow.source.name").map_or("mlflow", String::as_str));
    let name = tags.get(NAME_TAG).map_or_else(|| format!("run-{}", &run_id(id)[26..]), |name| printable(name));
    tags.retain(|key, value| key != NAME_TAG || *value != name);
    if let Caller::Job(job) = &call.caller {
        tags.insert(JOB_TAG.to_owned(), job.id.to_string());
    }
    let spec = GroupSpec { name, ..GroupSpec::new(call.user().await?, &experiment.project, vec![command]) };
    rights::note_target(id);
    let started = call.fields().unsigned("start_time")?.filter(|&time| time > 0).unwrap_or_else(unix_ms);
    let mut details = Details { is_model_only, ..new_details(call, experiment, id)? };
    let mut marks = tag_events(id, &mut details, tags);
    if experiment.key() != experiment.project {
        let mark = Mark::Tagged { key: EXPERIMENT_TAG.to_owned(), value: experiment.key().to_owned() };
        marks.push(Event::Marked { job: id, mark });
    }
    // The first event may be stored alone. A document without its job does no harm.
    let events = [vec![details.written(id)?], client_runs::creation(call.node().me(), id.group, spec, started), marks];
    call.node().write_all(events.concat()).await?;
    if let Caller::Job(job) = &call.caller {
        call.mlflow.further_runs.add(job.id, id);
        call.node().jobs().forbid_reuse(job.id, "has made several MLflow runs".to_owned()).await?;
    }
    Ok(id)
}

fn reply(call: &MlflowCall, run: &Records) -> MlflowReply {
    let experiment = Experiment::with_key(call.node(), run.experiment())?;
    Ok(format!("{{\"run\":{}}}", to_json(&run.to_run(call.node())?, experiment.is_deleted)))
}

/// Adds what the host of the run has not written to the log yet, if it responds.
pub(crate) async fn with_current(call: &MlflowCall, mut run: Records, files: bool) -> Records {
    if let Ok(job) = reported::with_current(call.node().jobs(), run.id, run.job.clone(), files).await {
        run.job = job;
    }
    run
}

pub(crate) async fn get(call: &MlflowCall) -> MlflowReply {
    reply(call, &with_current(call, requested(call)?, false).await)
}

pub(crate) async fn update(call: &MlflowCall) -> MlflowReply {
    let (fields, run) = (call.fields(), writable(call)?);
    let (status, name, end) = (fields.text("status")?, fields.text("run_name")?, fields.unsigned("end_time")?);
    let ending = match status {
        "" | "RUNNING" | "SCHEDULED" => None,
        "FINISHED" => Some(Ending::Exited { code: 0 }),
        "FAILED" => Some(Ending::Exited { code: 1 }),
        "KILLED" => Some(Ending::Stopped),
        _ => return Err(fields.wrong("status")),
    };
    if let Some(ending) = ending {
        logged_models::write_metrics(&call.mlflow).await?;
        call.node().jobs().add_to_job(run.id, Addition::End(ending, end.unwrap_or_else(unix_ms))).await?;
    } else if !status.is_empty() && run.job.outcome.is_some() {
        call.node().jobs().add_to_job(run.id, Addition::Resume).await?;
    }
    edit(call, |run| {
        if !status.is_empty() {
            run.details.status = Some((status.to_owned(), run.job.outcome.is_some()));
        }
        run.details.end_unix_ms = end.or(run.details.end_unix_ms);
        set_tags(run, (!name.is_empty()).then(|| (NAME_TAG.to_owned(), name.to_owned())).into_iter().collect())
    })
    .await?;
    Ok(json!({"run_info": info_json(&requested(call)?.to_run(call.node())?)}).to_string())
}

/// A deleted run can be restored, so it is an archived job.
pub(crate) async fn set_deleted(call: &MlflowCall, is_deleted: bool) -> MlflowReply {
    let run = requested(call)?;
    call.check_right_in(&run.spec.project, &run.spec.user, "run")?;
    if is_deleted && run.job.outcome.is_none() && !client_runs::is_client_run(&run.job) {
        return Err(invalid(format!("this run is a job that has not ended; stop it first: fnode stop {}", run.id)));
    }
    call.node().write(Event::Marked { job: run.id, mark: Mark::Archived(is_deleted) }).await?;
    empty()
}

pub(crate) async fn search(call: &MlflowCall) -> MlflowReply {
    let (search, deleted) =
        (MlflowSearch::new::<MlflowRun>(call.fields())?, wants_deleted(call.fields(), "run_view_type")?);
    let (ids, mut experiments) = (searched_experiments(call)?, call.blocking(experiments::visible).await?);
    experiments.retain(|id, _| ids.contains(id));
    if let Some(job) = calling_job(call)? {
        // A job finds what it has just logged.
        with_current(call, job, false).await;
    }
    let keys = experiments.values().map(|experiment| experiment.key().to_owned()).collect();
    let runs = server::search::runs(&call.mlflow.index, call.node().clone(), keys, read_run).await?;
    experiments.retain(|_, experiment| experiment.is_deleted);
    call.blocking(move |_| {
        let is_deleted = |run: &MlflowRun| run.is_deleted || experiments.contains_key(&run.experiment);
        let shown =
            runs.iter().map(|run| &**run).filter(|run| deleted.is_none_or(|deleted| deleted == is_deleted(run)));
        search.reply("runs", shown, |run| Ok(to_json(run, is_deleted(run))))
    })
    .await
}

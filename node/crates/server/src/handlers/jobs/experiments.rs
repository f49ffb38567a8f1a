//! Handlers for the rows of experiments, and for what an experiment has changed.

use std::collections::BTreeSet;

use api::error::ErrorBody;
use api::job::experiment::{ExperimentChange, ExperimentInfo, ExperimentQuery, ExperimentResult, REQUESTED_MAX};
use api::job::{JobLine, JobPage, JobStatus, relevance};
use axum::Json;
use axum::http::Method;
use daemon::{NodeError, NodeHandle};
use proto::JobId;

use super::compare::{ComparedExperiment, comparison};
use crate::auth::blocking::blocking;
use crate::auth::rights::{self, Level};
use crate::describe::Names;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::experiments::{Experiment, ExperimentReader, joined_id};
use crate::lookup::{job_id, no_job, view};
use crate::route::{Right, Route};
use crate::writers::WriterIndex;

/// Maximum number of differences in a change.
const DIFFERENCES_MAX: usize = 20;

pub(super) fn routes() -> [Route; 2] {
    let of_rows = "Get jobs and pipelines as experiments, with the parameters and metrics of all their jobs";
    let of_change = "Get what a job or a pipeline has changed since the previous experiment, and what that has gained";
    [
        Route::new(Method::GET, "/experiments", Right::Reader, of_rows, list)
            .asks::<ExperimentQuery>()
            .gives::<JobPage>(),
        Route::new(Method::GET, "/experiments/{id}/change", Right::Reader, of_change, change)
            .gives::<ExperimentChange>(),
    ]
}

/// Runs `read` on a thread for blocking work.
async fn with_reader<T: Send + 'static>(
    node: &NodeHandle,
    names: Names,
    read: impl FnOnce(ExperimentReader<'_>) -> Result<T, NodeError> + Send + 'static,
) -> Result<T, ApiError> {
    let node = node.clone();
    blocking(move || read(ExperimentReader::new(&node, &names))).await
}

/// The experiment with the full id of a pipeline, or with the id or the name of a job.
pub(super) async fn find(node: &NodeHandle, text: &str, step_means_whole: bool) -> Result<Experiment, ApiError> {
    let id = match text.parse::<JobId>() {
        Ok(id) if proto::pipeline::PIPELINES.get(node, id.group)?.is_some() => id,
        _ => job_id(node, text).await?,
    };
    let read =
        move |reader: ExperimentReader<'_>| if step_means_whole { reader.containing(id) } else { reader.read(id) };
    let experiment = with_reader(node, Names::default(), read).await?.ok_or_else(|| no_job(text))?;
    rights::require(&experiment.line.project, Level::Read)?;
    Ok(experiment)
}

/// What the details of a job say about its experiment. Of a pipeline, they do not list the jobs.
pub(super) async fn info(node: &NodeHandle, id: JobId) -> Result<Option<ExperimentInfo>, ApiError> {
    match node.group(id.group)?.and_then(|group| joined_id(id, &group)) {
        None => Ok(None),
        Some(whole) if whole != id => {
            Ok(Some(ExperimentInfo { origin: whole.to_string(), is_pipeline: true, jobs: Vec::new() }))
        }
        Some(_) => {
            let experiment = with_reader(node, Names::default(), move |reader| reader.read(id)).await?;
            Ok(experiment.and_then(|experiment| experiment.line.experiment))
        }
    }
}

/// Turns a page of jobs into experiments that have one of these `states`. An empty set means any. If the list
/// `has_all_origins`, a reused job is left out beside its origin.
pub(super) async fn join(
    node: &NodeHandle,
    names: Names,
    jobs: Vec<JobLine>,
    states: &BTreeSet<JobStatus>,
    has_all_origins: bool,
) -> Result<Vec<JobLine>, ApiError> {
    let mut lines = with_reader(node, names, move |reader| reader.join(jobs, has_all_origins)).await?;
    lines.retain(|line| line.experiment.is_none() || states.is_empty() || states.contains(&line.state));
    Ok(lines)
}

async fn list(node: NodeHandle, ValidQuery(query): ValidQuery<ExperimentQuery>) -> ApiResult<JobPage> {
    let texts = query.ids.split(',').filter(|text| !text.is_empty());
    let ids = texts.map(|text| text.parse().map_err(|_| no_job(text))).collect::<Result<Vec<JobId>, _>>()?;
    if ids.len() > REQUESTED_MAX {
        let hint = format!("request at most {REQUESTED_MAX} at a time");
        return Err(ErrorBody::bad_input(format!("{} experiments are too many", ids.len()), hint).into());
    }
    let read = move |reader: ExperimentReader<'_>| {
        let mut jobs = Vec::new();
        for id in ids {
            let experiment = if query.whole { reader.containing(id)? } else { reader.read(id)? };
            let line = experiment.map(|experiment| experiment.line);
            jobs.extend(line.filter(|line| rights::visible().allows(&line.project)));
        }
        Ok(jobs)
    };
    let (_, names) = view(&node).await?;
    Ok(Json(JobPage { jobs: with_reader(&node, names, read).await?, ..JobPage::default() }))
}

async fn change(node: NodeHandle, writers: WriterIndex, Path(id): Path<String>) -> ApiResult<ExperimentChange> {
    let current = ComparedExperiment::read(&node, find(&node, &id, true).await?).await?;
    let metrics = relevance::main_metrics(std::slice::from_ref(&current.whole.line));
    let metric = metrics.first().map(|name| (*name).to_owned());
    let mut change = ExperimentChange {
        current: result(&current, metric.as_deref()),
        direction: metric.as_deref().map_or(0, |name| current.whole.line.goal(name)),
        metric: metric.clone().unwrap_or_default(),
        ..ExperimentChange::default()
    };
    let wanted = metric.clone();
    let search = move |reader: ExperimentReader<'_>| Ok((reader.previous(&current.whole, wanted.as_deref())?, current));
    let (previous, current) = with_reader(&node, Names::default(), search).await?;
    let Some(previous) = previous else { return Ok(Json(change)) };
    let previous = ComparedExperiment::read(&node, previous).await?;
    change.previous = Some(result(&previous, metric.as_deref()));
    change.differences = comparison(&node, &writers, vec![previous, current], false).await?.changes();
    change.more = change.differences.len().saturating_sub(DIFFERENCES_MAX) as u32;
    change.differences.truncate(DIFFERENCES_MAX);
    Ok(Json(change))
}

fn result(experiment: &ComparedExperiment, metric: Option<&str>) -> ExperimentResult {
    let line = &experiment.whole.line;
    let value = metric.and_then(|name| line.tracking.metrics.get(name)).map(|metric| metric.value());
    ExperimentResult {
        id: line.id.clone(),
        name: line.name.clone(),
        is_pipeline: experiment.whole.is_pipeline(),
        value: value.unwrap_or_default(),
    }
}

//! Follows the open evaluations: submits one for each new checkpoint, and gives the scores of ended ones to their
//! training. The coordinator of a job does this, so another node goes on when one is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::{NodeError, NodeHandle, unix_ms};
use metrics::{PointRange, Reduction};
use proto::experiment::evaluation::{CheckpointScores, OPEN, due, is_last, scores_event, series_of};
use proto::history::event::Event;
use proto::history::record::GroupRecord;
use proto::model::track::{SYSTEM_PREFIX, Scalar, Summary};
use proto::{GroupId, GroupSpec, JobId, JobState};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::describe::summary;
use crate::error::ApiError;
use crate::lookup::view;
use crate::submission::accept;

const LOOK_EVERY: Duration = Duration::from_millis(250);
const AFTER_ERROR: Duration = Duration::from_secs(5);
/// Time after which an evaluation that was opened and never submitted is forgotten.
const SUBMISSION_MAX_MS: u64 = 24 * 3_600_000;
/// The times of files come from a coarser clock than those of points.
const FILE_CLOCK_MS: u64 = 10;

struct OpenEvaluation {
    id: GroupId,
    group: GroupRecord,
    spec: Arc<GroupSpec>,
    training: JobId,
}

pub(super) async fn run(node: NodeHandle) {
    loop {
        let mut changes = node.changes();
        match look(&node).await {
            Ok(true) => tokio::time::sleep(LOOK_EVERY).await,
            Ok(false) => changes.until(|key| OPEN.covers(key)).await,
            Err(ApiError(error)) => {
                tracing::warn!(error = error.message, "cannot follow the evaluation of a checkpoint");
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
    }
}

/// Returns whether any evaluation is open. An error with one does not hold up the others.
async fn look(node: &NodeHandle) -> Result<bool, ApiError> {
    let handle = node.clone();
    let (open, unknown) = blocking(move || read(&handle)).await?;
    if open.is_empty() && unknown.is_empty() {
        return Ok(false);
    }
    for id in unknown.into_iter().filter(|id| id.unix_ms() + SUBMISSION_MAX_MS < unix_ms()) {
        node.write(OPEN.delete(id)).await?;
    }
    let (view, mut result) = (view(node).await?.0, Ok(true));
    for evaluation in &open {
        let Some(coordinator) = evaluation.group.claim.map(|claim| claim.coordinator) else { continue };
        let is_mine = coordinator == view.me;
        // Nobody takes over a job that has ended. All other nodes would write the same.
        let is_away = view.nodes.get(&coordinator).is_none_or(|seen| !seen.connected);
        let step = match evaluation.group.is_finished() {
            true if is_mine || is_away => close(node, evaluation).await,
            false if is_mine => advance(node, evaluation, &open).await,
            _ => Ok(()),
        };
        result = step.and(result);
    }
    result
}

/// Also returns the ids that have no job. Blocks.
fn read(node: &NodeHandle) -> Result<(Vec<OpenEvaluation>, Vec<GroupId>), NodeError> {
    let (mut open, mut unknown) = (Vec::new(), Vec::new());
    for id in OPEN.by_id::<GroupId, _>(node)?.into_keys() {
        let group = node.group(id)?.unwrap_or_default();
        let spec = group.submitted.as_ref().map(|submitted| submitted.spec.clone());
        match spec.and_then(|spec| Some((spec.options.each_checkpoint?, spec))) {
            Some((training, spec)) => open.push(OpenEvaluation { id, group, spec, training }),
            None => unknown.push(id),
        }
    }
    Ok((open, unknown))
}

async fn advance(node: &NodeHandle, own: &OpenEvaluation, open: &[OpenEvaluation]) -> Result<(), ApiError> {
    let series = series_of(own.id, &own.spec);
    let is_sibling =
        |it: &&OpenEvaluation| it.id != own.id && it.training == own.training && series_of(it.id, &it.spec) == series;
    let mut siblings = open.iter().filter(is_sibling);
    let (Some(group), Some(record)) = (node.group(own.training.group)?, node.job(own.training)?) else { return Ok(()) };
    if own.group.stop.is_some() {
        return Ok(());
    }
    if !is_last(&own.spec) {
        // It would get the checkpoint of the last evaluation.
        let is_needless = group.is_finished() && own.group.marks.evaluated_save().is_none();
        let is_last_stopped = |last: GroupId| {
            let last = node.group(last).ok().flatten().map(|group| (last, group));
            last.is_some_and(|(id, it)| {
                it.stop.is_some() && it.submitted.is_some_and(|it| series_of(id, &it.spec) == series)
            })
        };
        if is_needless || group.marks.evaluators().any(is_last_stopped) {
            node.write(Event::StopRequested { job: JobId::only(own.id) }).await?;
        }
        return Ok(());
    }
    let newest = record.checkpoints.values().next_back().filter(|_| !group.is_finished() && siblings.next().is_none());
    let Some(id) = newest.and_then(|newest| due(own.id, &own.spec, &group.marks, newest)) else { return Ok(()) };
    if node.group(id)?.is_some() || !may_still_run(node, &own.spec)? {
        return Ok(());
    }
    let mut spec = GroupSpec::clone(&own.spec);
    spec.after.retain(|dependency| dependency.on != own.training);
    spec.edit_options(|options| options.evaluation_series = Some(series));
    // Otherwise it could take the place of its training.
    spec.requirement.flags.is_preemptible |= group.submitted.is_some_and(|it| it.spec.requirement.is_preemptible());
    rights::admit(node, &spec).await?;
    let (view, names) = view(node).await?;
    accept(node, Some(id), spec, &view, &names).await.map(drop)
}

fn may_still_run(node: &NodeHandle, spec: &GroupSpec) -> Result<bool, NodeError> {
    let has_lost_token = rights::tokens::token_of(spec).map_or(Ok(false), |id| rights::tokens::has_ended(node, id))?;
    Ok(!has_lost_token && !node.membership().is_from_removed(spec)?)
}

async fn close(node: &NodeHandle, own: &OpenEvaluation) -> Result<(), ApiError> {
    let record = node.job(JobId::only(own.id))?.unwrap_or_default();
    let counts = record.state() == JobState::Completed && !own.group.marks.deleted;
    // The outcome can arrive before the records of the worker.
    if counts && record.counted().is_none_or(|(_, attempt)| attempt.finished.is_none()) {
        return Ok(());
    }
    let mut scores = None;
    if let Some(logged) = summary(&record).filter(|_| counts && own.group.retraction(&record).is_none())
        && let Some(saved_unix_ms) = own.group.marks.evaluated_save()
    {
        let step = match own_step(logged) {
            Some(step) => step,
            None => step_at(node, own.training, saved_unix_ms).await?,
        };
        let (series, name) = (series_of(own.id, &own.spec).to_string(), own.spec.name.clone());
        scores = Some(CheckpointScores { series, name, saved_unix_ms, step, values: last_numbers(logged) });
    }
    Ok(node.write_all(vec![scores_event(own.training, own.id, scores.as_ref()), OPEN.delete(own.id)]).await?)
}

fn is_score(name: &str) -> bool {
    !name.starts_with(SYSTEM_PREFIX) && name != metrics::PROGRESS_METRIC
}

fn last_numbers(logged: &Summary) -> BTreeMap<String, String> {
    let number = |last: &Scalar| if let Scalar::Number(number) = last { Some(number.get().to_string()) } else { None };
    let scores = logged.metrics.iter().filter(|(name, _)| is_score(name));
    scores.filter_map(|(name, metric)| Some((name.clone(), number(&metric.last)?))).collect()
}

/// The step that an evaluation has given to a single value. Steps that were only counted begin at 0.
fn own_step(logged: &Summary) -> Option<i64> {
    let single = logged.metrics.iter().filter(|(name, metric)| is_score(name) && metric.count == 1);
    single.map(|(_, metric)| metric.step).max().filter(|&step| step > 0)
}

/// The last step that the training had logged at the time of a save, in its curve with the highest step.
async fn step_at(node: &NodeHandle, training: JobId, saved_unix_ms: u64) -> Result<i64, NodeError> {
    let record = node.job(training)?.unwrap_or_default();
    let record = daemon::jobs::results::reported::with_latest(node.jobs(), training, record).await;
    let curves = summary(&record).into_iter().flat_map(|logged| &logged.metrics).filter(|(name, _)| is_score(name));
    let Some((name, _)) = curves.max_by_key(|(_, metric)| (metric.step, metric.count)) else {
        // Without any curve, the seconds of the training keep its checkpoints apart.
        return Ok((saved_unix_ms.saturating_sub(training.group.unix_ms()) / 1_000).cast_signed());
    };
    // A range also has the points on both sides of it.
    let last_ms = saved_unix_ms + FILE_CLOCK_MS;
    let moment = PointRange { by_time: true, from: last_ms.cast_signed(), to: last_ms.cast_signed(), points: 2 };
    let page = node.jobs().reduced_range((training, 0), name, moment, Reduction::Peaks).await?.unwrap_or_default();
    Ok(page.points.iter().rfind(|point| point.at_unix_ms <= last_ms).map_or(0, |point| point.step))
}

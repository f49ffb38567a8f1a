//! Lists and shows pipelines.

use api::error::ErrorBody;
use api::pipeline::{PipelineDetails, PipelineQuery, Pipelines, StepInfo, StepStatus};
use axum::Json;
use daemon::{NodeError, NodeHandle};
use proto::JobId;
use proto::pipeline::Round;

use super::all;
use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::describe::Names;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::view;
use crate::pipeline_state::{StoredPipeline, line, steps};
use crate::reasons::add_reasons;

const LIMIT_DEFAULT: u32 = 50;
const LIMIT_MAX: u32 = 200;

pub(crate) async fn list(node: NodeHandle, ValidQuery(query): ValidQuery<PipelineQuery>) -> ApiResult<Pipelines> {
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(ErrorBody::bad_input(format!("the limit is {limit}"), format!("use 1 to {LIMIT_MAX}")).into());
    }
    let (node, visible) = (node, rights::visible());
    let list = move || {
        let mut found = all(&node)?.into_iter().rev().filter(|(id, pipeline)| {
            (query.before.is_empty() || id.to_string() < query.before)
                && visible.lists([&query.project, &query.user], &pipeline.project, &pipeline.user)
        });
        let mut pipelines = Vec::new();
        for (id, pipeline) in found.by_ref().take(limit as usize) {
            let stored = StoredPipeline::read(&node, id, pipeline)?;
            pipelines.push(line(&stored, &steps(&node, &stored, &Names::default())?));
        }
        Ok::<_, NodeError>(Pipelines { pipelines, more: found.next().is_some() })
    };
    Ok(Json(blocking(list).await?))
}

pub(crate) async fn show(node: NodeHandle, Path(id): Path<String>) -> ApiResult<PipelineDetails> {
    let stored = StoredPipeline::find(&node, &id).await?;
    let mut details = details(&node, stored).await?;
    details.warnings.extend(rights::current().into_iter().flat_map(|rights| std::mem::take(&mut rights.noted().names)));
    Ok(Json(details))
}

pub(super) async fn details(node: &NodeHandle, stored: StoredPipeline) -> Result<PipelineDetails, ApiError> {
    let (view, names) = view(node).await?;
    let (handle, known, read) = (node.clone(), names.clone(), stored.clone());
    let mut steps = blocking(move || {
        steps(&handle, &read, &known)?.into_iter().map(|step| in_detail(&handle, step)).collect::<Result<Vec<_>, _>>()
    })
    .await?;
    steps.iter_mut().flat_map(|step| &mut step.job).try_for_each(|job| crate::reasons::add_cache_note(node, job))?;
    for step in steps.iter_mut().filter(|step| matches!(step.state, StepStatus::Queued | StepStatus::Running)) {
        add_reasons(node, step.job.as_mut_slice(), &view, &names).await?;
        step.reason = step.job.as_ref().map(|job| job.reason.clone()).unwrap_or_default();
    }
    let line = line(&stored, &steps);
    let Round { file, params, chosen, .. } = stored.round;
    Ok(PipelineDetails { line, file, params, chosen, steps, warnings: Vec::new() })
}

/// Adds what lists do not need. Blocks.
fn in_detail(node: &NodeHandle, mut step: StepInfo) -> Result<StepInfo, NodeError> {
    let Some(id) = step.job.as_ref().and_then(|job| job.id.parse().ok()) else { return Ok(step) };
    let Some(spec) = node.group(id)?.and_then(|group| group.submitted).map(|it| it.spec) else { return Ok(step) };
    step.is_continued = spec.options.continues.is_some();
    if let Some(sweep) = proto::sweep::Definition::of(&spec).filter(|_| step.state == StepStatus::Completed)
        && let Some((JobId { member: proto::Member::Index(number), .. }, params)) =
            proto::sweep::history::best_trial(&node.sweeps().stored(), id, &sweep)?
    {
        let later = if step.reason.is_empty() { String::new() } else { format!("; {}", step.reason) };
        step.reason = format!("trial {number} is the best: {params:.80}{later}");
        let failed = step.job.as_ref().and_then(|job| job.array).map_or(0, |counts| counts.failed);
        step.reason.extend((failed > 0).then(|| format!("; {failed} failed, see fnode sweep trials")));
    }
    if step.state == StepStatus::Completed && !spec.array.is_empty() && spec.options.cache.is_some() {
        let mut reused = 0_u64;
        for job in daemon::in_batches(None, |after, max| node.jobs().jobs_of(id, after, max)) {
            reused += u64::from(proto::reuse::origin(&job?.1).is_some());
        }
        if reused > 0 {
            let kind = if step.sweep.is_some() { "trials" } else { "jobs" };
            let gap = if step.reason.is_empty() { "" } else { "; " };
            step.reason = format!("{reused} of {} {kind} reused{gap}{}", spec.len(), step.reason);
        }
    }
    Ok(step)
}

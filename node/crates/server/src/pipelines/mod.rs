//! The routes about pipelines. This file finds, stops and removes them. `submit.rs` starts and retries them, and
//! `describe.rs` shows them. `proto::pipeline` has the rules.

pub(crate) mod describe;
pub(crate) mod pending;
mod saved;
pub(crate) mod submit;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use daemon::{NodeError, NodeHandle};
use proto::history::event::Event;
use proto::names::WorkKind;
use proto::pipeline::{PIPELINES, Pipeline, collection};
use proto::{GroupId, JobId};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path};
use crate::lookup;
use crate::pipeline_state::{StoredPipeline, groups_of, read_by_id};

impl StoredPipeline {
    async fn find(node: &NodeHandle, text: &str) -> Result<Self, ApiError> {
        let (id, node) = (lookup::find(node, text, WorkKind::Pipeline).await?.id.group, node.clone());
        blocking(move || read_by_id(&node, id)).await?.ok_or_else(|| lookup::missing(text, Some(WorkKind::Pipeline)))
    }

    fn require_owner(&self) -> Result<(), ApiError> {
        let Pipeline { name, project, user } = &self.pipeline;
        rights::require_owner(&format!("pipeline {name}"), user, project)
    }

    /// The jobs of all rounds that have not ended, the last steps first. In that order, no stop starts another step.
    fn unfinished(&self, node: &NodeHandle) -> Result<Vec<GroupId>, NodeError> {
        let mut jobs = Vec::new();
        let steps = self.earlier.iter().chain([&self.round]).flat_map(|round| &round.steps);
        let groups = steps.map(|step| groups_of(node, step)).collect::<Result<Vec<_>, _>>()?;
        for job in groups.into_iter().flatten().rev() {
            if !jobs.contains(&job) && node.group(job)?.is_some_and(|it| it.submitted.is_some() && !it.is_finished()) {
                jobs.push(job);
            }
        }
        Ok(jobs)
    }

    /// The events that remove the pipeline. Its jobs stay.
    fn removal(&self) -> Vec<Event> {
        let parts = self.documents.iter().map(|(name, _)| collection(self.id).delete(name));
        [PIPELINES.delete(self.id)].into_iter().chain(parts).collect()
    }
}

/// All pipelines, the oldest first. Blocks.
pub(crate) fn all(node: &NodeHandle) -> Result<Vec<(GroupId, Pipeline)>, NodeError> {
    Ok(PIPELINES.by_id(node)?.into_iter().collect())
}

/// The events that remove the pipelines of a project. Blocks.
pub(crate) fn removal_of_project(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    let own = all(node)?.into_iter().filter(|(_, pipeline)| pipeline.project == project);
    let stored = own.map(|(id, pipeline)| StoredPipeline::read(node, id, pipeline)).collect::<Result<Vec<_>, _>>()?;
    Ok(stored.iter().flat_map(StoredPipeline::removal).collect())
}

/// The jobs that stop a pipeline. `None` if there is no such pipeline. Blocks.
pub(crate) fn unfinished_jobs(node: &NodeHandle, id: GroupId) -> Result<Option<Vec<GroupId>>, NodeError> {
    read_by_id(node, id)?.map(|stored| stored.unfinished(node)).transpose()
}

fn stops(jobs: impl IntoIterator<Item = GroupId>) -> impl Iterator<Item = Event> {
    jobs.into_iter().map(|job| Event::StopRequested { job: JobId::only(job) })
}

fn done(action: &str, stored: &StoredPipeline, text: &str) -> Json<Done> {
    let done = format!("pipeline {} ({}) {text}", stored.pipeline.name, stored.id);
    Json(Done { action: action.to_owned(), project: stored.pipeline.project.clone(), done, ..Done::default() })
}

pub(crate) async fn stop(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    let (_turn, stored) = submit::take_turn(&node, &id).await?;
    let jobs = stored.unfinished(&node)?;
    if jobs.is_empty() {
        let message = format!("no step of pipeline {} runs or waits", stored.id);
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "see fnode pipeline show").into());
    }
    node.write_all(stops(jobs).collect()).await?;
    Ok(done("stop", &stored, "will be stopped"))
}

pub(crate) async fn remove(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    let (_turn, stored) = submit::take_turn(&node, &id).await?;
    if !stored.unfinished(&node)?.is_empty() {
        let (message, id) = (format!("pipeline {} has not ended", stored.id), stored.id);
        return Err(ErrorBody::new(ErrorCode::Conflict, message, format!("first use: fnode pipeline stop {id}")).into());
    }
    let count = stored.round.steps.iter().filter(|step| step.job.is_some()).count();
    crate::preview::effect(if count == 1 {
        "1 step keeps its job".to_owned()
    } else {
        format!("{count} steps keep their jobs")
    });
    crate::preview::end()?;
    node.write_all(stored.removal()).await?;
    Ok(done("remove", &stored, "was removed; its jobs stay"))
}

//! The routes about pipelines. This file finds, stops and removes them. `submit.rs` starts and retries them, and
//! `describe.rs` derives their state from their jobs. `proto::pipeline` has the rules.

pub(crate) mod describe;
pub(crate) mod submit;

use std::collections::BTreeMap;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use axum::extract::State;
use daemon::{NodeError, NodeHandle};
use proto::event::Event;
use proto::pipeline::{PIPELINES, Pipeline, Round, collection};
use proto::{GroupId, JobId};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path};
use crate::state::RouterState;

/// Shorter texts are only compared with names.
const PREFIX_MIN: usize = 4;
/// Maximum number of pipelines that an error names.
const NAMED_MAX: usize = 4;

/// A pipeline with all its documents.
#[derive(Clone)]
struct StoredPipeline {
    id: GroupId,
    pipeline: Pipeline,
    /// The valid round.
    round: Round,
    earlier: Vec<Round>,
    documents: Vec<(String, String)>,
}

impl StoredPipeline {
    fn read(node: &NodeHandle, id: GroupId, pipeline: Pipeline) -> Result<Self, NodeError> {
        let documents = collection(id).all(node)?;
        let mut earlier = Round::all(&documents);
        Ok(Self { id, pipeline, round: earlier.pop().unwrap_or_default(), earlier, documents })
    }

    async fn find(node: &NodeHandle, text: &str) -> Result<Self, ApiError> {
        let (id, pipeline) = find(node, text).await?;
        let node = node.clone();
        blocking(move || Self::read(&node, id, pipeline)).await
    }

    fn require_owner(&self) -> Result<(), ApiError> {
        let Pipeline { name, project, user } = &self.pipeline;
        rights::require_owner(&format!("pipeline {name}"), user, project)
    }

    /// The jobs of all rounds that have not ended, the last steps first. In that order, no stop starts another step.
    fn unfinished(&self, node: &NodeHandle) -> Result<Vec<GroupId>, NodeError> {
        let mut jobs = Vec::new();
        let steps = self.earlier.iter().chain([&self.round]).flat_map(|round| &round.steps);
        for job in steps.rev().filter_map(|step| step.job) {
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

/// Blocks.
fn read_by_id(node: &NodeHandle, id: GroupId) -> Result<Option<StoredPipeline>, NodeError> {
    let pipeline = PIPELINES.get(node, id)?;
    pipeline.map(|pipeline| StoredPipeline::read(node, id, pipeline)).transpose()
}

/// The jobs that stop a pipeline. `None` if there is no such pipeline. Blocks.
pub(crate) fn unfinished_jobs(node: &NodeHandle, id: GroupId) -> Result<Option<Vec<GroupId>>, NodeError> {
    read_by_id(node, id)?.map(|stored| stored.unfinished(node)).transpose()
}

pub(crate) async fn project_of(node: &NodeHandle, name: &str) -> Result<String, ApiError> {
    Ok(find(node, name).await?.1.project)
}

/// Finds a pipeline by its id, a unique prefix, or its name.
async fn find(node: &NodeHandle, text: &str) -> Result<(GroupId, Pipeline), ApiError> {
    let search = async || {
        let (node, text, visible) = (node.clone(), text.to_owned(), rights::visible());
        let found = blocking(move || search(&node, &text, |project| visible.allows(project))).await?;
        found.iter().try_for_each(|(_, pipeline)| rights::require(&pipeline.project, rights::Level::Read))?;
        Ok::<_, ApiError>(found)
    };
    if let Some(found) = search().await? {
        return Ok(found);
    }
    // It may have been submitted on another node a moment ago.
    node.catch_up().await?;
    let message = format!("there is no pipeline {:?}", text.chars().take(100).collect::<String>());
    search().await?.ok_or_else(|| ErrorBody::not_found(message, "see fnode pipeline list").into())
}

fn search(
    node: &NodeHandle,
    text: &str,
    is_visible: impl Fn(&str) -> bool,
) -> Result<Option<(GroupId, Pipeline)>, ApiError> {
    if let Ok(id) = text.parse::<GroupId>() {
        return Ok(PIPELINES.get(node, id)?.map(|pipeline| (id, pipeline)));
    }
    let mut all = all(node)?;
    all.retain(|(_, pipeline)| is_visible(&pipeline.project));
    let caller = rights::current().map(|rights| rights.actor.user.clone()).unwrap_or_default();
    if let Some(found) = by_name(&all, text, &caller)? {
        return Ok(Some(found.clone()));
    }
    all.retain(|(id, _)| text.len() >= PREFIX_MIN && id.to_string().starts_with(text));
    if all.len() > 1 {
        let message = format!("{text:?} is the beginning of the ids of {} pipelines", all.len());
        return Err(ErrorBody::new(ErrorCode::Ambiguous, message, "write more characters of the id").into());
    }
    Ok(all.pop())
}

/// The newest pipeline of the caller with this name. Without one, it is the newest one of the only user who has any.
fn by_name<'a>(
    all: &'a [(GroupId, Pipeline)],
    name: &str,
    caller: &str,
) -> Result<Option<&'a (GroupId, Pipeline)>, ErrorBody> {
    let named = all.iter().filter(|(_, pipeline)| pipeline.name == name);
    let newest: BTreeMap<&str, _> = named.map(|found| (found.1.user.as_str(), found)).collect();
    if newest.len() <= 1 || newest.contains_key(caller) {
        return Ok(newest.get(caller).or_else(|| newest.values().next()).copied());
    }
    let some: Vec<String> = newest.iter().take(NAMED_MAX).map(|(user, (id, _))| format!("{id} of {user}")).collect();
    let message = format!("{} users have a pipeline {name:?}, such as {}", newest.len(), some.join(", "));
    Err(ErrorBody::new(ErrorCode::Ambiguous, message, "use an id from: fnode pipeline list"))
}

fn stops(jobs: impl IntoIterator<Item = GroupId>) -> impl Iterator<Item = Event> {
    jobs.into_iter().map(|job| Event::StopRequested { job: JobId::only(job) })
}

fn done(action: &str, stored: &StoredPipeline, text: &str) -> Json<Done> {
    let done = format!("pipeline {} ({}) {text}", stored.pipeline.name, stored.id);
    Json(Done { action: action.to_owned(), project: stored.pipeline.project.clone(), done, ..Done::default() })
}

pub(crate) async fn stop(
    State(RouterState { api, .. }): State<RouterState>,
    Path(id): Path<String>,
) -> ApiResult<Done> {
    let (_turn, stored) = submit::take_turn(&api.node, &id).await?;
    let jobs = stored.unfinished(&api.node)?;
    if jobs.is_empty() {
        let message = format!("no step of pipeline {} runs or waits", stored.id);
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "see fnode pipeline show").into());
    }
    api.node.write_all(stops(jobs).collect()).await?;
    Ok(done("stop", &stored, "will be stopped"))
}

pub(crate) async fn remove(
    State(RouterState { api, .. }): State<RouterState>,
    Path(id): Path<String>,
) -> ApiResult<Done> {
    let (_turn, stored) = submit::take_turn(&api.node, &id).await?;
    if !stored.unfinished(&api.node)?.is_empty() {
        let (message, id) = (format!("pipeline {} has not ended", stored.id), stored.id);
        return Err(ErrorBody::new(ErrorCode::Conflict, message, format!("first use: fnode pipeline stop {id}")).into());
    }
    api.node.write_all(stored.removal()).await?;
    Ok(done("remove", &stored, "was removed; its jobs stay"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_means_the_pipeline_of_the_caller_and_is_never_guessed_among_users() {
        let pipeline = |(number, user): (u8, &str)| {
            (GroupId([number; 16]), Pipeline { name: "etl".to_owned(), user: user.to_owned(), ..Pipeline::default() })
        };
        let all = [(1, "eve"), (2, "eve"), (3, "ada")].map(pipeline);
        let find = |count: usize, caller| {
            by_name(&all[..count], "etl", caller).map(|found| found.map(|(id, _)| id.0[0])).map_err(|error| error.code)
        };
        assert_eq!([find(3, "eve"), find(3, "ada"), find(2, "root")], [Ok(Some(2)), Ok(Some(3)), Ok(Some(2))]);
        assert_eq!([find(3, "root"), find(0, "eve")], [Err(ErrorCode::Ambiguous), Ok(None)]);
    }
}

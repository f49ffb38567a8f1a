//! The jobs of which work consists, for `GET /names/{name}`, for changes of a whole sweep, and for `--after`.

use api::error::ErrorBody;
use api::job::names::{NameQuery, WorkInfo};
use axum::Json;
use daemon::{NodeError, NodeHandle};
use proto::history::event::{Event, Mark};
use proto::history::record::GroupRecord;
use proto::model::job::{Dependency, Trigger};
use proto::names::{WorkKind, after_pipeline};
use proto::pipeline::{Round, Step, collection};
use proto::sweep::{ROUNDS_MAX, round_group};
use proto::{GroupId, JobId, Member};

use super::names::resolve;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::route::{Right, Route};

/// All rounds, if `id` is a sweep. Otherwise only `id`, with the record of its group.
pub(crate) fn rounds(node: &NodeHandle, id: JobId) -> Result<Vec<(JobId, GroupRecord)>, NodeError> {
    let read = |group| Ok(node.group(group)?.map(|record| (JobId { group, ..id }, record)));
    let count = if id.member == Member::Only { ROUNDS_MAX } else { 1 };
    (0..count).map_while(|round| read(round_group(id.group, round)).transpose()).collect()
}

/// The rounds after the first one that have not ended.
pub(crate) fn later_rounds(node: &NodeHandle, id: JobId) -> Result<Vec<JobId>, NodeError> {
    Ok(rounds(node, id)?.into_iter().skip(1).filter(|(_, round)| !round.is_finished()).map(|(id, _)| id).collect())
}

/// The events that give a new round the protection and the tags of its sweep.
pub(crate) fn inherited_marks(node: &NodeHandle, sweep: GroupId, round: GroupId) -> Result<Vec<Event>, NodeError> {
    let marks = node.group(sweep)?.unwrap_or_default().marks;
    let tags = marks.tags.clone().into_iter().filter(|(key, _)| proto::cluster::edits::is_inherited_tag(key));
    let tags = tags.filter_map(|(key, (_, value))| Some(Mark::Tagged { key, value: value? }));
    let all = tags.chain(marks.kept.map(|(_, is_kept)| Mark::Kept(is_kept)));
    Ok(all.map(|mark| Event::Marked { job: JobId::only(round), mark }).collect())
}

fn steps(node: &NodeHandle, pipeline: GroupId) -> Result<Vec<Step>, NodeError> {
    Ok(Round::all(&collection(pipeline).all(node)?).pop().unwrap_or_default().steps)
}

/// What a job waits for if it comes after the work `text`.
pub(crate) async fn dependencies(node: &NodeHandle, text: &str, trigger: Trigger) -> Result<Vec<Dependency>, ApiError> {
    let work = resolve(node, text, &NameQuery { run: true, ..NameQuery::default() }).await?;
    match work.kind {
        WorkKind::Pipeline => Ok(after_pipeline(&steps(node, work.id.group)?, trigger)),
        WorkKind::Service => {
            let hint = format!("to submit when it serves, first use: fnode wait {text}");
            Err(ErrorBody::bad_input(format!("service {text} has no end that a job could wait for"), hint).into())
        }
        _ => Ok(vec![Dependency { on: work.id, trigger }]),
    }
}

pub(crate) fn route() -> Route {
    let summary = "Get the kind, the id and the user of the work that a name, an id or SWEEP/best means";
    Route::new(axum::http::Method::GET, "/names/{name}", Right::Reader, summary, show)
        .asks::<NameQuery>()
        .gives::<WorkInfo>()
}

async fn show(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidQuery(query): ValidQuery<NameQuery>,
) -> ApiResult<WorkInfo> {
    let work = resolve(&node, &name, &query).await?;
    let jobs = match work.kind {
        WorkKind::Pipeline => steps(&node, work.id.group)?.iter().filter_map(|it| Some(it.job?.to_string())).collect(),
        WorkKind::Schedule | WorkKind::Service => Vec::new(),
        _ => rounds(&node, work.id)?.iter().map(|(id, _)| id.to_string()).collect(),
    };
    let id = if work.kind.has_unique_name() { name } else { work.id.to_string() };
    Ok(Json(WorkInfo { kind: work.kind, id, user: work.user, project: work.project, jobs }))
}

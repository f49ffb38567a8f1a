//! Handlers for the state of the stored files: the report, checks, damaged files, and the handover of a node.

use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::storage::{DeletionEstimate, DeletionQuery, HandoverState, KeptJobs, StorageQuery, StorageReport};
use axum::Json;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use daemon::NodeHandle;
use daemon::cleanup::estimate::estimate;
use proto::history::event::Event;
use proto::history::record::Marks;
use proto::version::AssetKind;
use proto::{JobId, Member, NodeId};
use tokio::time::Instant;

use super::jobs::change::deleted_with;
use crate::auth::blocking::blocking;
use crate::auth::rights::{self, Level};
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::{job_id, job_records, node_id, view};
use crate::route::Right::{Admin, Owner, Reader};
use crate::route::Route;

const KEPT_MAX: usize = 100;
/// Maximum time for which the removal of a node waits for its handover, and the interval for looking.
const HANDOVER_MAX: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    use axum::http::Method as M;
    vec![
        Route::new(M::GET, "/storage/report", Reader, "Get the copies of all files, the risks, and who uses the space", report).asks::<StorageQuery>().gives::<StorageReport>(),
        Route::new(M::GET, "/storage/deletion", Reader, "Get the space that a deletion would free", deletion).asks::<DeletionQuery>().gives::<DeletionEstimate>().internal(),
        Route::new(M::POST, "/storage/check", Owner, "Let all nodes begin to hash their files and journals", check).gives::<Done>(),
        Route::new(M::POST, "/storage/accept-loss", Admin, "Give up the items that have no copy", accept_loss).gives::<Done>(),
        Route::new(M::GET, "/storage/damaged/{id}", Reader, "Get a damaged file as it is", damaged),
        Route::new(M::GET, "/jobs/{id}/kept", Reader, "Get the kept jobs that the deletion of a job would include", kept).gives::<KeptJobs>().internal(),
        Route::new(M::GET, "/nodes/{node}/handover", Reader, "Get what the cluster would lack without a node", handover).gives::<HandoverState>().internal(),
    ]
}

/// Items without a project may belong to a closed one.
fn sight() -> impl Fn(&str) -> bool + Sync {
    let visible = rights::visible();
    move |project| visible.is_everything() || (!project.is_empty() && visible.allows(project))
}

async fn report(node: NodeHandle, ValidQuery(query): ValidQuery<StorageQuery>) -> ApiResult<StorageReport> {
    Ok(Json(node.keeper().report(query.fresh, &sight()).await?))
}

async fn deletion(node: NodeHandle, ValidQuery(mut query): ValidQuery<DeletionQuery>) -> ApiResult<DeletionEstimate> {
    let (node, mut projects) = (&node, Vec::from_iter(Some(query.project.clone()).filter(|it| !it.is_empty())));
    if !query.job.is_empty() {
        let (id, handle) = (job_id(node, &query.job).await?, node.clone());
        projects.extend(job_records(node, id).await?.0.submitted.map(|it| it.spec.project.clone()));
        let jobs = blocking(move || deleted_with(&handle, id)).await?;
        query.job = jobs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    }
    for (kind, text) in [(AssetKind::Dataset, &mut query.dataset), (AssetKind::Model, &mut query.model)] {
        if !text.is_empty() {
            let (project, stored) = crate::versions::to_delete(node, kind, text).await?;
            projects.push(project);
            *text = stored;
        }
    }
    projects.iter().try_for_each(|project| rights::require(project, Level::Read))?;
    if projects.is_empty() && query.user.is_empty() {
        return Err(ErrorBody::bad_input(
            "nothing to delete is named",
            "name a job, a project, a user, a dataset or a model",
        )
        .into());
    }
    if projects.is_empty() && !rights::visible().is_everything() {
        return Err(ErrorBody::new(ErrorCode::Forbidden, "you cannot read all projects", "name a project, too").into());
    }
    Ok(Json(estimate(node.cleanup(), query).await?))
}

async fn kept(node: NodeHandle, Path(id): Path<String>) -> ApiResult<KeptJobs> {
    let (id, node) = (job_id(&node, &id).await?, node.clone());
    blocking(move || {
        let (is_kept, mut kept) =
            (|marks: &Marks| marks.kept.is_some_and(|(_, kept)| kept) && !marks.deleted, Vec::new());
        for JobId { group, member } in deleted_with(&node, id)? {
            kept.extend(node.group(group)?.filter(|it| is_kept(&it.marks)).map(|_| JobId { group, member }));
            for found in daemon::in_batches(None, |after, max| node.jobs().jobs_of(group, after, max)) {
                let (other, job) = found?;
                let is_meant = member == Member::Only || member == other;
                kept.extend((is_meant && is_kept(&job.marks)).then_some(JobId { group, member: other }));
            }
        }
        Ok::<_, ApiError>(Json(KeptJobs { jobs: kept.iter().take(KEPT_MAX).map(ToString::to_string).collect() }))
    })
    .await
}

async fn check(node: NodeHandle) -> ApiResult<Done> {
    let absent = node.keeper().check_everywhere().await?.join(", ");
    let except = if absent.is_empty() { absent } else { format!(", except for {absent} (away)") };
    Ok(done("check", To::Node(node.me()), format!("all nodes check their files and journals{except}")))
}

async fn accept_loss(node: NodeHandle) -> ApiResult<Done> {
    let lost = node.keeper().accept_losses().await?;
    let text = if lost.items == 0 { "nothing is lost".to_owned() } else { format!("accepted the loss of {lost}") };
    Ok(done("forget", To::Node(node.me()), text))
}

/// As for any blob, the hash is its secret.
async fn damaged(node: NodeHandle, Path(id): Path<String>) -> Result<impl IntoResponse, ApiError> {
    let id = id
        .parse()
        .map_err(|_| ErrorBody::bad_input("a hash has 64 hexadecimal digits", "copy it from fnode storage"))?;
    Ok(([(CONTENT_TYPE, "application/octet-stream")], Body::from_stream(node.keeper().clone().salvage(id).await?)))
}

async fn handover(handle: NodeHandle, Path(node): Path<String>) -> ApiResult<HandoverState> {
    let (view, names) = view(&handle).await?;
    Ok(Json(handle.keeper().handover(node_id(&view, &names, &node)?, &sight()).await?))
}

/// Drains a node that is about to be removed, and waits until others have its files. Fails if a last copy stays on it.
pub(super) async fn hand_over(node: &NodeHandle, id: NodeId, name: &str) -> Result<(), ApiError> {
    let (began, sight) = (Instant::now(), sight());
    let mut state = node.keeper().handover(id, &sight).await?;
    if state.copying.items > 0 {
        node.write(Event::MemberDrained { node: id, drained: true }).await?;
    }
    let was_reachable = state.is_reachable;
    while state.copying.items > 0 && began.elapsed() < HANDOVER_MAX {
        tokio::time::sleep(LOOK_EVERY).await;
        state = node.keeper().handover(id, &sight).await?;
    }
    let (why, hint) = if state.copying.items > 0 {
        (format!("it is still handing over {}", state.copying), "try again later".to_owned())
    } else if state.last_copies.items > 0 {
        let first = state.at_risk.first().map(|it| format!(", such as {}: {}", it.what, it.state.why()));
        let remedy = state.at_risk.first().map_or("see fnode storage", |it| it.state.remedy());
        (
            format!("it has the only copy of {}{}", state.last_copies, first.unwrap_or_default()),
            format!("{remedy}, or give them up with --force"),
        )
    } else if was_reachable && !state.is_reachable {
        ("it went away during its handover".to_owned(), "start it, or try again if it is lost".to_owned())
    } else {
        return Ok(());
    };
    Err(ErrorBody::new(ErrorCode::Conflict, format!("{name} was not removed: {why}"), hint).into())
}

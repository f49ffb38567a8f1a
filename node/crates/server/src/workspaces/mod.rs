//! The routes about workspaces. `start.rs` submits their jobs, `describe.rs` shows them, and `browser.rs` forwards the
//! requests of their users' browsers. The node that runs a workspace saves and stops it (`daemon::jobs::workspaces`).

pub(crate) mod browser;
pub(crate) mod controller;
mod describe;
pub(crate) mod start;

use std::sync::Arc;
use std::time::Duration;

use api::Done;
use api::blob::Outputs;
use api::error::{ErrorBody, ErrorCode};
use api::submit::{Resolved, SubmitRequest};
use api::workspace::{
    KeepWorkspaceRequest, WorkspaceDetails, WorkspaceFilesQuery, WorkspaceQuery, WorkspaceStatus, Workspaces,
};
use axum::Json;
use daemon::versions::Polled;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::history::event::Event;
use proto::version::{Version, to_text};
use proto::workspace::{AGENT, REQUESTS, Requests, StoredWorkspace, WORKSPACES, collection, name_events};
use proto::{ContentId, GroupSpec, JobId};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::transfer::output_file;
use crate::{submission, turns};
use describe::Surroundings;

const KEEP_MAX_S: u32 = 30 * 24 * 3_600;
/// After this time, a request for files asks to be repeated. They are fetched meanwhile.
const FETCH_WAIT: Duration = Duration::from_secs(10);
/// A node whose disk is full records a stop only when it has room again.
const STOP_WAIT: Duration = Duration::from_secs(10);

async fn read(node: &NodeHandle, name: &str) -> Result<Option<StoredWorkspace>, ApiError> {
    let (node, name) = (node.clone(), name.to_owned());
    if proto::workspace::is_name(&name) { blocking(move || node.versions().workspace(&name)).await } else { Ok(None) }
}

async fn find(node: &NodeHandle, name: &str) -> Result<StoredWorkspace, ApiError> {
    let missing = || ErrorBody::not_found(format!("there is no workspace {name:?}"), "see fnode workspace list").into();
    read(node, name).await?.ok_or_else(missing)
}

/// The newest state of a workspace that the caller may change.
async fn find_own(node: &NodeHandle, name: &str) -> Result<StoredWorkspace, ApiError> {
    node.replication().catch_up().await?;
    let stored = find(node, name).await?;
    rights::require_owner(&format!("workspace {name}"), &stored.workspace.user, &stored.workspace.project)?;
    Ok(stored)
}

/// The newest job of a workspace, which has its rights. If that is not known, it has all that it could have.
fn spec_of(node: &NodeHandle, StoredWorkspace { workspace, .. }: &StoredWorkspace) -> Result<Arc<GroupSpec>, ApiError> {
    if let Some(submitted) = node.group(workspace.job)?.filter(|it| !it.marks.deleted).and_then(|it| it.submitted) {
        return Ok(submitted.spec);
    }
    let SubmitRequest { project, secrets, .. } = describe::request_of(workspace);
    let request = SubmitRequest { project, secrets, command: AGENT.map(str::to_owned).to_vec(), ..Default::default() };
    Ok(Arc::new(request.to_spec(Resolved { user: workspace.user.clone(), ..Resolved::default() })?))
}

/// Fails unless the caller may act as the workspace's user, use its secrets and read its inputs.
fn require_rights(node: &NodeHandle, stored: &StoredWorkspace) -> Result<(), ApiError> {
    let spec = spec_of(node, stored)?;
    submission::work::require_rights_of(node, &format!("workspace {}", stored.name), &spec)
}

/// The number of workspaces of a project. Blocks.
pub(crate) fn count(node: &NodeHandle, project: &str) -> Result<usize, NodeError> {
    Ok(node.versions().workspaces()?.iter().filter(|stored| stored.workspace.project == project).count())
}

/// The save whose id begins with `id`, or the last one if that is empty.
fn find_save(stored: &StoredWorkspace, id: &str) -> Result<ContentId, ApiError> {
    let saves = stored.history.listed().into_iter().map(|listed| listed.save.manifest);
    let found: Vec<ContentId> = saves.filter(|manifest| manifest.to_string().starts_with(id)).collect();
    let (name, hint) = (&stored.name, format!("see fnode workspace show {}", stored.name));
    match found[..] {
        [] if id.is_empty() => Err(ErrorBody::not_found(format!("workspace {name} has no save yet"), hint).into()),
        [] => Err(ErrorBody::not_found(format!("workspace {name} has no save {id:?}"), hint).into()),
        [first, ..] if id.is_empty() || found.len() == 1 => Ok(first),
        _ => Err(ErrorBody::new(ErrorCode::Ambiguous, format!("several saves begin with {id:?}"), hint).into()),
    }
}

fn stop_event(stored: &StoredWorkspace) -> Event {
    Event::StopRequested { job: JobId::only(stored.workspace.job) }
}

async fn details(node: &NodeHandle, name: &str) -> ApiResult<WorkspaceDetails> {
    describe::details(node, &find(node, name).await?).await.map(Json)
}

pub(crate) async fn list(node: NodeHandle, ValidQuery(query): ValidQuery<WorkspaceQuery>) -> ApiResult<Workspaces> {
    let (handle, visible, around) = (node.clone(), rights::visible(), Surroundings::read(&node).await?);
    let mut workspaces = Vec::new();
    for stored in blocking(move || handle.versions().workspaces()).await? {
        if visible.lists([&query.project, &query.user], &stored.workspace.project, &stored.workspace.user) {
            workspaces.push(describe::info(&node, &stored, &around).await?);
        }
    }
    Ok(Json(Workspaces { workspaces }))
}

pub(crate) async fn show(node: NodeHandle, Path(name): Path<String>) -> ApiResult<WorkspaceDetails> {
    details(&node, &name).await
}

pub(crate) async fn stop(node: NodeHandle, Path(name): Path<String>) -> ApiResult<WorkspaceDetails> {
    let _turn = turns::here(WORKSPACES.name()).await;
    let stored = find_own(&node, &name).await?;
    if describe::is_wanted(&node, &stored)? {
        let message = format!("this node cannot record the stop of workspace {name} yet; its disk may be full");
        let late =
            ErrorBody::new(ErrorCode::DiskFull, message, "free some space; then the workspace is saved and stops");
        tokio::time::timeout(STOP_WAIT, node.write(stop_event(&stored))).await.map_err(|_| late)??;
    }
    details(&node, &name).await
}

/// Asks the node of the workspace to save it now. `is_saving` is true until that is done.
pub(crate) async fn save(node: NodeHandle, Path(name): Path<String>) -> ApiResult<WorkspaceDetails> {
    let _turn = turns::here(WORKSPACES.name()).await;
    let stored = find_own(&node, &name).await?;
    if describe::status(&node, &stored)? == WorkspaceStatus::Running {
        let served = stored.history.newest().map_or(0, |session| session.served);
        let saves = stored.requests.saves.max(served).saturating_add(1);
        request(&node, &stored, Requests { saves, ..stored.requests }).await?;
    }
    details(&node, &name).await
}

pub(crate) async fn keep(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidJson(KeepWorkspaceRequest { for_s }): ValidJson<KeepWorkspaceRequest>,
) -> ApiResult<WorkspaceDetails> {
    if for_s > KEEP_MAX_S {
        let hint = "for more, use fnode workspace start --idle never";
        return Err(ErrorBody::bad_input("a workspace can be kept for at most 30 days", hint).into());
    }
    let _turn = turns::here(WORKSPACES.name()).await;
    let stored = find_own(&node, &name).await?;
    let keep_until_unix_ms = if for_s == 0 { 0 } else { unix_ms() + u64::from(for_s) * 1_000 };
    request(&node, &stored, Requests { keep_until_unix_ms, ..stored.requests }).await?;
    details(&node, &name).await
}

async fn request(node: &NodeHandle, stored: &StoredWorkspace, requests: Requests) -> Result<(), NodeError> {
    node.write(collection(stored.workspace.id).put(REQUESTS, &to_text(&requests))).await
}

pub(crate) async fn remove(node: NodeHandle, Path(name): Path<String>) -> ApiResult<Done> {
    let _turn = turns::here(WORKSPACES.name()).await;
    let stored = find_own(&node, &name).await?;
    let mut events = name_events(&name, stored.workspace.id, None);
    events.extend(collection(stored.workspace.id).clear(&node)?);
    if describe::is_wanted(&node, &stored)? {
        crate::preview::effect("its programs end".to_owned());
        events.push(stop_event(&stored));
    }
    crate::preview::effect("all its files and saves are deleted".to_owned());
    crate::preview::end()?;
    // Nodes erase the files of a save like those of a removed version.
    let removals = stored.manifests().into_iter().map(|manifest| Version { manifest, ..Version::default() }.removal());
    events.extend(removals.map(|(name, text)| proto::Collection::plain("removed-saves").put(&name, &text)));
    node.write_all(events).await?;
    let done = format!("workspace {name} and its saves were removed");
    Ok(Json(Done { action: "remove".to_owned(), done, ..Done::default() }))
}

/// Brings the files of a save to this node, and lists them.
pub(crate) async fn files(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidQuery(query): ValidQuery<WorkspaceFilesQuery>,
) -> ApiResult<Outputs> {
    let stored = find_own(&node, &name).await?;
    if !rights::private::sees_files_of(&stored.workspace.user) {
        let message = format!("only {} can get the files of workspace {name}", stored.workspace.user);
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask that user for them").into());
    }
    let (id, series) = (find_save(&stored, &query.save)?, collection(stored.workspace.id));
    if let Polled::Running(_) = node.versions().hold(series.name(), id, FETCH_WAIT).await? {
        let message = "the files are still on their way to this node";
        return Err(ErrorBody::new(ErrorCode::Busy, message, "repeat the request").into());
    }
    let manifest = node.replication().fetch_manifest(id).await?;
    rights::private::allow_listed(&node, &manifest).await?;
    Ok(Json(Outputs {
        job: stored.workspace.job.to_string(),
        manifest: id.to_string(),
        total_bytes: manifest.total_bytes(),
        files: manifest.files.iter().map(output_file).collect(),
        removed: Vec::new(),
        times: None,
    }))
}

//! Converts the documents and the job of a workspace into the types of the API. Nothing here asks another node.

use std::collections::BTreeSet;

use api::ending::{EndReason, EndingInfo};
use api::submit::SubmitRequest;
use api::workspace::{SaveInfo, WorkspaceDetails, WorkspaceInfo, WorkspaceStatus};
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::version::from_text;
use proto::workspace::{DISK_FULL, Listed, Named, Session, StoredWorkspace, Workspace};
use proto::{Ending, JobId, NodeId};

use crate::auth::blocking::blocking;
use crate::describe::Names;
use crate::error::ApiError;
use crate::explain;
use crate::lookup::view;
use crate::versions::labels::LabelForm;

/// Time for which a second version causes a warning.
const SECOND_VERSION_WARNED_MS: u64 = 3 * 24 * 3_600_000;
/// Time in which the submission of a job follows the document that names it.
const SUBMITTED_WITHIN_MS: u64 = 30_000;

/// What the descriptions of all workspaces need to know about the cluster.
pub(super) struct Surroundings {
    names: Names,
    /// The reachable nodes whose disks are full. They cannot write that into the log, so it comes from their adverts.
    full: BTreeSet<NodeId>,
    /// The workspaces that have lost their names.
    renamed: Vec<Named>,
}

impl Surroundings {
    pub(super) async fn read(node: &NodeHandle) -> Result<Self, ApiError> {
        let ((view, names), handle) = (view(node).await?, node.clone());
        let reachable = view.nodes.iter().filter(|&(&id, seen)| seen.connected || id == view.me);
        let full = reachable.filter(|(_, seen)| seen.is_disk_full());
        let full = full.map(|(&id, _)| id).collect();
        let mut renamed = blocking(move || handle.versions().workspace_names()).await?;
        renamed.retain(|it| it.lost_name.is_some());
        Ok(Self { names, full, renamed })
    }

    /// The warning that the workspace cannot be saved at present.
    pub(super) fn full_disk(&self, stored: &StoredWorkspace) -> Option<String> {
        let open = stored.history.newest().filter(|session| !session.is_closed && self.full.contains(&session.node))?;
        Some(format!("{DISK_FULL} on {}, so changes are not saved", self.names.name(open.node)))
    }

    fn name_warning(&self, stored: &StoredWorkspace) -> Option<String> {
        let own = Some(&stored.name);
        self.renamed.iter().find_map(|Named { name, lost_name, .. }| match lost_name {
            Some(lost) if Some(name) == own => Some(format!(
                "it was created as {lost}, but another workspace got that name at the same time; to accept the new \
                 name, run: fnode workspace start {name}"
            )),
            lost if lost.as_ref() == own => Some(format!(
                "two workspaces got this name at the same time; the other one has its files, and is now called {name}"
            )),
            _ => None,
        })
    }
}

pub(super) fn request_of(workspace: &Workspace) -> SubmitRequest {
    from_text(&workspace.request).unwrap_or_default()
}

pub(super) fn status(node: &NodeHandle, stored: &StoredWorkspace) -> Result<WorkspaceStatus, NodeError> {
    let id = stored.workspace.job;
    let Some(group) = node.group(id)?.filter(|group| group.submitted.is_some()) else {
        let is_new = unix_ms().abs_diff(id.unix_ms()) < SUBMITTED_WITHIN_MS;
        return Ok(if is_new { WorkspaceStatus::Starting } else { WorkspaceStatus::Stopped });
    };
    let job = node.job(JobId::only(id))?.unwrap_or_default();
    let is_ready = |session: &Session| {
        let is_it = |key: &proto::history::record::AttemptKey| {
            (key.id(JobId::only(id)), key.worker) == (session.attempt_id(), session.node)
        };
        session.tools.is_some() && !session.is_closed && job.running().any(is_it)
    };
    Ok(match job.outcome.as_ref().map(|outcome| &outcome.ending) {
        Some(Ending::Stopped | Ending::Exited { code: 0 }) => WorkspaceStatus::Stopped,
        Some(_) => WorkspaceStatus::Failed,
        None if group.is_finished() => WorkspaceStatus::Stopped,
        None if group.stop.is_some() || job.stop.is_some() => WorkspaceStatus::Stopping,
        None if stored.history.newest().is_some_and(is_ready) => WorkspaceStatus::Running,
        None => WorkspaceStatus::Starting,
    })
}

/// Whether it runs or will run.
pub(super) fn is_wanted(node: &NodeHandle, stored: &StoredWorkspace) -> Result<bool, NodeError> {
    Ok(matches!(status(node, stored)?, WorkspaceStatus::Starting | WorkspaceStatus::Running))
}

async fn reason(
    node: &NodeHandle,
    stored: &StoredWorkspace,
    state: WorkspaceStatus,
    names: &Names,
) -> Result<String, NodeError> {
    let id = JobId::only(stored.workspace.job);
    Ok(match state {
        WorkspaceStatus::Running => String::new(),
        WorkspaceStatus::Starting => {
            let (group, explanation) = (node.group(id.group)?.unwrap_or_default(), node.jobs().explain(id).await?);
            let explanation = explanation.map(|explanation| explain::explanation(id, &explanation, &group, names));
            match explanation {
                Some(explanation) => match explanation.worker {
                    Some(worker) => format!("{} prepares its files and packages", worker.name),
                    None => explanation.summary,
                },
                None => String::new(),
            }
        }
        WorkspaceStatus::Stopping | WorkspaceStatus::Stopped => {
            let of_job = |session: &&Session| session.job == id.group && !session.reason.is_empty();
            let session = stored.history.sessions().iter().find(of_job);
            session.map_or_else(|| "it was stopped by request".to_owned(), |session| session.reason.clone())
        }
        WorkspaceStatus::Failed => {
            let outcome = node.job(id)?.and_then(|job| job.outcome);
            let ending = outcome.map(|outcome| EndingInfo::from(&outcome.ending));
            let text = ending.map(|ending| failure(ending, request_of(&stored.workspace).image)).unwrap_or_default();
            format!("{text}; see fnode workspace logs {}", stored.name)
        }
    })
}

/// Engines report a missing program with these exit codes, and their messages may not name it.
fn failure(ending: EndingInfo, image: Option<String>) -> String {
    match image.filter(|_| matches!((ending.reason, ending.exit_code), (EndReason::Exited, 1 | 126 | 127))) {
        Some(image) => format!("{}; check that the image {image} has python3, which a workspace needs", ending.text),
        None => ending.text,
    }
}

fn warnings(
    stored: &StoredWorkspace,
    saves: &[SaveInfo],
    stops_unix_ms: Option<u64>,
    around: &Surroundings,
) -> Vec<String> {
    let (name, now, mut warnings) = (&stored.name, unix_ms(), Vec::new());
    if let Some(stops) = stops_unix_ms {
        let left_s = stops.saturating_sub(now).div_ceil(1_000);
        let left = if left_s < 120 { format!("{left_s} s") } else { format!("{} minutes", left_s / 60) };
        warnings.push(format!("it is idle and stops in {left}; use it, or run: fnode workspace keep {name} 4h"));
    }
    warnings.extend(around.full_disk(stored).map(|text| format!("{text}; free some space there")));
    for session in stored.history.sessions().iter().filter(|session| !session.problem.is_empty()) {
        let advice = match session.is_salvage() {
            true => "; a crash may have left them incomplete, so check what you need, and delete that directory",
            false => "; they return when the workspace starts there, or you can delete that directory",
        };
        warnings.push(format!("{}{}", session.problem, if session.has_left_files() { advice } else { "" }));
    }
    warnings.extend(around.name_warning(stored));
    let is_recent = |save: &&SaveInfo| now.saturating_sub(save.saved_unix_ms) < SECOND_VERSION_WARNED_MS;
    for SaveInfo { id, node, .. } in saves.iter().filter(is_recent).filter(|save| save.is_second_version) {
        let get = format!("fnode workspace get {name} --from {id}");
        let is_its_salvage = |it: &Session| it.is_salvage() && it.saves.iter().any(|it| it.manifest.short() == *id);
        let has_crashed = stored.history.sessions().iter().any(is_its_salvage);
        let doubt = if has_crashed { " and may be incomplete, because it has crashed" } else { "" };
        warnings
            .push(format!("{} had later changes, which are a conflict copy{doubt}; get them with: {get}", node.name));
    }
    warnings
}

fn saves(stored: &StoredWorkspace, names: &Names) -> Vec<SaveInfo> {
    let describe = |Listed { save, node, is_second_version }: Listed| SaveInfo {
        id: save.manifest.short(),
        saved_unix_ms: save.unix_ms,
        node: names.of(node),
        files: save.files,
        total_bytes: save.bytes,
        copies: save.copies,
        is_second_version,
    };
    stored.history.listed().into_iter().map(describe).collect()
}

pub(super) async fn info(
    node: &NodeHandle,
    stored: &StoredWorkspace,
    around: &Surroundings,
) -> Result<WorkspaceInfo, ApiError> {
    let names = &around.names;
    let (workspace, state, saves) = (&stored.workspace, status(node, stored)?, saves(stored, names));
    let (request, keep_until) = (request_of(workspace), stored.requests.keep_until_unix_ms);
    let running = stored.history.newest().filter(|_| state == WorkspaceStatus::Running);
    // The node of the workspace ends its warning a moment after the request to keep it.
    let stops_unix_ms = running.and_then(|session| session.stops_unix_ms).filter(|&stops| stops >= keep_until);
    Ok(WorkspaceInfo {
        name: stored.name.clone(),
        project: workspace.project.clone(),
        user: workspace.user.clone(),
        state,
        reason: reason(node, stored, state, names).await?,
        warnings: warnings(stored, &saves, stops_unix_ms, around),
        node: stored.history.newest().map(|session| names.of(session.node)),
        job: workspace.job.to_string(),
        cpu_milli: request.cpu_milli,
        memory_bytes: request.memory_bytes,
        gpus: request.gpus,
        idle_s: workspace.idle_s,
        stops_unix_ms,
        keep_until_unix_ms: (keep_until > unix_ms()).then_some(keep_until),
        tools: running.and_then(|session| session.tools.clone()).unwrap_or_default(),
        created_unix_ms: workspace.id.unix_ms(),
        last_save: saves.into_iter().next(),
        is_saving: running.is_some_and(|session| session.served < stored.requests.saves),
    })
}

pub(super) async fn details(node: &NodeHandle, stored: &StoredWorkspace) -> Result<WorkspaceDetails, ApiError> {
    let around = Surroundings::read(node).await?;
    let mut request = request_of(&stored.workspace);
    LabelForm::Shown.apply(node, &stored.workspace.project, &mut request)?;
    crate::auth::rights::foreign::shorten_references(&mut request);
    Ok(WorkspaceDetails {
        workspace: info(node, stored, &around).await?,
        save_every_s: stored.workspace.save_every_s,
        own_tools: stored.workspace.tools.clone(),
        request,
        saves: saves(stored, &around.names),
    })
}

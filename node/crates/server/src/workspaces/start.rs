//! Creates, starts and moves workspaces. Each start is an ordinary submission, which is checked like any other.

use std::collections::BTreeSet;

use api::error::{ErrorBody, ErrorCode};
use api::submit::{Choices, DependencyInfo, Packages, SubmitRequest, TriggerOption};
use api::version::{AssetKind, InputRequest};
use api::workspace::{MoveWorkspaceRequest, StartWorkspaceRequest, WorkspaceDetails};
use daemon::{NodeError, NodeHandle, ViewSnapshot, unix_ms};
use proto::version::series::{bare_name, lasting_name};
use proto::version::{Asset, to_text};
use proto::workspace::{AGENT, StoredWorkspace, WORKSPACES, Workspace, collection, is_name, name_events};
use proto::{DOCUMENT_MAX, GroupId, JobId, NodeId};
use rules::service::Nodes;

use super::describe::{self, Surroundings, request_of};
use super::{details, find_own, find_save, read, require_rights, spec_of, stop_event};
use crate::auth::acting_user::user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::describe::Names;
use crate::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson};
use crate::lookup::{node_id, view};
use crate::submission::{self, accept, bundle_of, checked_spec};
use crate::turns;
use crate::versions::labels::LabelForm;

const WORKSPACES_MAX: usize = 500;
const OWN_TOOLS_MAX: usize = 16;
const IDLE_DEFAULT_S: u32 = 3_600;
const SAVE_EVERY_DEFAULT_S: u32 = 60;
/// A person waits for it, so it starts before the waiting jobs of its user.
const PRIORITY_DEFAULT: i32 = 1_000;
/// Limits for the datasets of the project that a workspace gets without being asked. They are fetched before it starts.
const DATASETS_MAX: usize = 32;
const DATASETS_MAX_BYTES: u64 = 4 << 30;

pub(crate) async fn start(
    node: NodeHandle,
    caller: Caller,
    ValidJson(request): ValidJson<StartWorkspaceRequest>,
) -> ApiResult<WorkspaceDetails> {
    let (node, name) = (&node, &request.name);
    check(&request)?;
    let _turn = turns::here(WORKSPACES.name()).await;
    let _of_cluster = turns::take(node, &format!("workspace {name}")).await?;
    let (view, names) = view(node).await?;
    let preferred = (!request.node.is_empty()).then(|| node_id(&view, &names, &request.node)).transpose()?;
    let before = read(node, name).await?;
    let mut stored = match &before {
        Some(before) => {
            rights::require_owner(&format!("workspace {name}"), &before.workspace.user, &before.workspace.project)?;
            require_rights(node, before)?;
            before.clone()
        }
        None => create(node, &caller, &request).await?,
    };
    apply(&mut stored, &request)?;
    match &before {
        Some(before) if describe::is_wanted(node, before)? => {
            let is_on_other_node = preferred.zip(last_node(before)).is_some_and(|(wanted, last)| wanted != last);
            stored.workspace.request = rewritten_request(node, &stored, LabelForm::Stored)?;
            if stored.workspace.request != rewritten_request(node, before, LabelForm::Stored)?
                || !request.from.is_empty()
                || is_on_other_node
            {
                let message = format!("workspace {name} runs, so its resources, its node and its files cannot change");
                let hint = format!("stop it first with: fnode workspace stop {name}");
                return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
            }
            // This also makes a derived name its own.
            if stored != *before || WORKSPACES.get(node, name)?.is_none() {
                node.write_all(name_events(name, stored.workspace.id, Some(&stored.workspace))).await?;
            }
        }
        _ => {
            stored.workspace.restore =
                (!request.from.is_empty()).then(|| find_save(&stored, &request.from)).transpose()?;
            launch(node, &caller, stored, before.as_ref(), preferred).await?;
        }
    }
    details(node, name).await
}

/// Stops the workspace, and starts it on another node when it has been saved.
pub(crate) async fn relocate(
    node: NodeHandle,
    caller: Caller,
    Path(name): Path<String>,
    OptionalJson(request): OptionalJson<MoveWorkspaceRequest>,
) -> ApiResult<WorkspaceDetails> {
    let (node, _turn) = (&node, turns::here(WORKSPACES.name()).await);
    let before = find_own(node, &name).await?;
    if let Some(message) = Surroundings::read(node).await?.full_disk(&before) {
        return Err(ErrorBody::new(ErrorCode::DiskFull, message, "free some space there before the move").into());
    }
    // An admin of the project may move what runs anyway. A limited caller would leave its limit on it.
    if !describe::is_wanted(node, &before)? || submission::work::only_project().is_some() {
        require_rights(node, &before)?;
    }
    let (view, names) = view(node).await?;
    let target = target(node, &before, &request.node, (&view, &names))?;
    let (mut stored, mut job) = (before.clone(), request_of(&before.workspace));
    if !job.nodes.is_empty() {
        job.nodes = BTreeSet::from([names.name(target)]);
    }
    (stored.workspace.request, stored.workspace.restore) = (to_text(&job), None);
    launch(node, &caller, stored, Some(&before), Some(target)).await?;
    details(node, &name).await
}

/// A node with room for the workspace. Without one, it is better to leave the workspace where it is.
fn target(
    node: &NodeHandle,
    stored: &StoredWorkspace,
    wanted: &str,
    (view, names): (&ViewSnapshot, &Names),
) -> Result<NodeId, ApiError> {
    let (name, job, last) = (&stored.name, stored.workspace.job, last_node(stored));
    let submitted = node.group(job)?.and_then(|group| group.submitted);
    let mut requirement = submitted.map(|submitted| submitted.spec.requirement.clone()).unwrap_or_default();
    let wanted = (!wanted.is_empty()).then(|| node_id(view, names, wanted)).transpose()?;
    let refuse = |message: String| ErrorBody::new(ErrorCode::Conflict, message, "see fnode node list");
    if let Some(same) = wanted.filter(|_| wanted == last) {
        return Err(refuse(format!("workspace {name} is already on {}", names.name(same))).into());
    }
    requirement.nodes = wanted.iter().map(|&wanted| names.name(wanted)).collect();
    let found = Nodes { me: view.me, all: &view.nodes }.emptiest(job, &requirement, last.as_slice());
    let which =
        wanted.map_or_else(|| "no other node has".to_owned(), |wanted| format!("{} has no", names.name(wanted)));
    found.filter(|_| found != last).ok_or_else(|| refuse(format!("{which} room for workspace {name}")).into())
}

fn last_node(stored: &StoredWorkspace) -> Option<NodeId> {
    stored.history.newest().map(|session| session.node)
}

fn check(request: &StartWorkspaceRequest) -> Result<(), ErrorBody> {
    if let Some(wrong) = request.tools.keys().chain([&request.name]).find(|name| !is_name(name)) {
        let hint = "use up to 40 lowercase letters, digits and -";
        return Err(ErrorBody::bad_input(format!("{wrong:?} cannot name a workspace or a tool"), hint));
    }
    if request.save_every_s == Some(0) || request.idle_s == Some(1) {
        return Err(ErrorBody::bad_input("the time between saves or the idle time is too short", "use at least 2s"));
    }
    let Some(job) = &request.job else { return Ok(()) };
    if !job.command.is_empty() {
        return Err(ErrorBody::bad_input("a workspace has no command", "add a tool instead"));
    }
    api::options::entrances::WORKSPACE.check_request(job, "name timeout signal retries on-lost checkpoint no-outputs no-capture archive warm no-bundle no-entrypoint params")
}

async fn create(
    node: &NodeHandle,
    caller: &Caller,
    request: &StartWorkspaceRequest,
) -> Result<StoredWorkspace, ApiError> {
    if node.versions().workspace_names()?.len() >= WORKSPACES_MAX {
        let message = format!("the cluster already has {WORKSPACES_MAX} workspaces");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "remove one with: fnode workspace remove").into());
    }
    let mut job = request.job.clone().unwrap_or_default();
    if job.project.is_empty() {
        job.project = "default".to_owned();
    }
    rights::private::require_bundle(node, &job.bundle, &request.user).await?;
    let first_files = match job.bundle.as_str() {
        "" => None,
        bundle => Some(bundle_of(node, bundle).await?.0.manifest),
    };
    let id = GroupId::v7(unix_ms(), rand::random());
    let workspace = Workspace {
        id,
        project: job.project.clone(),
        user: user(caller, &request.user).await?,
        request: to_text(&job),
        first_files,
        tools: Default::default(),
        idle_s: IDLE_DEFAULT_S,
        save_every_s: SAVE_EVERY_DEFAULT_S,
        job: id,
        restore: None,
    };
    Ok(StoredWorkspace::new(request.name.clone(), workspace, Vec::new()))
}

/// Takes over the settings that the request has.
fn apply(stored: &mut StoredWorkspace, request: &StartWorkspaceRequest) -> Result<(), ErrorBody> {
    let (name, workspace) = (&stored.name, &mut stored.workspace);
    if let Some(job) = &request.job {
        let old = request_of(workspace);
        let is_other = |new: &str, old: &str| !new.is_empty() && new != old;
        if is_other(&job.project, &workspace.project) || is_other(&job.bundle, &old.bundle) {
            let message = format!("workspace {name} exists, and keeps its files and its project {}", workspace.project);
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "choose another name"));
        }
        workspace.request = to_text(&SubmitRequest { project: old.project, bundle: old.bundle, ..job.clone() });
    }
    workspace.idle_s = request.idle_s.unwrap_or(workspace.idle_s);
    workspace.save_every_s = request.save_every_s.unwrap_or(workspace.save_every_s);
    workspace.tools.extend(request.tools.clone());
    workspace.tools.retain(|_, command| !command.is_empty());
    // The rest is for fields that a start sets.
    if workspace.tools.len() > OWN_TOOLS_MAX || to_text(workspace).len() > DOCUMENT_MAX / 2 {
        let message = format!("a workspace can have {OWN_TOOLS_MAX} tools, and 32 KiB of commands and variables");
        return Err(ErrorBody::bad_input(message, "put long texts into files"));
    }
    Ok(())
}

/// Submits a new job for the workspace. It waits for the previous one, which saves the files when it ends.
async fn launch(
    node: &NodeHandle,
    caller: &Caller,
    mut stored: StoredWorkspace,
    before: Option<&StoredWorkspace>,
    preferred: Option<NodeId>,
) -> Result<(), ApiError> {
    if before.is_some_and(|before| request_of(&before.workspace).inputs == request_of(&stored.workspace).inputs) {
        stored.workspace.request = rewritten_request(node, &stored, LabelForm::Loaded)?;
    }
    let mut request = job_request(node, &stored).await?;
    let unfinished = match before {
        Some(before) => node.group(before.workspace.job)?.filter(|group| !group.is_finished()).map(|_| before),
        None => None,
    };
    let wait_for = |before: &StoredWorkspace| DependencyInfo {
        job: JobId::only(before.workspace.job).to_string(),
        trigger: TriggerOption::AllDone,
    };
    request.after.extend(unfinished.map(wait_for));
    let (view, names) = view(node).await?;
    // An admin may move the workspace of somebody else. It still runs as its user.
    let (_, mut spec) = checked_spec(node, caller, &request, &view, &names).await?;
    spec.user.clone_from(&stored.workspace.user);
    if let Some(old) = before.map(|before| spec_of(node, before)).transpose()? {
        submission::work::keep_limit(&old, &mut spec);
    }
    rights::admit(node, &spec).await?;
    let mut asked = request_of(&stored.workspace);
    submission::shells::settle_request(node, &mut spec, &mut asked).await?;
    if asked != request_of(&stored.workspace) {
        stored.workspace.request = to_text(&asked);
    }
    stored.origin().mark(&mut spec, preferred.or(last_node(&stored)));
    if let Some(files) = stored.workspace.first_files.filter(|_| before.is_none()) {
        // This begins the second copy. The node that runs the workspace waits for it.
        node.versions().copy(collection(stored.workspace.id).name(), files).await?;
    }
    let job = GroupId::v7(unix_ms(), rand::random());
    stored.workspace.job = job;
    stored.workspace.request = rewritten_request(node, &stored, LabelForm::Stored)?;
    // A node runs only the job that the document names, so that comes first.
    node.write_all(name_events(&stored.name, stored.workspace.id, Some(&stored.workspace))).await?;
    let accepted = accept(node, Some(job), spec, &view, &names).await;
    if accepted.is_err() && node.group(job)?.is_none() {
        node.write_all(name_events(&stored.name, stored.workspace.id, before.map(|before| &before.workspace))).await?;
    } else if let Some(before) = unfinished {
        node.write(stop_event(before)).await?;
    }
    accepted.map(drop)
}

fn rewritten_request(node: &NodeHandle, stored: &StoredWorkspace, form: LabelForm) -> Result<String, ApiError> {
    let given = request_of(&stored.workspace);
    let mut pinned = given.clone();
    form.apply(node, &stored.workspace.project, &mut pinned)?;
    Ok(if pinned == given { stored.workspace.request.clone() } else { to_text(&pinned) })
}

async fn job_request(node: &NodeHandle, stored: &StoredWorkspace) -> Result<SubmitRequest, ApiError> {
    let (handle, mut request) = (node.clone(), request_of(&stored.workspace));
    let (project, named) = (request.project.clone(), request.inputs.clone());
    request.inputs.extend(blocking(move || datasets_of(&handle, &project, &named)).await?);
    let is_chosen = Choices::of(&request.env).packages.is_some_and(|packages| packages != Packages::None);
    let has_packages = request.environment.is_some() || (is_chosen && request.image.is_none());
    Ok(SubmitRequest {
        id: String::new(),
        user: Some(stored.workspace.user.clone()).filter(|user| rights::may_name(user)).unwrap_or_default(),
        name: format!("workspace {}", stored.name),
        command: AGENT.map(str::to_owned).to_vec(),
        // The files come from a save. The bundle is only needed to build the environment.
        bundle: if has_packages { request.bundle.clone() } else { String::new() },
        checkout: None,
        priority: request.given_priority().unwrap_or(PRIORITY_DEFAULT),
        capture: true,
        keep_outputs: false,
        no_entrypoint: request.image.is_some(),
        ..request
    })
}

/// The latest versions of the project's datasets, the smallest first, except those that the user has `named`. Blocks.
fn datasets_of(node: &NodeHandle, project: &str, named: &[InputRequest]) -> Result<Vec<InputRequest>, NodeError> {
    let kind = proto::version::AssetKind::Dataset;
    let is_named = |key: &str| {
        named.iter().any(|input| {
            let name = input.reference.split('@').next().unwrap_or_default();
            bare_name(name) == bare_name(key) || input.path.starts_with(kind.plural())
        })
    };
    let is_wanted = |(name, asset): &(String, Asset)| asset.project == project && !is_named(name);
    let mut sizes = Vec::new();
    for (name, _) in node.versions().assets(kind)?.into_iter().filter(is_wanted) {
        sizes.extend(node.versions().history(kind, &name)?.versions().last().map(|last| (last.total_bytes, name)));
    }
    sizes.sort();
    let mut total = 0_u64;
    let fitting = sizes.into_iter().take(DATASETS_MAX.saturating_sub(named.len())).take_while(|(bytes, _)| {
        total = total.saturating_add(*bytes);
        total <= DATASETS_MAX_BYTES
    });
    let input = |(_, key): (u64, String)| InputRequest {
        kind: AssetKind::Dataset,
        reference: lasting_name(&key),
        pattern: String::new(),
        path: String::new(),
    };
    Ok(fitting.map(input).collect())
}

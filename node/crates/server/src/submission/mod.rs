//! Checks a request for a job, converts it to a specification, and lets the node accept it. Every feature that starts
//! jobs uses it. `work.rs` limits the rights of jobs that are made from stored ones.

pub(crate) mod work;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::error::{ErrorBody, ErrorCode};
use api::explain::JobExplanation;
use api::job::JobStatus;
use api::submit::{RerunRequest, Resolved, SubmitRequest, SubmitResponse};
use axum::Json;
use blobs::BlobStore;
use daemon::{NodeError, NodeHandle, ViewSnapshot};
use proto::blob::FileKind;
use proto::capacity::UnmetRequirement;
use proto::explain::Explanation;
use proto::feature::{CONDA_LABEL, Feature, user_labels};
use proto::job::{BundleRef, GroupSpec};
use proto::{ContentId, GroupId, JobId, Manifest, Member};

use crate::auth::acting_user::user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::describe::Names;
use crate::error::{ApiError, ApiResult};
use crate::explain;
use crate::lookup::{job_id, node_id, view};
use crate::versions;

/// Maximum time to wait until the nodes report whether they have the required data, and the interval for checking
/// this.
const DATA_LOOKED_FOR: Duration = Duration::from_millis(700);
const DATA_LOOK_EVERY: Duration = Duration::from_millis(25);
/// Maximum number of nodes that a warning names.
const NAMED_MAX: usize = 8;

/// Checks a request and submits its job.
pub(crate) async fn submit(node: &NodeHandle, caller: &Caller, request: &SubmitRequest) -> ApiResult<SubmitResponse> {
    let (view, names) = view(node).await?;
    let (group, spec) = checked_spec(node, caller, request, &view, &names).await?;
    accept(node, group, spec, &view, &names).await
}

/// Checks a request and converts it to a specification. Also returns the id that the client has chosen.
pub(crate) async fn checked_spec(
    node: &NodeHandle,
    caller: &Caller,
    request: &SubmitRequest,
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(Option<GroupId>, GroupSpec), ApiError> {
    let (group, spec) = spec_for_any_project(node, caller, request, view, names).await?;
    rights::check_submission(node, &spec).await?;
    Ok((group, spec))
}

/// Like [`checked_spec`], without the rights and the quotas in the project.
pub(crate) async fn spec_for_any_project(
    node: &NodeHandle,
    caller: &Caller,
    request: &SubmitRequest,
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(Option<GroupId>, GroupSpec), ApiError> {
    request.check()?;
    node.check_member()?;
    check_places(request, view, names)?;
    let group = requested_id(request, node).await?;
    let mut after = Vec::with_capacity(request.after.len());
    for dependency in &request.after {
        // The only possible cycle is a job that depends on its own id, because the id of a new job is not known to
        // others.
        if group.is_some_and(|group| dependency.job.starts_with(&group.to_string())) {
            let message = "the job would wait for itself";
            return Err(ErrorBody::bad_input(message, "use another job with --after").into());
        }
        after.push(job_id(node, &dependency.job).await?);
    }
    let bundle = match request.bundle.as_str() {
        "" => None,
        text => Some(bundle_of(node, text).await?),
    };
    check_environment(request, bundle.as_ref())?;
    check_diff(request, bundle.as_ref())?;
    check_secrets(&request.secrets, node, caller)?;
    let user = user(caller, &request.user).await?;
    let mut spec = request.to_spec(Resolved { bundle: bundle.as_ref().map(|(bundle, _)| *bundle), after, user })?;
    if let Some((_, files)) = &bundle {
        fit_to_files(&mut spec, files)?;
    }
    versions::add_requested(node, &mut spec, &request.inputs).await?;
    crate::images::add_requested(node, &mut spec, request).await?;
    fit_to_environment(node, &mut spec).await?;
    set_lineage(node, &mut spec, caller)?;
    Ok((group, spec))
}

/// Checks that the checkpoint directory can be made among the files of a job, and keeps the job from nodes that cannot
/// unpack them.
pub(crate) fn fit_to_files(spec: &mut GroupSpec, files: &Manifest) -> Result<(), ErrorBody> {
    Feature::AnyNames.require(&mut spec.requirement, files.check_portable().is_err());
    let path = spec.options.checkpoint.as_deref().unwrap_or_default();
    let mut on_the_way =
        path.match_indices('/').map(|(at, _)| &path[..at]).chain([path]).filter_map(|it| files.get(it));
    match on_the_way.find(|entry| entry.kind != FileKind::EmptyDirectory) {
        Some(entry) => {
            let hint = "give --checkpoint a directory of the project, or leave that one out with .fnodeignore";
            Err(ErrorBody::bad_input(format!("{} is a file or a link, and cannot hold checkpoints", entry.path), hint))
        }
        None => Ok(()),
    }
}

/// Keeps a job from nodes that cannot build its environment, or would build another one.
pub(crate) async fn fit_to_environment(node: &NodeHandle, spec: &mut GroupSpec) -> Result<(), ApiError> {
    let wanted = spec.environment.as_ref().filter(|_| !proto::image::has_image(spec));
    let (mut is_project, mut is_conda) = (false, false);
    if let Some((wanted, bundle)) = wanted.zip(spec.bundle) {
        let (files, blobs) = (node.fetch_manifest(bundle.manifest).await?, node.blobs().clone());
        let path = proto::blob::os_path(&wanted.path);
        is_conda = exec::environment::is_conda_file(&path);
        let read = move |path: &std::path::Path| match files.get(path.to_str()?)?.kind {
            FileKind::File { content, .. } => blobs.read_small(content, 16 << 20).ok(),
            _ => None,
        };
        is_project = blocking(move || Ok::<_, NodeError>(exec::environment::needs_project(&path, &read))).await?;
    }
    Feature::Projects.require(&mut spec.requirement, is_project);
    spec.requirement.labels.remove(CONDA_LABEL);
    spec.requirement.labels.extend(is_conda.then(|| (CONDA_LABEL.to_owned(), String::new())));
    Ok(())
}

/// Applies the changes of a request to the specification of the earlier job. They are checked like a new submission.
pub(crate) async fn change(node: &NodeHandle, spec: &mut GroupSpec, request: RerunRequest) -> Result<(), ApiError> {
    if request == RerunRequest::default() {
        return Ok(());
    }
    let image = proto::image::of(spec).map(|image| image.name);
    let required = &mut spec.requirement;
    let gpus = request.gpus.unwrap_or(required.gpus);
    let gpu_memory_bytes = request.gpu_memory_bytes.unwrap_or(if gpus == 0 { 0 } else { required.gpu_memory.0 });
    let kept = |old: Option<&str>| old.filter(|_| gpus > 0).map(str::to_owned);
    let gpu_model = request.gpu_model.or(kept(required.gpu_model()));
    let gpu_vendor = request.gpu_vendor.or(kept(required.gpu_vendor()));
    let gpu_share_bytes = request.gpu_share_bytes.or(required.gpu_share().filter(|_| gpus > 0).map(|share| share.0));
    let needs_gpu = gpu_memory_bytes > 0 || gpu_share_bytes > Some(0) || gpu_model.is_some() || gpu_vendor.is_some();
    let changed = SubmitRequest {
        project: spec.project.clone(),
        name: request.name.unwrap_or_else(|| spec.name.clone()),
        command: request.command.unwrap_or_else(|| spec.command.clone()),
        image,
        params: request.params.unwrap_or_else(|| spec.params_json.clone()),
        cpu_milli: request.cpu_milli.unwrap_or(required.cpu_milli),
        memory_bytes: request.memory_bytes.unwrap_or(required.memory.0),
        gpus: if request.gpus.is_none() { gpus.max(u32::from(needs_gpu)) } else { gpus },
        gpu_memory_bytes,
        gpu_model,
        gpu_vendor,
        gpu_share_bytes,
        timeout_s: request.timeout_s.unwrap_or(spec.timeout_s),
        signal: spec.options.warning.map(Into::into),
        bundle: request.bundle.unwrap_or_default(),
        environment: request.environment,
        checkout: request.checkout,
        ..SubmitRequest::default()
    };
    let bundle = match changed.bundle.as_str() {
        "" => None,
        text => Some(bundle_of(node, text).await?),
    };
    check_environment(&changed, bundle.as_ref())?;
    check_diff(&changed, bundle.as_ref())?;
    let new =
        changed.to_spec(Resolved { bundle: bundle.as_ref().map(|(bundle, _)| *bundle), ..Resolved::default() })?;
    (required.cpu_milli, required.memory) = (new.requirement.cpu_milli, new.requirement.memory);
    (required.gpus, required.gpu_memory) = (new.requirement.gpus, new.requirement.gpu_memory);
    required.choose_gpus(new.requirement.gpu_model(), new.requirement.gpu_vendor());
    required.share_gpus(new.requirement.gpu_share());
    (spec.name, spec.command, spec.params_json) = (new.name, new.command, new.params_json);
    spec.timeout_s = new.timeout_s;
    if let Some((_, files)) = &bundle {
        fit_to_files(spec, files)?;
        (spec.bundle, spec.environment, spec.checkout) = (new.bundle, new.environment, new.checkout);
    }
    if let Some(image) = proto::image::of(spec) {
        crate::images::set(spec, &image);
    }
    if bundle.is_some() {
        fit_to_environment(node, spec).await?;
    }
    Ok(())
}

/// Notes where the submitting job comes from, so that the removal of that node also stops the new job. The new job
/// also inherits a restriction to one project.
pub(crate) fn set_lineage(node: &NodeHandle, spec: &mut GroupSpec, caller: &Caller) -> Result<(), ApiError> {
    spec.origin.submitted_on.clear();
    work::restrict(spec);
    // A replica can submit its own bundle.
    if let Caller::Job(job) = caller
        && let Some(parent) = node.group(job.id.group)?.and_then(|group| group.submitted).map(|it| it.spec)
        && parent.origin.bundle_from.is_some()
        && parent.bundle.map(|bundle| bundle.manifest) == spec.bundle.map(|bundle| bundle.manifest)
    {
        rights::foreign::inherit_sources(&parent, spec);
    }
    match caller {
        Caller::Job(job) if !node.membership().inherit_lineage(spec, job.id)? => {
            let message = "this job comes from a node that was removed, so it cannot submit jobs";
            Err(ErrorBody::new(ErrorCode::Forbidden, message, "submit it again on a member").into())
        }
        _ => Ok(()),
    }
}

/// Names the full disk if that is why a submission was not stored in time.
fn submit_error(node: &NodeHandle, error: NodeError) -> ApiError {
    if matches!(error, NodeError::Timeout) && node.blobs().free_bytes().is_ok_and(|free| free < blobs::RESERVE_BYTES) {
        let message = format!("the disk of {} is full, so the job is not stored yet", node.name());
        return ErrorBody::new(ErrorCode::DiskFull, message, "free some space (fnode gc), then see fnode jobs").into();
    }
    error.into()
}

pub(crate) async fn accept(
    node: &NodeHandle,
    group: Option<GroupId>,
    spec: GroupSpec,
    view: &ViewSnapshot,
    names: &Names,
) -> ApiResult<SubmitResponse> {
    rights::check_submission(node, &spec).await?;
    let jobs = spec.len();
    let first = spec.members().next().unwrap_or(Member::Only);
    let asks_for_data = !spec.requirement.data.is_empty();
    // A part has the inputs of its job, which is already recorded.
    let inputs = if spec.parent.is_none() { proto::version::inputs(&spec) } else { Vec::new() };
    let accepted = node.submit(group, spec).await.map_err(|error| submit_error(node, error))?;
    rights::note_target(accepted.group);
    versions::record_inputs(node, accepted.group, &inputs).await?;
    let id = JobId { group: accepted.group, member: first };
    let mut reported = node.explain(id).await?;
    let looked_for_until = Instant::now() + DATA_LOOKED_FOR;
    while asks_for_data && reported.as_ref().is_some_and(lacks_data) && Instant::now() < looked_for_until {
        tokio::time::sleep(DATA_LOOK_EVERY).await;
        reported = node.explain(id).await?;
    }
    let record = node.group(accepted.group)?.unwrap_or_default();
    let explanation = reported.as_ref().map(|reported| explain::explanation(id, reported, &record, names));
    let state = explanation.as_ref().map_or_else(|| ended_state(node, id), |explanation| explanation.state);
    Ok(Json(SubmitResponse {
        id: accepted.group.to_string(),
        jobs,
        held_by: accepted.held_by.iter().map(|&node| names.of(node)).collect(),
        state,
        node: explanation.as_ref().and_then(|explanation| explanation.worker.clone()),
        warning: match warning(explanation.as_ref()) {
            text if text.is_empty() => held_warning(accepted.held_by.len(), view),
            text => text,
        },
        explanation: explanation.filter(|explanation| explanation.state == JobStatus::Queued),
    }))
}

/// Whether no node is known to have the data. Nodes only look for a path after they have heard of a job that needs
/// it.
fn lacks_data(explanation: &Explanation) -> bool {
    explanation.nodes.iter().all(|(_, lacks)| lacks.iter().any(|unmet| matches!(unmet, UnmetRequirement::Data(_))))
}

/// State of a job that ended before its explanation was requested.
fn ended_state(node: &NodeHandle, id: JobId) -> JobStatus {
    node.job(id).ok().flatten().map_or(JobStatus::Queued, |job| job.state().into())
}

/// Warning for a job that only this node has stored although others are connected.
fn held_warning(holders: usize, view: &ViewSnapshot) -> String {
    let others =
        view.nodes.iter().filter(|(node, seen)| **node != view.me && seen.connected && !seen.is_temporary()).count();
    if holders > 1 || others < 1 + usize::from(view.nodes[&view.me].is_temporary()) {
        return String::new();
    }
    "no other node has stored the job and its files within 5 s; if this node is lost now, the job is lost".to_owned()
}

/// Warning for a job that no node can run, with the nodes that were compared and what the nearest one lacks.
fn warning(explanation: Option<&JobExplanation>) -> String {
    let Some(explanation) = explanation.filter(|explanation| !explanation.fits_somewhere) else {
        return String::new();
    };
    if [crate::explain::NEEDS_NODES, crate::explain::WAITS_FOR_POOL]
        .iter()
        .any(|it| explanation.summary.starts_with(it))
    {
        return format!("the job waits: {}; {}", explanation.summary, explanation.help);
    }
    let nearest = explanation
        .nodes
        .first()
        .map(|near| format!("; the closest match is {}: {}", near.node.name, near.lacks.join(", ")));
    let mut names: Vec<&str> = explanation.nodes.iter().map(|near| near.node.name.as_str()).collect();
    let count = names.len();
    names.sort_unstable();
    names.truncate(NAMED_MAX);
    let more = if count > NAMED_MAX { ", …" } else { "" };
    let nodes = match count {
        1 => "the only node".to_owned(),
        _ => format!("any of the {count} nodes ({}{more})", names.join(", ")),
    };
    format!("this job does not fit on {nodes}{}; it waits until a suitable node joins", nearest.unwrap_or_default())
}

/// Checks that the requested nodes and label keys exist, because unknown ones are usually typing errors. Other
/// requirements may be met by a node that joins later.
fn check_places(request: &SubmitRequest, view: &ViewSnapshot, names: &Names) -> Result<(), ApiError> {
    for wanted in &request.nodes {
        node_id(view, names, wanted)?;
    }
    // Nodes that were started by hand can also form a pool.
    let has_nodes = |name: &str| view.nodes.values().any(|seen| seen.capacity.pool() == Some(name));
    if let Some(name) = request.pool.as_deref().filter(|name| !has_nodes(name)) {
        names.pool(name)?;
    }
    let mut keys: BTreeSet<String> =
        view.nodes.values().flat_map(|seen| user_labels(&seen.capacity.labels).into_keys()).collect();
    keys.extend(names.pools.iter().flat_map(|(pool, _)| pool.labels.keys().cloned()));
    if let Some(unknown) = request.labels.keys().find(|key| !keys.contains(*key)) {
        let existing: Vec<&str> = keys.iter().take(10).map(String::as_str).collect();
        let existing = if existing.is_empty() { "none".to_owned() } else { existing.join(", ") };
        let message = format!("no node has a label {unknown:?}; existing labels: {existing}");
        let hint = format!("add it to a node first: fnode node label NODE {unknown}=VALUE");
        return Err(ErrorBody::not_found(message, hint).into());
    }
    Ok(())
}

/// Checks whether the caller may use the secrets. Whoever submits a job with a secret can read it. A job may
/// therefore only pass on the secrets that it received itself.
pub(crate) fn may_use_secrets(secrets: &BTreeSet<String>, caller: &Caller) -> Result<(), ApiError> {
    let (forbidden, why, hint) = match caller {
        Caller::User { .. } => {
            let why = "belongs to the owner of this node, and its jobs could read it";
            (secrets.first(), why, "submit the job to your own node")
        }
        Caller::Job(job) => {
            let hint = "submit this job with --secret as well";
            (secrets.difference(&job.secrets).next(), "was not given to this job", hint)
        }
        _ => return Ok(()),
    };
    let Some(name) = forbidden else { return Ok(()) };
    let message = format!("secret {name:?} {why}");
    Err(ErrorBody::new(ErrorCode::Forbidden, message, format!("pass the value as a variable, or {hint}")).into())
}

/// Checks that this node has the secrets. The node that runs the job fetches them from here, so a missing one would
/// make the job fail later.
pub(crate) fn check_secrets(secrets: &BTreeSet<String>, node: &NodeHandle, caller: &Caller) -> Result<(), ApiError> {
    may_use_secrets(secrets, caller)?;
    let known = if secrets.is_empty() { BTreeSet::new() } else { node.replication().secret_names()? };
    match secrets.iter().find(|name| !known.contains(*name)) {
        None => Ok(()),
        Some(missing) => {
            let message = format!("{} has no secret {missing:?}", node.name());
            Err(ErrorBody::not_found(message, format!("set it first with: fnode secret set {missing}")).into())
        }
    }
}

/// The id that the client chose for the job. It makes repeated requests safe.
async fn requested_id(request: &SubmitRequest, node: &NodeHandle) -> Result<Option<GroupId>, ApiError> {
    if request.id.is_empty() {
        return Ok(None);
    }
    let group: GroupId = request.id.parse().map_err(|_| {
        ErrorBody::bad_input(format!("{:?} is not a job id", request.id), "use a UUID of version 7, or no id")
    })?;
    let handle = node.clone();
    if blocking(move || handle.group(group)).await?.is_some() {
        let message = format!("job {group} already exists");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "a previous request was accepted").into());
    }
    Ok(Some(group))
}

/// The bundle and its manifest. Missing files are fetched from other nodes.
pub(crate) async fn bundle_of(node: &NodeHandle, text: &str) -> Result<(BundleRef, Manifest), ApiError> {
    let id: ContentId = text.parse().map_err(|_| {
        ErrorBody::bad_input(
            format!("{text:?} is not a content id"),
            "use the manifest from the response of POST /bundles",
        )
    })?;
    let blobs = node.blobs().clone();
    let local = blocking(move || Ok::<_, ApiError>(local_manifest(&blobs, id))).await?;
    let manifest = match local {
        Some(manifest) => manifest,
        None => node.replication().fetch_for_submission(id).await.map_err(|error| match error {
            NodeError::Unreachable(_) => ApiError(ErrorBody::new(
                ErrorCode::Conflict,
                format!("bundle {} is not complete on this node", id.short()),
                "send its manifest with POST /bundles and the missing files with PUT /blobs/{id}",
            )),
            other => other.into(),
        })?,
    };
    let files = u32::try_from(manifest.files.len()).unwrap_or(u32::MAX);
    Ok((BundleRef { manifest: id, total_bytes: manifest.total_bytes(), files }, manifest))
}

/// The manifest, if it and all its files are on this node.
fn local_manifest(blobs: &BlobStore, id: ContentId) -> Option<Manifest> {
    let bytes = blobs.read_small(id, proto::codec::BODY_MAX as u64 + 64).ok()?;
    let manifest: Manifest = proto::codec::decode(&bytes).ok()?;
    manifest.check().ok()?;
    let is_whole = blobs.is_whole(id) || manifest.contents().all(|(content, size)| blobs.has(content) == Some(size));
    is_whole.then_some(manifest)
}

/// Checks that the bundle contains the file of the environment.
fn check_environment(request: &SubmitRequest, bundle: Option<&(BundleRef, Manifest)>) -> Result<(), ErrorBody> {
    let Some(environment) = &request.environment else { return Ok(()) };
    let is_there = bundle.is_some_and(|(_, manifest)| {
        manifest.files.iter().any(|file| {
            let FileKind::File { content, .. } = file.kind else { return false };
            file.path == environment.path && content.to_string() == environment.content
        })
    });
    if is_there {
        return Ok(());
    }
    let message =
        format!("the bundle does not contain the environment file {} with the given content id", environment.path);
    Err(ErrorBody::bad_input(
        message,
        "submit the directory that contains it, or remove the environment from the request",
    ))
}

/// Checks that the bundle contains the diff. The diff is stored together with the bundle.
fn check_diff(request: &SubmitRequest, bundle: Option<&(BundleRef, Manifest)>) -> Result<(), ErrorBody> {
    let Some(diff) = request.checkout.as_ref().and_then(|checkout| checkout.diff.as_ref()) else { return Ok(()) };
    let is_there = bundle.is_some_and(|(_, manifest)| {
        manifest.contents().any(|(content, size)| size == diff.size && content.to_string() == diff.content)
    });
    if is_there {
        return Ok(());
    }
    Err(ErrorBody::bad_input(
        "the bundle has no file with the checkout's diff",
        "add the file, or remove the diff from the request",
    ))
}

//! Checks a request for a job, converts it to a specification, and lets the node accept it. Every feature that starts
//! jobs uses it. `work.rs` limits the rights of jobs that are made from stored ones.

mod batch;
pub(crate) mod earlier;
pub(crate) mod repeated;
pub(crate) mod reuse;
pub(crate) mod run_time;
pub(crate) mod secrets;
pub mod shells;
pub mod work;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::error::{ErrorBody, ErrorCode};
use api::explain::JobExplanation;
use api::job::JobStatus;
use api::submit::{Choices, RerunRequest, Resolved, SubmitRequest, SubmitResponse};
use api::version::InputRequest;
use axum::Json;
use blobs::BlobStore;
use daemon::{NodeError, NodeHandle, ViewSnapshot};
use exec::environment::{is_conda_file, needs_project};
use proto::checkpoint::moves::ancestors;
use proto::checkpoint::parts::{SEPARATE, has_separate_directories};
use proto::model::blob::{FileKind, os_path};
use proto::model::capacity::UnmetRequirement;
use proto::model::job::{BundleRef, GroupSpec, Trigger};
use proto::model::labels::{CONDA_LABEL, user_labels};
use proto::{ContentId, GroupId, JobId, Manifest, Member};
use rules::scheduling::explain::Explanation;

use crate::auth::acting_user::user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::describe::Names;
use crate::error::{ApiError, ApiResult};
use crate::explain;
use crate::lookup::{node_id, view};
use crate::versions;
pub use secrets::check_secrets;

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
    crate::params::check_job(&spec)?;
    accept(node, group, spec, &view, &names).await
}

/// Checks a request and converts it to a specification. Also returns the id that the client has chosen.
pub async fn checked_spec(
    node: &NodeHandle,
    caller: &Caller,
    request: &SubmitRequest,
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(Option<GroupId>, GroupSpec), ApiError> {
    let (group, spec) = spec_for_any_project(node, caller, request, view, names).await?;
    rights::check_submission(node, &spec).await?;
    check_secrets(node, caller, &spec).await?;
    Ok((group, spec))
}

/// Like [`checked_spec`], without the rights, the quotas and the secrets of the project.
pub async fn spec_for_any_project(
    node: &NodeHandle,
    caller: &Caller,
    request: &SubmitRequest,
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(Option<GroupId>, GroupSpec), ApiError> {
    request.check()?;
    node.membership().check_member()?;
    let request = &batch::adapted(request, view, names)?;
    check_places(request, view, names)?;
    let group = requested_id(request, node).await?;
    let mut spec = derive(node, request, (group, user(caller, &request.user).await?), None).await?;
    batch::wait_for_namesakes(node, &mut spec)?;
    set_lineage(node, &mut spec, caller)?;
    Ok((group, spec))
}

/// Derives a specification from what the user has asked for. It keeps the versions and the image of the `earlier` job, as
/// far as the request still names them.
async fn derive(
    node: &NodeHandle,
    request: &SubmitRequest,
    (group, user): (Option<GroupId>, String),
    earlier: Option<&GroupSpec>,
) -> Result<GroupSpec, ApiError> {
    if let Some(name) = request.shell_choice.named.first() {
        let message = format!("--env {name} has no value, and this node does not know your shell");
        return Err(ErrorBody::bad_input(message, format!("write {name}=VALUE")).into());
    }
    let request = &mut request.clone();
    rights::private::require_bundle(node, &request.bundle, &user).await?;
    reuse::narrow(node, request).await?;
    let (mut after, mut optional) = (Vec::with_capacity(request.after.len()), Vec::new());
    for dependency in &request.after {
        // The only possible cycle is a job that depends on its own id, because the id of a new job is not known to
        // others.
        if group.is_some_and(|group| dependency.job.starts_with(&group.to_string())) {
            let message = "the job would wait for itself";
            return Err(ErrorBody::bad_input(message, "use another job with --after").into());
        }
        let found = crate::lookup::parts::dependencies(node, &dependency.job, dependency.trigger.into()).await?;
        if matches!(dependency.trigger.into(), Trigger::AllSucceeded | Trigger::OneSucceeded) {
            optional.extend(found.iter().filter(|it| it.trigger == Trigger::AllDone).map(|it| it.on));
        }
        after.extend(found);
    }
    let bundle = match request.bundle.as_str() {
        "" => None,
        text => Some(bundle_of(node, text).await?),
    };
    if earlier.is_none_or(|earlier| earlier.bundle != bundle.as_ref().map(|bundle| bundle.0)) {
        check_diff(request, bundle.as_ref())?;
    }
    check_environment(request, bundle.as_ref())?;
    let mut spec = request.to_spec(Resolved { bundle: bundle.as_ref().map(|(bundle, _)| *bundle), after, user })?;
    run_time::check(node, &spec)?;
    spec.edit_options(|options| options.optional_steps = Some(optional).filter(|all| !all.is_empty()));
    if let Some((_, files)) = &bundle {
        fit_to_files(&mut spec, files)?;
    }
    let mut kept = earlier.map(proto::version::inputs).unwrap_or_default();
    let as_asked =
        |input: &proto::version::Input| InputRequest::of(input, earlier.map_or("", |earlier| &earlier.project));
    kept.retain(|input| request.inputs.contains(&as_asked(input)));
    proto::version::set_inputs(&mut spec, &kept);
    let is_new = |wanted: &&InputRequest| kept.iter().all(|input| **wanted != as_asked(input));
    versions::add_requested(node, &mut spec, &request.inputs.iter().filter(is_new).cloned().collect::<Vec<_>>())
        .await?;
    match earlier.and_then(proto::image::of).filter(|image| Some(image.reference()) == request.image) {
        Some(image) => {
            crate::images::set(&mut spec, &proto::image::Image { no_entrypoint: request.no_entrypoint, ..image })
        }
        None => crate::images::add_requested(node, &mut spec, request).await?,
    }
    earlier::add_inputs(node, &mut spec, &request.job_inputs, earlier).await?;
    if let Some(training) = &request.each_checkpoint {
        crate::evaluations::add_training(node, &mut spec, training).await?;
    }
    check_start(&spec, bundle.as_ref().map(|(_, files)| files))?;
    check_input(&spec, bundle.as_ref().map(|(_, files)| files))?;
    fit_to_environment(node, &mut spec).await?;
    reuse::fit_to_cache(node, &mut spec)?;
    Ok(spec)
}

fn check_start(spec: &GroupSpec, files: Option<&Manifest>) -> Result<(), ErrorBody> {
    let Some(path) = &spec.options.chdir else { return Ok(()) };
    if files.is_some_and(|all| {
        !all.below(path).is_empty() || all.get(path).is_some_and(|it| it.kind == FileKind::EmptyDirectory)
    }) {
        return Ok(());
    }
    Err(ErrorBody::bad_input(
        format!("the submitted files have no directory {path}"),
        "correct --chdir, or see .fnodeignore",
    ))
}

/// A job that has read standard input must not run again without it.
fn check_input(spec: &GroupSpec, files: Option<&Manifest>) -> Result<(), ErrorBody> {
    let Some(wanted) = &spec.options.standard_input else { return Ok(()) };
    let file = files.and_then(|all| all.get(proto::directory::STANDARD_INPUT_FILE));
    if file.and_then(proto::results::content).is_some_and(|content| content.to_string() == *wanted) {
        return Ok(());
    }
    let message = "the job has a standard input, which these files lack";
    Err(ErrorBody::bad_input(message, "keep its files, or give the input to fnode run again"))
}

/// Checks that the checkpoint directory can be made among the files of a job.
pub fn fit_to_files(spec: &mut GroupSpec, files: &Manifest) -> Result<(), ErrorBody> {
    spec.edit_options(|options| options.set_saved_paths(&options.given_paths(), files));
    let directories = |(path, is_made): (_, bool)| ancestors(path).chain(is_made.then_some(path));
    let mut on_the_way = spec.options.saved_paths().flat_map(directories).filter_map(|path| files.get(path));
    match on_the_way.find(|entry| entry.kind != FileKind::EmptyDirectory) {
        Some(entry) => {
            let hint = "give --checkpoint a directory of the project, or leave that one out with .fnodeignore";
            Err(ErrorBody::bad_input(format!("{} is a file or a link, and cannot hold checkpoints", entry.path), hint))
        }
        None => Ok(()),
    }
}

/// Gives a job the environment that its user has chosen. Keeps it from nodes that cannot build that.
pub async fn fit_to_environment(node: &NodeHandle, spec: &mut GroupSpec) -> Result<(), ApiError> {
    let (choices, mut is_project) = (Choices::of(&spec.env), false);
    if let Some(bundle) = spec.bundle.filter(|_| spec.environment.is_some() || choices.packages.is_some()) {
        let (files, blobs) = (node.replication().fetch_manifest(bundle.manifest).await?, node.blobs().clone());
        let (asked, mut wanted) = (SubmitRequest::of_spec(spec), spec.environment.take());
        let choose = move || {
            let read = |path: &std::path::Path| match files.get(path.to_str()?)?.kind {
                FileKind::File { content, .. } => blobs.read_small(content, 16 << 20).ok(),
                _ => None,
            };
            if choices.packages.is_some() {
                wanted = local::package_files::PackageFiles::of(&files).for_job(&asked, &read)?.0;
            }
            wanted.iter_mut().for_each(|it| it.rule = choices.rule.map_or(it.rule, Into::into));
            let is_project = wanted.as_ref().is_some_and(|it| needs_project(&os_path(&it.path), &read));
            Ok::<_, ApiError>((wanted, is_project && asked.image.is_none()))
        };
        (spec.environment, is_project) = blocking(choose).await?;
    }
    proto::image::of(spec).iter().for_each(|image| crate::images::set(spec, image));
    let is_conda = spec.environment.as_ref().is_some_and(|it| is_conda_file(&os_path(&it.path)));
    spec.requirement.flags.installs_project = is_project;
    spec.requirement.labels.remove(CONDA_LABEL);
    spec.requirement.labels.extend(is_conda.then(|| (CONDA_LABEL.to_owned(), String::new())));
    Ok(())
}

/// Merges changes into what was asked for an earlier job, and derives its specification anew. The earlier dependencies go,
/// because they have ended or may never succeed.
pub async fn change(node: &NodeHandle, spec: &mut GroupSpec, changes: RerunRequest) -> Result<(), ApiError> {
    let waited_for = std::mem::take(&mut spec.after);
    if spec.check_readable().is_err() {
        // Its adoption refuses it.
        return Ok(());
    }
    let (options, mut request, (view, names)) = (changes.options()?, SubmitRequest::of_spec(spec), view(node).await?);
    check_places(&options.request(), &view, &names)?;
    // A repeated trial has variables that no user may set.
    let is_of_node = |name: &String, _: &mut String| api::submit::check_variable(name).is_err();
    options.apply(&mut request);
    // As in the first submission, these options replace the headers of a batch script.
    for (option, header) in [("cpus", proto::model::batch::EXCLUSIVE), ("memory", proto::model::batch::ALL_MEMORY)] {
        if options.has(option) {
            request.env.remove(header);
        }
    }
    let of_node: Vec<_> = request.env.extract_if(.., is_of_node).collect();
    request.command = [changes.command.unwrap_or(request.command), changes.arguments].concat();
    if let Some(bundle) = changes.bundle.filter(|bundle| !bundle.is_empty()) {
        request.set_files(bundle, changes.environment, changes.checkout);
    }
    request.check_files()?;
    // They say whether an input may have failed.
    spec.after = waited_for;
    let mut new = derive(node, &request, (None, spec.user.clone()), Some(spec)).await?;
    new.env.extend(of_node);
    new.near.append(&mut spec.near);
    new.edit_options(|options| (options.resume, options.step) = (spec.options.resume.take(), spec.options.step.take()));
    new.requirement.flags.has_exact_values = spec.requirement.flags.has_exact_values;
    if new.project != spec.project && new.bundle.is_some() && new.bundle == spec.bundle {
        rights::foreign::add_sources(spec, [spec.project.clone()]);
    }
    *spec = GroupSpec { role: spec.role.clone(), origin: spec.origin.clone(), parent: spec.parent, ..new };
    Ok(())
}

/// Notes where the submitting job comes from, so that the removal of that node also stops the new job. The new job
/// also inherits a restriction to one project.
pub fn set_lineage(node: &NodeHandle, spec: &mut GroupSpec, caller: &Caller) -> Result<(), ApiError> {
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

pub async fn accept(
    node: &NodeHandle,
    group: Option<GroupId>,
    mut spec: GroupSpec,
    view: &ViewSnapshot,
    names: &Names,
) -> ApiResult<SubmitResponse> {
    rights::check_submission(node, &spec).await?;
    crate::params::check_sweep(&spec)?;
    run_time::apply(node, group, &mut spec)?;
    shells::settle(node, &mut spec).await?;
    let jobs = spec.len();
    let first = spec.members().next().unwrap_or(Member::Only);
    let (of_cache, may_reuse) = (reuse::warning(&spec), spec.options.cache == Some(true));
    let of_script = [Choices::of(&spec.env).notes, crate::params::warnings(&spec)].concat();
    let of_directories = directories_warning(&spec);
    let asks_for_data = !spec.requirement.data.is_empty();
    // A part has the inputs of its job, which is already recorded.
    let inputs = if spec.parent.is_none() { proto::version::inputs(&spec) } else { Vec::new() };
    let settings = crate::settings_files::of_job(node, &spec).await.unwrap_or_else(|ApiError(error)| {
        tracing::warn!(error = error.message, "the settings of a job are not recorded as its parameters");
        Default::default()
    });
    let group = group.or(spec.options.each_checkpoint.map(|_| GroupId::v7(daemon::unix_ms(), rand::random())));
    if let Some(group) = group.filter(|_| spec.options.each_checkpoint.is_some()) {
        node.write_all(crate::evaluations::opening(group, &spec)).await?;
    }
    let accepted = node.submit(group, spec).await.map_err(|error| submit_error(node, error))?;
    rights::note_target(accepted.group);
    versions::record_inputs(node, accepted.group, &inputs).await?;
    let mut events = proto::corrections::settings_events(accepted.group, &settings.values, &settings.left_out);
    events.extend(proto::experiment::marks::goals_event(JobId::only(accepted.group), &settings.goals));
    if !events.is_empty() {
        node.write_all(events).await?;
    }
    let id = JobId { group: accepted.group, member: first };
    let mut reported = node.jobs().explain(id).await?;
    let looked_for_until = Instant::now() + DATA_LOOKED_FOR;
    while asks_for_data && reported.as_ref().is_some_and(lacks_data) && Instant::now() < looked_for_until {
        tokio::time::sleep(DATA_LOOK_EVERY).await;
        reported = node.jobs().explain(id).await?;
    }
    let record = node.group(accepted.group)?.unwrap_or_default();
    let explanation = reported.as_ref().map(|reported| explain::explanation(id, reported, &record, names));
    let state = explanation.as_ref().map_or_else(|| ended_state(node, id), |explanation| explanation.state);
    let of_place = match warning(explanation.as_ref()) {
        text if text.is_empty() => held_warning(accepted.held_by.len(), view),
        text if may_reuse => format!("unless it finds a result, {text}"),
        text => text,
    };
    Ok(Json(SubmitResponse {
        id: accepted.group.to_string(),
        jobs,
        held_by: accepted.held_by.iter().map(|&node| names.of(node)).collect(),
        state,
        node: explanation.as_ref().and_then(|explanation| explanation.worker.clone()),
        warning: Some(of_place)
            .filter(|text| !text.is_empty())
            .into_iter()
            .chain(of_cache)
            .chain(of_script)
            .chain(of_directories)
            .collect::<Vec<_>>()
            .join(". Also, "),
        explanation: explanation.filter(|explanation| explanation.state == JobStatus::Queued),
    }))
}

/// Warning for a job on several nodes whose user has not said whether these share a directory.
fn directories_warning(spec: &GroupSpec) -> Option<String> {
    let hint = "With --separate-directories, the Trainer needs save_on_each_node to load its best model";
    (has_separate_directories(spec) && !Choices::of(&spec.env).has_separate_directories)
        .then(|| format!("{SEPARATE}. {hint}"))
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
pub async fn bundle_of(node: &NodeHandle, text: &str) -> Result<(BundleRef, Manifest), ApiError> {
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
    Ok((BundleRef::of(id, &manifest), manifest))
}

/// The manifest, if it and all its files are on this node.
fn local_manifest(blobs: &BlobStore, id: ContentId) -> Option<Manifest> {
    let manifest = blobs.read_manifest(id).ok()??;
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

//! The routes about datasets and models. This file finds versions and makes them inputs of jobs. `describe.rs` has the
//! routes that read, `change.rs` those that write, and `files.rs` those that move files.

pub(crate) mod change;
pub(crate) mod describe;
pub(crate) mod files;
mod hints;
pub(crate) mod hub;
pub mod labels;
mod makers;
pub mod names;
mod registered;
pub(crate) mod users;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::error::{ErrorBody, ErrorCode};
use api::options::INPUTS_MAX;
use api::version::hub::SCHEME;
use api::version::{AssetInfo, InputRequest, VersionInfo, is_mlflow_reference};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use daemon::versions::{Polled, Relation, lineage_events, select};
use daemon::{NodeError, NodeHandle};
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::scope::{FullName, SHELF};
use proto::version::series::{bare_name, lasting_name};
use proto::version::{
    AssetKind, History, Input, Pattern, Reference, Selector, Version, VersionError, check_paths, collection, inputs,
    is_within, set_inputs, usual_path,
};
use proto::{GroupId, GroupSpec, JobId, Manifest, ManifestFile};

use crate::API_PREFIX;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::auth::rights::Level;
use crate::error::ApiError;
use crate::scope;
use names::{NamedAsset, Purpose};

/// Stands for the outputs of a job, which may not exist yet.
const NO_FILES: proto::ContentId = proto::ContentId([0; 32]);
/// Maximum time for which a submission waits for the copies of a model of MLflow.
const COPY_WAIT: Duration = Duration::from_secs(5);

/// Extracts whether a route is about datasets or about models.
pub(crate) struct RouteKind(AssetKind);

impl<S: Send + Sync> FromRequestParts<S> for RouteKind {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let is_model = parts.uri.path().strip_prefix(API_PREFIX).is_some_and(|path| path.starts_with("/models"));
        Ok(Self(if is_model { AssetKind::Model } else { AssetKind::Dataset }))
    }
}

impl From<VersionError> for ApiError {
    fn from(error: VersionError) -> Self {
        NodeError::from(error).into()
    }
}

/// The version that a reference names.
struct Found {
    kind: AssetKind,
    /// The key of its series.
    name: String,
    /// Empty for a model of MLflow that is not registered.
    project: String,
    /// Empty for models of MLflow.
    history: History,
    version: Version,
}

impl Found {
    /// The name is meant in the caller's project.
    async fn new(node: &NodeHandle, kind: AssetKind, text: &str) -> Result<Self, ApiError> {
        let own = scope::own_project();
        match Self::here(node, kind, &own, text).await {
            Err(ApiError(body)) if body.code == ErrorCode::NotFound => {}
            Ok(found) if found.project == SHELF && own != SHELF && !text.contains('/') => {}
            found => return found,
        }
        // The caller's project may have got the version on another node a moment ago.
        node.replication().catch_up().await?;
        Self::here(node, kind, &own, text).await
    }

    async fn here(node: &NodeHandle, kind: AssetKind, own: &str, text: &str) -> Result<Self, ApiError> {
        if text.starts_with(SCHEME) {
            return hub::find(node, kind, &hub::parse(text)?).await;
        }
        if let Some(registered) = registered::find(node, kind, own, text).await? {
            let found = Self::of_mlflow(node, kind, own, &registered.address).await?;
            let AssetInfo { name: listed, project, .. } = registered.model.asset;
            let is_named = !is_mlflow_reference(text) && !is_mlflow_reference(&listed);
            let name = FullName::new(&project, if is_named { &listed } else { &found.name }).to_string();
            return Ok(Self { name, project, ..found });
        }
        if is_mlflow_reference(text) {
            return Self::of_mlflow(node, kind, own, text).await;
        }
        match Self::of_cluster(node, kind, own, text, Purpose::Read).await {
            Err(error) => Err(hints::with_hint(node, kind, own, text, error).await),
            found => found,
        }
    }

    /// Like [`Self::here`], for a request that changes the version.
    async fn changeable(node: &NodeHandle, kind: AssetKind, text: &str) -> Result<Self, ApiError> {
        let own = scope::own_project();
        if registered::find(node, kind, &own, text).await?.is_some() {
            let message = format!("{text} is in the registry of MLflow");
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "change it with MlflowClient").into());
        }
        match Self::of_cluster(node, kind, &own, text, Purpose::Change).await {
            Err(error) => Err(hints::with_hint(node, kind, &own, text, error).await),
            found => found,
        }
    }

    async fn of_cluster(
        node: &NodeHandle,
        kind: AssetKind,
        own: &str,
        text: &str,
        purpose: Purpose,
    ) -> Result<Self, ApiError> {
        let (node, own, reference) = (node.clone(), own.to_owned(), Reference::parse(kind, text)?);
        blocking(move || match Self::in_series(&node, kind, &own, &reference, purpose) {
            // Jobs and stored steps name a version by its key and its hash. The hash leaves no doubt about the files.
            Err(ApiError(error)) if reference.has_whole_hash() && purpose == Purpose::Read => {
                let by_key = Reference { name: lasting_name(&reference.name), ..reference };
                Self::in_series(&node, kind, &own, &by_key, purpose).map_err(|_| ApiError(error))
            }
            found => found,
        })
        .await
    }

    /// Blocks.
    fn in_series(
        node: &NodeHandle,
        kind: AssetKind,
        own: &str,
        reference: &Reference,
        purpose: Purpose,
    ) -> Result<Self, ApiError> {
        let NamedAsset::Series(found) = names::find(node, kind, own, &reference.name, purpose)? else {
            let message = format!("there is no {kind} {:?}", reference.name);
            return Err(ErrorBody::not_found(message, format!("see fnode {kind} list")).into());
        };
        let (series, history) = *found;
        let shown = Reference { name: series.full_name().seen_from(own), ..reference.clone() };
        let version = select(kind, &shown, &history)?;
        let version = own_version(&history, &reference.selector).unwrap_or(version).clone();
        if purpose == Purpose::Read {
            rights::private::require_own_arguments(&series.key, &version)?;
        }
        Ok(Self { kind, name: series.key, project: series.asset.project, history, version })
    }

    async fn of_mlflow(node: &NodeHandle, kind: AssetKind, own: &str, text: &str) -> Result<Self, ApiError> {
        let model = crate::mlflow::model_files(node, own, text).await?;
        crate::lookup::check_readable(node, model.job.group)?;
        let version = store_manifest(node, manifest_of(model.files)).await?;
        let version = Version { label: model.label, job: model.job.to_string(), source: text.to_owned(), ..version };
        let name = registered::input_name(&model.name);
        Ok(Self { kind, name, project: String::new(), history: History::default(), version })
    }

    /// The project whose readers can read the files.
    fn project_of_files(&self, node: &NodeHandle) -> Result<String, NodeError> {
        let run = self.version.job.parse::<JobId>().ok().filter(|_| self.history.versions().is_empty());
        let group = run.map(|run| node.group(run.group)).transpose()?.flatten();
        Ok(group.as_ref().and_then(|group| group.project()).unwrap_or(&self.project).to_owned())
    }

    fn bare_name(&self) -> String {
        bare_name(&self.name).to_owned()
    }

    fn input(&self) -> Input {
        Input::new(self.kind, &self.name, &self.version)
    }

    fn info(&self) -> VersionInfo {
        describe::version_info(&self.history, &self.version)
    }
}

/// The version that the calling job has added under the label in `selector`. After a partition, that label may belong to
/// an older version of the other side, but the job still means its own.
fn own_version<'a>(history: &'a History, selector: &Selector) -> Option<&'a Version> {
    let (Selector::Label(label), Caller::Job(job)) = (selector, &rights::current()?.caller) else { return None };
    let job = job.id.to_string();
    let is_own = |version: &&Version| version.job == job && *label == format!("v{}", version.number);
    let mut own = history.versions().iter().filter(is_own);
    // Two copies of the job have used the number, so the label decides.
    own.next().filter(|_| own.next().is_none())
}

/// The number of models of a project that are in the registry of MLflow. Blocks.
pub(crate) fn count_registered(node: &NodeHandle, project: &str) -> u64 {
    registered::list(node).map_or(0, |all| all.iter().filter(|model| model.project == project).count() as u64)
}

/// The project of the dataset or model that the caller reads under a reference. `None` for the addresses of the Hub and
/// of MLflow.
pub(crate) fn project_of(node: &NodeHandle, kind: AssetKind, reference: &str) -> Result<Option<String>, ApiError> {
    let Ok(Reference { name, .. }) = Reference::parse(kind, reference) else { return Ok(None) };
    let found = names::find_series(node, kind, &scope::own_project(), &name)?;
    Ok(found.map(|(series, _)| series.asset.project))
}

/// The project of a version that would be deleted, and its name in the inventory.
pub(crate) async fn to_delete(node: &NodeHandle, kind: AssetKind, text: &str) -> Result<(String, String), ApiError> {
    let Found { name, project, history, version, .. } = Found::new(node, kind, text).await?;
    if history.versions().is_empty() {
        let message = "the files of a model of MLflow belong to its job";
        return Err(ErrorBody::bad_input(message, "ask about that job; fnode model show names it").into());
    }
    let is_name = Reference::parse(kind, text).is_ok_and(|reference| reference.is_name);
    let full = FullName::new(&project, bare_name(&name));
    Ok((project, if is_name { full.to_string() } else { format!("{full}@{}", version.label) }))
}

/// A reference that means the version of an input in every project, and after a move.
#[must_use]
pub fn lasting_reference(input: &Input) -> String {
    // The registry of MLflow knows its versions only by their numbers.
    if input.label.starts_with("mlflow") {
        return format!("{}@{}", input.name, input.label);
    }
    format!("{}@{}", lasting_name(&input.name), input.manifest)
}

fn check_readable(node: &NodeHandle, kind: AssetKind, key: &str) -> Result<(), ApiError> {
    let asset = if rights::visible().is_everything() { None } else { node.versions().asset(kind, key)? };
    asset.map_or(Ok(()), |asset| rights::require(&asset.project, Level::Read))
}

/// Whether the caller can surely read a version that a job has used or made. The project of a removed version is not
/// known any more, and neither is that of a model of MLflow. `history` is that of its name. Blocks.
fn is_readable(node: &NodeHandle, link: &proto::version::Link, history: &History) -> Result<bool, NodeError> {
    let visible = rights::visible();
    Ok(visible.is_everything()
        || history.with_content(link.manifest).is_some()
            && node.versions().asset(link.kind, &link.name)?.is_some_and(|asset| visible.allows(&asset.project)))
}

/// Fails unless the caller may have the bundle, the inputs and the image of an earlier job in a job of its own.
pub(crate) async fn check_repeatable(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    if !rights::foreign::may_see_bundle(spec) {
        let message = "the files of this job come from a project that you cannot read";
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask an admin of that project").into());
    }
    let only = spec.origin.only_project.as_ref();
    let has_had_them = rights::to_check()?.is_none_or(|rights| {
        rights.actor.user == spec.user && rights.actor.project.as_ref().is_none_or(|project| only == Some(project))
    });
    if has_had_them || rights::visible().is_everything() {
        return Ok(());
    }
    crate::images::check_readable(node, spec).await?;
    let (node, all) = (node.clone(), inputs(spec));
    blocking(move || {
        for input in all {
            let Input { kind, name, label, .. } = &input;
            if !is_readable(&node, &input.link(), &node.versions().history(*kind, name)?)? {
                let message = format!("the {kind} {name}@{label} of this job may come from a closed project");
                let hint = format!("submit a new job, and name it with --{kind}");
                return Err(ApiError(ErrorBody::new(ErrorCode::Forbidden, message, hint)));
            }
        }
        Ok(())
    })
    .await
}

fn manifest_of(files: Vec<(String, proto::ContentId, u64)>) -> Manifest {
    let file = |(path, content, size)| ManifestFile { path, kind: FileKind::File { content, size, executable: false } };
    let mut files: Vec<ManifestFile> = files.into_iter().map(file).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Manifest { files, removed: Vec::new() }
}

/// The part of a version that follows from its files. Fails if they cannot be a version.
fn checked_version(manifest: proto::ContentId, files: &Manifest) -> Result<Version, ApiError> {
    let refuse = |why: String| ApiError(ErrorBody::bad_input(format!("the files cannot be a version: {why}"), ""));
    files.check().map_err(|error| refuse(error.to_string()))?;
    if files.files.is_empty() || !files.removed.is_empty() || !blobs::fits_version(files) {
        return Err(refuse(format!("it must have 1 to {} files", blobs::VERSION_FILES_MAX)));
    }
    let total_bytes = files.contents().try_fold(0_u64, |sum, (_, size)| sum.checked_add(size));
    let total_bytes = total_bytes.ok_or_else(|| refuse("their sizes are wrong".to_owned()))?;
    if files.contents().next().is_none() {
        return Err(refuse("they are only directories or links; is a disk not mounted?".to_owned()));
    }
    Ok(Version { manifest, files: files.files.len() as u32, total_bytes, ..Version::default() })
}

async fn store_manifest(node: &NodeHandle, files: Manifest) -> Result<Version, ApiError> {
    let blobs = node.blobs().clone();
    blocking(move || {
        let version = checked_version(Version::default().manifest, &files)?;
        Ok::<_, ApiError>(Version { manifest: blobs.put_bytes(&codec::encode(&files))?, ..version })
    })
    .await
}

/// An input of a job, with the version that its reference named at the time of the submission.
#[derive(Clone, Debug)]
pub struct ResolvedInput {
    pub input: Input,
    pub version: VersionInfo,
}

/// The version for work in `project`.
pub async fn resolve_input(
    node: &NodeHandle,
    project: &str,
    request: &InputRequest,
) -> Result<ResolvedInput, ApiError> {
    // An alias that was just moved on another node must have its new meaning.
    node.replication().catch_up().await?;
    let (kind, mut pattern) = (request.kind.into(), request.pattern.clone());
    let (found, path) = if request.reference.starts_with(SCHEME) {
        let mut address = hub::parse(&request.reference)?;
        if pattern.is_empty() {
            pattern.clone_from(&address.pattern);
        }
        address.pattern.clone_from(&pattern);
        (hub::find(node, kind, &address).await?, Some(usual_path(kind, &address.name())))
    } else {
        let found = Found::here(node, kind, project, &request.reference).await?;
        // A stored request was checked when it was made.
        if !request.reference.starts_with('/') {
            let what = format!("the {kind} {}", found.bare_name());
            scope::check_flow(node, &what, &found.project_of_files(node)?, project)?;
        }
        (found, None)
    };
    let (mut input, mut version) = (Input { pattern, ..found.input() }, found.info());
    input.path = path.unwrap_or(input.path);
    if !request.path.is_empty() {
        input.path.clone_from(&request.path);
    }
    if !input.pattern.is_empty() {
        let part = matching(node, &input).await?;
        (version.files, version.total_bytes) = (part.files.len() as u32, part.total_bytes());
    }
    if found.history.versions().is_empty() {
        // Only this node has the manifest of a model of MLflow so far.
        let (series, deadline) = (collection(input.kind, &input.name), Instant::now() + COPY_WAIT);
        node.versions().hold(series.name(), input.manifest, COPY_WAIT).await?;
        while matches!(node.versions().copy(series.name(), input.manifest).await?, Polled::Running(_))
            && Instant::now() < deadline
        {}
    }
    Ok(ResolvedInput { input, version })
}

/// The files of an input. Fails if its pattern matches none.
async fn matching(node: &NodeHandle, input: &Input) -> Result<Manifest, ApiError> {
    let (pattern, mut files) =
        (Pattern::parse(&input.pattern)?, node.replication().fetch_manifest(input.manifest).await?);
    let Input { kind, name, label, pattern: text, .. } = input.clone();
    blocking(move || {
        files.files.retain(|file| pattern.matches(&file.path));
        let message = format!("no file of {name}@{label} matches {text:?}");
        let hint = format!("see fnode {kind} show {name}@{label} --files");
        if files.files.is_empty() { Err(ErrorBody::not_found(message, hint)) } else { Ok(files) }
    })
    .await
}

/// Adds inputs to a specification, with the bases of adapters from the Hub, and prefers the nodes that have their files.
pub async fn add_inputs(node: &NodeHandle, spec: &mut GroupSpec, added: &[ResolvedInput]) -> Result<(), ApiError> {
    let mut all: Vec<Input> = inputs(spec).into_iter().chain(added.iter().map(|it| it.input.clone())).collect();
    let origins: Vec<_> = all.iter().map(|input| node.versions().hub_origins(input)).collect::<Result<_, _>>()?;
    spec.requirement.flags.uses_hub = origins.iter().any(|it| !it.is_empty());
    if added.is_empty() {
        return Ok(());
    }
    let mut bases = Vec::new();
    for base in origins[all.len() - added.len()..].iter().flatten().filter_map(api::version::hub::HubCopy::base) {
        let request = InputRequest { kind: AssetKind::Model.into(), reference: base.to_string(), ..Default::default() };
        let is_given = origins.iter().flatten().any(|copy| copy.repository == base.repository)
            || all.iter().any(|input| is_within(&request.place(), &input.path));
        // The command that fetched the adapter has warned if its base is missing or hidden.
        if !is_given
            && all.len() < INPUTS_MAX
            && let Ok(base) = resolve_input(node, &spec.project, &request).await
        {
            all.push(base.input.clone());
            bases.push(base);
        }
    }
    set_inputs(spec, &all);
    check_inputs(node, spec).await?;
    let sizes: BTreeMap<_, _> =
        added.iter().chain(&bases).map(|it| (it.input.manifest, it.version.total_bytes)).collect();
    for (manifest, bytes) in sizes {
        for holder in node.versions().holders(manifest).await? {
            let near = spec.near.entry(holder).or_default();
            near.0 = near.0.saturating_add(bytes);
        }
    }
    Ok(())
}

/// Resolves and adds the inputs of a submission.
pub(crate) async fn add_requested(
    node: &NodeHandle,
    spec: &mut GroupSpec,
    requests: &[InputRequest],
) -> Result<(), ApiError> {
    if requests.len() > INPUTS_MAX {
        let message = format!("a job can have at most {INPUTS_MAX} datasets and models");
        return Err(ErrorBody::bad_input(message, "read the others in its code").into());
    }
    let resolving = requests.iter().map(|request| resolve_input(node, &spec.project, request));
    let resolved = futures::future::try_join_all(resolving).await?;
    add_inputs(node, spec, &resolved).await
}

/// Checks that the caller can read the datasets and models of a job, except those of MLflow.
pub(crate) fn check_inputs_readable(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    for (job, _) in proto::pipeline::job_inputs(spec) {
        // The earlier steps of a new pipeline do not exist yet.
        node.group(job.group)?.map(|_| crate::lookup::check_readable(node, job.group)).transpose()?;
    }
    let mut named = inputs(spec).into_iter().filter(|input| !input.label.starts_with("mlflow"));
    named.try_for_each(|input| check_readable(node, input.kind, &input.name))
}

/// Checks that the inputs of a job still exist. They hide its submitted files, except in a workspace, which saves these.
pub(crate) async fn check_inputs(node: &NodeHandle, spec: &mut GroupSpec) -> Result<(), ApiError> {
    let outputs = proto::pipeline::job_inputs(spec)
        .into_iter()
        .filter(|(_, it)| !it.is_in_place())
        .map(|(_, it)| it.with_files(NO_FILES));
    let all: Vec<Input> = inputs(spec).into_iter().chain(outputs).collect();
    check_paths(&all)?;
    check_inputs_readable(node, spec)?;
    let bundle = match spec.bundle {
        Some(bundle) if !all.is_empty() => node.replication().fetch_manifest(bundle.manifest).await?,
        _ => Manifest::default(),
    };
    for Input { kind, name, label, manifest, path, .. } in all {
        let is_in_the_way = |file: &&ManifestFile| {
            is_within(&file.path, &path) || is_within(&path, &file.path) && file.kind != FileKind::EmptyDirectory
        };
        let hidden = bundle.files.iter().find(is_in_the_way);
        let is_workspace = matches!(spec.role, proto::JobRole::Workspace(_));
        if let Some(file) = hidden.filter(|file| is_workspace || !is_within(&file.path, &path)) {
            let (what, option) = if manifest == NO_FILES {
                ("outputs of".to_owned(), String::new())
            } else {
                (kind.to_string(), format!("--{kind} "))
            };
            let message = format!("the {what} {name} would be at {path}, but the job's directory has {}", file.path);
            let hint = format!("leave that out with .fnodeignore, or choose another path: {option}PATH={name}");
            return Err(ErrorBody::bad_input(message, hint).into());
        }
        if manifest == NO_FILES {
            continue;
        }
        let (versions, wanted) = (node.versions().clone(), name.clone());
        let is_removed = blocking(move || versions.history(kind, &wanted)).await?.was_removed(manifest);
        if is_removed && node.versions().holders(manifest).await?.is_empty() {
            let message = format!("the {kind} {name}@{label} was removed, and no reachable node has its files");
            let hint = format!("submit a new job, and name another version with --{kind}");
            return Err(ErrorBody::not_found(message, hint).into());
        }
        if node.blobs().has(manifest).is_none() && node.replication().fetch_manifest(manifest).await.is_err() {
            return Err(node.unreachable(format!("the {kind} {name}@{label}")).await.into());
        }
    }
    Ok(())
}

/// Lets the versions know about a job that was submitted with them.
pub(crate) async fn record_inputs(node: &NodeHandle, group: GroupId, inputs: &[Input]) -> Result<(), ApiError> {
    let events = |input: &Input| lineage_events(JobId::only(group), Relation::Submitted, &input.link());
    if !inputs.is_empty() {
        node.write_all(inputs.iter().flat_map(events).collect()).await?;
    }
    Ok(())
}

//! Routes that add, change and remove versions. Whoever may write to a project may add versions. All else is
//! for the owner of a name and admins.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::submit::check_project;
use api::version::{
    AddVersionRequest, AddVersionResponse, AssetInfo, ChangeAssetRequest, RemoveVersionsQuery, is_mlflow_reference,
};
use axum::Json;
use daemon::versions::{Polled, Relation, lineage_events};
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::history::event::Event;
use proto::model::blob::FileKind;
use proto::results::FileRole;
use proto::scope::{FullName, WrittenName};
use proto::version::series::{self, bare_name};
use proto::version::{
    Asset, AssetKind, History, Input, Reference, Selector, Version, alias_document, alias_version_document, assets,
    check_alias, check_full_name, collection, is_within, metadata_document, to_text,
};
use proto::{ContentId, JobId, Manifest, ManifestFile};
use serde_json::Value;

use super::describe::{asset_info, version_info};
use super::files::{named_job, second_copy};
use super::{Found, RouteKind, checked_version, names, registered, store_manifest, users};
use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::auth::rights::Level;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::lookup::files::StoredFiles;
use crate::lookup::{has_ended, job_records};
use crate::mlflow::registered_sizes;
use crate::preview;
use crate::writers::WriterIndex;
use crate::{repeats, scope, storage_quota, turns};

const NAMES_MAX: usize = 100_000;
const VERSIONS_MAX: usize = 100_000;
const ALIASES_MAX: usize = 1_000;
/// Maximum size of the description with the tags, and of the metadata of a version, as JSON.
const TEXT_MAX: usize = 16 << 10;
const SOURCE_MAX: usize = 2 << 10;
/// Maximum time for which a request waits until the files are fetched and checked.
const FETCH_WAIT: Duration = Duration::from_secs(30);
/// Number of removals in one write.
const BATCH: usize = 200;
/// Number of the events that create a name.
const NAME_EVENTS: usize = 2;

fn check_limit(count: usize, max: usize, what: &str) -> Result<(), ApiError> {
    let message = format!("the limit is {max} {what}");
    if count <= max { Ok(()) } else { Err(ErrorBody::bad_input(message, "see docs/reference/limits.md").into()) }
}

/// A name in a project to which the caller may write.
struct Editing {
    kind: AssetKind,
    /// The key of its series.
    name: String,
    /// `None` if the name has no versions.
    stored: Option<Asset>,
    asset: Asset,
    history: History,
}

impl Editing {
    async fn read(node: &NodeHandle, kind: AssetKind, name: &str) -> Result<Self, ApiError> {
        let (versions, wanted) = (node.versions().clone(), name.to_owned());
        let read = move || Ok::<_, NodeError>((versions.asset(kind, &wanted)?, versions.history(kind, &wanted)?));
        let (stored, history) = blocking(read).await?;
        let stored = stored.filter(|_| !history.versions().is_empty());
        if let Some(asset) = &stored {
            rights::require(&asset.project, Level::Write)?;
        }
        Ok(Self { kind, name: name.to_owned(), asset: stored.clone().unwrap_or_default(), stored, history })
    }

    fn require_owner(&self) -> Result<(), ApiError> {
        rights::require_owner(
            &format!("the {} {}", self.kind, bare_name(&self.name)),
            &self.asset.owner,
            &self.asset.project,
        )
    }

    /// Checks what `user` sets together with a `version`. A colleague may repeat what is set, and describe that version.
    fn check_notes(&self, user: &str, version: &Version, change: &ChangeAssetRequest) -> Result<(), ApiError> {
        let Self { asset, history, .. } = self;
        let moves = |alias: &String| history.aliased(alias).is_none_or(|aliased| aliased.key() != version.key());
        let metadata = history.metadata(version.manifest);
        let replaces = |(key, value): (&String, &Value)| metadata.get(key).is_some_and(|old| old != value);
        let is_shared = history.versions().iter().any(|it| it.manifest == version.manifest && it.user != user);
        let (what, option) = if change.set_aliases.iter().any(moves) {
            ("move its aliases", "--alias")
        } else if change.description.as_ref().is_some_and(|text| *text != asset.description) {
            ("describe it", "--description")
        } else if change.tags.as_ref().is_some_and(|tags| *tags != asset.tags) {
            ("tag it", "--tag")
        } else if is_shared && change.metadata.iter().any(replaces) {
            ("change the metadata that these files have", "--metadata")
        } else {
            return Ok(());
        };
        let hint = format!("only its owner may {what}; add the version without {option}");
        self.require_owner().map_err(|ApiError(error)| ErrorBody { hint, ..error }.into())
    }

    fn written(&self, (name, text): (String, String)) -> Event {
        collection(self.kind, &self.name).put(&name, &text)
    }

    /// The events for a change of this name and of its `version`.
    fn events(&self, version: &Version, change: ChangeAssetRequest) -> Result<Vec<Event>, ApiError> {
        let (mut events, manifest) = (Vec::new(), version.manifest);
        let mut asset = self.asset.clone();
        asset.project = change.project.unwrap_or(asset.project);
        asset.description = change.description.unwrap_or(asset.description);
        asset.tags = change.tags.unwrap_or(asset.tags);
        if asset.tags.iter().any(|tag| tag.trim().is_empty() || tag.contains(char::is_control)) {
            return Err(ErrorBody::bad_input("a tag is empty or not printable", "use words as tags").into());
        }
        if self.stored.as_ref() != Some(&asset) {
            check_limit(to_text(&asset).len(), TEXT_MAX, "bytes for the description and the tags")?;
            events.extend(self.stored.is_none().then(|| series::listing(self.kind, &self.name)));
            events.push(assets(self.kind).put(&self.name, &asset));
        }
        let aliases: BTreeSet<&String> = self.history.aliases().keys().chain(&change.set_aliases).collect();
        check_limit(aliases.len(), ALIASES_MAX, "aliases for a name")?;
        for alias in &change.remove_aliases {
            if !self.history.aliases().contains_key(alias) && !repeats::is_repeated() {
                let name = FullName::new(&self.asset.project, bare_name(&self.name)).seen_from(&scope::own_project());
                let hint = format!("see fnode {} show {name}", self.kind);
                return Err(ErrorBody::not_found(format!("{name} has no alias {alias:?}"), hint).into());
            }
            events.push(collection(self.kind, &self.name).delete(alias_document(alias)));
        }
        for alias in &change.set_aliases {
            check_alias(alias)?;
            if let Some(other) = self.history.superseded().get(&version.label) {
                let message = format!("{} is from a copy of its job that does not count", version.label);
                return Err(ErrorBody::bad_input(message, format!("use {other}, or add these files again")).into());
            }
            events.push(self.written((alias_document(alias), manifest.to_string())));
            events.push(self.written((alias_version_document(alias), version.key())));
        }
        if !change.metadata.is_empty() {
            let mut metadata = self.history.metadata(manifest);
            metadata.extend(change.metadata);
            metadata.retain(|_, value| !value.is_null());
            check_limit(to_text(&metadata).len(), TEXT_MAX, "bytes for the metadata of a version")?;
            events.push(self.written((metadata_document(manifest), to_text(&metadata))));
        }
        Ok(events)
    }

    /// Prepares the first version of a name.
    async fn create(&mut self, node: &NodeHandle, owner: &str, full: &FullName) -> Result<(), ApiError> {
        self.check_place(node, full).await?;
        let (handle, kind) = (node.clone(), self.kind);
        check_limit(blocking(move || assets(kind).names(&handle)).await?.len() + 1, NAMES_MAX, kind.plural())?;
        self.asset = Asset { owner: owner.to_owned(), project: full.project.clone(), ..Asset::default() };
        Ok(())
    }

    /// Checks that the caller may give this name to a project.
    async fn check_place(&self, node: &NodeHandle, full: &FullName) -> Result<(), ApiError> {
        check_project(&full.project)?;
        rights::require(&full.project, Level::Write)?;
        // Services and schedules that use this name would get the new model.
        if let Some(model) = registered::with_name(node, self.kind, full).await?
            && !rights::may_name(&model.asset.owner)
        {
            let message = format!("{} has the model {} in the registry of MLflow", model.asset.owner, full.name);
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "choose another name").into());
        }
        Ok(())
    }

    async fn check_move(&self, node: &NodeHandle, project: &str) -> Result<(), ApiError> {
        let (kind, full) = (self.kind, FullName::new(project, bare_name(&self.name)));
        self.check_place(node, &full).await?;
        if names::in_project(node, kind, &series::named(node, kind, &full.name)?, project)?.is_some() {
            let message = format!("project {project} already has a {kind} {}", full.name);
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "move or remove that one first").into());
        }
        let sizes: BTreeMap<_, _> = self.history.versions().iter().map(|it| (it.manifest, it.total_bytes)).collect();
        let bytes = sizes.into_values().fold(0, u64::saturating_add);
        // The versions keep their users, so only the quota of the project counts.
        storage_quota::check_storage(node, "", project, bytes, registered_sizes).await
    }
}

/// The name that gets a version. `given` is the project in the request, and `of_job` that of its job.
fn name_to_write(kind: AssetKind, text: &str, given: &str, of_job: Option<&str>) -> Result<FullName, ApiError> {
    let noun = kind.to_string();
    let written = WrittenName::parse(&noun, text);
    if written.project.is_some_and(|project| !given.is_empty() && project != given) {
        return Err(ErrorBody::bad_input(format!("{text} is not in project {given}"), "name the project once").into());
    }
    let own = scope::own_project();
    let project = [given, &own, of_job.unwrap_or_default()].into_iter().find(|project| !project.is_empty());
    Ok(written.to_write(project.unwrap_or_default())?)
}

async fn write(node: &NodeHandle, events: Vec<Event>) -> Result<(), ApiError> {
    if !events.is_empty() {
        node.write_all(events).await?;
    }
    Ok(())
}

pub(crate) async fn add(
    node: NodeHandle,
    writers: WriterIndex,
    caller: Caller,
    RouteKind(kind): RouteKind,
    Path(name): Path<String>,
    ValidJson(request): ValidJson<AddVersionRequest>,
) -> ApiResult<AddVersionResponse> {
    let node = &node;
    check_full_name(&name)?;
    node.membership().check_member()?;
    check_limit(request.source.len(), SOURCE_MAX, "bytes for the source")?;
    node.replication().catch_up().await?;
    let (mut version, is_of_job) = content(node, &caller, &request).await?;
    let (manifest, job) = (version.manifest, version.job.parse::<JobId>().ok());
    let group = job.map(|job| node.group(job.group)).transpose()?.flatten();
    let of_job = group.as_ref().and_then(|group| group.project());
    let full = name_to_write(kind, &name, &request.project, of_job)?;
    check_project(&full.project)?;
    rights::require(&full.project, Level::Write)?;
    of_job.map(|from| scope::check_flow(node, &format!("job {}", version.job), from, &full.project)).transpose()?;
    let series = collection(kind, &names::key_to_write(node, kind, &full)?);
    if let Polled::Running(_) = node.versions().confirm(series.name(), version.manifest, FETCH_WAIT).await? {
        let message = "this node still fetches or checks the files";
        return Err(ErrorBody::new(ErrorCode::Timeout, message, "repeat the request").into());
    }
    version.user = acting_user::user(&caller, &request.user).await?;
    version.worker = job.filter(|_| !request.bundle.is_empty()).map(|_| node.me());
    let adder = job.filter(|_| version.worker.is_some());
    let job = match job.filter(|_| is_of_job) {
        Some(adder) if version.worker.is_some() => Some(credit_source(node, &writers, adder, &mut version).await?),
        Some(maker) => Some(maker),
        None if is_of_job => None,
        None => find_maker(node, &writers, &full.project, &mut version).await?,
    };

    // Equal content from two jobs must become one version.
    let turn = turns::here(kind.plural()).await;
    let key = names::key_to_write(node, kind, &full)?;
    let series = collection(kind, &key);
    let mut editing = Editing::read(node, kind, &key).await?;
    if editing.stored.is_none() {
        editing.create(node, &version.user, &full).await?;
    }
    let AddVersionRequest { description, tags, aliases: set_aliases, metadata, .. } = request;
    let tags = Some(&editing.asset.tags | &tags);
    let change = ChangeAssetRequest { description, tags, set_aliases, metadata, ..ChangeAssetRequest::default() };
    // What was added last is the latest, so the content of an older version becomes a new one.
    let known = editing.history.versions().last().filter(|latest| latest.manifest == manifest).cloned();
    version.request = repeats::request_id().map(|id| id.to_string());
    let is_own = |it: &&Version| it.request.is_some() && it.request == version.request && it.manifest == manifest;
    let of_earlier_try = editing.history.versions().iter().find(is_own).cloned();
    let was_added = of_earlier_try.is_some();
    let known = of_earlier_try.or(known);
    // A change that is refused must not use up a number.
    editing.events(&version, change.clone())?;
    if editing.stored.is_some() {
        editing.check_notes(&version.user, known.as_ref().unwrap_or(&version), &change)?;
    }
    if known.is_none() {
        check_limit(editing.history.versions().len() + 1, VERSIONS_MAX, "versions for a name")?;
        storage_quota::check_storage(
            node,
            &version.user,
            &editing.asset.project,
            version.total_bytes,
            registered_sizes,
        )
        .await?;
        version.number = node.next_number(series.name(), editing.history.next_number()).await?;
        (version.label, version.added_unix_ms) = (format!("v{}", version.number), unix_ms());
    }
    let (is_new, version) = (known.is_none(), known.unwrap_or(version));
    let mut events = editing.events(&version, change)?;
    if is_new {
        // The version comes after its name, and before the aliases that point to it.
        events.insert(if editing.stored.is_none() { NAME_EVENTS } else { 0 }, editing.written(version.document()));
    }
    let link = Input::new(kind, &key, &version).link();
    let of_maker = job.map(|maker| (maker, if adder == Some(maker) { Relation::Made } else { Relation::Wrote }));
    let of_adder = adder.filter(|&adder| job != Some(adder)).map(|adder| (adder, Relation::Added));
    events.extend(of_maker.into_iter().chain(of_adder).flat_map(|(job, how)| lineage_events(job, how, &link)));
    write(node, events).await?;
    let history = Editing::read(node, kind, &key).await?.history;
    drop(turn);

    let copy = second_copy(node, series.name(), manifest).await?;
    let version = version_info(&history, history.with_content(manifest).unwrap_or(&version));
    let is_new = is_new || was_added;
    let FullName { project, name } = full;
    Ok(Json(AddVersionResponse {
        name,
        project,
        version,
        is_new,
        held_by: copy.held_by,
        is_copying: !copy.progress.is_ready,
    }))
}

/// A job that adds the files that it got from another job has not made them. Returns the job that has.
async fn credit_source(
    node: &NodeHandle,
    writers: &WriterIndex,
    adder: JobId,
    version: &mut Version,
) -> Result<JobId, ApiError> {
    let Some(submitted) = node.group(adder.group)?.and_then(|group| group.submitted) else { return Ok(adder) };
    let files = node.replication().fetch_manifest(version.manifest).await?;
    let Some(maker) = writers.source_of(&submitted.spec, &files).await? else { return Ok(adder) };
    // The worker tells apart the copies of the job that adds a version. The maker has ended, so it has only one.
    (version.job, version.worker) = (maker.to_string(), None);
    Ok(maker)
}

/// Gives a version the job that wrote its files, if one did. A download keeps its address as its origin.
async fn find_maker(
    node: &NodeHandle,
    writers: &WriterIndex,
    project: &str,
    version: &mut Version,
) -> Result<Option<JobId>, ApiError> {
    let user = version.user.clone();
    let preferred = crate::writers::WriterPreference { project: project.to_owned(), user, ..Default::default() };
    let mut maker = match version.source.as_str() {
        "" => writers.maker(&node.replication().fetch_manifest(version.manifest).await?, &preferred).await?,
        _ => None,
    };
    if let Some(job) = maker.map(|job| node.group(job.group)).transpose()?.flatten().and_then(|it| it.submitted) {
        // The readers of the version must not learn the id of a job in another closed project.
        let is_closed = node.policy()?.closed.contains(&job.spec.project);
        maker.take_if(|_| is_closed && job.spec.project != project);
    }
    version.job = maker.map(|job| job.to_string()).unwrap_or_default();
    Ok(maker)
}

/// The files of a new version, and whether the job in it has made them.
async fn content(node: &NodeHandle, caller: &Caller, request: &AddVersionRequest) -> Result<(Version, bool), ApiError> {
    if request.bundle.is_empty() && is_mlflow_reference(&request.source) {
        return Ok((
            Found::of_mlflow(node, AssetKind::Model, &scope::own_project(), &request.source).await?.version,
            true,
        ));
    }
    let job = named_job(node, caller, &request.job).await?;
    let (version, is_of_job) = match (request.bundle.parse::<ContentId>(), job) {
        (Ok(id), _) => {
            crate::auth::rights::private::require_bundle(node, &request.bundle, &request.user).await?;
            let (files, is_file) = (node.replication().fetch_manifest(id).await?, request.is_file);
            let is_file = is_file && files.files.len() == 1;
            (Version { is_file, ..blocking(move || checked_version(id, &files)).await? }, job.is_some())
        }
        (Err(_), Some(job)) if request.bundle.is_empty() => (files_of_job(node, job, &request.path).await?, true),
        _ => {
            let hint = "give the manifest from POST /bundles as bundle, or a job";
            return Err(ErrorBody::bad_input("the request names no files", hint).into());
        }
    };
    let job = job.map(|job| job.to_string()).unwrap_or_default();
    Ok((Version { job, source: request.source.clone(), ..version }, is_of_job))
}

/// A file or a directory in the list of a job, or else the artifact with that key. The job must have made one of
/// these files. No file is read or copied.
async fn files_of_job(node: &NodeHandle, id: JobId, path: &str) -> Result<Version, ApiError> {
    let (group, job) = job_records(node, id).await?;
    let Some(job) = job.filter(|job| has_ended(id, &group, Some(job))) else {
        let hint = "wait for it with fnode job wait; for an array, name one of its jobs";
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("job {id} has no stored files yet"), hint).into());
    };
    if job.state() == proto::JobState::Failed {
        let hint = format!("to add what it has left anyway, copy that with fnode job get {id}, and add the copy");
        let message = format!("job {id} has failed, so its files may be incomplete");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
    }
    let path: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let mut path = path.join("/");
    let key = job.counted().and_then(|(_, attempt)| attempt.tracked.as_ref()?.summary.artifacts.get(&path).cloned());
    let list = StoredFiles::of(node, id, &group, Some(job)).await?.list_to_publish(node, &path).await?;
    // The whole directory is meant as it was left, without the images and tables that the job has logged.
    let all = if path.is_empty() && !list.directory().files.is_empty() { list.directory() } else { list.all() };
    let is_there = |path: &str| all.get(path).is_some() || !all.below(path).is_empty();
    if let Some(key) = key.filter(|_| !is_there(&path)) {
        path = key.file;
    }
    let mut chosen = all.files.iter().filter(|file| path.is_empty() || is_within(&file.path, &path));
    let is_of_job = path.is_empty() || chosen.any(|file| list.role(&file.path) != FileRole::Submitted);
    let (files, is_file) = part_of(all.files, &path);
    if files.is_empty() {
        let message = format!("job {id} has left no files at {path:?}");
        return Err(ErrorBody::not_found(message, format!("see them with fnode job files {id}")).into());
    } else if !is_of_job {
        let message = format!("job {id} was submitted with {path}, and has not written it");
        return Err(
            ErrorBody::not_found(message, "name the job that has, or add your own file without --from-job").into()
        );
    }
    Ok(Version { is_file, ..store_manifest(node, Manifest { files, removed: Vec::new() }).await? })
}

/// The entries below `path`, relative to it, and whether `path` is a single file.
fn part_of(mut files: Vec<ManifestFile>, path: &str) -> (Vec<ManifestFile>, bool) {
    if path.is_empty() {
        return (files, false);
    }
    files.retain(|file| {
        is_within(&file.path, path) && (file.path != path || matches!(file.kind, FileKind::File { .. }))
    });
    let is_file = files.iter().any(|file| file.path == path);
    let start = if is_file { path.rfind('/').map_or(0, |at| at + 1) } else { path.len() + 1 };
    files.iter_mut().for_each(|file| file.path = file.path.split_off(start));
    (files, is_file)
}

pub(crate) async fn change(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path(reference): Path<String>,
    ValidJson(request): ValidJson<ChangeAssetRequest>,
) -> ApiResult<AssetInfo> {
    let node = &node;
    node.replication().catch_up().await?;
    let _turn = turns::here(kind.plural()).await;
    let Found { name, version, .. } = Found::changeable(node, kind, &reference).await?;
    let editing = Editing::read(node, kind, &name).await?;
    editing.require_owner()?;
    if let Some(project) = request.project.as_ref().filter(|project| **project != editing.asset.project) {
        editing.check_move(node, project).await?;
    }
    write(node, editing.events(&version, request)?).await?;
    let Editing { asset, history, .. } = Editing::read(node, kind, &name).await?;
    Ok(Json(asset_info(kind, &name, asset, &history)))
}

/// The events that remove a version. Its document stays for its number, but without the address that it came from.
fn removal(kind: AssetKind, name: &str, version: &Version) -> Vec<Event> {
    let rest = (!version.source.is_empty()).then(|| Version { source: String::new(), ..version.clone() }.document());
    rest.into_iter().chain([version.removal()]).map(|(it, text)| collection(kind, name).put(&it, &text)).collect()
}

/// The events that remove the datasets and models of a project, with their names. Blocks.
pub(crate) fn removal_of_project(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    let mut events = super::makers::removal_of_project(node, project)?;
    for kind in AssetKind::ALL {
        for (name, _) in node.versions().assets(kind)?.into_iter().filter(|(_, asset)| asset.project == project) {
            let (of_name, history) = (collection(kind, &name), node.versions().history(kind, &name)?);
            events.extend(history.versions().iter().flat_map(|version| removal(kind, &name, version)));
            let is_number = |document: &str| document.starts_with("version/") || document.starts_with("removed/");
            let others = of_name.all(node)?.into_iter().filter(|(document, _)| !is_number(document));
            events.extend(others.map(|(document, _)| of_name.delete(&document)));
            events.extend([assets(kind).delete(&name), series::unlisting(kind, &name)]);
        }
    }
    Ok(events)
}

pub(crate) async fn remove(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path(text): Path<String>,
    ValidQuery(RemoveVersionsQuery { keep }): ValidQuery<RemoveVersionsQuery>,
) -> ApiResult<Done> {
    let (node, Reference { name, is_name, selector }) = (&node, Reference::parse(kind, &text)?);
    if keep > 0 && !is_name {
        return Err(ErrorBody::bad_input("--keep needs a name without a version", format!("write {name}")).into());
    }
    node.replication().catch_up().await?;
    let _turn = turns::here(kind.plural()).await;
    let Found { name: key, version: named, .. } = Found::changeable(node, kind, &text).await?;
    let editing = Editing::read(node, kind, &key).await?;
    editing.require_owner()?;
    let (history, all) = (&editing.history, editing.history.versions());
    let aliases = history.aliases().keys().filter_map(|alias| Some((alias.as_str(), history.aliased(alias)?.key())));
    let aliases: Vec<(&str, String)> = aliases.collect();
    let is_removed = |it: &&Version| match selector {
        _ if is_name => keep == 0 || aliases.iter().all(|(_, key)| *key != it.key()),
        Selector::Hash(_) => it.manifest == named.manifest,
        _ => it.key() == named.key(),
    };
    let removed: Vec<&Version> = all[..all.len().saturating_sub(keep as usize)].iter().filter(is_removed).collect();
    let keys: BTreeSet<String> = removed.iter().map(|version| version.key()).collect();
    let staying: BTreeSet<ContentId> =
        all.iter().filter(|it| !keys.contains(&it.key())).map(|it| it.manifest).collect();
    let gone: BTreeSet<ContentId> = removed.iter().map(|it| it.manifest).filter(|id| !staying.contains(id)).collect();
    let aliases: Vec<&str> = aliases.iter().filter(|(_, key)| keys.contains(key)).map(|(alias, _)| *alias).collect();
    let lost =
        if aliases.is_empty() { String::new() } else { format!(", and with it the alias {}", aliases.join(" and ")) };
    let used = users::of_removed(node, (kind, &key), history, keys, gone.clone()).await?;
    preview::effect_on(
        &Vec::from_iter(removed.iter().map(|it| it.label.clone())),
        "version",
        ["is removed", "are removed"],
    );
    aliases.iter().for_each(|alias| preview::effect(format!("the alias {alias} is removed")));
    used.split("; ").skip(1).for_each(|user| preview::effect(user.to_owned()));
    preview::end()?;
    // If the same content is added again, it must not get the old aliases and metadata back.
    let aliases = aliases.into_iter().flat_map(|alias| [alias_document(alias), alias_version_document(alias)]);
    let described = gone.iter().copied().filter(|&id| !history.metadata(id).is_empty());
    let deleted = aliases.chain(described.map(metadata_document)).map(|it| collection(kind, &key).delete(&it));
    let mut events: Vec<Event> =
        deleted.chain(removed.iter().flat_map(|version| removal(kind, &key, version))).collect();
    events.extend(super::makers::forgetting(node, (kind, &key), &removed)?);
    if staying.is_empty() {
        let rest = Asset { description: String::new(), tags: BTreeSet::new(), ..editing.asset.clone() };
        events.push(assets(kind).put(&key, &rest));
    }
    for batch in events.chunks(BATCH) {
        node.write_all(batch.to_vec()).await?;
    }
    let done = match removed.as_slice() {
        [one] => format!("removed {name}@{}{lost}{used}", one.label),
        several => format!("removed {} versions of {name}{lost}{used}", several.len()),
    };
    Ok(Json(Done { action: "remove".to_owned(), done, ..Done::default() }))
}

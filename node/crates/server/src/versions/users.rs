//! Finds the schedules and services that use versions which are being removed, and other projects that need them.

use std::collections::BTreeSet;

use api::error::{ErrorBody, ErrorCode};
use api::version::hub::{HubAddress, HubCopy};
use daemon::{NodeError, NodeHandle};
use proto::ContentId;
use proto::version::series::Series;
use proto::version::{AssetKind, History, Input, Reference, Selector, inputs};
use rules::service::SERVICES;
use serving::StoredService;

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::ApiError;
use crate::scheduled_work;

/// Says what the removal of the versions with these `keys` means for them, as the end of a sentence. `gone` is the
/// content that no version has afterwards.
pub(super) async fn of_removed(
    node: &NodeHandle,
    (kind, name): (AssetKind, &str),
    history: &History,
    keys: BTreeSet<String>,
    gone: BTreeSet<ContentId>,
) -> Result<String, ApiError> {
    let (node, name, history) = (node.clone(), name.to_owned(), history.clone());
    blocking(move || {
        let (mut text, visible) = (String::new(), rights::visible());
        let mut add = |noun: &str, user: &str, project: &str, effect: &str| match visible.allows(project) {
            true => text.push_str(&format!("; {noun} {user} {effect}")),
            false => text.push_str(&format!("; a {noun} in a closed project {effect}")),
        };
        let copies = node.versions().hub_copies(kind, &name)?;
        for (schedule, project, request) in scheduled_work::all(&node)? {
            let inputs = request.jobs().into_iter().flat_map(|job| &job.inputs);
            let of_kind = inputs.filter(|input| AssetKind::from(input.kind) == kind);
            let references = of_kind.filter_map(|input| {
                let of_hub = HubAddress::parse(&input.reference).ok().and_then(|address| {
                    let address = HubAddress { pattern: input.pattern.clone(), ..address };
                    address.choose(&copies).filter(|copy| copy.repository == address.repository).map(HubCopy::reference)
                });
                Reference::parse(kind, of_hub.as_ref().unwrap_or(&input.reference)).ok()
            });
            let effects =
                references.filter(|it| is_key(&it.name, &name)).filter_map(|Reference { selector, .. }| {
                    let version = history.resolve(&selector).ok().filter(|version| keys.contains(&version.key()))?;
                    match selector {
                        Selector::Hash(_) if !gone.contains(&version.manifest) => None,
                        Selector::Latest if keys.len() < history.versions().len() => {
                            Some("uses it, and now gets an older version")
                        }
                        _ => Some("uses it, and skips its runs until you edit it"),
                    }
                });
            if let Some(effect) = effects.max() {
                add("schedule", &schedule, &project, effect);
            }
        }
        let is_gone = |input: &Input| input.kind == kind && input.name == name && gone.contains(&input.manifest);
        for service in SERVICES.names(&node)? {
            let Some(stored) = StoredService::read(&node, &service)? else { continue };
            let mut used = stored.revisions.iter().filter(|(number, _)| stored.service.uses(&stored.state, **number));
            if used.any(|(_, revision)| inputs(&revision.spec).iter().any(is_gone)) {
                add("service", &service, &stored.service.project, "uses it, and keeps its files");
            }
        }
        Ok::<_, NodeError>(text)
    })
    .await
}

/// Whether the name in a stored request means the series with this key.
fn is_key(name: &str, key: &str) -> bool {
    name.strip_prefix('/').unwrap_or(name) == key
}

/// Fails if the work of another project needs a dataset or a model of `project`. Blocks.
pub(crate) fn check_unused_elsewhere(node: &NodeHandle, project: &str) -> Result<(), ApiError> {
    let stored = stored_references(node)?;
    for kind in AssetKind::ALL {
        for (key, asset) in node.versions().assets(kind)?.into_iter().filter(|(_, asset)| asset.project == project) {
            let history = node.versions().history(kind, &key)?;
            let is_meant = |it: &&StoredReference| it.kind == kind && is_key(&it.name, &key) && it.project != project;
            let other = match stored.iter().find(is_meant).filter(|_| !history.versions().is_empty()) {
                Some(reference) => Some(reference.project.clone()),
                None => other_project_of_jobs(node, (kind, &key), &history, project)?,
            };
            if let Some(other) = other {
                let user = if rights::visible().allows(&other) {
                    format!("project {other}")
                } else {
                    "a closed project".to_owned()
                };
                let full = Series { key, asset }.full_name();
                let hint =
                    format!("keep it with fnode {kind} move {full} PROJECT, or use fnode {kind} remove {full} --all");
                return Err(ErrorBody::new(ErrorCode::Conflict, format!("{user} uses the {kind} {full}"), hint).into());
            }
        }
    }
    Ok(())
}

/// A name that a schedule or a service of a project uses.
struct StoredReference {
    project: String,
    kind: AssetKind,
    name: String,
}

/// Blocks.
fn stored_references(node: &NodeHandle) -> Result<Vec<StoredReference>, NodeError> {
    let mut all = Vec::new();
    for (_, project, request) in scheduled_work::all(node)? {
        for input in request.jobs().into_iter().flat_map(|job| &job.inputs) {
            let kind = input.kind.into();
            let name = Reference::parse(kind, &input.reference).ok().map(|reference| reference.name);
            all.extend(name.map(|name| StoredReference { project: project.clone(), kind, name }));
        }
    }
    for service in SERVICES.names(node)? {
        let Some(stored) = StoredService::read(node, &service)? else { continue };
        for Input { kind, name, .. } in stored.revisions.values().flat_map(|revision| inputs(&revision.spec)) {
            all.push(StoredReference { project: stored.service.project.clone(), kind, name });
        }
    }
    Ok(all)
}

/// Another project with a job that has read a version, and could not be run again without it. Blocks.
fn other_project_of_jobs(
    node: &NodeHandle,
    (kind, key): (AssetKind, &str),
    history: &History,
    project: &str,
) -> Result<Option<String>, NodeError> {
    for version in history.versions() {
        for job in node.versions().uses(&Input::new(kind, key, version).link())? {
            let group = node.group(job.group)?.filter(|group| !group.marks.deleted);
            if let Some(other) = group.as_ref().and_then(|group| group.project()).filter(|other| *other != project) {
                return Ok(Some(other.to_owned()));
            }
        }
    }
    Ok(None)
}

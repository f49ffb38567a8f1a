//! Versions of registered models, with their aliases and stages.

use std::collections::{BTreeMap, BTreeSet};

use api::error::{ErrorBody, ErrorCode};
use api::version::VersionInfo;
use daemon::{NodeError, NodeHandle};
use proto::{Collection, JobId};
use serde::{Deserialize, Serialize};

use super::documents::{Documents, Pairs, job_id, written};
use super::error::{Result, invalid, not_found};
use super::model_files::resolve;
use super::registry::{self, Model};
use crate::auth::rights;
use crate::error::ApiError;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    /// The name of the document. It starts with the time, so older versions come first.
    pub id: String,
    pub number: u64,
    pub user: String,
    pub source: String,
    /// The address of the files.
    pub location: String,
    /// The project and the size of the files when they were registered. `None` if they are outside of the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<(String, u64)>,
    /// Their number. 0 if it is not known.
    pub files: u32,
    pub run: String,
    pub run_link: String,
    pub logged_model: String,
    pub stage: String,
    pub description: String,
    pub tags: Pairs,
    /// The document stays, so that the number is not used again.
    pub is_deleted: bool,
    pub created_unix_ms: u64,
    pub updated_unix_ms: u64,
    /// The last change of the stage, or the deletion. Unlike other changes, it counts as one of the model.
    pub staged_unix_ms: u64,
    /// Whether the document has another number.
    #[serde(skip)]
    pub is_renumbered: bool,
}

/// A model with its versions.
pub struct Versions {
    pub model: Model,
    /// Sorted by number.
    pub all: Vec<Version>,
    /// The id of the version for each alias.
    pub aliases: BTreeMap<String, String>,
}

/// Both halves of a partition can hand out the same number. The older version keeps it, and the other gets a new one.
fn renumber(versions: &mut [Version]) {
    let (mut last, mut used) = (versions.iter().map(|version| version.number).max().unwrap_or(0), BTreeSet::new());
    for version in versions.iter_mut().filter(|version| !used.insert(version.number)) {
        last = last.saturating_add(1);
        (version.number, version.is_renumbered) = (last, true);
    }
    versions.sort_by_key(|version| version.number);
}

pub fn version_collection(model: &Model) -> Collection<Version> {
    Collection::json("mlflow-version").of(&model.id)
}

pub fn alias_collection(model: &Model) -> Collection<String> {
    Collection::plain("mlflow-alias").of(&model.id)
}

impl Versions {
    pub fn read(node: &impl Documents, model: Model) -> Result<Self> {
        let mut all = version_collection(&model).values(node)?;
        renumber(&mut all);
        Ok(Self { all, aliases: alias_collection(&model).by_id(node)?, model })
    }

    pub fn existing(&self) -> impl Iterator<Item = &Version> {
        self.all.iter().filter(|version| !version.is_deleted)
    }

    pub fn numbered(&self, number: u64) -> Result<&Version> {
        let missing = || not_found(format!("Model Version (name={}, version={number}) not found", self.model.name));
        self.existing().find(|version| version.number == number).ok_or_else(missing)
    }

    pub fn aliased(&self, alias: &str) -> Result<&Version> {
        let version = match self.aliases.get(alias) {
            Some(id) => self.existing().find(|version| version.id == *id),
            None => self.existing().last().filter(|_| alias.eq_ignore_ascii_case("latest")),
        };
        version.ok_or_else(|| invalid(format!("Registered model alias {alias} not found.")))
    }

    pub fn updated_unix_ms(&self) -> u64 {
        self.all.iter().map(|version| version.created_unix_ms.max(version.staged_unix_ms)).max().unwrap_or(0)
    }

    /// The versions as the routes about models show them, the newest first, and the project of the newest one.
    pub(super) fn infos(&self, node: &NodeHandle) -> Result<(Vec<VersionInfo>, Option<String>)> {
        let info = |version: &Version| VersionInfo {
            label: super::catalog::label(version.number),
            number: version.number,
            files: version.files,
            total_bytes: version.stored.as_ref().map_or(0, |(_, bytes)| *bytes),
            user: version.user.clone(),
            added_unix_ms: version.created_unix_ms,
            job: job_id(&version.run).map(|job| job.to_string()).unwrap_or_default(),
            source: version.source.clone(),
            aliases: self.aliases.iter().filter(|(_, id)| **id == version.id).map(|(alias, _)| alias.clone()).collect(),
            metadata: version.tags.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect(),
            ..VersionInfo::default()
        };
        let mut infos: Vec<VersionInfo> = self.existing().map(info).collect();
        infos.reverse();
        Ok((infos, self.existing().last().map(|newest| project(node, newest)).transpose()?.flatten()))
    }
}

/// The project of the run that has the files of a version, or else of the run that it names. Blocks.
pub fn project(node: &NodeHandle, version: &Version) -> Result<Option<String>, NodeError> {
    let path = version.location.strip_prefix("mlflow-artifacts:");
    let files_run = path.and_then(|path| resolve(node, path).ok()).map(|(run, _)| run);
    let Some(id) = job_id(files_run.as_ref().unwrap_or(&version.run)) else { return Ok(None) };
    Ok(node.group(id.group)?.and_then(|group| Some(group.submitted?.spec.project.clone())))
}

/// The user, the project and the size of each version whose files the cluster keeps. Blocks.
pub fn registered_sizes(node: &NodeHandle) -> Result<Vec<(String, String, u64)>, NodeError> {
    let mut sizes = Vec::new();
    for model in registry::all(node)? {
        let versions: Vec<Version> = version_collection(&model).values(node)?;
        for version in versions.into_iter().filter(|version| !version.is_deleted) {
            sizes.extend(version.stored.map(|(project, bytes)| (version.user, project, bytes)));
        }
    }
    Ok(sizes)
}

/// The projects whose rights a registered model needs: its own, and those of all runs that have its files. Blocks.
pub fn projects(node: &NodeHandle, model: Model) -> Result<BTreeSet<String>> {
    let mut projects = BTreeSet::from_iter((!model.project.is_empty()).then(|| model.project.clone()));
    for version in Versions::read(node, model)?.existing() {
        projects.extend(project(node, version)?);
    }
    Ok(projects)
}

/// The models that the caller can read. Blocks.
pub fn readable(node: &NodeHandle, models: Vec<Model>) -> Result<Vec<Model>> {
    let (visible, mut readable) = (rights::visible(), Vec::new());
    for model in models {
        if visible.is_everything() || projects(node, model.clone())?.iter().all(|project| visible.allows(project)) {
            readable.push(model);
        }
    }
    Ok(readable)
}

/// The number of a version and the address of its files. `which` is a number, a stage or an alias. Blocks.
pub(super) fn location(node: &impl Documents, model: Model, which: &str) -> Result<(u64, String)> {
    let versions = Versions::read(node, model)?;
    let staged = versions.existing().filter(|version| version.stage.eq_ignore_ascii_case(which)).last();
    let version = match which.parse() {
        Ok(number) => versions.numbered(number)?,
        Err(_) => versions.aliased(which).or_else(|error| staged.ok_or(error))?,
    };
    Ok((version.number, version.location.clone()))
}

/// The events that delete the models of a project, the versions whose files are in it, and the models without a project
/// that have no other. Blocks.
pub(super) fn removal_of_project(
    node: &NodeHandle,
    project: &str,
) -> Result<Vec<proto::history::event::Event>, NodeError> {
    let mut events = Vec::new();
    for model in registry::all(node)? {
        let versions = version_collection(&model).values(node)?.into_iter().filter(|it| !it.is_deleted);
        let (own, others): (Vec<_>, Vec<_>) =
            versions.partition(|it| model.project == project || it.stored.as_ref().is_some_and(|it| it.0 == project));
        let is_emptied = model.project.is_empty() && others.is_empty() && !own.is_empty();
        events.extend(model.deletion().filter(|_| is_emptied || model.project == project));
        for Version { id, number, .. } in own {
            let rest = Version { id, number, is_deleted: true, ..Version::default() };
            events.extend(written(&version_collection(&model), &rest.id, &rest).ok());
        }
    }
    Ok(events)
}

/// Fails if a version needs files of this job, or of a job of this array. Blocks.
pub(crate) fn check_unregistered(node: &NodeHandle, id: JobId) -> Result<(), ApiError> {
    let needs_job = |version: &&Version| {
        let path = version.location.strip_prefix("mlflow-artifacts:");
        let job = path.and_then(|path| job_id(&resolve(node, path).ok()?.0));
        let origin = job.and_then(|job| Some(proto::reuse::origin(&node.job(job).ok()??)?.0));
        job.into_iter().chain(origin).any(|job| job == id || JobId::only(job.group) == id)
    };
    for model in registry::all(node)? {
        let mut versions = version_collection(&model).values(node)?;
        renumber(&mut versions);
        if let Some(version) = versions.iter().filter(|version| !version.is_deleted).find(needs_job) {
            let (name, number) = (model.shown_name(), version.number);
            let message = format!("job {id} has the files of version {number} of the registered model {name:?}");
            let hint = format!("delete the version first: MlflowClient().delete_model_version({name:?}, {number})");
            return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_of_two_versions_keeps_their_number() {
        let version = |(id, number): (&str, u64)| Version { id: id.to_owned(), number, ..Version::default() };
        let mut versions = [("a", 1), ("b", 2), ("c", 2), ("d", 3)].map(version);
        renumber(&mut versions);
        let numbers = versions.each_ref().map(|version| (version.id.as_str(), version.number));
        assert_eq!(numbers, [("a", 1), ("b", 2), ("d", 3), ("c", 4)]);
    }
}

//! Registered models. Their versions and aliases are separate documents (`versions.rs`), so nodes can add them at the
//! same time. They refer to the id of the model, which stays the same when it is renamed.
//!
//! A name belongs to a project. Clients of MLflow take a slash for a version, so they write `vision:net`.

use std::collections::{BTreeMap, BTreeSet};

use daemon::{NodeError, NodeHandle};
use proto::Collection;
use proto::scope::{FullName, SHELF, ScopeError, WrittenName};
use serde::{Deserialize, Serialize};

use super::documents::{Documents, Pairs, written};
use super::error::{Error, Result, invalid, not_found};
use super::versions::{project, version_collection};
use crate::auth::rights;
use crate::scope;

pub const COLLECTION: Collection<Model> = Collection::json("mlflow-registered");
/// Clients store prompts as models with this tag.
pub const PROMPT_TAG: &str = "mlflow.prompt.is_prompt";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Model {
    pub id: String,
    /// Empty if its client was in no project, or if a release up to 0.6.0 has stored it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    pub name: String,
    pub user: String,
    pub description: String,
    pub tags: Pairs,
    /// The document stays, so that a new model with this name gets another id.
    pub is_deleted: bool,
    pub created_unix_ms: u64,
    pub updated_unix_ms: u64,
}

impl Model {
    /// The event that deletes it.
    pub(super) fn deletion(&self) -> Option<proto::history::event::Event> {
        written(&COLLECTION, &self.id, &Self { id: self.id.clone(), is_deleted: true, ..Self::default() }).ok()
    }

    #[must_use]
    pub fn full_name(&self) -> FullName {
        FullName::new(if self.project.is_empty() { SHELF } else { &self.project }, &self.name)
    }

    /// The name with which the calling client of MLflow finds it.
    #[must_use]
    pub fn shown_name(&self) -> String {
        let FullName { project, name } = self.full_name();
        let own = scope::own_project();
        let is_near = project == own || project == SHELF || own.is_empty() && self.user == scope::own_user();
        if is_near { name } else { format!("{project}:{name}") }
    }
}

/// Splits `NAME`, `PROJECT/NAME` or `PROJECT:NAME`.
#[must_use]
pub fn parse(text: &str) -> WrittenName<'_> {
    let noun = "registered model";
    match text.rsplit_once(':').filter(|_| !text.contains('/')) {
        Some((project, name)) => WrittenName { noun, project: Some(project), name },
        None => WrittenName::parse(noun, text),
    }
}

pub fn all(node: &impl Documents) -> Result<Vec<Model>, NodeError> {
    Ok(COLLECTION.values(node)?.into_iter().filter(|model| !model.is_deleted).collect())
}

/// The models with a bare name. One without a project is on the shelf, and also in the projects of its runs. Its own user
/// has it in the project `own` too, so a script finds the same model by hand and as a job. Blocks.
pub fn by_project(node: &NodeHandle, own: &str, name: &str) -> Result<BTreeMap<String, Model>, NodeError> {
    let named = all(node)?.into_iter().filter(|model| model.name == name);
    let (without_project, with_project): (Vec<Model>, Vec<Model>) = named.partition(|model| model.project.is_empty());
    let mut found = BTreeMap::new();
    for model in without_project {
        let mut projects = BTreeSet::from([SHELF.to_owned()]);
        projects.extend((!own.is_empty() && model.user == scope::own_user()).then(|| own.to_owned()));
        for version in version_collection(&model).values(node)?.iter().filter(|version| !version.is_deleted) {
            projects.extend(project(node, version)?);
        }
        found.extend(projects.into_iter().map(|project| (project, model.clone())));
    }
    found.extend(with_project.into_iter().map(|model| (model.project.clone(), model)));
    Ok(found)
}

/// The projects that have a model with this name, and that the caller can read. Blocks.
pub(crate) fn holders(node: &NodeHandle, own: &str, name: &str) -> Result<BTreeSet<String>, NodeError> {
    let visible = rights::visible();
    Ok(by_project(node, own, name)?.into_keys().filter(|project| visible.allows(project)).collect())
}

/// The model that a caller in the project `own` reads under this name. Its rights are not checked. Blocks.
pub fn find(node: &NodeHandle, own: &str, text: &str) -> Result<Model> {
    search(node, own, text, |written, own, holders| written.to_read(own, holders))
}

/// Like [`find`], for a change. Blocks.
pub fn find_to_change(node: &NodeHandle, own: &str, text: &str) -> Result<Model> {
    search(node, own, text, |written, own, holders| written.to_change(own, holders))
}

fn search(
    node: &NodeHandle,
    own: &str,
    text: &str,
    rule: impl FnOnce(WrittenName<'_>, &str, &BTreeSet<String>) -> Result<FullName, ScopeError>,
) -> Result<Model> {
    let written = parse(text);
    let mut models = by_project(node, own, written.name)?;
    let visible = rights::visible();
    models.retain(|project, _| written.project == Some(project) || visible.allows(project));
    let own = if own.is_empty() && written.project.is_none() { of_user(&models)? } else { own.to_owned() };
    let missing = || not_found(format!("Registered Model with name={text} not found"));
    match rule(written, &own, &models.keys().cloned().collect()) {
        Ok(full) => models.remove(&full.project).ok_or_else(missing),
        Err(error @ ScopeError::Elsewhere { .. }) => Err(not_found(format!("{error}; {}", hint(&error)))),
        Err(_) => Err(missing()),
    }
}

/// A client of MLflow outside of a job cannot say in which project it is. It means the model of its user, or the shelf.
fn of_user(models: &BTreeMap<String, Model>) -> Result<String, Error> {
    let user = scope::own_user();
    let own: BTreeSet<FullName> = models.values().filter(|model| model.user == user).map(Model::full_name).collect();
    if own.len() > 1 {
        let names: Vec<String> = own.iter().map(|full| format!("{}:{}", full.project, full.name)).collect();
        return Err(invalid(format!("you have this model in several projects; write {}", names.join(" or "))));
    }
    Ok(own.first().map_or(SHELF, |full| &full.project).to_owned())
}

fn hint(error: &ScopeError) -> String {
    error.hint().replace('/', ":")
}

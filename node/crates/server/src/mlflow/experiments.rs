//! Experiments. Every project is one, and its jobs can create further ones in it. A document exists only if a client has
//! created or changed the experiment.

use daemon::{NodeError, NodeHandle};
use proto::Collection;
use serde::{Deserialize, Serialize};

use super::documents::{Pairs, id_of};
use super::error::{Result, invalid};

pub const COLLECTION: Collection<Experiment> = Collection::json("mlflow-experiment");
pub const DEFAULT_ID: &str = "0";
pub const DEFAULT_PROJECT: &str = "default";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Experiment {
    pub id: String,
    /// Unlike the name, this never changes.
    pub project: String,
    /// `PROJECT/NAME` with its first name, unless it is the project itself.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub part: String,
    pub name: String,
    /// Empty if the project existed first.
    pub user: String,
    /// Where clients store artifacts. Empty for the cluster.
    pub location: String,
    pub tags: Pairs,
    pub is_deleted: bool,
    pub created_unix_ms: u64,
    pub updated_unix_ms: u64,
}

impl Experiment {
    pub fn new(project: &str) -> Self {
        let name = if project == DEFAULT_PROJECT { "Default" } else { project };
        Self { id: id_of_project(project), project: project.to_owned(), name: name.to_owned(), ..Self::default() }
    }

    /// `key` is the name of a project, or a [`Self::key`].
    pub fn with_key(node: &NodeHandle, key: &str) -> Result<Self, NodeError> {
        Ok(COLLECTION.get(node, id_of_project(key))?.unwrap_or_else(|| Self::new(key)))
    }

    /// The text from which its id is derived. A run has it as a tag, unless it is the project of that run.
    pub fn key(&self) -> &str {
        if self.part.is_empty() { &self.project } else { &self.part }
    }

    pub fn check_active(&self) -> Result<()> {
        match self.is_deleted {
            true => Err(invalid(format!("The experiment {} must be in the 'active' state; restore it first", self.id))),
            false => Ok(()),
        }
    }

    pub fn has_name(&self, name: &str) -> bool {
        self.name == name || (self.id == DEFAULT_ID && name == DEFAULT_PROJECT)
    }
}

pub fn id_of_project(project: &str) -> String {
    if project == DEFAULT_PROJECT { DEFAULT_ID.to_owned() } else { id_of(project) }
}

/// The projects of the experiments that have a document. Blocks.
pub(super) fn stored_projects(node: &NodeHandle) -> Result<Vec<String>, NodeError> {
    Ok(COLLECTION.values(node)?.into_iter().map(|experiment| experiment.project).collect())
}

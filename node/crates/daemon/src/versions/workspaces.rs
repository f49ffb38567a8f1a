//! Reads the documents of workspaces. Their saves are kept on two nodes, like the versions of a name.

use proto::ContentId;
use proto::workspace::{Named, StoredWorkspace, WORKSPACES, Workspace, WorkspaceOrigin, collection, named};

use super::Versions;
use crate::error::NodeError;

impl Versions {
    /// `None` if there is no such workspace.
    ///
    /// # Errors
    /// [`NodeError::Store`]. The same holds for the methods below.
    pub fn workspace(&self, name: &str) -> Result<Option<StoredWorkspace>, NodeError> {
        match WORKSPACES.get(&self.context.store, name)? {
            Some(workspace) => self.read_workspace(name.to_owned(), workspace).map(Some),
            None => self.find_workspace(|it| it.name == name),
        }
    }

    /// Also finds a workspace that has lost the name which its job knows.
    pub fn workspace_of(&self, origin: &WorkspaceOrigin) -> Result<Option<StoredWorkspace>, NodeError> {
        match self.workspace(&origin.name)?.filter(|stored| stored.workspace.id == origin.id) {
            None => self.find_workspace(|it| it.workspace.id == origin.id),
            found => Ok(found),
        }
    }

    /// All workspaces, sorted by name.
    pub fn workspaces(&self) -> Result<Vec<StoredWorkspace>, NodeError> {
        self.workspace_names()?.into_iter().map(|it| self.read_workspace(it.name, it.workspace)).collect()
    }

    /// The same without their sessions.
    pub fn workspace_names(&self) -> Result<Vec<Named>, NodeError> {
        Ok(named(&self.context.store)?)
    }

    fn find_workspace(&self, is_it: impl Fn(&Named) -> bool) -> Result<Option<StoredWorkspace>, NodeError> {
        let found = self.workspace_names()?.into_iter().find(is_it);
        found.map(|it| self.read_workspace(it.name, it.workspace)).transpose()
    }

    /// Returns whether this node has everything that the connected nodes have written.
    pub(crate) async fn catch_up(&self) -> Result<bool, NodeError> {
        Ok(self.replication.catch_up().await?.is_empty())
    }

    fn read_workspace(&self, name: String, workspace: Workspace) -> Result<StoredWorkspace, NodeError> {
        let documents = collection(workspace.id).all(&self.context.store)?;
        Ok(StoredWorkspace::new(name, workspace, documents))
    }

    /// Remembers the saves on this node, so that their files are freed when they are dropped.
    pub(crate) fn note_if_save(&self, series: &str, manifest: ContentId) {
        if series.starts_with(WORKSPACES.name()) {
            self.context.blobs.note_save(manifest);
        }
    }

    /// The saves in `series`, the newest first. Empty if it is not the collection of a workspace.
    pub(super) fn saves_in(&self, series: &str) -> Result<Vec<ContentId>, NodeError> {
        let all = if series.starts_with(WORKSPACES.name()) { self.workspaces()? } else { Vec::new() };
        Ok(all
            .iter()
            .filter(|it| collection(it.workspace.id).name() == series)
            .flat_map(StoredWorkspace::manifests)
            .collect())
    }
}

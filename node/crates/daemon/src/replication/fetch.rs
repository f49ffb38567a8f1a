//! Fetches bundles and blobs from any connected node, for callers that do not know which nodes have them.

use std::sync::Arc;

use proto::ContentId;
use rules::keeping::Root;

use crate::error::NodeError;
use crate::replication::Replication;
use blobs::{FetchProgress, Wanted};

impl Replication {
    /// Fetches a manifest and all its files from any nodes that have them.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn fetch_bundle(&self, manifest: ContentId) -> Result<proto::Manifest, NodeError> {
        let providers = self.context.event_loop.providers().await?;
        self.context.blob_link.fetch_bundle(manifest, &providers).await
    }

    /// Like [`Self::fetch_bundle`], for a submission. A node without room leaves the files on the nodes that have them.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`], or a full disk.
    pub async fn fetch_for_submission(self: &Arc<Self>, manifest: ContentId) -> Result<proto::Manifest, NodeError> {
        match self.fetch_bundle(manifest).await {
            Err(NodeError::Blob(error)) if error.is_disk_full() && self.is_elsewhere(manifest).await => {
                self.fetch_manifest(manifest).await
            }
            fetched => fetched,
        }
    }

    /// Whether another permanent node has all files of a manifest.
    pub(crate) async fn is_elsewhere(self: &Arc<Self>, manifest: ContentId) -> bool {
        self.holders(&[Root::manifest(manifest)])
            .await
            .is_ok_and(|nodes| nodes.iter().any(|&node| node != self.context.me))
    }

    /// Like [`Self::fetch_bundle`], but reports the progress while files are transferred.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn fetch_bundle_with_progress(
        &self,
        manifest: ContentId,
        progress: impl Fn(FetchProgress) + Send + Sync,
    ) -> Result<proto::Manifest, NodeError> {
        let providers = self.context.event_loop.providers().await?;
        self.context.blob_link.fetch_bundle_with_progress(manifest, &providers, progress).await
    }

    /// Fetches a manifest without its files.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn fetch_manifest(&self, manifest: ContentId) -> Result<proto::Manifest, NodeError> {
        // The changes between threads would take longer than reading it.
        let blobs = &self.context.blobs;
        if blobs.is_packed(manifest)
            && let Ok(files) = crate::bundle::read_manifest(blobs, manifest)
        {
            blobs.note_names(&files);
            return Ok(files);
        }
        let providers = self.context.event_loop.providers().await?;
        self.context.blob_link.fetch_manifest(manifest, &providers).await
    }

    /// Fetches the missing ones of these blobs (hash, and size in bytes), and reports the progress.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn fetch_blobs(
        &self,
        contents: &[(ContentId, u64)],
        progress: impl Fn(FetchProgress) + Send + Sync,
    ) -> Result<(), NodeError> {
        if contents.iter().all(|&(id, _)| self.context.blobs.is_packed(id)) {
            return Ok(());
        }
        let providers = self.context.event_loop.providers().await?;
        let wanted = contents.iter().map(|&(id, size)| Wanted { id, size: Some(size) }).collect();
        self.context.blob_link.fetch_with_progress(wanted, &providers, &progress).await
    }

    /// Fetches one blob to this node.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn fetch_blob(&self, content: ContentId, size: u64) -> Result<(), NodeError> {
        let providers = self.context.event_loop.providers().await?;
        self.context.blob_link.fetch(&[(content, size)], &providers).await
    }
}

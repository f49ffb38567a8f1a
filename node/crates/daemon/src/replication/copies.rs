//! Makes the second copy of the new files of a job. `proto::output_replication` decides which node does this.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use proto::event::INLINE_MAX;
use proto::keeping::{self, COPIES, Form, Item, ItemKind, Need};
use proto::output_replication::JobArtifacts;
use proto::record::rank;
use proto::{JobId, NodeId};

use super::Replication;
use super::holdings::PROMPT;
use crate::blob_link::BlobLink;
use crate::bundle::contents;
use crate::error::{NodeError, blocking};
use crate::peer_requests::PeerCall;
use crate::small_outputs::RecentOutputs;

/// Maximum time to wait for a node that makes a copy in place of this one.
const TAKING_MAX: Duration = Duration::from_secs(3_600);

impl Replication {
    /// Number of copies of new files that all nodes still have to make. Nodes that do not respond are not counted.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn copies_pending(&self) -> Result<u64, NodeError> {
        let asked = self.context.event_loop.providers().await?.into_iter().map(|node| async move {
            PeerCall::copies_pending().within(PROMPT).send(&self.context, node).await.unwrap_or(0)
        });
        Ok(join_all(asked).await.into_iter().fold(self.pending.load(Ordering::Relaxed), u64::saturating_add))
    }

    /// Copies the files of a job to this node, or to another one if there is no room. With `skip_if_replicated`, nothing
    /// is copied if two nodes have them.
    pub(crate) async fn keep(
        self: &Arc<Self>,
        artifacts: &JobArtifacts,
        providers: &[NodeId],
        skip_if_replicated: bool,
    ) -> Result<(), NodeError> {
        if (skip_if_replicated && self.holders(&artifacts.roots()).await?.len() >= COPIES)
            || self.copy_here(artifacts, providers).await?
        {
            return Ok(());
        }
        let mut view = self.context.event_loop.view().await?;
        view.nodes.retain(|&node, seen| node != view.me && node != artifacts.worker && seen.connected);
        view.nodes.retain(|_, seen| !seen.is_temporary() && !seen.record.is_drained());
        let mut others: Vec<NodeId> = view.nodes.into_keys().collect();
        others.sort_by_cached_key(|&node| Reverse(rank(artifacts.job.group, node)));
        for node in others {
            if PeerCall::take_files(artifacts.job).within(TAKING_MAX).send(&self.context, node).await.is_ok() {
                return Ok(());
            }
        }
        Err(NodeError::Invalid("no node has room".to_owned()))
    }

    /// `None` unless the job has only small outputs. They need no sync of their own, because the journal is durable.
    pub(crate) fn copy_small(&self, artifacts: &JobArtifacts, recent: &RecentOutputs) -> Option<()> {
        let outputs = artifacts.outputs.filter(|_| artifacts.roots().len() == 1 && self.blobs_max.is_none())?;
        let contents = recent.contents(outputs)?;
        let record = self.context.job(artifacts.job).ok()??;
        (record.attempts.len() == 1 && record.checkpoints.is_empty())
            .then(|| self.context.blobs.put_promised(&contents).ok())?
    }

    /// Answers [`PeerCall::take_files`].
    pub(crate) async fn take(self: &Arc<Self>, job: JobId) -> Result<bool, NodeError> {
        self.catch_up().await?;
        let record = self.context.job(job)?.unwrap_or_default();
        let Some(artifacts) = JobArtifacts::of(job, &record).or_else(|| JobArtifacts::checkpoint_of(job, &record))
        else {
            return Ok(false);
        };
        self.copy_here(&artifacts, &self.context.event_loop.providers().await?).await
    }

    /// The files are durable when this returns `true`. It returns `false` if they do not fit.
    async fn copy_here(self: &Arc<Self>, artifacts: &JobArtifacts, providers: &[NodeId]) -> Result<bool, NodeError> {
        let (job, roots, this) = (artifacts.job, artifacts.roots(), self.clone());
        let record = self.context.job(job)?.unwrap_or_default();
        let mut items = keeping::of_job(job.group, &record, Need::IN_USE);
        items.retain(|item| item.kind != ItemKind::Log || item.bytes > INLINE_MAX as u64);
        let (new, earlier): (Vec<Item>, Vec<Item>) = items.into_iter().partition(|item| roots.contains(&item.root));
        // A running job may exceed `blobs_max`, because its checkpoints replace each other.
        let is_limited = record.outcome.is_some() && self.blobs_max.is_some();
        if is_limited && blocking(move || this.room()).await? <= new.iter().map(|item| item.bytes).sum() {
            return Ok(false);
        }
        let is_urgent = self.context.event_loop.is_temporary(artifacts.worker).await?;
        let link = if is_urgent { self.context.blob_link.clone() } else { self.context.blob_link.in_background() };
        for item in &new {
            match self.copy_item(&link, job, item, providers).await {
                Err(NodeError::Blob(error)) if error.is_disk_full() => return Ok(false),
                copied => copied?,
            }
            self.note_fetched(if is_limited { item.bytes } else { 0 });
        }
        for item in earlier.iter().filter(|_| record.outcome.is_some()) {
            let holders = self.holders(&[item.root]).await?;
            if (1..COPIES).contains(&holders.len()) && holders[0] != self.context.me {
                // If this fails, the keeper tries it.
                let _ = self.copy_item(&link, job, item, &holders).await;
            }
        }
        Ok(true)
    }

    async fn copy_item(&self, link: &BlobLink, job: JobId, item: &Item, providers: &[NodeId]) -> Result<(), NodeError> {
        let (blobs, id) = (self.context.blobs.clone(), item.root.id);
        if item.kind == ItemKind::Checkpoint {
            blobs.note_checkpoint(job, id);
        }
        let all = match item.root.form {
            Form::Manifest => contents(id, &link.fetch_bundle(id, providers).await?),
            _ => link.fetch(&[(id, item.bytes)], providers).await.map(|()| vec![id])?,
        };
        blocking(move || Ok(blobs.sync(&all)?)).await
    }
}

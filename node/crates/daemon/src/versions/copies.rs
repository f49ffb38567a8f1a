//! Keeps two copies of every version and pin. The two reachable nodes with the highest rank for a name are its *keepers*.
//! Each node finds out by itself whether it is one. Nothing is negotiated.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use proto::version::{AssetKind, COPIES, PINS, is_within, ranked};
use proto::{ContentId, NodeId};
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, sleep, timeout};

use super::{Polled, Series, Versions, lock};
use crate::bundle::read_manifest;
use crate::changes::Change;
use crate::error::{NodeError, blocking};
use crate::peer_messages::versions::{VersionRequest, VersionResponse};

/// Changes within this time cause only one review. The node that adds a version makes its second copy meanwhile.
const SETTLE: Duration = Duration::from_secs(2);
const REVIEW_EVERY: Duration = Duration::from_secs(600);
/// Interval in which a keeper hashes its files, to find those that the disk has damaged.
const VERIFY_EVERY: Duration = Duration::from_secs(7 * 24 * 3_600);
/// A node that is no keeper keeps a version for this time after a job or a user has read it there.
const USED_FOR: Duration = Duration::from_secs(24 * 3_600);
const HOLDS_MAX: Duration = Duration::from_secs(1);
const HOLD_MAX: Duration = Duration::from_secs(5);
/// Number of manifests in one request.
const ASKED_MAX: usize = 4_096;

impl Versions {
    /// The reachable permanent nodes that have room, the highest rank first.
    async fn candidates(&self) -> Result<Vec<NodeId>, NodeError> {
        let view = self.context.event_loop.view().await?;
        let mut nodes = self.context.event_loop.providers().await?;
        nodes.push(view.me);
        nodes.retain(|node| {
            !view
                .nodes
                .get(node)
                .is_some_and(|seen| seen.is_temporary() || (seen.advert.is_some() && seen.capacity.is_disk_full()))
        });
        Ok(nodes)
    }

    /// Lets another node copy a manifest. Returns that node, or `None` if no node can do it.
    ///
    /// # Errors
    /// [`NodeError::Closing`].
    pub async fn copy(&self, series: &str, manifest: ContentId) -> Result<Polled<Option<NodeId>>, NodeError> {
        self.note_if_save(series, manifest);
        let others = ranked(series, self.candidates().await?).into_iter().filter(|&node| node != self.context.me);
        // More attempts would take longer than a client waits.
        for node in others.take(8).collect::<Vec<_>>() {
            match self.ask(node, VersionRequest::Hold { series: series.to_owned(), manifest }, HOLD_MAX).await {
                Some(VersionResponse::Held) => return Ok(Polled::Done(Some(node))),
                Some(VersionResponse::Copying(progress)) => return Ok(Polled::Running(progress)),
                _ => {}
            }
        }
        Ok(Polled::Done(None))
    }

    /// The nodes that confirm within a second that they have all files. This node comes first.
    ///
    /// # Errors
    /// [`NodeError::Closing`].
    pub async fn holders(self: &Arc<Self>, manifest: ContentId) -> Result<Vec<NodeId>, NodeError> {
        let (this, others) = (self.clone(), self.context.event_loop.providers().await?);
        let holds = |node| async move { (!self.held_by(node, &[manifest]).await.is_empty()).then_some(node) };
        let there = futures::future::join_all(others.into_iter().map(holds));
        let (here, there) = tokio::join!(blocking(move || Ok(this.has_all_files(manifest))), there);
        Ok(here?.then_some(self.context.me).into_iter().chain(there.into_iter().flatten()).collect())
    }

    /// Whether every member says that it lacks files of the manifest. A member that is away may still have them.
    pub(crate) async fn is_lost(self: &Arc<Self>, manifest: ContentId) -> bool {
        let Ok(others) = self.context.event_loop.other_members().await else { return false };
        let lacks = |node| async move {
            let response = self.ask(node, VersionRequest::Holds(vec![manifest]), HOLD_MAX).await;
            matches!(response, Some(VersionResponse::Holds(holds)) if holds == [false])
        };
        let this = self.clone();
        futures::future::join_all(others.into_iter().map(lacks)).await.into_iter().all(|lacks| lacks)
            && matches!(blocking(move || Ok(this.has_all_files(manifest))).await, Ok(false))
    }

    async fn held_by(&self, node: NodeId, manifests: &[ContentId]) -> BTreeSet<ContentId> {
        let mut held = BTreeSet::new();
        for batch in manifests.chunks(ASKED_MAX) {
            let request = VersionRequest::Holds(batch.to_vec());
            let Some(VersionResponse::Holds(holds)) = self.ask(node, request, HOLDS_MAX).await else { break };
            held.extend(batch.iter().zip(holds).filter(|(_, holds)| *holds).map(|(id, _)| *id));
        }
        held
    }

    /// The manifests whose files garbage collection must keep. Blocks.
    pub(crate) fn pinned(&self) -> Result<BTreeSet<ContentId>, NodeError> {
        let (used, released) = (self.context.blobs.recently_linked(USED_FOR), lock(&self.released).clone());
        let all = self.series()?.into_iter().flat_map(|series| series.manifests);
        Ok(all.filter(|id| used.contains(id) || !released.contains(id)).collect())
    }

    /// Makes the copies that this node should have, and releases the others. Returns whether nothing is left to do.
    async fn review(self: &Arc<Self>) -> Result<bool, NodeError> {
        let (this, nodes, me) = (self.clone(), self.candidates().await?, self.context.me);
        let (mut kept, mut released, mut is_complete) = (BTreeSet::new(), BTreeSet::new(), true);
        for Series { collection, mut manifests } in blocking(move || this.series()).await? {
            let keepers: Vec<NodeId> = ranked(&collection, nodes.clone()).into_iter().take(COPIES).collect();
            if keepers.contains(&me) {
                for &manifest in &manifests {
                    let link = self.replication.background_link();
                    let held = self.hold_with(link, &collection, manifest, REVIEW_EVERY).await;
                    is_complete &= matches!(held, Ok(Polled::Done(())));
                }
                kept.extend(manifests);
                continue;
            }
            let blobs = self.context.blobs.clone();
            manifests =
                blocking(move || Ok(manifests.into_iter().filter(|&id| blobs.has(id).is_some()).collect())).await?;
            let mut confirmed: BTreeSet<ContentId> =
                manifests.iter().copied().filter(|_| keepers.len() == COPIES).collect();
            for &keeper in &keepers {
                confirmed = &confirmed & &self.held_by(keeper, &manifests).await;
            }
            kept.extend(manifests.into_iter().filter(|id| !confirmed.contains(id)));
            released.extend(confirmed);
        }
        // Two names may have the same content, and different keepers.
        *lock(&self.released) = &released - &kept;
        Ok(is_complete)
    }

    /// Hashes the files of all pinned manifests. Damaged ones are removed, so the next review fetches them. Blocks.
    fn verify(&self) -> Result<(), NodeError> {
        let (blobs, mut seen) = (&self.context.blobs, HashSet::new());
        for files in self.pinned()?.into_iter().filter_map(|id| read_manifest(blobs, id).ok()) {
            for (id, _) in files.contents().filter(|(id, _)| seen.insert(*id)) {
                blobs.check(id)?;
            }
        }
        Ok(())
    }
}

/// Waits for a change that may need a copy.
async fn next_change(versions: &Versions, changes: &mut Receiver<Change>) {
    let collections = [
        PINS,
        proto::image::IMAGES,
        proto::workspace::WORKSPACES,
        AssetKind::Dataset.plural(),
        AssetKind::Model.plural(),
    ];
    loop {
        match changes.recv().await {
            Ok(Change::Document(key)) if collections.iter().any(|name| is_within(&key.collection, name)) => return,
            Ok(Change::Document(_) | Change::Replica(..)) => {}
            Ok(Change::Members | Change::Anything) | Err(_) => return lock(&versions.released).clear(),
        }
    }
}

/// Runs until the node shuts down.
pub(crate) async fn keep_copies(versions: Arc<Versions>) {
    let mut changes = versions.context.changes.all.subscribe();
    let (mut retry, mut verified) = (SETTLE, Instant::now());
    loop {
        sleep(SETTLE).await;
        changes = changes.resubscribe();
        if verified.elapsed() >= VERIFY_EVERY {
            verified = Instant::now();
            let this = versions.clone();
            if let Err(error) = blocking(move || this.verify()).await {
                tracing::warn!(%error, "cannot verify the files of datasets and models");
            }
        }
        let wait = match versions.review().await {
            Err(NodeError::Closing) => return,
            Ok(true) => {
                retry = SETTLE;
                REVIEW_EVERY
            }
            _ => {
                retry = (retry * 2).min(REVIEW_EVERY);
                retry
            }
        };
        let _ = timeout(wait, next_change(&versions, &mut changes)).await;
    }
}

//! Second copies of the files of jobs. This file makes the copies, finds jobs that have ended recently, and asks other
//! nodes which files they have. `proto::output_replication` decides which nodes keep copies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto::event::INLINE_MAX;
use proto::job::BundleRef;
use proto::output_replication::JobArtifacts;
use proto::record::JobRecord;
use proto::{ContentId, JobId, NodeId};
use tokio::task::JoinSet;

use crate::blob_link::BlobLink;
use crate::bundle::{contents, read_manifest};
use crate::context::Context;
use crate::error::NodeError;
use crate::peer_messages::payloads::HeldRequest;
use crate::peer_requests::{PeerRequest, PeerResponse, ask};
use crate::replication::Replication;
use crate::spawn;
use blobs::BlobStore;
use store::{GroupFilter, Parts, Store, StoreError};

/// Maximum time to wait for the response of another node. After that, it counts as not having the files.
const ASK_MAX: Duration = Duration::from_secs(1);
/// Maximum number of jobs that one review returns. The newest ones come first.
const REVIEWED_MAX: usize = 2_000;
/// Maximum number of jobs that one review reads.
const LOOKED_AT_MAX: usize = 20_000;
/// Number of records that are read from the store at a time.
const BATCH: usize = 500;

/// State that all background copies share.
pub(crate) struct Copying {
    /// Fetches files, and gives way to other traffic.
    link: BlobLink,
    /// Number of copies that this node still has to make.
    pending: AtomicUsize,
}

impl Copying {
    pub(crate) fn new(link: &BlobLink) -> Self {
        Self { link: link.in_background(), pending: AtomicUsize::new(0) }
    }

    pub(crate) fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed) as u64
    }

    pub(crate) fn set_pending(&self, pending: usize) {
        self.pending.store(pending, Ordering::Relaxed);
    }
}

impl HeldRequest {
    fn about(artifacts: &JobArtifacts) -> Self {
        let bundles = bundles_of(artifacts).map(|bundle| bundle.manifest).collect();
        Self { log: artifacts.log.as_ref().map(|log| log.content), bundles }
    }

    /// The hashes of all requested files. `None` if one of them is missing on this node.
    fn found(&self, blobs: &BlobStore) -> Option<Vec<ContentId>> {
        let mut found: Vec<ContentId> = self.log.into_iter().collect();
        for &bundle in &self.bundles {
            found.extend(contents(bundle, &read_manifest(blobs, bundle).ok()?));
        }
        found.iter().all(|&content| blobs.has(content).is_some()).then_some(found)
    }
}

fn bundles_of(artifacts: &JobArtifacts) -> impl Iterator<Item = &BundleRef> {
    artifacts.bundle.iter().chain(&artifacts.outputs).chain(&artifacts.tracked)
}

impl Replication {
    /// Fetches files that nobody waits for.
    pub(crate) fn background_link(&self) -> BlobLink {
        self.copying.link.clone()
    }

    /// Number of copies that all nodes still have to make, until two nodes have the files of every job. Nodes that do
    /// not respond within [`ASK_MAX`] are not counted.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn copies_pending(&self) -> Result<u64, NodeError> {
        let mut asked = JoinSet::new();
        for node in self.context.event_loop.providers().await? {
            let context = self.context.clone();
            asked.spawn(async move {
                let answer = tokio::time::timeout(ASK_MAX, ask(&context, node, &PeerRequest::CopiesPending)).await;
                if let Ok(Some(PeerResponse::CopiesPending(count))) = answer { count } else { 0 }
            });
        }
        Ok(asked.join_all().await.into_iter().fold(self.copying.pending(), u64::saturating_add))
    }

    /// The nodes that have all files of a job, as far as they respond within a second. This node comes first.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn holders_of(&self, artifacts: &JobArtifacts) -> Result<Vec<NodeId>, NodeError> {
        let others = self.context.event_loop.providers().await?;
        let (here, there) = tokio::join!(is_here(&self.context, artifacts), holders(&self.context, artifacts, &others));
        let mut holders: Vec<NodeId> =
            (here && !self.context.is_temporary).then_some(self.context.me).into_iter().collect();
        holders.extend(there);
        Ok(holders)
    }
}

/// Whether a bundle is stored in the log. Then every node has it.
async fn is_in_log(context: &Arc<Context>, bundle: BundleRef) -> bool {
    let store = context.store.clone();
    let look = move || bundle.total_bytes <= INLINE_MAX as u64 && matches!(store.inline(bundle.manifest), Ok(Some(_)));
    spawn::blocking(look).await.unwrap_or(false)
}

/// Copies the files of a job to this node. They are durable when this returns. With `skip_if_replicated`, nothing is copied if
/// two of the `providers` have all files.
///
/// # Errors
/// The files cannot be fetched now, or the disk is full. A later call can succeed.
pub(crate) async fn keep(
    replication: &Replication,
    artifacts: &JobArtifacts,
    providers: &[NodeId],
    skip_if_replicated: bool,
) -> Result<(), NodeError> {
    let context = &replication.context;
    if let Some(bundle) = artifacts.bundle
        && is_in_log(context, bundle).await
    {
        return Ok(());
    }
    if skip_if_replicated
        && !is_here(context, artifacts).await
        && holders(context, artifacts, providers).await.len() >= 2
    {
        return Ok(());
    }
    let is_urgent = context.event_loop.is_temporary(artifacts.worker).await?;
    let link = if is_urgent { &context.blob_link } else { &replication.copying.link };
    if let Some(log) = &artifacts.log {
        link.fetch(&[(log.content, log.size)], providers).await?;
    }
    let record = context.job(artifacts.job)?.filter(|_| artifacts.bundle.is_none()).unwrap_or_default();
    let last = record.checkpoints.values().next_back().map(|checkpoint| checkpoint.bundle);
    if let Some(checkpoint) = artifacts.outputs.filter(|outputs| record.outcome.is_none() || last == Some(*outputs)) {
        context.blobs.note_checkpoint(artifacts.job, checkpoint.manifest);
    }
    for bundle in bundles_of(artifacts) {
        link.fetch_bundle(bundle.manifest, providers).await?;
    }
    // The outputs of an ended job have the files of its last checkpoint. Resuming it also needs the manifest and the
    // metrics. Earlier releases have not kept these, so their lack is no error.
    if let Some(last) = last.filter(|_| record.outcome.is_some())
        && let Ok(files) = link.fetch_bundle(last.manifest, providers).await
    {
        let blobs = context.blobs.clone();
        let _ = spawn::blocking(move || blobs.sync(&contents(last.manifest, &files))).await;
    }
    let (blobs, request) = (context.blobs.clone(), HeldRequest::about(artifacts));
    let sync = move || match request.found(&blobs) {
        Some(found) => blobs.sync(&found).map_err(NodeError::from),
        None => Err(NodeError::Unreachable("the files of the job".to_owned())),
    };
    spawn::blocking(sync).await.map_err(|_| NodeError::Closing)?
}

/// Whether this node has all files of a job.
pub(crate) async fn is_here(context: &Arc<Context>, artifacts: &JobArtifacts) -> bool {
    let (blobs, request) = (context.blobs.clone(), HeldRequest::about(artifacts));
    spawn::blocking(move || request.found(&blobs).is_some()).await.unwrap_or(false)
}

/// The nodes that confirm within [`ASK_MAX`] that they have all files of a job. All are asked at the same time.
pub(crate) async fn holders(context: &Arc<Context>, artifacts: &JobArtifacts, nodes: &[NodeId]) -> BTreeSet<NodeId> {
    ask_all(context, nodes, || HeldRequest::about(artifacts)).await
}

async fn ask_all(context: &Arc<Context>, nodes: &[NodeId], request: impl Fn() -> HeldRequest) -> BTreeSet<NodeId> {
    let mut asked = JoinSet::new();
    for &node in nodes {
        let (context, question) = (context.clone(), PeerRequest::Held(request()));
        asked.spawn(async move {
            let asking = tokio::time::timeout(ASK_MAX, ask(&context, node, &question));
            matches!(asking.await, Ok(Some(PeerResponse::Held(true)))).then_some(node)
        });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// The nodes that confirm within [`ASK_MAX`] that they have this blob.
pub(crate) async fn blob_holders(context: &Arc<Context>, content: ContentId, nodes: &[NodeId]) -> BTreeSet<NodeId> {
    let request = || HeldRequest { log: Some(content), bundles: Vec::new() };
    ask_all(context, nodes, request).await
}

/// Handles the request of a peer: whether this node has all these files. Those of a temporary node do not count.
pub(crate) async fn answer(context: &Arc<Context>, request: HeldRequest) -> bool {
    let blobs = context.blobs.clone();
    !context.is_temporary && spawn::blocking(move || request.found(&blobs).is_some()).await.unwrap_or(false)
}

/// The files of the newest jobs that ended at `oldest_unix_ms` (milliseconds since 1970) or later. Deleted jobs are
/// left out. Blocks.
pub(crate) fn review(store: &Store, oldest_unix_ms: u64) -> Result<Vec<JobArtifacts>, StoreError> {
    let mut found = Vec::new();
    let mut looked_at = 0;
    let mut filter = GroupFilter { hidden: true, parts: Parts::Shown, ..GroupFilter::default() };
    loop {
        let groups = store.groups(&filter, BATCH)?;
        for (group, _) in groups.iter().filter(|(_, record)| !record.marks.deleted) {
            let mut after = None;
            loop {
                let jobs = store.jobs_of(*group, after, BATCH)?;
                looked_at += jobs.len();
                let lately = jobs.iter().filter(|(_, record)| ended_unix_ms(record) >= Some(oldest_unix_ms));
                found.extend(
                    lately
                        .filter_map(|&(member, ref record)| JobArtifacts::of(JobId { group: *group, member }, record)),
                );
                if found.len() >= REVIEWED_MAX || looked_at >= LOOKED_AT_MAX {
                    found.truncate(REVIEWED_MAX);
                    return Ok(found);
                }
                match jobs.last() {
                    Some((last, _)) if jobs.len() == BATCH => after = Some(*last),
                    _ => break,
                }
            }
        }
        match groups.last() {
            Some((last, _)) if groups.len() == BATCH => filter.before = Some(*last),
            _ => return Ok(found),
        }
    }
}

/// When the job ended, according to the clock of its coordinator.
fn ended_unix_ms(record: &JobRecord) -> Option<u64> {
    record.outcome.as_ref().map(|outcome| outcome.hlc.unix_ms)
}

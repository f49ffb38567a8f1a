//! Fetches missing blobs. Small ones may be in a log entry on this node. All others come from other nodes over the
//! network. Features use the link in the `Context`.

pub(crate) mod rate;

use std::io;
use std::path::Path;
use std::sync::Arc;

use proto::event::INLINE_MAX;
use proto::{ContentId, Manifest, NodeId};

use crate::blob_link::rate::{Limited, RateLimit};
use crate::bundle::read_manifest;
use crate::error::NodeError;
use crate::spawn;
use blobs::{BlobStore, FetchProgress, OpenStream, UnpackError, Wanted, fetch};
use net::{BulkProtocol, BulkStream, NetHandle};
use store::Store;

/// Maximum number of times that damaged files of a bundle are fetched again before the attempt fails.
const REPAIRS_MAX: usize = 3;

/// Fetches blobs to this node.
#[derive(Clone)]
pub(crate) struct BlobLink {
    pub(crate) blobs: BlobStore,
    pub(crate) store: Store,
    pub(crate) net: NetHandle,
    /// Limits the speed. Only set for copies that nobody waits for.
    pub(crate) limit: Option<Arc<RateLimit>>,
}

/// Opens streams to the blob stores of other nodes.
struct Opener(NetHandle, Option<Arc<RateLimit>>);

impl OpenStream for Opener {
    type Stream = Limited<BulkStream>;

    async fn open(&self, to: NodeId) -> io::Result<Limited<BulkStream>> {
        let stream = self.0.open_bulk(to, BulkProtocol::Blobs).await.map_err(io::Error::other)?;
        Ok(Limited::new(stream, self.1.clone()))
    }
}

impl BlobLink {
    /// Fetches those blobs of `wanted` (hash, and size in bytes) that are missing on this node.
    pub(crate) async fn fetch(&self, wanted: &[(ContentId, u64)], providers: &[NodeId]) -> Result<(), NodeError> {
        let wanted: Vec<Wanted> = wanted.iter().map(|&(id, size)| Wanted { id, size: Some(size) }).collect();
        self.fetch_wanted(wanted, providers).await
    }

    async fn fetch_wanted(&self, wanted: Vec<Wanted>, providers: &[NodeId]) -> Result<(), NodeError> {
        self.fetch_with_progress(wanted, providers, |_| {}).await
    }

    pub(crate) async fn fetch_with_progress(
        &self,
        wanted: Vec<Wanted>,
        providers: &[NodeId],
        progress: impl Fn(FetchProgress) + Send + Sync,
    ) -> Result<(), NodeError> {
        let (blobs, store) = (self.blobs.clone(), self.store.clone());
        let is_here = move |wanted: &Wanted| blobs.has(wanted.id).is_some() || from_journal(&blobs, &store, wanted);
        let look = move || wanted.into_iter().filter(|wanted| !is_here(wanted)).collect::<Vec<Wanted>>();
        let missing = spawn::blocking(look).await.map_err(|_| NodeError::Closing)?;
        let Some(first) = missing.first().map(|wanted| wanted.id) else { return Ok(()) };
        let opener = Opener(self.net.clone(), self.limit.clone());
        fetch(&self.blobs, &missing, providers, &opener, progress)
            .await
            .map(drop)
            .map_err(|_| NodeError::Unreachable(format!("blob {}", first.short())))
    }

    /// Fetches a manifest without its files.
    pub(crate) async fn fetch_manifest(&self, id: ContentId, providers: &[NodeId]) -> Result<Manifest, NodeError> {
        self.fetch_wanted(vec![Wanted { id, size: None }], providers).await?;
        let blobs = self.blobs.clone();
        let read = spawn::blocking(move || read_manifest(&blobs, id)).await;
        read.map_err(|_| NodeError::Closing)?
    }

    /// Fetches a manifest and all its files.
    pub(crate) async fn fetch_bundle(&self, manifest: ContentId, providers: &[NodeId]) -> Result<Manifest, NodeError> {
        self.fetch_bundle_with_progress(manifest, providers, |_| {}).await
    }

    /// Like [`Self::fetch_bundle`], but reports the progress.
    pub(crate) async fn fetch_bundle_with_progress(
        &self,
        manifest: ContentId,
        providers: &[NodeId],
        progress: impl Fn(FetchProgress) + Send + Sync,
    ) -> Result<Manifest, NodeError> {
        let files = self.fetch_manifest(manifest, providers).await?;
        if !self.blobs.is_whole(manifest) {
            let wanted = files.contents().map(|(id, size)| Wanted { id, size: Some(size) }).collect();
            self.fetch_with_progress(wanted, providers, progress).await?;
        }
        Ok(files)
    }

    /// Fetches a bundle and unpacks it into the new directory `dest`. Files that are damaged on this node are fetched
    /// again from another one.
    ///
    /// # Errors
    /// The outer error means that no reachable node has a file. The inner error means that this node cannot write the
    /// directory.
    pub(crate) async fn unpack_bundle(
        &self,
        manifest: ContentId,
        providers: &[NodeId],
        dest: &Path,
    ) -> Result<Result<(), UnpackError>, NodeError> {
        let mut repairs = 0;
        loop {
            let files = self.fetch_bundle(manifest, providers).await?;
            let (blobs, dest) = (self.blobs.clone(), dest.to_owned());
            let unpack = move || {
                let unpacked = blobs.unpack(&files, &dest);
                if unpacked.as_ref().is_err_and(UnpackError::is_repairable) {
                    // Find all damaged files now, so that they are fetched together.
                    for (id, _) in files.contents() {
                        let _ = blobs.check(id);
                    }
                }
                unpacked
            };
            match spawn::blocking(unpack).await.map_err(|_| NodeError::Closing)? {
                Err(error) if error.is_repairable() => {
                    repairs += 1;
                    if repairs > REPAIRS_MAX {
                        return Err(NodeError::Unreachable(format!(
                            "an undamaged copy of bundle {}",
                            manifest.short()
                        )));
                    }
                }
                unpacked => return Ok(unpacked),
            }
        }
    }
}

/// Copies a small blob from a log entry into the blob store. Returns whether there was one.
fn from_journal(blobs: &BlobStore, store: &Store, wanted: &Wanted) -> bool {
    if wanted.size.is_some_and(|size| size > INLINE_MAX as u64) {
        return false;
    }
    let found = store.inline(wanted.id).ok().flatten();
    found.is_some_and(|bytes| blobs.put_bytes(&bytes).is_ok())
}

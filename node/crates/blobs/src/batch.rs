//! Stores many small blobs at once: those of an upload, and those of a fetch while more of them arrive.
//!
//! Creating a file takes longer than receiving it, so several threads write. Each gets a group of blobs at a time,
//! because waking a thread for each blob costs as much as writing it.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::ContentId;
use tokio::task::{JoinHandle, spawn_blocking};

use super::error::BlobError;
use super::store::BlobStore;
use super::threads::in_parallel;
use super::transfer::download::Download;
use super::transfer::fetch::joined;
use super::transfer::partial::Stopped;

/// A group is complete when it has this number of blobs, or of bytes.
const GROUP_BLOBS: usize = 128;
const GROUP_BYTES: usize = 1 << 20;
/// Maximum number of groups that are written at the same time. They need at most 8 MiB.
const WRITERS_MAX: usize = 4;

impl BlobStore {
    /// Like [`Self::put_bytes`] for each of `contents`, in several threads.
    ///
    /// # Errors
    /// The same as for [`Self::put_bytes`]. Some of the blobs may be stored in this case.
    pub fn put_all(&self, contents: &[&[u8]]) -> Result<Vec<ContentId>, BlobError> {
        let blobs: Vec<_> = contents.iter().map(|&bytes| (ContentId::of(bytes), bytes)).collect();
        in_parallel(&Vec::from_iter(blobs.chunks(GROUP_BLOBS)), 1, |group| self.put_hashed(group), |_, stored| stored)?;
        Ok(blobs.into_iter().map(|(id, _)| id).collect())
    }
}

/// The first blob that could not be stored, and the reason.
type Failure = Option<(ContentId, Stopped)>;

/// Verifies and stores the blobs of a fetch on blocking threads.
pub(super) struct BatchWriter {
    download: Arc<Download>,
    group: Vec<(ContentId, Vec<u8>)>,
    group_bytes: usize,
    writers: VecDeque<JoinHandle<Failure>>,
    failure: Failure,
}

impl BatchWriter {
    pub(super) fn new(download: Arc<Download>) -> Self {
        Self { download, group: Vec::new(), group_bytes: 0, writers: VecDeque::new(), failure: None }
    }

    /// Adds a blob that is not verified yet. Returns `false` if an earlier one could not be stored.
    pub(super) async fn push(&mut self, id: ContentId, bytes: Vec<u8>) -> bool {
        self.group_bytes += bytes.len();
        self.group.push((id, bytes));
        if self.group.len() >= GROUP_BLOBS || self.group_bytes >= GROUP_BYTES {
            return self.flush().await;
        }
        self.failure.is_none()
    }

    /// Begins to write the blobs so far. Returns the same as [`Self::push`].
    pub(super) async fn flush(&mut self) -> bool {
        if !self.group.is_empty() {
            self.start_group();
        }
        self.wait_for_writers(WRITERS_MAX - 1).await;
        self.failure.is_none()
    }

    /// Adds a thread that writes a piece of a large blob.
    pub(super) fn spawn(&mut self, write: impl FnOnce() -> Failure + Send + 'static) {
        self.writers.push_back(spawn_blocking(write));
    }

    pub(super) async fn finish(&mut self) -> Failure {
        self.flush().await;
        self.wait_for_writers(0).await;
        self.failure.take()
    }

    fn start_group(&mut self) {
        let (download, group) = (self.download.clone(), std::mem::take(&mut self.group));
        self.group_bytes = 0;
        self.writers.push_back(spawn_blocking(move || write(&download, &group)));
    }

    async fn wait_for_writers(&mut self, left: usize) {
        while (self.writers.len() > left || self.writers.front().is_some_and(JoinHandle::is_finished))
            && let Some(writer) = self.writers.pop_front()
        {
            let failure = joined(writer).await;

            self.failure = self.failure.take().or(failure);
        }
    }
}

fn write(download: &Download, group: &[(ContentId, Vec<u8>)]) -> Failure {
    let right: Vec<_> = group
        .iter()
        .map(|(id, bytes)| (*id, bytes.as_slice()))
        .take_while(|(id, bytes)| ContentId::of(bytes) == *id)
        .collect();
    if let Err(error) = download.store.put_hashed(&right) {
        return Some((group[0].0, Stopped::Disk(error)));
    }
    download.stored(&Vec::from_iter(right.iter().map(|(id, bytes)| (*id, bytes.len() as u64))));
    group.get(right.len()).map(|(id, _)| (*id, Stopped::HashMismatch))
}

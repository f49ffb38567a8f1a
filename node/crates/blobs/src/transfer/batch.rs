//! Stores the small blobs of a fetch while more of them arrive.
//!
//! Creating a file takes longer than receiving it, so several threads write. Each gets a group of blobs at a time,
//! because waking a thread for each blob costs as much as writing it. A group for a pack needs only one write, which the
//! receiving thread does itself.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::ContentId;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::threads::joined;
use crate::transfer::download::Download;
use crate::transfer::fetch::{ProviderFailure, StopCause};

/// A group is complete when it has this number of blobs, or of bytes.
const GROUP_BLOBS: usize = 64;
const GROUP_BYTES: usize = 1 << 20;
/// Maximum number of groups that are written at the same time. They need at most 8 MiB.
const WRITERS_MAX: usize = 4;

/// Why the first blob that has failed could not be stored.
type Failure = Option<StopCause>;

/// Verifies and stores the blobs of a fetch. It blocks on the disk.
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

    pub(super) async fn finish(&mut self) -> Failure {
        self.flush().await;
        self.wait_for_writers(0).await;
        self.failure.take()
    }

    fn start_group(&mut self) {
        let (download, group) = (self.download.clone(), std::mem::take(&mut self.group));
        self.group_bytes = 0;
        if group.iter().all(|(_, bytes)| download.store.goes_into_pack(bytes)) {
            self.failure = self.failure.take().or(write(&download, &group));
        } else {
            self.writers.push_back(spawn_blocking(move || write(&download, &group)));
        }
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
    if let Err(error) = download.store.put_absent(right.iter().copied()) {
        return Some(StopCause::Local(error));
    }
    download.stored(&Vec::from_iter(right.iter().map(|(id, bytes)| (*id, bytes.len() as u64))));
    group.get(right.len()).map(|(id, _)| ProviderFailure::WrongBytes(*id).into())
}

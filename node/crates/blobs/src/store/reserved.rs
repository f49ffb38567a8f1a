//! Only one fetch at a time writes a blob, and no clean-up removes it meanwhile.

use std::collections::HashSet;
use std::sync::Mutex;

use proto::ContentId;
use tokio::sync::watch;

use crate::store::BlobFiles;
use crate::threads::lock;

/// The blobs that are currently being fetched by any fetch of this store.
#[derive(Default)]
pub(crate) struct Fetches {
    reserved: Mutex<HashSet<ContentId>>,
    pub(crate) changed: watch::Sender<u64>,
}

impl Fetches {
    pub(crate) fn contains(&self, id: ContentId) -> bool {
        lock(&self.reserved).contains(&id)
    }
}

/// The exclusive right of one fetch to download some blobs. It is released when this value is dropped.
pub(crate) struct DownloadGuard {
    store: BlobFiles,
    pub(crate) ids: HashSet<ContentId>,
}

impl DownloadGuard {
    pub(crate) fn of(store: &BlobFiles, ids: impl Iterator<Item = ContentId>) -> Self {
        let fetches = &store.inner.fetches;
        let mut reserved = lock(&fetches.reserved);
        Self { store: store.clone(), ids: ids.filter(|&id| reserved.insert(id)).collect() }
    }
}

impl Drop for DownloadGuard {
    fn drop(&mut self) {
        if self.ids.is_empty() {
            return;
        }
        let mut reserved = lock(&self.store.inner.fetches.reserved);
        reserved.retain(|id| !self.ids.contains(id));
        drop(reserved);
        self.store.inner.fetches.changed.send_modify(|changes| *changes += 1);
    }
}

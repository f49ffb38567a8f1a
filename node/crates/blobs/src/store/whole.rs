//! Remembers which bundles are completely stored and durable. Packing, accepting, replicating and preparing a bundle
//! would otherwise each check all of its files, which can be thousands.
//!
//! The list is only in memory and is valid for a few minutes. Any removal of a blob clears it. The time is shorter than
//! the minimum age of blobs that a sweep may remove.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use proto::ContentId;

use crate::store::BlobFiles;
use crate::threads::lock;

/// Time for which an entry is valid. It is much shorter than the ten minutes that protect a recently used blob from a
/// sweep.
const VALID_FOR: Duration = Duration::from_secs(240);
/// Maximum number of bundles in the list. The oldest one is removed first.
const BUNDLES_MAX: usize = 1_024;

/// The manifests of complete and durable bundles, with the time when they were checked, and the number of
/// removed blobs.
#[derive(Default)]
pub(crate) struct CompleteBundles(Mutex<BTreeMap<ContentId, Instant>>, AtomicU64);

impl CompleteBundles {
    /// Clears the list after a blob was removed.
    pub(crate) fn forget(&self) {
        lock(&self.0).clear();
        self.1.fetch_add(1, Ordering::SeqCst);
    }
}

impl BlobFiles {
    /// Number of blobs that were removed or found missing. While it stays the same, complete bundles stay complete.
    #[must_use]
    pub fn removals(&self) -> u64 {
        self.inner.whole.1.load(Ordering::SeqCst)
    }

    /// Whether `manifest` and all its files were recently checked to be stored and durable.
    #[must_use]
    pub fn is_whole(&self, manifest: ContentId) -> bool {
        lock(&self.inner.whole.0).get(&manifest).is_some_and(|seen| seen.elapsed() < VALID_FOR)
    }

    /// Records that `manifest` and all its files are stored and durable. The caller must have checked this immediately
    /// before.
    pub fn mark_bundle_complete(&self, manifest: ContentId) {
        let mut whole = lock(&self.inner.whole.0);
        whole.retain(|_, seen| seen.elapsed() < VALID_FOR);
        if whole.len() >= BUNDLES_MAX
            && let Some(oldest) = whole.iter().min_by_key(|(_, seen)| **seen).map(|(&id, _)| id)
        {
            whole.remove(&oldest);
        }
        whole.insert(manifest, Instant::now());
    }
}

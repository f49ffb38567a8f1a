//! Keeps manifests in their decoded form: the last long one, and those from which the directories of jobs were made.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use proto::model::blob::FileKind;
use proto::model::codec;
use proto::{ContentId, Manifest};

use super::manifests::FILES_MAX;
use crate::threads::lock;
use crate::{BlobError, BlobStore, UnpackError};

/// A shorter manifest is decoded in a millisecond.
const FILES_MIN: usize = 1_000;

pub(super) type LastManifest = Mutex<Option<(ContentId, Arc<Manifest>)>>;
/// Each has the number of removed blobs at the time when all its files were stored.
pub(super) type SharedBundles = Mutex<BTreeMap<ContentId, (Weak<Manifest>, u64)>>;

/// A checked manifest with its id. The jobs with one bundle share it.
#[derive(Clone)]
pub struct SharedBundle {
    pub(super) id: ContentId,
    pub(super) files: Arc<Manifest>,
}

impl SharedBundle {
    #[must_use]
    pub fn files(&self) -> &Manifest {
        &self.files
    }
}

impl BlobStore {
    /// Checks the manifest `id`. All its files were stored when [`crate::BlobFiles::removals`] had this value.
    ///
    /// # Errors
    /// The manifest is not valid.
    pub fn share_bundle(&self, id: ContentId, files: Manifest, removals: u64) -> Result<SharedBundle, UnpackError> {
        files.check()?;
        let mut all = lock(&self.directories.bundles);
        all.retain(|_, (files, _)| files.strong_count() > 0);
        let files = all.get(&id).and_then(|(known, _)| known.upgrade()).unwrap_or_else(|| Arc::new(files));
        all.insert(id, (Arc::downgrade(&files), removals));
        Ok(SharedBundle { id, files })
    }

    /// The bundle `id`, if the directory of a job has it, and no blob has gone since all its files were stored.
    #[must_use]
    pub fn complete_bundle(&self, id: ContentId) -> Option<SharedBundle> {
        let (files, removals) = lock(&self.directories.bundles).get(&id)?.clone();
        Some(SharedBundle { id, files: files.upgrade().filter(|_| removals == self.removals())? })
    }

    /// Like [`Self::read_manifest`], but without any work if the directory of a job has the bundle.
    ///
    /// # Errors
    /// The same.
    pub fn read_bundle(&self, id: ContentId) -> Result<Option<Arc<Manifest>>, BlobError> {
        let shared = lock(&self.directories.bundles).get(&id).and_then(|(files, _)| files.upgrade());
        if shared.is_some() { Ok(shared) } else { Ok(self.read_manifest(id)?.map(Arc::new)) }
    }

    /// `None` if the blob is no manifest. The blob is read and verified each time.
    ///
    /// # Errors
    /// The same as for [`crate::BlobFiles::read_small`].
    pub fn read_manifest(&self, id: ContentId) -> Result<Option<Manifest>, BlobError> {
        let bytes = self.read_small(id, codec::MANIFEST_MAX as u64 + 64)?;
        let last = lock(&self.directories.manifest).clone();
        if let Some((_, manifest)) = last.filter(|last| last.0 == id) {
            return Ok(Some(Manifest::clone(&manifest)));
        }
        let Ok(manifest) = codec::decode::<Manifest>(&bytes) else { return Ok(None) };
        self.keep_decoded(id, Cow::Borrowed(&manifest));
        Ok(Some(manifest))
    }

    /// Keeps a long manifest in memory, so that the next [`Self::read_manifest`] of `id` need not decode it.
    pub fn keep_decoded(&self, id: ContentId, manifest: Cow<'_, Manifest>) {
        if (FILES_MIN..=FILES_MAX).contains(&manifest.files.len()) {
            let kept = Arc::new(manifest.into_owned());
            *lock(&self.directories.manifest) = Some((id, kept));
        }
    }

    /// The contents of `files` that are not stored. The others count as used now. Those that the last long manifest has at
    /// the same path are not read again, if that was complete a moment ago.
    #[must_use]
    pub fn renew_all(&self, files: &Manifest) -> BTreeMap<ContentId, u64> {
        let last = lock(&self.directories.manifest).clone().filter(|(id, _)| self.is_whole(*id));
        let mut earlier = last.iter().flat_map(|(_, last)| &last.files).peekable();
        let (may_have, mut missing) = (self.may_have(files.files.len()), BTreeMap::new());
        for file in &files.files {
            let FileKind::File { content, size, .. } = file.kind else { continue };
            while earlier.next_if(|other| other.path < file.path).is_some() {}
            let is_stored = if earlier.peek() == Some(&file) && self.is_packed(content) {
                self.touched_size(content) == Some(size)
            } else {
                may_have(content) && self.renew(content, size)
            };
            missing.extend((!is_stored).then_some((content, size)));
        }
        missing
    }

    /// Frees the memory of the last manifest, unless [`Self::renew_all`] can still use it.
    pub fn forget_manifest(&self) {
        lock(&self.directories.manifest).take_if(|(id, _)| !self.is_whole(*id));
    }
}

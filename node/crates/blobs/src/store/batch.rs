//! Lets threads that store many small files share their writes. Otherwise they would mostly wait for each other.

use std::path::Path;
use std::sync::Mutex;

use job_files::Stamp;
use proto::ContentId;

use crate::error::BlobError;
use crate::store::ingest::{open_listed, read_unchanged};
use crate::store::{BLOBS_PER_WRITE, BlobFiles};
use crate::threads::lock;

/// Files are only certain to be stored after [`Self::finish`].
pub(crate) struct IngestBatch<'a> {
    store: &'a BlobFiles,
    waiting: Mutex<Vec<(ContentId, Vec<u8>)>>,
}

impl<'a> IngestBatch<'a> {
    pub(crate) fn new(store: &'a BlobFiles) -> Self {
        Self { store, waiting: Mutex::default() }
    }

    /// Like [`BlobFiles::ingest`]. The error may be that of an earlier file.
    pub(crate) fn ingest(&self, path: &Path) -> Result<(Stamp, ContentId), BlobError> {
        let put = |bytes| self.put(bytes);
        read_unchanged(path, || open_listed(path), |file, size| self.store.take_in((file, size), path, put))
    }

    pub(crate) fn finish(&self) -> Result<(), BlobError> {
        let blobs = std::mem::take(&mut *lock(&self.waiting));
        self.store.put_hashed(&Vec::from_iter(blobs.iter().map(|(id, bytes)| (*id, bytes.as_slice()))))
    }

    fn put(&self, bytes: Vec<u8>) -> Result<ContentId, BlobError> {
        if !self.store.goes_into_pack(&bytes) {
            return self.store.put_bytes(&bytes);
        }
        let id = ContentId::of(&bytes);
        let mut waiting = lock(&self.waiting);
        waiting.push((id, bytes));
        let is_full = waiting.len() >= BLOBS_PER_WRITE;
        drop(waiting);
        if is_full { self.finish().map(|()| id) } else { Ok(id) }
    }
}

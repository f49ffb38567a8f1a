//! Removes the blobs of deleted jobs and versions at once, and not after ten minutes as in a sweep. They are marked first.
//! Whoever finds a marked blob here instead of storing it again takes the mark away, because no record names that use yet.

use std::collections::BTreeSet;

use proto::ContentId;

use crate::error::BlobError;
use crate::store::BlobFiles;
use crate::store::gc::Freed;
use crate::threads::lock;

impl BlobFiles {
    /// Replaces the marked blobs.
    pub fn mark_for_erasure(&self, ids: BTreeSet<ContentId>) {
        *lock(&self.inner.marked) = ids;
        self.inner.whole.forget();
    }

    /// Whether a fetch has reserved this blob. It cannot be removed then.
    #[must_use]
    pub fn is_being_fetched(&self, id: ContentId) -> bool {
        self.inner.fetches.contains(id)
    }

    /// Removes the blobs that are still marked and not in `kept`.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn erase_marked(&self, kept: &BTreeSet<ContentId>) -> Result<Freed, BlobError> {
        let mut freed = Freed::default();
        let marked = lock(&self.inner.marked).clone();
        for id in marked {
            self.remove_unless(id, || !lock(&self.inner.marked).remove(&id) || kept.contains(&id), &mut freed)?;
        }
        self.rewrite_packs().map(|()| freed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlobStore;

    #[test]
    fn a_marked_blob_stays_if_it_is_kept_or_stored_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = BlobStore::open(dir.path()).unwrap();
        let [gone, kept, again] = [b"a", b"b", b"c"].map(|bytes| store.put_bytes(bytes).unwrap());
        store.mark_for_erasure([gone, kept, again].into());
        store.put_bytes(b"c").unwrap();
        assert_eq!(store.erase_marked(&[kept].into()).unwrap(), Freed { blobs: 1, bytes: 1 });
        assert_eq!([gone, kept, again].map(|id| store.has(id)), [None, Some(1), Some(1)]);
    }
}

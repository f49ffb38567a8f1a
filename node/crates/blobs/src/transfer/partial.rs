//! A large blob that is being downloaded. Its data and hash tree are in `partial/`.
//!
//! There is no list of received ranges. The hashes are stored as they arrive. After a `kill -9`, the data is compared
//! with them: each piece that can be verified up to the blob's id is kept, and the rest is fetched again. This also
//! works if the machine crashed and the disk lost some writes.

use std::fs::{self, File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::{PoisonError, RwLock};

use proto::ContentId;

use super::encoding::{Proven, write_pieces};
use crate::BlobStore;
use crate::error::{BlobError, at};
use crate::store::tree;
use crate::store::writeback::write_and_evict;

/// Number of bytes of a followed blob after which the disk gets new work.
const WRITE_BACK_BYTES: u64 = 4 << 20;

/// A blob that is being downloaded. Only one fetch uses it at a time (`store/reserved.rs`).
pub(crate) struct Partial {
    store: BlobStore,
    pub(crate) id: ContentId,
    pub(crate) size: u64,
    data: File,
    tree: File,
    /// Locked for reading during a write. An interrupted transfer must not write to the complete blob.
    is_finished: RwLock<bool>,
}

impl Partial {
    /// Opens the partial files, or creates them. Returns the missing ranges in order. Reads existing data once to
    /// verify it.
    pub(crate) fn open(store: &BlobStore, id: ContentId, size: u64) -> Result<(Self, Vec<Range<u64>>), BlobError> {
        let open = |path: std::path::PathBuf| {
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
            file.map_err(at("create", &path))
        };
        let data = open(store.partial_path(id))?;
        let tree = open(store.partial_tree_path(id))?;
        let path = store.partial_path(id);
        let before = data.metadata().map_err(at("read", &path))?.len();
        data.set_len(size).map_err(at("size", &path))?;
        tree.set_len(tree::shape(size).outboard_size()).map_err(at("size", &path))?;
        let partial = Self { store: store.clone(), id, size, data, tree, is_finished: RwLock::new(false) };
        let missing = if before == 0 {
            vec![Range { start: 0, end: size }]
        } else {
            tree::unverified(&partial.data, &partial.tree, id, size)
        };
        Ok((partial, missing))
    }

    /// The data and the hash tree.
    pub(crate) fn files(&self) -> (&File, &File) {
        (&self.data, &self.tree)
    }

    /// Lets the disk begin its work on a blob that will be synced. Data that a follower reads stays in the page cache.
    pub(crate) fn write_back(&self, written: Range<u64>, is_followed: bool) {
        if self.store.is_for_copies && !is_followed {
            write_and_evict(&self.data, written);
        } else if self.store.is_for_copies && written.start / WRITE_BACK_BYTES != written.end / WRITE_BACK_BYTES {
            let start = written.start - written.start % WRITE_BACK_BYTES;
            let _ =
                rustix::fs::fadvise(&self.data, start, WRITE_BACK_BYTES.try_into().ok(), rustix::fs::Advice::DontNeed);
        }
    }

    pub(super) fn write(&self, proven: Proven<'_>) -> Result<(), BlobError> {
        let is_finished = self.is_finished.read().unwrap_or_else(PoisonError::into_inner);
        if *is_finished {
            return Ok(());
        }
        let written = write_pieces(&self.tree, proven.pairs).and_then(|()| write_pieces(&self.data, proven.leaves));
        written.map_err(|error| self.store.full(at("write", &self.store.partial_path(self.id))(error), self.size))
    }

    /// Moves the complete blob to its final place.
    pub(crate) fn finish(&self) -> Result<(), BlobError> {
        use std::os::unix::fs::PermissionsExt;
        let mut is_finished = self.is_finished.write().unwrap_or_else(PoisonError::into_inner);
        if *is_finished {
            return Ok(());
        }
        let (data, tree) = (self.store.partial_path(self.id), self.store.partial_tree_path(self.id));
        for (file, path) in [(&self.tree, &tree), (&self.data, &data)] {
            file.set_permissions(fs::Permissions::from_mode(0o400)).map_err(at("mark", path))?;
        }
        let outboard = self.store.outboard_path(self.id);
        // The hash tree is moved first, because a complete blob must be ready for other nodes.
        fs::rename(&tree, &outboard).map_err(at("name", &outboard))?;
        self.store.commit(&data, self.id).map(|()| *is_finished = true)
    }

    /// Removes the partial files to free disk space.
    pub(crate) fn discard(&self) {
        // The data file is removed last, because a sweep uses it to find incomplete blobs.
        let _ = fs::remove_file(self.store.partial_tree_path(self.id));
        let _ = fs::remove_file(self.store.partial_path(self.id));
    }
}

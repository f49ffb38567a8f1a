//! Finds blobs that the disk has damaged, and sets them aside in `damaged/`. A damaged file may be all that is left of
//! a result, so it stays until a good copy has arrived or nothing names it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;

use proto::ContentId;
use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;

use crate::error::{BlobError, at};
use crate::store::gc::entries;
use crate::store::tree::{WHOLE_MAX, hash_tree};
use crate::store::verified::hash_of;
use crate::store::{BlobFiles, open_unnoted};

/// Reports the bytes that are read from a file.
struct ReportedReads<'a, F>(&'a File, F);

impl<F: FnMut(u64)> Read for ReportedReads<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|&count| self.1(count as u64))
    }
}

impl BlobFiles {
    /// Hashes a blob as it is on the disk, whatever the page cache or an earlier verification says. Returns `false` if
    /// it is damaged, and sets it aside. `on_read` gets the number of bytes after each read, and may pause.
    ///
    /// # Errors
    /// [`BlobError::Missing`] or [`BlobError::Io`].
    pub fn scrub(&self, id: ContentId, mut on_read: impl FnMut(u64) + Send) -> Result<bool, BlobError> {
        if let Some(bytes) = self.inner.packs.read(id, true).map_err(at("read", self.dir()))? {
            on_read(bytes.len() as u64);
            return if ContentId::of(&bytes) == id { Ok(true) } else { self.set_aside(id).map(|()| false) };
        }
        let (file, path) = (self.for_copies().open_unverified(id)?, self.blob_path(id));
        let size = file.metadata().map_err(at("read", &path))?.len();
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        let (reads, mut tree) = (ReportedReads(&file, on_read), blake3::Hasher::new());
        let found = if size > WHOLE_MAX { hash_tree(reads, size, &mut tree) } else { hash_of(reads) };
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        let is_intact = match found {
            // A bad sector, or a wrong checksum in ZFS or Btrfs.
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::BADMSG)) => false,
            found => found.map_err(at("read", &path))? == id,
        };
        let (tree_path, tree) = (self.outboard_path(id), ContentId(*tree.finalize().as_bytes()));
        if !is_intact {
            self.set_aside(id)?;
        } else if size > WHOLE_MAX && open_unnoted(&tree_path).and_then(hash_of).ok() != Some(tree) {
            // With a damaged hash tree, no node could fetch the blob. The next request makes a new one.
            let _ = fs::remove_file(tree_path);
        }
        Ok(is_intact)
    }

    pub(crate) fn set_aside(&self, id: ContentId) -> Result<(), BlobError> {
        let path = self.blob_path(id);
        let moved = match self.inner.packs.read_suspect(id).map_err(at("read", self.dir()))? {
            // The error has passed.
            Some(bytes) if ContentId::of(&bytes) == id => return Ok(()),
            Some(bytes) => crate::store::packed::write_damaged(&self.damaged_path(id), &bytes),
            None => fs::rename(&path, self.damaged_path(id)),
        };
        tracing::warn!(blob = %id, "a file is damaged and was set aside; a good copy is fetched if a node has one");
        match moved {
            Err(error) if self.has(id).is_some() => return Err(at("set aside", &path)(error)),
            _ => self.remove(id)?,
        }
        self.inner.damage_found.notify_one();
        self.rewrite_packs()
    }

    /// Waits until a blob is set aside, unless one was since the last wait.
    pub async fn damage_found(&self) {
        self.inner.damage_found.notified().await;
    }

    /// The damaged blobs with their present sizes. Those that have got a good copy are removed.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn damaged(&self) -> Result<Vec<(ContentId, u64)>, BlobError> {
        let mut left = Vec::new();
        for (id, meta) in entries(&self.dir().join("damaged"))? {
            match self.sync(&[id]) {
                Ok(()) => self.forget_damaged(id),
                Err(_) => left.push((id, meta.len())),
            }
        }
        Ok(left)
    }

    /// Removes the damaged form of a blob. Call it if a good copy is safe elsewhere.
    pub fn forget_damaged(&self, id: ContentId) {
        let _ = fs::remove_file(self.damaged_path(id));
    }

    /// Where a blob is if it was set aside.
    #[must_use]
    pub fn damaged_path(&self, id: ContentId) -> PathBuf {
        self.dir().join("damaged").join(id.to_string())
    }
}

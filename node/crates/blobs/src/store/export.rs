//! Copies a large blob out of a store without its daemon, for a command that may read the data directory.

use std::fs::File;
use std::io::{self, Read as _};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{TrySendError, sync_channel};

use proto::ContentId;
use rustix::fs::{Advice, fadvise};

use crate::store::ingest::ahead;
use crate::store::verified::hash_of;
use crate::store::{blob_path_in, open_unnoted};

/// After each so many bytes, the disk gets new work.
const STEP: u64 = 8 << 20;
/// The bytes that are copied at a time. They stay in the cache of the processor.
const BUFFER_BYTES: usize = 256 << 10;
/// The smallest hole that file systems make.
const ZEROS: [u8; 4_096] = [0; 4_096];

/// Fills the empty file `to` with a blob of the store in `dir`. Both share their disk blocks if the file system supports
/// this, so that the content is written only once. Returns whether the blob has the hash `id`.
///
/// # Errors
/// The blob has no file of its own, or may not be read, or `to` cannot be written.
pub fn export_blob(dir: &Path, id: ContentId, to: &File, progress: impl Fn(u64)) -> io::Result<bool> {
    let path = blob_path_in(dir, id);
    let copied = open_unnoted(&path)?;
    let hashed = open_unnoted(&path)?;
    std::thread::scope(|scope| {
        let hashing = std::thread::Builder::new().spawn_scoped(scope, || hash_of(ahead(hashed)))?;
        copy(&copied, to, progress)?;
        let found = hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(found == id)
    })
}

fn copy(mut from: &File, to: &File, progress: impl Fn(u64)) -> io::Result<()> {
    if rustix::fs::ioctl_ficlone(to, from).is_ok() {
        progress(to.metadata()?.len());
        return Ok(());
    }
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut written = SparseWriter::new(to);
    let (wake, wakings) = sync_channel(1);
    std::thread::scope(|scope| {
        // A disk may keep what it has got in a cache of its own, until the final sync. Linux reports a failed write only
        // to the first sync, so its error counts.
        let syncing = std::thread::Builder::new()
            .spawn_scoped(scope, move || wakings.into_iter().try_for_each(|()| to.sync_data()))?;
        loop {
            let (count, step) = (from.read(&mut buffer)?, written.len / STEP);
            if count == 0 {
                break;
            }
            written.append(&buffer[..count])?;
            progress(count as u64);
            if written.len / STEP != step && wake.try_send(()) == Err(TrySendError::Disconnected(())) {
                break;
            }
        }
        drop(wake);
        written.finish().and(syncing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Writes `bytes` at `offset`, where the file has nothing yet, and skips the blocks that have only zeros. The caller
/// sets the length of the file, which a hole at its end does not do.
///
/// # Errors
/// The file cannot be written.
pub fn write_sparse_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let (mut unwritten, mut start) = (0, 0);
    while start < bytes.len() {
        let in_block = ((offset + start as u64) % ZEROS.len() as u64) as usize;
        let end = bytes.len().min(start + ZEROS.len() - in_block);
        if has_only_zeros(&bytes[start..end]) {
            file.write_all_at(&bytes[unwritten..start], offset + unwritten as u64)?;
            unwritten = end;
        }
        start = end;
    }
    file.write_all_at(&bytes[unwritten..], offset + unwritten as u64)
}

pub(crate) fn has_only_zeros(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()])
}

/// Fills an empty file, and leaves holes where its blocks have only zeros. A table for which `numpy.memmap` has reserved
/// 200 GB then takes no more room than it did in its job.
pub struct SparseWriter<'a> {
    file: &'a File,
    len: u64,
}

impl<'a> SparseWriter<'a> {
    #[must_use]
    pub fn new(file: &'a File) -> Self {
        Self { file, len: 0 }
    }

    /// # Errors
    /// The file cannot be written.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_sparse_at(self.file, bytes, self.len)?;
        let step = self.len / STEP;
        self.len += bytes.len() as u64;
        if self.len / STEP != step {
            // This is only advice. It starts the write that the final sync would otherwise wait for.
            let _ = fadvise(self.file, step * STEP, NonZeroU64::new(STEP), Advice::DontNeed);
        }
        Ok(())
    }

    /// Gives the file its length, which a hole at its end has not done.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn finish(self) -> io::Result<()> {
        self.file.set_len(self.len)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;
    use crate::BlobStore;

    #[test]
    fn zeros_become_holes_however_the_bytes_arrive() {
        let mut bytes = vec![0; 4 << 20];
        for at in [0, 4_095, 4_096, 1_000_000] {
            bytes[at] = 7;
        }
        for piece in [1_000, 4_096, 70_001, bytes.len()] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut written = SparseWriter::new(file.as_file());
            bytes.chunks(piece).for_each(|piece| written.append(piece).unwrap());
            written.finish().unwrap();
            assert!(fs::read(file.path()).unwrap() == bytes, "{piece}");
            assert!(file.as_file().metadata().unwrap().blocks() * 512 < 1 << 20, "{piece}");
        }
    }

    #[test]
    fn a_copy_has_the_bytes_of_its_blob_or_says_that_they_are_damaged() {
        let tmp = tempfile::tempdir().unwrap();
        let (dir, copy) = (tmp.path().join("store"), tmp.path().join("copy"));
        let store = BlobStore::open(&dir).unwrap();
        let bytes = Vec::from_iter((0..STEP + 5).map(|at| (at % 251) as u8));
        let id = store.put_bytes(&bytes).unwrap();
        let export = |id| export_blob(&dir, id, &File::create(&copy).unwrap(), |_| {});
        assert!(export(id).unwrap());
        assert!(fs::read(&copy).unwrap() == bytes);

        fs::set_permissions(store.path_of(id), fs::Permissions::from_mode(0o644)).unwrap();
        fs::write(store.path_of(id), "damaged").unwrap();
        assert!(!export(id).unwrap());
        assert!(export(ContentId::of(b"absent")).is_err());
    }
}

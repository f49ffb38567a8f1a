//! Shows with one `stat` that nothing has written to a blob since it was stored, also after a restart.
//!
//! The nanoseconds of a new blob's modification time are taken from its hash. This is its *seal*, and any write breaks
//! it. A blob without a seal is hashed instead, for example on a file system with coarse times. A seal does not show
//! damage by the disk, or by a program that restores the time. Readers therefore do not rely on it (`verified.rs`).

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use proto::ContentId;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT};

use crate::store::BlobFiles;
use job_files::now_ns;

const SECOND_NS: i64 = 1_000_000_000;

/// It is never 0, which all files have on a file system that stores whole seconds.
fn seal_of(id: ContentId) -> i64 {
    let [a, b, c, d, ..] = id.0;
    1 + i64::from(u32::from_le_bytes([a, b, c, d])) % (SECOND_NS - 1)
}

/// Seals a complete file whose hash is `id`.
pub(crate) fn seal(path: &Path, id: ContentId) {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        // In the past, so that the next write shows.
        last_modification: Timespec { tv_sec: now_ns() / SECOND_NS - 2, tv_nsec: seal_of(id) },
    };
    // Without its seal, the blob is only hashed more often.
    let _ = rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW);
}

impl BlobFiles {
    /// The length of a blob whose seal is unbroken.
    pub(crate) fn sealed_size(&self, id: ContentId) -> Option<u64> {
        if self.inner.packs.size(id).is_some() {
            return self.has_intact(id);
        }
        let meta = fs::symlink_metadata(self.blob_path(id)).ok()?;
        (meta.is_file() && meta.mtime_nsec() == seal_of(id)).then_some(meta.len())
    }

    /// Like [`BlobFiles::has`], but a blob that may have been written to is hashed. A damaged one is set aside.
    #[must_use]
    pub fn has_intact(&self, id: ContentId) -> Option<u64> {
        if let Some(bytes) = self.inner.packs.read(id, false).ok()? {
            return Some(self.verify_bytes(id, bytes).ok()?.len() as u64);
        }
        let meta = fs::symlink_metadata(self.blob_path(id)).ok().filter(fs::Metadata::is_file)?;
        (meta.mtime_nsec() == seal_of(id) || self.open_blob(id).is_ok()).then_some(meta.len())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::BlobStore;

    #[test]
    fn a_write_breaks_the_seal_and_the_blob_is_stored_again() {
        let tmp = tempfile::tempdir().unwrap();
        let store = BlobStore::open(tmp.path()).unwrap().without_packs();
        let id = store.put_bytes(b"good").unwrap();
        let path = store.path_of(id);
        store.sync(&[id]).unwrap();
        assert!(!store.renew(id, 5));
        assert_eq!(store.sealed_size(id), Some(4), "a wrong size in a manifest removes nothing");
        for damage in ["evil", "longer"] {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
            fs::write(&path, damage).unwrap();
            assert_eq!(store.sealed_size(id), None);
            store.put_bytes(b"good").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"good");
        }
    }
}

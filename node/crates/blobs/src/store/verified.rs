//! Remembers which blobs were stored or verified since this process started, together with the stat of their files.
//! If the stat is unchanged, the blob is not read again before its next use. Otherwise it is verified first. A blob
//! that is read into memory is verified each time.
//!
//! Programs cannot set the change time (ctime) of a file. Therefore it is detected if a program writes to a blob and
//! restores its other times. The list is only in memory, because a job that can write to the store could also change a
//! file next to it.
//!
//! This detects damage by programs. It does not stop a program that tries to win a race of a few milliseconds. Such a
//! program must not have access to the data directory at all.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek as _};
use std::sync::Mutex;

use proto::ContentId;

use crate::error::{BlobError, at};
use crate::store::BlobFiles;
use crate::threads::lock;
use job_files::{Stamp, now_ns};

/// Maximum number of remembered blobs. They need about 8 MB of memory. With more blobs, some are verified again.
const BLOBS_MAX: usize = 65_536;

/// The stat of each verified blob.
#[derive(Default)]
pub(crate) struct VerifiedBlobs(Mutex<BTreeMap<ContentId, Stamp>>);

/// The stat of a blob's file, which was taken before the content is read.
#[derive(Clone, Copy)]
pub(crate) struct TimedStamp {
    stamp: Stamp,
    taken_ns: i64,
}

impl VerifiedBlobs {
    /// Updates the stat after the store itself has changed the access time of a blob.
    pub(crate) fn note_touched(&self, id: ContentId, before: &Stamp, after: impl FnOnce() -> Option<Stamp>) {
        if let Some(known) = lock(&self.0).get_mut(&id)
            && known == before
            && let Some(after) = after().filter(|after| after.has_same_bytes(before))
        {
            *known = after;
        }
    }

    pub(crate) fn note(&self, id: ContentId, stamp: Stamp) {
        let mut verified = lock(&self.0);
        if verified.len() >= BLOBS_MAX {
            verified.pop_first();
        }
        verified.insert(id, stamp);
    }

    pub(crate) fn forget(&self, id: ContentId) {
        lock(&self.0).remove(&id);
    }
}

impl BlobFiles {
    /// Like [`BlobFiles::open_blob`], but runs on a blocking thread.
    ///
    /// # Errors
    /// The same as for [`BlobFiles::open_blob`]. A damaged blob is set aside, so that it can be fetched again.
    pub async fn open_blob_async(&self, id: ContentId) -> Result<File, BlobError> {
        let blobs = self.clone();
        let opened = tokio::task::spawn_blocking(move || blobs.open_blob(id)).await;
        opened.unwrap_or(Err(BlobError::Missing(id)))
    }

    /// Takes the stat of a blob's open file before it is read.
    pub(crate) fn look_at(&self, id: ContentId, blob: &File) -> Result<TimedStamp, BlobError> {
        let taken_ns = now_ns();
        let meta = blob.metadata().map_err(at("read", &self.blob_path(id)))?;
        Ok(TimedStamp { stamp: Stamp::of(&meta), taken_ns })
    }

    /// Whether the blob was verified and its file has not changed since.
    pub(crate) fn is_verified(&self, id: ContentId, seen: &TimedStamp) -> bool {
        lock(&self.inner.verified.0).get(&id) == Some(&seen.stamp)
    }

    /// The stat of a blob that was verified, if its file has not changed since.
    pub(crate) fn verified_stamp(&self, id: ContentId) -> Option<Stamp> {
        let known = lock(&self.inner.verified.0).get(&id).copied()?;
        Stamp::at(&self.blob_path(id)).filter(|now| *now == known)
    }

    /// Checks the hash `found` of a blob that was read after its stat `seen` was taken. Remembers the blob as verified
    /// if the hash is correct.
    ///
    /// # Errors
    /// [`BlobError::Corrupt`]. The blob was set aside in this case.
    pub(crate) fn judge(
        &self,
        id: ContentId,
        found: ContentId,
        blob: &File,
        seen: &TimedStamp,
    ) -> Result<(), BlobError> {
        if found != id {
            self.set_aside(id)?;
            return Err(BlobError::Corrupt(id));
        }
        // Only remembered if any write after the read would change the stat.
        if self.look_at(id, blob)?.stamp == seen.stamp && seen.stamp.shows_next_write(seen.taken_ns) {
            self.inner.verified.note(id, seen.stamp);
        }
        Ok(())
    }
}

/// The hash of all data from `reader`.
pub(crate) fn hash_of(reader: impl Read) -> std::io::Result<ContentId> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(reader)?;
    Ok(ContentId(*hasher.finalize().as_bytes()))
}

/// The hash of a whole file. Afterwards its position is at the start.
pub(crate) fn hash_from_start(mut file: &File) -> std::io::Result<ContentId> {
    file.rewind()?;
    let found = hash_of(file)?;
    file.rewind()?;
    Ok(found)
}

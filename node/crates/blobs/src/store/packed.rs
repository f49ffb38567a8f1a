//! What the store does with blobs that are in packs. Such a blob may also have a file of its own, for a linked directory.
//! Only the pack counts then.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use job_files::Stamp;
use proto::ContentId;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::error::{BlobError, at};
use crate::store::seal::seal;
use crate::store::{BlobFiles, MODE_DURABLE, TOUCH_AFTER};

pub(crate) fn write_damaged(path: &Path, bytes: &[u8]) -> io::Result<()> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all_at(bytes, 0)
}

impl BlobFiles {
    /// Completes the syncs of [`crate::BlobStore::promising`].
    ///
    /// # Errors
    /// A promised blob may be lost. All later calls fail, too.
    pub fn sync_promised(&self) -> io::Result<()> {
        self.inner.packs.sync_promised()
    }

    /// Whether [`Self::sync_promised`] fails for good.
    #[must_use]
    pub fn has_broken_promise(&self) -> bool {
        self.inner.packs.has_broken_promise()
    }

    /// Returns whether a sync is due.
    pub(crate) fn append_packed(&self, blobs: &[(ContentId, &[u8])]) -> Result<bool, BlobError> {
        if blobs.is_empty() {
            return Ok(false);
        }
        let size = blobs.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let _room = self.inner.space.reserve(self.dir(), size)?;
        self.inner.packs.append(blobs).map_err(|error| self.full(at("write to", self.dir())(error), size))
    }

    pub(crate) fn sync_packs(&self) -> Result<(), BlobError> {
        self.inner.packs.sync().map_err(at("sync", self.dir()))
    }

    /// Every removal ends with this.
    pub(crate) fn rewrite_packs(&self) -> Result<(), BlobError> {
        let has_unreadable = self.inner.packs.rewrite(&self.dir().join("damaged"));
        if !matches!(has_unreadable, Ok(false)) {
            self.inner.whole.forget();
        }
        if has_unreadable.map_err(at("rewrite the packs of", self.dir()))? {
            self.inner.damage_found.notify_one();
        }
        Ok(())
    }

    /// Reads the packs again that were set aside. Returns whether one still has an unreadable blob.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn retry_unreadable(&self) -> Result<bool, BlobError> {
        let damaged = self.dir().join("damaged");
        self.inner.packs.take_back(&damaged).map_err(at("read the packs in", &damaged))
    }

    /// The bytes are not verified. `None` if no pack has the blob.
    pub(crate) fn read_packed(&self, id: ContentId) -> Result<Option<Vec<u8>>, BlobError> {
        if !self.is_for_copies {
            self.inner.packs.touch(id, TOUCH_AFTER);
        }
        self.inner.packs.read(id, false).map_err(|error| at("read", self.dir())(error))
    }

    /// Writes the verified `bytes` of a packed blob to the new file `place`, and makes that the blob's own file.
    pub(crate) fn write_own_file(&self, id: ContentId, bytes: &[u8], place: &Path) -> Result<Stamp, BlobError> {
        let write = || {
            let file = File::options().write(true).create_new(true).mode(MODE_DURABLE).open(place)?;
            file.write_all_at(bytes, 0)?;
            file.set_permissions(Permissions::from_mode(MODE_DURABLE))?;
            seal(place, id);
            file.metadata()
        };
        let meta = write().map_err(|error| self.full(at("write", place)(error), bytes.len() as u64))?;
        if let Err(error) = self.name_blob(id, |name| fs::hard_link(place, name)) {
            tracing::debug!(%error, "the next linked directory with this file needs another copy");
        }
        self.inner.packs.touch(id, TOUCH_AFTER);
        Ok(Stamp::of(&meta))
    }

    /// Like [`Self::read_packed`], as a file in memory.
    pub(crate) fn open_packed(&self, id: ContentId) -> Result<Option<File>, BlobError> {
        let open = |bytes: Vec<u8>| {
            let file = File::from(memfd_create("blob", MemfdFlags::CLOEXEC)?);
            file.write_all_at(&bytes, 0).map(|()| file)
        };
        self.read_packed(id)?.map(open).transpose().map_err(|error| at("read", self.dir())(error))
    }
}

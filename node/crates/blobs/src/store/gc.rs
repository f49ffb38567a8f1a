//! Frees disk space, and reports the usage. The caller decides which blobs must be kept. Recently used
//! blobs are always kept, because the caller may not know about them yet.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::PoisonError;
use std::time::{Duration, SystemTime};

use proto::ContentId;

use crate::error::{BlobError, at};
use crate::store::space::statvfs_free;
use crate::store::{BlobFiles, last_used};

/// Blobs that were used within this time are never removed. They may belong to a job that is being submitted.
pub const YOUNG: Duration = Duration::from_secs(600);

/// The disk usage of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlobUsage {
    /// Number of complete blobs.
    pub blobs: u64,
    /// Size of the complete blobs in bytes.
    pub bytes: u64,
    /// Size of the incomplete blobs in bytes.
    pub partial_bytes: u64,
}

/// The result of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    /// Number of removed blobs, both complete and incomplete.
    pub blobs: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

impl BlobFiles {
    /// Returns the current disk usage. Reads the directories, but no blobs.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn usage(&self) -> Result<BlobUsage, BlobError> {
        let mut usage = BlobUsage { partial_bytes: self.partial_bytes()?, ..BlobUsage::default() };
        for listed in self.list() {
            usage.blobs += 1;
            usage.bytes += listed?.1;
        }
        Ok(usage)
    }

    /// The ids and sizes of all complete blobs, sorted by id. Only one directory is in memory at a time.
    pub(crate) fn list(&self) -> impl Iterator<Item = Result<(ContentId, u64), BlobError>> + '_ {
        (0..=u8::MAX).flat_map(|prefix| match self.with_prefix(prefix) {
            Ok(found) => found.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    /// The complete blobs whose id begins with this byte, sorted.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn with_prefix(&self, prefix: u8) -> Result<Vec<(ContentId, u64)>, BlobError> {
        let files = self.files_with_prefix(prefix)?.into_iter().map(|(id, meta)| (id, meta.len()));
        Ok(Vec::from_iter(std::collections::BTreeMap::from_iter(files.chain(self.inner.packs.with_prefix(prefix)))))
    }

    pub(crate) fn files_with_prefix(&self, prefix: u8) -> Result<Vec<(ContentId, fs::Metadata)>, BlobError> {
        entries(&self.dir().join(format!("blobs/{prefix:02x}")))
    }

    /// When a blob was stored or used last.
    #[must_use]
    pub fn last_use(&self, id: ContentId) -> Option<SystemTime> {
        self.inner.packs.last_use(id).or_else(|| last_used(&fs::symlink_metadata(self.blob_path(id)).ok()?))
    }

    /// Returns the size of the incomplete blobs.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn partial_bytes(&self) -> Result<u64, BlobError> {
        Ok(entries(&self.dir().join("partial"))?.iter().map(|(_, meta)| meta.blocks() * 512).sum())
    }

    /// A directory on the store's file system, for files that will become blobs. It is cleared at each start.
    #[must_use]
    pub fn temp_dir(&self) -> std::path::PathBuf {
        self.dir().join("tmp")
    }

    /// Returns the free disk space for this user in bytes.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn free_bytes(&self) -> Result<u64, BlobError> {
        statvfs_free(self.dir()).map_err(at("look at", self.dir()))
    }

    /// Removes the blobs for which `keep` returns `false`, unless they were used within [`YOUNG`], and incomplete blobs of
    /// that age. Calls `on_removed` with the id and the size of each complete one. With `dry_run`, nothing is removed.
    ///
    /// # Errors
    /// [`BlobError::Io`]. Blobs that were already removed are not restored.
    pub fn sweep(
        &self,
        keep: impl Fn(ContentId) -> bool,
        dry_run: bool,
        mut on_removed: impl FnMut(ContentId, u64),
    ) -> Result<Freed, BlobError> {
        let limit = SystemTime::now() - YOUNG;
        let is_old = |meta: &fs::Metadata| meta.modified().is_ok_and(|written| written <= limit);
        let mut freed = Freed::default();
        for (id, meta) in entries(&self.dir().join("partial"))? {
            if is_old(&meta) && !self.inner.fetches.contains(id) {
                if !dry_run {
                    self.remove_partial(id);
                }
                freed.add(meta.blocks() * 512);
            }
        }
        let damaged = entries(&self.dir().join("damaged"))?.into_iter().filter(|&(id, _)| self.has(id).is_none());
        for listed in damaged.map(|(id, meta)| Ok((id, meta.len()))).chain(self.list()) {
            let (id, size) = listed?;
            let is_in_use = || self.was_used_since(id, limit);
            if !keep(id) && !is_in_use() && (dry_run || self.remove_unless(id, is_in_use, &mut Freed::default())?) {
                on_removed(id, size);
                freed.add(size);
            }
        }
        if !dry_run {
            self.sweep_caches(is_old)?;
            self.rewrite_packs()?;
        }
        Ok(freed)
    }

    /// Removes all that is stored of a blob, unless it is being fetched or `is_in_use`. Nobody can begin to use it between
    /// that question and the removal. Returns whether it is gone. Every clean-up removes blobs in this way.
    pub(crate) fn remove_unless(
        &self,
        id: ContentId,
        is_in_use: impl FnOnce() -> bool,
        freed: &mut Freed,
    ) -> Result<bool, BlobError> {
        let _gate = self.inner.gate.write().unwrap_or_else(PoisonError::into_inner);
        if is_in_use() || self.inner.fetches.contains(id) {
            return Ok(false);
        }
        self.remove_partial(id);
        self.forget_damaged(id);
        if let Some(size) = self.has(id) {
            self.remove(id)?;
            freed.add(size);
        }
        Ok(true)
    }

    fn remove_partial(&self, id: ContentId) {
        let _ = (fs::remove_file(self.partial_path(id)), fs::remove_file(self.partial_tree_path(id)));
    }

    /// Removes stat caches of directories that are no longer packed, and hash trees without a blob.
    fn sweep_caches(&self, is_old: impl Fn(&fs::Metadata) -> bool) -> Result<(), BlobError> {
        for (name, holds_outboards) in [("cache", false), ("outboard", true)] {
            let dir = self.dir().join(name);
            for entry in fs::read_dir(&dir).map_err(at("list", &dir))? {
                let entry = entry.map_err(at("list", &dir))?;
                let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
                let is_orphan = !holds_outboards || id.is_none_or(|id| self.has(id).is_none());
                if is_orphan && entry.metadata().is_ok_and(|meta| is_old(&meta)) {
                    fs::remove_file(entry.path()).map_err(at("remove", &dir))?;
                }
            }
        }
        Ok(())
    }
}

impl Freed {
    pub fn add(&mut self, bytes: u64) {
        (self.blobs, self.bytes) = (self.blobs + 1, self.bytes + bytes);
    }
}

/// The files in `dir` that are named by an id, sorted.
pub(crate) fn entries(dir: &Path) -> Result<Vec<(ContentId, fs::Metadata)>, BlobError> {
    let listing = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listing => listing.map_err(at("list", dir))?,
    };
    let mut found = Vec::new();
    for entry in listing {
        let entry = entry.map_err(at("list", dir))?;
        let id = entry.file_name().to_str().and_then(|name| name.parse::<ContentId>().ok());
        // If the metadata is missing, the file was removed in the meantime.
        found.extend(id.zip(entry.metadata().ok()));
    }
    found.sort_unstable_by_key(|&(id, _)| id);
    Ok(found)
}

//! Frees disk space, reports the usage, and verifies blobs. The caller decides which blobs must be kept. Recently used
//! blobs are always kept, because the caller may not know about them yet.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::PoisonError;
use std::time::{Duration, SystemTime};

use proto::ContentId;

use super::error::{BlobError, at};
use super::space::statvfs_free;
use super::store::{BlobStore, last_used};

/// Blobs that were used within this time are never removed. They may belong to a job that is being submitted.
pub(super) const YOUNG: Duration = Duration::from_secs(600);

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

/// Specifies when a sweep stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SweepUntil {
    /// After all blobs that are old enough are removed.
    Done,
    /// After this number of bytes is freed. The blobs that were not used for the longest time are removed first.
    Freed(u64),
}

/// Options of a sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// Only remove blobs that were not used for this time. The minimum is ten minutes.
    pub unused_for: Duration,
    pub until: SweepUntil,
    /// Only count the blobs that would be removed.
    pub dry_run: bool,
}

/// The result of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    /// Number of removed blobs, both complete and incomplete.
    pub blobs: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

impl BlobStore {
    /// Returns the current disk usage. Reads the directories, but no blobs.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn usage(&self) -> Result<BlobUsage, BlobError> {
        let blobs = self.list()?;
        let bytes = blobs.iter().map(|(_, meta)| meta.len()).sum();
        Ok(BlobUsage { blobs: blobs.len() as u64, bytes, partial_bytes: self.partial_bytes()? })
    }

    /// Returns the size of the incomplete blobs.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn partial_bytes(&self) -> Result<u64, BlobError> {
        Ok(self.partials()?.iter().map(|(_, meta)| meta.blocks() * 512).sum())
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

    /// Removes old blobs for which `keep` returns `false`. Those that were not used for the longest time are removed
    /// first. Also removes incomplete blobs that were not fetched for the same time.
    ///
    /// # Errors
    /// [`BlobError::Io`]. Blobs that were already removed are not restored.
    pub fn sweep(&self, keep: impl Fn(ContentId) -> bool, sweep: Sweep) -> Result<Freed, BlobError> {
        self.sweep_with(keep, sweep, |_, _| {})
    }

    /// Like [`Self::sweep`]. Calls `on_removed` with the id and the size of each complete blob that is removed, also in a
    /// dry run.
    ///
    /// # Errors
    /// [`BlobError::Io`]. Blobs that were already removed are not restored.
    pub fn sweep_with(
        &self,
        keep: impl Fn(ContentId) -> bool,
        Sweep { unused_for, until, dry_run }: Sweep,
        mut on_removed: impl FnMut(ContentId, u64),
    ) -> Result<Freed, BlobError> {
        let limit = SystemTime::now().checked_sub(unused_for.max(YOUNG)).unwrap_or(SystemTime::UNIX_EPOCH);
        let is_old = |meta: &fs::Metadata| meta.modified().is_ok_and(|written| written <= limit);
        let is_unused = |meta: &fs::Metadata| last_used(meta).is_some_and(|used| used <= limit);
        let mut freed = Freed::default();
        let partials = self.partials()?;
        for (id, meta) in partials.iter().filter(|(_, meta)| is_old(meta)) {
            if self.inner.fetches.contains(*id) {
                continue;
            }
            if !dry_run {
                let _ = fs::remove_file(self.partial_tree_path(*id));
                let path = self.partial_path(*id);
                fs::remove_file(&path).map_err(at("remove", &path))?;
            }
            freed.blobs += 1;
            freed.bytes += meta.blocks() * 512;
        }
        let mut blobs = self.list()?;
        blobs.retain(|(id, meta)| is_unused(meta) && !keep(*id));
        blobs.sort_by_cached_key(|(_, meta)| last_used(meta));
        for (id, meta) in blobs {
            if matches!(until, SweepUntil::Freed(enough) if freed.bytes >= enough) {
                break;
            }
            let _gate = self.inner.gate.write().unwrap_or_else(PoisonError::into_inner);
            // The metadata is read again while the gate is locked, because the blob may have been used since the list
            // was created.
            let is_still_unused = fs::symlink_metadata(self.blob_path(id)).is_ok_and(|meta| is_unused(&meta));
            if is_still_unused {
                if !dry_run {
                    self.remove(id)?;
                }
                on_removed(id, meta.len());
                freed.blobs += 1;
                freed.bytes += meta.len();
            }
        }
        if !dry_run {
            self.sweep_caches(is_old)?;
        }
        Ok(freed)
    }

    /// Verifies the hash of every blob. Removes damaged blobs and returns their ids.
    ///
    /// # Errors
    /// [`BlobError::Io`] if a blob is not readable. An administrator should check the disk in this case.
    pub fn verify(&self, mut progress: impl FnMut(BlobUsage)) -> Result<Vec<ContentId>, BlobError> {
        let mut damaged = Vec::new();
        let mut seen = BlobUsage::default();
        for (id, meta) in self.list()? {
            if self.hash_blob(id)? != id {
                self.remove(id)?;
                damaged.push(id);
            }
            seen.blobs += 1;
            seen.bytes += meta.len();
            progress(seen);
        }
        Ok(damaged)
    }

    /// Removes stat caches of directories that are no longer packed, and hash trees without a blob.
    fn sweep_caches(&self, is_old: impl Fn(&fs::Metadata) -> bool) -> Result<(), BlobError> {
        let here: BTreeSet<ContentId> = self.list()?.into_iter().map(|(id, _)| id).collect();
        for (name, holds_outboards) in [("cache", false), ("outboard", true)] {
            let dir = self.dir().join(name);
            for entry in fs::read_dir(&dir).map_err(at("list", &dir))? {
                let entry = entry.map_err(at("list", &dir))?;
                let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
                let is_orphan = !holds_outboards || id.is_none_or(|id| !here.contains(&id));
                if is_orphan && entry.metadata().is_ok_and(|meta| is_old(&meta)) {
                    fs::remove_file(entry.path()).map_err(at("remove", &dir))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the ids and metadata of the incomplete blobs.
    fn partials(&self) -> Result<Vec<(ContentId, fs::Metadata)>, BlobError> {
        let dir = self.dir().join("partial");
        let mut found = Vec::new();
        for entry in fs::read_dir(&dir).map_err(at("list", &dir))? {
            let entry = entry.map_err(at("list", &dir))?;
            // `<hash>.tree` is not a valid id. It is removed together with its blob.
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if let (Some(id), Ok(meta)) = (id, entry.metadata()) {
                found.push((id, meta));
            }
        }
        Ok(found)
    }
}

//! [`BlobFiles::sync`] makes blobs durable with as few syncs as possible. `store.rs` explains the modes of the files.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::iter;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};

use proto::ContentId;

use crate::error::{BlobError, at};
use crate::store::tree::WHOLE_MAX;
use crate::store::{BlobFiles, MODE_DURABLE};
use crate::threads::{in_parallel, in_threads};
use job_files::Stamp;

/// Maximum number of syncs at the same time. They wait for the disk, and not for a processor.
const SYNCS_MAX: usize = 32;
/// Minimum number of blobs per thread that reads or changes their modes.
const BLOBS_PER_THREAD: usize = 512;

impl BlobFiles {
    /// Makes the blobs durable. When this function returns, their content and names survive a power failure. Blobs that
    /// are already durable cost only one `stat`.
    ///
    /// # Errors
    /// [`BlobError::Missing`] if one is not stored, or [`BlobError::Io`].
    pub fn sync(&self, ids: &[ContentId]) -> Result<(), BlobError> {
        let is_packed = |id: &ContentId| self.is_packed(*id);
        let (packed, ids): (Vec<ContentId>, Vec<ContentId>) = ids.iter().copied().partition(is_packed);
        let mut fresh = Vec::new();
        let look = |&id: &ContentId| fs::metadata(self.blob_path(id)).map(|meta| (meta.mode() & 0o777, meta.len()));
        in_parallel(&ids, BLOBS_PER_THREAD, look, |index, found| {
            let (mode, size) = found.map_err(|_| BlobError::Missing(ids[index]))?;
            fresh.extend((mode != MODE_DURABLE).then_some((ids[index], size)));
            Ok::<_, BlobError>(())
        })?;
        fresh.sort_unstable();
        fresh.dedup();
        if self.is_promising && !packed.is_empty() {
            self.inner.packs.promise();
        }
        self.sync_each(&fresh.iter().map(|&(id, _)| id).collect::<Vec<_>>(), !packed.is_empty() && !self.is_promising)?;
        // The sync of another caller may have failed.
        packed.into_iter().find(|id| !is_packed(id)).map_or(Ok(()), |id| Err(BlobError::Missing(id)))?;
        let mark = |&(id, size): &(ContentId, u64)| {
            let before = self.verified_stamp(id);
            for path in iter::once(self.blob_path(id)).chain((size > WHOLE_MAX).then(|| self.outboard_path(id))) {
                // The mode itself is not synced. If a crash loses it, the blob is verified once more than necessary.
                match fs::set_permissions(&path, Permissions::from_mode(MODE_DURABLE)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at("mark", &path)(error)),
                    _ => {}
                }
            }
            before.inspect(|it| self.inner.verified.note_touched(id, it, || Stamp::at(&self.blob_path(id))));
            Ok(())
        };
        in_parallel(&fresh, BLOBS_PER_THREAD, mark, |_, result| result)
    }

    /// Syncs the blobs, their hash trees and their directories at the same time, because the file system combines such
    /// syncs. Their order does not matter: a blob counts as durable only after all of them.
    fn sync_each(&self, fresh: &[ContentId], with_packs: bool) -> Result<(), BlobError> {
        let mut files: Vec<PathBuf> = fresh.iter().map(|&id| self.blob_path(id)).collect();
        let prefixes: BTreeSet<PathBuf> = files.iter().filter_map(|file| file.parent()).map(Path::to_owned).collect();
        let mut directories: Vec<PathBuf> = prefixes.iter().cloned().collect();
        if !prefixes.is_subset(&self.durable_prefixes()) {
            directories.push(self.dir().join("blobs"));
        }
        // Most blobs have no hash tree.
        files.extend(fresh.iter().map(|&id| self.outboard_path(id)).filter(|tree| tree.exists()));
        if files.len() > fresh.len() {
            directories.push(self.dir().join("outboard"));
        }
        let sync = |path: &PathBuf| match File::open(path).and_then(|file| file.sync_all()) {
            // The blob was removed in the meantime.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("sync", path)(error)),
            _ => Ok(()),
        };
        let all = Vec::from_iter(files.iter().chain(&directories).map(Some).chain(with_packs.then_some(None)));
        let sync = |path: &Option<&PathBuf>| path.map_or_else(|| self.sync_packs(), sync);
        in_threads(&all, SYNCS_MAX.min(all.len()), sync, |_, result| result)?;
        self.durable_prefixes().extend(prefixes);
        Ok(())
    }

    pub(crate) fn durable_prefixes(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.inner.durable_prefixes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

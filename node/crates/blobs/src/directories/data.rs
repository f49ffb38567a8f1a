//! Reads the file or directory of a dataset or a model. Unlike a bundle, it may be a single file, a part of a directory,
//! or up to [`VERSION_FILES_MAX`] files. [`BlobStore::import`] stores it. `survey.rs` only calculates the same manifest.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use proto::ContentId;
use proto::model::blob::path_text;
use proto::model::codec;
use proto::version::Pattern;

use crate::BlobStore;
use crate::directories::links::{OutsideLinks, list};
use crate::directories::manifests::{VERSION_FILES_MAX, fits_version, unreadable};
use crate::directories::scan::{DirScan, PackProgress, has_writer};
use crate::directories::stat_cache::StatCache;
use crate::directories::walk::{Rules, WalkedEntry, kind_of};
use crate::error::{BlobError, PackError};
use crate::store::batch::IngestBatch;
use crate::store::ingest::open_listed;
use job_files::{Stamp, now_ns};

/// The files of a user.
pub(super) struct Listing {
    /// The canonical path of the file or directory.
    pub(super) root: PathBuf,
    pub(super) is_file: bool,
    pub(super) scan: DirScan,
}

impl Listing {
    pub(super) fn new(path: &Path, pattern: &Pattern) -> Result<Self, PackError> {
        let failed = |source: std::io::Error| match source.kind() {
            std::io::ErrorKind::NotFound => PackError::NotFound(path.to_owned()),
            _ => PackError::Unreadable { path: path.to_owned(), source },
        };
        let (taken_ns, root) = (now_ns(), fs::canonicalize(path).map_err(failed)?);
        let meta = fs::metadata(&root).map_err(failed)?;
        let mut found = if meta.is_dir() {
            // A pattern may choose few files among any number.
            let rules = if *pattern == Pattern::default() { Rules::Version } else { Rules::Bundle };
            list(&root, OutsideLinks::Followed, rules)?
        } else {
            // A link keeps its own name.
            let name = path_text(path.file_name().map_or(path, Path::new));
            vec![WalkedEntry::new(name, kind_of(path, &meta, || fs::read_link(&root))?)]
        };
        found.retain(|entry| pattern.matches(&entry.path));
        let listing = Self { is_file: !meta.is_dir(), ..Self::of(root, found, taken_ns)? };
        if !fits_version(&listing.scan.manifest) {
            return Err(PackError::TooManyFiles { path: listing.root, max: VERSION_FILES_MAX });
        }
        Ok(listing)
    }

    /// `found` are entries of the directory `root`, whose stats were read at `taken_ns` or later.
    pub(super) fn of(root: PathBuf, found: Vec<WalkedEntry>, taken_ns: i64) -> Result<Self, PackError> {
        if found.is_empty() {
            return Err(PackError::Empty(root));
        }
        Ok(Self { root, is_file: false, scan: DirScan::new(found, taken_ns) })
    }

    /// Ends at the first file that cannot be read.
    pub(super) fn read(
        &mut self,
        read: impl Fn(&Path, &WalkedEntry) -> Result<(Stamp, ContentId), BlobError> + Sync,
        progress: impl FnMut(PackProgress),
    ) -> Result<(), PackError> {
        let path_of = |entry: &WalkedEntry| if self.is_file { self.root.clone() } else { entry.file(&self.root) };
        let read = |entry: &WalkedEntry| {
            let path = path_of(entry);
            read(&path, entry).map_err(|error| unreadable(error, &path))
        };
        self.scan.read(|entry| has_writer(open_listed(&path_of(entry))), read, |_, error| Err(error), progress)
    }
}

impl BlobStore {
    /// Stores a file or a directory durably, and returns the id of its manifest. Each changed file is read once. The
    /// caller guarantees that the blobs in `kept` were made durable and stay, so only their seals are looked at.
    ///
    /// # Errors
    /// [`PackError`].
    pub fn import(
        &self,
        path: &Path,
        pattern: &Pattern,
        kept: impl FnOnce() -> HashSet<ContentId> + Send,
        progress: impl FnMut(PackProgress),
    ) -> Result<ContentId, PackError> {
        let removals = self.removals();
        // If few files have changed, these three steps take most of the time.
        let (listing, (known, kept)) = std::thread::scope(|scope| {
            let known = || fs::canonicalize(path).map(|root| StatCache::load(self, &root)).unwrap_or_default();
            let earlier = scope.spawn(move || {
                let mut kept = kept();
                kept.retain(|&id| self.sealed_size(id).is_some());
                (known(), kept)
            });
            (Listing::new(path, pattern), earlier.join().unwrap_or_default())
        });
        let mut listing = listing?;
        let need =
            listing.scan.recall(known.trusted_in(&listing.root), |id, size| kept.contains(&id) || self.renew(id, size));
        drop(self.inner.space.reserve(self.dir(), need)?);
        let batch = IngestBatch::new(self);
        let read = listing.read(|path, _| batch.ingest(path), progress).and(batch.finish().map_err(PackError::Store));
        if !listing.scan.unread.is_empty() {
            let _ = listing.scan.cache.save(self, &listing.root);
        }
        read?;
        let id = self.put_bytes(&codec::encode(&listing.scan.manifest))?;
        let is_kept = |id: &ContentId| kept.contains(id);
        let (all, is_undisturbed) = (listing.scan.manifest.contents().map(|(id, _)| id), removals == self.removals());
        self.sync(&all.filter(|id| !(is_undisturbed && is_kept(id))).chain([id]).collect::<Vec<_>>())?;
        self.mark_bundle_complete(id);
        Ok(id)
    }
}

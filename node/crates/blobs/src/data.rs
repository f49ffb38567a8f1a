//! Reads the file or directory of a dataset or a model. Unlike a bundle, it may be a single file, a part of a directory,
//! or up to [`DATA_FILES_MAX`] files. [`BlobStore::import`] stores it. `survey.rs` only calculates the same manifest.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use proto::blob::path_text;
use proto::version::Pattern;
use proto::{ContentId, Manifest, codec};

use super::error::{BlobError, PackError};
use super::links::{OutsideLinks, list};
use super::pack::{FILES_PER_THREAD, PackProgress, encoded_len_max, set_content, skeleton, unreadable};
use super::stat_cache::{Stamp, StatCache, now_ns};
use super::store::BlobStore;
use super::threads::in_parallel;
use super::walk::{WalkedEntry, WalkedKind, kind_of};

/// Maximum number of entries in a version.
pub const DATA_FILES_MAX: usize = 1_000_000;

/// The listed files, and what is known about their contents.
pub(super) struct Listing {
    /// The canonical path of the file or directory.
    pub(super) root: PathBuf,
    pub(super) is_file: bool,
    found: Vec<WalkedEntry>,
    pub(super) manifest: Manifest,
    taken_ns: i64,
    pub(super) cache: StatCache,
    /// Positions of the files whose hashes are not known yet.
    pub(super) unread: Vec<usize>,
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
            list(&root, OutsideLinks::Followed)?
        } else {
            // A link keeps its own name.
            let name = path_text(path.file_name().map_or(path, Path::new));
            vec![WalkedEntry::new(name, kind_of(path, &meta, || fs::read_link(&root))?)]
        };
        found.retain(|entry| pattern.matches(&entry.path));
        let listing = Self { is_file: !meta.is_dir(), ..Self::of(root, found, taken_ns)? };
        if !is_small_enough(&listing.manifest) {
            return Err(PackError::TooManyFiles { path: listing.root, max: DATA_FILES_MAX });
        }
        Ok(listing)
    }

    /// `found` are entries of the directory `root`, whose stats were read at `taken_ns` or later.
    pub(super) fn of(root: PathBuf, found: Vec<WalkedEntry>, taken_ns: i64) -> Result<Self, PackError> {
        if found.is_empty() {
            return Err(PackError::Empty(root));
        }
        let (manifest, cache) = (skeleton(&found), StatCache::default());
        Ok(Self { root, is_file: false, found, manifest, taken_ns, cache, unread: vec![] })
    }

    /// Takes the hashes of unchanged files from `known`. Returns the size of the other files.
    pub(super) fn recall(&mut self, known: &StatCache, mut is_usable: impl FnMut(ContentId, u64) -> bool) -> u64 {
        let mut settled = Vec::new();
        for (index, entry) in self.found.iter().enumerate() {
            let WalkedKind::File { stamp, .. } = &entry.kind else { continue };
            match known.get(&entry.path, stamp).filter(|&id| is_usable(id, stamp.size)) {
                Some(id) => {
                    settled.push((entry.path.clone(), (*stamp, id)));
                    set_content(&mut self.manifest.files[index], id, stamp.size);
                }
                None => self.unread.push(index),
            }
        }
        self.cache = StatCache::of_settled(settled.into_iter());
        self.unread.iter().map(|&index| self.found[index].size()).sum()
    }

    /// Reads the other files. After an error, the cache has those that were read, so the next call continues there.
    pub(super) fn read(
        &mut self,
        read: impl Fn(&Path) -> Result<(Stamp, ContentId), BlobError> + Sync,
        mut progress: impl FnMut(PackProgress),
    ) -> Result<(), PackError> {
        let Self { root, is_file, found, manifest, taken_ns, cache, unread } = self;
        let (root, is_file, found) = (&*root, *is_file, &*found);
        let bytes_total = unread.iter().map(|&index| found[index].size()).sum();
        let mut so_far = PackProgress { files_total: unread.len(), bytes_total, ..PackProgress::default() };
        let work = |&index: &usize| {
            let path = if is_file { root.clone() } else { found[index].file(root) };
            (index, read(&path).map_err(|error| unreadable(error, &path)))
        };
        progress(so_far);
        // A few large files are worth several threads, too.
        let each = if bytes_total > 16 << 20 { 1 } else { FILES_PER_THREAD };
        in_parallel(unread, each, work, |_, (index, result)| {
            let (stamp, id) = result?;
            cache.note(&found[index].path, stamp, id, *taken_ns);
            set_content(&mut manifest.files[index], id, stamp.size);
            so_far.files_done += 1;
            so_far.bytes_done += stamp.size;
            progress(so_far);
            Ok(())
        })
    }
}

/// Whether a manifest can be the content of a version.
#[must_use]
pub fn is_small_enough(manifest: &Manifest) -> bool {
    let fits = || {
        let encoded = bincode::serde::encode_to_vec(manifest, bincode::config::standard());
        encoded.is_ok_and(|bytes| bytes.len() <= codec::BODY_MAX)
    };
    manifest.files.len() <= DATA_FILES_MAX && (encoded_len_max(manifest) <= codec::BODY_MAX || fits())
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
        let need = listing.recall(&known, |id, size| kept.contains(&id) || self.renew(id, size));
        drop(self.inner.space.reserve(self.dir(), need)?);
        let read = listing.read(|path| self.ingest(path), progress);
        if !listing.unread.is_empty() {
            let _ = listing.cache.save(self, &listing.root);
        }
        read?;
        let id = self.put_bytes(&codec::encode(&listing.manifest))?;
        let is_kept = |id: &ContentId| kept.contains(id);
        let (all, is_undisturbed) = (listing.manifest.contents().map(|(id, _)| id), removals == self.removals());
        self.sync(&all.filter(|id| !(is_undisturbed && is_kept(id))).chain([id]).collect::<Vec<_>>())?;
        self.mark_bundle_complete(id);
        Ok(id)
    }
}

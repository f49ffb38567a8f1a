//! [`BlobStore::collect`] stores all files that a job wrote into a directory. The result is a manifest, which also
//! lists the files that the job removed.
//!
//! A file is not read again if its stat (size, mtime, ctime, inode) is the same as after unpacking or at the last call
//! (see `stat_cache.rs`). This is safe, because unpacked files have times in the past. Any later write
//! changes the mtime. A program that restores the mtime still changes the ctime. Without recorded stats, or where times
//! do not show writes, the files are hashed.
//!
//! In a directory that is watched (`watch.rs`), only the touched entries are looked at.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use proto::directory::private::PRIVATE_FILE;
use proto::directory::times::{FileTimes, TIMES_FILE};
use proto::model::blob::{FileKind, os_path};
use proto::{ContentId, Manifest, ManifestFile};

use crate::BlobStore;
use crate::directories::linked::is_linked_directory;
use crate::directories::manifests::{DATA_FILES_MAX, is_small_enough};
use crate::directories::scan::{DirScan, has_writer};
use crate::directories::stat_cache::StatCache;
use crate::directories::times::has_unpacked_time;
use crate::directories::walk::{WalkedEntry, WalkedKind, walk_job};
use crate::directories::watch::TouchedPaths;
use crate::error::{BlobError, PackError, at};
use crate::store::tree::WHOLE_MAX;
use job_files::JobDirectory;
use job_files::now_ns;

/// Maximum number of listed files that were not collected. Further ones are only counted.
const SKIPPED_MAX: usize = 1_000;

/// The collected outputs of a job.
#[derive(Debug, Default)]
pub struct Outputs {
    /// The created, changed and removed files, by path in the job's directory. The manifest always passes
    /// [`Manifest::check`].
    pub manifest: Manifest,
    /// Total size of the files in bytes.
    pub total_bytes: u64,
    /// Files that were not collected, by path. At most 1,000 entries.
    pub skipped: Vec<Skipped>,
    /// Number of further files that were not collected.
    pub skipped_more: u64,
    /// The files of the bundle of which at most the permissions have changed.
    pub touched: Vec<String>,
}

/// The result of [`BlobStore::written_times`].
#[derive(Debug, Default)]
pub struct WrittenTimes {
    /// Nanoseconds since 1970, by path.
    pub times: BTreeMap<String, i64>,
    /// Whether storing the files can change their times.
    pub has_large_files: bool,
}

/// A file that was not collected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    /// The path in the job's directory.
    pub path: String,
    /// Length in bytes. 0 if it is not a regular file.
    pub size: u64,
    pub reason: SkipReason,
}

/// Reasons why a file was not collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SkipReason {
    /// The limit for the save of a workspace was reached.
    #[error("exceeds the output limit")]
    Limit,
    /// A manifest cannot contain this name or type of file.
    #[error("its name or type is not supported")]
    CannotTravel,
    /// The file is not readable, or was removed in the meantime.
    #[error("could not be read")]
    Unreadable,
    /// A process that outlived the job still writes to the file.
    #[error("still being written to")]
    Changing,
    /// Some systems cannot unpack both names.
    #[error("another name differs only in case")]
    CaseTwin,
    /// The file was written into a linked directory, which is made again for the next job.
    #[error("inside a dataset or model, where the next start deletes it")]
    InInput,
}

/// A directory of a job, and how to store it.
#[derive(Clone, Copy)]
pub struct Collecting<'a> {
    pub dir: &'a JobDirectory,
    /// The path at which it was unpacked or collected before.
    pub path: &'a Path,
    /// The bundle that was unpacked there. Files that the job has not written since then are left out.
    pub original: Option<&'a Manifest>,
    /// Paths that are neither stored nor listed.
    pub is_ignored: &'a (dyn Fn(&str) -> bool + Sync),
    /// Whether nothing will write to the directory again. Large files are then not copied, but become the blobs.
    pub has_ended: bool,
}

/// Gets the hash and the size of a file that can now be read from the store. It is not durable yet.
type OnStored<'a> = &'a (dyn Fn(ContentId, u64) + Sync);

impl BlobStore {
    /// Like [`Self::collect`], for all of a directory that is still in use.
    ///
    /// # Errors
    /// The same as for [`Self::collect`].
    pub fn collect_outputs(&self, path: &Path, original: Option<&Manifest>) -> Result<Outputs, PackError> {
        let dir = JobDirectory::open(path).map_err(|source| PackError::Unreadable { path: path.to_owned(), source })?;
        self.collect(Collecting { dir: &dir, path, original, is_ignored: &|_| false, has_ended: false })
    }

    /// Stores the files that a job has written. `.fnodeignore` has no effect, because it selects the files to submit,
    /// and not the results. Only what has no content or belongs to another user is skipped.
    ///
    /// # Errors
    /// [`PackError`], for example if the disk is full. The files stay in the directory, and a later call can succeed.
    pub fn collect(&self, how: Collecting<'_>) -> Result<Outputs, PackError> {
        self.collect_and_report(how, &|_, _| {})
    }

    /// Like [`Self::collect`], and reports each file that it has stored.
    ///
    /// # Errors
    /// The same.
    pub fn collect_and_report(&self, how: Collecting<'_>, on_stored: OnStored<'_>) -> Result<Outputs, PackError> {
        let (mut outputs, taken_ns) = (Outputs::default(), now_ns());
        let touched = if how.original.is_some() { self.touched_paths(how.path) } else { TouchedPaths::everything() };
        let mut found = walk_job(how.dir, &touched, how.has_ended, &mut BTreeMap::new(), |odd| {
            let (path, reason) = match odd {
                PackError::Unreadable { ref source, .. } if !is_lasting(source) => return Err(odd),
                odd => skip_reason(odd)?,
            };
            outputs.skip(path.to_string_lossy().into_owned(), 0, reason);
            Ok(())
        })?;
        let nothing = Manifest::default();
        let original = how.original.unwrap_or(&nothing);
        let given = how.original.and_then(|_| self.given_stamps(how.path));
        let cache = given.unwrap_or_else(|| StatCache::load(self, &canonical(how.path)).into());
        let removed = removed(how.dir, &found, touched.among(original));
        let is_input = |kind: &WalkedKind| matches!(kind, WalkedKind::Link(to) if is_linked_directory(Path::new(to)));
        let trusted = cache.trusted_in(&how.dir.path());
        found.retain(|entry| !is_unchanged(entry, original, trusted));
        found.retain(|entry| !(how.is_ignored)(&entry.path) && !is_input(&entry.kind));
        let mut scan = DirScan::new(found, taken_ns);
        scan.manifest.removed = removed;
        if !is_small_enough(&scan.manifest) {
            return Err(PackError::TooManyFiles { path: how.path.to_owned(), max: DATA_FILES_MAX });
        }
        let unreadable = self.store_files(how, &mut scan, trusted, on_stored)?;
        let mut manifest = scan.manifest;
        // A new daemon may lack the stamps. Without the times, too, unchanged files only count as written.
        let submitted =
            if cache.is_empty() { self.times_of(original).unwrap_or_default() } else { FileTimes::default() };
        for (index, (entry, file)) in scan.found.iter().zip(&mut manifest.files).enumerate() {
            if unreadable.contains(&index) {
                outputs.skip(std::mem::take(&mut file.path), entry.size(), SkipReason::Unreadable);
            } else if original.get(&entry.path) == Some(file) && !is_written(entry, file, &cache, &submitted) {
                outputs.touched.push(std::mem::take(&mut file.path));
            }
        }
        manifest.files.retain(|file| !file.path.is_empty());
        if let Some(checkout) = self.checkout_of(how.path).filter(|_| how.has_ended) {
            self.note_overwritten(&checkout, manifest.files.iter().filter(|it| original.get(&it.path).is_some()));
        }
        if how.original.is_none() && !how.has_ended {
            // Without the cache, the next call only reads all files again.
            let _ = scan.cache.save(self, &canonical(how.path));
        }
        Ok(Outputs { total_bytes: manifest.total_bytes(), manifest, ..outputs })
    }

    /// The modification times of the files in the directory of an ended job, without those that are as it got them at
    /// `path`. Call it before anything is stored, because a large file then becomes a blob, and gets another time.
    ///
    /// # Errors
    /// [`PackError`]. A later call can succeed.
    pub fn written_times(&self, dir: &JobDirectory, path: &Path) -> Result<WrittenTimes, PackError> {
        let given = self.given_stamps(path).unwrap_or_default();
        let mut written = WrittenTimes::default();
        for entry in walk_job(dir, &self.touched_paths(path), true, &mut BTreeMap::new(), skip_lasting)? {
            if let WalkedKind::File { stamp, .. } = entry.kind
                && given.stamp(&entry.path) != Some(&stamp)
            {
                written.has_large_files |= stamp.size > WHOLE_MAX;
                written.times.insert(entry.path, stamp.mtime_ns);
            }
        }
        Ok(written)
    }

    /// Returns the positions of the files that can never be read.
    fn store_files(
        &self,
        how: Collecting<'_>,
        scan: &mut DirScan,
        cache: &StatCache,
        on_stored: OnStored<'_>,
    ) -> Result<BTreeSet<usize>, BlobError> {
        let need = scan.recall(cache, |id, size| self.has_intact(id) == Some(size));
        if !how.has_ended {
            // Copying only some of the files would fill the disk for nothing.
            drop(self.inner.space.reserve(self.dir(), need)?);
        }
        let is_small = how.has_ended && need <= proto::model::blob::SMALL_RESULT_BYTES;
        let blobs = if is_small { &self.for_small_results() } else { self };
        // The error says whether it is lasting.
        let store = |entry: &WalkedEntry| {
            let path = os_path(&entry.path);
            let unlock = |error| {
                if how.has_ended && how.dir.allow_reading(&path).is_ok() { how.dir.read(&path) } else { Err(error) }
            };
            let file =
                how.dir.read(&path).or_else(unlock).map_err(|error| (is_lasting(&error), at("read", &path)(error)))?;
            let (id, stamp) = blobs.store_opened(file, &path, how.has_ended).map_err(|error| (false, error))?;
            on_stored(id, stamp.size);
            Ok((stamp, id))
        };
        let mut unreadable = BTreeSet::new();
        let skip = |index, failure: (bool, BlobError)| failure.0.then(|| unreadable.extend([index])).ok_or(failure);
        let is_being_written = |entry: &WalkedEntry| !how.has_ended && has_writer(how.dir.read(&os_path(&entry.path)));
        scan.read(is_being_written, store, skip, |_| ()).map_err(|(_, error)| error)?;
        Ok(unreadable)
    }
}

/// The permissions of the files and directories of an ended job, except 644 and 755. Call it before anything is stored,
/// because a large file then becomes a blob, and gets the permissions of the store.
///
/// # Errors
/// [`PackError`]. A later call can succeed.
pub fn modes_of_job(dir: &JobDirectory, touched: &TouchedPaths) -> Result<BTreeMap<String, u32>, PackError> {
    let mut modes = BTreeMap::new();
    walk_job(dir, touched, true, &mut modes, skip_lasting)?;
    Ok(modes)
}

fn skip_lasting(odd: PackError) -> Result<(), PackError> {
    match odd {
        PackError::Unreadable { ref source, .. } if !is_lasting(source) => Err(odd),
        odd => skip_reason(odd).map(drop),
    }
}

/// Whether the file is gone, or belongs to somebody else. Waiting would not help then.
fn is_lasting(error: &std::io::Error) -> bool {
    use ErrorKind::{InvalidInput, NotADirectory, NotFound, PermissionDenied};
    let is_link = error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error());
    is_link || matches!(error.kind(), NotFound | NotADirectory | PermissionDenied | InvalidInput)
}

/// Unpacking saves its cache under the canonical path. The directory itself may have been moved since then.
fn canonical(path: &Path) -> PathBuf {
    let parent = path.parent().and_then(|parent| fs::canonicalize(parent).ok());
    parent.zip(path.file_name()).map_or_else(|| path.to_owned(), |(parent, name)| parent.join(name))
}

impl Outputs {
    pub(super) fn skip(&mut self, path: String, size: u64, reason: SkipReason) {
        if self.skipped.len() < SKIPPED_MAX {
            self.skipped.push(Skipped { path, size, reason });
        } else {
            self.skipped_more += 1;
        }
    }
}

/// Returns the entries of `original` that no longer exist. Entries that were only not visited, for example in
/// unreadable directories or caches, still exist.
fn removed(made: &JobDirectory, found: &[WalkedEntry], original: Vec<&ManifestFile>) -> Vec<String> {
    // Both lists are sorted.
    let mut found = found.iter().map(|entry| entry.path.as_str()).peekable();
    let mut is_found = |path: &str| {
        while found.next_if(|&other| other < path).is_some() {}
        found.peek().is_some_and(|&other| other == path)
    };
    let gone = original.into_iter().filter(|was| !is_found(&was.path) && is_gone(made, &was.path, &was.kind));
    gone.filter(|was| ![PRIVATE_FILE, TIMES_FILE].contains(&&*was.path)).map(|was| was.path.clone()).collect()
}

/// Whether an entry no longer exists. If a link replaced its directory, the entry counts as removed, because the file
/// behind the link is another one.
fn is_gone(made: &JobDirectory, path: &str, was: &FileKind) -> bool {
    match made.metadata(&os_path(path)) {
        Ok(metadata) => metadata.is_dir() && !matches!(was, FileKind::EmptyDirectory),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// Whether an entry is as it was unpacked, as far as this can be decided without reading it.
fn is_unchanged(entry: &WalkedEntry, original: &Manifest, cache: &StatCache) -> bool {
    match (&entry.kind, original.get(&entry.path).map(|was| &was.kind)) {
        (WalkedKind::EmptyDirectory, Some(FileKind::EmptyDirectory)) => true,
        (WalkedKind::Link(now), Some(FileKind::Link(then))) => now == then,
        (WalkedKind::File { stamp, mode }, Some(FileKind::File { content, executable, .. })) => {
            (mode & 0o100 != 0) == *executable && cache.get(&entry.path, stamp) == Some(*content)
        }
        _ => false,
    }
}

/// Whether the job has written a file of its bundle. It is then an output, also if its content is the same.
fn is_written(entry: &WalkedEntry, file: &ManifestFile, cache: &StatCache, submitted: &FileTimes) -> bool {
    let WalkedKind::File { stamp, .. } = &entry.kind else { return false };
    match cache.stamp(&entry.path) {
        Some(unpacked) => !unpacked.has_same_bytes(stamp),
        None => !has_unpacked_time(stamp, submitted.get(&file.path, &file.kind)),
    }
}

/// Returns the path of a file that cannot be collected, and the reason. Errors that affect the whole directory are
/// returned as errors.
pub(super) fn skip_reason(odd: PackError) -> Result<(PathBuf, SkipReason), PackError> {
    match odd {
        PackError::Special { path, .. } => Ok((path, SkipReason::CannotTravel)),
        PackError::Unreadable { path, .. } => Ok((path, SkipReason::Unreadable)),
        other => Err(other),
    }
}

//! [`BlobStore::collect_outputs`] stores all files that a job created or changed in its directory. The result is a
//! manifest, which also lists the files that the job removed.
//!
//! A file is not read again if its stat (size, mtime, ctime, inode) is the same as immediately after unpacking (see
//! `stat_cache.rs`). This is safe, because unpacking sets the modification times to the past. Any later write changes
//! the mtime. A program that restores the mtime still changes the ctime. Without recorded stats, the files are hashed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read as _};
use std::path::Path;

use proto::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile, codec};

use super::error::{BlobError, PackError};
use super::pack::{FILES_MAX, encoded_len_max, skeleton};
use super::stat_cache::StatCache;
use super::store::BlobStore;
use super::tree::WHOLE_MAX;
use super::walk::{WalkedEntry, WalkedKind, walk_job};
use job_files::JobDirectory;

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
    /// The part of these bytes that was not in the store before.
    pub new_bytes: u64,
    /// Files that were not collected, by path. At most 1,000 entries.
    pub skipped: Vec<Skipped>,
    /// Number of further files that were not collected.
    pub skipped_more: u64,
}

/// A file that was not collected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    /// The path in the job's directory. If it is not UTF-8, the full path with replaced characters.
    pub path: String,
    /// Length in bytes. 0 if it is not a regular file.
    pub size: u64,
    pub reason: SkipReason,
}

/// Reasons why a file was not collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SkipReason {
    /// The limit for the job's outputs was reached.
    #[error("exceeds the output limit")]
    Limit,
    /// A manifest cannot contain this name or type of file.
    #[error("its name or type is not supported")]
    CannotTravel,
    /// A symbolic link to a target outside the directory.
    #[error("a link out of the job's directory")]
    LinkLeaves,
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

impl BlobStore {
    /// Stores the files that the job in `dir` created or changed since `original` was unpacked there. If `original` is
    /// `None`, all files are new.
    ///
    /// Files are collected in the order of their paths, up to a total of `limit_bytes`. A file that exceeds the limit
    /// is skipped, but smaller files after it are still collected. Caches that match the default patterns are excluded.
    /// `.fnodeignore` has no effect, because it selects the files to submit, and not the results.
    ///
    /// # Errors
    /// [`PackError::NotFound`] or [`PackError::Unreadable`] for `dir` itself, and [`PackError::Store`] if the disk is
    /// full. The outputs stay in `dir` in this case.
    pub fn collect_outputs(
        &self,
        dir: &Path,
        original: Option<&Manifest>,
        limit_bytes: u64,
    ) -> Result<Outputs, PackError> {
        self.collect_outputs_except(dir, original, limit_bytes, &[])
    }

    /// Like [`Self::collect_outputs`], but the files with the paths in `ignored` are neither stored nor listed.
    ///
    /// # Errors
    /// The same as for [`Self::collect_outputs`].
    pub fn collect_outputs_except(
        &self,
        dir: &Path,
        original: Option<&Manifest>,
        limit_bytes: u64,
        ignored: &[&str],
    ) -> Result<Outputs, PackError> {
        let made = JobDirectory::open(dir).map_err(|source| match source.kind() {
            ErrorKind::NotFound => PackError::NotFound(dir.to_owned()),
            _ => PackError::Unreadable { path: dir.to_owned(), source },
        })?;
        let mut outputs = Outputs::default();
        let found = walk_job(&made, |odd| {
            let (path, reason) = skip_reason(odd)?;
            outputs.skip(path.to_string_lossy().into_owned(), 0, reason);
            Ok(())
        })?;
        let original: BTreeMap<&str, &FileKind> =
            original.iter().flat_map(|manifest| &manifest.files).map(|file| (file.path.as_str(), &file.kind)).collect();
        // Unpacking saves the cache under the canonical path. If the job replaced a directory in the path, the cache is
        // missing or does not match any file.
        let real = || fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
        let cache = if original.is_empty() { StatCache::default() } else { StatCache::load(self, &real()) };
        outputs.manifest.removed = removed(&made, &found, &original);
        let mut encoded_len = encoded_len_max(&outputs.manifest);
        for entry in found.iter().filter(|entry| !ignored.contains(&entry.path.as_str())) {
            if is_unchanged(&made, entry, original.get(entry.path.as_str()).copied(), &cache) {
                continue;
            }
            let mut one = skeleton(std::slice::from_ref(entry));
            encoded_len += encoded_len_max(&one);
            if let Err(reason) = outputs.admits(&mut one, encoded_len) {
                outputs.skip(entry.path.clone(), entry.size(), reason);
                continue;
            }
            let Some(file) = one.files.pop() else { continue };
            self.collect(&made, file, original.get(entry.path.as_str()).copied(), limit_bytes, &mut outputs)?;
        }
        outputs.drop_clashes();
        outputs.total_bytes = outputs.manifest.total_bytes();
        Ok(outputs)
    }

    /// Stores one entry, unless it exceeds the limit or has not changed.
    fn collect(
        &self,
        made: &JobDirectory,
        mut file: ManifestFile,
        was: Option<&FileKind>,
        limit_bytes: u64,
        outputs: &mut Outputs,
    ) -> Result<(), BlobError> {
        if let FileKind::File { content, size, .. } = &mut file.kind {
            if outputs.total_bytes.saturating_add(*size) > limit_bytes {
                outputs.skip(file.path, *size, SkipReason::Limit);
                return Ok(());
            }
            let path = Path::new(&file.path);
            match self.ingest_opened(path, || made.read(path)) {
                Ok(stored) => {
                    (*content, *size) = (stored.id, stored.stamp.size);
                    outputs.new_bytes += if stored.is_new { *size } else { 0 };
                }
                Err(error) if error.is_disk_full() => return Err(error),
                Err(error) => {
                    let changing = matches!(error, BlobError::Changing(_));
                    let reason = if changing { SkipReason::Changing } else { SkipReason::Unreadable };
                    outputs.skip(file.path, *size, reason);
                    return Ok(());
                }
            }
            if was == Some(&file.kind) {
                return Ok(());
            }
        }
        outputs.total_bytes += size_of(&file);
        outputs.manifest.files.push(file);
        Ok(())
    }
}

impl Outputs {
    pub(super) fn skip(&mut self, path: String, size: u64, reason: SkipReason) {
        if self.skipped.len() < SKIPPED_MAX {
            self.skipped.push(Skipped { path, size, reason });
        } else {
            self.skipped_more += 1;
        }
    }

    /// Whether another entry can be added. Checks its name, and whether the manifest has space. `one` contains only
    /// this entry.
    pub(super) fn admits(&self, one: &mut Manifest, encoded_len: usize) -> Result<(), SkipReason> {
        use proto::blob::ManifestError;
        match one.check() {
            Ok(()) => {}
            Err(ManifestError::Link { .. }) => return Err(SkipReason::LinkLeaves),
            Err(_) => return Err(SkipReason::CannotTravel),
        }
        let full = self.manifest.files.len() >= FILES_MAX || encoded_len > codec::BODY_MAX;
        if full { Err(SkipReason::Limit) } else { Ok(()) }
    }

    /// Removes entries whose names differ only in upper and lower case, because not all systems can unpack them. The
    /// first one is kept.
    pub(super) fn drop_clashes(&mut self) {
        if self.manifest.check().is_ok() {
            return;
        }
        let mut kept = BTreeMap::new();
        let files = std::mem::take(&mut self.manifest.files);
        for file in files {
            let lower = file.path.to_lowercase();
            let parents = file.path.match_indices('/').map(|(at, _)| &file.path[..at]);
            let clashes = |path: &str| kept.get(&path.to_lowercase()).is_some_and(|seen: &String| seen != path);
            if kept.contains_key(&lower) || parents.clone().any(clashes) {
                self.skip(file.path.clone(), size_of(&file), SkipReason::CannotTravel);
                continue;
            }
            let spelled: Vec<String> = parents.map(str::to_owned).collect();
            kept.extend(spelled.into_iter().map(|path| (path.to_lowercase(), path)));
            kept.insert(lower, file.path.clone());
            self.manifest.files.push(file);
        }
    }
}

pub(super) fn size_of(file: &ManifestFile) -> u64 {
    match file.kind {
        FileKind::File { size, .. } => size,
        FileKind::Link(_) | FileKind::EmptyDirectory => 0,
    }
}

/// Returns the entries of `original` that no longer exist. Entries that were only not visited, for example in
/// unreadable directories or caches, still exist.
fn removed(made: &JobDirectory, found: &[WalkedEntry], original: &BTreeMap<&str, &FileKind>) -> Vec<String> {
    let is_found = |path: &str| found.binary_search_by(|entry| entry.path.as_str().cmp(path)).is_ok();
    let gone = original.iter().filter(|&(path, was)| !is_found(path) && is_gone(made, path, was));
    gone.map(|(path, _)| (*path).to_owned()).collect()
}

/// Whether an entry no longer exists. If a link replaced its directory, the entry counts as removed, because the file
/// behind the link is another one.
fn is_gone(made: &JobDirectory, path: &str, was: &FileKind) -> bool {
    match made.metadata(Path::new(path)) {
        Ok(metadata) => metadata.is_dir() && !matches!(was, FileKind::EmptyDirectory),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// Whether an entry is unchanged, as far as this can be decided without storing it.
fn is_unchanged(made: &JobDirectory, entry: &WalkedEntry, was: Option<&FileKind>, cache: &StatCache) -> bool {
    let hashes_to = |content: ContentId| {
        // The file is read in place, because storing it would copy it first.
        let mut bytes = Vec::new();
        let read = made.read(Path::new(&entry.path)).and_then(|file| file.take(WHOLE_MAX + 1).read_to_end(&mut bytes));
        read.is_ok() && ContentId::of(&bytes) == content
    };
    match (&entry.kind, was) {
        (WalkedKind::EmptyDirectory, Some(FileKind::EmptyDirectory)) => true,
        (WalkedKind::Link(now), Some(FileKind::Link(then))) => now == then,
        (WalkedKind::File { stamp, executable: now }, Some(FileKind::File { content, size, executable: then })) => {
            now == then
                && stamp.size == *size
                && match cache.get(&entry.path, stamp) {
                    Some(known) => known == *content,
                    None => *size <= WHOLE_MAX && hashes_to(*content),
                }
        }
        _ => false,
    }
}

/// Returns the path of a file that cannot be collected, and the reason. Errors that affect the whole directory are
/// returned as errors.
pub(super) fn skip_reason(odd: PackError) -> Result<(std::path::PathBuf, SkipReason), PackError> {
    match odd {
        PackError::NotUtf8(path) | PackError::Special { path, .. } => Ok((path, SkipReason::CannotTravel)),
        PackError::Unreadable { path, .. } => Ok((path, SkipReason::Unreadable)),
        other => Err(other),
    }
}

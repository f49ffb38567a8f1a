//! [`BlobStore::pack`] stores a directory as a bundle. Everything that other nodes could not unpack is rejected before
//! the first file is read. Unchanged files are not read at all.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use proto::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile, codec};
use rustix::fs::OFlags;

use super::error::{BlobError, PackError, at};
use super::links::{OutsideLinks, list};
use super::stat_cache::{Stamp, StatCache, now_ns};
use super::store::{BlobStore, in_parallel};
use super::tree::{self, WHOLE_MAX};
use super::walk::{WalkedEntry, WalkedKind};
use super::writeback::WriteBehind;

/// Maximum number of entries in a bundle. The messages in `proto` are designed for it.
pub(super) const FILES_MAX: usize = 100_000;
/// Upper bound for the size of a manifest entry without its path, in bytes: hash, size, lengths and tags.
const ENTRY_BYTES: usize = 64;
/// Maximum number of attempts to read a file. If it changes during each of them, it is being written to.
pub(super) const READS_MAX: usize = 3;
/// Minimum number of files per thread. Below this, another thread is not worth its start.
pub(super) const FILES_PER_THREAD: usize = 16;

/// A directory that was stored as a bundle.
#[derive(Debug)]
pub struct Packed {
    pub manifest: Manifest,
    /// The id of the bundle. It is the hash of the encoded manifest, which is stored as a blob.
    pub id: ContentId,
    /// Length of the encoded manifest in bytes.
    pub manifest_bytes: u64,
    /// Total size of all files in bytes.
    pub total_bytes: u64,
    /// The part of these bytes that was not in the store before.
    pub new_bytes: u64,
}

/// The progress of packing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackProgress {
    /// Number of files that are stored or unchanged.
    pub files_done: usize,
    /// Number of files in the directory.
    pub files_total: usize,
    /// Size of the files in `files_done`, in bytes.
    pub bytes_done: u64,
    /// Size of all files in bytes.
    pub bytes_total: u64,
}

/// A file of the user that was stored as a blob.
pub(super) struct Ingested {
    pub(super) id: ContentId,
    pub(super) stamp: Stamp,
    pub(super) is_new: bool,
}

impl BlobStore {
    /// Stores a copy of a file. Shares its disk blocks if the file system supports this. The file itself is not
    /// changed. Returns its id and its length in bytes.
    ///
    /// # Errors
    /// [`BlobError::Io`] if it is not a readable regular file, [`BlobError::Changing`], or [`BlobError::DiskFull`].
    pub fn put_file(&self, path: &Path) -> Result<(ContentId, u64), BlobError> {
        self.ingest(path).map(|file| (file.id, file.stamp.size))
    }

    /// Like [`Self::put_file`], for a file that a job can replace at any time.
    ///
    /// # Errors
    /// The same as for [`Self::put_file`].
    pub fn put_file_of_job(&self, path: &Path) -> Result<(ContentId, u64), BlobError> {
        let open = || job_files::open(path, OFlags::RDONLY, 0);
        self.ingest_opened(path, open).map(|file| (file.id, file.stamp.size))
    }

    /// Stores the directory `dir` as a bundle. Excludes the files that match `.fnodeignore` (in gitignore syntax) or
    /// the default patterns. The bundle is complete in the store, but not durable until [`BlobStore::sync`] is called.
    ///
    /// # Errors
    /// [`PackError`], whose message has one line. Blobs that were already stored stay until a sweep removes them.
    pub fn pack(&self, dir: &Path, mut progress: impl FnMut(PackProgress)) -> Result<Packed, PackError> {
        let dir = existing_directory(dir)?;
        let taken_ns = now_ns();
        let found = list(&dir, OutsideLinks::Kept)?;
        if found.is_empty() {
            return Err(PackError::Empty(dir));
        }
        let mut manifest = skeleton(&found);
        check_names(&dir, &manifest)?;
        let cache = StatCache::load(self, &dir);
        let mut fresh = StatCache::default();
        let mut to_read = Vec::new();
        let mut so_far = PackProgress { files_total: found.len(), ..PackProgress::default() };
        for (index, entry) in found.iter().enumerate() {
            let WalkedKind::File { stamp, .. } = &entry.kind else {
                so_far.files_done += 1;
                continue;
            };
            so_far.bytes_total += stamp.size;
            match cache.get(&entry.path, stamp).filter(|&id| self.renew(id, stamp.size)) {
                Some(id) => {
                    fresh.note(&entry.path, *stamp, id, taken_ns);
                    set_content(&mut manifest.files[index], id, stamp.size);
                    so_far.files_done += 1;
                    so_far.bytes_done += stamp.size;
                }
                None => to_read.push(index),
            }
        }
        progress(so_far);
        let new_bytes = self.read_in(&dir, &found, &to_read, &mut manifest, |index, file| {
            fresh.note(&found[index].path, file.stamp, file.id, taken_ns);
            so_far.files_done += 1;
            so_far.bytes_done += file.stamp.size;
            progress(so_far);
        })?;
        if !to_read.is_empty() {
            fresh.save(self, &dir)?;
        }
        let encoded = codec::encode(&manifest);
        let id = self.put_bytes(&encoded)?;
        let total_bytes = manifest.total_bytes();
        Ok(Packed { manifest, id, manifest_bytes: encoded.len() as u64, total_bytes, new_bytes })
    }

    /// Stores the files that are not in the cache. Returns how many of their bytes are new.
    fn read_in(
        &self,
        dir: &Path,
        found: &[WalkedEntry],
        to_read: &[usize],
        manifest: &mut Manifest,
        mut done: impl FnMut(usize, &Ingested),
    ) -> Result<u64, PackError> {
        let need: u64 = to_read.iter().map(|&index| found[index].size()).sum();
        // The space for all files is checked first, so that a directory that is too large is rejected before the first
        // copy. Each file then reserves its own bytes.
        drop(self.inner.space.reserve(self.dir(), need)?);
        let mut new_bytes = 0;
        let ingest = |&index: &usize| (index, self.ingest(&found[index].file(dir)));
        in_parallel(to_read, FILES_PER_THREAD, ingest, |_, (index, result)| {
            let file = result.map_err(|error| unreadable(error, &found[index].file(dir)))?;
            new_bytes += if file.is_new { file.stamp.size } else { 0 };
            set_content(&mut manifest.files[index], file.id, file.stamp.size);
            done(index, &file);
            Ok::<_, PackError>(())
        })?;
        Ok(new_bytes)
    }

    /// Stores a file of another user, which may change meanwhile.
    pub(super) fn ingest(&self, path: &Path) -> Result<Ingested, BlobError> {
        // If the file was replaced by a link or a pipe since the directory was listed, the link is not followed, and
        // opening the pipe does not block.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        self.ingest_opened(path, || OpenOptions::new().read(true).custom_flags(flags).open(path))
    }

    /// Like [`Self::ingest`], for a file that `open` returns. `path` is used in error messages.
    pub(super) fn ingest_opened(
        &self,
        path: &Path,
        open: impl Fn() -> io::Result<File>,
    ) -> Result<Ingested, BlobError> {
        for _ in 0..READS_MAX {
            let mut file = open().map_err(at("read", path))?;
            let meta = file.metadata().map_err(at("read", path))?;
            if !meta.is_file() {
                return Err(at("read", path)(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")));
            }
            let stamp = Stamp::of(&meta);
            let stored = self.take_in(&mut file, stamp.size, path)?;
            let after = Stamp::of(&file.metadata().map_err(at("read", path))?);
            if let Some((id, is_new)) = stored.filter(|_| after == stamp) {
                return Ok(Ingested { id, stamp, is_new });
            }
        }
        Err(BlobError::Changing(path.to_owned()))
    }

    /// Stores `size` bytes of `file`. Returns `None` if the file has another length.
    fn take_in(&self, file: &mut File, size: u64, path: &Path) -> Result<Option<(ContentId, bool)>, BlobError> {
        if size > WHOLE_MAX {
            return self.take_in_large(file, size, path);
        }
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
        Read::by_ref(file).take(size + 1).read_to_end(&mut bytes).map_err(at("read", path))?;
        if bytes.len() as u64 != size {
            return Ok(None);
        }
        let id = ContentId::of(&bytes);
        Ok(Some((id, self.put_hashed(id, &bytes)?)))
    }

    /// Copies the file while calculating its hash. If the file system can share the disk blocks, only calculates the
    /// hash. Both need one pass, which also creates the hash tree.
    pub(super) fn take_in_large(
        &self,
        file: &mut File,
        size: u64,
        path: &Path,
    ) -> Result<Option<(ContentId, bool)>, BlobError> {
        let temp = self.temp_file()?;
        let outboard = self.temp_file()?;
        let mut writer = BufWriter::with_capacity(1 << 16, &outboard.file);
        let hashed = if rustix::fs::ioctl_ficlone(&temp.file, &*file).is_ok() {
            tree::hash_tree(&temp.file, size, &mut writer)
        } else {
            let reservation = self.inner.space.reserve(self.dir(), size)?;
            let copying = WriteBehind::new(Copying { from: file, to: &temp.file }, &temp.file);
            let hashed = tree::hash_tree(copying, size, &mut writer);
            drop(reservation);
            hashed
        };
        let id = match hashed.and_then(|id| writer.flush().map(|()| id)) {
            Ok(id) => id,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(self.full(at("store", path)(error), size)),
        };
        drop(writer);
        // If the file has grown, only the first `size` bytes were hashed. The caller detects the change.
        temp.file.set_len(size).map_err(at("store", path))?;
        if self.renew(id, size) {
            return Ok(Some((id, false)));
        }
        let outboard_path = self.outboard_path(id);
        fs::rename(&outboard.path, &outboard_path).map_err(at("name", &outboard_path))?;
        self.commit(&temp.path, id)?;
        Ok(Some((id, true)))
    }
}

/// Adds a buffer for larger reads. It still fits in the cache of one core.
pub(super) fn ahead<R: Read>(inner: R) -> BufReader<R> {
    BufReader::with_capacity(128 << 10, inner)
}

/// A reader that writes everything it reads from `from` to `to`.
pub(super) struct Copying<'a> {
    pub(super) from: &'a mut File,
    pub(super) to: &'a File,
}

impl Read for Copying<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.to.write_all(&buffer[..count])?;
        Ok(count)
    }
}

impl WalkedEntry {
    pub(super) fn size(&self) -> u64 {
        match &self.kind {
            WalkedKind::File { stamp, .. } => stamp.size,
            WalkedKind::Link(_) | WalkedKind::EmptyDirectory => 0,
        }
    }
}

/// Returns the canonical path of the directory, so that its cache is found for every spelling of the path.
pub(super) fn existing_directory(dir: &Path) -> Result<std::path::PathBuf, PackError> {
    let meta = fs::metadata(dir).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => PackError::NotFound(dir.to_owned()),
        _ => PackError::Unreadable { path: dir.to_owned(), source },
    })?;
    if !meta.is_dir() {
        return Err(PackError::NotADirectory(dir.to_owned()));
    }
    fs::canonicalize(dir).map_err(|source| PackError::Unreadable { path: dir.to_owned(), source })
}

/// Creates the manifest without the hashes of the files.
pub(super) fn skeleton(found: &[WalkedEntry]) -> Manifest {
    let files = found.iter().map(|entry| ManifestFile {
        path: entry.path.clone(),
        kind: match &entry.kind {
            WalkedKind::File { stamp, executable } => {
                FileKind::File { content: ContentId([0; 32]), size: stamp.size, executable: *executable }
            }
            WalkedKind::Link(target) => FileKind::Link(target.clone()),
            WalkedKind::EmptyDirectory => FileKind::EmptyDirectory,
        },
    });
    Manifest { files: files.collect(), ..Manifest::default() }
}

pub(super) fn set_content(file: &mut ManifestFile, id: ContentId, length: u64) {
    if let FileKind::File { content, size, .. } = &mut file.kind {
        *content = id;
        *size = length;
    }
}

/// Rejects a manifest that no node would unpack, before any file is read.
pub(super) fn check_names(dir: &Path, manifest: &Manifest) -> Result<(), PackError> {
    if manifest.files.len() > FILES_MAX || encoded_len_max(manifest) > codec::BODY_MAX {
        return Err(PackError::TooManyFiles { path: dir.to_owned(), max: FILES_MAX });
    }
    Ok(())
}

/// An upper bound for the length of the encoded manifest in bytes.
pub(super) fn encoded_len_max(manifest: &Manifest) -> usize {
    let texts = manifest.files.iter().map(|file| match &file.kind {
        FileKind::Link(target) => file.path.len() + target.len(),
        _ => file.path.len(),
    });
    texts.chain(manifest.removed.iter().map(String::len)).map(|len| len + ENTRY_BYTES).sum()
}

/// If the error concerns the user's own file, converts it to [`PackError::Unreadable`].
pub(super) fn unreadable(error: BlobError, file: &Path) -> PackError {
    match error {
        BlobError::Io { path, source, .. } if path == file => PackError::Unreadable { path, source },
        other => PackError::Store(other),
    }
}

//! Stores files that may change meanwhile, and builds the manifests of listed files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use proto::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile, codec};
use rustix::fs::OFlags;

use super::error::{BlobError, PackError, at};
use super::stat_cache::Stamp;
use super::store::BlobStore;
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

/// The progress of packing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackProgress {
    /// Number of files that were read.
    pub files_done: usize,
    /// Number of files that must be read.
    pub files_total: usize,
    /// Size of the files in `files_done`, in bytes.
    pub bytes_done: u64,
    /// Size of these files in bytes.
    pub bytes_total: u64,
}

impl BlobStore {
    /// Stores a copy of a file. Shares its disk blocks if the file system supports this. The file itself is not
    /// changed. Returns its id and its length in bytes.
    ///
    /// # Errors
    /// [`BlobError::Io`] if it is not a readable regular file, [`BlobError::Changing`], or [`BlobError::DiskFull`].
    pub fn put_file(&self, path: &Path) -> Result<(ContentId, u64), BlobError> {
        self.ingest(path).map(|(stamp, id)| (id, stamp.size))
    }

    /// Like [`Self::put_file`], for a file that a job can replace at any time.
    ///
    /// # Errors
    /// The same as for [`Self::put_file`].
    pub fn put_file_of_job(&self, path: &Path) -> Result<(ContentId, u64), BlobError> {
        let open = || job_files::open(path, OFlags::RDONLY, 0);
        self.ingest_opened(path, open).map(|(stamp, id)| (id, stamp.size))
    }

    /// Stores a file of another user, which may change meanwhile.
    pub(super) fn ingest(&self, path: &Path) -> Result<(Stamp, ContentId), BlobError> {
        self.ingest_opened(path, || open_listed(path))
    }

    /// Like [`Self::ingest`], for a file that `open` returns. `path` is used in error messages.
    pub(super) fn ingest_opened(
        &self,
        path: &Path,
        open: impl Fn() -> io::Result<File>,
    ) -> Result<(Stamp, ContentId), BlobError> {
        read_unchanged(path, open, |file, size| self.take_in(file, size, path))
    }

    /// Stores `size` bytes of `file`. Returns `None` if the file has another length.
    fn take_in(&self, file: &mut File, size: u64, path: &Path) -> Result<Option<ContentId>, BlobError> {
        if size > WHOLE_MAX {
            return self.take_in_large(file, size, path);
        }
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
        Read::by_ref(file).take(size + 1).read_to_end(&mut bytes).map_err(at("read", path))?;
        if bytes.len() as u64 != size {
            return Ok(None);
        }
        self.put_bytes(&bytes).map(Some)
    }

    /// Copies the file while calculating its hash. If the file system can share the disk blocks, only calculates the
    /// hash. Both need one pass, which also creates the hash tree.
    pub(super) fn take_in_large(
        &self,
        file: &mut File,
        size: u64,
        path: &Path,
    ) -> Result<Option<ContentId>, BlobError> {
        let temp = self.temp_file()?;
        let outboard = self.temp_file()?;
        let mut writer = BufWriter::with_capacity(1 << 16, &outboard.file);
        let hashed = if rustix::fs::ioctl_ficlone(&temp.file, &*file).is_ok() {
            self.announce(file, size, path);
            tree::hash_tree(&temp.file, size, &mut writer)
        } else {
            let reservation = self.inner.space.reserve(self.dir(), size)?;
            self.announce(file, size, path);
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
        self.commit_large(&temp.path, &outboard.path, id, size).map(|()| Some(id))
    }

    /// Gives a file and its hash tree their names in the store, unless the store has this blob already.
    pub(super) fn commit_large(&self, file: &Path, tree: &Path, id: ContentId, size: u64) -> Result<(), BlobError> {
        if !self.renew(id, size) {
            let outboard = self.outboard_path(id);
            fs::rename(tree, &outboard).map_err(at("name", &outboard))?;
            self.commit(file, id)?;
        }
        Ok(())
    }
}

/// If the file was replaced by a link or a pipe since the directory was listed, the link is not followed, and opening
/// the pipe does not block.
pub(super) fn open_listed(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed()).open(path)
}

/// Repeats `read` until the file has not changed meanwhile. `read` returns `None` if the file has another length.
pub(super) fn read_unchanged(
    path: &Path,
    open: impl Fn() -> io::Result<File>,
    read: impl Fn(&mut File, u64) -> Result<Option<ContentId>, BlobError>,
) -> Result<(Stamp, ContentId), BlobError> {
    for _ in 0..READS_MAX {
        let mut file = open().map_err(at("read", path))?;
        let meta = file.metadata().map_err(at("read", path))?;
        if !meta.is_file() {
            return Err(at("read", path)(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")));
        }
        let stamp = Stamp::of(&meta);
        let id = read(&mut file, stamp.size)?;
        let after = Stamp::of(&file.metadata().map_err(at("read", path))?);
        if let Some(id) = id.filter(|_| after == stamp) {
            return Ok((stamp, id));
        }
    }
    Err(BlobError::Changing(path.to_owned()))
}

/// Adds a buffer for larger reads. It still fits in the cache of one core.
pub(super) fn ahead<R: Read>(inner: R) -> BufReader<R> {
    BufReader::with_capacity(128 << 10, inner)
}

/// A reader that writes everything it reads from `from` to `to`.
pub(super) struct Copying<'a, R> {
    pub(super) from: R,
    pub(super) to: &'a File,
}

impl<R: Read> Read for Copying<'_, R> {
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

//! Stores files that may change meanwhile.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use proto::ContentId;
use rustix::fs::OFlags;

use crate::error::{BlobError, at};
use crate::store::BlobFiles;
use crate::store::export::write_sparse_at;
use crate::store::tree::{self, WHOLE_MAX};
use crate::store::writeback::WriteBehind;
use crate::threads::{in_parallel, lock};
use job_files::Stamp;

/// Minimum number of uploaded blobs for each thread that creates their files.
const FILES_PER_THREAD: usize = 32;
/// Maximum number of attempts to read a file. If it changes during each of them, it is being written to.
pub(crate) const READS_MAX: usize = 3;

impl BlobFiles {
    /// Like [`Self::put_bytes`] for each of `contents`, in several threads.
    ///
    /// # Errors
    /// The same as for [`Self::put_bytes`]. Some of the blobs may be stored in this case.
    pub fn put_all(&self, contents: &[&[u8]]) -> Result<Vec<ContentId>, BlobError> {
        let blobs: Vec<_> = contents.iter().map(|&bytes| (ContentId::of(bytes), bytes)).collect();
        // Clients upload what was missing, so the disk is not asked again. A twin outside the packs does no harm.
        let is_new = |&(id, bytes): &(ContentId, &[u8])| {
            self.goes_into_pack(bytes) && self.inner.packs.size(id).is_none() && !lock(&self.inner.marked).contains(&id)
        };
        let (new, others): (Vec<_>, Vec<_>) = blobs.iter().copied().partition(is_new);
        self.put_absent(new.into_iter().inspect(|&(id, _)| self.inner.newest.note(id)))?;
        in_parallel(&others, FILES_PER_THREAD, |&blob| self.put_hashed(&[blob]), |_, stored| stored)?;
        Ok(blobs.into_iter().map(|(id, _)| id).collect())
    }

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
    pub(crate) fn ingest(&self, path: &Path) -> Result<(Stamp, ContentId), BlobError> {
        self.ingest_opened(path, || open_listed(path))
    }

    /// Like [`Self::ingest`], for a file that `open` returns. `path` is used in error messages.
    pub(crate) fn ingest_opened(
        &self,
        path: &Path,
        open: impl Fn() -> io::Result<File>,
    ) -> Result<(Stamp, ContentId), BlobError> {
        read_unchanged(path, open, |file, size| self.take_in((file, size), path, |bytes| self.put_bytes(&bytes)))
    }

    /// Stores `size` bytes of `file`, with `put` unless it is large. Returns `None` if the file has another length.
    pub(super) fn take_in(
        &self,
        (file, size): (&mut File, u64),
        path: &Path,
        put: impl Fn(Vec<u8>) -> Result<ContentId, BlobError>,
    ) -> Result<Option<ContentId>, BlobError> {
        if size > WHOLE_MAX {
            return self.take_in_large(file, size, path);
        }
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
        Read::by_ref(file).take(size + 1).read_to_end(&mut bytes).map_err(at("read", path))?;
        if bytes.len() as u64 != size {
            return Ok(None);
        }
        put(bytes).map(Some)
    }

    /// Copies the file while calculating its hash. If the file system can share the disk blocks, only calculates the
    /// hash. Both need one pass, which also creates the hash tree.
    pub(crate) fn take_in_large(
        &self,
        file: &mut File,
        size: u64,
        path: &Path,
    ) -> Result<Option<ContentId>, BlobError> {
        let temp = self.temp_file()?;
        let outboard = self.temp_file()?;
        let mut writer = BufWriter::with_capacity(1 << 16, &outboard.file);
        let hashed = if rustix::fs::ioctl_ficlone(&temp.file, &*file).is_ok() {
            tree::hash_tree(&temp.file, size, &mut writer)
        } else {
            let reservation = self.inner.space.reserve(self.dir(), size)?;
            let copying = WriteBehind::new(Copying::new(file, &temp.file), &temp.file);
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
    pub(crate) fn commit_large(&self, file: &Path, tree: &Path, id: ContentId, size: u64) -> Result<(), BlobError> {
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
pub(crate) fn open_listed(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed()).open(path)
}

/// Repeats `read` until the file has not changed meanwhile. `read` returns `None` if the file has another length.
pub(crate) fn read_unchanged(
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
pub(crate) fn ahead<R: Read>(inner: R) -> BufReader<R> {
    BufReader::with_capacity(128 << 10, inner)
}

/// A reader that fills the empty file `to` with what it reads from `from`. Blocks of zeros become holes, so the caller
/// must set the length of `to`.
pub(crate) struct Copying<'a, R> {
    from: R,
    to: &'a File,
    len: u64,
}

impl<'a, R> Copying<'a, R> {
    pub(crate) fn new(from: R, to: &'a File) -> Self {
        Self { from, to, len: 0 }
    }
}

impl<R: Read> Read for Copying<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        write_sparse_at(self.to, &buffer[..count], self.len)?;
        self.len += count as u64;
        Ok(count)
    }
}

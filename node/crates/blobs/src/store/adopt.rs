//! Stores one open file of a job. A large file of a job that has ended becomes the blob itself, so that it needs no
//! second copy on the disk. It keeps its old name too, because it may have to be stored again after a crash.

use std::fs::{self, File, Permissions};
use std::io::{BufWriter, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use proto::ContentId;
use rustix::fs::{AtFlags, CWD, fchown, linkat};
use rustix::process::{getegid, geteuid};

use crate::error::{BlobError, at};
use crate::store::BlobFiles;
use crate::store::ingest::READS_MAX;
use crate::store::tree::{self, WHOLE_MAX};
use crate::store::verified::hash_from_start;
use job_files::Stamp;

/// Mode of an adopted blob that is not durable yet. The node reads a file in the directory of another user's job only if
/// it belongs to that user, or if everybody may read it.
const MODE_ADOPTED: u32 = 0o404;

impl BlobFiles {
    /// Stores a file that may be growing, such as a log. Returns its hash and its length in bytes.
    ///
    /// # Errors
    /// [`BlobError`].
    pub fn put_growing(&self, path: &Path) -> Result<(ContentId, u64), BlobError> {
        let file = job_files::open(path, rustix::fs::OFlags::RDONLY, 0).map_err(at("read", path))?;
        self.store_opened(file, path, false).map(|(id, stamp)| (id, stamp.size))
    }

    /// Stores as much of `file` as it has now. Returns its hash, and its stat before it was read. `path` is used in
    /// error messages.
    pub(crate) fn store_opened(
        &self,
        mut file: File,
        path: &Path,
        may_adopt: bool,
    ) -> Result<(ContentId, Stamp), BlobError> {
        for _ in 0..READS_MAX {
            let meta = file.metadata().map_err(at("read", path))?;
            let (size, mut id) = (meta.len(), None);
            if may_adopt && size > WHOLE_MAX {
                id = match meta.nlink() {
                    // The mode of a blob would hide that the file is a program.
                    1 if meta.mode() & 0o100 == 0 => self.adopt(&file, size, path)?,
                    // It may have been adopted by an earlier call.
                    _ => Some(hash_from_start(&file).map_err(at("read", path))?).filter(|&id| self.renew(id, size)),
                };
            }
            file.rewind().map_err(at("read", path))?;
            if id.is_none() && size > WHOLE_MAX {
                id = self.take_in_large(&mut file, size, path)?;
            } else if id.is_none() {
                let mut bytes = vec![0; size as usize];
                id = match file.read_exact(&mut bytes) {
                    Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => None,
                    read => Some(read.map_err(at("read", path)).and_then(|()| self.put_bytes(&bytes))?),
                };
            }
            if let Some(id) = id {
                return Ok((id, Stamp::of(&meta)));
            }
        }
        Err(BlobError::Changing(path.to_owned()))
    }

    /// `None` if the file must be copied: it is on another file system, or a process can still write to it.
    fn adopt(&self, file: &File, size: u64, path: &Path) -> Result<Option<ContentId>, BlobError> {
        let (name, outboard) = (self.temp_file()?, self.temp_file()?);
        let take = || {
            fs::remove_file(&name.path)?;
            linkat(CWD, job_files::path_of(file), CWD, &name.path, AtFlags::SYMLINK_FOLLOW)?;
            file.set_permissions(Permissions::from_mode(MODE_ADOPTED))?;
            fchown(file, Some(geteuid()), Some(getegid()))?;
            // The earlier owner may have changed the mode in between.
            file.set_permissions(Permissions::from_mode(MODE_ADOPTED))
        };
        if take().is_err() || job_files::is_open_for_writing(file) != Some(false) {
            return Ok(None);
        }
        let hashed = std::thread::scope(|scope| {
            // The disk works while the processor hashes. Linux reports a failed write only to the first sync.
            let syncing = scope.spawn(|| file.sync_data());
            let mut writer = BufWriter::with_capacity(1 << 16, &outboard.file);
            let id = tree::hash_tree(file, size, &mut writer)?;
            writer.flush().and(syncing.join().unwrap_or(Ok(()))).map(|()| id)
        });
        let id = hashed.map_err(|error| self.full(at("store", path)(error), size))?;
        self.commit_large(&name.path, &outboard.path, id, size).map(|()| Some(id))
    }
}

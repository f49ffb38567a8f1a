//! [`BlobFiles`] stores blobs as files and makes them durable. It knows neither directories nor transfers.
//! Only one process may use a store at a time. The daemon ensures this with the lock of its data directory.
//!
//! Layout: `blobs/ab/<hash>` are complete blobs, `blobs/packs/` has the small ones (`packed.rs`),
//! and `outboard/<hash>` are the hash trees of those above 1 MiB.
//! `partial/<hash>` and `<hash>.tree` are incomplete fetches. `cache/` contains stat caches, and `tmp/` contains files
//! that do not have their final name yet.
//!
//! Durability: a new blob is renamed to its name without an fsync, and has mode 0400. [`BlobFiles::sync`] makes it
//! durable and sets mode 0444. After a crash of the machine, blobs with mode 0400 may be incomplete.
//! Opening the store detects a new boot id, verifies these blobs and sets the damaged ones aside. This file does not
//! decide which blobs to keep.

pub(crate) mod adopt;
pub(crate) mod batch;
pub(crate) mod checkpoints;
pub(crate) mod damage;
pub(crate) mod durable;
pub(crate) mod erase;
pub(crate) mod export;
pub(crate) mod gc;
pub(crate) mod ingest;
mod listing;
pub(crate) mod newest;
mod opening;
pub(crate) mod packed;
pub(crate) mod packs;
pub(crate) mod reserved;
pub(crate) mod saves;
pub(crate) mod seal;
pub(crate) mod space;
pub(crate) mod tree;
pub(crate) mod verified;
pub(crate) mod whole;
pub(crate) mod writeback;

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use proto::ContentId;
use rustix::fs::OFlags;

use crate::error::{BlobError, at};
use crate::store::packs::{PACKED_MAX, Packs};
use crate::store::reserved::Fetches;
use crate::store::seal::seal;
use crate::store::space::{FreeSpace, Space, statvfs_free};
use crate::store::tree::WHOLE_MAX;
use crate::store::verified::{VerifiedBlobs, hash_from_start, hash_of};
use crate::store::whole::CompleteBundles;
use job_files::Stamp;

/// Mode of a blob that is not durable yet.
const MODE_FRESH: u32 = 0o400;
/// Mode of a durable blob.
pub(crate) const MODE_DURABLE: u32 = 0o444;
/// Access times are only updated if they are older than this, to avoid metadata writes.
pub(crate) const TOUCH_AFTER: Duration = Duration::from_secs(60);
/// Number of small blobs that share a write. They stay in the cache of the processor meanwhile.
const BLOBS_PER_WRITE: usize = 64;

/// A directory of blobs. Clones are cheap and share the same store.
#[derive(Clone)]
pub struct BlobFiles {
    pub(crate) inner: Arc<BlobFilesInner>,
    /// See [`crate::BlobStore::for_copies`].
    pub(crate) is_for_copies: bool,
    /// New blobs up to this size go into packs.
    pub(crate) packed_max: Option<u64>,
    /// See [`crate::BlobStore::promising`].
    pub(crate) is_promising: bool,
}

pub(crate) struct BlobFilesInner {
    dir: PathBuf,
    pub(crate) space: Space,
    pub(crate) packs: Packs,
    /// Locked for reading while a blob is renewed, and for writing while one is removed. This prevents the removal of a
    /// blob that was just found, based on its old access time.
    pub(crate) gate: RwLock<()>,
    pub(crate) fetches: Fetches,
    pub(crate) newest: crate::store::newest::NewestBlobs,
    pub(crate) whole: CompleteBundles,
    pub(crate) verified: VerifiedBlobs,
    pub(crate) reused: crate::store::checkpoints::ReusedBlobs,
    /// See [`BlobFiles::mark_for_erasure`].
    pub(crate) marked: Mutex<BTreeSet<ContentId>>,
    pub(crate) checkpoint_noted: tokio::sync::Notify,
    pub(crate) damage_found: tokio::sync::Notify,
    /// The directories in `blobs/` whose names are known to be durable. There are at most 256.
    pub(crate) durable_prefixes: Mutex<BTreeSet<PathBuf>>,
    names: AtomicU64,
}

/// A file in `tmp/`. It is removed when this value is dropped, unless it was renamed.
pub(crate) struct TempFile {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Errors are ignored. The file is usually already renamed, and the next `open` clears `tmp/` anyway.
        let _ = fs::remove_file(&self.path);
    }
}

impl BlobFiles {
    pub(crate) fn open_with(dir: &Path, free_space: FreeSpace) -> Result<Self, BlobError> {
        let keep_damaged = |id: ContentId, bytes: &[u8]| {
            drop(crate::store::packed::write_damaged(&dir.join(format!("damaged/{id}")), bytes))
        };
        let inner = BlobFilesInner {
            packs: Packs::open(&dir.join("blobs/packs"), keep_damaged).map_err(at("read", dir))?,
            dir: dir.to_owned(),
            space: Space::new(free_space),
            gate: RwLock::new(()),
            fetches: Fetches::default(),
            newest: Default::default(),
            whole: CompleteBundles::default(),
            verified: VerifiedBlobs::default(),
            reused: Default::default(),
            marked: Mutex::default(),
            checkpoint_noted: Default::default(),
            damage_found: Default::default(),
            durable_prefixes: Mutex::default(),
            names: AtomicU64::new(0),
        };
        let store =
            Self { inner: Arc::new(inner), is_for_copies: false, packed_max: Some(PACKED_MAX), is_promising: false };
        store.lay_out()?;
        store.recover()?;
        Ok(store)
    }

    /// Returns the length of a complete blob in bytes, or `None` if it is not stored.
    #[must_use]
    pub fn has(&self, id: ContentId) -> Option<u64> {
        self.inner.packs.size(id).or_else(|| {
            fs::symlink_metadata(self.blob_path(id)).ok().filter(fs::Metadata::is_file).map(|meta| meta.len())
        })
    }

    /// Opens a blob for reading and updates its access time. Verifies the content first, unless the file has not
    /// changed since the last verification.
    ///
    /// # Errors
    /// [`BlobError::Missing`], [`BlobError::Corrupt`] or [`BlobError::Io`].
    pub fn open_blob(&self, id: ContentId) -> Result<File, BlobError> {
        let blob = self.open_unverified(id)?;
        let seen = self.look_at(id, &blob)?;
        if !self.is_verified(id, &seen) {
            let found = hash_from_start(&blob).map_err(at("read", &self.blob_path(id)))?;
            self.judge(id, found, &blob, &seen)?;
        }
        Ok(blob)
    }

    /// Opens a blob for a caller that verifies the hash itself, and updates its access time.
    ///
    /// # Errors
    /// [`BlobError::Missing`] or [`BlobError::Io`].
    pub fn open_unverified(&self, id: ContentId) -> Result<File, BlobError> {
        self.open_packed(id)?.map_or_else(|| self.open_sized(id).map(|(file, _)| file), Ok)
    }

    fn open_sized(&self, id: ContentId) -> Result<(File, u64), BlobError> {
        let path = self.blob_path(id);
        let opened = if self.is_for_copies { open_unnoted(&path) } else { File::open(&path) };
        let file = opened.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => BlobError::Missing(id),
            _ => at("open", &path)(source),
        })?;
        let meta = file.metadata().map_err(at("read", &path))?;
        if !self.is_for_copies && needs_touch(&meta) {
            self.touch(id);
        }
        Ok((file, meta.len()))
    }

    /// Reads a blob of at most `max` bytes, and verifies its hash.
    ///
    /// # Errors
    /// [`BlobError::Missing`], [`BlobError::TooLarge`], [`BlobError::Corrupt`] or [`BlobError::Io`].
    pub fn read_small(&self, id: ContentId, max: u64) -> Result<Vec<u8>, BlobError> {
        if let Some(bytes) = self.read_packed(id)? {
            let size = bytes.len() as u64;
            return if size > max { Err(BlobError::TooLarge { id, size, max }) } else { self.verify_bytes(id, bytes) };
        }
        let (file, size) = self.open_sized(id)?;
        if size > max {
            return Err(BlobError::TooLarge { id, size, max });
        }
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
        // With a limit, one system call is enough.
        file.take(size).read_to_end(&mut bytes).map_err(|error| at("read", &self.blob_path(id))(error))?;
        self.verify_bytes(id, bytes)
    }

    pub(crate) fn verify_bytes(&self, id: ContentId, bytes: Vec<u8>) -> Result<Vec<u8>, BlobError> {
        if ContentId::of(&bytes) != id {
            self.set_aside(id)?;
            return Err(BlobError::Corrupt(id));
        }
        Ok(bytes)
    }

    /// Stores `bytes`. Does nothing if they are already stored.
    ///
    /// # Errors
    /// [`BlobError::DiskFull`] or [`BlobError::Io`]. No partial data is left in this case.
    pub fn put_bytes(&self, bytes: &[u8]) -> Result<ContentId, BlobError> {
        let id = ContentId::of(bytes);
        self.put_hashed(&[(id, bytes)])?;
        Ok(id)
    }

    /// Moves the file at `path` into the store, regardless of its permissions. If it is on another file system, copies
    /// and removes it. Returns its id and its length in bytes. If a program still writes to the file afterwards, it
    /// damages the blob.
    ///
    /// # Errors
    /// [`BlobError::Io`], or [`BlobError::DiskFull`] if the file must be copied. The file may be unchanged or removed
    /// in this case.
    pub fn take_file(&self, path: &Path) -> Result<(ContentId, u64), BlobError> {
        let temp = self.temp_file()?;
        if fs::rename(path, &temp.path).is_err() {
            let taken = self.put_file(path)?;
            fs::remove_file(path).map_err(at("remove", path))?;
            return Ok(taken);
        }
        // The program that wrote the file may have replaced it with a link.
        let file = job_files::open(&temp.path, OFlags::RDONLY, 0).map_err(at("open", path))?;
        file.set_permissions(Permissions::from_mode(MODE_FRESH)).map_err(at("mark", path))?;
        let size = file.metadata().map_err(at("read", path))?.len();
        if size <= PACKED_MAX {
            return self.store_opened(file, path, false).map(|(id, stamp)| (id, stamp.size));
        }
        let id = if size > WHOLE_MAX {
            self.hash_and_keep_tree(file, size, |_| true).map_err(|error| self.full(error, size))?
        } else {
            hash_of(file).map_err(at("read", path))?
        };
        // An existing blob may be damaged, while these bytes are intact.
        if !(self.renew(id, size) && self.check(id)?) {
            self.commit(&temp.path, id)?;
        }
        Ok((id, size))
    }

    /// The path of a blob, for programs on this machine that map it into memory. They must not write to it.
    #[must_use]
    pub fn path_of(&self, id: ContentId) -> PathBuf {
        self.blob_path(id)
    }

    /// Stores blobs whose hashes the caller has verified.
    pub(crate) fn put_hashed(&self, blobs: &[(ContentId, &[u8])]) -> Result<(), BlobError> {
        let new = blobs.iter().copied().filter(|&(id, bytes)| !self.renew(id, bytes.len() as u64));
        self.put_absent(new.inspect(|&(id, _)| self.inner.newest.note(id)))
    }

    /// The same for blobs that were missing a moment ago.
    pub(crate) fn put_absent<'a>(&self, new: impl Iterator<Item = (ContentId, &'a [u8])>) -> Result<(), BlobError> {
        let (small, large): (Vec<_>, Vec<_>) = new.partition(|(_, bytes)| self.goes_into_pack(bytes));
        for group in small.chunks(BLOBS_PER_WRITE) {
            if self.append_packed(group)? {
                self.inner.packs.catch_up().map_err(at("sync", self.dir()))?;
            }
        }
        large.into_iter().try_for_each(|(id, bytes)| self.put_alone(id, bytes))
    }

    pub(crate) fn goes_into_pack(&self, bytes: &[u8]) -> bool {
        self.packed_max.is_some_and(|max| bytes.len() as u64 <= max)
    }

    /// Writes a blob as a file of its own.
    fn put_alone(&self, id: ContentId, bytes: &[u8]) -> Result<(), BlobError> {
        let size = bytes.len() as u64;
        let reservation = self.inner.space.reserve(&self.inner.dir, size)?;
        let mut temp = self.temp_file()?;
        temp.file.write_all(bytes).map_err(at("write", &temp.path)).map_err(|error| self.full(error, size))?;
        if size > WHOLE_MAX {
            self.write_outboard(id, bytes, size)?;
        }
        self.commit(&temp.path, id)?;
        // Nothing is left to remove, and trying it would lock `tmp/` for all other threads.
        temp.path.clear();
        drop(reservation);
        Ok(())
    }

    /// Records that a blob was used now. [`BlobFiles::sweep`] removes the blobs that were not used for the longest time
    /// first. The modification time is not changed, because programs that map a blob use it to detect changes of the
    /// file.
    pub(crate) fn touch(&self, id: ContentId) -> bool {
        self.touched_size(id).is_some()
    }

    /// Whether the blob is small and stored. The answer needs no disk.
    #[must_use]
    pub fn is_packed(&self, id: ContentId) -> bool {
        self.inner.packs.size(id).is_some()
    }

    /// [`Self::has`] and [`Self::touch`] with one `stat`.
    pub(crate) fn touched_size(&self, id: ContentId) -> Option<u64> {
        let _gate = self.inner.gate.read().unwrap_or_else(PoisonError::into_inner);
        let unmark = || self.inner.marked.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        if let Some(size) = self.inner.packs.touch(id, TOUCH_AFTER) {
            unmark();
            return Some(size);
        }
        let path = self.blob_path(id);
        let meta = fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file)?;
        unmark();
        if needs_touch(&meta) {
            use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT};
            let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
            let as_it_is = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
            // Errors are ignored. The blob may only be removed earlier.
            let _ = rustix::fs::utimensat(
                CWD,
                &path,
                &Timestamps { last_access: now, last_modification: as_it_is },
                AtFlags::empty(),
            );
            let touched = || fs::symlink_metadata(&path).ok().map(|meta| Stamp::of(&meta));
            self.inner.verified.note_touched(id, &Stamp::of(&meta), touched);
        }
        Some(meta.len())
    }

    /// Whether the blob is stored with `size` bytes. If so, updates its access time, so a sweep by age does not remove
    /// it. A blob that was written to, or truncated by an unnoticed crash, is set aside.
    pub fn renew(&self, id: ContentId, size: u64) -> bool {
        match self.has_intact(id) {
            Some(have) if have == size => {
                self.inner.reused.note(id, size);
                self.touch(id)
            }
            Some(_) => {
                // The caller's size may be the wrong one, so the hash decides.
                let _ = self.check(id);
                false
            }
            None => false,
        }
    }

    /// Reads the whole blob and verifies its hash. Returns `false` if it is missing or damaged. A damaged blob is
    /// set aside, so that the next fetch gets a new copy from another node.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn check(&self, id: ContentId) -> Result<bool, BlobError> {
        let blob = match self.open_unverified(id) {
            Ok(blob) => blob,
            Err(BlobError::Missing(_)) => {
                // A program may have removed it.
                self.inner.whole.forget();
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        let seen = self.look_at(id, &blob)?;
        let found = hash_of(&blob).map_err(at("read", &self.blob_path(id)))?;
        match self.judge(id, found, &blob, &seen) {
            Err(BlobError::Corrupt(_)) => Ok(false),
            judged => judged.map(|()| true),
        }
    }

    /// Removes a blob that is no longer needed. It is not an error if the blob does not exist.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn discard(&self, id: ContentId) -> Result<(), BlobError> {
        self.remove_unless(id, || false, &mut crate::Freed::default()).and_then(|_| self.rewrite_packs())
    }

    /// Removes a blob and its hash tree.
    pub(crate) fn remove(&self, id: ContentId) -> Result<(), BlobError> {
        self.inner.whole.forget();
        self.inner.verified.forget(id);
        self.inner.packs.remove(id);
        for path in [self.blob_path(id), self.outboard_path(id)] {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at("remove", &path)(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Renames a complete file to its final name. An existing blob is not replaced, because it may already be durable.
    pub(crate) fn commit(&self, from: &Path, id: ContentId) -> Result<(), BlobError> {
        seal(from, id);
        if !self.name_blob(id, |name| rename_new(from, name))? {
            let _ = fs::remove_file(from);
            self.touch(id);
        } else if let Some(stamp) = Stamp::at(&self.blob_path(id)).filter(|it| it.shows_next_write(job_files::now_ns()))
        {
            self.inner.verified.note(id, stamp);
        }
        Ok(())
    }

    /// Calls `create` with the path of a blob. Returns false if a file has this path already.
    fn name_blob(&self, id: ContentId, create: impl Fn(&Path) -> io::Result<()>) -> Result<bool, BlobError> {
        let path = self.blob_path(id);
        let mut created = create(&path);
        if let (Err(error), Some(prefix)) = (&created, path.parent())
            && error.kind() == io::ErrorKind::NotFound
        {
            // This is the first blob with this prefix. The directory is created on demand, so that new nodes start
            // quickly.
            self.durable_prefixes().remove(prefix);
            opening::create_unlisted(prefix)?;
            created = create(&path);
        }
        match created {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true).map_err(at("name", &path)),
        }
    }

    /// Opens the hash tree of a blob that is larger than [`WHOLE_MAX`]. If the tree is missing, reads the whole blob to
    /// create it.
    pub(crate) fn outboard(&self, id: ContentId, size: u64) -> Result<File, BlobError> {
        let path = self.outboard_path(id);
        match File::open(&path) {
            Ok(file) => Ok(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if self.write_outboard(id, self.open_unverified(id)?, size)? != id {
                    self.set_aside(id)?;
                    return Err(BlobError::Corrupt(id));
                }
                File::open(&path).map_err(at("open", &path))
            }
            Err(error) => Err(at("open", &path)(error)),
        }
    }

    /// Calculates the hash of `data`, and stores the hash tree if the hash is `id`. Returns the hash.
    fn write_outboard(&self, id: ContentId, data: impl Read + Send, size: u64) -> Result<ContentId, BlobError> {
        self.hash_and_keep_tree(data, size, |found| found == id)
    }

    fn hash_and_keep_tree(
        &self,
        data: impl Read + Send,
        size: u64,
        is_wanted: impl FnOnce(ContentId) -> bool,
    ) -> Result<ContentId, BlobError> {
        let temp = self.temp_file()?;
        let mut writer = BufWriter::new(&temp.file);
        let found = tree::hash_tree(data, size, &mut writer).map_err(at("hash", &temp.path))?;
        writer.flush().map_err(at("write", &temp.path))?;
        drop(writer);
        if is_wanted(found) {
            let path = self.outboard_path(found);
            fs::rename(&temp.path, &path).map_err(at("name", &path))?;
        }
        Ok(found)
    }

    /// Creates a file in `tmp/` that only the owner can read.
    pub(crate) fn temp_file(&self) -> Result<TempFile, BlobError> {
        let name = self.inner.names.fetch_add(1, Ordering::Relaxed);
        let path = self.inner.dir.join("tmp").join(format!("{}-{name}", std::process::id()));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(MODE_FRESH)
            .open(&path)
            .map_err(at("create", &path))?;
        Ok(TempFile { path, file })
    }

    /// Whether the disk has no room for even one more byte of a blob.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.inner.space.reserve(&self.inner.dir, 1).is_err_and(|error| error.is_disk_full())
    }

    /// Lets blobs use most of [`crate::RESERVE_BYTES`]. What a node that leaves cannot store is lost.
    pub fn release_reserve(&self) {
        self.inner.space.release_reserve();
    }

    /// Converts an error to [`BlobError::DiskFull`] if the disk became full during a write.
    pub(crate) fn full(&self, error: BlobError, need: u64) -> BlobError {
        let dir = &self.inner.dir;
        match statvfs_free(dir) {
            Ok(free) if error.is_disk_full() => BlobError::DiskFull { dir: dir.clone(), need, free },
            _ => error,
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    pub(crate) fn blob_path(&self, id: ContentId) -> PathBuf {
        blob_path_in(&self.inner.dir, id)
    }

    pub(crate) fn outboard_path(&self, id: ContentId) -> PathBuf {
        self.inner.dir.join("outboard").join(id.to_string())
    }

    pub(crate) fn partial_path(&self, id: ContentId) -> PathBuf {
        self.inner.dir.join("partial").join(id.to_string())
    }

    pub(crate) fn partial_tree_path(&self, id: ContentId) -> PathBuf {
        self.inner.dir.join("partial").join(format!("{id}.tree"))
    }

    /// Calculates the hash of a blob as it is on the disk. The file is read and not mapped, so that a bad sector causes
    /// an error and not a signal.
    pub(crate) fn hash_blob(&self, id: ContentId) -> Result<ContentId, BlobError> {
        let path = self.blob_path(id);
        let file = open_unnoted(&path).map_err(at("open", &path))?;
        hash_of(file).map_err(at("read", &path))
    }
}

fn blob_path_in(dir: &Path, id: ContentId) -> PathBuf {
    // A directory with many files needs millions of these paths, and `to_string` is ten times slower.
    let name = blake3::Hash::from_bytes(id.0).to_hex();
    let mut path = PathBuf::with_capacity(dir.as_os_str().len() + 2 * name.len());
    path.push(dir);
    path.extend(["blobs", &name[..2], &name]);
    path
}

/// Opens a file so that reading it does not change its access time.
pub(crate) fn open_unnoted(path: &Path) -> io::Result<File> {
    match OpenOptions::new().read(true).custom_flags(OFlags::NOATIME.bits().cast_signed()).open(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => File::open(path),
        opened => opened,
    }
}

/// The time of the last use of a blob: the later of its access time and its modification time. Depending on the system,
/// reads update the access time at least once a day, or never.
pub(crate) fn last_used(meta: &fs::Metadata) -> Option<SystemTime> {
    let written = meta.modified().ok()?;
    Some(meta.accessed().map_or(written, |read| read.max(written)))
}

fn needs_touch(meta: &fs::Metadata) -> bool {
    last_used(meta).and_then(|at| SystemTime::now().duration_since(at).ok()).is_none_or(|age| age > TOUCH_AFTER)
}

/// Renames `from` to `to`. Fails with `AlreadyExists` if `to` exists.
pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems do not support this flag. Replacing is harmless there, because both blobs have the same
        // content.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => fs::rename(from, to),
        other => Ok(other?),
    }
}

//! [`BlobStore::unpack`] creates a directory from a bundle. The manifest is verified before anything is written. The
//! files are written to a temporary directory, so the target directory is either complete or missing.

mod differences;
mod recycled;
pub(super) mod spare;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use proto::directory::private::PRIVATE_FILE;
use proto::directory::times::TIMES_FILE;
use proto::model::blob::{FileKind, os_path};
use proto::results::content;
use proto::{ContentId, Manifest, ManifestFile};

use crate::BlobStore;
use crate::directories::decoded::SharedBundle;
use crate::directories::manifests::size_of;
use crate::directories::stat_cache::StatCache;
use crate::directories::times::{Checkout, SECOND_NS, time};
use crate::error::{UnpackError, at};
use crate::store::ingest::{Copying, ahead};
use crate::store::packs::runs::{PackedRuns, RUN_BLOBS};
use crate::store::tree::WHOLE_MAX;
use crate::store::verified::{hash_from_start, hash_of};
use crate::threads::in_parallel;
use job_files::{Stamp, now_ns};
use recycled::{JobTree, needs_directory};
use spare::CopySize;

/// Minimum number of files per thread. Below this, another thread is not worth its start.
const FILES_PER_THREAD: usize = 64;

/// The permissions of files and directories other than 644 and 755, by path.
type Modes = BTreeMap<String, u32>;

impl BlobStore {
    /// Creates the directory `dest` with the files of the bundle. Files share disk blocks with the blobs if the file
    /// system supports this, and are copies otherwise. They are never hard links, so a job cannot change a blob by
    /// writing to its files. The modes are 0755 and 0644, unless the list of private files has others. `dest` must not exist or must be an empty directory, and its
    /// parent must exist. The content of each file matches its hash (see `verified.rs`).
    ///
    /// # Errors
    /// [`UnpackError`]. `dest` is unchanged in this case, and a damaged blob is removed.
    pub fn unpack(&self, manifest: &Manifest, dest: &Path) -> Result<(), UnpackError> {
        manifest.check()?;
        // With a time in the past, any later write changes the time, also if it writes the same content.
        let past = time((now_ns() / SECOND_NS - 1) * SECOND_NS);
        let aside = Aside::create(dest)?;
        let entries = Vec::from_iter(manifest.files.iter().map(|file| (file, past)));
        let mut stamps = StatCache::default();
        let modes = self.modes_in(manifest)?;
        self.write_entries(&entries, &modes, &aside.0, None, &mut stamps)?;
        set_directory_modes(manifest, &modes, &aside.0)?;
        aside.finish(dest)?;
        let saved = fs::canonicalize(dest).map_err(at("find", dest)).and_then(|real| stamps.save(self, &real));
        // The cache is optional. Without it, collecting the directory must read more files.
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save the stat cache of an unpacked bundle");
        }
        Ok(())
    }

    /// Like [`BlobStore::unpack`], for a job. The files get the times that they were submitted with, and only those
    /// are written that the directory of an earlier job lacks.
    ///
    /// # Errors
    /// The same.
    pub fn unpack_for_job(&self, bundle: &SharedBundle, dest: &Path, checkout: &Checkout) -> Result<(), UnpackError> {
        let files = &bundle.files;
        self.check_contents(files.get(TIMES_FILE).into_iter())?;
        let times = self.times_for_job(checkout, bundle)?;
        let aside = Aside::beside(dest)?;
        let (mut tree, size) = match self.take_spare((files, &times), checkout, &aside.0) {
            Some(spare) => spare,
            None => {
                fs::create_dir(&aside.0).map_err(at("create", &aside.0))?;
                (JobTree::new(Arc::clone(files), Arc::clone(&times)), CopySize::of(files))
            }
        };
        tree.change_modes(&aside.0, self.modes_in(files)?).map_err(at("change", &aside.0))?;
        let missing = std::mem::take(&mut tree.missing);
        let places = missing.iter().filter_map(|path| files.files.binary_search_by(|it| it.path.cmp(path)).ok());
        let entries = Vec::from_iter(places.map(|at| (&files.files[at], time(times.entries[at]))));
        self.write_entries(&entries, &tree.modes, &aside.0, checkout.owner, Arc::make_mut(&mut tree.stamps))?;
        set_directory_modes(files, &tree.modes, &aside.0)?;
        times.date_folders_and_links(&aside.0).map_err(at("date", &aside.0))?;
        aside.finish(dest)?;
        self.lend(dest, tree, size, checkout.clone());
        times.wait_until_past();
        Ok(())
    }

    fn modes_in(&self, files: &Manifest) -> Result<Modes, UnpackError> {
        self.check_contents(files.get(PRIVATE_FILE).into_iter())?;
        Ok(self.listed_private_files(files)?.unwrap_or_default().modes)
    }

    /// Checks that all blobs are stored with the length in the manifest. Also updates their access times, so that they
    /// are not removed while the files are written.
    fn check_contents<'a>(&self, files: impl Iterator<Item = &'a ManifestFile>) -> Result<(), UnpackError> {
        for file in files {
            let FileKind::File { content: id, size: declared, .. } = file.kind else { continue };
            match self.touched_size(id) {
                Some(have) if have == declared => {}
                // The length of the file has changed, so the check has removed the blob.
                Some(_) if !self.check(id)? => return Err(UnpackError::Missing { path: file.path.clone(), id }),
                Some(have) => return Err(UnpackError::Size { path: file.path.clone(), id, have, declared }),
                None => return Err(UnpackError::Missing { path: file.path.clone(), id }),
            }
        }
        Ok(())
    }

    /// Writes entries with their times, and notes the `stamps` of the files.
    fn write_entries(
        &self,
        entries: &[(&ManifestFile, SystemTime)],
        modes: &Modes,
        root: &Path,
        owner: Option<(u32, u32)>,
        stamps: &mut StatCache,
    ) -> Result<(), UnpackError> {
        let files = || entries.iter().map(|&(file, _)| file);
        self.check_contents(files())?;
        let _room = self.inner.space.reserve(root.parent().unwrap_or(root), files().map(size_of).sum())?;
        make_directories(files(), root)?;
        let writer = Writer { store: self, root, modes, owner, can_share: AtomicBool::new(true) };
        let write = |group: &&[(&ManifestFile, SystemTime)]| -> Result<Vec<_>, UnpackError> {
            let packed = self.inner.packs.read_runs(group.iter().filter_map(|&(file, _)| content(file)));
            group.iter().map(|&(file, time)| writer.write(file, time, &packed)).collect()
        };
        let groups = Vec::from_iter(entries.chunks(RUN_BLOBS));
        in_parallel(&groups, FILES_PER_THREAD / RUN_BLOBS, write, |at, written| {
            for (&(file, _), stamp) in groups[at].iter().zip(written?) {
                if let Some((stamp, id)) = stamp.filter(shows_first_write).zip(content(file)) {
                    stamps.note_settled(&file.path, stamp, id);
                }
            }
            Ok(())
        })
    }
}

/// The state of one call of [`BlobStore::unpack`].
struct Writer<'a> {
    store: &'a BlobStore,
    root: &'a Path,
    modes: &'a Modes,
    owner: Option<(u32, u32)>,
    /// Whether to try to share disk blocks. `false` after the file system has rejected it.
    can_share: AtomicBool,
}

impl Writer<'_> {
    /// Writes one entry of the manifest. Returns the stamp of a file.
    fn write(
        &self,
        entry: &ManifestFile,
        dated: SystemTime,
        packed: &PackedRuns,
    ) -> Result<Option<Stamp>, UnpackError> {
        let path = self.root.join(os_path(&entry.path));
        match &entry.kind {
            FileKind::EmptyDirectory => Ok(None),
            _ if is_never_unpacked(&entry.path) => Ok(None),
            FileKind::Link(target) => {
                symlink(os_path(target), &path).map_err(at("create", &path))?;
                Ok(None)
            }
            &FileKind::File { content, size, executable } => {
                let meta = create_file(&path, mode(self.modes, &entry.path, executable), dated, |file| {
                    self.fill(file, &path, content, size, packed)?;
                    // A later change of the owner would look like a write.
                    let given = self.owner.map_or(Ok(()), |(user, group)| fchown(file, Some(user), Some(group)));
                    Ok(given.map_err(at("give", &path))?)
                })?;
                Ok(Some(Stamp::of(&meta)))
            }
        }
    }

    fn fill(&self, file: &File, path: &Path, id: ContentId, size: u64, packed: &PackedRuns) -> Result<(), UnpackError> {
        if size <= WHOLE_MAX {
            // Small files are read into memory anyway, so their hash is verified again.
            let bytes = match packed.get(id) {
                Some(bytes) => Cow::Borrowed(bytes),
                None => self.store.read_small(id, WHOLE_MAX)?.into(),
            };
            return Ok((&*file)
                .write_all(&bytes)
                .map_err(at("write", path))
                .map_err(|error| self.store.full(error, size))?);
        }
        let mut blob = self.store.open_unverified(id)?;
        let seen = self.store.look_at(id, &blob)?;
        let found = if self.share(file, &blob) {
            if self.store.is_verified(id, &self.store.look_at(id, &blob)?) {
                return Ok(());
            }
            hash_of(ahead(file))
        } else if self.store.is_verified(id, &seen) {
            let copied =
                file.set_len(size).and_then(|()| io::copy(&mut ahead(Copying::new(&mut blob, file)), &mut io::sink()));
            if copied.is_ok() && self.store.is_verified(id, &self.store.look_at(id, &blob)?) {
                return Ok(());
            }
            copied.and_then(|_| hash_from_start(file))
        } else {
            file.set_len(size).and_then(|()| hash_of(ahead(Copying::new(&mut blob, file))))
        };
        let found = found.map_err(at("write", path)).map_err(|error| self.store.full(error, size))?;
        Ok(self.store.judge(id, found, &blob, &seen)?)
    }

    /// Shares the disk blocks of `blob` with the empty `file`, if the file system supports this.
    fn share(&self, file: &File, blob: &File) -> bool {
        let is_shared = self.can_share.load(Ordering::Relaxed) && rustix::fs::ioctl_ficlone(file, blob).is_ok();
        self.can_share.store(is_shared, Ordering::Relaxed);
        is_shared
    }
}

/// The temporary directory. It is removed when this value is dropped, unless it was renamed.
struct Aside(PathBuf);

impl Aside {
    fn beside(dest: &Path) -> Result<Self, UnpackError> {
        let mut name = dest.file_name().ok_or_else(|| UnpackError::Exists(dest.to_owned()))?.to_owned();
        name.push(format!(".partial-{}-{}", std::process::id(), rand::random::<u32>()));
        Ok(Self(Path::new(".").join(dest.with_file_name(name))))
    }

    fn create(dest: &Path) -> Result<Self, UnpackError> {
        let aside = Self::beside(dest)?;
        fs::create_dir(&aside.0).map_err(at("create", &aside.0))?;
        Ok(aside)
    }

    /// The system only allows this rename to replace an empty directory.
    fn finish(self, dest: &Path) -> Result<(), UnpackError> {
        fs::rename(&self.0, dest).map_err(|source| match source.kind() {
            io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                UnpackError::Exists(dest.to_owned())
            }
            _ => at("create", dest)(source).into(),
        })
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A job waits until its times are a tick old. That does not help on a file system that stores whole seconds.
fn shows_first_write(stamp: &Stamp) -> bool {
    stamp.ctime_ns % SECOND_NS != 0 || stamp.mtime_ns < stamp.ctime_ns
}

fn is_never_unpacked(path: &str) -> bool {
    path == PRIVATE_FILE || path == TIMES_FILE
}

fn make_directories<'a>(files: impl Iterator<Item = &'a ManifestFile>, root: &Path) -> Result<(), UnpackError> {
    let mut made = BTreeSet::new();
    for file in files {
        let directory = match &file.kind {
            FileKind::EmptyDirectory => Some(file.path.as_str()),
            _ => file.path.rsplit_once('/').map(|(directory, _)| directory),
        };
        if let Some(directory) = directory.filter(|&directory| made.insert(directory)) {
            let path = root.join(os_path(directory));
            fs::create_dir_all(&path).map_err(at("create", &path))?;
        }
    }
    Ok(())
}

/// The owner can always read a file, and the manifest says whether it is executable.
fn mode(modes: &Modes, path: &str, is_executable: bool) -> u32 {
    match modes.get(path) {
        Some(mode) => mode & 0o677 | if is_executable { 0o500 } else { 0o400 },
        None if is_executable => 0o755,
        None => 0o644,
    }
}

fn set_directory_modes(files: &Manifest, modes: &Modes, root: &Path) -> Result<(), UnpackError> {
    // Only the manifest shows that no link is on the way.
    for (path, mode) in modes.iter().filter(|(path, _)| needs_directory(files, path)) {
        let place = root.join(os_path(path));
        // The node still works in the directories, so no other user may write to them.
        fs::set_permissions(&place, Permissions::from_mode(mode & 0o755 | 0o700)).map_err(at("set mode of", &place))?;
    }
    Ok(())
}

fn create_file(
    path: &Path,
    mode: u32,
    dated: SystemTime,
    fill: impl FnOnce(&File) -> Result<(), UnpackError>,
) -> Result<fs::Metadata, UnpackError> {
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(path).map_err(at("create", path))?;
    fill(&file)?;
    file.set_modified(dated).map_err(at("date", path))?;
    let meta = file.metadata().map_err(at("read", path))?;
    if meta.permissions().mode() & 0o7777 == mode {
        return Ok(meta);
    }
    // The umask has removed permissions.
    Ok(file
        .set_permissions(Permissions::from_mode(mode))
        .and_then(|()| file.metadata())
        .map_err(at("set mode of", path))?)
}

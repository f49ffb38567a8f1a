//! Directories of hard links to blobs, in `linked/`. Jobs read datasets and models there, so these need no space. Jobs
//! see the store on a read-only mount. Where that is not possible, a job can change a file, so each use checks the
//! directory first. As in `verified.rs`, the change time shows every write, and only changed files are hashed again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use proto::directory::times::{TIMES_FILE, without_times};
use proto::model::blob::{FileKind, os_path};
use proto::results::content;
use proto::{ContentId, Manifest, ManifestFile};
use rustix::fs::OFlags;

use crate::BlobStore;
use crate::error::{BlobError, UnpackError, at};
use crate::store::MODE_DURABLE;
use crate::store::packs::runs::RUN_BLOBS;
use crate::store::verified::hash_of;
use crate::threads::{in_parallel, lock};
use job_files::{Stamp, now_ns};

/// File times advance with the kernel's clock tick, which takes up to 10 ms.
const TICK: Duration = Duration::from_millis(20);
const TICK_NS: i64 = TICK.as_nanos() as i64;
const FILES_PER_THREAD: usize = 2;
const LINKS_PER_THREAD: usize = 256;

/// Name of the directory that contains all linked directories.
const LINKED: &str = "linked";

/// Whether `path` has the form of a result of [`BlobStore::link`], of any store.
pub(super) fn is_linked_directory(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.split_once('-'));
    let has_manifest = parts.is_some_and(|(whole, _)| whole.parse::<ContentId>().is_ok());
    has_manifest && path.is_absolute() && path.parent().is_some_and(|parent| parent.ends_with(LINKED))
}

/// For each directory, a time in nanoseconds since 1970. Files that have not changed since then are verified.
#[derive(Default)]
pub(super) struct LinkedDirectories(Mutex<BTreeMap<String, i64>>);

impl BlobStore {
    /// The directory that contains all linked directories.
    #[must_use]
    pub fn linked_root(&self) -> PathBuf {
        self.dir().join(LINKED)
    }

    /// Returns a verified directory with `files`, which are all or some files of the manifest `whole`. `part` is
    /// the name of this selection. The blobs must be durable. Calls with the same `whole` and `part` must not overlap.
    ///
    /// # Errors
    /// [`UnpackError`]. Damaged blobs are set aside, so that they can be fetched again.
    pub fn link(&self, whole: ContentId, part: &str, files: &Manifest) -> Result<PathBuf, UnpackError> {
        let shown = files.get(TIMES_FILE).map(|_| without_times(files.clone()));
        let files = shown.as_ref().unwrap_or(files);
        let name = format!("{whole}-{}", ContentId::of(part.as_bytes()).short());
        let root = self.linked_root().join(&name);
        let mut started = now_ns() - TICK_NS;
        // Garbage collection must see that the directory is in use, so the entry stays.
        let verified = lock(&self.directories.linked.0).get(&name).copied().filter(|&since| since <= started);
        if !verified.is_some_and(|since| is_intact(&root, files, since)) {
            files.check()?;
            // A new link sets the change time.
            let mut known = files.contents().filter_map(|(id, _)| Some((id, self.verified_stamp(id)?))).collect();
            self.build(&root, files, &mut known)?;
            std::thread::sleep(TICK + TICK / 4);
            started = now_ns() - TICK_NS;
            if let Err(error) = self.verify_linked(&root, files, &known) {
                lock(&self.directories.linked.0).remove(&name);
                return Err(error);
            }
        }
        lock(&self.directories.linked.0).insert(name, started);
        Ok(root)
    }

    /// Makes the directory, or mends it. Entries that are right stay, because running jobs may have it mounted.
    /// Adds the files to `known` that it has written from verified bytes.
    fn build(&self, root: &Path, files: &Manifest, known: &mut BTreeMap<ContentId, Stamp>) -> Result<(), UnpackError> {
        let (all, is_new) = (directories(files), !root.exists());
        for dir in &all {
            let place = root.join(os_path(dir));
            fs::create_dir_all(&place)
                .and_then(|()| fs::set_permissions(&place, Permissions::from_mode(0o755)))
                .map_err(at("create", &place))?;
            for entry in fs::read_dir(&place).map_err(at("list", &place))?.flatten() {
                let path = proto::model::blob::path_text(&os_path(dir).join(entry.file_name()));
                let is_right = match files.get(&path).map(|file| &file.kind) {
                    _ if entry.file_type().is_ok_and(|kind| kind.is_dir()) => all.contains(path.as_str()),
                    Some(FileKind::Link(target)) => entry.path().read_link().is_ok_and(|it| it == os_path(target)),
                    Some(&FileKind::File { content, size, .. }) => {
                        let inode = |path: PathBuf| path.symlink_metadata().ok().map(|meta| meta.ino());
                        (self.inner.packs.size(content).is_none()
                            && inode(entry.path()) == inode(self.blob_path(content)))
                            || has_content(&entry.path(), content, size)
                    }
                    _ => false,
                };
                if !is_right {
                    job_files::remove_tree(entry.path()).map_err(at("remove", &place))?;
                }
            }
        }
        let is_missing = |file: &&ManifestFile| is_new || root.join(os_path(&file.path)).symlink_metadata().is_err();
        let missing = Vec::from_iter(files.files.iter().filter(is_missing));
        let groups = Vec::from_iter(missing.chunks(RUN_BLOBS));
        let link = |group: &&[&ManifestFile]| self.link_group(root, group, is_new);
        in_parallel(&groups, LINKS_PER_THREAD / RUN_BLOBS, link, |_, written| written.map(|it| known.extend(it)))?;
        self.separate_times(root, files);
        Ok(())
    }

    /// In a directory that `is_new`, no job can see a file before it is complete. So a packed blob without a file of its own
    /// is written at its place there, without a temporary file. Returns the stamps of such files.
    fn link_group(
        &self,
        root: &Path,
        group: &[&ManifestFile],
        is_new: bool,
    ) -> Result<Vec<(ContentId, Stamp)>, UnpackError> {
        let is_only_packed = |id: &ContentId| is_new && self.is_packed(*id) && !self.blob_path(*id).exists();
        let packed = self.inner.packs.read_runs(group.iter().copied().filter_map(content).filter(is_only_packed));
        let mut written = Vec::new();
        for &file in group {
            let is_new_content = |id: &ContentId| written.iter().all(|(other, _)| other != id);
            match content(file).filter(is_new_content).and_then(|id| Some((id, packed.get(id)?))) {
                Some((id, bytes)) => {
                    written.push((id, self.write_own_file(id, bytes, &root.join(os_path(&file.path)))?));
                }
                None => self.link_file(root, file)?,
            }
        }
        Ok(written)
    }

    /// A blob in a pack gets an intact file, which linked directories and programs that map it share.
    ///
    /// # Errors
    /// [`BlobError`].
    pub fn give_own_file(&self, id: ContentId) -> Result<(), BlobError> {
        let path = self.blob_path(id);
        let Some(size) = self.inner.packs.size(id).filter(|&size| !has_content(&path, id, size)) else { return Ok(()) };
        let (bytes, mut temp) = (self.read_small(id, size)?, self.temp_file()?);
        let written = io::Write::write_all(&mut temp.file, &bytes)
            .and_then(|()| temp.file.set_permissions(Permissions::from_mode(MODE_DURABLE)));
        written.map_err(|error| self.full(at("write", &path)(error), size))?;
        if path.exists() {
            crate::store::seal::seal(&temp.path, id);
            return fs::rename(&temp.path, &path).map_err(at("name", &path));
        }
        self.commit(&temp.path, id)
    }

    fn link_file(&self, root: &Path, file: &ManifestFile) -> Result<(), UnpackError> {
        let path = root.join(os_path(&file.path));
        if let FileKind::File { content, .. } = file.kind {
            self.give_own_file(content)?;
        }
        let made = match &file.kind {
            FileKind::EmptyDirectory => Ok(()),
            FileKind::Link(target) => symlink(os_path(target), &path),
            &FileKind::File { content, .. } => match fs::hard_link(self.blob_path(content), &path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.inner.whole.forget();
                    return Err(UnpackError::Missing { path: file.path.clone(), id: content });
                }
                // A file can have only about 65,000 links, and some file systems have none.
                Err(_) => fs::copy(self.blob_path(content), &path).map(drop),
                Ok(()) => Ok(()),
            },
        };
        Ok(made.map_err(at("create", &path))?)
    }

    /// Hashes all files that are not `known`, so that all damaged ones are fetched together.
    fn verify_linked(
        &self,
        root: &Path,
        files: &Manifest,
        known: &BTreeMap<ContentId, Stamp>,
    ) -> Result<(), UnpackError> {
        let mut damaged = None;
        let check = |file: &ManifestFile| match file.kind {
            FileKind::File { content, size, .. } => {
                let path = root.join(os_path(&file.path));
                let is_known = known.get(&content).zip(Stamp::at(&path)).is_some_and(|(before, now)| {
                    self.inner.verified.note_touched(content, before, || Some(now));
                    now.has_same_bytes(before) && now.size == size
                });
                (!is_known && !has_content(&path, content, size)).then_some(content)
            }
            _ => None,
        };
        in_parallel(&files.files, FILES_PER_THREAD, check, |index, suspect| {
            let Some(id) = suspect else { return Ok(()) };
            let file = &files.files[index];
            if self.check(id)? {
                // Only the permissions were changed, or the manifest has a wrong size.
                let (path, have) = (root.join(os_path(&file.path)), self.has(id).unwrap_or(0));
                if let FileKind::File { size, .. } = file.kind
                    && size != have
                {
                    return Err(UnpackError::Size { path: file.path.clone(), id, have, declared: size });
                }
                fs::set_permissions(&path, Permissions::from_mode(MODE_DURABLE)).map_err(at("mark", &path))?;
                if has_content(&path, id, have) {
                    return Ok(());
                }
            }
            damaged = Some(UnpackError::Missing { path: file.path.clone(), id });
            Ok(())
        })?;
        damaged.map_or(Ok(()), Err)
    }

    /// The entries that a job has added to `root`, if that is a linked directory of this store.
    pub(super) fn added_to_linked(&self, root: &Path) -> Vec<String> {
        let read = || {
            let whole = root.file_name()?.to_str()?.split_once('-')?.0.parse().ok()?;
            let own = self.linked_root().join(root.file_name()?);
            let bytes = self.read_small(whole, proto::model::codec::MANIFEST_MAX as u64 + 64).ok()?;
            Some((job_files::JobDirectory::open(&own).ok()?, proto::model::codec::decode::<Manifest>(&bytes).ok()?))
        };
        let Some((opened, files)) = is_linked_directory(root).then(read).flatten() else { return Vec::new() };
        let (all, mut added) = (directories(&files), Vec::new());
        for dir in &all {
            for name in opened.names(&os_path(dir)).unwrap_or_default() {
                let path = proto::model::blob::path_text(&os_path(dir).join(name));
                if !all.contains(path.as_str()) && files.files.binary_search_by(|it| it.path.cmp(&path)).is_err() {
                    added.push(path);
                }
            }
        }
        added
    }

    /// The manifests whose linked directories were used within `time`.
    #[must_use]
    pub fn recently_linked(&self, time: Duration) -> BTreeSet<ContentId> {
        self.linked(time).into_iter().filter(|(.., is_recent)| *is_recent).map(|(id, ..)| id).collect()
    }

    /// Removes the directories of manifests that are not kept, unless they were used within `time`.
    pub fn sweep_linked(&self, keep: impl Fn(ContentId) -> bool, time: Duration) {
        for (_, name, _) in self.linked(time).into_iter().filter(|(id, _, is_recent)| !is_recent && !keep(*id)) {
            lock(&self.directories.linked.0).remove(&name);
            // The next sweep tries it again.
            let _ = job_files::remove_tree(self.linked_root().join(name));
        }
    }

    /// The manifest and the name of each directory, and whether it was used within `time`.
    fn linked(&self, time: Duration) -> Vec<(ContentId, String, bool)> {
        let oldest_ns = now_ns().saturating_sub(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
        let describe = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let made_ns = entry.metadata().ok()?.mtime().saturating_mul(1_000_000_000);
            let used_ns = lock(&self.directories.linked.0).get(&name).map_or(made_ns, |&used| used.max(made_ns));
            Some((name.split_once('-')?.0.parse().ok()?, name, used_ns >= oldest_ns))
        };
        fs::read_dir(self.linked_root()).into_iter().flatten().flatten().filter_map(describe).collect()
    }
}

/// All directories of a manifest, including its root.
fn directories(files: &Manifest) -> BTreeSet<&str> {
    let mut all = BTreeSet::from([""]);
    for file in &files.files {
        all.extend(file.path.match_indices('/').map(|(at, _)| &file.path[..at]));
        all.extend(Some(file.path.as_str()).filter(|_| file.kind == FileKind::EmptyDirectory));
    }
    all
}

/// Whether a directory that was correct at `since_ns` is still correct. A directory's change time shows every entry that
/// was added, removed or replaced.
fn is_intact(root: &Path, files: &Manifest, since_ns: i64) -> bool {
    let is_unchanged = |path: &Path| {
        let changed_ns = |meta: fs::Metadata| meta.ctime().saturating_mul(1_000_000_000) + meta.ctime_nsec();
        fs::symlink_metadata(path).is_ok_and(|meta| changed_ns(meta) < since_ns)
    };
    let check = |file: &ManifestFile| {
        let (FileKind::File { content, size, .. }, path) = (&file.kind, root.join(os_path(&file.path))) else {
            return true;
        };
        is_unchanged(&path) || has_content(&path, *content, *size)
    };
    directories(files).into_iter().all(|dir| is_unchanged(&root.join(os_path(dir))))
        && in_parallel(&files.files, 64, check, |_, is_good| is_good.then_some(()).ok_or(())).is_ok()
}

fn has_content(path: &Path, content: ContentId, size: u64) -> bool {
    let check = |file: File| -> Result<bool, BlobError> {
        let meta = file.metadata().map_err(at("read", path))?;
        let is_likely = meta.len() == size && meta.mode() & 0o777 == MODE_DURABLE;
        Ok(is_likely && hash_of(file).map_err(at("read", path))? == content)
    };
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, rustix::fs::Mode::empty()).is_ok_and(|file| check(file.into()).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use proto::version::Pattern;

    use super::*;

    #[test]
    fn changes_of_a_linked_directory_never_reach_its_next_user() {
        [false, true].into_iter().for_each(change_and_use);
    }

    fn change_and_use(uses_packs: bool) {
        let tmp = tempfile::tempdir().unwrap();
        let (store, data) = (BlobStore::open(&tmp.path().join("store")).unwrap(), tmp.path().join("data"));
        let store = if uses_packs { store } else { store.without_packs() };
        fs::create_dir_all(data.join("a/b")).unwrap();
        fs::write(data.join("a/b/x"), "good").unwrap();
        let import = || store.import(&data, &Pattern::default(), Default::default, |_| {}).unwrap();
        let id = import();
        let files: Manifest = proto::model::codec::decode(&store.read_small(id, 1 << 20).unwrap()).unwrap();
        let root = store.link(id, "", &files).unwrap();
        let file = root.join("a/b/x");
        assert_eq!(fs::metadata(&file).unwrap().nlink(), 2, "it is not a copy");

        fs::write(root.join("a/extra"), "").unwrap();
        store.link(id, "", &files).unwrap();
        assert!(!root.join("a/extra").exists());

        let written = fs::metadata(&file).unwrap().modified().unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        fs::write(&file, "evil").unwrap();
        File::open(&file).unwrap().set_modified(written).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(MODE_DURABLE)).unwrap();
        assert_eq!(store.link(id, "", &files).err().map(|it| it.is_repairable()), (!uses_packs).then_some(true));
        assert_eq!(import(), id);
        store.link(id, "", &files).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "good");

        store.sweep_linked(|_| false, Duration::from_secs(60));
        assert_eq!(store.recently_linked(Duration::from_secs(60)), BTreeSet::from([id]));
        store.sweep_linked(|_| false, Duration::ZERO);
        assert!(!root.exists());
    }
}

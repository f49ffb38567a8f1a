//! Turns the directory of one job into that of the next. Only the entries are looked at that the kernel has reported,
//! and only those are written in which the two jobs differ. `spare.rs` keeps such directories between jobs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown, lchown};
use std::path::Path;
use std::sync::Arc;

use job_files::Stamp;
use proto::directory::times::folders;
use proto::model::blob::{FileKind, os_path, path_text};
use proto::{Manifest, ManifestFile};
use rustix::fs::OFlags;

use super::Modes;
use super::differences::differences;
use crate::directories::stat_cache::StatCache;
use crate::directories::times::{JobTimes, time};
use crate::directories::watch::{Touch, TouchedPaths, TreeWatch, Watches, joined, parent};

/// The flags that the file system itself sets as a directory grows: index, extents and inline data.
const LAYOUT_FLAGS: u32 = 0x1000 | 0x8_0000 | 0x1000_0000;

/// What a directory should contain, and what is known about it.
#[derive(Default)]
pub(super) struct JobTree {
    pub(super) files: Arc<Manifest>,
    pub(super) times: Arc<JobTimes>,
    pub(super) modes: Modes,
    /// The stamps of the regular files that are right.
    pub(super) stamps: Arc<StatCache>,
    /// The paths of the entries of `files` that the directory lacks.
    pub(super) missing: BTreeSet<String>,
    /// `None` until the directory is restored for the first time. Most directories are used only once.
    pub(super) watch: Option<Arc<TreeWatch>>,
}

/// The properties of a new directory.
pub(super) struct DirectoryModel {
    meta: fs::Metadata,
    attributes: (Option<usize>, Option<u32>),
}

impl JobTree {
    /// A directory that is still empty.
    pub(super) fn new(files: Arc<Manifest>, times: Arc<JobTimes>) -> Self {
        let missing = files.files.iter().map(|file| file.path.clone()).collect();
        Self { files, times, missing, ..Self::default() }
    }

    /// Removes all from `root` that a job has added or changed, and watches the rest. Nobody else may use `root`.
    pub(super) fn restore(&mut self, root: &Path, model: &DirectoryModel, watches: &Watches) -> io::Result<()> {
        let touched = self.watch.as_ref().and_then(|watch| watch.take(root)).unwrap_or_else(|| {
            // The old watches make room for the new ones.
            drop(self.watch.take());
            self.watch = watches.begin(root, self.files.files.len()).map(Arc::new);
            if self.watch.is_some() { TouchedPaths::everything() } else { self.suspects(root) }
        });
        self.restore_paths(root, model, &touched)
    }

    /// What must be checked in a tree without a watch: the entries that cannot stay, and the attributes of all folders.
    fn suspects(&self, root: &Path) -> TouchedPaths {
        let mut touched = differences(root, &self.files, &self.stamps, |file, meta| self.can_stay(root, file, meta));
        let empty = self.files.files.iter().filter(|file| file.kind == FileKind::EmptyDirectory);
        for folder in folders(&self.files).into_iter().chain(empty.map(|file| file.path.as_str())) {
            touched.add(folder.to_owned(), Touch::Used);
        }
        touched
    }

    /// Whether a regular file with the right stamp can be given to the next job.
    fn can_stay(&self, root: &Path, file: &ManifestFile, meta: &fs::Metadata) -> bool {
        let is_executable = matches!(file.kind, FileKind::File { executable: true, .. });
        meta.mode() & 0o7777 == super::mode(&self.modes, &file.path, is_executable)
            && meta.nlink() == 1
            && has_no_writer(&root.join(os_path(&file.path)))
    }

    /// Like [`Self::restore`], if no job has had `root` since then. Its files had no writers, so their stats show all changes.
    pub(super) fn restore_again(&mut self, root: &Path, model: &DirectoryModel, watches: &Watches) -> io::Result<()> {
        if self.watch.is_some() {
            return self.restore(root, model, watches);
        }
        self.restore_paths(root, model, &differences(root, &self.files, &self.stamps, |_, _| true))
    }

    fn restore_paths(&mut self, root: &Path, model: &DirectoryModel, touched: &TouchedPaths) -> io::Result<()> {
        let mut right = BTreeSet::new();
        let mut directories = vec![String::new()];
        let mut next = 0;
        while let Some(dir) = directories.get(next).cloned() {
            next += 1;
            model.renew(&root.join(os_path(&dir)))?;
            self.watch.iter().for_each(|watch| watch.add_names(root, &dir));
            for name in names_to_check(root, &dir, touched)? {
                let path = joined(&dir, &name);
                match self.check(root, &path)? {
                    Some(meta) if meta.is_dir() => directories.push(path),
                    Some(_) => drop(right.insert(path)),
                    None => {}
                }
            }
        }
        right.extend(directories);
        // These looks were uses, too, so the watches for uses come last.
        self.watch.iter().for_each(|watch| watch.renew_uses(root, &right));
        for file in touched.among(&self.files).into_iter().filter(|file| !right.contains(&file.path)) {
            Arc::make_mut(&mut self.stamps).forget(&file.path);
            self.missing.insert(file.path.clone());
        }
        Ok(())
    }

    /// Returns the metadata of an entry that is as it was unpacked. Any other entry is removed.
    fn check(&self, root: &Path, path: &str) -> io::Result<Option<fs::Metadata>> {
        let place = root.join(os_path(path));
        let expected = self.files.get(path);
        let meta = match place.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            meta => meta?,
        };
        let is_right = match expected {
            _ if meta.is_dir() => needs_directory(&self.files, path),
            Some(file @ ManifestFile { kind: FileKind::File { .. }, .. }) => {
                self.stamps.stamp(path) == Some(&Stamp::of(&meta)) && meta.is_file() && self.can_stay(root, file, &meta)
            }
            Some(ManifestFile { kind: FileKind::Link(target), .. }) => {
                meta.nlink() == 1 && place.read_link().is_ok_and(|to| path_text(&to) == *target)
            }
            _ => false,
        };
        if is_right { Ok(Some(meta)) } else { job_files::remove_tree(place).map(|()| None) }
    }

    /// Removes all from the restored `root` that a job with these `files` does not get, and gives the rest its `times`.
    pub(super) fn change_to(&mut self, root: &Path, files: Arc<Manifest>, times: Arc<JobTimes>) -> io::Result<()> {
        let (old, old_times) = (std::mem::replace(&mut self.files, files), std::mem::replace(&mut self.times, times));
        if Arc::ptr_eq(&old, &self.files) && old_times.entries == self.times.entries {
            return Ok(());
        }
        let new = Arc::clone(&self.files);
        let mut earlier = old.files.iter().zip(old_times.entries.iter().copied()).peekable();
        let (mut gone, mut added) = (Vec::new(), Vec::new());
        for (at, file) in new.files.iter().enumerate() {
            gone.extend(std::iter::from_fn(|| earlier.next_if(|(was, _)| was.path < file.path)).map(|it| it.0));
            match earlier.next_if(|(was, _)| was.path == file.path) {
                Some((was, had)) if was == file && had == self.times.entries[at] => {}
                Some((was, _)) if was == file => self.set_time(root, file, self.times.entries[at])?,
                other => {
                    gone.extend(other.map(|it| it.0));
                    added.push(file.path.clone());
                }
            }
        }
        for file in gone.into_iter().chain(earlier.map(|it| it.0)) {
            self.remove(root, &file.path)?;
        }
        self.missing.extend(added);
        Ok(())
    }

    /// Removes the files from `root` that the next job gets with another mode.
    pub(super) fn change_modes(&mut self, root: &Path, modes: Modes) -> io::Result<()> {
        let old = std::mem::take(&mut self.modes);
        for path in old.keys().chain(modes.keys()).filter(|path| old.get(*path) != modes.get(*path)) {
            if !self.missing.contains(path) && self.files.get(path).and_then(proto::results::content).is_some() {
                self.remove(root, path)?;
                self.missing.insert(path.clone());
            }
        }
        self.modes = modes;
        Ok(())
    }

    fn set_time(&mut self, root: &Path, file: &ManifestFile, unix_ns: i64) -> io::Result<()> {
        if let FileKind::File { content, .. } = file.kind
            && !self.missing.contains(&file.path)
            && !super::is_never_unpacked(&file.path)
        {
            let opened = open(&root.join(os_path(&file.path)), OFlags::empty())?;
            opened.set_modified(time(unix_ns))?;
            Arc::make_mut(&mut self.stamps).note_settled(&file.path, Stamp::of(&opened.metadata()?), content);
        }
        Ok(())
    }

    /// Removes an entry of the earlier files, with the directories that only lead to it.
    fn remove(&mut self, root: &Path, path: &str) -> io::Result<()> {
        self.missing.remove(path);
        Arc::make_mut(&mut self.stamps).forget(path);
        let mut above = path.match_indices('/').map(|(at, _)| &path[..at]);
        let place = root.join(os_path(above.find(|dir| !needs_directory(&self.files, dir)).unwrap_or(path)));
        match place.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            _ => job_files::remove_tree(place),
        }
    }
}

/// Like [`job_files::give`], for a restored directory with `files`. Its untouched files have their owner already.
pub(super) fn give(root: &Path, files: &Manifest, touched: &TouchedPaths, (user, group): (u32, u32)) -> io::Result<()> {
    for path in touched.replaced() {
        let place = root.join(os_path(path));
        match place.symlink_metadata() {
            Ok(meta) if meta.is_dir() => job_files::give(&place, user, group)?,
            Ok(meta) if (meta.uid(), meta.gid()) != (user, group) => lchown(place, Some(user), Some(group))?,
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    let mut directories = BTreeSet::from([""]);
    for file in &files.files {
        let mut dir = if file.kind == FileKind::EmptyDirectory { file.path.as_str() } else { parent(&file.path) };
        while directories.insert(dir) {
            dir = parent(dir);
        }
    }
    // A directory comes after all that is in it, because its owner can replace its entries by links.
    for dir in directories.into_iter().rev().filter(|dir| !touched.is_replaced(dir)) {
        lchown(root.join(os_path(dir)), Some(user), Some(group))?;
    }
    Ok(())
}

/// A process that has outlived the job may still have a file open, or mapped.
fn has_no_writer(file: &Path) -> bool {
    open(file, OFlags::NONBLOCK).is_ok_and(|file| job_files::is_open_for_writing(&file) == Some(false))
}

pub(super) fn needs_directory(files: &Manifest, path: &str) -> bool {
    !files.below(path).is_empty() || files.get(path).is_some_and(|file| file.kind == FileKind::EmptyDirectory)
}

fn names_to_check(root: &Path, dir: &str, touched: &TouchedPaths) -> io::Result<Vec<String>> {
    if let Some(names) = touched.names_in(dir) {
        return Ok(names.into_iter().map(str::to_owned).collect());
    }
    fs::read_dir(root.join(os_path(dir)))?.map(|entry| Ok(path_text(Path::new(&entry?.file_name())))).collect()
}

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    File::options().read(true).custom_flags((flags | OFlags::NOFOLLOW).bits().cast_signed()).open(path)
}

impl DirectoryModel {
    /// Makes the new directory `path`, and reads its properties.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let dir = fs::create_dir(path).and_then(|()| File::open(path))?;
        Ok(Self { attributes: attributes(&dir), meta: dir.metadata()? })
    }

    /// Makes `dir` like a new directory. It then belongs to the node, so no user can replace an entry by a link.
    fn renew(&self, dir: &Path) -> io::Result<()> {
        let dir = open(dir, OFlags::DIRECTORY)?;
        let rights = |meta: &fs::Metadata| (meta.uid(), meta.gid(), meta.mode());
        if rights(&dir.metadata()?) != rights(&self.meta) {
            fchown(&dir, Some(self.meta.uid()), Some(self.meta.gid()))?;
            dir.set_permissions(self.meta.permissions())?;
        }
        if attributes(&dir) == self.attributes { Ok(()) } else { Err(io::Error::other("a job has set attributes")) }
    }
}

fn attributes(dir: &File) -> (Option<usize>, Option<u32>) {
    let flags = rustix::fs::ioctl_getflags(dir).ok().map(|flags| flags.bits() & !LAYOUT_FLAGS);
    (rustix::fs::flistxattr_query(dir).ok(), flags)
}

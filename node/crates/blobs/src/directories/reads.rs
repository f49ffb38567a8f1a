//! Lets the kernel report which of its files a job has read.
//!
//! Each file has a watch that ends with its first read or write, so further ones cost nothing. A file that was
//! overwritten, replaced or removed before any read was not used. The unspent watches of a recycled directory serve its
//! next job. A file without a watch counts as used, unless `watch.rs` shows that nobody has opened it.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use job_files::JobDirectory;
use proto::model::blob::{FileKind, os_path};
use proto::{Manifest, ManifestFile};
use rustix::fs::StatVfsMountFlags;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::watch::identity;
use crate::BlobStore;
use crate::threads::lock;

/// Maximum number of watches of one job, and of all. The files of the largest folders get none.
const OF_JOB_MAX: usize = 2_000;
const OF_NODE_MAX: usize = 32_000;
/// Maximum number of the directories whose watches wait for a job.
const IDLE_MAX: usize = 8;

/// The watches of the files of one directory, by their paths.
type WatchesByPath = HashMap<String, i32>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstUse {
    Nothing,
    Removal,
    Write,
    Read,
}

/// All jobs share one queue, because a user can have only about a hundred.
#[derive(Clone, Default)]
pub(super) struct ReadWatches(Arc<Mutex<ReadQueue>>);

#[derive(Default)]
struct ReadQueue {
    file: Option<OwnedFd>,
    uses: HashMap<i32, FirstUse>,
    /// By the device and the inode of the directory, the oldest first.
    idle: VecDeque<((u64, u64), WatchesByPath)>,
}

/// The watches of one job.
pub struct ReadWatch {
    all: ReadWatches,
    dir: PathBuf,
    files: Arc<Manifest>,
    began_ns: i64,
    watched: WatchesByPath,
    /// The device and the inode of a directory that is recycled.
    recycled: Option<(u64, u64)>,
}

impl ReadWatches {
    /// Call this from time to time, because the kernel keeps only some thousand events.
    pub(super) fn read_events(&self) {
        lock(&self.0).read_events();
    }
}

impl ReadQueue {
    fn add(&mut self, path: &Path) -> io::Result<i32> {
        let file = match self.file.take() {
            Some(file) => file,
            None => inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
        };
        // A mapping or a clone of a file has no event before its close. A rename makes a result of its content.
        let events = WatchFlags::ACCESS
            | WatchFlags::MODIFY
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::CLOSE_NOWRITE
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONESHOT;
        let watch = inotify::add_watch(&*self.file.insert(file), path, events | WatchFlags::DONT_FOLLOW)?;
        self.uses.insert(watch, FirstUse::Nothing);
        Ok(watch)
    }

    fn remove(&mut self, watch: i32) {
        if let (Some(FirstUse::Nothing), Some(file)) = (self.uses.remove(&watch), &self.file) {
            // The watch has ended by itself if its file is gone.
            let _ = inotify::remove_watch(file, watch);
        }
    }

    /// Takes the watches that the last job in a directory has left, and keeps those that are unspent and `is_wanted`.
    fn take_idle(&mut self, directory: Option<(u64, u64)>, is_wanted: impl Fn(&str) -> bool) -> WatchesByPath {
        let at = self.idle.iter().position(|(other, _)| Some(*other) == directory);
        let mut watches = at.and_then(|at| self.idle.remove(at)).map(|(_, watches)| watches).unwrap_or_default();
        watches.retain(|path, watch| {
            let stays = self.uses.get(watch) == Some(&FirstUse::Nothing) && is_wanted(path);
            if !stays {
                self.remove(*watch);
            }
            stays
        });
        watches
    }

    fn read_events(&mut self) {
        let Some(file) = &self.file else { return };
        let mut buffer = [MaybeUninit::uninit(); 8 << 10];
        let mut events = inotify::Reader::new(file, &mut buffer);
        loop {
            let first = match events.next() {
                Err(Errno::AGAIN) => return,
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => event,
                lost => {
                    tracing::debug!(error = ?lost.as_ref().err(), "all files of the running jobs count as used");
                    self.uses.values_mut().for_each(|first| *first = FirstUse::Read);
                    return;
                }
            };
            if let Some(known) = self.uses.get_mut(&first.wd()).filter(|known| **known == FirstUse::Nothing) {
                *known = match first.events() {
                    events if events.contains(ReadFlags::IGNORED) => FirstUse::Removal,
                    events if events.contains(ReadFlags::MODIFY) => FirstUse::Write,
                    _ => FirstUse::Read,
                };
            }
        }
    }
}

fn position(files: &Manifest, path: &str) -> Option<usize> {
    files.files.binary_search_by(|other| other.path.as_str().cmp(path)).ok()
}

impl BlobStore {
    /// Begins to watch the `files` of the job in `dir`. Blocks.
    #[must_use]
    pub fn watch_reads(&self, dir: &Path, files: Arc<Manifest>) -> ReadWatch {
        let touched = self.touched_paths(dir);
        let recycled = identity(dir).filter(|_| !touched.is_replaced(""));
        let mut wanted =
            if files.files.len() <= OF_JOB_MAX { files.files.iter().collect() } else { touched.among(&files) };
        wanted.retain(|file| matches!(file.kind, FileKind::File { .. }));
        if wanted.len() > OF_JOB_MAX {
            let mut sizes = HashMap::new();
            wanted.sort_by_cached_key(|&file| {
                let size_of = |(top, _)| *sizes.entry(top).or_insert_with(|| files.below(top).len());
                file.path.split_once('/').map_or(0, size_of)
            });
        }
        let all = self.directories.reads.clone();
        let mut queue = lock(&all.0);
        queue.read_events();
        let mut watched = queue.take_idle(recycled, |path| files.get(path).is_some() && !touched.is_replaced(path));
        wanted.retain(|file| !watched.contains_key(&file.path));
        let room = OF_JOB_MAX.saturating_sub(watched.len()).min(OF_NODE_MAX.saturating_sub(queue.uses.len()));
        for file in wanted.into_iter().take(room) {
            match queue.add(&dir.join(os_path(&file.path))) {
                Ok(watch) => drop(watched.insert(file.path.clone(), watch)),
                Err(error) => {
                    tracing::trace!(%error, path = file.path, "a file cannot be watched, so it counts as used")
                }
            }
        }
        drop(queue);
        ReadWatch { all, dir: dir.to_owned(), files, began_ns: job_files::now_ns(), watched, recycled }
    }

    /// Whether the job has used each of its files. Call it before the node itself reads any. Blocks.
    #[must_use]
    pub fn used_files(&self, watch: &ReadWatch) -> Vec<bool> {
        let files = &watch.files;
        // They are in the order of the files.
        let mut touched = self.touched_paths(&watch.dir).among(files).into_iter().peekable();
        let mut is_used = Vec::from_iter(files.files.iter().map(|file| {
            touched.next_if(|other| other.path == file.path).is_some() || matches!(file.kind, FileKind::Link(_))
        }));
        let mut queue = lock(&watch.all.0);
        queue.read_events();
        let first_use = |(path, id): (&String, &i32)| Some((position(files, path)?, queue.uses.get(id).copied()));
        let uses = Vec::from_iter(watch.watched.iter().filter_map(first_use));
        drop(queue);
        for (at, first) in uses {
            is_used[at] = match first {
                Some(FirstUse::Nothing | FirstUse::Removal) => false,
                Some(FirstUse::Write) => watch.was_read_after_append(&files.files[at]).unwrap_or_else(|error| {
                    tracing::debug!(%error, "a file that a job has written counts as used");
                    true
                }),
                Some(FirstUse::Read) | None => true,
            };
        }
        is_used
    }
}

impl ReadWatch {
    #[must_use]
    pub fn files(&self) -> &Manifest {
        &self.files
    }

    /// A write sets the time of access for the next read, unless the mount keeps no such times.
    fn was_read_after_append(&self, given: &ManifestFile) -> io::Result<bool> {
        let FileKind::File { content, size, .. } = given.kind else { return Ok(true) };
        let file = match JobDirectory::open(&self.dir)?.read(&os_path(&given.path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        let meta = file.metadata()?;
        let is_read = meta.atime().saturating_mul(1_000_000_000).saturating_add(meta.atime_nsec()) > self.began_ns
            || (meta.atime(), meta.atime_nsec()) >= (meta.mtime(), meta.mtime_nsec())
            || rustix::fs::fstatvfs(&file)?.f_flag.contains(StatVfsMountFlags::NOATIME);
        if meta.len() <= size || !is_read {
            return Ok(false);
        }
        Ok(*blake3::Hasher::new().update_reader(file.take(size))?.finalize().as_bytes() == content.0)
    }
}

impl Drop for ReadWatch {
    fn drop(&mut self) {
        let mut queue = lock(&self.all.0);
        let own = std::mem::take(&mut self.watched);
        let unwanted = match self.recycled {
            Some(directory) => {
                queue.idle.push_back((directory, own));
                if queue.idle.len() > IDLE_MAX { queue.idle.pop_front().map(|(_, oldest)| oldest) } else { None }
            }
            None => Some(own),
        };
        unwanted.into_iter().flat_map(HashMap::into_values).for_each(|watch| queue.remove(watch));
        queue.read_events();
    }
}

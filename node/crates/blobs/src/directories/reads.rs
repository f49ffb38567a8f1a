//! Lets the kernel report which of its files a job has read.
//!
//! Each file has a watch that ends with its first read or write, so further ones cost nothing. A file that was
//! overwritten, replaced or removed before any read was not used. The untouched files of a recycled directory need no
//! new watch, because `watch.rs` reports their opening. A file without either watch counts as used.

use std::collections::HashMap;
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

use crate::BlobStore;
use crate::threads::lock;

/// Maximum number of watches of one job, and of all. The files of the largest folders get none.
const OF_JOB_MAX: usize = 2_000;
const OF_NODE_MAX: usize = 32_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstUse {
    Nothing,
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
}

/// The watches of one job.
pub struct ReadWatch {
    all: ReadWatches,
    dir: PathBuf,
    files: Arc<Manifest>,
    began_ns: i64,
    /// The position of each watched file in `files`, and its watch.
    watched: Vec<(usize, i32)>,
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

    fn read_events(&mut self) {
        let Some(file) = &self.file else { return };
        let mut buffer = [MaybeUninit::uninit(); 8 << 10];
        let mut events = inotify::Reader::new(file, &mut buffer);
        loop {
            let first = match events.next() {
                Err(Errno::AGAIN) => return,
                Ok(event) if event.events().contains(ReadFlags::IGNORED) => continue,
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => event,
                lost => {
                    tracing::debug!(error = ?lost.as_ref().err(), "all files of the running jobs count as used");
                    self.uses.values_mut().for_each(|first| *first = FirstUse::Read);
                    return;
                }
            };
            if let Some(known) = self.uses.get_mut(&first.wd()).filter(|known| **known == FirstUse::Nothing) {
                *known = if first.events().contains(ReadFlags::MODIFY) { FirstUse::Write } else { FirstUse::Read };
            }
        }
    }
}

fn position(files: &Manifest, file: &ManifestFile) -> Option<usize> {
    files.files.binary_search_by(|other| other.path.cmp(&file.path)).ok()
}

impl BlobStore {
    /// Begins to watch the `files` of the job in `dir`. Blocks.
    #[must_use]
    pub fn watch_reads(&self, dir: &Path, files: Arc<Manifest>) -> ReadWatch {
        let mut wanted = self.touched_paths(dir).among(&files);
        wanted.retain(|file| matches!(file.kind, FileKind::File { .. }));
        if wanted.len() > OF_JOB_MAX {
            let folder_size =
                |file: &&ManifestFile| file.path.split_once('/').map_or(0, |(top, _)| files.below(top).len());
            wanted.sort_by_cached_key(folder_size);
        }
        let all = self.directories.reads.clone();
        let mut queue = lock(&all.0);
        queue.read_events();
        let mut watched = Vec::new();
        for file in wanted.into_iter().take(OF_JOB_MAX.min(OF_NODE_MAX.saturating_sub(queue.uses.len()))) {
            match queue.add(&dir.join(os_path(&file.path))) {
                Ok(watch) => watched.extend(position(&files, file).map(|at| (at, watch))),
                Err(error) => {
                    tracing::trace!(%error, path = file.path, "a file cannot be watched, so it counts as used")
                }
            }
        }
        drop(queue);
        ReadWatch { all, dir: dir.to_owned(), files, began_ns: job_files::now_ns(), watched }
    }

    /// Whether the job has used each of its files. Call it before the node itself reads any. Blocks.
    #[must_use]
    pub fn used_files(&self, watch: &ReadWatch) -> Vec<bool> {
        let files = &watch.files;
        let mut is_used = Vec::from_iter(files.files.iter().map(|file| matches!(file.kind, FileKind::Link(_))));
        for at in self.touched_paths(&watch.dir).among(files).into_iter().filter_map(|file| position(files, file)) {
            is_used[at] = true;
        }
        let mut queue = lock(&watch.all.0);
        queue.read_events();
        let uses = Vec::from_iter(watch.watched.iter().map(|(at, id)| (*at, queue.uses.get(id).copied())));
        drop(queue);
        for (at, first) in uses {
            is_used[at] = match first {
                Some(FirstUse::Nothing) => false,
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
        for (_, watch) in &self.watched {
            if let (Some(FirstUse::Nothing), Some(file)) = (queue.uses.remove(watch), &queue.file) {
                // The watch has ended by itself if its file is gone.
                let _ = inotify::remove_watch(file, *watch);
            }
        }
        queue.read_events();
    }
}

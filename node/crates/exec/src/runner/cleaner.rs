//! Removes the working directories of ended attempts in a separate thread. A large directory can take seconds, and the
//! event loop must not block. The thread is started with the first directory.

use std::cell::OnceCell;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{io, thread};

use super::log::note;

/// Maximum number of queued directories.
const WAITING_MAX: usize = 16_384;
/// Stack size of the thread. The removal is recursive, and a job can create deeply nested directories. Only the used
/// part of the stack needs memory.
const STACK_BYTES: usize = 64 << 20;
/// Minimum number of path components including `/`. A bug must not delete a directory like `/home/someone`.
const COMPONENTS_MIN: usize = 4;

/// The queue of directories to remove.
#[derive(Default)]
pub(super) struct Cleaner {
    queue: OnceCell<SyncSender<PathBuf>>,
}

impl Cleaner {
    /// Removes `directory` with its contents in the background. Accepts only absolute paths with at least three names.
    pub(super) fn remove(&self, directory: PathBuf) {
        if !directory.is_absolute() || directory.components().count() < COMPONENTS_MIN {
            note(format_args!("will not remove {}: the path is too short", directory.display()));
            return;
        }
        let start = || {
            let (queue, waiting) = sync_channel(WAITING_MAX);
            let _ = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || work(waiting));
            queue
        };
        // Without a thread or room in the queue, the directory is left for the cleanup by the daemon.
        let _ = self.queue.get_or_init(start).try_send(directory);
    }
}

fn work(waiting: Receiver<PathBuf>) {
    for directory in waiting {
        match job_files::remove_tree(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                note(format_args!("cannot remove {}: {error}", directory.display()));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn directories_are_removed_unless_they_are_near_the_root() {
        let home = tempfile::tempdir().expect("made");
        let directory = home.path().join("a");
        fs::create_dir_all(directory.join("b")).expect("made");
        let cleaner = Cleaner::default();
        cleaner.remove(PathBuf::from("/tmp/none"));
        cleaner.remove(PathBuf::from("relative/a/b"));
        cleaner.remove(directory.clone());
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(300);
        while directory.exists() {
            assert!(std::time::Instant::now() < deadline, "not removed");
            thread::yield_now();
        }
        assert!(home.path().exists());
    }
}

//! Makes files and directories durable, so that a power cut cannot empty them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, fsync, syncfs};
use rustix::io::Errno;

/// For more entries, one sync of the file system is faster, although it also waits for the writes of other programs.
const ENTRIES_MAX: usize = 1_000;
/// The file system combines syncs that wait at the same time.
const THREADS_MAX: usize = 16;

/// Syncs the directory `root` and everything in it. Follows no link below it.
///
/// # Errors
/// The disk has not taken all of it.
pub fn sync_tree(root: &Path) -> io::Result<()> {
    let root = root.canonicalize()?;
    let mut paths = vec![root.clone()];
    let mut unread = paths.clone();
    while let Some(dir) = unread.pop().filter(|_| paths.len() <= ENTRIES_MAX) {
        let entries = match fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(_) => return sync_file_system(&root),
        };
        for entry in entries {
            let entry = entry?;
            let kind = entry.file_type()?;
            unread.extend(kind.is_dir().then(|| entry.path()));
            paths.extend((kind.is_dir() || kind.is_file()).then(|| entry.path()));
        }
    }
    sync_paths(&root, &paths)
}

/// Syncs those of `paths` that exist and are no links. They are on the file system of the directory `root`.
///
/// # Errors
/// The disk has not taken all of them.
pub fn sync_paths(root: &Path, paths: &[PathBuf]) -> io::Result<()> {
    if paths.len() > ENTRIES_MAX {
        return sync_file_system(root);
    }
    let sync_all = |paths: &[PathBuf]| paths.iter().try_for_each(|path| sync_one(path));
    let synced = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in paths.chunks(paths.len().div_ceil(THREADS_MAX).max(1)) {
            match std::thread::Builder::new().spawn_scoped(scope, move || sync_all(share)) {
                Ok(thread) => threads.push(thread),
                Err(_) => sync_all(share)?,
            }
        }
        threads.into_iter().try_for_each(|thread| thread.join().unwrap_or(Err(Errno::IO)))
    });
    if synced == Err(Errno::ACCESS) { sync_file_system(root) } else { Ok(synced?) }
}

fn sync_one(path: &Path) -> Result<(), Errno> {
    match rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | super::SAFE, Mode::empty()).and_then(fsync) {
        // Some file systems cannot sync directories.
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL | Errno::NOTSUP) => Ok(()),
        result => result,
    }
}

fn sync_file_system(of: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(of)?)?)
}

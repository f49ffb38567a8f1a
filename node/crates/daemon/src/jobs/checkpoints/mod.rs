//! The checkpoint directory of an attempt. `restore.rs` fills it before the start, `store.rs` stores it while the
//! attempt runs, and `ending.rs` decides what it leaves. The rules are in [`proto::checkpoint`].

pub(super) mod ending;
pub(super) mod parts;
pub(super) mod restore;
pub(super) mod store;
mod times;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use job_files::JobDirectory;
use proto::blob::{os_path, path_text};
use proto::checkpoint::saves::{DirectoryListing, FileVersion, SaveWatch};
use proto::core_io::Run;
use proto::record::Checkpoint;
use proto::workspace::WorkspaceOrigin;

use crate::home::Home;
use crate::jobs::attempt::layout::{checkpoint_dir, ended_dir, is_bare, work_dir};

/// Directories with longer paths are not listed. Programs cannot open them by their path.
const PATH_LEN_MAX: usize = 4_096;

/// What this daemon knows about the checkpoints of one attempt.
pub(crate) struct Saving {
    watch: SaveWatch,
    began: Instant,
    /// The checkpoint that was restored or stored last. The record of the job may not have it yet.
    last: Option<Checkpoint>,
    /// The checkpoints of the job at the restore, if the first of them was restored.
    restored_from: Vec<Checkpoint>,
    pub(super) parts: parts::RankParts,
}

impl Default for Saving {
    fn default() -> Self {
        Self {
            watch: SaveWatch::default(),
            began: Instant::now(),
            last: None,
            restored_from: Vec::new(),
            parts: parts::RankParts::default(),
        }
    }
}

/// False also for a workspace, whose directory is saved in another way.
fn has_checkpoints(run: &Run) -> bool {
    !is_bare(&run.spec) && WorkspaceOrigin::of(&run.spec).is_none()
}

/// Moves the checkpoint directory into the directory of an attempt that has ended. Its files become blobs, so the next
/// attempt must not get them.
pub(super) fn put_aside(home: &Home, run: &Run) {
    let dir = checkpoint_dir(home, run);
    if has_checkpoints(run) && run.spec.options.checkpoint.is_none() && std::fs::remove_dir(&dir).is_err() {
        // If this fails, the files are copied from where they are.
        let _ = std::fs::rename(dir, ended_dir(home, run));
    }
}

/// Opens the checkpoint directory without following a link. Also returns whether it goes away with the attempt.
pub(crate) fn open(home: &Home, run: &Run) -> io::Result<(JobDirectory, bool)> {
    match &run.spec.options.checkpoint {
        Some(path) => Ok((JobDirectory::open(&work_dir(home, run))?.below(&os_path(path))?, true)),
        None => match JobDirectory::open(&ended_dir(home, run)) {
            Ok(dir) => Ok((dir, true)),
            Err(_) => Ok((JobDirectory::open(&checkpoint_dir(home, run))?, false)),
        },
    }
}

/// The files and links below `dir`. What cannot be read is left out.
fn list(dir: &JobDirectory) -> DirectoryListing {
    let (mut files, mut pending) = (DirectoryListing::new(), vec![PathBuf::new()]);
    while let Some(below) = pending.pop() {
        let Ok(opened) = dir.below(&below) else { continue };
        for name in opened.names(Path::new("")).unwrap_or_default() {
            let (Ok(meta), path) = (opened.metadata(Path::new(&name)), below.join(&name)) else { continue };
            if meta.is_file() || meta.is_symlink() {
                let changed_unix_ns = meta.ctime().saturating_mul(1_000_000_000).saturating_add(meta.ctime_nsec());
                files.insert(path_text(&path), FileVersion { size: meta.len(), inode: meta.ino(), changed_unix_ns });
            } else if meta.is_dir() && name != "__pycache__" && path.as_os_str().len() < PATH_LEN_MAX {
                pending.push(path);
            }
        }
    }
    files
}

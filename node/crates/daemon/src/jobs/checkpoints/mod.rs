//! The checkpoint directory of an attempt. `restore.rs` fills it before the start, `store.rs` stores it while the
//! attempt runs, and `ending.rs` decides what it leaves. `beside.rs` and `earlier.rs` take the other outputs of a job
//! from one attempt to the next. `given.rs` keeps submitted files out of the checkpoints. The rules are in [`rules::checkpoint`].

pub(super) mod advice;
mod beside;
pub(super) mod earlier;
pub(super) mod ending;
mod given;
pub(super) mod listing;
pub(super) mod parts;
pub(super) mod restore;
pub(super) mod store;
mod times;

use std::io;
use std::time::Instant;

use job_files::JobDirectory;
use proto::Manifest;
use proto::checkpoint::saves::SaveWatch;
use proto::history::record::Checkpoint;
use proto::model::blob::{FileKind, os_path};
use proto::workspace::WorkspaceOrigin;
use rules::effects::core_io::Run;

use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{checkpoint_dir, ended_dir, is_mounted, shared_dir, start_files, work_dir};
use local::home::Home;

/// What this daemon knows about the checkpoints of one attempt.
pub(crate) struct Saving {
    watch: SaveWatch,
    began: Instant,
    /// The checkpoint that was restored or stored last. The record of the job may not have it yet.
    last: Option<Checkpoint>,
    /// The checkpoints of the job at the restore, if the first of them was restored.
    restored_from: Vec<Checkpoint>,
    pub(super) parts: parts::RankParts,
    beside: beside::OtherOutputs,
    /// The restored checkpoint, until the watch begins.
    unpacked: Manifest,
}

impl Default for Saving {
    fn default() -> Self {
        Self {
            watch: SaveWatch::default(),
            began: Instant::now(),
            last: None,
            restored_from: Vec::new(),
            parts: parts::RankParts::default(),
            beside: beside::OtherOutputs::default(),
            unpacked: Manifest::default(),
        }
    }
}

/// False for a workspace, whose directory is saved in another way.
fn has_checkpoints(run: &Run) -> bool {
    WorkspaceOrigin::of(&run.spec).is_none()
}

/// Moves the checkpoint directory into the directory of an attempt that has ended. Its files become blobs, so the next
/// attempt must not get them.
pub(super) fn put_aside(home: &Home, run: &Run) {
    let dir = checkpoint_dir(home, run);
    // On the file system of the lab, other ranks may still write to it.
    let is_used = shared_dir(home, run).is_some() && !is_mounted(home, run);
    if has_checkpoints(run) && !is_used && run.spec.options.checkpoint.is_none() && std::fs::remove_dir(&dir).is_err() {
        // If this fails, the files are copied from where they are.
        let _ = std::fs::rename(dir, ended_dir(home, run));
    }
}

/// Opens the checkpoint directory without following a link. Also returns whether it goes away with the attempt.
pub(crate) fn open(home: &Home, run: &Run) -> io::Result<(JobDirectory, bool)> {
    match &run.spec.options.checkpoint {
        Some(_) if run.spec.options.checkpoint_paths.is_some() => Ok((JobDirectory::open(&work_dir(home, run))?, true)),
        Some(path) => Ok((JobDirectory::open(&work_dir(home, run))?.below(&os_path(path))?, true)),
        None => match JobDirectory::open(&ended_dir(home, run)) {
            Ok(dir) => Ok((dir, true)),
            Err(_) => Ok((JobDirectory::open(&checkpoint_dir(home, run))?, false)),
        },
    }
}

/// Whether the saves of the attempt are spread over the directories of several ranks.
fn has_parts(run: &LocalAttempt) -> bool {
    run.spec.round().len() > 1 && shared_dir(&run.context.home, run).is_none()
}

/// False for a rank that works in the directory of rank 0.
pub(super) fn has_own_files(run: &LocalAttempt) -> bool {
    run.attempt.node_rank() == 0 || has_parts(run)
}

/// The files with which the job was submitted, and its inputs. Blocks.
fn submitted(run: &LocalAttempt) -> Manifest {
    let bundle = || crate::bundle::read_manifest(&run.context.blobs, run.spec.bundle?.manifest).ok();
    start_files(&run.context.home, run.attempt).or_else(bundle).unwrap_or_default()
}

/// Leaves out the files that are not on this node. Blocks.
fn keep_present(run: &LocalAttempt, all: &mut Manifest) {
    all.files.retain(
        |file| !matches!(file.kind, FileKind::File { content, .. } if run.context.blobs.has(content).is_none()),
    );
}

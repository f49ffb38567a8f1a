//! Restores the checkpoint directory before an attempt starts, so that it can continue where an earlier attempt
//! stopped. `watch.rs` stores the checkpoints.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use proto::core_io::{Run, RunCheckpoint};
use proto::job::StartFailure;

use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::collect::note_in_log;
use crate::jobs::prepare::{checkpoint_dir, system, unpack_failure};
use crate::spawn;

/// Fills the checkpoint directory with the newest checkpoint that is available. If it was made on this node, the
/// directory already contains it.
///
/// # Errors
/// The disk is full or cannot be written. It is not an error if no node has a checkpoint any more. The attempt then
/// starts with the files in the directory, and a line in its log says so.
pub(crate) async fn restore(jobs: &Arc<Jobs>, run: &Run, checkpoint: &RunCheckpoint) -> Result<(), StartFailure> {
    let dir = checkpoint_dir(&jobs.context.home, run);
    for (worker, bundle) in &checkpoint.bundles {
        if *worker == jobs.context.me && !is_empty(&dir) {
            return Ok(());
        }
        let fresh = dir.with_extension("fresh");
        remove(&fresh)?;
        match jobs.context.blob_link.unpack_bundle(bundle.manifest, &checkpoint.providers, &fresh).await {
            Ok(unpacked) => unpacked.map_err(unpack_failure)?,
            Err(NodeError::Blob(error)) if error.is_disk_full() => return Err(StartFailure::DiskFull),
            Err(error) => {
                tracing::info!(attempt = %run.attempt, %error, "cannot fetch a checkpoint; trying an older one");
                continue;
            }
        }
        let replaced = spawn::blocking(move || replace(&fresh, &dir)).await;
        return replaced.map_err(|_| {
            StartFailure::System("an internal error occurred while a checkpoint was restored".to_owned())
        })?;
    }
    note_in_log(jobs, run, "no reachable node has the last checkpoint; this attempt starts without it");
    Ok(())
}

/// Replaces `dir` by `fresh`. A rename makes sure that the directory is never incomplete.
fn replace(fresh: &Path, dir: &Path) -> Result<(), StartFailure> {
    remove(dir)?;
    std::fs::rename(fresh, dir).map_err(|error| system(&error))
}

fn remove(dir: &Path) -> Result<(), StartFailure> {
    match job_files::remove_tree(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(system(&error)),
        _ => Ok(()),
    }
}

fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none())
}

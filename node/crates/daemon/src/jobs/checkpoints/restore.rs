//! Restores the checkpoint directory and the metrics before an attempt starts, so that it continues where an earlier
//! attempt has stopped.

use std::io::{BufReader, BufWriter, ErrorKind, Write as _};
use std::path::Path;
use std::sync::Arc;

use exec::protocol::LOG_MODE;
use proto::blob::os_path;
use proto::checkpoint::files::{TIMES, TRACK, saved_files, without_history};
use proto::checkpoint::saves::SaveWatch;
use proto::checkpoint::{INHERITED, known};
use proto::core_io::Run;
use proto::job::StartFailure;
use proto::record::Checkpoint;
use proto::{ByteSize, Manifest, NodeId, codec};

use super::{has_checkpoints, list, open, times};
use crate::bundle;
use crate::bundle::unpack_failure;
use crate::error::NodeError;
use crate::error::system;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::{checkpoint_dir, note_in_log, track_path, work_dir};
use crate::jobs::attempt::trials;
use crate::spawn;
use crate::spawn::lock;

/// Fills the checkpoint directory with the newest checkpoint that is available. The bundle must be unpacked.
/// Returns the checkpoint. A higher rank takes the one that rank 0 has restored, which is `of_first`.
///
/// # Errors
/// The disk is full or cannot be written, or the nodes with the checkpoints are away. The job waits for them, because
/// starting again would replace its work.
pub(crate) async fn restore(
    jobs: &Arc<Jobs>,
    run: &Run,
    of_first: Option<Checkpoint>,
) -> Result<Option<Checkpoint>, StartFailure> {
    make_directory(jobs, run)?;
    let is_higher_rank = run.attempt.node_rank() > 0;
    let offered = run.checkpoint.iter().flat_map(|offered| &offered.bundles);
    let savers: Vec<NodeId> = offered.map(|(saver, _)| *saver).collect();
    let candidates = if is_higher_rank { Vec::from_iter(of_first) } else { candidates(jobs, run) };
    let Some(newest) = candidates.first().filter(|_| has_checkpoints(run)) else { return Ok(None) };
    let connected = jobs.context.event_loop.providers().await.unwrap_or_default();
    let mut providers = run.checkpoint.as_ref().map(|offered| offered.providers.clone()).unwrap_or_default();
    providers.extend(connected.iter().filter(|node| !providers.contains(node)).collect::<Vec<_>>());
    providers.splice(..0, run.spec.round().first().copied().filter(|_| is_higher_rank));
    for checkpoint in &candidates {
        let manifest = match unpack(jobs, run, checkpoint, &providers).await {
            Ok(unpacked) => unpacked?,
            // An older checkpoint must not be chosen only because this disk has no room for the newest.
            Err(NodeError::Blob(error)) if error.is_disk_full() => return Err(StartFailure::DiskFull),
            Err(error) => {
                tracing::info!(attempt = %run.attempt, %error, "cannot fetch a checkpoint; trying an older one");
                continue;
            }
        };
        if is_higher_rank {
            apply_times(jobs, run, &manifest).map_err(|error| system(&error))?;
        }
        if savers == [INHERITED] || is_higher_rank {
            return Ok(Some(*checkpoint));
        }
        let (jobs, run, checkpoint) = (jobs.clone(), run.clone(), *checkpoint);
        let tried_first = if checkpoint == *newest { candidates.clone() } else { Vec::new() };
        let work = move || continue_history(&jobs, &run, (checkpoint, &manifest), tried_first);
        let continued = spawn::blocking(work).await.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        return continued.map(|()| Some(checkpoint)).map_err(|error| system(&error));
    }
    // The only checkpoint of a job may have had no second copy yet when its node was lost.
    let is_gone = matches!((&savers[..], &candidates[..]), ([saver], [_]) if !connected.contains(saver));
    if !is_gone || is_higher_rank {
        return Err(StartFailure::BundleMissing(newest.bundle.manifest));
    }
    note_in_log(jobs, run, "no reachable node has the last checkpoint; this attempt starts without it");
    Ok(None)
}

/// The checkpoints to try, the first choice first. The offer of a job can arrive before the records about them.
fn candidates(jobs: &Jobs, run: &Run) -> Vec<Checkpoint> {
    let record = jobs.context.job(run.attempt.job).ok().flatten().unwrap_or_default();
    let recorded = known(&run.spec, &record);
    let Some(offered) = run.checkpoint.as_ref().filter(|offered| !offered.bundles.is_empty()) else { return recorded };
    let mut all: Vec<Checkpoint> = offered.bundles.iter().map(|(_, checkpoint)| *checkpoint).collect();
    if all.len() == 1 && offered.bundles[0].0 != INHERITED {
        let first = all[0].bundle;
        all.extend(recorded.into_iter().find(|other| other.bundle != first));
    }
    all
}

/// Makes the directory that the job has named with `--checkpoint`. A link of the bundle could lead anywhere.
fn make_directory(jobs: &Jobs, run: &Run) -> Result<(), StartFailure> {
    let Some(path) = &run.spec.options.checkpoint else { return Ok(()) };
    for end in path.match_indices('/').map(|(at, _)| at).chain([path.len()]) {
        let dir = work_dir(&jobs.context.home, run).join(os_path(&path[..end]));
        match dir.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => {
                let text =
                    format!("{} is a file or a link; give --checkpoint a directory of the project", &path[..end]);
                return Err(StartFailure::System(text));
            }
            Err(_) => std::fs::create_dir(dir).map_err(|error| system(&error))?,
        }
    }
    Ok(())
}

/// Replaces the directory. The outer error means that the checkpoint cannot be fetched.
async fn unpack(
    jobs: &Arc<Jobs>,
    run: &Run,
    checkpoint: &Checkpoint,
    providers: &[NodeId],
) -> Result<Result<Manifest, StartFailure>, NodeError> {
    let (context, dir) = (jobs.context.clone(), checkpoint_dir(&jobs.context.home, run));
    let manifest = context.blob_link.fetch_manifest(checkpoint.bundle.manifest, providers).await?;
    jobs.context.blobs.note_checkpoint(run.attempt.job, checkpoint.bundle.manifest);
    if context.blobs.free_bytes()? < checkpoint.bundle.total_bytes {
        return Ok(Err(StartFailure::DiskFull));
    }
    context.blob_link.fetch_bundle(checkpoint.bundle.manifest, providers).await?;
    let files = context.blobs.put_bytes(&codec::encode(&without_history(&manifest)))?;
    let emptied = dir.clone();
    if let Err(failure) = spawn::blocking(move || remove(&emptied)).await.map_err(|_| NodeError::Closing)? {
        return Ok(Err(failure));
    }
    let unpacked = context.blob_link.unpack_bundle(files, providers, &dir).await;
    let _ = std::fs::create_dir(&dir);
    Ok(unpacked?.map(|()| manifest).map_err(unpack_failure))
}

fn remove(dir: &Path) -> Result<(), StartFailure> {
    match job_files::remove_tree(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(system(&error)),
        _ => Ok(()),
    }
}

fn apply_times(jobs: &Jobs, run: &Run, manifest: &Manifest) -> std::io::Result<()> {
    if let Some((content, size)) = bundle::file(manifest, TIMES) {
        let times = jobs.context.blobs.read_small(content, size).map_err(std::io::Error::other)?;
        times::apply(&checkpoint_dir(&jobs.context.home, run), &without_history(manifest), &times)?;
    }
    Ok(())
}

/// Starts the track file with the metrics in the checkpoint, and remembers what was restored. Blocks.
fn continue_history(
    jobs: &Jobs,
    run: &Run,
    (checkpoint, manifest): (Checkpoint, &Manifest),
    tried_first: Vec<Checkpoint>,
) -> std::io::Result<()> {
    apply_times(jobs, run, manifest)?;
    if let Some((track, _)) = bundle::file(manifest, TRACK) {
        let earlier = BufReader::new(jobs.context.blobs.open_blob(track).map_err(std::io::Error::other)?);
        let mut track = BufWriter::new(job_files::append_to(&track_path(&jobs.context.home, run.attempt), LOG_MODE)?);
        metrics::continue_track(earlier, checkpoint.saved_unix_ms, &mut track)?;
        track.flush()?;
    }
    // The trials of a sweep pause and continue all the time.
    if run.spec.capture && trials::params_line(run).is_none() {
        let resumed = run.spec.options.resume.as_ref().filter(|resume| resume.checkpoints.contains(&checkpoint));
        let origin = resumed.map(|resume| format!(" of job {}", resume.job)).unwrap_or_default();
        let which = if tried_first.is_empty() { "; no reachable node has the one after it" } else { "" };
        let size = ByteSize(saved_files(manifest).total_bytes());
        note_in_log(jobs, run, &format!("continuing from a checkpoint{origin} with {size}{which}"));
    }
    let storing = jobs.storing.of(run.attempt);
    let mut saving = lock(&storing.saving);
    (saving.last, saving.restored_from) = (Some(checkpoint), tried_first);
    Ok(())
}

/// Takes the restored files as the state from which changes count. Call it when nothing but the job will change them
/// any more. Blocks.
pub(crate) fn begin_watch(jobs: &Jobs, run: &Run) -> Result<(), StartFailure> {
    let storing = jobs.storing.of(run.attempt);
    let mut saving = lock(&storing.saving);
    if saving.last.is_some()
        && let Ok((dir, _)) = open(&jobs.context.home, run)
    {
        (saving.watch, saving.began) = (SaveWatch::restored(list(&dir)), std::time::Instant::now());
    }
    if run.spec.round().len() > 1 {
        super::parts::note_restored(jobs, run).map_err(|error| system(&error))
    } else {
        Ok(())
    }
}

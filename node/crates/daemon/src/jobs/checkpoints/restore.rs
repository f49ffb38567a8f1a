//! Restores the checkpoint directory and the metrics before an attempt starts, so that it continues where an earlier
//! attempt has stopped.

use std::io::{BufReader, BufWriter, ErrorKind, Write as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use exec::protocol::LOG_MODE;
use proto::checkpoint::carried::CarriedFiles;
use proto::checkpoint::files::{LOGS, OUTPUT_TIMES, TIMES, TRACK, prefixed, read_note, saved_files, without_history};
use proto::checkpoint::moves::ancestors;
use proto::checkpoint::saves::SaveWatch;
use proto::directory::is_metadata_file;
use proto::directory::times::FileTimes;
use proto::history::record::Checkpoint;
use proto::model::blob::{FileKind, os_path};
use proto::model::codec;
use proto::model::job::StartFailure;
use proto::{ByteSize, Manifest, NodeId};
use rules::checkpoint::{INHERITED, known};

use super::listing::{self, RESTORED};
use super::{earlier, given, has_checkpoints, has_own_files, has_parts, open, times};
use crate::bundle;
use crate::bundle::unpack_failure;
use crate::error::NodeError;
use crate::error::system;
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{checkpoint_dir, note_in_log, track_path, work_dir};
use crate::jobs::attempt::trials;
use crate::jobs::tracks::imports;
use crate::spawn;
use crate::spawn::lock;

/// Is set in an attempt that has got a checkpoint.
pub(crate) const RESTORED_VARIABLE: &str = "FNODE_RESTORED";
/// Restored files are unpacked into this directory, and then moved among the submitted ones.
const STAGING: &str = ".fnode-restoring";

/// Fills the checkpoint directory with the newest checkpoint that is available. The bundle must be unpacked.
/// Returns the checkpoint. A higher rank takes the one that rank 0 has restored, which is `of_first`.
///
/// # Errors
/// The disk is full or cannot be written, or the nodes with the checkpoints are away. The job waits for them, because
/// starting again would replace its work.
pub(crate) async fn restore(
    run: &LocalAttempt,
    of_first: Option<Checkpoint>,
) -> Result<Option<Checkpoint>, StartFailure> {
    make_directory(run)?;
    let is_higher_rank = run.attempt.node_rank() > 0;
    let offered = run.checkpoint.iter().flat_map(|offered| &offered.bundles);
    let savers: Vec<NodeId> = offered.map(|(saver, _)| *saver).collect();
    let candidates = if is_higher_rank { Vec::from_iter(of_first) } else { candidates(run) };
    let Some(newest) = candidates.first().filter(|_| has_checkpoints(run) && has_own_files(run)) else {
        return Ok(None);
    };
    let connected = run.context.event_loop.providers().await.unwrap_or_default();
    let mut providers = run.checkpoint.as_ref().map(|offered| offered.providers.clone()).unwrap_or_default();
    providers.extend(connected.iter().filter(|node| !providers.contains(node)).collect::<Vec<_>>());
    providers.splice(..0, run.spec.round().first().copied().filter(|_| is_higher_rank));
    for checkpoint in &candidates {
        let manifest = match unpack(run, checkpoint, &providers).await {
            Ok(unpacked) => unpacked?,
            // An older checkpoint must not be chosen only because this disk has no room for the newest.
            Err(NodeError::Blob(error)) if error.is_disk_full() => return Err(StartFailure::DiskFull),
            Err(error) => {
                tracing::info!(attempt = %run.attempt, %error, "cannot fetch a checkpoint; trying an older one");
                continue;
            }
        };
        // The other outputs of a better trial are not those of this one.
        let own = if savers == [INHERITED] { &Manifest::default() } else { &manifest };
        restore_outputs(run, own, &providers).await?;
        lock(&run.state.saving).unpacked = manifest.clone();
        if is_higher_rank {
            apply_times(run, &manifest).map_err(|error| system(&error))?;
        }
        if savers == [INHERITED] || is_higher_rank {
            return Ok(Some(*checkpoint));
        }
        let tried_first = if checkpoint == newest { candidates.clone() } else { Vec::new() };
        let continued = continue_history(run, (*checkpoint, &manifest), tried_first);
        return continued.map(|()| Some(*checkpoint)).map_err(|error| system(&error));
    }
    // The only checkpoint of a job may have had no second copy yet when its node was lost.
    let is_gone = matches!((&savers[..], &candidates[..]), ([saver], [_]) if !connected.contains(saver));
    if !is_gone || is_higher_rank {
        return Err(StartFailure::BundleMissing(newest.bundle.manifest));
    }
    note_in_log(run, "no reachable node has the last checkpoint; this attempt starts without it");
    Ok(None)
}

/// The checkpoints to try, the first choice first. The offer of a job can arrive before the records about them.
fn candidates(run: &LocalAttempt) -> Vec<Checkpoint> {
    let record = run.context.job(run.attempt.job).ok().flatten().unwrap_or_default();
    let recorded = known(&run.spec, &record);
    let Some(offered) = run.checkpoint.as_ref().filter(|offered| !offered.bundles.is_empty()) else { return recorded };
    let mut all: Vec<Checkpoint> = offered.bundles.iter().map(|(_, checkpoint)| *checkpoint).collect();
    if all.len() == 1 && offered.bundles[0].0 != INHERITED {
        let first = all[0].bundle;
        all.extend(recorded.into_iter().find(|other| other.bundle != first));
    }
    all
}

/// Makes the directories that the job has named with `--checkpoint`. A link of the bundle could lead anywhere.
fn make_directory(run: &LocalAttempt) -> Result<(), StartFailure> {
    let paths = run.spec.options.saved_paths();
    for path in paths.flat_map(|(path, is_directory)| ancestors(path).chain(is_directory.then_some(path))) {
        let dir = work_dir(&run.context.home, run).join(os_path(path));
        match dir.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => {
                let text = format!("{path} is a file or a link; give --checkpoint a directory of the project");
                return Err(StartFailure::System(text));
            }
            Err(_) => std::fs::create_dir(dir).map_err(|error| system(&error))?,
        }
    }
    Ok(())
}

/// The saves in a `checkpoint`, with their paths in the directory of the job if it has named them with `--checkpoint`.
fn in_work_dir(run: &LocalAttempt, checkpoint: &Manifest) -> Manifest {
    let saved = without_history(checkpoint);
    run.spec.options.checkpoint.as_ref().map(|path| prefixed(&saved, path)).unwrap_or_default()
}

/// Puts the saves into the checkpoint directory. The outer error means that the checkpoint cannot be fetched.
async fn unpack(
    run: &LocalAttempt,
    checkpoint: &Checkpoint,
    providers: &[NodeId],
) -> Result<Result<Manifest, StartFailure>, NodeError> {
    let (context, dir) = (run.context.clone(), checkpoint_dir(&run.context.home, run));
    let manifest = context.blob_link.fetch_manifest(checkpoint.bundle.manifest, providers).await?;
    run.context.blobs.note_checkpoint(run.attempt.job, checkpoint.bundle.manifest);
    if context.blobs.free_bytes()? < checkpoint.bundle.total_bytes {
        return Ok(Err(StartFailure::DiskFull));
    }
    context.blob_link.fetch_bundle(checkpoint.bundle.manifest, providers).await?;
    let saved = in_work_dir(run, &manifest);
    let mut removed = given::of_other_runs(run).await;
    removed.retain(|path| saved.get(path).is_none());
    if let Err(error) = given::forget(run, &removed) {
        return Ok(Err(system(&error)));
    }
    let keeps_given = given::in_directory(run).files.iter().any(|file| manifest.get(&file.path).is_none());
    if run.spec.options.checkpoint_paths.is_some() || keeps_given {
        return Ok(add_to_work(run, Manifest { removed, ..saved }, providers).await?.map(|()| manifest));
    }
    let files = context.blobs.put_bytes(&codec::encode(&without_history(&manifest)))?;
    let emptied = dir.clone();
    if let Err(failure) = spawn::blocking(move || remove(&emptied)).await.map_err(|_| NodeError::Closing)? {
        return Ok(Err(failure));
    }
    let unpacked = context.blob_link.unpack_bundle(files, providers, &dir).await;
    let _ = std::fs::create_dir(&dir);
    Ok(unpacked?.map(|()| manifest).map_err(unpack_failure))
}

/// Restores what the job had written beside the saves in `checkpoint`.
async fn restore_outputs(run: &LocalAttempt, checkpoint: &Manifest, providers: &[NodeId]) -> Result<(), StartFailure> {
    let (carried, options) = (earlier::for_restore(run, checkpoint).await, &run.spec.options);
    let (mut outputs, saved) = (carried.outputs.clone(), in_work_dir(run, checkpoint));
    outputs.removed.retain(|it| match options.is_saved(it) {
        true => saved.get(it).is_none(),
        false => carried.outputs.get(it).is_none(),
    });
    if outputs != Manifest::default() {
        let missing = StartFailure::BundleMissing(outputs.id());
        add_to_work(run, outputs, providers).await.map_err(|_| missing)??;
        let (work, stored) = (work_dir(&run.context.home, run), CarriedFiles::of(checkpoint).outputs);
        read_times(run, checkpoint, OUTPUT_TIMES)
            .and_then(|times| times::apply(&work, &stored, &carried.outputs, &times))
            .map_err(|error| system(&error))?;
    }
    earlier::note_restored(run, &carried).map_err(|error| system(&error))?;
    make_directory(run)
}

/// Applies `changes` to the directory of the job. The outer error means that the files cannot be fetched.
async fn add_to_work(
    run: &LocalAttempt,
    changes: Manifest,
    providers: &[NodeId],
) -> Result<Result<(), StartFailure>, NodeError> {
    let (work, id) = (work_dir(&run.context.home, run), run.context.blobs.put_bytes(&codec::encode(&changes))?);
    if let Err(error) = run.context.blob_link.unpack_bundle(id, providers, &work.join(STAGING)).await? {
        return Ok(Err(unpack_failure(error)));
    }
    // Outputs that stand in for a checkpoint have a list of their times.
    let dated = run.context.blobs.times_of(&changes)?;
    let moved = spawn::blocking(move || move_staged(&work, &changes, &dated)).await.map_err(|_| NodeError::Closing)?;
    Ok(moved.map_err(|error| system(&error)))
}

/// Replaces whatever is in the way, and follows no link.
fn move_staged(work: &Path, changes: &Manifest, dated: &FileTimes) -> std::io::Result<()> {
    let (dir, staging) = (job_files::JobDirectory::open(work)?, work.join(STAGING));
    for path in &changes.removed {
        // This ends at the first directory that is not empty.
        let _ = ancestors(path).chain([&**path]).rev().try_for_each(|it| dir.remove(&os_path(it)));
    }
    for file in changes.files.iter().filter(|file| !is_metadata_file(&file.path)) {
        let (path, is_directory) = (os_path(&file.path), file.kind == FileKind::EmptyDirectory);
        for above in ancestors(&file.path).chain(is_directory.then_some(&*file.path)).map(os_path) {
            if dir.below(&above).is_err() {
                let _ = dir.remove(&above);
                std::fs::create_dir(work.join(above))?;
            }
        }
        if matches!(file.kind, FileKind::File { .. }) {
            // Libraries cache by path and time, and all trials that are unpacked in one second would have both in common.
            let unix_ns = dated.get(&file.path, &file.kind).and_then(|unix_ns| u64::try_from(unix_ns).ok());
            let time = unix_ns.map_or_else(SystemTime::now, |unix_ns| UNIX_EPOCH + Duration::from_nanos(unix_ns));
            std::fs::File::open(staging.join(&path))?.set_modified(time)?;
        }
        if !is_directory {
            let rename = || std::fs::rename(staging.join(&path), work.join(&path));
            rename().or_else(|_| job_files::remove_tree(work.join(&path)).and_then(|()| rename()))?;
        }
    }
    job_files::remove_tree(staging)
}

fn remove(dir: &Path) -> Result<(), StartFailure> {
    match job_files::remove_tree(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(system(&error)),
        _ => Ok(()),
    }
}

fn apply_times(run: &LocalAttempt, checkpoint: &Manifest) -> std::io::Result<()> {
    let saved = without_history(checkpoint);
    times::apply(&checkpoint_dir(&run.context.home, run), &saved, &saved, &read_times(run, checkpoint, TIMES)?)
}

fn read_times(run: &LocalAttempt, checkpoint: &Manifest, path: &str) -> std::io::Result<Vec<u8>> {
    let Some((content, size)) = bundle::file(checkpoint, path) else { return Ok(Vec::new()) };
    run.context.blobs.read_small(content, size).map_err(std::io::Error::other)
}

/// Starts the track file with the metrics in the checkpoint, and remembers what was restored. Blocks.
fn continue_history(
    run: &LocalAttempt,
    (checkpoint, manifest): (Checkpoint, &Manifest),
    tried_first: Vec<Checkpoint>,
) -> std::io::Result<()> {
    apply_times(run, manifest)?;
    if let Some((track, _)) = bundle::file(manifest, TRACK) {
        let earlier = BufReader::new(run.context.blobs.open_blob(track).map_err(std::io::Error::other)?);
        let mut track = BufWriter::new(job_files::append_to(&track_path(&run.context.home, run.attempt), LOG_MODE)?);
        metrics::continue_track(earlier, checkpoint.saved_unix_ms, &mut track)?;
        track.flush()?;
        imports::note_restored(run, &without_history(manifest), &earlier::restored(run).outputs);
    }
    // The trials of a sweep pause and continue all the time.
    if run.spec.capture && trials::params_line(run).is_none() {
        let resumed = run.spec.options.resume.as_ref().filter(|resume| resume.checkpoints.contains(&checkpoint));
        let origin = resumed.map(|resume| format!(" of job {}", resume.job)).unwrap_or_default();
        let which = if tried_first.is_empty() { "; no reachable node has the one after it" } else { "" };
        let size = ByteSize(saved_files(manifest).total_bytes());
        note_in_log(run, &format!("continuing from a checkpoint{origin} with {size}{which}"));
    }
    let storing = &run.state;
    let mut saving = lock(&storing.saving);
    (saving.last, saving.restored_from) = (Some(checkpoint), tried_first);
    storing.restored_unix_ms.get_or_init(|| checkpoint.saved_unix_ms);
    Ok(())
}

/// Takes the restored files as the state from which changes count. Call it when nothing but the job will change them
/// any more. Blocks.
pub(crate) fn begin_watch(run: &LocalAttempt) -> Result<(), StartFailure> {
    let storing = &run.state;
    let mut saving = lock(&storing.saving);
    if saving.last.is_none() && run.spec.options.checkpoint.is_none() && !has_parts(run) {
        saving.unpacked = Manifest::default();
        return Ok(());
    }
    let (unpacked, opened) = (std::mem::take(&mut saving.unpacked), open(&run.context.home, run));
    let Some((dir, _)) = opened.ok().filter(|_| has_own_files(run)) else { return Ok(()) };
    if run.spec.options.checkpoint.is_some() {
        given::remember(run, &dir, &unpacked).map_err(|error| system(&error))?;
    }
    if saving.last.is_some() {
        saving.watch = SaveWatch::restored(listing::list(run, &dir).0, read_note(&unpacked, LOGS));
        saving.began = std::time::Instant::now();
    }
    if has_parts(run) {
        listing::remember(run, RESTORED, &listing::saves(run, &dir).0).map_err(|error| system(&error))?;
    }
    Ok(())
}

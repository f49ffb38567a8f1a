//! Stores the checkpoint directory of a running attempt whenever it has a complete save. The core announces the
//! checkpoint, and a second node copies it.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use blobs::{Collecting, PackError};
use job_files::JobDirectory;
use proto::checkpoint::carried::CarriedFiles;
use proto::checkpoint::files::{self, COMPLETE_MARKER, FREED, LOGS, OUTPUT_TIMES, STORED_MARKER, TIMES, TRACK};
use proto::checkpoint::parts::JoinedListing;
use proto::checkpoint::saves::DirectoryListing;
use proto::history::record::{AttemptKey, Checkpoint, JobRecord};
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::model::job::BundleRef;
use proto::{AttemptId, Manifest, ManifestFile};
use rules::checkpoint::known;

use super::listing::{self, has_git_credentials, unix_ns};
use super::{Saving, beside, earlier, given, has_checkpoints, has_parts, keep_present, open, parts, times};
use crate::bundle::read_manifest;
use crate::bundle::store_manifest;
use crate::context::unix_ms;
use crate::jobs::attempt::layout::{
    attempt_dir, checkpoint_dir, log_path, note_in_log, note_skipped, track_path, work_dir,
};
use crate::jobs::attempt::masks;
use crate::jobs::tracks::{imports, tracking};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn;
use crate::spawn::lock;

/// Minimum interval between two listings.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Listing many files is slow. The pause is at least this many times as long as the last listing.
const PAUSE_FACTOR: u32 = 5;
/// Time until a checkpoint that could not be stored is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// A second node gets this time to copy a checkpoint, plus one second for each [`COPY_BYTES_PER_S`].
const COPY_PATIENCE: Duration = Duration::from_secs(20);
const COPY_BYTES_PER_S: u64 = 5 << 20;

/// Stores checkpoints until the task is aborted. `before_first` runs when the job has saved for the first time.
pub(crate) async fn keep_storing(
    jobs: Arc<Jobs>,
    run: LocalAttempt,
    before_first: impl Future<Output = ()>,
    on_saved: impl Fn(Checkpoint) + Clone + Send + 'static,
) {
    if run.attempt.node_rank() > 0 && has_parts(&run) {
        return parts::keep_freeing(run).await;
    }
    let (storing, mut pause) = (run.state.clone(), LOOK_EVERY);
    let mut uncopied: Option<(BundleRef, Instant)> = None;
    let mut failure: Option<String> = None;
    let mut before_first = Some(before_first);
    while has_checkpoints(&run) && run.attempt.node_rank() == 0 {
        tokio::time::sleep(pause).await;
        let (shared, began) = ((jobs.clone(), run.clone(), storing.clone()), Instant::now());
        let looked = spawn::blocking(move || look(&shared.0, &shared.1, &mut lock(&shared.2.saving))).await;
        let Ok((due, obstacle)) = looked else { return };
        pause = LOOK_EVERY.max(began.elapsed() * PAUSE_FACTOR);
        if let Some(dir) = due {
            // The record names two checkpoints. If saves were stored faster than they are copied, no other node would
            // have either of them.
            if let Some((bundle, since)) = uncopied
                && is_being_copied(&run, bundle, since).await
            {
                continue;
            }
            if let Some(before_first) = before_first.take() {
                before_first.await;
            }
            let (run, storing, on_saved) = (run.clone(), storing.clone(), on_saved.clone());
            let work = move || {
                let mut saving = lock(&storing.saving);
                let stored = store(&run, &mut saving, &dir)?;
                // This is sent under the lock, so it arrives before the end of the attempt.
                stored.into_iter().for_each(on_saved);
                Ok::<_, String>(stored)
            };
            let Ok(stored) = spawn::blocking(work).await else { return };
            failure = stored.as_ref().err().cloned();
            uncopied = stored.ok().flatten().map(|stored| (stored.bundle, Instant::now())).or(uncopied);
            pause = if failure.is_some() { RETRY_AFTER } else { pause };
        }
        let problem = failure.clone().or(obstacle).unwrap_or_default();
        let before = std::mem::replace(&mut lock(&storing.notices).checkpoint, problem.clone());
        if before.is_empty() && !problem.is_empty() {
            note_in_log(&run, &format!("no checkpoint is stored of the last save: {problem}"));
        }
    }
}

/// Follows the saves like [`keep_storing`], but stores none.
pub(crate) async fn keep_looking(jobs: &Arc<Jobs>, run: &LocalAttempt) {
    while has_checkpoints(run) {
        tokio::time::sleep(LOOK_EVERY).await;
        let (jobs, run) = (jobs.clone(), run.clone());
        if spawn::blocking(move || drop(look(&jobs, &run, &mut lock(&run.state.saving)))).await.is_err() {
            return;
        }
    }
}

/// Whether no other node has a checkpoint that was stored at `since`, and one may still get it.
pub(crate) async fn is_being_copied(run: &LocalAttempt, bundle: BundleRef, since: Instant) -> bool {
    let is_in_time = since.elapsed() < COPY_PATIENCE + Duration::from_secs(bundle.total_bytes / COPY_BYTES_PER_S);
    is_in_time
        && run.context.event_loop.providers().await.is_ok_and(|others| !others.is_empty())
        && run
            .replication
            .holders(&[rules::keeping::Root::manifest(bundle.manifest)])
            .await
            .is_ok_and(|holders| holders.iter().all(|&it| it == run.context.me))
}

/// Returns the directory if it should be stored now, and else why it has not been stored for long. Blocks.
fn look(jobs: &Arc<Jobs>, run: &LocalAttempt, saving: &mut Saving) -> (Option<JobDirectory>, Option<String>) {
    if jobs.yields_to_owner(run) {
        // A job may be paused in the middle of a save. That time is no rest.
        saving.began = (saving.began + LOOK_EVERY).min(Instant::now());
        return (None, None);
    }
    let Ok((dir, _)) = open(&run.context.home, run) else {
        let is_link = checkpoint_dir(&run.context.home, run).is_symlink();
        return (
            None,
            is_link.then(|| "the checkpoint directory is a link; give its target to --checkpoint".to_owned()),
        );
    };
    let Some(joined) = saving.parts.list(run, &dir, saving.watch.logs()) else {
        // The writes of a rank to a mount wait while its node is out of reach.
        saving.began = (saving.began + LOOK_EVERY).min(Instant::now());
        return (None, None);
    };
    let now = saving.began.elapsed();
    saving.watch.look(now, &joined.all);
    let is_whole = !joined.awaits_marks && joined.is_of_one_save(unix_ns(SystemTime::now()), saving.watch.logs());
    if is_whole && saving.watch.is_due(now) { (Some(dir), None) } else { (None, saving.watch.obstacle(now)) }
}

/// Stores the save of the last listing. `None` if it has changed meanwhile, or if the last checkpoint has it. Blocks.
fn store(run: &LocalAttempt, saving: &mut Saving, dir: &JobDirectory) -> Result<Option<Checkpoint>, String> {
    let is_unchanged = |saving: &mut Saving| {
        saving.parts.list(run, dir, saving.watch.logs()).is_some_and(|now| saving.watch.is_same_save(&now.all.files))
    };
    if !is_unchanged(saving) {
        return Ok(None);
    }
    let files = collect(run, dir, None, false, saving.last.is_none()).map_err(|error| error.to_string())?;
    let others = parts::RankParts::store(run)?;
    if !is_unchanged(saving) {
        let mixed = run.context.blobs.put_bytes(&codec::encode(&files)).map_err(|error| error.to_string())?;
        run.context.blobs.note_checkpoint(run.attempt.job, mixed);
        return Ok(None);
    }
    let files = saving.parts.fetch(run, files, others)?;
    let stored = record(run, saving, &files, true).map_err(|error| error.to_string())?;
    saving.watch.on_stored(saving.began.elapsed());
    if saving.watch.uses_markers() && has_parts(run) {
        parts::confirm(run, (1..run.spec.round().len()).collect());
    }
    // This fails if the job uses no marker.
    let _ = dir.rename(COMPLETE_MARKER, STORED_MARKER);
    Ok(stored)
}

/// Stores the saves in the directory, or `only` these. With `explains`, the log names what cannot be stored. Blocks.
pub(super) fn collect(
    run: &LocalAttempt,
    dir: &JobDirectory,
    only: Option<&DirectoryListing>,
    has_ended: bool,
    explains: bool,
) -> Result<Manifest, PackError> {
    let path = checkpoint_dir(&run.context.home, run);
    let options = &run.spec.options;
    let submitted = given::in_directory(run);
    let is_whole = options.checkpoint_paths.is_none() && submitted.files.is_empty();
    let chosen = (!is_whole).then(|| (listing::saves(run, dir), submitted));
    let is_one_directory = options.checkpoint_paths.is_none();
    let is_ignored = |path: &str| {
        let is_chosen = chosen.as_ref().is_none_or(|((files, directories), submitted)| {
            let is_named = || options.is_saved(path) && options.saved_paths().all(|(made, _)| made != path);
            let is_new = || submitted.get(path).is_none() && (is_one_directory || is_named());
            files.contains_key(path) || (directories.contains_key(path) && is_new())
        });
        !is_chosen || only.is_some_and(|only| !only.contains_key(path)) || has_git_credentials(dir, path)
    };
    // The hashes of chosen files are remembered apart from those of the submitted ones.
    let key = if is_whole { path.clone() } else { attempt_dir(&run.context.home, run.attempt).join("saves") };
    let how = Collecting { dir, path: &key, original: None, is_ignored: &is_ignored, has_ended };
    let outputs = run.context.blobs.collect(how)?;
    if explains {
        note_skipped(run, "not in the checkpoint", &outputs);
    }
    let mut files = files::without_history(&outputs.manifest);
    make_links_relative(&mut files, &path, "");
    let Some(marker) = files.get(COMPLETE_MARKER).cloned() else { return Ok(files) };
    let renamed = vec![ManifestFile { path: STORED_MARKER.to_owned(), ..marker }];
    Ok(files.overlaid(&Manifest { files: renamed, removed: vec![COMPLETE_MARKER.to_owned()] }))
}

/// A program may have resolved the links in the path of its directory. The directory itself may have been moved.
pub(crate) fn make_links_relative(files: &mut Manifest, root: &std::path::Path, inside: &str) {
    if !files.files.iter().any(|file| matches!(file.kind, proto::model::blob::FileKind::Link(_))) {
        return;
    }
    files.make_links_relative(root, inside);
    if let Some(fixed) = exec::place::fixed(root) {
        files.make_links_relative(&fixed, inside);
    }
    if let Some((Ok(parent), name)) = root.parent().map(std::fs::canonicalize).zip(root.file_name()) {
        files.make_links_relative(&parent.join(name), inside);
    }
}

/// The checkpoint from which the job would continue now. Blocks.
pub(super) fn newest(run: &LocalAttempt, saving: &Saving, record: &JobRecord) -> Option<Manifest> {
    let checkpoint = saving.last.or_else(|| known(&run.spec, record).first().copied())?;
    read_manifest(&run.context.blobs, checkpoint.bundle.manifest).ok()
}

/// The other outputs of all ranks, and the artifacts, for a checkpoint with `saved_bytes`. Blocks.
fn carried(run: &LocalAttempt, saving: &mut Saving, saved_bytes: Option<u64>) -> CarriedFiles {
    let restored = earlier::restored(run);
    let outputs = saving.beside.store(run, &restored.outputs, saved_bytes);
    let own =
        tracking::current(&run.context, &run.tracks, run.attempt, true).map(|tracked| beside::artifacts(run, &tracked));
    let artifacts = restored.artifacts.then(&own.unwrap_or_default());
    CarriedFiles { outputs: saving.parts.add_beside(run, outputs, &restored.outputs), artifacts }
}

/// Makes a durable checkpoint of `saved` and of the metrics and logs so far. If the job `goes_on`, it also has the other
/// outputs. `None` if it would have nothing new. Blocks.
pub(super) fn record(
    run: &LocalAttempt,
    saving: &mut Saving,
    saved: &Manifest,
    goes_on: bool,
) -> Result<Option<Checkpoint>, PackError> {
    let (context, job) = (&run.context, run.attempt.job);
    let record = context.job(job).ok().flatten().unwrap_or_default();
    let (before, shown) = (newest(run, saving, &record).unwrap_or_default(), files::saved_files(saved));
    // A job may remove its save before it writes the next one.
    let has_lost_save = files::has_lost_save(&before, saved, saving.watch.logs());
    if shown.files.is_empty() || has_lost_save || files::without_history(&before) == *saved {
        return Ok(None);
    }
    let has_log = |attempt: AttemptId| {
        let is_it = |key: &AttemptKey| key.id(job) == attempt;
        record.attempts.iter().any(|(key, it)| is_it(key) && it.finished.as_ref().is_some_and(|it| it.log.is_some()))
    };
    let lost = files::logs(&before).filter(|(of, _)| of.job == job && *of != run.attempt && !has_log(*of));
    let times = open(&context.home, run).map(|(dir, _)| times::read(&dir, saved, &saving.parts.joined));
    let mut history = carried(run, saving, goes_on.then(|| shown.total_bytes())).entries();
    history.files.extend(lost.map(|(_, file)| file.clone()));
    keep_present(run, &mut history);
    let output_times = JobDirectory::open(&work_dir(&context.home, run))
        .map(|dir| times::read(&dir, &CarriedFiles::of(&history).outputs, &JoinedListing::default()));
    history.files.extend([files::note(LOGS, saving.watch.logs()), files::note(FREED, &saving.parts.joined.freed)]);
    imports::before_checkpoint(run);
    let own = [
        (TRACK.to_owned(), track_path(&context.home, run.attempt)),
        (files::log_path(run.attempt), log_path(&context.home, run.attempt)),
    ];
    for (path, file) in own.into_iter().filter(|(_, file)| file.symlink_metadata().is_ok_and(|meta| meta.is_file())) {
        let copy = masks::masked_copy(&context.home, run.attempt, &file);
        let copy = copy.map_err(|source| blobs::BlobError::Io { verb: "mask", path: file.clone(), source })?;
        let (content, size) = context.blobs.put_growing(copy.as_ref().map_or(&file, |copy| copy.path()))?;
        history.files.push(ManifestFile { path, kind: FileKind::File { content, size, executable: false } });
    }
    for (path, times) in [(TIMES, times.ok()), (OUTPUT_TIMES, output_times.ok())] {
        let Some(times) = times else { continue };
        let kind =
            FileKind::File { content: context.blobs.put_bytes(&times)?, size: times.len() as u64, executable: false };
        history.files.push(ManifestFile { path: path.to_owned(), kind });
    }
    let manifest = store_manifest(&context.blobs, &files::merged(saved, &history))?.manifest;
    run.context.blobs.note_checkpoint(job, manifest);
    let files = u32::try_from(shown.files.len()).unwrap_or(u32::MAX);
    let bundle = BundleRef { manifest, total_bytes: shown.total_bytes(), files };
    saving.last = Some(Checkpoint { bundle, saved_unix_ms: saving.watch.saved_unix_ms().unwrap_or_else(unix_ms) });
    Ok(saving.last)
}

//! Stores the checkpoint directory of a running attempt whenever it has a complete save. The core announces the
//! checkpoint, and a second node copies it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use blobs::{Collecting, PackError};
use job_files::JobDirectory;
use proto::blob::FileKind;
use proto::checkpoint::files::{self, COMPLETE_MARKER, STORED_MARKER, TIMES, TRACK};
use proto::checkpoint::known;
use proto::checkpoint::saves::{DirectoryListing, is_same_save};
use proto::core_io::Run;
use proto::job::BundleRef;
use proto::record::{AttemptKey, Checkpoint, JobRecord};
use proto::{AttemptId, Manifest, ManifestFile, codec};

use super::{Saving, has_checkpoints, open, parts, times};
use crate::bundle::read_manifest;
use crate::bundle::store_manifest;
use crate::context::unix_ms;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::{checkpoint_dir, log_path, note_in_log, note_skipped, track_path};
use crate::jobs::tracks::imports;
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

/// Stores checkpoints until the task is aborted.
pub(crate) async fn keep_storing(
    jobs: Arc<Jobs>,
    run: Arc<Run>,
    on_saved: impl Fn(Checkpoint) + Clone + Send + 'static,
) {
    let (storing, mut pause) = (jobs.storing.of(run.attempt), LOOK_EVERY);
    let mut uncopied: Option<(BundleRef, Instant)> = None;
    let mut failure: Option<String> = None;
    while has_checkpoints(&run) && run.attempt.node_rank() == 0 {
        tokio::time::sleep(pause).await;
        let (shared, began) = ((jobs.clone(), run.clone(), storing.clone()), Instant::now());
        let looked = spawn::blocking(move || look(&shared.0, &shared.1, &mut lock(&shared.2.saving))).await;
        let Ok((due, obstacle)) = looked else { return };
        pause = LOOK_EVERY.max(began.elapsed() * PAUSE_FACTOR);
        if let Some((dir, listing)) = due {
            // The record names two checkpoints. If saves were stored faster than they are copied, no other node would
            // have either of them.
            if let Some((bundle, since)) = uncopied
                && is_being_copied(&jobs, bundle, since).await
            {
                continue;
            }
            let (jobs, run, storing, on_saved) = (jobs.clone(), run.clone(), storing.clone(), on_saved.clone());
            let work = move || {
                let mut saving = lock(&storing.saving);
                let stored = store(&jobs, &run, &mut saving, (&dir, &listing))?;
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
            note_in_log(&jobs, &run, &format!("no checkpoint is stored of the last save: {problem}"));
        }
    }
}

/// Whether no other node has a checkpoint that was stored at `since`, and one may still get it.
pub(crate) async fn is_being_copied(jobs: &Jobs, bundle: BundleRef, since: Instant) -> bool {
    let is_in_time = since.elapsed() < COPY_PATIENCE + Duration::from_secs(bundle.total_bytes / COPY_BYTES_PER_S);
    is_in_time
        && jobs.context.event_loop.providers().await.is_ok_and(|others| !others.is_empty())
        && jobs
            .replication
            .holders(&[proto::keeping::Root::manifest(bundle.manifest)])
            .await
            .is_ok_and(|holders| holders.iter().all(|&it| it == jobs.context.me))
}

/// Returns the directory if it should be stored now, and else why it has not been stored for long. Blocks.
fn look(
    jobs: &Arc<Jobs>,
    run: &Run,
    saving: &mut Saving,
) -> (Option<(JobDirectory, DirectoryListing)>, Option<String>) {
    if jobs.yields_to_owner(run) {
        // A job may be paused in the middle of a save. That time is no rest.
        saving.began = (saving.began + LOOK_EVERY).min(Instant::now());
        return (None, None);
    }
    let Ok((dir, _)) = open(&jobs.context.home, run) else {
        let is_link = checkpoint_dir(&jobs.context.home, run).is_symlink();
        return (
            None,
            is_link.then(|| "the checkpoint directory is a link; give its target to --checkpoint".to_owned()),
        );
    };
    let Some(listing) = saving.parts.list(jobs, run, &dir) else { return (None, None) };
    let (joined, now) = (&saving.parts.joined, saving.began.elapsed());
    let is_open = |path: &str| {
        if joined.ranks.contains_key(path) { joined.open.contains(path) } else { parts::is_open(&dir, path) }
    };
    saving.watch.look(now, listing.clone(), is_open);
    let is_due = saving.watch.is_due(now) && !joined.awaits_marks && joined.is_of_one_save(parts::now_unix_ns());
    if is_due { (Some((dir, listing)), None) } else { (None, saving.watch.obstacle(now)) }
}

/// Stores the save that `listing` shows. `None` if it has changed meanwhile, or if the last checkpoint has it. Blocks.
fn store(
    jobs: &Arc<Jobs>,
    run: &Run,
    saving: &mut Saving,
    (dir, listing): (&JobDirectory, &DirectoryListing),
) -> Result<Option<Checkpoint>, String> {
    let is_unchanged =
        |saving: &mut Saving| saving.parts.list(jobs, run, dir).is_some_and(|now| is_same_save(listing, &now));
    if !is_unchanged(saving) {
        return Ok(None);
    }
    let files = collect(jobs, run, dir, false, saving.last.is_none()).map_err(|error| error.to_string())?;
    let others = saving.parts.store(jobs, run)?;
    if !is_unchanged(saving) {
        let mixed = jobs.context.blobs.put_bytes(&codec::encode(&files)).map_err(|error| error.to_string())?;
        jobs.context.blobs.note_checkpoint(run.attempt.job, mixed);
        return Ok(None);
    }
    let files = saving.parts.fetch(jobs, run, files, others)?;
    let stored = record(jobs, run, saving, &files).map_err(|error| error.to_string())?;
    saving.watch.on_stored(saving.began.elapsed());
    if saving.watch.uses_markers() {
        parts::confirm(jobs, run, (1..run.spec.round().len()).collect());
    }
    // This fails if the job uses no marker.
    let _ = dir.rename(COMPLETE_MARKER, STORED_MARKER);
    Ok(stored)
}

/// Stores the files of the directory. `explains` says whether the log names those that cannot be stored. Blocks.
pub(super) fn collect(
    jobs: &Jobs,
    run: &Run,
    dir: &JobDirectory,
    has_ended: bool,
    explains: bool,
) -> Result<Manifest, PackError> {
    let path = checkpoint_dir(&jobs.context.home, run);
    let how = Collecting { dir, path: &path, original: None, is_ignored: &|_| false, has_ended };
    let outputs = jobs.context.blobs.collect(how)?;
    if explains {
        note_skipped(jobs, run, "not in the checkpoint", &outputs);
    }
    let mut files = files::without_history(&outputs.manifest);
    make_links_relative(&mut files, &path, "");
    let Some(marker) = files.get(COMPLETE_MARKER).cloned() else { return Ok(files) };
    let renamed = vec![ManifestFile { path: STORED_MARKER.to_owned(), ..marker }];
    Ok(files.overlaid(&Manifest { files: renamed, removed: vec![COMPLETE_MARKER.to_owned()] }))
}

/// A program may have resolved the links in the path of its directory. The directory itself may have been moved.
pub(crate) fn make_links_relative(files: &mut Manifest, root: &std::path::Path, inside: &str) {
    files.make_links_relative(root, inside);
    if let Some(fixed) = exec::place::fixed(root) {
        files.make_links_relative(&fixed, inside);
    }
    if let Some((Ok(parent), name)) = root.parent().map(std::fs::canonicalize).zip(root.file_name()) {
        files.make_links_relative(&parent.join(name), inside);
    }
}

/// The checkpoint from which the job would continue now. Blocks.
pub(super) fn newest(jobs: &Jobs, run: &Run, saving: &Saving, record: &JobRecord) -> Option<Manifest> {
    let checkpoint = saving.last.or_else(|| known(&run.spec, record).first().copied())?;
    read_manifest(&jobs.context.blobs, checkpoint.bundle.manifest).ok()
}

/// Makes a durable checkpoint of `saved` and of the metrics and logs so far. `None` if it would have nothing new. Blocks.
pub(super) fn record(
    jobs: &Jobs,
    run: &Run,
    saving: &mut Saving,
    saved: &Manifest,
) -> Result<Option<Checkpoint>, PackError> {
    let (context, job) = (&jobs.context, run.attempt.job);
    let record = context.job(job).ok().flatten().unwrap_or_default();
    let (before, shown) = (newest(jobs, run, saving, &record).unwrap_or_default(), files::saved_files(saved));
    // A job may remove its save before it writes the next one.
    let has_lost_save = files::has_save(&before) && !files::has_save(saved);
    if shown.files.is_empty() || has_lost_save || files::without_history(&before) == *saved {
        return Ok(None);
    }
    let has_log = |attempt: AttemptId| {
        let is_it = |key: &AttemptKey| key.id(job) == attempt;
        record.attempts.iter().any(|(key, it)| is_it(key) && it.finished.as_ref().is_some_and(|it| it.log.is_some()))
    };
    let lost = files::logs(&before).filter(|(of, _)| of.job == job && *of != run.attempt && !has_log(*of));
    let mut history = Manifest { files: lost.map(|(_, file)| file.clone()).collect(), removed: Vec::new() };
    history
        .files
        .retain(|file| matches!(file.kind, FileKind::File { content, .. } if context.blobs.has(content).is_some()));
    imports::before_checkpoint(jobs, run);
    let own = [
        (TRACK.to_owned(), track_path(&context.home, run.attempt)),
        (files::log_path(run.attempt), log_path(&context.home, run.attempt)),
    ];
    for (path, file) in own.into_iter().filter(|(_, file)| file.symlink_metadata().is_ok_and(|meta| meta.is_file())) {
        let (content, size) = context.blobs.put_growing(&file)?;
        history.files.push(ManifestFile { path, kind: FileKind::File { content, size, executable: false } });
    }
    if let Ok((dir, _)) = open(&context.home, run) {
        let times = times::read(&dir, saved, &saving.parts.joined);
        let kind =
            FileKind::File { content: context.blobs.put_bytes(&times)?, size: times.len() as u64, executable: false };
        history.files.push(ManifestFile { path: TIMES.to_owned(), kind });
    }
    let manifest = store_manifest(&context.blobs, &saved.overlaid(&history))?.manifest;
    jobs.context.blobs.note_checkpoint(job, manifest);
    let files = u32::try_from(shown.files.len()).unwrap_or(u32::MAX);
    let bundle = BundleRef { manifest, total_bytes: shown.total_bytes(), files };
    saving.last = Some(Checkpoint { bundle, saved_unix_ms: saving.watch.saved_unix_ms().unwrap_or_else(unix_ms) });
    Ok(saving.last)
}

//! The steps that store what an ended attempt has left: its outputs and its log become blobs. `life.rs` has their order.
//! The directory is kept until the end is durable in the log. After a crash before that, they are repeated.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use job_files::JobDirectory;
use proto::checkpoint::carried::Artifacts;
use proto::checkpoint::files::{merged, output_path};
use proto::ending::set_apart;
use proto::history::event::{AttemptFinished, INLINE_MAX, LogRef};
use proto::history::record::{AttemptKey, Checkpoint};
use proto::model::job::{BundleRef, LostReason};
use proto::sweep::trial::is_trial;
use proto::{AttemptId, ContentId, Ending, JobState, Manifest};
use rules::ending::EndingCause;
use rules::scheduling::verdict::{JobVerdict, judge};
use rustix::fs::OFlags;

use crate::bundle;
use crate::bundle::store_manifest;
use crate::error::is_out_of_files;
use crate::jobs::attempt::collected::Collected;
use crate::jobs::attempt::layout;
use crate::jobs::attempt::layout::{note_in_log, note_skipped};
use crate::jobs::attempt::masks;
use crate::jobs::attempt::retries::remove_temporary_files;
use crate::jobs::checkpoints::ending::{self, LastSave};
use crate::jobs::checkpoints::listing::has_git_credentials;
use crate::jobs::checkpoints::store::{is_being_copied, make_links_relative};
use crate::jobs::checkpoints::{self, earlier, has_own_files, parts};
use crate::jobs::results::early::EarlyResults;
use crate::jobs::results::{edge, log_times, script_directory, times, written};
use crate::jobs::tracks::tracking;
use crate::jobs::{Jobs, LocalAttempt};
use crate::small_outputs;
use crate::spawn::lock;
use blobs::{BlobError, Collecting, Outputs, PackError};
use exec::protocol::Ended;

/// Interval at which a node that shuts down checks whether a second node has the last checkpoint.
const COPY_CHECK_EVERY: Duration = Duration::from_millis(200);

/// Waits for the second copy of the last checkpoint if the node is about to leave, and the job continues elsewhere.
pub(super) async fn await_copy(run: &LocalAttempt, ending: &Ending, checkpoint: Checkpoint) {
    let since = Instant::now();
    while *ending == Ending::Lost(LostReason::RunnerDown) && is_being_copied(run, checkpoint.bundle, since).await {
        tokio::time::sleep(COPY_CHECK_EVERY).await;
    }
}

/// Stores the metrics, the artifacts with the `earlier` ones, the log and the runtime information. Blocks.
pub(super) fn store_records(
    jobs: &Jobs,
    run: &LocalAttempt,
    mut finished: AttemptFinished,
    earlier: &Artifacts,
) -> Result<Collected, PackError> {
    let mut update = tracking::seal(jobs, run)?;
    let (log, inline) = match log(run) {
        // The other nodes can only take a job that has not started here once its end is recorded.
        Err(BlobError::Io { source, .. }) if finished.started_unix_ms == 0 && is_out_of_files(&source) => (None, None),
        stored => stored?.unzip(),
    };
    let mut inline = inline.unwrap_or_default();
    finished.log = log;
    earlier::add_artifacts(run, earlier.clone(), &mut update)?;
    if run.attempt.node_rank() == 0 {
        jobs.archives.enqueue_job(run, run.user().is_some());
    }
    let read = |id| run.context.blobs.read_small(id, small_outputs::BYTES_MAX).ok();
    inline.extend(finished.outputs.and_then(|outputs| small_outputs::contents(outputs, read)).unwrap_or_default());
    if finished.started_unix_ms > 0 {
        let of_trial = update.as_mut().and_then(|it| it.tracked.as_mut()).filter(|_| is_trial(&run.spec));
        let (content, bytes) = jobs.runtime_infos.of(jobs, run, of_trial.map(|tracked| &mut tracked.summary));
        finished.runtime_info = Some(content);
        inline.extend(bytes);
    }
    if run.context.store.check_room().is_err() {
        remove_temporary_files(run);
    }
    Ok(Collected { finished: Box::new(finished), inline, update: update.map(Box::new), trace: None, used: None })
}

/// Whether the job ends with this attempt, as far as this node knows. Blocks.
fn is_last_attempt(run: &LocalAttempt, result: &AttemptFinished) -> bool {
    let job = run.attempt.job;
    let mut record = run.context.job(job).ok().flatten().unwrap_or_default();
    let is_stopped =
        record.stop.is_some() || run.context.group(job.group).ok().flatten().is_some_and(|it| it.stop.is_some());
    record.attempts.entry(AttemptKey::of(run.attempt, run.context.me)).or_default().finished =
        Some(result.clone().into());
    let decided = (run.attempt, run.context.me);
    matches!(judge(&run.spec, job, &record, is_stopped), JobVerdict::Done { attempt, .. } if attempt == Some(decided))
}

/// Stores the checkpoint directory and the outputs, with those that earlier attempts have `left`. Blocks.
pub(super) fn store_files(
    jobs: &Jobs,
    run: &LocalAttempt,
    result: &AttemptFinished,
    last: LastSave,
    left: &Manifest,
) -> Result<(Option<BundleRef>, Option<Checkpoint>), PackError> {
    let has_completed = result.ending.state() == JobState::Completed;
    if (has_completed && !run.spec.keep_outputs) || (!run.spec.round().is_empty() && !ending::has_run(run, result)) {
        return Ok((None, None));
    }
    if run.attempt.node_rank() > 0 {
        return Ok((if has_own_files(run) { store_files_of_rank(run, result)? } else { None }, None));
    }
    let modes = edge::modes(run)?;
    let saves = checkpoints::open(&run.context.home, run).ok().filter(|_| run.spec.options.checkpoint.is_none());
    let saves = saves.as_ref().map(|(dir, _)| dir);
    let written = times::read(run, saves)?;
    let save = ending::store_last(run, last, has_completed)?;
    if !run.spec.keep_outputs {
        return Ok((None, save.checkpoint));
    }
    let mut made = outputs(run, result, last != LastSave::None)?;
    made.manifest = script_directory::complete(jobs, run, made.manifest)?;
    let is_last = has_completed || (last != LastSave::None && is_last_attempt(run, result));
    let restored = earlier::restored(run).outputs;
    let of_all_ranks = lock(&run.state.saving).parts.add_beside(run, made.manifest.clone(), &restored);
    let left = if result.started_unix_ms > 0 { &earlier::inherited(run, left, &of_all_ranks) } else { left };
    let unsaved = merged(left, &of_all_ranks);
    let saves_path = output_path(&run.spec, &unsaved);
    let (mut manifest, incomplete) = save.add_to(run, unsaved, is_last);
    make_links_relative(&mut manifest, &layout::work_dir(&run.context.home, run), "");
    let manifest = written::with_repeated_saves(run, manifest)?;
    let manifest = edge::with_modes(run, manifest, &made, &modes)?;
    let mut manifest = edge::with_private_files(run, manifest)?;
    let is_empty = manifest.files.is_empty() && manifest.removed.is_empty();
    if !is_empty {
        let places = Vec::from_iter([&saves_path].into_iter().chain(&incomplete).map(String::as_str));
        written.attach(run, result, &mut manifest, (saves, &places))?;
    }
    let bundle = if is_empty { None } else { Some(store_manifest(&run.context.blobs.promising(), &manifest)?) };
    note_skipped(run, "output not stored", &made);
    let AttemptId { job, epoch, number } = run.attempt;
    let get = format!("fnode job get {job} --attempt {epoch}.{number}");
    if result.has_vanished() && bundle.is_some() {
        note_in_log(run, &format!("{}; {get} has them", EndingCause::Crash));
    }
    if let Some(path) = incomplete.filter(|_| last == LastSave::Incomplete) {
        note_in_log(run, &format!("the last save may be incomplete, so it is no checkpoint; {get} has it in {path}"));
    }
    Ok((bundle, save.checkpoint))
}

/// Stores what a higher rank leaves to rank 0: its outputs, and its part of the checkpoint. Blocks.
fn store_files_of_rank(run: &LocalAttempt, result: &AttemptFinished) -> Result<Option<BundleRef>, PackError> {
    let mut made = if run.spec.keep_outputs { outputs(run, result, true)? } else { Outputs::default() };
    note_skipped(run, "output not stored", &made);
    make_links_relative(&mut made.manifest, &layout::work_dir(&run.context.home, run), "");
    let all = parts::add_own(run, made.manifest)?;
    (all != Manifest::default()).then(|| store_manifest(&run.context.blobs, &all)).transpose()
}

/// The files in the working directory. With `has_save`, a checkpoint directory in it was stored separately.
fn outputs(run: &LocalAttempt, result: &AttemptFinished, has_save: bool) -> Result<Outputs, PackError> {
    let has_started = result.started_unix_ms > 0 || run.attempt.node_rank() > 0;
    let start = layout::start_files(&run.context.home, run.attempt).map(Arc::new);
    let start = start.or_else(|| bundle::submitted_files(&run.context.blobs, &run.spec));
    let original = start.as_deref();
    let path = layout::work_dir(&run.context.home, run);
    let dir = match JobDirectory::open(&path) {
        Ok(dir) => dir,
        Err(source) if path.symlink_metadata().is_ok_and(|meta| meta.is_dir()) => {
            // The job may have closed its directory.
            let _ = job_files::repair_directory(&path);
            JobDirectory::open(&path).map_err(|_| PackError::Unreadable { path: path.clone(), source })?
        }
        Err(_) => {
            if has_started && !result.has_vanished() {
                note_in_log(run, "cannot store the outputs: the job has removed or replaced its directory");
            }
            return Ok(Outputs::default());
        }
    };
    let is_ignored = |path: &str| {
        let is_secret = has_git_credentials(&dir, path);
        if is_secret {
            note_in_log(run, &format!("output not stored: {path} (it has credentials)"));
        }
        // The node has written the parameters file, so it is not an output.
        is_secret || layout::is_params_file(&run.spec, path) || (has_save && run.spec.options.is_saved(path))
    };
    let how = Collecting { dir: &dir, path: &path, original, is_ignored: &is_ignored, has_ended: true };
    let early = EarlyResults::begin(run);
    let mut outputs = run.context.blobs.collect_and_report(how, &|content, size| early.add(content, size))?;
    if result.has_vanished() {
        outputs.manifest = set_apart(outputs.manifest, original.unwrap_or(&Manifest::default()));
    }
    // Missing files count as removed by the job only if its directory was filled from its bundle. This is not so if the
    // preparation failed, or for external processes.
    if !has_started || run.spec.external_process.is_some() {
        outputs.manifest.removed.clear();
    }
    // A submitted file that an input has hidden was not the job's to remove.
    for input in proto::pipeline::input_paths(&run.spec) {
        outputs.manifest.removed.retain(|path| !proto::version::is_within(path, &input));
    }
    Ok(outputs)
}

/// A log, and its files that go into the log entry.
type StoredLog = (LogRef, Vec<Vec<u8>>);

/// Stores the log of the attempt. A small log is stored in the log entry with the attempt's end, so that every node has
/// it. A larger log becomes a blob.
fn log(run: &LocalAttempt) -> Result<Option<StoredLog>, BlobError> {
    let path = layout::log_path(&run.context.home, run.attempt);
    if let Err(source) = masks::mask_log(&run.context.home, run.attempt) {
        return Err(BlobError::Io { verb: "mask", path, source });
    }
    let len = match job_files::open(&path, OFlags::RDONLY, 0).and_then(|log| log.metadata()) {
        Ok(metadata) => metadata.len(),
        Err(source) if is_out_of_files(&source) => {
            return Err(BlobError::Io { verb: "open", path, source });
        }
        Err(_) => 0,
    };
    if len == 0 {
        return Ok(None);
    }
    if len <= INLINE_MAX as u64 {
        let mut bytes = Vec::new();
        let file = job_files::open(&path, OFlags::RDONLY, 0);
        let is_read = file.and_then(|file| file.take(INLINE_MAX as u64 + 1).read_to_end(&mut bytes)).is_ok();
        if is_read && bytes.len() <= INLINE_MAX {
            let log = LogRef { content: ContentId::of(&bytes), size: bytes.len() as u64, times: None };
            return Ok(Some(with_times(log, vec![bytes], &path)));
        }
    }
    let (content, size) = run.context.blobs.for_small_results().put_growing(&path)?;
    let log = LogRef { content, size, times: None };
    if log.is_inline() {
        // The log was larger when its length was read above: a job can truncate its own log.
        let bytes = run.context.blobs.read_small(content, INLINE_MAX as u64)?;
        return Ok(Some(with_times(log, vec![bytes], &path)));
    }
    run.context.blobs.promising().sync(&[content])?;
    Ok(Some(with_times(log, Vec::new(), &path)))
}

/// Adds the times at which the lines of the log were written.
fn with_times(log: LogRef, mut inline: Vec<Vec<u8>>, path: &Path) -> (LogRef, Vec<Vec<u8>>) {
    let Some(times) = log_times::seal(path) else { return (log, inline) };
    let log = LogRef { times: Some(ContentId::of(&times)), ..log };
    inline.push(times);
    (log, inline)
}

/// The end of an attempt that has left no files.
pub(crate) fn finished(ended: Ended) -> AttemptFinished {
    let Ended { attempt, ending, usage, started_unix_ms, ended_unix_ms } = ended;
    AttemptFinished { usage, ..AttemptFinished::bare(attempt, ending, started_unix_ms, ended_unix_ms) }
}

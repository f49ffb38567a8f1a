//! Stores the files of an attempt that has ended: its outputs and its log become blobs. The attempt's directory is kept
//! until its end is durable in the log (see `attempts.rs`). After a crash before that, the files are collected again.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use job_files::JobDirectory;
use proto::blob::FileKind;
use proto::checkpoint::files::merged;
use proto::core_io::Run;
use proto::ending::{EndingCause, set_apart};
use proto::event::{AttemptFinished, INLINE_MAX, LogRef};
use proto::job::{BundleRef, LostReason};
use proto::record::{AttemptKey, Checkpoint};
use proto::sweep::trial::is_trial;
use proto::track::Summary;
use proto::verdict::{JobVerdict, judge};
use proto::{AttemptId, ContentId, Ending, JobState, Manifest};
use rustix::fs::OFlags;
use tokio::sync::oneshot;

use crate::bundle;
use crate::bundle::store_manifest;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout;
use crate::jobs::attempt::layout::{note_in_log, note_skipped};
use crate::jobs::checkpoints::ending::{self, LastSave};
use crate::jobs::checkpoints::listing::has_git_credentials;
use crate::jobs::checkpoints::store::{is_being_copied, make_links_relative};
use crate::jobs::checkpoints::{advice, earlier, has_own_files, parts};
use crate::jobs::observe::{self, ObservedEnd};
use crate::jobs::results::{edge, log_times, runtime_info};
use crate::jobs::rounds::ending::RoundEnd;
use crate::jobs::tracks::tracking;
use crate::small_outputs;
use crate::spawn;
use crate::spawn::lock;
use crate::task_report::TrackUpdate;
use blobs::{BlobError, Collecting, Outputs, PackError};
use exec::protocol::Ended;

/// Minimum time until files that could not be stored are tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the last try.
const PAUSE_FACTOR: u32 = 5;
/// Interval at which a node that shuts down checks whether a second node has the last checkpoint.
const COPY_CHECK_EVERY: Duration = Duration::from_millis(200);

/// The end of an attempt, with the small files that are stored in the same log entry.
pub(crate) struct Collected {
    pub(crate) finished: Box<AttemptFinished>,
    pub(crate) inline: Vec<Vec<u8>>,
    /// The last metrics, parameters and tags that the attempt reported.
    pub(crate) update: Option<Box<TrackUpdate>>,
}

impl From<AttemptFinished> for Collected {
    /// For an attempt that has left no files.
    fn from(finished: AttemptFinished) -> Self {
        Self { finished: Box::new(finished), inline: Vec::new(), update: None }
    }
}

impl Collected {
    /// Adds the runtime information. Its bytes are added only if no log entry contains them yet.
    pub(crate) fn runtime_info(&mut self, info: Option<runtime_info::StoredInfo>) {
        if let Some((content, bytes)) = info {
            self.finished.runtime_info = Some(content);
            self.inline.extend(bytes);
        }
    }
}

/// Collects the result at once, without a background task. The attempt must have written only its log, the `new` files
/// and, for a trial, its track file. `None` if a file is too large, or if the runtime information is not ready yet.
pub(crate) fn collect_at_once(jobs: &Jobs, run: &Run, ended: &Ended, new: &[String]) -> Option<Collected> {
    let log_len = layout::log_len(&layout::log_path(&jobs.context.home, run.attempt));
    if log_len > INLINE_MAX as u64 {
        return None;
    }
    if !jobs.runtime_infos.has_plain() || earlier::exists(jobs, run) {
        return None;
    }
    let mut collected = Collected::from(finished(ended.clone()));
    if !new.is_empty() {
        let (outputs, contents) = store_small(jobs, run, new)?;
        (collected.finished.outputs, collected.inline) = (Some(outputs), contents);
    }
    if is_trial(&run.spec) {
        collected.update = Some(Box::new(tracking::seal_without_files(jobs, run.attempt)?));
    } else {
        jobs.tracks.end(run.attempt);
    }
    if log_len > 0
        && let Some((log, inline)) = log(jobs, run).ok()?
    {
        collected.finished.log = Some(log);
        collected.inline.extend(inline);
    }
    let runtime_info = jobs.runtime_infos.plain(jobs, run, summary_of_trial(run, collected.update.as_deref_mut()));
    collected.runtime_info(runtime_info);
    Some(collected)
}

/// Stores the files with these sorted `names`. `None` if they are large, or if any further rule may apply to them.
fn store_small(jobs: &Jobs, run: &Run, names: &[String]) -> Option<(BundleRef, Vec<Vec<u8>>)> {
    if !run.spec.keep_outputs || api::submit::Choices::of(&run.spec.env).is_run || run.spec.options.metrics.is_some() {
        return None;
    }
    let dir = JobDirectory::open(&layout::work_dir(&jobs.context.home, run)).ok()?;
    let (mut manifest, mut contents) = (Manifest::default(), Vec::new());
    for name in names {
        let file = dir.read(&proto::blob::os_path(name)).ok()?;
        let meta = file.metadata().ok().filter(|meta| meta.len() <= small_outputs::BYTES_MAX)?;
        let mut bytes = vec![0; meta.len() as usize];
        (&file)
            .read_exact(&mut bytes)
            .ok()
            .filter(|()| name != layout::PARAMS_FILE && !metrics::may_be_log(name, &bytes))?;
        let kind =
            FileKind::File { content: ContentId::of(&bytes), size: meta.len(), executable: meta.mode() & 0o100 != 0 };
        manifest.files.push(proto::ManifestFile { path: name.clone(), kind });
        contents.push(bytes);
    }
    contents.push(proto::codec::encode(&manifest));
    (contents.iter().map(|bytes| bytes.len() as u64).sum::<u64>() <= small_outputs::BYTES_MAX).then_some(())?;
    jobs.context.blobs.put_promised(&contents).ok()?;
    Some((
        BundleRef { manifest: manifest.id(), total_bytes: manifest.total_bytes(), files: names.len() as u32 },
        contents,
    ))
}

fn summary_of_trial<'a>(run: &Run, update: Option<&'a mut TrackUpdate>) -> Option<&'a mut Summary> {
    update?.tracked.as_mut().filter(|_| is_trial(&run.spec)).map(|tracked| &mut tracked.summary)
}

/// Stores all files of an ended attempt. Its end is not reported before, however long that takes. Its last checkpoint
/// is given to `on_saved`. `None` if the node shuts down.
pub(crate) async fn collect(
    jobs: &Arc<Jobs>,
    run: &Arc<Run>,
    ended: Ended,
    round_end: Option<oneshot::Receiver<RoundEnd>>,
    on_saved: impl Fn(Checkpoint) -> Option<()>,
) -> Option<Collected> {
    let seen = observe::processes(jobs, run, &ended, round_end).await?;
    let look = move |jobs: &Jobs, run: &Run| observe::files(jobs, run, seen.clone());
    let ObservedEnd { result, cause, last_save: last } = until_stored(jobs, run, &ended, look).await?;
    observe::record_cause(jobs, run, cause);
    advice::check_restart(jobs, run).await;
    let (mut collected, has_started) = (Collected::from(result.clone()), result.started_unix_ms > 0);
    let left = earlier::for_result(jobs, run).await;
    let files = move |jobs: &Jobs, run: &Run| store_files(jobs, run, &result, last, &left.outputs);
    let (outputs, checkpoint) = until_stored(jobs, run, &ended, files).await?;
    collected.finished.outputs = outputs;
    if let Some(checkpoint) = checkpoint {
        on_saved(checkpoint)?;
        // The node is about to leave, and the job continues elsewhere.
        let (is_leaving, since) = (collected.finished.ending == Ending::Lost(LostReason::RunnerDown), Instant::now());
        while is_leaving && is_being_copied(jobs, checkpoint.bundle, since).await {
            tokio::time::sleep(COPY_CHECK_EVERY).await;
        }
    }
    let rest = move |jobs: &Jobs, run: &Run| {
        let (mut update, log) = (tracking::seal(jobs, run)?, log(jobs, run)?);
        earlier::add_artifacts(jobs, run, left.artifacts.clone(), &mut update)?;
        if run.attempt.node_rank() == 0 {
            jobs.archives.enqueue_job(run, jobs.has_account_of(run));
        }
        let trial = summary_of_trial(run, update.as_mut());
        let runtime_info = has_started.then(|| jobs.runtime_infos.of(jobs, run, trial));
        let small = outputs.and_then(|it| {
            small_outputs::contents(it, |id| jobs.context.blobs.read_small(id, small_outputs::BYTES_MAX).ok())
        });
        if jobs.context.store.check_room().is_err() {
            remove_temporary_files(jobs, run);
        }
        Ok((log, update, runtime_info, small))
    };
    let (log, update, runtime_info, small) = until_stored(jobs, run, &ended, rest).await?;
    collected.update = update.map(Box::new);
    if let Some((log, inline)) = log {
        collected.finished.log = Some(log);
        collected.inline = inline;
    }
    collected.inline.extend(small.unwrap_or_default());
    collected.runtime_info(runtime_info);
    Some(collected)
}

/// Repeats `work` on a blocking thread until it succeeds, and tells users why it does not.
async fn until_stored<T: Send + 'static>(
    jobs: &Arc<Jobs>,
    run: &Arc<Run>,
    ended: &Ended,
    work: impl Fn(&Jobs, &Run) -> Result<T, PackError> + Send + Sync + 'static,
) -> Option<T> {
    let (work, storing) = (Arc::new(work), jobs.storing.of(run.attempt));
    let dir = layout::attempt_dir(&jobs.context.home, run.attempt);
    loop {
        let (began, shared) = (Instant::now(), (jobs.clone(), run.clone(), ended.clone(), work.clone()));
        let attempt = move || {
            let (jobs, run, ended, work) = shared;
            work(&jobs, &run).inspect_err(|_| {
                remove_temporary_files(&jobs, &run);
                // The files may wait for long, and the runner has the end only in memory. The next try repeats this.
                let dir = layout::attempt_dir(&jobs.context.home, run.attempt);
                if let Err(error) = exec::end_facts::make_durable(&dir, &ended) {
                    tracing::debug!(attempt = %run.attempt, %error, "cannot store the end of an attempt");
                }
            })
        };
        let why = match spawn::blocking(attempt).await {
            Ok(Ok(stored)) => {
                lock(&storing.notices).outputs.clear();
                return Some(stored);
            }
            Ok(Err(PackError::TooManyFiles { .. })) => "there are too many; pack some into an archive".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(error) if error.is_panic() => "an internal error occurred; please report this bug".to_owned(),
            Err(_) => return None,
        };
        let text =
            format!("its files are not stored yet, and stay in {} on {}: {why}", dir.display(), jobs.context.name);
        if std::mem::replace(&mut lock(&storing.notices).outputs, text.clone()).is_empty() {
            jobs.context.notice(format!("job {} has ended, but {text}", run.attempt.job));
            note_in_log(jobs, run, &format!("the job has ended, but {text}"));
        }
        tokio::time::sleep(RETRY_AFTER.max(began.elapsed() * PAUSE_FACTOR)).await;
    }
}

/// They are no outputs, and may be what fills the disk. Blocks.
fn remove_temporary_files(jobs: &Jobs, run: &Run) {
    let _ = job_files::remove_tree(layout::attempt_dir(&jobs.context.home, run.attempt).join("tmp"));
}

/// Whether the job ends with this attempt, as far as this node knows. Blocks.
fn is_last_attempt(jobs: &Jobs, run: &Run, result: &AttemptFinished) -> bool {
    let job = run.attempt.job;
    let mut record = jobs.context.job(job).ok().flatten().unwrap_or_default();
    let is_stopped =
        record.stop.is_some() || jobs.context.group(job.group).ok().flatten().is_some_and(|it| it.stop.is_some());
    record.attempts.entry(AttemptKey::of(run.attempt, jobs.context.me)).or_default().finished =
        Some(result.clone().into());
    let decided = (run.attempt, jobs.context.me);
    matches!(judge(&run.spec, job, &record, is_stopped), JobVerdict::Done { attempt, .. } if attempt == Some(decided))
}

/// Stores the checkpoint directory and the outputs, with those that earlier attempts have `left`. Blocks.
fn store_files(
    jobs: &Jobs,
    run: &Run,
    result: &AttemptFinished,
    last: LastSave,
    left: &Manifest,
) -> Result<(Option<BundleRef>, Option<Checkpoint>), PackError> {
    let has_completed = result.ending.state() == JobState::Completed;
    if (has_completed && !run.spec.keep_outputs) || (!run.spec.round().is_empty() && !ending::has_run(run, result)) {
        return Ok((None, None));
    }
    if run.attempt.node_rank() > 0 {
        return Ok((if has_own_files(jobs, run) { store_files_of_rank(jobs, run, result)? } else { None }, None));
    }
    let save = ending::store_last(jobs, run, last, has_completed)?;
    if !run.spec.keep_outputs {
        return Ok((None, save.checkpoint));
    }
    let made = outputs(jobs, run, result, last != LastSave::None)?;
    let is_last = has_completed || (last != LastSave::None && is_last_attempt(jobs, run, result));
    let restored = earlier::restored(jobs, run).outputs;
    let of_all_ranks =
        lock(&jobs.storing.of(run.attempt).saving).parts.add_beside(jobs, made.manifest.clone(), &restored);
    let left = if result.started_unix_ms > 0 { &earlier::inherited(jobs, run, left, &of_all_ranks) } else { left };
    let (mut manifest, incomplete) = save.add_to(jobs, run, merged(left, &of_all_ranks), is_last);
    make_links_relative(&mut manifest, &layout::work_dir(&jobs.context.home, run), "");
    let manifest = edge::with_modes(jobs, run, manifest, &made)?;
    let is_empty = manifest.files.is_empty() && manifest.removed.is_empty();
    let bundle = if is_empty { None } else { Some(store_manifest(&jobs.context.blobs, &manifest)?) };
    note_skipped(jobs, run, "output not stored", &made);
    let AttemptId { job, epoch, number } = run.attempt;
    let get = format!("fnode job get {job} --attempt {epoch}.{number}");
    if result.has_vanished() && bundle.is_some() {
        note_in_log(jobs, run, &format!("{}; {get} has them", EndingCause::Crash));
    }
    if let Some(path) = incomplete.filter(|_| last == LastSave::Incomplete) {
        note_in_log(
            jobs,
            run,
            &format!("the last save may be incomplete, so it is no checkpoint; {get} has it in {path}"),
        );
    }
    Ok((bundle, save.checkpoint))
}

/// Stores what a higher rank leaves to rank 0: its outputs, and its part of the checkpoint. Blocks.
fn store_files_of_rank(jobs: &Jobs, run: &Run, result: &AttemptFinished) -> Result<Option<BundleRef>, PackError> {
    let mut made = if run.spec.keep_outputs { outputs(jobs, run, result, true)? } else { Outputs::default() };
    note_skipped(jobs, run, "output not stored", &made);
    make_links_relative(&mut made.manifest, &layout::work_dir(&jobs.context.home, run), "");
    let all = parts::add_own(jobs, run, made.manifest)?;
    (all != Manifest::default()).then(|| store_manifest(&jobs.context.blobs, &all)).transpose()
}

/// The files in the working directory. With `has_save`, a checkpoint directory in it was stored separately.
fn outputs(jobs: &Jobs, run: &Run, result: &AttemptFinished, has_save: bool) -> Result<Outputs, PackError> {
    let has_started = result.started_unix_ms > 0 || run.attempt.node_rank() > 0;
    let small = run.spec.bundle.and_then(|bundle| jobs.context.blobs.small_bundle(bundle.manifest));
    let read = || run.spec.bundle.and_then(|bundle| bundle::read_manifest(&jobs.context.blobs, bundle.manifest).ok());
    let large = if small.is_none() { read() } else { None };
    let start = layout::start_files(&jobs.context.home, run.attempt);
    let original = start.as_ref().or(small.as_ref().map(|bundle| &bundle.manifest)).or(large.as_ref());
    let path = layout::work_dir(&jobs.context.home, run);
    let dir = match JobDirectory::open(&path) {
        Ok(dir) => dir,
        Err(source) if path.symlink_metadata().is_ok_and(|meta| meta.is_dir()) => {
            // The job may have closed its directory.
            let _ = job_files::repair_directory(&path);
            JobDirectory::open(&path).map_err(|_| PackError::Unreadable { path: path.clone(), source })?
        }
        Err(_) => {
            if has_started && !result.has_vanished() {
                note_in_log(jobs, run, "cannot store the outputs: the job has removed or replaced its directory");
            }
            return Ok(Outputs::default());
        }
    };
    let is_ignored = |path: &str| {
        let is_secret = has_git_credentials(&dir, path);
        if is_secret {
            note_in_log(jobs, run, &format!("output not stored: {path} (it has credentials)"));
        }
        // The node has written the parameters file, so it is not an output.
        is_secret || path == layout::PARAMS_FILE || (has_save && run.spec.options.is_saved(path))
    };
    let how = Collecting { dir: &dir, path: &path, original, is_ignored: &is_ignored, has_ended: true };
    let mut outputs = jobs.context.blobs.collect(how)?;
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
fn log(jobs: &Jobs, run: &Run) -> Result<Option<StoredLog>, BlobError> {
    let path = layout::log_path(&jobs.context.home, run.attempt);
    let len = layout::log_len(&path);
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
    let (content, size) = jobs.context.blobs.put_growing(&path)?;
    let log = LogRef { content, size, times: None };
    if log.is_inline() {
        // The log was larger when its length was read above: a job can truncate its own log.
        let bytes = jobs.context.blobs.read_small(content, INLINE_MAX as u64)?;
        return Ok(Some(with_times(log, vec![bytes], &path)));
    }
    jobs.context.blobs.sync(&[content])?;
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

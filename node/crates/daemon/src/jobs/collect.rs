//! Stores the files of an attempt that has ended: its outputs and its log become blobs. The attempt's directory is kept
//! until its end is durable in the log (see `attempts.rs`). After a crash before that, the files are collected again.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::codec;
use proto::core_io::Run;
use proto::event::{AttemptFinished, INLINE_MAX, LogRef};
use proto::job::{BundleRef, Usage};
use proto::sweep::trial::is_trial;
use proto::track::Summary;
use proto::{ContentId, Ending, JobState, Manifest};
use rustix::fs::OFlags;

use crate::bundle;
use crate::jobs::Jobs;
use crate::jobs::attempts::finished;
use crate::jobs::log_times;
use crate::jobs::logs;
use crate::jobs::prepare;
use crate::jobs::runtime_info;
use crate::jobs::tracking;
use crate::jobs::trials;
use crate::jobs::watch;
use crate::spawn;
use crate::task_report::TrackUpdate;
use blobs::BlobStore;
use exec::protocol::{Ended, LOG_MODE};

/// Maximum size of a job's outputs. Larger files are not stored, and a line in the job's log says so.
const OUTPUTS_MAX_BYTES: u64 = 8 << 30;
/// Maximum time for which the outputs of a completed job wait for room on a full disk. The job keeps its slot meanwhile.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(120);
const ROOM_CHECK_EVERY: Duration = Duration::from_millis(250);

/// The end of an attempt, with the small files that are stored in the same log entry.
pub(crate) struct Collected {
    pub(crate) finished: Box<AttemptFinished>,
    pub(crate) inline: Vec<Vec<u8>>,
    /// The last metrics, parameters and tags that the attempt reported.
    pub(crate) update: Option<Box<TrackUpdate>>,
    /// The last checkpoint, from which another attempt can continue.
    pub(crate) checkpoint: Option<BundleRef>,
}

impl From<AttemptFinished> for Collected {
    /// For an attempt that has left no files.
    fn from(finished: AttemptFinished) -> Self {
        Self { finished: Box::new(finished), inline: Vec::new(), update: None, checkpoint: None }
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

/// Collects the result at once, without a background task. The attempt must have written only its log and, for a trial,
/// its track file. `None` if a file is too large, or if the runtime information is not ready yet.
pub(crate) fn collect_log_alone(jobs: &Jobs, run: &Run, ended: &Ended) -> Option<Collected> {
    let log_len = logs::log_len(&logs::log_path(&jobs.context.home, run.attempt));
    if log_len > INLINE_MAX as u64 {
        return None;
    }
    if !jobs.runtime_infos.has_plain() {
        return None;
    }
    let mut collected = Collected::from(finished(ended.clone()));
    if is_trial(&run.spec) {
        collected.update = Some(Box::new(tracking::seal_without_files(jobs, run.attempt)?));
    } else {
        jobs.tracks.end(run.attempt);
    }
    if log_len > 0
        && let Some((log, inline)) = log(jobs, run)
    {
        collected.finished.log = Some(log);
        collected.inline = inline;
    }
    let runtime_info = jobs.runtime_infos.plain(jobs, summary_of_trial(run, collected.update.as_deref_mut()));
    collected.runtime_info(runtime_info);
    Some(collected)
}

fn summary_of_trial<'a>(run: &Run, update: Option<&'a mut TrackUpdate>) -> Option<&'a mut Summary> {
    update?.tracked.as_mut().filter(|_| is_trial(&run.spec)).map(|tracked| &mut tracked.summary)
}

/// Stores all files of an ended attempt.
pub(crate) async fn collect(jobs: &Arc<Jobs>, run: &Run, mut ended: Ended) -> Collected {
    if proto::image::has_image(&run.spec) {
        jobs.end_container(&mut ended).await;
    }
    let (jobs, run) = (jobs.clone(), run.clone());
    let mut collected = Collected::from(finished(ended));
    if run.spec.external_process.is_some() {
        // The process that waited for the external one used almost nothing. The usage of the external process itself is
        // in its metrics.
        collected.finished.usage = Usage::default();
    }
    let has_paused = trials::has_paused(&jobs.context.home, &run, &collected.finished.ending);
    let is_replaced = super::workspaces::finish(&jobs, &run).await;
    if has_paused || is_replaced {
        // A stopped attempt leaves its job unfinished, and does not count as a failure.
        collected.finished.ending = Ending::Stopped;
    }
    let has_failed = collected.finished.ending.state() == JobState::Failed;
    let may_move = collected.finished.ending == Ending::Stopped && jobs.yields_to_owner(&run);
    let goes_on = (has_failed || has_paused || may_move) && !prepare::is_bare(&run.spec);
    let has_completed = collected.finished.ending.state() == JobState::Completed;
    let has_started = collected.finished.started_unix_ms > 0;
    if has_completed && run.spec.keep_outputs {
        wait_for_room(&jobs.context.blobs).await;
    }
    let work = move || {
        let checkpoint = if goes_on { watch::store(&jobs, &run) } else { None };
        let outputs = outputs(&jobs, &run, has_started, has_completed);
        let mut update = tracking::seal(&jobs, &run);
        if jobs.archives.ignores_named_place(&run, jobs.has_account_of(&run)) {
            note_in_log(
                &jobs,
                &run,
                "--archive was ignored: only the node's own user can name a directory; use a bucket",
            );
        }
        jobs.archives.enqueue_job(&run, jobs.has_account_of(&run));
        let trial = summary_of_trial(&run, update.as_mut());
        let runtime_info = has_started.then(|| jobs.runtime_infos.of(&jobs, run.attempt, trial));
        (checkpoint, outputs, log(&jobs, &run), update, runtime_info)
    };
    if let Ok((checkpoint, outputs, log, update, runtime_info)) = spawn::blocking(work).await {
        collected.checkpoint = checkpoint;
        collected.finished.outputs = outputs;
        collected.update = update.map(Box::new);
        if let Some((log, inline)) = log {
            collected.finished.log = Some(log);
            collected.inline = inline;
        }
        collected.runtime_info(runtime_info);
    }
    collected
}

/// A disk is often full only until a clean-up has run or another job has ended.
async fn wait_for_room(blobs: &BlobStore) {
    let deadline = Instant::now() + ROOM_WAIT_MAX;
    while blobs.is_full() && Instant::now() < deadline {
        tokio::time::sleep(ROOM_CHECK_EVERY).await;
    }
}

fn outputs(jobs: &Jobs, run: &Run, has_started: bool, has_completed: bool) -> Option<BundleRef> {
    if !run.spec.keep_outputs {
        return None;
    }
    let small = run.spec.bundle.and_then(|bundle| jobs.context.blobs.small_bundle(bundle.manifest));
    let read = || run.spec.bundle.and_then(|bundle| bundle::read_manifest(&jobs.context.blobs, bundle.manifest).ok());
    let large = if small.is_none() { read() } else { None };
    let original = small.as_ref().map(|bundle| &bundle.manifest).or(large.as_ref());
    let work = prepare::work_dir(&jobs.context.home, run);
    // The node has written the parameters file, so it is not an output.
    let ignored = [prepare::PARAMS_FILE];
    let mut outputs = match jobs.context.blobs.collect_outputs_except(&work, original, OUTPUTS_MAX_BYTES, &ignored) {
        Ok(outputs) => outputs,
        Err(error) => {
            note_in_log(jobs, run, &format!("cannot store the outputs: {error}"));
            return None;
        }
    };
    // Missing files count as removed by the job only if its directory was filled from its bundle. This is not so if the
    // preparation failed, or for external processes.
    if !has_started || run.spec.external_process.is_some() {
        outputs.manifest.removed.clear();
    }
    if has_completed && let Err(why) = trials::add_checkpoint(&jobs.context, run, &mut outputs.manifest) {
        note_in_log(jobs, run, &format!("the last checkpoint is not among the outputs: {why}"));
    }
    let linked = jobs.context.blobs.linked_root();
    let is_input = |path: &str| work.join(path).read_link().is_ok_and(|target| target.starts_with(&linked));
    for skipped in outputs.skipped.iter().filter(|skipped| !is_input(&skipped.path)) {
        note_in_log(jobs, run, &format!("output not stored: {} ({})", skipped.path, skipped.reason));
    }
    if outputs.manifest.files.is_empty() && outputs.manifest.removed.is_empty() {
        return None;
    }
    store_manifest(&jobs.context.blobs, &outputs.manifest)
}

/// Stores a manifest, and makes it and its files durable. The files must already be in the blob store.
pub(crate) fn store_manifest(blobs: &BlobStore, manifest: &Manifest) -> Option<BundleRef> {
    let id = blobs.put_bytes(&codec::encode(manifest)).ok()?;
    blobs.sync(&bundle::contents(id, manifest)).ok()?;
    let files = u32::try_from(manifest.files.len()).unwrap_or(u32::MAX);
    Some(BundleRef { manifest: id, total_bytes: manifest.total_bytes(), files })
}

/// Stores the log of the attempt. A small log is stored in the log entry with the attempt's end, so that every node has
/// it. A larger log becomes a blob.
fn log(jobs: &Jobs, run: &Run) -> Option<(LogRef, Vec<Vec<u8>>)> {
    let path = logs::log_path(&jobs.context.home, run.attempt);
    let len = logs::log_len(&path);
    if len == 0 {
        return None;
    }
    if len <= INLINE_MAX as u64 {
        let mut bytes = Vec::new();
        let file = job_files::open(&path, OFlags::RDONLY, 0).ok()?;
        file.take(INLINE_MAX as u64 + 1).read_to_end(&mut bytes).ok()?;
        if bytes.len() <= INLINE_MAX {
            let log = LogRef { content: ContentId::of(&bytes), size: bytes.len() as u64, times: None };
            return Some(with_times(log, vec![bytes], &path));
        }
    }
    let (content, size) = jobs.context.blobs.put_file_of_job(&path).ok()?;
    let log = LogRef { content, size, times: None };
    if log.is_inline() {
        // The log was larger when its length was read above: a job can truncate its own log.
        let bytes = jobs.context.blobs.read_small(content, INLINE_MAX as u64).ok()?;
        return Some(with_times(log, vec![bytes], &path));
    }
    jobs.context.blobs.sync(&[content]).ok()?;
    Some(with_times(log, Vec::new(), &path))
}

/// Adds the times at which the lines of the log were written.
fn with_times(log: LogRef, mut inline: Vec<Vec<u8>>, path: &Path) -> (LogRef, Vec<Vec<u8>>) {
    let Some(times) = log_times::seal(path) else { return (log, inline) };
    let log = LogRef { times: Some(ContentId::of(&times)), ..log };
    inline.push(times);
    (log, inline)
}

/// Writes a line into the job's log, because users look there first.
pub(crate) fn note_in_log(jobs: &Jobs, run: &Run, text: &str) {
    let path = logs::log_path(&jobs.context.home, run.attempt);
    if let Ok(mut file) = job_files::append_to(&path, LOG_MODE) {
        let _ = writeln!(file, "fnode: {text}");
    }
}

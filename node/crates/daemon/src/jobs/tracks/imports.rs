//! Decides when the files of TensorBoard and the CSV logs of an attempt are copied into its track file: while it runs,
//! before each checkpoint, and at its end. The formats are in [`metrics::LogImporter`].

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use blobs::{BlobError, PackError};
use exec::protocol::LOG_MODE;
use metrics::{ImportReason, LogImporter, LogPlaces};
use proto::checkpoint::files::prefixed;
use proto::model::job::Ending;
use proto::workspace::WorkspaceOrigin;
use proto::{AttemptId, JobRole, Manifest};
use rules::effects::core_io::Run;

use crate::bundle::submitted_files;
use crate::context::unix_ms;
use crate::jobs::attempt::layout::{
    artifacts_dir, attempt_dir, checkpoint_dir, ended_dir, note_in_log, start_files, track_path, work_dir,
};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn;
use crate::spawn::lock;

/// Interval between two reads. It is shorter for a trial that a scheduler may stop.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const TRIAL_LOOK_EVERY: Duration = Duration::from_millis(250);
/// A log that was last written this many milliseconds before the start of the process is not its own.
const START_DELAY_MAX_MS: u64 = 2_000;
/// The times of files lag behind the clock by up to this many milliseconds.
const FILE_CLOCK_LAG_MS: u64 = 10;
/// A search for logs among more submitted files would delay the start.
const WATCHED_BUNDLE_MAX: u32 = 20_000;
/// The name of the checkpoint directory in paths for users, unless it is in the job's directory.
const CHECKPOINT_TITLE: &str = "$FNODE_CHECKPOINT_DIR";
/// The endings of the logs to which a program appends when it continues.
const APPENDED_ENDINGS: [&str; 6] = [".csv", ".tsv", ".jsonl", ".ndjson", ".log", ".txt"];
/// An attempt that continues from a checkpoint has this file, which lists the other outputs that it has got.
pub(crate) const CARRIED_FILE: &str = "carried";

/// What this daemon has read of the logs of one attempt.
pub(crate) struct Imports {
    importer: LogImporter,
    /// When this daemon has got the attempt.
    known_unix_ms: u64,
    has_ended: bool,
    /// The logs that a checkpoint has brought, by their paths for users. It has brought their values, too.
    restored: Manifest,
}

impl Default for Imports {
    fn default() -> Self {
        Self {
            importer: LogImporter::default(),
            known_unix_ms: unix_ms(),
            has_ended: false,
            restored: Manifest::default(),
        }
    }
}

/// A workspace has the logs of many trainings, and a service has none.
fn has_logs(run: &Run) -> bool {
    WorkspaceOrigin::of(&run.spec).is_none() && !matches!(run.spec.role, JobRole::Replica { .. })
}

/// Notes the `saves` and the other `outputs` that an attempt has got. A quick job appends to a log before the first look
/// at it, and would seem to have written all rows again.
pub(crate) fn note_restored(run: &LocalAttempt, saves: &Manifest, outputs: &Manifest) {
    let place = run.spec.options.checkpoint.as_deref().unwrap_or(CHECKPOINT_TITLE);
    let mut logs = outputs.overlaid(&prefixed(saves, place));
    logs.files.retain(|file| APPENDED_ENDINGS.iter().any(|ending| file.path.ends_with(ending)));
    lock(&run.state.imports).restored = logs;
}

/// Watches the submitted logs of an attempt that is about to start. Blocks.
pub(crate) fn before_start(run: &LocalAttempt) {
    if run.spec.bundle.is_some_and(|it| it.files <= WATCHED_BUNDLE_MAX && has_logs(run))
        && let Some(submitted) = submitted_files(&run.context.blobs, &run.spec)
    {
        lock(&run.state.imports).importer.watch_submitted(&work_dir(&run.context.home, run), &submitted);
    }
}

/// Starts a task for each running attempt that is not in `started` yet. Most empty jobs end before they get one.
pub(crate) fn start_tasks(jobs: &Arc<Jobs>, started: &mut BTreeSet<AttemptId>) {
    started.retain(|&attempt| jobs.tracks.is_followed(attempt));
    for run in jobs.running() {
        if jobs.tracks.is_followed(run.attempt) && started.insert(run.attempt) && has_logs(&run) {
            spawn::task(keep_importing(run));
        }
    }
}

async fn keep_importing(run: LocalAttempt) {
    let has_milestone = matches!(&run.spec.role, JobRole::Trial(trial) if trial.until.is_some());
    while run.tracks.is_followed(run.attempt) {
        let shared = run.clone();
        if spawn::blocking(move || while_running(&shared, ImportReason::Routine)).await.is_err() {
            return;
        }
        if has_milestone {
            run.tracks.trial_imported.notify_one();
        }
        tokio::time::sleep(if has_milestone { TRIAL_LOOK_EVERY } else { LOOK_EVERY }).await;
    }
}

/// Completes the track file, which becomes a part of the checkpoint. Blocks.
pub(crate) fn before_checkpoint(run: &LocalAttempt) {
    while_running(run, ImportReason::Checkpoint);
}

fn while_running(run: &LocalAttempt, reason: ImportReason) {
    let started_unix_ms = run.state.started.get().map_or(0, |started| started.started_unix_ms);
    if let Err(error) = import(run, started_unix_ms, reason) {
        tracing::debug!(attempt = %run.attempt, %error, "cannot copy the values of the loggers of a job");
    }
}

/// Reads the rest of the logs of an attempt that has ended. Blocks.
///
/// # Errors
/// The disk is full. A later call can succeed.
pub(crate) fn at_end(run: &LocalAttempt, started_unix_ms: u64, ending: &Ending) -> Result<(), PackError> {
    let reason = if *ending == (Ending::Exited { code: 0 }) { ImportReason::Success } else { ImportReason::End };
    match import(run, started_unix_ms, reason) {
        Err(source) if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            return Err(
                BlobError::Io { verb: "write", path: track_path(&run.context.home, run.attempt), source }.into()
            );
        }
        Err(error) => note_in_log(run, &format!("cannot store the values of TensorBoard and CSV logs: {error}")),
        Ok(()) => {}
    }
    Ok(())
}

/// The paths that a script by hand has written. Its files are new copies, so their times do not tell.
fn written_by_script(run: &LocalAttempt) -> std::collections::BTreeSet<String> {
    let list = work_dir(&run.context.home, run).join(proto::directory::WRITTEN_FILE);
    serde_json::from_slice(&job_files::read(&list).unwrap_or_default()).unwrap_or_default()
}

fn import(run: &LocalAttempt, started_unix_ms: u64, reason: ImportReason) -> io::Result<()> {
    let (home, storing) = (&run.context.home, &run.state);
    let mut imports = lock(&storing.imports);
    // The runner does not know the start of an attempt that it has lost.
    let noted_unix_ms = storing.started.get().map_or(0, |started| started.started_unix_ms);
    let started_unix_ms = started_unix_ms.max(noted_unix_ms);
    // The files of a script that was started by hand arrive at its end.
    let is_script = run.spec.external_process.is_some();
    if imports.has_ended || started_unix_ms == 0 || !has_logs(run) || (is_script && !reason.is_last()) {
        return Ok(());
    }
    let mut roots =
        vec![("", work_dir(home, run)), ("$TMPDIR", crate::jobs::attempt::layout::temporary_dir(home, run.attempt))];
    if run.spec.options.checkpoint.is_none() {
        let aside = Some(ended_dir(home, run)).filter(|dir| dir.exists());
        roots.push((CHECKPOINT_TITLE, aside.unwrap_or_else(|| checkpoint_dir(home, run))));
    }
    let known_unix_ms = if imports.known_unix_ms <= started_unix_ms { imports.known_unix_ms } else { 0 };
    let bundle = LazyCell::new(|| submitted_files(&run.context.blobs, &run.spec));
    let is_submitted = |path: &str| bundle.iter().any(|bundle| bundle.get(path).is_some());
    let with_inputs = LazyCell::new(|| start_files(home, run.attempt).map(Arc::new));
    let restored = imports.restored.clone();
    let with_restored = LazyCell::new(|| {
        let given: Option<Arc<Manifest>> = with_inputs.as_ref().or_else(|| bundle.as_ref()).cloned();
        if restored.files.is_empty() { given } else { Some(Arc::new(given.unwrap_or_default().overlaid(&restored))) }
    });
    let found = || with_restored.as_ref().cloned();
    let has_grown = |path: &str| {
        let size = || match found()?.get(path)?.kind {
            proto::model::blob::FileKind::File { size, .. } => Some(size),
            _ => None,
        };
        let meta = roots[0].1.join(proto::model::blob::os_path(path)).symlink_metadata();
        run.checkpoint.is_none() && meta.is_ok_and(|meta| size().is_some_and(|size| size < meta.len()))
    };
    // Times cannot tell the files of the node from those that the job has written in its first moment.
    let written = is_script.then(|| written_by_script(run));
    let is_given = |path: &str, changed_unix_ms: u64| {
        if let Some(written) = &written {
            return !written.contains(path);
        }
        let has_inputs = run.spec.inputs.is_some()
            || !proto::pipeline::job_inputs(&run.spec).is_empty()
            || !api::submit::Choices::of(&run.spec.env).needs.is_empty();
        changed_unix_ms <= started_unix_ms && (has_inputs || is_submitted(path)) && !has_grown(path)
    };
    let saves = run.spec.options.checkpoint.as_deref().unwrap_or(CHECKPOINT_TITLE);
    let continues = || attempt_dir(home, run.attempt).join(CARRIED_FILE).exists();
    let is_restored = |path: &str| {
        restored.get(path).is_some() || ((proto::version::is_within(path, saves) || continues()) && !is_submitted(path))
    };
    let touched = LazyCell::new(|| run.context.blobs.touched_paths(&roots[0].1));
    let places = LogPlaces {
        track: &track_path(home, run.attempt),
        track_mode: LOG_MODE,
        artifacts: &artifacts_dir(home, run.attempt),
        roots: &roots,
        named: &run.spec.options.metrics.clone().unwrap_or_default(),
        since_unix_ms: known_unix_ms
            .saturating_sub(FILE_CLOCK_LAG_MS)
            .max(started_unix_ms.saturating_sub(START_DELAY_MAX_MS)),
        has_changes: &|dir| touched.leads_into(&proto::model::blob::path_text(dir)),
        is_given: &is_given,
        is_restored: &is_restored,
        start_files: &found,
        touched_among: &|files| run.context.blobs.touched_paths(&roots[0].1).among(files),
        read_given: &|content, size| run.context.blobs.read_small(content, size).ok(),
    };
    let result = imports.importer.import(&places, reason);
    imports.has_ended = reason.is_last() && result.is_ok();
    imports.importer.take_notes().iter().for_each(|note| note_in_log(run, note));
    result
}

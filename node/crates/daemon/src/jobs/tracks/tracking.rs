//! Reads the track files of the attempts on this node. A job writes its metrics, parameters and tags into its track
//! file.
//!
//! While an attempt runs, summaries are written to the log from time to time. The data points stay on this node, which
//! other nodes ask for them. When the attempt ends, its data points and artifacts are stored in one bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proto::history::record::{AttemptKey, AttemptRecord, JobRecord, Record, RecordKey};
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::model::job::BundleRef;
use proto::model::track::{Summary, Tracked, summary_pause};
use proto::sweep::trial::is_trial;
use proto::{AttemptId, ContentId, JobId, JobRole, Manifest, ManifestFile, NodeId};
use rules::effects::core_io::Run;
use tokio::sync::{Notify, mpsc};

use crate::bundle::contents;
use crate::context::{Context, unix_ms};
use crate::jobs::attempt::layout::attempt_dir;
pub use crate::jobs::attempt::layout::{artifacts_dir, track_path};
use crate::jobs::attempt::masks;
use crate::jobs::tracks::usage::Meter;
use crate::jobs::tracks::{imports, usage};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn;
use crate::spawn::lock;
use crate::task_report::{TaskReport, TrackUpdate};
use blobs::{BlobError, BlobStore, PackError};
use exec::process::ProcessTable;
use local::home::{ARTIFACTS_DIR, Home};
use metrics::{Sealed, Series, TrackReader, Uploads};

/// Interval between two reads of the track files.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long a summary is kept in memory if it may reach the log much later, or never.
pub(crate) const LATEST_KEPT: Duration = Duration::from_secs(600);
/// How long the summary of a sealed attempt is kept in memory. It is written to the log at once, and a node can end
/// hundreds of attempts per second.
const SEALED_KEPT: Duration = Duration::from_secs(5);
/// Minimum interval between two times at which the artifacts of a running attempt are stored.
const STORE_EVERY: Duration = Duration::from_secs(5);
/// Name of the file with the data points, in the bundle of an attempt.
pub(crate) const SERIES_FILE: &str = "series";

/// The track files of all running attempts.
#[derive(Default)]
pub(crate) struct Tracks {
    live: Mutex<BTreeMap<AttemptId, Arc<Mutex<Live>>>>,
    /// The current summaries. They are not in `live`, because its locks are held while files are read.
    latest: Mutex<BTreeMap<AttemptId, Latest>>,
    /// Signals that the files of the loggers of a trial with a milestone were read.
    pub(crate) trial_imported: Notify,
}

/// The current summary of one attempt.
struct Latest {
    tracked: Arc<Tracked>,
    /// `None` while the attempt or its draft can change on this node.
    expires_at: Option<Instant>,
}

/// The track file of one running attempt.
struct Live {
    reader: TrackReader,
    revision: u32,
    began: Instant,
    reported_at: Option<Instant>,
    stored: Option<Instant>,
    is_dirty: bool,
    artifacts_dirty: bool,
    /// The last read has failed, which the log already says.
    is_unreadable: bool,
    /// The attempt has ended. [`seal`] writes its last summary.
    is_over: bool,
    files: Option<BundleRef>,
    /// Measures the resource usage while the process runs.
    meter: Option<Meter>,
}

impl Live {
    fn tracked(&self) -> Tracked {
        Tracked { revision: self.revision, summary: self.reader.bounded_summary(), files: self.files }
    }
}

/// Creates a reader that collects the data points in the file `points`. There is one such file for the running attempt
/// and one for the sealed result, because both readers may be in use at the same time.
fn reader(home: &Home, attempt: AttemptId, points: &str) -> TrackReader {
    TrackReader::new(&track_path(home, attempt), &attempt_dir(home, attempt).join(points))
        .masking(masks::path(home, attempt))
}

impl Tracks {
    /// Reads the track file of `attempt` from now on. The file need not exist yet.
    pub(crate) fn begin(&self, home: &Home, attempt: AttemptId) {
        let live = || Live {
            reader: reader(home, attempt, "points"),
            revision: 0,
            began: Instant::now(),
            reported_at: None,
            stored: None,
            is_dirty: false,
            artifacts_dirty: false,
            is_unreadable: false,
            is_over: false,
            files: None,
            meter: None,
        };
        lock(&self.live).entry(attempt).or_insert_with(|| Arc::new(Mutex::new(live())));
    }

    /// Whether the track file of `attempt` is read.
    pub(crate) fn is_followed(&self, attempt: AttemptId) -> bool {
        lock(&self.live).contains_key(&attempt)
    }

    /// Starts to measure the resource usage of `attempt`, whose process runs now.
    pub(crate) fn measure(&self, attempt: AttemptId, meter: Meter) {
        if let Some(live) = lock(&self.live).get(&attempt).cloned() {
            lock(&live).meter.get_or_insert(meter);
        }
    }

    /// Stops reading the track file of `attempt`. Returns the revision of its last summary, or 0 if there was none.
    pub(crate) fn end(&self, attempt: AttemptId) -> u32 {
        let live = lock(&self.live).remove(&attempt);
        if let Some(latest) = lock(&self.latest).get_mut(&attempt) {
            latest.expires_at.get_or_insert(Instant::now() + LATEST_KEPT);
        }
        // If the file is being read at this moment, the lock waits for that.
        live.map_or(0, |live| {
            let mut live = lock(&live);
            live.is_over = true;
            live.revision
        })
    }

    /// Calls `work` with everything that a running attempt has written. The attempt is not sealed during the call.
    /// `None` if it does not run here. Blocks.
    pub(crate) fn while_running<T>(&self, attempt: AttemptId, work: impl FnOnce(&TrackReader) -> T) -> Option<T> {
        let live = lock(&self.live).get(&attempt).cloned()?;
        let mut live = lock(&live);
        let _ = live.reader.read();
        (!live.is_over).then(|| work(&live.reader))
    }

    /// The current summary of an attempt that runs here. `None` if it has reported nothing or does not run here.
    pub(crate) fn latest(&self, attempt: AttemptId) -> Option<Arc<Tracked>> {
        lock(&self.latest).get(&attempt).map(|latest| latest.tracked.clone())
    }

    /// The manifests in the current summaries.
    pub(crate) fn latest_files(&self) -> Vec<(JobId, proto::ContentId)> {
        lock(&self.latest).iter().filter_map(|(attempt, it)| Some((attempt.job, it.tracked.files?.manifest))).collect()
    }

    /// Adds the current summaries of the attempts on this node to the record of their job. The log gets summaries only
    /// from time to time.
    pub(crate) fn add_latest_summaries(&self, me: NodeId, job: JobId, record: &mut JobRecord) {
        for (key, attempt) in &mut record.attempts {
            let runs_here = key.worker == me && attempt.finished.is_none();
            let is_newer = |latest: &Arc<Tracked>| runs_here || is_ahead(latest, attempt);
            if let Some(latest) = self.latest(key.id(job)).filter(is_newer) {
                attempt.tracked = Some(Box::new(Tracked::clone(&latest)));
            }
        }
    }

    /// Without `kept_for`, the summary is kept until the attempt ends.
    pub(crate) fn note_latest(&self, attempt: AttemptId, tracked: Tracked, kept_for: Option<Duration>) {
        let expires_at = kept_for.map(|kept_for| Instant::now() + kept_for);
        lock(&self.latest).insert(attempt, Latest { tracked: Arc::new(tracked), expires_at });
    }

    pub(crate) fn forget_latest(&self, attempt: AttemptId) {
        lock(&self.latest).remove(&attempt);
    }

    fn forget_expired(&self, now: Instant) {
        lock(&self.latest).retain(|_, latest| latest.expires_at.is_none_or(|at| now < at));
    }

    fn all(&self) -> Vec<(AttemptId, Arc<Mutex<Live>>)> {
        lock(&self.live).iter().map(|(&attempt, live)| (attempt, live.clone())).collect()
    }
}

/// Reads the track files periodically and sends updates to the event loop, until the node shuts down.
pub(crate) async fn watch(jobs: Arc<Jobs>, loop_inbox: mpsc::UnboundedSender<TaskReport>) {
    let mut importing = BTreeSet::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        jobs.tracks.forget_expired(Instant::now());
        let all = jobs.tracks.all();
        if all.is_empty() {
            continue;
        }
        imports::start_tasks(&jobs, &mut importing);
        let jobs = jobs.clone();
        let look = move || {
            let memory = measure(&jobs, &all);
            let updates = all.iter().filter_map(|(attempt, live)| look(&jobs, *attempt, &mut lock(live)));
            let memory = (!memory.is_empty()).then_some(TaskReport::Input(rules::Input::MemoryUsed(memory)));
            updates.map(|update| TaskReport::Tracked(Box::new(update))).chain(memory).collect::<Vec<_>>()
        };
        let Ok(reports) = spawn::blocking(look).await else { continue };
        for report in reports {
            if loop_inbox.send(report).is_err() {
                return;
            }
        }
    }
}

/// Measures the resource usage of the attempts for which the next measurement is due. Returns their memory.
fn measure(jobs: &Jobs, all: &[(AttemptId, Arc<Mutex<Live>>)]) -> Vec<(AttemptId, proto::ByteSize)> {
    let now = Instant::now();
    let is_due = |live: &Live| !live.is_over && live.meter.as_ref().is_some_and(|meter| meter.is_due(now));
    let due: Vec<_> = all.iter().filter(|(_, live)| is_due(&lock(live))).collect();
    let mut memory = Vec::new();
    if due.is_empty() {
        return memory;
    }
    let Ok(table) = ProcessTable::read() else { return memory };
    let wants_gpus = due.iter().any(|(_, live)| lock(live).meter.as_ref().is_some_and(Meter::has_gpus));
    let gpus = if wants_gpus { jobs.machine.gpu_usage() } else { Vec::new() };
    for (attempt, live) in due {
        let mut live = lock(live);
        let values = live.meter.as_mut().map(|meter| meter.read(now, &table, &gpus)).unwrap_or_default();
        let bytes = values.iter().find(|(name, _)| *name == "memory_bytes");
        memory.extend(bytes.map(|&(_, bytes)| (*attempt, proto::ByteSize(bytes as u64))));
        // This check needs the lock: nothing may be added after the attempt has ended.
        if !live.is_over
            && !values.is_empty()
            && let Err(error) = usage::note(&track_path(&jobs.context.home, *attempt), &values, unix_ms())
        {
            tracing::debug!(%attempt, %error, "cannot write the resource usage of an attempt");
        }
    }
    memory
}

fn look(jobs: &Jobs, attempt: AttemptId, live: &mut Live) -> Option<TrackUpdate> {
    if live.is_over {
        return None;
    }
    read_new_lines(&jobs.context, &jobs.tracks, attempt, live, Some(STORE_EVERY));
    let tags = live.reader.take_tags();
    let is_due = |reported: Instant| reported.elapsed() >= summary_pause(live.began.elapsed());
    let tracked = (live.is_dirty && live.reported_at.is_none_or(is_due)).then(|| {
        live.is_dirty = false;
        live.reported_at = Some(Instant::now());
        live.revision = live.revision.max(last_revision(jobs, attempt)) + 1;
        live.tracked()
    });
    (tracked.is_some() || !tags.is_empty()).then_some(TrackUpdate { attempt, tracked, tags })
}

/// Reads the lines that the attempt has written. Stores its artifacts if they have changed and if the last time was at
/// least `store_every` ago. With `None`, the artifacts are not stored.
fn read_new_lines(
    context: &Context,
    tracks: &Tracks,
    attempt: AttemptId,
    live: &mut Live,
    store_every: Option<Duration>,
) {
    let read = live.reader.read();
    if !std::mem::replace(&mut live.is_unreadable, read.is_err())
        && let Err(error) = read
    {
        tracing::warn!(%attempt, %error, "cannot read the metrics and parameters that the job has logged");
    }
    let has_news = live.reader.take_news();
    live.is_dirty |= has_news;
    live.artifacts_dirty |= live.reader.take_artifacts_changed();
    let is_time = |every| live.stored.is_none_or(|stored| stored.elapsed() >= every);
    let has_stored = live.artifacts_dirty && store_every.is_some_and(is_time);
    if has_stored {
        live.artifacts_dirty = false;
        match store_files(context, attempt, None, live.reader.uploads()) {
            Ok(files) => live.files = files,
            Err(error) => tracing::warn!(%attempt, %error, "cannot store the artifacts before the end of the job"),
        }
        live.stored = Some(Instant::now());
    }
    if has_news || has_stored {
        tracks.note_latest(attempt, live.tracked(), None);
    }
}

/// The current summary of an attempt that runs here, including the latest lines. With `files`, the artifacts are stored
/// first. `None` if the attempt has reported nothing or does not run here. Blocks.
pub(crate) fn current(context: &Context, tracks: &Tracks, attempt: AttemptId, files: bool) -> Option<Arc<Tracked>> {
    let live = lock(&tracks.live).get(&attempt).cloned();
    if let Some(live) = live {
        let mut live = lock(&live);
        if !live.is_over {
            read_new_lines(context, tracks, attempt, &mut live, files.then_some(Duration::ZERO));
            // The node's own measurements do not renew the kept summary.
            let tracked = live.tracked();
            if tracked.summary.metrics.contains_key("system/gpu_percent") {
                return Some(Arc::new(tracked));
            }
        }
    }
    tracks.latest(attempt)
}

/// The revision of the summary in the log. It may have been written before this daemon started.
fn last_revision(jobs: &Jobs, attempt: AttemptId) -> u32 {
    let key = AttemptKey::of(attempt, jobs.context.me);
    match jobs.context.store.record(&RecordKey::Job(attempt.job)) {
        Ok(Some(Record::Job(record))) => {
            let tracked = record.attempts.get(&key).and_then(|known| known.tracked.as_ref());
            tracked.map_or(0, |tracked| tracked.revision)
        }
        _ => 0,
    }
}

/// Reads the complete track file of an attempt that has ended, and stores its data points and artifacts. `None` if it
/// has reported nothing. Blocks.
pub(crate) fn seal(jobs: &Jobs, run: &LocalAttempt) -> Result<Option<TrackUpdate>, PackError> {
    let attempt = run.attempt;
    let last = run.tracks.end(attempt);
    let has_artifacts =
        || artifacts_dir(&run.context.home, attempt).read_dir().is_ok_and(|mut all| all.next().is_some());
    if !track_path(&run.context.home, attempt).exists() && !has_artifacts() {
        return Ok(None);
    }
    // This reads the file again from the start with another reader, because somebody may still use the first one.
    let Sealed { summary, notes, tags, series, uploads } = match reader(&run.context.home, attempt, SERIES_FILE).seal()
    {
        Ok(sealed) => sealed,
        Err(source) if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            return Err(BlobError::Io { verb: "write", path: attempt_dir(&run.context.home, attempt), source }.into());
        }
        Err(error) => {
            tracing::warn!(%attempt, %error, "cannot read the last metrics and parameters that the job has logged");
            return Ok(None);
        }
    };
    let summary = notes.added_to(bounded_with_objective(&summary, run));
    // Writing, syncing and replicating a file takes longer than a short trial. But an archive has no summary.
    let is_archived = || jobs.archives.is_archived(run, run.user().is_some());
    let series = series.filter(|_| !is_trial(&run.spec) || !Series::is_complete_in(&summary) || is_archived());
    let files = store_files(&run.context, attempt, series.as_deref(), &uploads)?;
    let revision = last.max(last_revision(jobs, attempt)).saturating_add(1);
    let tracked = Tracked { revision, summary, files };
    run.tracks.note_latest(attempt, tracked.clone(), Some(SEALED_KEPT));
    Ok(Some(TrackUpdate { attempt, tracked: Some(tracked), tags }))
}

/// Like [`Summary::bounded`], but the objective of a trial is never among the metrics that do not fit.
fn bounded_with_objective(summary: &Summary, run: &Run) -> Summary {
    let mut bounded = summary.bounded();
    if let JobRole::Trial(trial) = &run.spec.role
        && let Some((name, _)) = &trial.objective
        && let Some((name, objective)) = summary
            .metrics
            .get_key_value(name)
            .or_else(|| summary.metrics.get_key_value(proto::model::statistic::Statistic::split_suffix(name)?.1))
        && !bounded.metrics.contains_key(name)
    {
        // It takes the place of the metric with the longest name.
        let longest = bounded.metrics.keys().max_by_key(|name| name.len()).cloned();
        bounded.metrics.remove(&longest.unwrap_or_default());
        bounded.metrics.insert(name.clone(), objective.clone());
    }
    bounded
}

/// Stores the data points and the artifacts as one bundle, durable with the next log entry. `None` without files.
fn store_files(
    context: &Context,
    attempt: AttemptId,
    series: Option<&Path>,
    uploads: &Uploads,
) -> Result<Option<BundleRef>, PackError> {
    let (blobs, dir) = (&context.blobs, artifacts_dir(&context.home, attempt));
    let is_there = job_files::JobDirectory::open(&dir).is_ok();
    let mut files = if is_there { blobs.collect_outputs(&dir, None)?.manifest.files } else { Vec::new() };
    // Files that are still being copied have temporary names.
    files.retain(|file| !is_part(&file.path));
    uploads.apply(&mut files);
    let series = series.map(|path| blobs.put_file_of_job(path)).transpose()?;
    Ok(store_bundle(&blobs.promising(), files, series)?)
}

/// Makes a durable bundle of artifacts and data points. `None` if there are neither.
pub(crate) fn store_bundle(
    blobs: &BlobStore,
    mut files: Vec<ManifestFile>,
    series: Option<(ContentId, u64)>,
) -> Result<Option<BundleRef>, BlobError> {
    files.iter_mut().for_each(|file| file.path = format!("{ARTIFACTS_DIR}/{}", file.path));
    if let Some((content, size)) = series {
        let kind = FileKind::File { content, size, executable: false };
        files.push(ManifestFile { path: SERIES_FILE.to_owned(), kind });
    }
    store_listed(blobs, files)
}

/// Like [`store_bundle`], for files that have their paths in the bundle.
pub(crate) fn store_listed(blobs: &BlobStore, mut files: Vec<ManifestFile>) -> Result<Option<BundleRef>, BlobError> {
    if files.is_empty() {
        return Ok(None);
    }
    files.sort_by(|one, other| one.path.cmp(&other.path));
    let manifest = Manifest { files, removed: Vec::new() };
    let id = blobs.put_bytes(&codec::encode(&manifest))?;
    // An upload may still be only on the node that received it.
    let mut local = contents(id, &manifest);
    local.retain(|&content| blobs.has(content).is_some());
    blobs.sync(&local)?;
    let files = u32::try_from(manifest.files.len()).unwrap_or(u32::MAX);
    Ok(Some(BundleRef { manifest: id, total_bytes: manifest.total_bytes(), files }))
}

fn is_part(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.starts_with('.') && name.ends_with(".part")
}

/// Revisions of drafts are greater than this. Those of processes never reach it.
pub(crate) const REVISION_BASE: u32 = 1 << 24;

pub(crate) fn revision(attempt: &AttemptRecord) -> u32 {
    attempt.tracked.as_ref().map_or(0, |tracked| tracked.revision)
}

/// Whether `latest` is the summary of a draft that the log does not have yet.
pub(crate) fn is_ahead(latest: &Tracked, attempt: &AttemptRecord) -> bool {
    latest.revision > revision(attempt).max(REVISION_BASE)
}

#[cfg(test)]
mod tests {
    use proto::GroupId;

    use super::*;

    #[test]
    fn the_summary_of_a_sealed_attempt_is_forgotten_first() {
        let attempt = |number| AttemptId { job: JobId::only(GroupId([0; 16])), epoch: 1, number };
        let (tracks, tracked) = (Tracks::default(), Tracked { revision: 1, summary: Summary::default(), files: None });
        let [running, unsealed, sealed] = [1, 2, 3].map(attempt);
        tracks.note_latest(running, tracked.clone(), None);
        tracks.note_latest(unsealed, tracked.clone(), None);
        tracks.note_latest(sealed, tracked, Some(SEALED_KEPT));
        tracks.end(unsealed);
        tracks.end(sealed);
        let kept_after = |time| {
            tracks.forget_expired(Instant::now() + time);
            [running, unsealed, sealed].map(|attempt| tracks.latest(attempt).is_some())
        };
        assert_eq!(kept_after(SEALED_KEPT), [true, true, false]);
        assert_eq!(kept_after(LATEST_KEPT), [true, false, false]);
    }
}

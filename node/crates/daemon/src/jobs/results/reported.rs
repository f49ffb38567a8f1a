//! Reads metrics and artifacts of jobs on any node. If an attempt still runs, the node where it runs is asked. If it
//! has ended, they are read from its bundle, which may have to be fetched first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::history::record::JobRecord;
use proto::model::track::{Summary, Tracked};
use proto::{AttemptId, ContentId, JobId, NodeId};

use super::scores;
use crate::bundle::{artifacts, file};
use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::clients::{client_runs, drafts};
use crate::jobs::tracks::tracking;
use crate::jobs::tracks::tracking::SERIES_FILE;
use crate::peer_requests::{PeerCall, PeerError};
use crate::spawn;
use crate::spawn::lock;
use metrics::{Names, Page, PointRange, PointSelection, Reduction, Series, SeriesError, TrackReader};

/// Maximum number of data points in one response.
pub const POINTS_MAX: usize = 5_000;

/// Maximum time to wait for the current summary from another node. After that, the summary in the log is shown.
const LATEST_MAX: Duration = Duration::from_secs(1);
/// Maximum time to wait until another node has stored the latest artifacts of a running job.
const CURRENT_MAX: Duration = Duration::from_secs(60);

/// Where the data points of a job are.
enum PointsLocation {
    Sealed(SealedPoints),
    /// On the node where the attempt runs.
    Live(AttemptId, NodeId),
}

/// The data points of an attempt that has ended.
enum SealedPoints {
    /// In the bundle of the job: the hash and the size of the file.
    File(ContentId, u64),
    /// In the log. A trial with one point for each metric has no file.
    Summary(Box<Summary>),
}

impl Jobs {
    /// Points of one metric of a job, starting after the point with the number `after`. Returns about `points` of them
    /// at most: longer series are divided into ranges, of which only the minimum and the maximum are returned. `None`
    /// if the job has no metric with this name. Works on every node.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn series(
        self: &Arc<Self>,
        job: JobId,
        metric: &str,
        cut: PointSelection,
    ) -> Result<Option<Page>, NodeError> {
        let cut = bounded(cut);
        if let Some(points) = scores::of_job(self, job)?.get(metric) {
            return Ok(Some(scores::cut(points, cut)));
        }
        let (attempt, worker) = match source(self, job, 0).await? {
            None => return Ok(None),
            Some(PointsLocation::Sealed(points)) => {
                let metric = metric.to_owned();
                return sealed(self, points, move |series| series.cut(&metric, cut)).await;
            }
            Some(PointsLocation::Live(attempt, worker)) => (attempt, worker),
        };
        if worker == self.context.me {
            let (jobs, metric) = (self.clone(), metric.to_owned());
            let read = move || jobs.local_page(attempt, &metric, cut);
            return spawn::blocking(read).await.map_err(|_| NodeError::Closing);
        }
        PeerCall::series(attempt, metric.to_owned(), cut).send(&self.context, worker).await.map_err(silent(job, worker))
    }

    /// Like [`Self::series`], for a range of steps or times.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn series_range(
        self: &Arc<Self>,
        job: JobId,
        metric: &str,
        range: PointRange,
    ) -> Result<Option<Page>, NodeError> {
        self.reduced_range((job, 0), metric, range, Reduction::Peaks).await
    }

    /// Like [`Self::series_range`], with a choice of the node rank, and of how long ranges are reduced.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`], also if the job runs on a node of a release that computes no means.
    pub async fn reduced_range(
        self: &Arc<Self>,
        (job, rank): (JobId, usize),
        metric: &str,
        range: PointRange,
        reduction: Reduction,
    ) -> Result<Option<Page>, NodeError> {
        if let Some(points) = scores::of_job(self, job)?.get(metric).filter(|_| rank == 0) {
            return Ok(Some(scores::range(points, range)));
        }
        let metric = metric.to_owned();
        match source(self, job, rank).await? {
            None => Ok(None),
            Some(PointsLocation::Sealed(points)) => {
                sealed(self, points, move |series| series.range(&metric, range, reduction)).await
            }
            Some(PointsLocation::Live(attempt, worker)) if worker == self.context.me => {
                Ok(live_range(self, attempt, metric, range, reduction).await)
            }
            Some(PointsLocation::Live(attempt, worker)) => {
                let question = match reduction {
                    Reduction::Peaks => PeerCall::series_range(attempt, metric, range),
                    Reduction::Means => PeerCall::series_means(attempt, metric, range),
                };
                question.send(&self.context, worker).await.map_err(silent(job, worker))
            }
        }
    }

    /// Path, content ID and size of each file in a job's artifacts, as far as they are stored.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`].
    pub async fn artifacts(&self, record: &JobRecord) -> Result<Vec<(String, ContentId, u64)>, NodeError> {
        let Some((_, attempt)) = record.counted() else { return Ok(Vec::new()) };
        let Some(files) = attempt.tracked.as_ref().and_then(|tracked| tracked.files) else { return Ok(Vec::new()) };
        let manifest = self.replication.fetch_manifest(files.manifest).await?;
        Ok(artifacts(&manifest))
    }
}

/// Names of a job's metrics that come after `after`, as many as fit into one response.
pub async fn names(jobs: &Arc<Jobs>, job: JobId, after: &str) -> Result<Names, NodeError> {
    let mut names = logged_names(jobs, job, after).await?;
    let last = names.series.last().filter(|_| names.has_more).map(|(name, _)| name.clone());
    let is_on_page = |name: &String| name.as_str() > after && last.as_ref().is_none_or(|last| name < last);
    let scored = scores::of_job(jobs, job)?.into_iter().filter(|(name, _)| is_on_page(name));
    names.series.extend(scored.map(|(name, points)| (name, points.len() as u64)));
    names.series.sort();
    Ok(names)
}

async fn logged_names(jobs: &Arc<Jobs>, job: JobId, after: &str) -> Result<Names, NodeError> {
    let after = after.to_owned();
    let (attempt, worker) = match source(jobs, job, 0).await? {
        None => return Ok(Names::default()),
        Some(PointsLocation::Sealed(points)) => {
            return sealed(jobs, points, move |series| Ok(series.names_after(&after))).await;
        }
        Some(PointsLocation::Live(attempt, worker)) => (attempt, worker),
    };
    if worker == jobs.context.me {
        let jobs = jobs.clone();
        let read = move || jobs.local_names(attempt, &after);
        return spawn::blocking(read).await.map_err(|_| NodeError::Closing);
    }
    PeerCall::series_names(attempt, after).send(&jobs.context, worker).await.map_err(silent(job, worker))
}

/// Data points of several metrics of a job. Metrics that the job does not have are missing in the result.
pub async fn several(
    jobs: &Arc<Jobs>,
    job: JobId,
    mut wanted: Vec<(String, PointSelection)>,
) -> Result<BTreeMap<String, Page>, NodeError> {
    let scored = scores::of_job(jobs, job)?;
    let of_scores = Vec::from_iter(wanted.extract_if(.., |(metric, _)| scored.contains_key(metric)));
    let mut pages = several_logged(jobs, job, wanted).await?;
    pages.extend(
        of_scores.into_iter().map(|(metric, cut)| (metric.clone(), scores::cut(&scored[&metric], bounded(cut)))),
    );
    Ok(pages)
}

async fn several_logged(
    jobs: &Arc<Jobs>,
    job: JobId,
    wanted: Vec<(String, PointSelection)>,
) -> Result<BTreeMap<String, Page>, NodeError> {
    match source(jobs, job, 0).await? {
        None => Ok(BTreeMap::new()),
        Some(PointsLocation::Sealed(points)) => {
            let read = move |file: &Series| {
                let page = |(metric, cut): (String, PointSelection)| {
                    Ok(file.cut(&metric, bounded(cut))?.map(|page| (metric, page)))
                };
                wanted.into_iter().filter_map(|one| page(one).transpose()).collect()
            };
            sealed(jobs, points, read).await
        }
        Some(PointsLocation::Live(..)) => {
            let mut pages = BTreeMap::new();
            for (metric, cut) in wanted {
                let page = jobs.series(job, &metric, cut).await?;
                pages.extend(page.map(|page| (metric, page)));
            }
            Ok(pages)
        }
    }
}

/// A range of a metric of an attempt that runs on this node.
pub(crate) async fn live_range(
    jobs: &Arc<Jobs>,
    attempt: AttemptId,
    metric: String,
    range: PointRange,
    reduction: Reduction,
) -> Option<Page> {
    let (jobs, range) = (jobs.clone(), PointRange { points: range.points.min(POINTS_MAX as u32), ..range });
    spawn::blocking(move || jobs.local_range(attempt, &metric, range, reduction)).await.unwrap_or_default()
}

fn silent(job: JobId, worker: NodeId) -> impl FnOnce(PeerError) -> NodeError {
    move |error| NodeError::Unreachable(format!("points of {job}, which runs on node {} ({error})", worker.short()))
}

/// `None` if the job has no metrics.
async fn source(jobs: &Jobs, job: JobId, rank: usize) -> Result<Option<PointsLocation>, NodeError> {
    let Some(record) = jobs.job(job)? else { return Ok(None) };
    let Some((first, attempt)) = record.counted() else { return Ok(None) };
    let found = record.other_ranks(first).find(|(key, _)| key.node_rank() == rank).map(|(key, it)| (*key, it));
    let Some((key, attempt)) = found.or((rank == 0).then_some((first, attempt))) else { return Ok(None) };
    if rank == 0 && drafts::has_points(jobs, job, &record).await {
        return Ok(Some(PointsLocation::Live(key.id(job), key.worker)));
    }
    if let Some(files) = attempt.tracked.as_ref().and_then(|tracked| tracked.files)
        && let Some((content, size)) = file(&jobs.replication.fetch_manifest(files.manifest).await?, SERIES_FILE)
    {
        return Ok(Some(PointsLocation::Sealed(SealedPoints::File(content, size))));
    }
    if let Some(tracked) = attempt.tracked.as_ref().filter(|_| attempt.finished.is_some())
        && Series::is_complete_in(&tracked.summary)
    {
        return Ok(Some(PointsLocation::Sealed(SealedPoints::Summary(Box::new(tracked.summary.clone())))));
    }
    Ok((attempt.finished.is_none() && key.epoch != client_runs::EPOCH)
        .then(|| PointsLocation::Live(key.id(job), key.worker)))
}

/// Adds the current summary to `record` if the attempt runs on another node and that node responds in time. The log
/// gets summaries only from time to time.
pub async fn with_latest(jobs: &Jobs, job: JobId, mut record: JobRecord) -> JobRecord {
    let remote = record.running().next_back().copied().filter(|key| key.worker != jobs.context.me);
    let Some(key) = remote else { return record };
    if let Ok(Some(latest)) = PeerCall::tracked(key.id(job)).within(LATEST_MAX).send(&jobs.context, key.worker).await
        && let Some(attempt) = record.attempts.get_mut(&key)
    {
        attempt.tracked = Some(latest);
    }
    record
}

/// Adds the summary of the running attempt to `record`, including the latest lines. With `files`, its current artifacts
/// are stored first.
///
/// # Errors
/// [`NodeError::Unreachable`] if the node where the attempt runs does not respond.
pub async fn with_current(
    jobs: &Arc<Jobs>,
    job: JobId,
    mut record: JobRecord,
    files: bool,
) -> Result<JobRecord, NodeError> {
    let key = match record.running().next_back().filter(|key| key.epoch != client_runs::EPOCH) {
        Some(key) => Some(*key),
        None => drafts::likely_attempt(jobs, job, &record).await,
    };
    let Some(key) = key else { return Ok(record) };
    let attempt = key.id(job);
    let current = if key.worker == jobs.context.me {
        let jobs = jobs.clone();
        let read = move || jobs.local_summary(attempt, files);
        let read = spawn::blocking(read).await.map_err(|_| NodeError::Closing)?;
        read.map(|latest| Box::new(Tracked::clone(&latest)))
    } else {
        let call = PeerCall::tracked_now(attempt, files).within(CURRENT_MAX);
        call.send(&jobs.context, key.worker).await.map_err(silent(job, key.worker))?
    };
    if let Some(attempt) = record.attempts.get_mut(&key)
        && current.is_some()
    {
        attempt.tracked = current;
    }
    Ok(record)
}

/// Limits the number of data points in a request.
pub(crate) fn bounded(cut: PointSelection) -> PointSelection {
    PointSelection { points: cut.points.clamp(2, POINTS_MAX as u32), ..cut }
}

async fn sealed<T: Send + 'static>(
    jobs: &Jobs,
    points: SealedPoints,
    read: impl FnOnce(&Series) -> Result<T, SeriesError> + Send + 'static,
) -> Result<T, NodeError> {
    if let SealedPoints::File(content, size) = points
        && jobs.context.blobs.open_blob_async(content).await.is_err()
    {
        jobs.replication.fetch_blob(content, size).await?;
    }
    let blobs = jobs.context.blobs.clone();
    let read = move || {
        let series = match points {
            SealedPoints::File(content, _) => Series::open(blobs.open_blob(content)?),
            SealedPoints::Summary(summary) => Series::of_summary(&summary),
        };
        series.and_then(|series| read(&series)).map_err(|error| NodeError::Unknown(error.to_string()))
    };
    spawn::blocking(read).await.map_err(|_| NodeError::Closing)?
}

impl Jobs {
    /// Data points of one metric of a running attempt. `None` if the attempt does not run here or has no such metric.
    /// Blocks.
    pub(crate) fn local_page(&self, attempt: AttemptId, key: &str, cut: PointSelection) -> Option<Page> {
        self.with_reader(attempt, |reader| reader.page(key, cut).ok()?)?
    }

    /// Like [`Self::local_page`], for a range of steps or times.
    pub(crate) fn local_range(
        &self,
        attempt: AttemptId,
        key: &str,
        range: PointRange,
        reduction: Reduction,
    ) -> Option<Page> {
        self.with_reader(attempt, |reader| reader.range(key, range, reduction).ok()?)?
    }

    /// Names of the metrics of a running attempt that come after `after` in the alphabet. Blocks.
    pub(crate) fn local_names(&self, attempt: AttemptId, after: &str) -> Names {
        self.with_reader(attempt, |reader| reader.names_after(after)).unwrap_or_default()
    }

    /// Like [`tracking::current`], also for what clients have sent.
    pub(crate) fn local_summary(&self, attempt: AttemptId, files: bool) -> Option<Arc<Tracked>> {
        if let Some(draft) = self.drafts.get(attempt).filter(|_| files) {
            lock(&draft).store_artifacts(self);
        }
        tracking::current(&self.context, &self.tracks, attempt, files)
    }

    fn with_reader<T>(&self, attempt: AttemptId, read: impl FnOnce(&TrackReader) -> T) -> Option<T> {
        if let Some(draft) = self.drafts.get(attempt) {
            return Some(read(&lock(&draft).reader));
        }
        self.tracks.while_running(attempt, read)
    }
}

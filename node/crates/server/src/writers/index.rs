//! Keeps the file of the index current. Jobs are added before a search, so a node that is never asked pays nothing.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::error::{ErrorBody, ErrorCode};
use daemon::{JobFollower, NodeError, NodeHandle, spawn};
use futures::StreamExt as _;
use proto::history::record::JobRecord;
use proto::{ContentId, JobId};
use store::{GroupFilter, Parts};
use tokio::sync::Mutex;

use super::file::{self, IndexFile, JobFingerprint, ShortHash};
use crate::auth::blocking::blocking;
use crate::auth::rights::as_node;
use crate::error::ApiError;
use crate::lookup::files::StoredFiles;

/// Number of jobs whose lists are fetched at the same time, and that are appended together.
const REQUESTS_MAX: usize = 16;
const BATCH: usize = 256;
/// Minimum time between two tries for the jobs whose lists no node had.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Knows which jobs may have written a file.
#[derive(Clone)]
pub(crate) struct WriterIndex {
    pub(super) node: NodeHandle,
    /// `None` before the first search, and after an error.
    indexed: Arc<Mutex<Option<IndexedJobs>>>,
    /// `None` at the same times. Searches read it while jobs are being added.
    file: Arc<Mutex<Option<IndexFile>>>,
}

crate::state::handler_argument!(WriterIndex);

/// How many jobs a search covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexCoverage {
    Complete,
    /// Jobs are still being added, the newest first.
    Growing,
    /// No reachable node has the lists of some jobs.
    Incomplete,
}

#[derive(Default)]
struct IndexedJobs {
    fingerprints: BTreeSet<JobFingerprint>,
    unreachable: BTreeSet<JobId>,
    retried_at: Option<Instant>,
}

impl WriterIndex {
    pub(crate) fn new(node: NodeHandle) -> Self {
        Self { node, indexed: Arc::default(), file: Arc::default() }
    }

    /// Adds the jobs that have ended since the last call, and with `retry` those that were unreachable. After `wait`, this
    /// goes on in the background.
    pub(crate) async fn update(&self, wait: Duration, retry: bool) -> Result<IndexCoverage, ApiError> {
        let update = async {
            let mut slot = self.indexed.clone().lock_owned().await;
            let index = self.clone();
            let task = spawn::task(as_node(async move {
                let updated = index.add_new_jobs(slot.take(), retry).await;
                let updated = updated.inspect_err(|error| tracing::warn!(?error, "cannot index the files of jobs"))?;
                let is_complete = slot.insert(updated).unreachable.is_empty();
                Ok(if is_complete { IndexCoverage::Complete } else { IndexCoverage::Incomplete })
            }));
            task.await.unwrap_or_else(|_| Err(ApiError::from(NodeError::Closing)))
        };
        tokio::time::timeout(wait, update).await.unwrap_or(Ok(IndexCoverage::Growing))
    }

    /// The jobs that may have written files with these hashes, the oldest first.
    pub(super) async fn candidates(&self, wanted: Vec<ShortHash>) -> Result<BTreeSet<(JobId, ShortHash)>, ApiError> {
        self.with_file(move |file, _| file.as_ref().map_or(Ok(BTreeSet::new()), |file| file.find(&wanted))).await
    }

    async fn add_new_jobs(&self, known: Option<IndexedJobs>, retry: bool) -> Result<IndexedJobs, ApiError> {
        let is_open = self.file.lock().await.is_some();
        let known = known.filter(|_| is_open);
        let changed = self.node.take_changed_jobs(JobFollower::Writers).filter(|_| known.is_some());
        let mut indexed = match known {
            Some(known) => known,
            None => IndexedJobs { fingerprints: self.with_file(open).await?, ..IndexedJobs::default() },
        };
        let mut jobs: Vec<JobId> = match changed {
            Some(changed) => changed.into_iter().rev().collect(),
            None => {
                let node = self.node.clone();
                let jobs;
                (jobs, indexed) = blocking(move || indexed.new_jobs(&node).map(|jobs| (jobs, indexed))).await?;
                jobs
            }
        };
        if retry && indexed.retried_at.is_none_or(|at| at.elapsed() > RETRY_AFTER) {
            jobs.extend(indexed.unreachable.iter().rev());
        }
        let has_retried = jobs.iter().any(|job| indexed.unreachable.contains(job));
        for batch in jobs.chunks(BATCH) {
            self.add(batch.to_vec(), &mut indexed).await?;
        }
        indexed.retried_at = has_retried.then(Instant::now).or(indexed.retried_at);
        Ok(indexed)
    }

    async fn add(&self, jobs: Vec<JobId>, indexed: &mut IndexedJobs) -> Result<(), ApiError> {
        let node = self.node.clone();
        let read = move || jobs.into_iter().map(|id| Ok((id, node.job(id)?))).collect::<Result<Vec<_>, NodeError>>();
        let mut new = Vec::new();
        for (id, record) in blocking(read).await? {
            indexed.unreachable.remove(&id);
            new.extend(record.and_then(|record| Some((id, indexed.new_fingerprint(id, &record)?, record))));
        }
        let list = |(id, fingerprint, record)| async move { (id, fingerprint, self.hashes(id, record).await) };
        let listed: Vec<_> = futures::stream::iter(new).map(list).buffer_unordered(REQUESTS_MAX).collect().await;
        let mut records = Vec::new();
        for (id, fingerprint, hashes) in listed {
            match hashes {
                Ok(hashes) => {
                    records.push((id, fingerprint, hashes));
                    indexed.fingerprints.insert(fingerprint);
                }
                Err(error) => {
                    tracing::debug!(job = %id, ?error, "cannot list the files of a job");
                    indexed.unreachable.insert(id);
                }
            }
        }
        let append = move |file: &mut Option<IndexFile>, _: &Path| {
            let file = file.as_mut().ok_or(io::ErrorKind::InvalidData)?;
            records.iter().try_for_each(|(id, fingerprint, hashes)| file.append(*id, *fingerprint, hashes))
        };
        self.with_file(append).await
    }

    async fn hashes(&self, id: JobId, record: JobRecord) -> Result<BTreeSet<ShortHash>, ApiError> {
        let group = self.node.group(id.group)?.unwrap_or_default();
        if group.marks.deleted {
            return Ok(BTreeSet::new());
        } else if group.submitted.is_none() {
            return Err(crate::lookup::no_job(&id.to_string()));
        }
        let has_expired = matches!(record.fields.get(&proto::model::fields::EXPIRED), Ok(Some(_)));
        match StoredFiles::of(&self.node, id, &group, Some(record)).await?.list_in_cluster(&self.node, false).await {
            Ok(list) => Ok(list.originals().map(|(_, content, _)| file::short(content)).collect()),
            // They are not expected back.
            Err(NodeError::Unreachable(_)) if has_expired => Ok(BTreeSet::new()),
            Err(error) => Err(error.into()),
        }
    }

    async fn with_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Option<IndexFile>, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let path = self.node.home().writer_index();
        let mut file = self.file.clone().lock_owned().await;
        blocking(move || {
            work(&mut file, &path).map_err(|error| {
                *file = None;
                let message = format!("cannot use {}: {error}", path.display());
                ErrorBody::new(ErrorCode::Internal, message, "check the disk with fnode doctor")
            })
        })
        .await
    }
}

fn open(slot: &mut Option<IndexFile>, path: &Path) -> io::Result<BTreeSet<JobFingerprint>> {
    let (file, fingerprints) = IndexFile::open(path)?;
    *slot = Some(file);
    Ok(fingerprints)
}

impl IndexedJobs {
    /// `None` if the job is in the index, has not ended, or has no files.
    fn new_fingerprint(&self, id: JobId, record: &JobRecord) -> Option<JobFingerprint> {
        let outputs = record.attempts.values().filter_map(|attempt| attempt.finished.as_ref()?.outputs);
        let artifacts = record.counted().and_then(|(_, attempt)| attempt.tracked.as_ref()?.files);
        let checkpoints = record.checkpoints.values().map(|checkpoint| checkpoint.bundle);
        let manifests: Vec<u8> = outputs.chain(artifacts).chain(checkpoints).flat_map(|it| it.manifest.0).collect();
        let outcome = record.outcome.as_ref().filter(|_| !manifests.is_empty() && !record.marks.deleted)?;
        let bytes = [proto::model::codec::encode_body(&(id, outcome.attempt)), manifests].concat();
        ContentId::of(&bytes).0.first_chunk().copied().filter(|it| !self.fingerprints.contains(it))
    }

    /// All jobs that are to be added, the newest first. Blocks.
    fn new_jobs(&self, node: &NodeHandle) -> Result<Vec<JobId>, NodeError> {
        let mut jobs = Vec::new();
        for found in node.all_groups(GroupFilter { hidden: true, parts: Parts::Shown, ..GroupFilter::default() }) {
            let (group, _) = found?;
            for found in daemon::in_batches(None, |after, max| node.jobs().jobs_of(group, after, max)) {
                let (member, record) = found?;
                let id = JobId { group, member };
                jobs.extend(self.new_fingerprint(id, &record).map(|_| id));
            }
        }
        Ok(jobs)
    }
}

//! Compares the files of a new group with the traces of earlier jobs.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use proto::ContentId;
use proto::reuse::observation::SubmittedFiles;
use proto::reuse::trace::{ListRef, TraceSummary, observations};

use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::spawn::lock;

const FETCH_MAX: Duration = Duration::from_secs(20);
/// A search gives up on further traces after this many bytes, or after this many lists that no node has.
const BYTES_MAX: u64 = 1 << 30;
const MISSING_MAX: usize = 5;

/// The digest of a group's answers to each list of observations. `None` if that list could not be read.
#[derive(Default)]
pub(super) struct KnownAnswers(Mutex<BTreeMap<ListRef, Option<ContentId>>>);

pub(super) async fn read_list(jobs: &Jobs, (content, size): ListRef) -> Result<Vec<u8>, NodeError> {
    if size == 0 {
        return Ok(Vec::new());
    }
    if jobs.context.blobs.has(content).is_none() {
        let fetch = tokio::time::timeout(FETCH_MAX, jobs.replication.fetch_blob(content, size));
        fetch.await.map_err(|_| NodeError::Timeout)??;
    }
    let blobs = jobs.context.blobs.clone();
    crate::error::blocking(move || Ok(blobs.read_small(content, size)?)).await
}

impl KnownAnswers {
    /// Whether `files` give the answers that the traced job got. `None` if that cannot be found out.
    pub(super) async fn agree(&self, jobs: &Jobs, files: &SubmittedFiles, trace: &TraceSummary) -> Option<bool> {
        for &(list, digest) in &trace.inside {
            if self.digest(jobs, files, list).await? != digest {
                return Some(false);
            }
        }
        Some(true)
    }

    async fn digest(&self, jobs: &Jobs, files: &SubmittedFiles, list: ListRef) -> Option<ContentId> {
        {
            let known = lock(&self.0);
            if let Some(digest) = known.get(&list) {
                return *digest;
            }
            let missing = known.values().filter(|digest| digest.is_none()).count();
            let is_remote = list.1 > 0 && jobs.context.blobs.has(list.0).is_none();
            if known.keys().map(|(_, size)| size).sum::<u64>() > BYTES_MAX || (missing >= MISSING_MAX && is_remote) {
                return None;
            }
        }
        let bytes = read_list(jobs, list).await;
        let bytes = bytes.inspect_err(|error| tracing::info!(%error, "cannot read the trace of an earlier job")).ok();
        let digest = bytes.map(|bytes| files.digest(observations(&bytes)));
        lock(&self.0).insert(list, digest);
        digest
    }
}

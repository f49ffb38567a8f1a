//! The record of a job: machine and packages of its attempts, and the uncommitted changes of its checkout.

use std::collections::BTreeMap;

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use proto::history::record::JobRecord;
use proto::{ContentId, GroupSpec, JobId};

use crate::auth::blocking::blocking;
use crate::auth::rights::private;
use crate::error::{ApiError, Path};
use crate::lookup::{job_id, job_records, view};
use crate::transfer;
use api::error::{ErrorBody, ErrorCode};
use api::job::JobDetails;
use api::record::record_diff;
use api::runtime_info::RuntimeInfo;
use api::track::TrackingInfo;
use daemon::{NodeError, NodeHandle};

/// Media type of a diff.
const DIFF_TYPE: &str = "text/x-diff; charset=utf-8";

/// Adds the runtime information to each attempt of `word`. While an attempt runs, this is the current state of its
/// node.
pub(crate) async fn add_runtime_info(
    node: &NodeHandle,
    job: Option<&JobRecord>,
    details: &mut JobDetails,
) -> Result<(), ApiError> {
    let Some(job) = job else { return Ok(()) };
    let named: Vec<_> =
        job.rounds().map(|(_, attempt)| attempt.finished.as_ref().and_then(|finished| finished.runtime_info)).collect();
    let handle = node.clone();
    let stored = blocking(move || {
        let read =
            |content| Ok::<_, NodeError>(handle.inline(content)?.and_then(|text| serde_json::from_slice(&text).ok()));
        named.into_iter().map(|named| named.map_or(Ok(None), read)).collect::<Result<Vec<Option<RuntimeInfo>>, _>>()
    });
    let stored = stored.await?;
    let (view, _) = view(node).await?;
    for ((attempt, (key, record)), stored) in details.attempts.iter_mut().zip(job.rounds()).zip(stored) {
        let runs = record.finished.is_none() && attempt.ending.is_none();
        let now =
            || view.nodes.get(&key.worker).filter(|_| runs).map(|seen| RuntimeInfo::of_facts(&seen.capacity.facts));
        attempt.runtime_info = stored.or_else(now);
    }
    Ok(())
}

/// Reads the runtime information of attempts. It stores each one, because many attempts share the same. Its methods
/// block.
pub(crate) struct RuntimeInfos<'a> {
    node: &'a NodeHandle,
    known: BTreeMap<ContentId, Option<RuntimeInfo>>,
}

impl<'a> RuntimeInfos<'a> {
    pub(crate) fn new(node: &'a NodeHandle) -> Self {
        Self { node, known: BTreeMap::new() }
    }

    pub(crate) fn get(&mut self, content: ContentId) -> Option<RuntimeInfo> {
        let read = || self.node.inline(content).ok().flatten().and_then(|text| serde_json::from_slice(&text).ok());
        self.known.entry(content).or_insert_with(read).clone()
    }
}

async fn require_diff(node: &NodeHandle, id: JobId, spec: &GroupSpec) -> Result<(), ApiError> {
    let Some(bundle) = spec.bundle.filter(|_| !private::sees_files_of(&spec.user)) else { return Ok(()) };
    let files = node.replication().fetch_manifest(bundle.manifest).await?;
    if !private::of_directory(node, &files).await?.contains(proto::reuse::DIFF_FILE) {
        return Ok(());
    }
    let message = format!("the uncommitted changes of job {id} have lines of files that only {} may read", spec.user);
    let hint = format!("get its other files with: fnode job get {id} --submitted");
    Err(ErrorBody::new(ErrorCode::Forbidden, message, hint).into())
}

pub(crate) async fn diff(node: NodeHandle, Path(id): Path<String>) -> Result<Response, ApiError> {
    let id = job_id(&node, &id).await?;
    let (group, job) = job_records(&node, id).await?;
    let checkout = group.submitted.as_ref().and_then(|submitted| submitted.spec.checkout.as_ref());
    if let Some(diff) = checkout.and_then(|checkout| checkout.diff) {
        if let Some(submitted) = &group.submitted {
            require_diff(&node, id, &submitted.spec).await?;
        }
        return transfer::respond(&node, (diff.content, diff.size), DIFF_TYPE).await;
    }
    let tracked = job.as_ref().and_then(JobRecord::counted).and_then(|(_, attempt)| attempt.tracked.as_ref());
    let record = tracked.and_then(|tracked| TrackingInfo::from(&tracked.summary).record).unwrap_or_default();
    match record_diff(&record) {
        "" => {
            let has_new = checkout.is_some_and(|checkout| checkout.is_dirty);
            let (message, hint) = if has_new {
                let message =
                    format!("the only uncommitted changes of job {id} are new files, which are not in the diff");
                (message, format!("get all its files with: fnode job get {id} --submitted"))
            } else {
                let message = format!("job {id} was submitted without uncommitted changes");
                (message, "see its commit with: fnode job show".to_owned())
            };
            Err(ErrorBody::not_found(message, hint).into())
        }
        text => Ok(([(header::CONTENT_TYPE, DIFF_TYPE)], text.to_owned()).into_response()),
    }
}

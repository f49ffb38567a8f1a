//! Makes the submission of a pipeline whole or absent. Its documents and its steps are several writes, so the steps are
//! in a file meanwhile. The next daemon submits those that are lacking, if the documents were written.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use daemon::{NodeError, NodeHandle};
use proto::version::{from_text, to_text};
use proto::{GroupId, GroupSpec};
use rules::cluster::view::Presence;

use crate::auth::blocking::blocking;
use crate::error::ApiError;
use crate::lookup::view;
use crate::submission::accept;

const LOOK_EVERY: Duration = Duration::from_millis(100);

fn directory(node: &NodeHandle) -> PathBuf {
    node.home().dir().join("pipelines")
}

/// `steps` are the ids and the jobs, in their order.
pub(super) async fn begin(
    node: &NodeHandle,
    pipeline: GroupId,
    mut steps: Vec<(GroupId, GroupSpec)>,
) -> Result<(), ApiError> {
    // JSON has no such keys, and they are only a hint.
    steps.iter_mut().for_each(|(_, spec)| spec.near.clear());
    let directory = directory(node);
    let write = move || {
        std::fs::create_dir_all(&directory)?;
        daemon::write_private(&directory.join(pipeline.to_string()), to_text(&steps).as_bytes())
    };
    blocking(move || write().map_err(|error| NodeError::Unavailable(format!("cannot store the pipeline: {error}"))))
        .await
}

pub(super) fn end(node: &NodeHandle, pipeline: GroupId) {
    if let Err(error) = std::fs::remove_file(directory(node).join(pipeline.to_string())) {
        tracing::warn!(%pipeline, %error, "cannot remove the steps of a submitted pipeline");
    }
}

/// Lists what an earlier daemon has left. The future completes it.
pub(crate) fn complete(node: NodeHandle) -> impl Future<Output = ()> {
    let files = std::fs::read_dir(directory(&node)).into_iter().flatten().flatten();
    let left: BTreeSet<GroupId> = files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
    async move {
        for pipeline in left {
            match submit_lacking(&node, pipeline).await {
                Ok(()) => end(&node, pipeline),
                Err(ApiError(error)) => tracing::warn!(%pipeline, error = error.message, "cannot complete a pipeline"),
            }
        }
    }
}

async fn submit_lacking(node: &NodeHandle, pipeline: GroupId) -> Result<(), ApiError> {
    // Another node may have retried the pipeline meanwhile, and a new daemon has no connections yet.
    loop {
        let (view, _) = view(node).await?;
        if view.nodes.iter().all(|(id, seen)| *id == view.me || seen.connected || seen.presence() != Presence::Up) {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    node.replication().catch_up().await?;
    let unreadable = |error: io::Error| NodeError::Unavailable(error.to_string());
    let text = std::fs::read_to_string(directory(node).join(pipeline.to_string())).map_err(unreadable)?;
    let steps: Vec<(GroupId, GroupSpec)> = from_text(&text).unwrap_or_default();
    let Some(stored) = crate::pipeline_state::read_by_id(node, pipeline)? else { return Ok(()) };
    let (view, names) = view(node).await?;
    // A retry that was cut, or a later one, has other jobs.
    for (job, spec) in steps.into_iter().filter(|(job, _)| stored.round.steps.iter().any(|it| it.job == Some(*job))) {
        if node.group(job)?.is_none_or(|group| group.submitted.is_none()) {
            drop(accept(node, Some(job), spec, &view, &names).await?);
        }
    }
    Ok(())
}

//! Reads the modification times that the bundle and the outputs of a job have (`proto::directory::times`).

use api::blob::OutputTimes;
use daemon::{NodeError, NodeHandle};
use proto::directory::times::{FileTimes, TIMES_FILE, without_times};
use proto::model::job::BundleRef;
use proto::{ContentId, Manifest};

/// Only the list of times of a stored manifest. What a caller sees of it has none.
pub(crate) fn list_in(stored: &Manifest) -> Manifest {
    Manifest { files: Vec::from_iter(stored.get(TIMES_FILE).cloned()), removed: Vec::new() }
}

/// The times of the `shown` files, from the last of the `lists` that has each. Files are useful without their times, so
/// an error is only logged.
pub(crate) async fn of_shown(
    node: &NodeHandle,
    lists: Vec<Manifest>,
    shown: &Manifest,
    submitted: Option<BundleRef>,
) -> Option<OutputTimes> {
    let mut all = OutputTimes::default();
    for list in lists {
        let times = daemon::jobs::results::times::fetch(node.jobs(), &list).await;
        let times = times.inspect_err(|error| tracing::debug!(%error, "cannot read the times of files")).ok()?;
        all.paths.extend(times.by_path(shown));
        (all.started_unix_ns, all.ended_unix_ns) = (times.started_ns, times.ended_ns);
    }
    if all.paths.is_empty() {
        return None;
    }
    if let Some(bundle) = submitted {
        let times = local_times(node, bundle.manifest).await;
        let times = times.inspect_err(|error| tracing::debug!(%error, "cannot read the times of submitted files"));
        all.newest_submitted_unix_ns = times.ok().and_then(|times| times.newest());
    }
    Some(all)
}

/// The node that has accepted a job has its bundle. No other one should keep a fetch waiting for it.
async fn local_times(node: &NodeHandle, bundle: ContentId) -> Result<FileTimes, NodeError> {
    let blobs = node.blobs().clone();
    let read = move || blobs.times_of(&blobs.read_bundle(bundle)?.unwrap_or_default());
    Ok(daemon::spawn::blocking(read).await.map_err(|_| NodeError::Closing)??)
}

/// Whether two bundles differ at most in their times. False if one cannot be read.
pub(crate) async fn has_same_files(node: &NodeHandle, one: &str, other: &str) -> bool {
    if one == other {
        return true;
    }
    let (Ok(one), Ok(other)) = (one.parse(), other.parse()) else { return false };
    match tokio::try_join!(node.replication().fetch_manifest(one), node.replication().fetch_manifest(other)) {
        Ok((one, other)) => without_times(one) == without_times(other),
        Err(error) => {
            tracing::debug!(%error, "cannot compare two bundles");
            false
        }
    }
}

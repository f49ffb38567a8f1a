//! Decides what happens to a job that lacks files. It waits as long as a node that is away may have them.
//! Otherwise it can never start, and ends with the cause.

use proto::ContentId;
use proto::model::job::StartFailure;
use proto::version::Input;
use rules::keeping::Root;

use crate::jobs::Jobs;

/// `what` names the files of `manifest` for the user.
pub(super) async fn files(jobs: &Jobs, manifest: ContentId, what: &str) -> StartFailure {
    if jobs.replication.is_lost(Root::manifest(manifest)).await {
        return StartFailure::System(format!("no node of the cluster has {what} any more; submit the job again"));
    }
    StartFailure::BundleMissing(manifest)
}

pub(super) async fn input(jobs: &Jobs, input: &Input) -> StartFailure {
    let Input { kind, name, label, manifest, path, .. } = input;
    if jobs.versions.history(*kind, name).is_ok_and(|history| history.was_removed(*manifest)) {
        return StartFailure::System(format!("the {kind} {name}@{label} was removed; use another version"));
    }
    files(jobs, *manifest, &format!("the files of its input {path}")).await
}

//! Tells the node whose directories the schedules, the workspaces and the executors have. Their private files must be
//! known before any job has them.

use daemon::{NodeError, NodeHandle};
use proto::version::AssetKind;
use proto::workspace::{WORKSPACES, named};
use rules::schedule::SCHEDULES;

use crate::auth::blocking::blocking;
use crate::auth::rights::private::has_arguments;
use crate::scheduled_work::{self, WORK};

pub(super) async fn run(node: NodeHandle) {
    let mut changes = node.changes();
    // Otherwise the first submission would wait for this.
    if let Err(error) = node.private_hashes().follow_jobs().await {
        tracing::warn!(%error, "cannot read whose directories the jobs have");
    }
    loop {
        let handle = node.clone();
        if let Err(error) = blocking(move || add_manifests(&handle)).await {
            tracing::warn!(?error, "cannot read whose directories the schedules and workspaces have");
        }
        changes
            .until(|key| {
                WORK.covers(key) || SCHEDULES.covers(key) || WORKSPACES.covers(key) || has_arguments(&key.collection)
            })
            .await;
    }
}

/// Blocks.
fn add_manifests(node: &NodeHandle) -> Result<(), NodeError> {
    for (manifest, user) in scheduled_work::bundles(node)? {
        node.private_hashes().add_manifest(manifest, &user);
    }
    for workspace in named(node)?.into_iter().map(|it| it.workspace) {
        if let Some(manifest) = workspace.first_files {
            node.private_hashes().add_manifest(manifest, &workspace.user);
        }
    }
    for (key, _) in node.versions().assets(AssetKind::Dataset)?.iter().filter(|(key, _)| has_arguments(key)) {
        for version in node.versions().history(AssetKind::Dataset, key)?.versions() {
            node.private_hashes().add_manifest(version.manifest, &version.user);
        }
    }
    Ok(())
}

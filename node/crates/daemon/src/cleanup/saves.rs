//! Frees the files of saves that have left the history of their workspace, whatever limits are configured. Only blobs
//! of such saves are removed, and only if garbage collection would remove them too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use blobs::{Freed, YOUNG};
use proto::ContentId;
use proto::workspace::{StoredWorkspace, WORKSPACES};
use tokio::time::{Instant, sleep, timeout};

use super::{Cleanup, PAUSE_FACTOR, References};
use crate::error::{NodeError, blocking};

const EVERY: Duration = Duration::from_secs(300);
/// Changes within this time cause only one look.
const SETTLE: Duration = Duration::from_secs(1);

/// The saves on this node.
#[derive(Default)]
struct Saves {
    /// They are in a history, or were used so recently that they may be on their way into one.
    kept: BTreeSet<ContentId>,
    dropped: BTreeSet<ContentId>,
}

/// Blocks.
fn sort_saves(cleanup: &Cleanup, since: SystemTime) -> Result<Saves, NodeError> {
    let (blobs, workspaces) = (&cleanup.context.blobs, cleanup.jobs.versions.workspaces()?);
    if workspaces.len() != WORKSPACES.names(&cleanup.context.store)?.len() {
        // The saves of a workspace that this version cannot read would look dropped.
        return Ok(Saves::default());
    }
    let mut kept: BTreeSet<ContentId> = workspaces.iter().flat_map(StoredWorkspace::manifests).collect();
    let noted = blobs.noted_saves();
    // A user may have fetched them through this node.
    kept.difference(&noted).for_each(|&manifest| blobs.note_save(manifest));
    kept.extend(noted.iter().filter(|&&manifest| blobs.was_used_since(manifest, since)));
    Ok(Saves { dropped: &noted - &kept, kept })
}

/// Blocks.
fn remove_dropped(cleanup: &Cleanup, since: SystemTime) -> Result<Freed, NodeError> {
    let (blobs, Saves { kept, dropped }) = (&cleanup.context.blobs, sort_saves(cleanup, since)?);
    let mut needed = References::read(cleanup)?.into_needed();

    for manifest in kept {
        needed.extend(blobs.files_of_save(manifest)?.into_iter().chain([manifest]));
    }
    let mut freed = Freed::default();
    dropped.into_iter().try_for_each(|manifest| blobs.remove_save(manifest, &needed, since, &mut freed))?;
    Ok(freed)
}

/// Returns how long the removal took.
async fn look(cleanup: &Arc<Cleanup>) -> Result<Duration, NodeError> {
    let (shared, since) = (cleanup.clone(), SystemTime::now() - YOUNG);
    if blocking(move || sort_saves(&shared, since)).await?.dropped.is_empty() {
        return Ok(Duration::ZERO);
    }
    // A save that has begun earlier is in its history afterwards. One that begins later marks its new files as used.
    crate::workspaces::wait_for_saves(&cleanup.jobs.workspaces).await;
    cleanup.check_clock_and_log().await?;
    let (shared, began) = (cleanup.clone(), Instant::now());
    let Freed { blobs, bytes } = blocking(move || remove_dropped(&shared, since)).await?;
    if blobs > 0 {
        tracing::info!(blobs, bytes, "removed files of dropped saves");
    }
    Ok(began.elapsed())
}

/// Runs until the node shuts down.
pub(crate) async fn free_dropped_saves(cleanup: Arc<Cleanup>) {
    let mut changes = cleanup.context.changes.watch();
    loop {
        let _ = timeout(EVERY, changes.until(|key| WORKSPACES.covers(key))).await;
        sleep(SETTLE).await;
        changes = cleanup.context.changes.watch();
        match look(&cleanup).await {
            Ok(took) => sleep(took * PAUSE_FACTOR).await,
            Err(NodeError::Closing) => return,
            Err(error) => tracing::warn!(%error, "cannot remove the files of dropped saves"),
        }
    }
}

//! Garbage collection: removes blobs and Python environments that nobody needs any more. It runs on `fnode gc`, and
//! every hour with the limits from the configuration.
//!
//! Blobs are kept if the log refers to them. References of deleted jobs do not count. Neither do those of jobs that
//! ended before the retention time, unless a user has marked them to be kept.
//!
//! A quota can remove more: the least recently used files of finished jobs are removed until the others fit. Files of
//! unfinished jobs and of jobs marked to be kept are never removed. Cached results have a separate quota for each node.
//!
//! Environments are removed if no job has used them for a month. The next job that needs one builds it again.

pub(crate) mod checkpoints;
pub mod disk_usage;
pub mod erasure;
pub(crate) mod job_disk;
pub(crate) mod memory;
pub(crate) mod saves;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blobs::{Freed, Sweep, SweepUntil};
use proto::entry::Identity;
use proto::{ByteSize, ContentId, GroupId};

use crate::cache::evict::{ASKED_MAX, evict, holders_of_blobs};
use crate::cache::{self, Cache};
use crate::context::{Context, unix_ms};
use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::results::references::{millis, needed};
use crate::spawn;

/// Blobs that were used within this time are not removed. They may belong to a bundle whose job is just being
/// submitted.
const UNUSED_FOR: Duration = Duration::from_secs(600);
/// Environments that no job has used for this time are removed, if the retention time does not say something else.
pub const ENVIRONMENT_UNUSED: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Interval between two automatic collections, and time from the start to the first one.
const EVERY: Duration = Duration::from_secs(3_600);
const FIRST: Duration = Duration::from_secs(60);
/// If less disk space than this is free, unneeded files are removed even if no limits are configured.
const DISK_FREE_MIN: u64 = 2 << 30;

/// What garbage collection needs to know which files are in use.
pub struct Cleanup {
    context: Arc<Context>,
    jobs: Arc<Jobs>,
    cache: Arc<Cache>,
    signer: Identity,
    /// Held during an erasure.
    erasing: tokio::sync::Mutex<()>,
}

impl Cleanup {
    pub(crate) fn new(context: Arc<Context>, jobs: Arc<Jobs>, cache: Arc<Cache>, signer: Identity) -> Self {
        Self { context, jobs, cache, signer, erasing: Default::default() }
    }
}

/// Limits for the files of finished jobs and for the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Files of jobs that ended longer ago than this are removed. `None` if they are kept.
    pub older_than: Option<Duration>,
    /// Maximum size of all blobs. It can be exceeded by files of unfinished jobs and of jobs marked to be kept. `None`
    /// for no limit.
    pub bytes_max: Option<ByteSize>,
    /// Maximum size of the cached results on this node. `None` for no limit. Only the hourly collection applies it.
    pub cache_max: Option<ByteSize>,
}

/// The result of a garbage collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collection {
    /// All removed blobs.
    pub freed: Freed,
    /// Size of the remaining blobs on this node in bytes.
    pub left_bytes: u64,
    /// The part of `freed` that finished jobs still referred to, and that was removed because of the quota.
    pub named: Freed,
    /// Number of removed Python environments.
    pub environments: u64,
    /// Their total size in bytes.
    pub environments_bytes: u64,
    /// Id and size of the removed blobs.
    pub removed: Vec<(ContentId, u64)>,
}

/// Removes blobs that nothing refers to, and then those that exceed the quota. With `dry_run`, only counts them.
/// Blocks, so it must run on a thread for blocking work.
///
/// # Errors
/// [`NodeError`]. Blobs that were removed before the error stay removed.
pub fn collect(cleanup: &Cleanup, retention: Retention, dry_run: bool) -> Result<Collection, NodeError> {
    let oldest_unix_ms = retention.older_than.map_or(0, |age| unix_ms().saturating_sub(millis(age)));
    let sweep = Sweep { unused_for: UNUSED_FOR, until: SweepUntil::Done, dry_run };
    let needed = in_use(cleanup, oldest_unix_ms)?;
    if !dry_run {
        cleanup.context.blobs.sweep_linked(|id| needed.contains(&id), UNUSED_FOR);
    }
    let mut removed = Vec::new();
    let mut on_removed = |id, bytes| removed.push((id, bytes));
    let freed = cleanup.context.blobs.sweep_with(|id| needed.contains(&id), sweep, &mut on_removed)?;
    let mut collection = Collection { freed, ..Collection::default() };
    let used = cleanup.context.blobs.usage()?;
    let mut remaining = used.bytes + used.partial_bytes;
    if dry_run {
        remaining = remaining.saturating_sub(collection.freed.bytes);
    }
    let excess = retention.bytes_max.map_or(0, |max| remaining.saturating_sub(max.0));
    if excess > 0 {
        let mut pinned = self::needed(&cleanup.jobs, u64::MAX)?;
        let kept_entries = |known: cache::KnownResult| known.is_kept.then_some(known.note.content);
        cache::for_each(&cleanup.cache, |known| pinned.extend(kept_entries(known)))?;
        let goes_first = |id: ContentId| pinned.contains(&id) || (dry_run && !needed.contains(&id));
        let sweep = Sweep { until: SweepUntil::Freed(excess), ..sweep };
        collection.named = cleanup.context.blobs.sweep_with(goes_first, sweep, &mut on_removed)?;
        collection.freed.blobs += collection.named.blobs;
        collection.freed.bytes += collection.named.bytes;
        remaining = remaining.saturating_sub(collection.named.bytes);
    }
    collection.left_bytes = remaining;
    collection.removed = removed;
    let unused_for = retention.older_than.unwrap_or(ENVIRONMENT_UNUSED);
    match cleanup.jobs.remove_unused_environments(unused_for, dry_run) {
        Ok(removed) => {
            collection.environments = removed.len() as u64;
            collection.environments_bytes = removed.iter().map(|environment| environment.bytes).sum();
        }
        Err(error) => tracing::warn!(%error, "cannot remove unused Python environments"),
    }
    if !dry_run {
        forget_checkpoints(cleanup)?;
    }
    Ok(collection)
}

/// The blobs of the cache, and those that [`needed`] finds. Blocks.
fn in_use(cleanup: &Cleanup, oldest_unix_ms: u64) -> Result<BTreeSet<ContentId>, NodeError> {
    let mut needed = needed(&cleanup.jobs, oldest_unix_ms)?;
    cache::for_each_content(&cleanup.cache, |content| needed.extend([content]))?;
    Ok(needed)
}

/// Removes the blobs that nothing refers to. Blocks.
fn remove_unnamed(cleanup: &Cleanup) -> Result<(), NodeError> {
    let (blobs, needed) = (&cleanup.context.blobs, in_use(cleanup, 0)?);
    blobs.sweep_linked(|id| needed.contains(&id), UNUSED_FOR);
    let sweep = Sweep { unused_for: UNUSED_FOR, until: SweepUntil::Done, dry_run: false };
    Ok(blobs.sweep(|id| needed.contains(&id), sweep).map(drop)?)
}

/// Those of the blobs that a job refers to and that no other reachable node has. Blobs of deleted jobs do not count.
pub async fn last_copies(cleanup: &Arc<Cleanup>, blobs: Vec<(ContentId, u64)>) -> Result<Freed, NodeError> {
    let shared = cleanup.clone();
    let look = move || {
        let needed = needed(&shared.jobs, 0)?;
        let mut of_jobs = Vec::new();
        for (id, bytes) in blobs.into_iter().filter(|(id, _)| needed.contains(id)) {
            // Every node has the blobs that are stored in the log.
            if shared.context.store.inline(id)?.is_none() {
                of_jobs.push((id, bytes));
            }
        }
        Ok::<_, NodeError>(of_jobs)
    };
    let of_jobs = spawn::blocking(look).await.map_err(|_| NodeError::Closing)??;
    let mut last = Freed::default();
    for batch in of_jobs.chunks(ASKED_MAX) {
        let contents: Vec<ContentId> = batch.iter().map(|(id, _)| *id).collect();
        let holders = holders_of_blobs(&cleanup.cache, &contents).await?;
        for (_, bytes) in batch.iter().filter(|(id, _)| !holders.contains_key(id)) {
            last.blobs += 1;
            last.bytes += bytes;
        }
    }
    Ok(last)
}

/// Removes the checkpoint directories of finished jobs, because no attempt will continue from them. If one cannot be
/// removed, the next collection tries it again.
fn forget_checkpoints(cleanup: &Cleanup) -> Result<(), NodeError> {
    let Ok(dirs) = std::fs::read_dir(cleanup.context.home.checkpoints()) else { return Ok(()) };
    for dir in dirs.flatten() {
        if crate::workspaces::is_abandoned(&cleanup.jobs.workspaces, &dir.file_name().to_string_lossy())? {
            let _ = job_files::remove_tree(dir.path());
        }
        let Some(group) = dir.file_name().to_str().and_then(|name| name.parse::<GroupId>().ok()) else { continue };
        if cleanup.jobs.group(group)?.is_some_and(|record| record.is_finished()) {
            let _ = job_files::remove_tree(dir.path());
        }
    }
    Ok(())
}

/// Applies the configured limits every hour, and checks the free disk space. Runs until the node shuts down.
pub(crate) async fn run_garbage_collection(cleanup: Arc<Cleanup>, retention: Retention) {
    let mut wait = FIRST;
    loop {
        tokio::time::sleep(wait).await;
        wait = EVERY;
        if let Some(max) = retention.cache_max
            && let Err(error) = evict(&cleanup.cache, max, false).await
        {
            tracing::warn!(%error, "cannot evict cached results");
        }
        let cleanup = cleanup.clone();
        let look = move || {
            cleanup.cache.save_hits();
            let is_low = cleanup.context.blobs.free_bytes().is_ok_and(|free| free < DISK_FREE_MIN);
            if is_low || retention != Retention::default() {
                collect(&cleanup, retention, false)
            } else {
                // Blobs that carried an environment to another node, and are too new now, are removed next time.
                if cleanup.jobs.has_moved_environment(EVERY * 3) {
                    remove_unnamed(&cleanup)?;
                }
                forget_checkpoints(&cleanup).map(|()| Collection::default())
            }
        };
        match spawn::blocking(look).await {
            Ok(Ok(collection)) if collection.freed.blobs + collection.environments > 0 => {
                let Collection { freed, left_bytes, named, environments, .. } = collection;
                tracing::info!(
                    blobs = freed.blobs,
                    bytes = freed.bytes,
                    named = named.blobs,
                    environments,
                    left_bytes,
                    "removed files that nobody needs"
                );
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot remove files that nobody needs"),
            _ => {}
        }
    }
}

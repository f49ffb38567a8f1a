//! Removes what this node need not keep. `references.rs` says what must stay, for every removal. `collector.rs` is the
//! garbage collection, which runs on `fnode gc` and every hour. `checkpoints.rs`, `saves.rs` and `erasure.rs` name files
//! that should go sooner.
//!
//! Environments are removed if no job has used them for a month. The next job that needs one builds it again.

pub(crate) mod checkpoints;
mod collector;
pub mod disk_usage;
mod dropping;
pub mod erasure;
pub mod estimate;
pub(crate) mod job_disk;
pub(crate) mod memory;
mod references;
pub(crate) mod saves;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blobs::{Freed, YOUNG};
use proto::history::entry::Identity;
use proto::{ByteSize, GroupId};
use rules::keeping::{ClockCheck, Root};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cache::Cache;
use crate::context::Context;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::keeper::FileKeeper;
use crate::keeper::members::Members;
use collector::CollectOptions;
use references::References;

/// Environments that no job has used for this time are removed, if the retention time does not say something else.
pub const ENVIRONMENT_UNUSED: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Interval between two automatic collections, and time from the start to the first one.
const EVERY: Duration = Duration::from_secs(3_600);
const FIRST: Duration = Duration::from_secs(60);
/// The first interval while copies move to other nodes. It doubles, and is at least [`PAUSE_FACTOR`] times the work.
const WHILE_MOVING: Duration = Duration::from_secs(3);
/// A removal reads the records of all jobs. The pause after it is this many times as long as it took.
const PAUSE_FACTOR: u32 = 20;
/// If less disk space than this is free, unneeded files are removed even if no limits are configured.
const DISK_FREE_MIN: u64 = 2 << 30;
/// Maximum time for which a user waits for a collection.
const USER_WAIT_MAX: Duration = Duration::from_secs(75);
/// Number of times that the other nodes are asked for the ends of their logs.
const CATCH_UP_TRIES: usize = 5;

/// What garbage collection needs to know which files are in use.
pub struct Cleanup {
    context: Arc<Context>,
    jobs: Arc<Jobs>,
    cache: Arc<Cache>,
    keeper: Arc<FileKeeper>,
    retention: Retention,
    signer: Identity,
    /// Held during an erasure.
    erasing: tokio::sync::Mutex<()>,
    /// Held during a collection.
    collecting: tokio::sync::Mutex<()>,
    /// The hourly collection should end, because that of a user waits.
    user_waits: Notify,
    /// The collection of a user has left copies that are moving.
    unfinished: Notify,
}

/// Limits for the files of finished jobs and for the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Files of jobs that ended longer ago than this leave the node. `None` if they stay.
    pub older_than: Option<Duration>,
    /// Maximum size of all blobs. `None` for no limit.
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
    /// The part of `freed` that something still names.
    pub named: Freed,
    /// In a dry run, the part of `named` that no other reachable node has.
    pub last_copies: Freed,
    /// Number of items that go when other nodes have confirmed their copies.
    pub moving: u64,
    pub expired_jobs: u64,
    /// Number of removed Python environments.
    pub environments: u64,
    /// Their total size in bytes.
    pub environments_bytes: u64,
}

/// `why` has the cause and the remedy.
fn paused(why: &str) -> NodeError {
    NodeError::Unavailable(format!("the clean-up is paused: {why}"))
}

impl Cleanup {
    pub(crate) fn new(
        jobs: Arc<Jobs>,
        cache: Arc<Cache>,
        keeper: Arc<FileKeeper>,
        retention: Retention,
        signer: Identity,
    ) -> Self {
        let (erasing, collecting, user_waits, unfinished) = Default::default();
        Self {
            context: jobs.context.clone(),
            jobs,
            cache,
            keeper,
            retention,
            signer,
            erasing,
            collecting,
            user_waits,
            unfinished,
        }
    }

    /// Fails unless this node can tell how old a file is, and has the records that may name it.
    async fn check_clock_and_log(&self) -> Result<Members, NodeError> {
        let members = self.keeper.members().await?;
        if members.disks.clock == ClockCheck::Disputed {
            return Err(paused("the clock of this node differs from that of other nodes; see fnode storage"));
        }
        for _ in 0..CATCH_UP_TRIES {
            // On a full disk, no record can arrive before something is removed.
            if self.context.store.check_room().is_err() || self.jobs.versions.catch_up().await? {
                return Ok(members);
            }
        }
        Err(paused("records of other nodes are still arriving; try again later"))
    }
}

/// Makes the hourly collection now, removes spare copies, and applies the limits that a user has `asked` for. With
/// `dry_run`, only counts.
///
/// # Errors
/// [`NodeError`]. Blobs that were removed before the error stay removed.
pub async fn collect(
    cleanup: &Arc<Cleanup>,
    asked: Retention,
    keeps_last: bool,
    dry_run: bool,
) -> Result<Collection, NodeError> {
    cleanup.user_waits.notify_waiters();
    let (shared, options) =
        (cleanup.clone(), CollectOptions { asked: Some(asked), removes_spares: true, keeps_last, dry_run });
    // A user who leaves must not end it between the removal of files and the record of their expiry.
    let work = crate::spawn::task(async move { collect_with(&shared, options).await });
    let goes_on =
        |_| NodeError::Unavailable("the clean-up takes long and goes on by itself; see fnode storage later".to_owned());
    let collection =
        tokio::time::timeout(USER_WAIT_MAX, work).await.map_err(goes_on)?.map_err(|_| NodeError::Closing)??;
    if collection.moving > 0 && !dry_run {
        cleanup.unfinished.notify_one();
    }
    Ok(collection)
}

async fn collect_with(cleanup: &Arc<Cleanup>, options: CollectOptions) -> Result<Collection, NodeError> {
    let (mut collection, cleanup) = (collector::collect(cleanup, options).await?, cleanup.clone());
    // `fnode env gc` asks before it removes these.
    let is_asked = options.asked.is_some();
    let last = if is_asked { cleanup.jobs.last_environments().await? } else { Default::default() };
    blocking(move || {
        if options.removes_spares && !options.dry_run {
            cleanup.context.blobs.remove_spare();
        }
        let unused_for = options.asked.unwrap_or(cleanup.retention).older_than.unwrap_or(ENVIRONMENT_UNUSED);
        match cleanup.jobs.remove_unused_environments(unused_for, last, options.dry_run) {
            Ok(removed) => {
                collection.environments = removed.len() as u64;
                collection.environments_bytes = removed.iter().map(|environment| environment.bytes).sum();
            }
            Err(error) => tracing::warn!(%error, "cannot remove unused Python environments"),
        }
        if !options.dry_run {
            forget_checkpoints(&cleanup)?;
        }
        Ok(collection)
    })
    .await
}

/// Removes the least recently used cached results from this node until the others take at most `max`. With `dry_run`,
/// only counts them. Programs that need a removed result later fetch it or compute it again.
///
/// # Errors
/// [`NodeError`]. Results that were removed before the error stay removed.
pub async fn evict(cleanup: &Arc<Cleanup>, max: ByteSize, dry_run: bool) -> Result<Freed, NodeError> {
    let (going, cleanup) = (crate::cache::evict::choose(&cleanup.cache, max).await?, cleanup.clone());
    let freed = Freed { blobs: going.len() as u64, bytes: going.iter().map(|held| held.bytes).sum() };
    if dry_run || going.is_empty() {
        return Ok(freed);
    }
    blocking(move || {
        let (cached, mut references) = (references::cached(&cleanup)?, References::read(&cleanup)?);
        going.iter().for_each(|held| cleanup.cache.files.remove(held.key));
        for id in going.iter().filter_map(|held| held.content).collect::<BTreeSet<_>>() {
            if cached.contains(&id) {
                references.release(Root::blob(id));
            }
            if !references.needs(id) {
                cleanup.context.blobs.discard(id)?;
            }
        }
        Ok(freed)
    })
    .await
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

async fn collect_if_needed(cleanup: &Arc<Cleanup>, removes_spares: bool) -> Result<Collection, NodeError> {
    if let Some(max) = cleanup.retention.cache_max
        && let Err(error) = evict(cleanup, max, false).await
    {
        tracing::warn!(%error, "cannot evict cached results");
    }
    let shared = cleanup.clone();
    let is_low = blocking(move || {
        shared.cache.save_hits();
        if shared.keeper.replication.journal_damage().is_none() {
            forget_checkpoints(&shared)?;
        }
        Ok(shared.context.blobs.free_bytes()? < DISK_FREE_MIN)
    });
    let options = CollectOptions { removes_spares: is_low.await? || removes_spares, ..CollectOptions::default() };
    if options.removes_spares || cleanup.retention != Retention::default() {
        collect_with(cleanup, options).await
    } else if cleanup.jobs.has_moved_environment(EVERY * 3) || !cleanup.keeper.replication.own().leaving.is_empty() {
        // Blobs that carried an environment to another node, and are too new now, are removed next time.
        remove_unnamed(cleanup).await
    } else {
        Ok(Collection::default())
    }
}

/// A collection that leaves spare copies and environments alone.
async fn remove_unnamed(cleanup: &Arc<Cleanup>) -> Result<Collection, NodeError> {
    collector::collect(cleanup, CollectOptions::default()).await
}

/// Applies the configured limits every hour, and checks the free disk space. Runs until the node shuts down.
pub(crate) async fn run_garbage_collection(cleanup: Arc<Cleanup>) {
    let (mut wait, mut retry, mut removes_spares) = (FIRST, WHILE_MOVING, false);
    loop {
        if tokio::time::timeout(wait, cleanup.unfinished.notified()).await.is_ok() {
            (wait, retry, removes_spares) = (WHILE_MOVING, WHILE_MOVING, true);
            continue;
        }
        let began = Instant::now();
        let collected = collect_if_needed(&cleanup, removes_spares).await;
        let Collection { freed, left_bytes, named, environments, moving, expired_jobs, .. } = collected
            .inspect_err(|error| tracing::warn!(%error, "cannot remove files that nobody needs"))
            .unwrap_or_default();
        if freed.blobs + environments + expired_jobs > 0 {
            let Freed { blobs, bytes } = freed;
            tracing::info!(blobs, bytes, named = named.blobs, expired_jobs, environments, left_bytes, "removed files");
        }
        removes_spares &= moving > 0;
        wait = if moving > 0 { retry.max(began.elapsed() * PAUSE_FACTOR).min(EVERY) } else { EVERY };
        retry = if moving > 0 { YOUNG.min(retry * 2) } else { WHILE_MOVING };
    }
}

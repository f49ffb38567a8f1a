//! Erases what users have deleted from this node's disk: first its files, and then its traces in the log. Each node does
//! this by itself, and `fnode gc` asks all to do it now. `docs/design/erasure.md` has the design.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blobs::{Freed, YOUNG};
use futures::future::join_all;
use proto::history::erasure::Erasable;
use proto::{AttemptId, ContentId, JobId, Member, NodeId};
use rules::cluster::view::NodeView;
use rules::keeping::{Form, Need, Root, of_group, of_job};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{Cleanup, References, forget_checkpoints, remove_unnamed};
use crate::error::{NodeError, blocking};
use crate::event_loop::LoopCommand;
use crate::inventory::Inventory;
use crate::peer_requests::{PeerCall, PeerError};
use crate::spawn;

/// Interval between two looks. A deletion needs two of them, because the second finds the files that were in use.
const EVERY: Duration = Duration::from_secs(20 * 60);
/// The first interval of a node that has been away. It doubles until it reaches [`EVERY`].
const AFTER_RETURN: Duration = Duration::from_secs(3);
/// Maximum time for which a user waits for the erasure on a node. It goes on afterwards.
const WAIT_MAX: Duration = Duration::from_secs(45);
/// Maximum time to wait for jobs that store their files, and the interval for looking.
const STORING_MAX: Duration = Duration::from_secs(20);
const STORING_CHECK_EVERY: Duration = Duration::from_millis(50);
/// Maximum time to wait for the newest deletions of other nodes, and the pause between two tries.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(500);
const GOES_ON: &str = "has not finished yet, and goes on by itself";

/// The result of an erasure on all nodes.
#[derive(Debug, Default)]
pub struct Erased {
    /// The files that this node has removed.
    pub freed: Freed,
    /// The names of the nodes that had something to erase.
    pub nodes: Vec<String>,
    /// One line for each node that may still have deleted data.
    pub pending: Vec<String>,
}

/// Erases on this node and on all that it can reach.
///
/// # Errors
/// [`NodeError::Closing`], [`NodeError::Timeout`].
pub async fn erase_everywhere(cleanup: &Arc<Cleanup>) -> Result<Erased, NodeError> {
    let (context, mut erased) = (&cleanup.context, Erased::default());
    let view = context.event_loop.view().await?;
    let others = view.nodes.iter().filter(|&(&node, seen)| node != view.me && !seen.record.removed);
    let asked = others.map(|(&node, seen)| async move {
        let result = if !seen.connected {
            Err("cannot be reached, and erases when it returns".to_owned())
        } else {
            match PeerCall::erase().within(WAIT_MAX + Duration::from_secs(5)).send(context, node).await {
                Ok(result) => result,
                Err(PeerError::TimedOut(_)) => Err(GOES_ON.to_owned()),
                Err(error) => Err(format!("cannot be reached ({error}), and erases by itself")),
            }
        };
        (name_of(node, seen), result)
    });
    let (here, there) = tokio::join!(erase_now(cleanup), join_all(asked));
    erased.freed = here.clone().ok().flatten().unwrap_or_default();
    for (name, result) in [(context.name.clone(), here.map(|freed| freed.is_some()))].into_iter().chain(there) {
        match result {
            Ok(was_due) => erased.nodes.extend(was_due.then_some(name)),
            Err(why) => erased.pending.push(format!("{name} {why}")),
        }
    }
    Ok(erased)
}

fn name_of(node: NodeId, seen: &NodeView) -> String {
    seen.record.joined.as_ref().map_or_else(|| node.short(), |(_, name, _)| name.clone())
}

/// Erases for a user who waits. `None` if there was nothing to erase. An error continues a sentence about the node.
pub(crate) async fn erase_now(cleanup: &Arc<Cleanup>) -> Result<Option<Freed>, String> {
    let (cleanup, (reply, result)) = (cleanup.clone(), oneshot::channel());
    spawn::task(async move { drop(reply.send(erase(&cleanup).await)) });
    match timeout(WAIT_MAX, result).await {
        Ok(Ok(erased)) => erased.map_err(|error| format!("tries again later: {error}")),
        _ => Err(GOES_ON.to_owned()),
    }
}

async fn erase(cleanup: &Arc<Cleanup>) -> Result<Option<Freed>, NodeError> {
    let _turn = cleanup.erasing.lock().await;
    let knows_all = learn_deletions(cleanup).await?;
    let freed = erase_known(cleanup).await?;
    if !knows_all {
        let why = match cleanup.context.store.check_room() {
            Ok(()) => "a node answers too slowly, so a deletion may not have arrived",
            Err(_) => "its disk is full, so a deletion may not have arrived; free some space there",
        };
        return Err(NodeError::Invalid(why.to_owned()));
    }
    Ok(freed)
}

/// Returns whether this node has what the connected nodes have written.
async fn learn_deletions(cleanup: &Cleanup) -> Result<bool, NodeError> {
    let deadline = Instant::now() + CATCH_UP_MAX;
    while !cleanup.jobs.versions.catch_up().await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(CATCH_UP_PAUSE).await;
    }
    Ok(true)
}

async fn erase_known(cleanup: &Arc<Cleanup>) -> Result<Option<Freed>, NodeError> {
    let context = &cleanup.context;
    let subjects = context.store.erasable()?;
    if subjects.is_empty() {
        return Ok(None);
    }
    // Without this file, only `fnode gc` finds the files that are left.
    let _ = std::fs::File::create(context.home.collection_due());
    let freed = remove_files(cleanup, subjects).await?;
    let snapshots = || context.store.snapshots().into_iter().map(|(signed, _)| signed.name.id);
    let (earlier, (reply, result)): (Vec<ContentId>, _) = (snapshots().collect(), oneshot::channel());
    let command = LoopCommand::Erase(Box::new(cleanup.signer.clone()), reply);
    context.event_loop.0.send(command).await.map_err(|_| NodeError::Closing)?;
    result.await.map_err(|_| NodeError::Closing)??;
    for id in earlier.into_iter().filter(|&id| snapshots().all(|now| now != id)) {
        context.blobs.discard(id)?;
    }
    Ok(Some(freed))
}

/// Removes the files of deleted jobs and removed versions, except for those that something else has, too.
async fn remove_files(cleanup: &Arc<Cleanup>, subjects: Vec<Erasable>) -> Result<Freed, NodeError> {
    let shared = cleanup.clone();
    let ids = blocking(move || {
        remove_checkpoint_directories(&shared, &subjects)?;
        shared.context.blobs.remove_spare();
        files_of(&shared, &subjects)
    });
    let ids = ids.await?;
    // A fetch that ends during the waits below takes the marks of its files away.
    let arriving: BTreeSet<ContentId> =
        ids.iter().copied().filter(|&id| cleanup.context.blobs.is_being_fetched(id)).collect();
    cleanup.context.blobs.mark_for_erasure(ids.clone());
    // Work that has found a blob here before it was marked must be in the log before the log is read.
    let busy = || {
        let running: BTreeSet<AttemptId> = cleanup.jobs.running().iter().map(|run| run.attempt).collect();
        cleanup.jobs.storing.busy(|attempt| running.contains(&attempt))
    };
    let (earlier, deadline) = (busy(), Instant::now() + STORING_MAX);
    while !ids.is_empty() && busy().iter().any(|attempt| earlier.contains(attempt)) {
        if Instant::now() >= deadline {
            return Err(NodeError::Invalid("a job is storing files, and may have the same ones".to_owned()));
        }
        sleep(STORING_CHECK_EVERY).await;
    }
    crate::workspaces::wait_for_saves(&cleanup.jobs.workspaces).await;
    sleep(STORING_CHECK_EVERY * 4).await;
    let cleanup = cleanup.clone();
    blocking(move || {
        cleanup.jobs.private.forget_shells(Inventory::read(&cleanup.context.store)?.private_ids(), &ids);
        let (blobs, kept) = (
            &cleanup.context.blobs,
            if ids.is_empty() { ids.clone() } else { References::read(&cleanup)?.into_needed() },
        );
        // A linked directory may have only a part of a job's files, under a manifest of its own.
        let is_erased = |id: &ContentId| ids.contains(id) && !kept.contains(id);
        if ids.iter().any(|id| is_erased(id) && (arriving.contains(id) || blobs.is_being_fetched(*id))) {
            return Err(NodeError::Invalid("it is still receiving some of these files".to_owned()));
        }
        let has_erased = |id| is_erased(&id) || blobs.files_of_save(id).is_ok_and(|files| files.iter().any(is_erased));
        blobs.sweep_linked(|id| kept.contains(&id) || !has_erased(id), Duration::ZERO);
        Ok(blobs.erase_marked(&kept)?)
    })
    .await
}

/// Those of other jobs stay until their whole array has ended. Blocks.
fn remove_checkpoint_directories(cleanup: &Cleanup, subjects: &[Erasable]) -> Result<(), NodeError> {
    for subject in subjects {
        if let Erasable::Job(JobId { group, member: Member::Index(index) }) = subject {
            let _ = job_files::remove_tree(cleanup.context.home.checkpoints().join(format!("{group}/{index}")));
        }
    }
    forget_checkpoints(cleanup)
}

/// Blocks.
fn files_of(cleanup: &Cleanup, subjects: &[Erasable]) -> Result<BTreeSet<ContentId>, NodeError> {
    let (context, mut roots) = (&cleanup.context, BTreeSet::new());
    let mut jobs = BTreeSet::new();
    for subject in subjects {
        match *subject {
            Erasable::Job(job) => jobs.extend([job]),
            Erasable::Version(manifest) => roots.extend([Root::manifest(manifest)]),
            Erasable::Text => {}
        }
    }
    let (mut items, need) = (Vec::new(), Need::PROTECTED);
    for &job in &jobs {
        if job.member != Member::Only {
            items.extend(of_job(job.group, &context.job(job)?.unwrap_or_default(), need));
            continue;
        }
        items.extend(of_group(job.group, &context.group(job.group)?.unwrap_or_default(), need));
        crate::records::for_each_job(&context.store, job.group, |_, record| {
            items.extend(of_job(job.group, record, need))
        })?;
    }
    let is_deleted = |job: JobId| jobs.contains(&job) || jobs.contains(&JobId::only(job.group));
    let checkpoints = context.blobs.noted_checkpoints().into_iter().filter(|noted| is_deleted(noted.job));
    roots.extend(checkpoints.map(|noted| Root::manifest(noted.manifest)).chain(items.iter().map(|item| item.root)));
    let mut ids: BTreeSet<ContentId> = roots.iter().map(|root| root.id).collect();
    for root in roots.iter().filter(|root| root.form == Form::Manifest) {
        ids.extend(context.blobs.files_of_save(root.id)?);
    }
    Ok(ids)
}

/// Removes the files that an erasure could not find, or that were in use then.
async fn collect_if_due(cleanup: &Arc<Cleanup>) -> Result<(), NodeError> {
    let (path, _turn) = (cleanup.context.home.collection_due(), cleanup.erasing.lock().await);
    let Ok(since) = std::fs::metadata(&path).and_then(|meta| meta.modified()) else { return Ok(()) };

    if since.elapsed().is_ok_and(|age| age < YOUNG) {
        return Ok(());
    }
    remove_unnamed(cleanup).await?;
    let _ = std::fs::remove_file(path);
    Ok(())
}

/// Runs until the node shuts down.
pub(crate) async fn erase_regularly(cleanup: Arc<Cleanup>, has_been_away: bool) {
    let mut wait = if has_been_away { AFTER_RETURN } else { EVERY };
    loop {
        sleep(wait).await;
        wait = EVERY.min(wait * 2);
        let mut result = collect_if_due(&cleanup).await;
        if cleanup.context.store.erasable().is_ok_and(|subjects| !subjects.is_empty()) {
            result = result.and(erase(&cleanup).await.map(drop));
        }
        match result {
            Ok(()) => {}
            Err(NodeError::Closing) => return,
            Err(error) => tracing::warn!(%error, "cannot erase what was deleted; it is tried again later"),
        }
    }
}

//! Answers the requests of other nodes (`peer_requests.rs`), by passing each to the feature that it concerns.

use std::sync::Arc;
use std::time::Duration;

use metrics::Reduction;
use proto::NodeId;
use proto::model::track::Tracked;
use rules::keeping::Root;
use rules::storage::lease::Process;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};

use crate::archive::restore;
use crate::cache::single_flight;
use crate::cleanup::erasure::erase_now;
use crate::cleanup::estimate;
use crate::cluster::exclusion::Exclusion;
use crate::handle::NodeHandle;
use crate::jobs::clients::receive;
use crate::jobs::results::reported;
use crate::jobs::reuse::outside;
use crate::jobs::{environments, live_files};
use crate::journals::ordering;
use crate::peer_messages::keeper::{KeeperRequest, KeeperResponse};
use crate::peer_messages::{read_message, write_message};
use crate::peer_requests::{PeerRequest, PeerResponse};
use crate::spawn;

/// Maximum number of jobs in [`PeerResponse::Preparing`].
const PREPARING_MAX: usize = 1_000;
/// Maximum number of streams that are served to peers at the same time. Further streams are closed at once.
const SERVED_MAX: usize = 256;

/// Serves the streams that peers open, each in a task of its own.
pub(crate) async fn serve_bulk(node: NodeHandle, mut inbound: mpsc::Receiver<net::InboundBulk>) {
    let others = Arc::new(Semaphore::new(SERVED_MAX));
    // A tracker has a stream for each receiver, as long as it fetches.
    let chains = Arc::new(Semaphore::new(4 * SERVED_MAX));
    // A busy service keeps many tunnels open. They must not block the transfers of files.
    let tunnels = Arc::new(Semaphore::new(crate::tunnels::served_max()));
    while let Some(net::InboundBulk { from, protocol, stream }) = inbound.recv().await {
        let is_tunnel = matches!(protocol, net::BulkProtocol::Tunnel | net::BulkProtocol::Session);
        let served = if is_tunnel {
            &tunnels
        } else if protocol == net::BulkProtocol::Chain {
            &chains
        } else {
            &others
        };
        let Ok(permit) = served.clone().try_acquire_owned() else {
            tracing::debug!(peer = %from.short(), ?protocol, "rejected a stream because too many are open");
            continue;
        };
        let node = node.clone();
        spawn::task(async move {
            match protocol {
                net::BulkProtocol::Blobs | net::BulkProtocol::Copies => {
                    if let Err(error) = node.context.blob_link.serve(protocol, stream).await {
                        tracing::debug!(peer = %from.short(), %error, "a blob transfer ended early");
                    }
                }
                net::BulkProtocol::Chain => drop(node.context.blob_link.serve_chain(from, stream).await),
                net::BulkProtocol::Seeds => drop(node.context.blob_link.serve_seeds(stream).await),
                net::BulkProtocol::Tail => crate::jobs::results::logs::serve(node.jobs.clone(), stream).await,
                net::BulkProtocol::Ask => serve(node, from, stream).await,
                net::BulkProtocol::Session => {
                    if let Err(error) = crate::sessions::serve(&node, stream).await {
                        tracing::debug!(peer = %from.short(), %error, "a session ended early");
                    }
                }
                net::BulkProtocol::Tunnel => {
                    if let Err(error) = crate::tunnels::serve(node.jobs.clone(), stream).await {
                        tracing::debug!(peer = %from.short(), %error, "a tunnel ended early");
                    }
                }
            }
            drop(permit);
        });
    }
}

/// Serves the requests of the peer `from` until it closes the stream.
pub(crate) async fn serve<S>(node: NodeHandle, from: NodeId, mut stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Ok(question) = read_message::<PeerRequest>(&mut stream).await {
        if let PeerRequest::Files(request) = question {
            return live_files::serve::respond(&node.jobs, request, &mut stream).await;
        }
        if let PeerRequest::Rank { attempt, question } = question {
            return drop(crate::jobs::rounds::respond(node.jobs.clone(), attempt, question, &mut stream).await);
        }
        let Some(answer) = respond(&node, from, question).await else { return };
        if write_message(&mut stream, &answer).await.is_err() {
            return;
        }
    }
}

/// Runs work that reads the disk on another thread. The result is empty if the node shuts down.
async fn blocking<T: Default + Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    spawn::blocking(work).await.unwrap_or_default()
}

/// `None` if the node shuts down, and for a request with a series of replies.
async fn respond(node: &NodeHandle, from: NodeId, question: PeerRequest) -> Option<PeerResponse> {
    let (jobs, cache) = (node.jobs.clone(), node.cache.clone());
    Some(match question {
        PeerRequest::Series { attempt, metric, cut } => {
            PeerResponse::Series(blocking(move || jobs.local_page(attempt, &metric, reported::bounded(cut))).await)
        }
        PeerRequest::SeriesNames { attempt, after } => {
            PeerResponse::SeriesNames(blocking(move || jobs.local_names(attempt, &after)).await)
        }
        PeerRequest::SeriesRange { attempt, metric, range } => {
            PeerResponse::Series(reported::live_range(&jobs, attempt, metric, range, Reduction::Peaks).await)
        }
        PeerRequest::SeriesMeans { attempt, metric, range } => {
            PeerResponse::Series(reported::live_range(&jobs, attempt, metric, range, Reduction::Means).await)
        }
        PeerRequest::Lease { key, number, patience_ms, wait_ms } => {
            let (patience, wait) = (patience_ms.map(Duration::from_millis), Duration::from_millis(wait_ms));
            let who = Process { node: from, number };
            PeerResponse::Lease(single_flight::ask_here(&cache, who, key, patience, wait).await)
        }
        PeerRequest::Renew(renewals) => {
            single_flight::renew_here(&cache, from, &renewals);
            PeerResponse::Noted
        }
        PeerRequest::Release { key, number, stored } => {
            single_flight::release_here(&cache, Process { node: from, number }, key, stored);
            PeerResponse::Noted
        }
        PeerRequest::Having(ids) => PeerResponse::Having(confirm_blobs(node, ids).await),
        PeerRequest::Keeper(request) => PeerResponse::Keeper(respond_to_keeper(node, from, request).await?),
        PeerRequest::CacheHits => PeerResponse::CacheHits(blocking(move || cache.hit_rows()).await),
        PeerRequest::Archived(job) => PeerResponse::Archived(restore::answer(&node.archives, job).await),
        PeerRequest::Removed => {
            node.membership.exclude(Exclusion::Removed);
            PeerResponse::Removed
        }
        PeerRequest::Tracked(id) => PeerResponse::Tracked(jobs.tracks().latest(id).map(|it| Box::new((*it).clone()))),
        PeerRequest::CopiesPending => PeerResponse::CopiesPending(node.replication.own_copies_pending()),
        PeerRequest::Preparing => {
            PeerResponse::Preparing(node.view().await.ok()?.preparing.into_keys().take(PREPARING_MAX).collect())
        }
        PeerRequest::Receive { attempt, addition } => {
            PeerResponse::Received(receive::serve(&jobs, attempt, addition).await)
        }
        PeerRequest::NextNumber { counter, at_least } => PeerResponse::Number(node.counters.next(counter, at_least)),
        PeerRequest::AppendToJournal(append) => PeerResponse::Appended(ordering::order(&node.journals, append).await),
        PeerRequest::JournalLength(name) => {
            PeerResponse::JournalLength(ordering::length(&node.journals, &name).await.ok()?)
        }
        PeerRequest::Version(request) => PeerResponse::Version(node.versions().respond(request).await),
        PeerRequest::Environment(question) => PeerResponse::Environment(environments::respond(&jobs, question).await),
        PeerRequest::Erase => PeerResponse::Erased(erase_now(&node.cleanup).await.map(|freed| freed.is_some())),
        PeerRequest::Secrets(_) | PeerRequest::Held(_) | PeerRequest::SecretNames => return None,
        PeerRequest::Files(_) | PeerRequest::Rank { .. } => return None,
        PeerRequest::StorageNotices => PeerResponse::StorageNotices(node.jobs.storing.notices()),
        PeerRequest::Fetching => PeerResponse::Fetching(node.context.blob_link.waiting.list()),
        PeerRequest::Unfit => PeerResponse::Unfit(node.jobs.unfit().await.ok()?),
        PeerRequest::Leases => PeerResponse::Leases(node.jobs.own_leases().await.ok()?),
        PeerRequest::FetchEarly(files) => {
            // The link logs why a transfer has failed.
            node.context.blob_link.fetch(&files, &[from]).await.ok()?;
            PeerResponse::Noted
        }
        PeerRequest::Placement(job) => PeerResponse::Placement(jobs.placement(job, false).await.ok()?),
        PeerRequest::CheckOutside(check) => PeerResponse::ChangedOutside(outside::check_here(&jobs, check).await?),
        PeerRequest::Written => PeerResponse::Written(node.replication.entries_written(from)),
        PeerRequest::TrackedNow { attempt, files } => {
            let tracked = blocking(move || jobs.local_summary(attempt, files)).await;
            PeerResponse::Tracked(tracked.map(|latest| Box::new(Tracked::clone(&latest))))
        }
    })
}

async fn confirm_blobs(node: &NodeHandle, ids: Vec<proto::ContentId>) -> Vec<bool> {
    node.replication.confirm(ids.into_iter().map(Root::blob)).await
}

async fn respond_to_keeper(node: &NodeHandle, from: NodeId, request: KeeperRequest) -> Option<KeeperResponse> {
    match request {
        KeeperRequest::Frees(query) => estimate::respond(&node.cleanup, &query).await,
        KeeperRequest::TakeSecret(id) => {
            let taken = node.private().take(id, &[from]).await;
            let is_here = taken.inspect_err(|error| tracing::warn!(%error, "cannot copy a private value")).ok()?;
            is_here.then_some(KeeperResponse::Done)
        }
        request => node.keeper.respond(request).await,
    }
}

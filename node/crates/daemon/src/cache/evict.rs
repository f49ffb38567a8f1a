//! Evicts cached results from this node if they take too much space. The least recently used results go first. Results
//! that no other node has go after all others. Results that a user has protected are never evicted.
//!
//! Other nodes are asked which results they have. `proto::cache_entry` decides which of these nodes keeps a result
//! longest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::cache_entry::is_spare;
use proto::event::INLINE_MAX;
use proto::{ByteSize, ContentId, NodeId};
use tokio::task::JoinSet;

use crate::cache::Cache;
use crate::cache::files::Held;
use crate::error::NodeError;
use crate::jobs::results::references;
use crate::peer_requests::{PeerRequest, PeerResponse, ask};
use blobs::{BlobStore, Freed};

/// Maximum number of blobs in one request to another node.
pub(crate) const ASKED_MAX: usize = 1_000;
/// Maximum time to wait for the response of another node. After that, it counts as having none of the blobs, because
/// too many copies are better than none.
const ASK_MAX: Duration = Duration::from_secs(2);

/// Removes the least recently used results from this node until the others take at most `max`. With `dry_run`, only
/// counts them. Blobs that jobs need are kept. Programs that need a removed result later fetch it or compute it again.
///
/// # Errors
/// [`NodeError`]. Results that were removed before the error stay removed.
pub async fn evict(cache: &Arc<Cache>, max: ByteSize, dry_run: bool) -> Result<Freed, NodeError> {
    let (held_bytes, candidates) = cache.blocking(candidates).await?;
    let mut room = Room { left: held_bytes, max: max.0, going: Vec::new() };
    let mut last = Vec::new();
    for batch in candidates.chunks(ASKED_MAX) {
        if room.is_enough() {
            break;
        }
        let holders = holders(cache, batch).await?;
        for held in batch {
            let others = held.content.and_then(|content| holders.get(&content)).into_iter().flatten();
            match is_inline(held) || is_spare(held.key, cache.context.me, others.copied()) {
                true => room.take(held.clone()),
                false => last.push(held.clone()),
            }
        }
    }
    last.into_iter().for_each(|held| room.take(held));
    let freed = Freed { blobs: room.going.len() as u64, bytes: room.going.iter().map(|held| held.bytes).sum() };
    if !dry_run && !room.going.is_empty() {
        cache.blocking(move |cache| remove(cache, &room.going)).await?;
    }
    Ok(freed)
}

/// Collects results to remove, until the remaining ones take at most `max` bytes.
struct Room {
    left: u64,
    max: u64,
    going: Vec<Held>,
}

impl Room {
    fn is_enough(&self) -> bool {
        self.left <= self.max
    }

    fn take(&mut self, held: Held) {
        if !self.is_enough() {
            self.left -= held.bytes;
            self.going.push(held);
        }
    }
}

/// The size of all results on this node, and the results that may be evicted, the least recently used first.
fn candidates(cache: &Cache) -> Result<(u64, Vec<Held>), NodeError> {
    let unreadable = |source| NodeError::Cache { dir: cache.context.home.cache(), source };
    let mut held = cache.files.held().map_err(unreadable)?;
    let held_bytes = held.iter().map(|held| held.bytes).sum();
    let mut kept = Vec::new();
    for held in &held {
        kept.push(cache.context.store.cache_entry(held.key)?.is_some_and(|record| record.is_kept()));
    }
    let mut kept = kept.into_iter();
    held.retain(|_| !kept.next().unwrap_or_default());
    Ok((held_bytes, held))
}

/// Whether the result is stored in the log. Then every node has it, and it cannot be evicted.
fn is_inline(held: &Held) -> bool {
    held.bytes <= INLINE_MAX as u64
}

/// The other nodes that have the blobs of these results, as far as they respond in time.
async fn holders(cache: &Cache, batch: &[Held]) -> Result<BTreeMap<ContentId, Vec<NodeId>>, NodeError> {
    let large = batch.iter().filter(|held| !is_inline(held));
    let contents: Vec<ContentId> = large.filter_map(|held| held.content).collect();
    holders_of_blobs(cache, &contents).await
}

/// The other nodes that have these blobs, as far as they respond in time. At most [`ASKED_MAX`] blobs.
pub(crate) async fn holders_of_blobs(
    cache: &Cache,
    contents: &[ContentId],
) -> Result<BTreeMap<ContentId, Vec<NodeId>>, NodeError> {
    let mut found: BTreeMap<ContentId, Vec<NodeId>> = BTreeMap::new();
    if contents.is_empty() {
        return Ok(found);
    }
    let mut asking = JoinSet::new();
    for other in cache.context.event_loop.providers().await? {
        let (context, question) = (cache.context.clone(), PeerRequest::Having(contents.to_vec()));
        asking.spawn(async move {
            let answer = tokio::time::timeout(ASK_MAX, ask(&context, other, &question)).await;
            (other, answer)
        });
    }
    for (other, answer) in asking.join_all().await {
        let Ok(Some(PeerResponse::Having(has))) = answer else { continue };
        for (content, _) in contents.iter().zip(has).filter(|(_, has)| *has) {
            found.entry(*content).or_default().push(other);
        }
    }
    Ok(found)
}

/// Which of these blobs are on this disk, in the same order.
pub(crate) fn having(blobs: &BlobStore, contents: &[ContentId]) -> Vec<bool> {
    contents.iter().take(ASKED_MAX).map(|&content| blobs.has(content).is_some()).collect()
}

fn remove(cache: &Cache, going: &[Held]) -> Result<(), NodeError> {
    let needed = references::needed(&cache.jobs, 0)?;
    for Held { key, content, .. } in going {
        cache.files.remove(*key);
        if let Some(content) = content.filter(|content| !needed.contains(content)) {
            cache.context.blobs.discard(content)?;
        }
    }
    Ok(())
}

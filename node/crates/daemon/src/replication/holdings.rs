//! Answers "who has it?". The log does not say, so nodes ask each other, and each looks at its disk.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use blobs::BlobUsage;
use futures::future::join_all;
use proto::{ByteSize, ContentId, NodeId};
use rules::keeping::{Form, Holding, Root};

use super::Replication;
use crate::bundle::read_manifest;
use crate::error::{NodeError, blocking};
use crate::files_disk;
use crate::peer_requests::PeerCall;
use crate::secrets::Secrets;

/// Maximum number of items in one request.
pub(crate) const ASKED_MAX: usize = 4_096;
/// After this time, a node sends the answers that it has.
const ANSWER_AFTER: Duration = Duration::from_secs(5);
/// Maximum time for an answer. One item can have millions of files, or terabytes to hash.
const LOOKING_MAX: Duration = Duration::from_secs(300);
const VERIFYING_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum time for an answer that a user or a job waits for.
pub(crate) const PROMPT: Duration = Duration::from_secs(1);
/// Above this number of files, a look at the disk is remembered.
const MANY_FILES: usize = 2_000;

/// What this node knows about its own files.
#[derive(Default)]
pub(crate) struct OwnFiles {
    /// The copies that the clean-up wants to remove.
    pub(crate) leaving: HashSet<Root>,
    /// The number of removed blobs, and the large manifests that were complete since the last removal.
    complete: (u64, BTreeSet<ContentId>),
    usage: BlobUsage,
}

impl Replication {
    pub(crate) fn own(&self) -> MutexGuard<'_, OwnFiles> {
        let mut own = self.own.lock().unwrap_or_else(PoisonError::into_inner);
        let removals = self.context.blobs.removals();
        if own.complete.0 != removals {
            own.complete = (removals, BTreeSet::new());
        }
        own
    }

    /// Makes the next answers look at every file, because another program may have removed one.
    pub(crate) fn forget_holdings(&self) {
        self.own().complete.1.clear();
    }

    /// The size of all blobs. A large store is only measured if `is_due`. Blocks.
    pub(crate) fn used_bytes(&self, is_due: bool) -> Result<u64, NodeError> {
        let mut usage = self.own().usage;
        if is_due || usage.blobs <= MANY_FILES as u64 {
            usage = self.context.blobs.usage()?;
            self.own().usage = usage;
        }
        Ok(usage.bytes)
    }

    pub(crate) fn note_fetched(&self, bytes: u64) {
        self.own().usage.bytes += bytes;
    }

    /// The bytes that this node can take for copies. Blocks.
    pub(crate) fn room(&self) -> Result<u64, NodeError> {
        let used = if self.blobs_max.is_some() { self.used_bytes(false)? } else { 0 };
        Ok(rules::keeping::room(self.context.blobs.free_bytes()?, used, self.blobs_max.map(|ByteSize(max)| max)))
    }

    /// What this node has of an item. This is no use of its files. Blocks.
    pub(crate) fn holding(&self, root: Root) -> Holding {
        let blobs = self.context.blobs.for_copies();
        self.holding_by(root, true, |id, size| match blobs.has(id) {
            Some(have) if size.is_some_and(|size| size != have) => blobs.scrub(id, |_| ()).unwrap_or(false),
            have => have.is_some(),
        })
    }

    fn holding_by(&self, root: Root, may_recall: bool, mut has: impl FnMut(ContentId, Option<u64>) -> bool) -> Holding {
        let (was_leaving, removals) = (self.own().leaving.contains(&root), self.context.blobs.removals());
        let is_here = if root.form == Form::Secret {
            Secrets::of(&self.context.home).copy(root.id).is_some()
        } else {
            has(root.id, None)
        };
        if !is_here {
            return Holding::Nothing;
        }
        if root.form == Form::Manifest && !(may_recall && self.own().complete.1.contains(&root.id)) {
            let Ok(files) = read_manifest(&self.context.blobs.for_copies(), root.id) else { return Holding::Nothing };
            let present = files.contents().filter(|&(id, size)| has(id, Some(size))).count();
            let (mut own, all) = (self.own(), files.contents().count());
            if present < all {
                own.complete.1.remove(&root.id);
                return Holding::Part(present as u32);
            }
            if all > MANY_FILES && own.complete.0 == removals {
                own.complete.1.insert(root.id);
            }
        }
        if was_leaving || self.own().leaving.contains(&root) { Holding::Leaving } else { Holding::Whole }
    }

    /// Answers [`PeerCall::holdings`]. `None` if the disk cannot tell.
    pub(crate) async fn answer(self: &Arc<Self>, roots: Vec<Root>, verify: bool) -> Option<Vec<Holding>> {
        let this = self.clone();
        let look = move || {
            let (blobs, began, mut verified) = (&this.context.blobs, Instant::now(), HashSet::new());
            let mut is_intact =
                |id, _| verified.contains(&id) || (blobs.scrub(id, |_| ()).unwrap_or(false) && verified.insert(id));
            let in_time = roots.iter().take_while(|_| began.elapsed() < ANSWER_AFTER);
            let held = in_time
                .map(|&root| if verify { this.holding_by(root, false, &mut is_intact) } else { this.holding(root) });
            let held: Vec<Holding> = held.collect();
            blobs.sync(&Vec::from_iter(verified))?;
            Ok((!files_disk::is_missing(&this.context.home)).then_some(held))
        };
        blocking(look).await.ok().flatten()
    }

    /// What a node, which may be this one, has of each item. `None` if it does not answer.
    pub(crate) async fn holdings(self: &Arc<Self>, node: NodeId, roots: &[Root], verify: bool) -> Option<Vec<Holding>> {
        let mut held = Vec::with_capacity(roots.len());
        while held.len() < roots.len() {
            let roots: Vec<Root> = roots[held.len()..].iter().copied().take(ASKED_MAX).collect();
            let more = if node == self.context.me {
                self.answer(roots, verify).await?
            } else {
                let limit = if verify { VERIFYING_MAX } else { LOOKING_MAX };
                PeerCall::holdings(roots, verify).within(limit).send(&self.context, node).await.ok()?
            };
            held.extend(Some(more).filter(|more| !more.is_empty())?);
        }
        Some(held)
    }

    /// The answers of this node and then of the connected ones, as far as these arrive within `limit`.
    pub(crate) async fn all_holdings(
        self: &Arc<Self>,
        roots: &[Root],
        limit: Duration,
    ) -> Result<Vec<(NodeId, Vec<Holding>)>, NodeError> {
        let view = self.context.event_loop.view().await?;
        let others = view.nodes.iter().filter(|&(&node, seen)| node != view.me && seen.connected);
        let others = others.map(|(&node, _)| (node, limit));
        let nodes: Vec<_> = std::iter::once((view.me, LOOKING_MAX)).chain(others).collect();
        let asked = nodes.into_iter().map(|(node, limit)| async move {
            Some((node, tokio::time::timeout(limit, self.holdings(node, roots, false)).await.ok()??))
        });
        Ok(join_all(asked).await.into_iter().flatten().collect())
    }

    /// The permanent nodes that confirm within a second that they have the rarest of these items. This node comes first.
    /// Each item gets its own copies, so all can be safe although no node has them all.
    ///
    /// # Errors
    /// [`NodeError::Closing`].
    pub async fn holders(self: &Arc<Self>, roots: &[Root]) -> Result<Vec<NodeId>, NodeError> {
        let (mut all, view) = (self.all_holdings(roots, PROMPT).await?, self.context.event_loop.view().await?);
        all.retain(|(node, _)| view.nodes.get(node).is_some_and(|seen| !seen.is_temporary()));
        let of_item = |at: usize| -> Vec<NodeId> {
            let whole = all.iter().filter(|(_, held)| held.get(at).is_some_and(|it| it.is_complete()));
            whole.map(|(node, _)| *node).collect()
        };
        Ok((0..roots.len()).map(of_item).min_by_key(Vec::len).unwrap_or_default())
    }

    /// Whether every member says that it lacks an item, or a part of it. A member that is away may still have them.
    pub(crate) async fn is_lost(self: &Arc<Self>, root: Root) -> bool {
        let Ok(members) = self.context.event_loop.other_members().await else { return false };
        let Ok(all) = self.all_holdings(&[root], ANSWER_AFTER).await else { return false };
        let lacks = |member| all.iter().any(|(node, held)| *node == member && !held.iter().any(|it| it.is_complete()));
        members.into_iter().chain([self.context.me]).all(lacks)
    }

    /// Whether this node has each item whole. A copy that it wants to remove does not count.
    pub(crate) async fn confirm(self: &Arc<Self>, roots: impl Iterator<Item = Root>) -> Vec<bool> {
        let roots: Vec<Root> = roots.collect();
        let held = self.holdings(self.context.me, &roots, false).await.unwrap_or_default();
        (0..roots.len()).map(|at| held.get(at) == Some(&Holding::Whole)).collect()
    }
}

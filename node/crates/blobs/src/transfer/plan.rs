//! Decides which provider fetches which data next, without any I/O. `fetch.rs` takes work for each provider, and
//! returns what the provider did not deliver.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use proto::{ContentId, NodeId};

use super::fetch::Wanted;
use super::wire::WHOLE_IDS_MAX;
use crate::tree::WHOLE_MAX;

/// Maximum size of a batch of small blobs in bytes. If a provider fails, its whole batch is sent again.
const BATCH_BYTES: u64 = 8 << 20;
/// What a blob of unknown size counts in a batch. These are manifests, of which most are far smaller.
const UNSIZED_GUESS: u64 = 16 << 10;
/// Minimum size of the pieces into which a large blob is split, in bytes. It keeps the number of requests low.
const PIECE_MIN: u64 = 8 << 20;
/// Maximum size of a piece in bytes. At the end of a fetch, a slow provider delays it by at most one piece.
const PIECE_MAX: u64 = 64 << 20;
/// Number of pieces per provider. Faster providers can then take more of them.
const PIECES_EACH: u64 = 4;

/// The work for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Complete small blobs.
    Batch(Vec<Wanted>),
    /// A large blob whose missing ranges are not known yet.
    Blob { id: ContentId, size: u64 },
    /// A range of a large blob.
    Piece { id: ContentId, size: u64, range: Range<u64> },
}

/// The next step of a provider.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Do this work.
    Work(Work),
    /// Wait, because another provider may fail and return its work.
    Wait,
    /// Stop, because there is no more work for this provider.
    Nothing,
}

/// The remaining work of a fetch. The caller must call [`Self::settle`] for all work that it has taken. Otherwise the
/// plan never ends.
#[derive(Debug)]
pub(crate) struct FetchPlan {
    queue: VecDeque<Work>,
    taken: usize,
    /// Providers and the blobs that they do not have.
    lacking: BTreeSet<(NodeId, ContentId)>,
    providers: u64,
}

impl FetchPlan {
    /// Creates a plan for `wanted`, which must not contain duplicates. `providers` is the number of nodes.
    pub(crate) fn new(wanted: &[Wanted], providers: usize) -> Self {
        let mut queue = VecDeque::new();
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for wanted in wanted {
            match wanted.size {
                Some(size) if size > WHOLE_MAX => queue.push_back(Work::Blob { id: wanted.id, size }),
                size => {
                    let size = size.unwrap_or(UNSIZED_GUESS);
                    if batch.len() == WHOLE_IDS_MAX || batch_bytes + size > BATCH_BYTES {
                        queue.push_front(Work::Batch(std::mem::take(&mut batch)));
                        batch_bytes = 0;
                    }
                    batch.push(*wanted);
                    batch_bytes += size;
                }
            }
        }
        if !batch.is_empty() {
            queue.push_front(Work::Batch(batch));
        }
        Self { queue, taken: 0, lacking: BTreeSet::new(), providers: (providers as u64).max(1) }
    }

    /// Returns the next work for `node`. Skips blobs that it does not have.
    pub(crate) fn take(&mut self, node: NodeId) -> Next {
        for at in 0..self.queue.len() {
            let Some((mine, others)) = self.split(node, &self.queue[at]) else { continue };
            match others {
                Some(others) => self.queue[at] = others,
                None => drop(self.queue.remove(at)),
            }
            self.taken += 1;
            return Next::Work(mine);
        }
        if self.taken > 0 { Next::Wait } else { Next::Nothing }
    }

    /// Splits `work` into the part that the node may have, and the rest. Returns `None` if the node has none of it.
    fn split(&self, node: NodeId, work: &Work) -> Option<(Work, Option<Work>)> {
        match work {
            Work::Blob { id, .. } | Work::Piece { id, .. } => {
                (!self.lacking.contains(&(node, *id))).then(|| (work.clone(), None))
            }
            Work::Batch(batch) => {
                let lacks = |wanted: &Wanted| self.lacking.contains(&(node, wanted.id));
                let (others, mine): (Vec<_>, Vec<_>) = batch.iter().copied().partition(lacks);
                let others = (!others.is_empty()).then_some(Work::Batch(others));
                (!mine.is_empty()).then_some((Work::Batch(mine), others))
            }
        }
    }

    /// Records that `node` does not have the blob `id`.
    pub(crate) fn lacks(&mut self, node: NodeId, id: ContentId) {
        self.lacking.insert((node, id));
    }

    /// Finishes work that was taken. The remaining part goes to the front of the queue. Large blobs are then completed
    /// one after another, instead of all being started at once.
    pub(crate) fn settle(&mut self, left: Vec<Work>) {
        assert!(self.taken > 0, "work must be settled exactly once after it was taken");
        self.taken -= 1;
        for work in left.into_iter().rev() {
            self.queue.push_front(work);
        }
    }

    /// Splits the missing ranges of a blob into pieces.
    pub(crate) fn pieces(&self, id: ContentId, size: u64, missing: &[Range<u64>]) -> Vec<Work> {
        let share = size / (self.providers * PIECES_EACH);
        let step = share.next_multiple_of(1 << 20).clamp(PIECE_MIN, PIECE_MAX);
        let mut pieces = Vec::new();
        for range in missing {
            let mut start = range.start;
            while start < range.end {
                let end = (start + step).min(range.end);
                pieces.push(Work::Piece { id, size, range: start..end });
                start = end;
            }
        }
        pieces
    }

    /// Whether all blobs are fetched.
    pub(crate) fn is_finished(&self) -> bool {
        self.queue.is_empty() && self.taken == 0
    }

    /// The blobs that no provider delivered.
    pub(crate) fn missing(&self) -> BTreeSet<ContentId> {
        let mut missing = BTreeSet::new();
        for work in &self.queue {
            match work {
                Work::Batch(batch) => missing.extend(batch.iter().map(|wanted| wanted.id)),
                Work::Blob { id, .. } | Work::Piece { id, .. } => drop(missing.insert(*id)),
            }
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);

    fn wanted(number: u32, size: u64) -> Wanted {
        Wanted { id: ContentId::of(&number.to_le_bytes()), size: Some(size) }
    }

    #[test]
    fn small_blobs_are_combined_in_batches() {
        let all: Vec<Wanted> = (0..10_000).map(|number| wanted(number, 100)).collect();
        let mut plan = FetchPlan::new(&all, 2);
        let mut seen = 0;
        while let Next::Work(Work::Batch(batch)) = plan.take(A) {
            assert!(batch.len() <= WHOLE_IDS_MAX);
            seen += batch.len();
            plan.settle(vec![]);
        }
        assert_eq!(seen, 10_000);
        assert!(plan.is_finished());
    }

    #[test]
    fn a_provider_without_a_blob_is_not_asked_for_it_again() {
        let (one, two) = (wanted(1, 5), wanted(2, 5));
        let mut plan = FetchPlan::new(&[one, two], 2);
        assert_eq!(plan.take(A), Next::Work(Work::Batch(vec![one, two])));
        assert_eq!(plan.take(B), Next::Wait);
        plan.lacks(A, one.id);
        plan.settle(vec![Work::Batch(vec![one])]);
        assert_eq!(plan.take(A), Next::Nothing);
        assert_eq!(plan.take(B), Next::Work(Work::Batch(vec![one])));
        assert_eq!(plan.take(A), Next::Wait);
        plan.lacks(B, one.id);
        plan.settle(vec![Work::Batch(vec![one])]);
        assert_eq!((plan.take(A), plan.take(B)), (Next::Nothing, Next::Nothing));
        assert_eq!(plan.missing(), BTreeSet::from([one.id]));
        assert!(!plan.is_finished());
    }

    #[test]
    fn a_large_blob_is_split_without_gaps() {
        let size = (1 << 30) + 12_345;
        let id = wanted(1, size).id;
        for providers in [1, 2, 4, 100] {
            let plan = FetchPlan::new(&[], providers);
            let missing = [0..5 << 20, 100 << 20..size];
            let pieces = plan.pieces(id, size, &missing);
            let mut joined: Vec<Range<u64>> = Vec::new();
            for piece in pieces {
                let Work::Piece { range, .. } = piece else { panic!("only pieces") };
                assert!(crate::tree::is_valid_range(&range, size));
                match joined.last_mut() {
                    Some(last) if last.end == range.start => last.end = range.end,
                    _ => joined.push(range),
                }
            }
            assert_eq!(joined, missing);
        }
    }
}

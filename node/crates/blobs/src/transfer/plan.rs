//! Decides which provider sends which data next, without any I/O. `session.rs` executes the work, and returns what a
//! provider did not deliver.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use proto::{ContentId, NodeId};

use super::fetch::Wanted;
use super::wire::WHOLE_IDS_MAX;
use crate::store::tree::WHOLE_MAX;

/// Maximum number of requests at the same time, to all providers together.
const REQUESTS_MAX: usize = 8;
/// From this rate of one stream on, in bytes per second, a provider gets further ones. On a slower link, they would only
/// lengthen the queue in which control messages wait.
const FAST_RATE: u64 = 25_000_000;
/// Maximum size of a batch of small blobs in bytes.
const BATCH_BYTES: u64 = 8 << 20;
/// What a blob of unknown size counts in a batch. These are manifests, of which most are far smaller.
const UNSIZED_GUESS: u64 = 16 << 10;
/// A large blob is split into about this number of pieces, so that faster providers can take more of them.
const PIECES: u64 = 32;
/// Minimum size of a piece in bytes. It keeps the number of requests low.
const PIECE_MIN: u64 = 8 << 20;
const PIECE_MAX: u64 = 64 << 20;
/// Number of waiting requests among which work for a provider is searched.
const LOOK_AHEAD: usize = 16;
/// A provider in the site is no longer asked first when it has lacked this many requests.
const MISSES_MAX: usize = 16;
/// A provider leaves its work to an idle one that is this many times faster.
const SLOW_FACTOR: u64 = 3;
/// The rate of a request is judged after this time.
const JUDGE_AFTER: Duration = Duration::from_millis(700);

/// The work for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Complete small blobs. There is at least one.
    Batch(Vec<Wanted>),
    /// What is missing in a range of a large blob.
    Piece { id: ContentId, size: u64, range: Range<u64> },
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The provider has sent all that it has.
    Served,
    /// The provider can be asked again.
    Interrupted,
    Failed,
}

/// A node that may have the blobs.
#[derive(Debug)]
pub(crate) struct Provider {
    node: NodeId,
    /// Whether it is outside of this node's site.
    is_far: bool,
    /// Whether it probably has nothing.
    is_unlikely: bool,
    requests: usize,
    /// Bytes per second in its last request.
    rate: Option<u64>,
    /// The first blobs of work that it does not have.
    lacking: BTreeSet<ContentId>,
}

/// The remaining work of a fetch. The caller must call [`Self::settle`] for all work that it has taken.
#[derive(Debug)]
pub(crate) struct FetchPlan {
    queue: VecDeque<Work>,
    providers: Vec<Provider>,
    /// Whether work was interrupted to try a provider whose rate is unknown. That wastes data, so it happens once.
    has_guessed: bool,
    /// Whether other nodes follow this one. Only one provider may then send. Several would fill the queue of this node's
    /// link, where the acknowledgements of the follower would wait.
    is_followed: bool,
    /// The first of the busy providers from which data has arrived.
    sender: Option<NodeId>,
}

pub(crate) fn split(range: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(step as usize).map(move |start| start..start.saturating_add(step).min(range.end))
}

impl Work {
    /// The requests for `wanted`, which must not contain duplicates. Small blobs come first.
    pub(crate) fn all(wanted: &[Wanted]) -> Vec<Self> {
        let (mut batches, mut pieces, mut batch_bytes) = (Vec::<Vec<Wanted>>::new(), Vec::new(), 0);
        for &wanted in wanted {
            let size = wanted.size.unwrap_or(UNSIZED_GUESS);
            if size > WHOLE_MAX {
                let step = (size / PIECES).next_multiple_of(1 << 20).clamp(PIECE_MIN, PIECE_MAX);
                pieces.extend(split(0..size, step).map(|range| Self::Piece { id: wanted.id, size, range }));
                continue;
            }
            batch_bytes += size;
            match batches.last_mut() {
                Some(batch) if batch.len() < WHOLE_IDS_MAX && batch_bytes <= BATCH_BYTES => batch.push(wanted),
                _ => {
                    batches.push(vec![wanted]);
                    batch_bytes = size;
                }
            }
        }
        batches.into_iter().map(Self::Batch).chain(pieces).collect()
    }

    fn first(&self) -> ContentId {
        match self {
            Self::Batch(batch) => batch[0].id,
            Self::Piece { id, .. } => *id,
        }
    }
}

impl Provider {
    pub(crate) fn new(node: NodeId, is_far: bool, is_unlikely: bool) -> Self {
        Self { node, is_far, is_unlikely, requests: 0, rate: None, lacking: BTreeSet::new() }
    }
}

impl FetchPlan {
    pub(crate) fn new(queue: VecDeque<Work>, providers: Vec<Provider>) -> Self {
        Self { queue, providers, has_guessed: false, is_followed: false, sender: None }
    }

    /// The providers that may get `work`. Far and unlikely ones get only what all others lack.
    fn candidates(&self, work: &Work) -> impl Iterator<Item = &Provider> {
        let id = work.first();
        let all = self.providers.iter().filter(move |it| !it.lacking.contains(&id));
        let best = all.clone().map(|it| (it.is_far, it.is_unlikely)).min();
        all.filter(move |it| Some((it.is_far, it.is_unlikely)) == best)
    }

    /// The best idle provider for `work`. One that was never asked comes before the fastest.
    fn idle_for(&self, work: &Work) -> Option<&Provider> {
        let knows_enough = self.is_followed && self.candidates(work).filter(|it| self.delivers(it)).count() > 1;
        let idle = self.candidates(work).filter(|it| it.requests == 0 && (it.rate.is_some() || !knows_enough));
        idle.min_by_key(|it| it.rate.map(Reverse))
    }

    fn delivers(&self, provider: &Provider) -> bool {
        provider.rate > Some(0) || self.sender == Some(provider.node)
    }

    /// Whether a request that has brought `bytes` should be interrupted, because another provider sends.
    pub(crate) fn is_surplus(&mut self, node: NodeId, bytes: u64, is_followed: bool) -> bool {
        self.is_followed |= is_followed;
        bytes > 0 && *self.sender.get_or_insert(node) != node && self.is_followed
    }

    /// The next request to start. Work that no provider has is dropped.
    pub(crate) fn take(&mut self, streams_max: usize) -> Option<(NodeId, Work)> {
        while self.candidates(self.queue.front()?).next().is_none() {
            self.queue.pop_front();
        }
        if self.providers.iter().map(|it| it.requests).sum::<usize>() >= REQUESTS_MAX {
            return None;
        }
        let is_supplied = self.is_followed && self.providers.iter().any(|it| it.requests > 0 && self.delivers(it));
        let is_needed = |it: &&Provider| !is_supplied || it.rate.is_none();
        let takes_more = |it: &&Provider| !self.is_followed && it.requests < streams_max && it.rate >= Some(FAST_RATE);
        let choose = |work| {
            self.idle_for(work)
                .filter(is_needed)
                .or_else(|| self.candidates(work).filter(takes_more).min_by_key(|it| it.requests))
        };
        let mut first = self.queue.iter().take(LOOK_AHEAD).enumerate();
        let (at, node) = first.find_map(|(at, work)| Some((at, choose(work)?.node)))?;
        self.providers.iter_mut().find(|it| it.node == node)?.requests += 1;
        Some((node, self.queue.remove(at)?))
    }

    /// Whether a request that has brought `bytes` in `time` should be interrupted for an idle provider.
    pub(crate) fn is_too_slow(&mut self, work: &Work, bytes: u64, time: Duration) -> bool {
        match self.idle_for(work).filter(|_| time >= JUDGE_AFTER).map(|it| it.rate) {
            Some(Some(other)) => other / SLOW_FACTOR > rate(bytes, time),
            Some(None) => bytes == 0 || !std::mem::replace(&mut self.has_guessed, true),
            None => false,
        }
    }

    /// Finishes a request that has brought `bytes` in `time`. The rest goes to the front of the queue. Large blobs are
    /// then completed one after another, instead of all being started at once.
    pub(crate) fn settle(&mut self, node: NodeId, outcome: Outcome, rest: Option<Work>, bytes: u64, time: Duration) {
        self.sender = self.sender.filter(|&sender| sender != node);
        self.providers.retain(|it| it.node != node || outcome != Outcome::Failed);
        if let Some(provider) = self.providers.iter_mut().find(|it| it.node == node) {
            (provider.requests, provider.rate) = (provider.requests - 1, Some(rate(bytes, time)));
            if outcome == Outcome::Served {
                provider.is_unlikely = bytes == 0;
                provider.lacking.extend(rest.iter().map(Work::first));
                provider.is_far |= bytes == 0 && provider.lacking.len() >= MISSES_MAX;
            }
        }
        rest.into_iter().for_each(|work| self.queue.push_front(work));
    }
}

fn rate(bytes: u64, time: Duration) -> u64 {
    (bytes as f64 / time.as_secs_f64()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);
    const SECOND: Duration = Duration::from_secs(1);

    fn wanted(number: u32, size: u64) -> Wanted {
        Wanted { id: ContentId::of(&number.to_le_bytes()), size: Some(size) }
    }

    fn two_pieces(is_a_far: bool) -> FetchPlan {
        let providers = vec![Provider::new(A, is_a_far, false), Provider::new(B, false, false)];
        FetchPlan::new(Work::all(&[wanted(1, 2 * PIECE_MIN)]).into(), providers)
    }

    #[test]
    fn small_blobs_are_combined_in_batches() {
        let all: Vec<Wanted> = (0..10_000).map(|number| wanted(number, 100)).collect();
        assert_eq!(Work::all(&all), Vec::from_iter(all.chunks(WHOLE_IDS_MAX).map(|it| Work::Batch(it.to_vec()))));
    }

    #[test]
    fn a_large_blob_is_split_without_gaps() {
        let (size, mut end) = ((1 << 30) + 12_345, 0);
        for piece in Work::all(&[wanted(1, size)]) {
            let Work::Piece { range, .. } = piece else { panic!("only pieces") };
            assert!(range.start == end && crate::store::tree::is_valid_range(&range, size));
            end = range.end;
        }
        assert_eq!(end, size);
    }

    #[test]
    fn a_far_provider_is_asked_last_and_nobody_twice() {
        let mut plan = two_pieces(true);
        let (node, work) = plan.take(1).unwrap();
        assert_eq!((node, plan.take(1)), (B, None));
        plan.settle(B, Outcome::Served, Some(work.clone()), 0, SECOND);
        assert_eq!(plan.take(1), Some((A, work.clone())));
        plan.settle(A, Outcome::Served, Some(work), 0, SECOND);
        assert_eq!(plan.take(1), None);
    }

    #[test]
    fn only_a_fast_provider_gets_several_requests_at_once() {
        for (rate, is_followed, expected) in [(FAST_RATE, false, 4), (FAST_RATE / 2, false, 1), (FAST_RATE, true, 1)] {
            let mut plan =
                FetchPlan::new(Work::all(&[wanted(1, 1 << 30)]).into(), vec![Provider::new(A, false, false)]);
            assert_eq!(std::iter::from_fn(|| plan.take(4)).count(), 1);
            assert!(!plan.is_surplus(A, 1, is_followed));
            plan.settle(A, Outcome::Served, None, rate, SECOND);
            assert_eq!(std::iter::from_fn(|| plan.take(4)).count(), expected);
        }
    }

    #[test]
    fn a_node_with_a_follower_uses_one_provider_at_a_time() {
        let mut plan = two_pieces(false);
        let (_, (_, work)) = (plan.take(1).unwrap(), plan.take(1).unwrap());
        assert!(!plan.is_surplus(A, 1, false) && !plan.is_surplus(B, 1, false));
        assert!(!plan.is_surplus(A, 1, true) && plan.is_surplus(B, 1, true));
        plan.settle(B, Outcome::Interrupted, Some(work.clone()), 1, SECOND);
        assert_eq!(plan.take(1), None);
        plan.settle(A, Outcome::Served, None, PIECE_MIN, SECOND);
        assert_eq!(plan.take(1), Some((A, work)));
    }

    #[test]
    fn an_idle_provider_takes_the_last_piece_from_a_much_slower_one() {
        let mut plan = two_pieces(false);
        let ((_, slow), _) = (plan.take(1).unwrap(), plan.take(1).unwrap());
        assert!(!plan.is_too_slow(&slow, 0, SECOND), "nobody is idle");
        plan.settle(B, Outcome::Served, None, PIECE_MIN, SECOND);
        assert!(!plan.is_too_slow(&slow, PIECE_MIN / 2, SECOND));
        assert!(plan.is_too_slow(&slow, PIECE_MIN / 10, SECOND));
        plan.settle(A, Outcome::Interrupted, Some(slow.clone()), PIECE_MIN / 10, SECOND);
        assert_eq!(plan.take(1), Some((B, slow)));
    }
}

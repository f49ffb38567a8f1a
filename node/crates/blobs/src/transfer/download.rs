//! What one fetch still lacks. The threads that verify and write its data update it, and nodes that follow this one
//! are told what has arrived. Data that arrives twice counts once, so a transfer can be dropped at any moment.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, Weak};

use proto::ContentId;

use super::encoding::Proven;
use super::fetch::{FetchProgress, Fetched, Wanted};
use super::partial::Partial;
use super::plan::Work;
use super::wire::Lacked;
use crate::BlobStore;
use crate::error::BlobError;
use crate::store::reserved::DownloadGuard;
use crate::store::tree::WHOLE_MAX;
use crate::threads::lock;

/// Maximum number of blobs that are resumed at the start. Each keeps two files open. The others wait for their turn.
const RESUMED_MAX: usize = 128;

/// Ranges of a blob that do not overlap, in order.
pub(crate) type Ranges = Vec<Range<u64>>;
/// The blobs of which something has arrived since a follower last looked. It never has more than the download.
type ArrivedBlobs = Arc<Mutex<BTreeSet<ContentId>>>;

pub(crate) struct Download {
    pub(crate) store: BlobStore,
    /// The largest blob. Nodes with the same key probably fetch the same files.
    pub(crate) key: ContentId,
    state: Mutex<State>,
    /// Held while partial files are opened, so that each blob is opened once.
    opening: Mutex<()>,
    /// The blobs stay reserved until the last thread has stopped writing.
    pub(crate) guard: DownloadGuard,
}

#[derive(Default)]
struct State {
    missing: HashSet<ContentId>,
    /// Small blobs as the caller has listed them, which keeps neighbours together, and then large ones by id.
    /// Those that have arrived leave only at the front.
    order: VecDeque<Wanted>,
    /// The large blobs that were begun, with their missing ranges.
    begun: BTreeMap<ContentId, (Arc<Partial>, Ranges)>,
    progress: FetchProgress,
    received: u64,
    followers: Vec<(SyncSender<()>, ArrivedBlobs)>,
}

/// The places of those `ranges` that overlap `range`.
fn overlapping(ranges: &[Range<u64>], range: &Range<u64>) -> Range<usize> {
    ranges.partition_point(|it| it.end <= range.start)..ranges.partition_point(|it| it.start < range.end)
}

/// The parts of `range` that are in `ranges`.
pub(crate) fn within(ranges: &[Range<u64>], range: &Range<u64>) -> Ranges {
    ranges[overlapping(ranges, range)].iter().map(|it| it.start.max(range.start)..it.end.min(range.end)).collect()
}

/// The parts of `range` that are not in `ranges`.
pub(crate) fn outside(ranges: &[Range<u64>], range: &Range<u64>) -> Ranges {
    let inner = &ranges[overlapping(ranges, range)];
    let starts = [range.start].into_iter().chain(inner.iter().map(|it| it.end));
    let ends = inner.iter().map(|it| it.start).chain([range.end]);
    starts.zip(ends).map(|(start, end)| start..end).filter(|it| !it.is_empty()).collect()
}

fn length(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

impl State {
    fn missing(&self) -> impl Iterator<Item = Wanted> {
        self.order.iter().copied().filter(|it| self.missing.contains(&it.id))
    }

    fn announce(&mut self, ids: &[ContentId], bytes: u64) {
        self.progress.bytes_done += bytes;
        self.received += bytes;
        self.followers.retain(|(wake, arrived)| {
            lock(arrived).extend(ids);
            wake.try_send(()) != Err(TrySendError::Disconnected(()))
        });
    }
}

impl Download {
    /// `wanted` must not be empty.
    pub(crate) fn new(store: &BlobStore, wanted: &[Wanted], guard: DownloadGuard) -> Arc<Self> {
        let key = wanted.iter().max_by_key(|it| (it.size, it.id)).expect("something is wanted").id;
        let bytes_total = wanted.iter().filter_map(|it| it.size).fold(0, u64::saturating_add);
        let progress = FetchProgress { bytes_total, blobs_total: wanted.len() as u64, ..FetchProgress::default() };
        let mut order = wanted.to_vec();
        order.sort_by_key(|it| (it.size > Some(WHOLE_MAX)).then_some(it.id));
        let state = State {
            missing: wanted.iter().map(|it| it.id).collect(),
            order: order.into(),
            progress,
            ..State::default()
        };
        let download = Self { store: store.clone(), key, state: state.into(), opening: Mutex::default(), guard };
        store.transfers.downloads.register(download)
    }

    /// Verifies what earlier fetches have left. Blocks on the disk.
    pub(crate) fn resume(&self) -> Result<(), BlobError> {
        let sized = self.missing().into_iter().filter_map(|it| Some((it.id, it.size?)));
        let begun = sized.filter(|&(id, size)| size > WHOLE_MAX && self.store.partial_path(id).exists());
        begun.take(RESUMED_MAX).try_for_each(|(id, size)| self.open(id, size).map(drop))?;
        self.finish_whole()
    }

    pub(crate) fn progress(&self) -> FetchProgress {
        lock(&self.state).progress
    }

    pub(crate) fn fetched(&self) -> Fetched {
        let state = lock(&self.state);
        Fetched { blobs: state.progress.blobs_done, bytes: state.received }
    }

    pub(crate) fn is_complete(&self) -> bool {
        lock(&self.state).missing.is_empty()
    }

    pub(crate) fn is_followed(&self) -> bool {
        !lock(&self.state).followers.is_empty()
    }

    pub(crate) fn lacks(&self, id: ContentId) -> bool {
        lock(&self.state).missing.contains(&id)
    }

    pub(crate) fn missing(&self) -> Vec<Wanted> {
        lock(&self.state).missing().collect()
    }

    /// The first `count` missing blobs or ranges, of blobs with a known size. Small ones come first, as in a plan.
    pub(crate) fn lacked(&self, mut count: usize) -> Vec<Lacked> {
        let state = lock(&self.state);
        let all = state.missing().filter_map(|it| Some((it.id, it.size?)));
        let lacked = |(id, size)| {
            let ranges = state.begun.get(&id).map(|it| Ranges::from_iter(it.1.iter().take(count).cloned()));
            count = count.checked_sub(ranges.as_ref().map_or(1, |it| it.len().max(1)))?;
            Some(Lacked { id, size, ranges })
        };
        all.map_while(lacked).collect()
    }

    /// The missing parts of a range of a large blob.
    pub(crate) fn gaps(&self, id: ContentId, range: &Range<u64>) -> Ranges {
        let state = lock(&self.state);
        let all = || Vec::from_iter(state.missing.contains(&id).then(|| range.clone()));
        state.begun.get(&id).map_or_else(all, |it| within(&it.1, range))
    }

    /// What remains to be done of `work`.
    pub(crate) fn rest_of(&self, work: Work) -> Option<Work> {
        match work {
            Work::Batch(mut batch) => {
                batch.retain(|wanted| self.lacks(wanted.id));
                (!batch.is_empty()).then_some(Work::Batch(batch))
            }
            Work::Piece { id, ref range, .. } => (!self.gaps(id, range).is_empty()).then_some(work),
        }
    }

    /// The files of a large blob that was begun, and its missing ranges.
    pub(crate) fn begun(&self, id: ContentId) -> Option<(Arc<Partial>, Ranges)> {
        lock(&self.state).begun.get(&id).cloned()
    }

    /// The channel signals new blobs in the set. It is closed when the download ends.
    pub(crate) fn subscribe(&self) -> (Receiver<()>, ArrivedBlobs) {
        let ((wake, woken), arrived) = (sync_channel(1), ArrivedBlobs::default());
        lock(&self.state).followers.push((wake, arrived.clone()));
        (woken, arrived)
    }

    /// Records that these blobs are in the store. Each has the number of its bytes that were not counted yet.
    pub(crate) fn stored(&self, blobs: &[(ContentId, u64)]) {
        let mut state = lock(&self.state);
        let new = blobs.iter().copied().filter(|(id, _)| state.missing.remove(id));
        let (ids, sizes): (Vec<ContentId>, Vec<u64>) = new.unzip();
        ids.iter().for_each(|id| drop(state.begun.remove(id)));
        while state.order.front().is_some_and(|it| !state.missing.contains(&it.id)) {
            state.order.pop_front();
        }
        state.progress.blobs_done += ids.len() as u64;
        state.announce(&ids, sizes.iter().sum());
    }

    /// Writes a part of a large blob. Blocks on the disk.
    pub(super) fn write(&self, partial: &Partial, proven: Proven<'_>) -> Result<(), BlobError> {
        let Some((first, last)) = proven.leaves.first().zip(proven.leaves.last()) else { return Ok(()) };
        let written = first.0..last.0 + last.1.len() as u64;
        partial.write(proven)?;
        let mut state = lock(&self.state);
        let Some((_, missing)) = state.begun.get_mut(&partial.id) else { return Ok(()) };
        let bytes = length(&within(missing, &written));
        let places = overlapping(missing, &written);
        let rest: Ranges =
            missing[places.clone()].iter().flat_map(|it| outside(std::slice::from_ref(&written), it)).collect();
        missing.splice(places, rest);
        let is_whole = missing.is_empty();
        state.announce(&[partial.id], bytes);
        let is_followed = !state.followers.is_empty();
        drop(state);
        partial.write_back(written, is_followed);
        if is_whole { self.finish_whole() } else { Ok(()) }
    }

    /// `None` if the blob is complete.
    pub(super) fn open(&self, id: ContentId, size: u64) -> Result<Option<Arc<Partial>>, BlobError> {
        let _opening = lock(&self.opening);
        let partial = || lock(&self.state).begun.get(&id).map(|it| it.0.clone());
        if partial().is_none() && self.lacks(id) {
            let (partial, missing) = Partial::open(&self.store, id, size)?;
            let mut state = lock(&self.state);
            state.progress.bytes_done += size - length(&missing);
            state.begun.insert(id, (Arc::new(partial), missing));
            state.announce(&[id], 0);
        }
        Ok(partial())
    }

    /// Moves the large blobs without missing ranges into the store. Blocks on the disk.
    pub(crate) fn finish_whole(&self) -> Result<(), BlobError> {
        let whole: Vec<_> = lock(&self.state).begun.values().filter(|it| it.1.is_empty()).cloned().collect();
        whole.into_iter().try_for_each(|(partial, _)| partial.finish().map(|()| self.stored(&[(partial.id, 0)])))
    }

    /// Removes the partial files to free disk space.
    pub(crate) fn discard(&self) {
        lock(&self.state).begun.values().for_each(|(partial, _)| partial.discard());
    }
}

/// The running downloads of a store.
#[derive(Default)]
pub(super) struct Downloads(Mutex<Vec<Weak<Download>>>);

impl Downloads {
    pub(crate) fn register(&self, download: Download) -> Arc<Download> {
        let (download, mut all) = (Arc::new(download), lock(&self.0));
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&download));
        download
    }

    pub(crate) fn find(&self, is_meant: impl Fn(&Download) -> bool) -> Option<Arc<Download>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).find(|download| is_meant(download))
    }
}

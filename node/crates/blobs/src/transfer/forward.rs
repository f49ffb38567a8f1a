//! Sends a follower what this node has or receives, in the order of its arrival. `serve.rs` calls it on a blocking
//! thread for [`Request::Follow`](super::wire::Request::Follow).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Weak};
use std::time::Duration;

use proto::ContentId;

use super::download::{Download, outside, within};
use super::send::BlobSender;
use super::wire::{Forwarded, Lacked, WHOLE_IDS_MAX};
use crate::store::tree::WHOLE_MAX;
use crate::threads::lock;

/// Interval of messages while nothing arrives. They fail if the follower is gone.
const WAITING_EVERY: Duration = Duration::from_secs(1);
/// Each node of a chain delays the data by one step, and each step costs processor time. So there are about this many.
const STEPS: u64 = 512;
const STEP_MIN: u64 = 64 << 10;
const STEP_MAX: u64 = 4 << 20;

struct Forwarder<'a, 'b> {
    download: Weak<Download>,
    sender: &'a mut BlobSender<'b>,
    /// The blobs that may still be sent, with their places in the request.
    open: BTreeMap<ContentId, (u32, Lacked)>,
    step: u64,
    /// Small blobs that are sent together.
    group: Vec<(u32, ContentId)>,
    group_bytes: u64,
}

/// Only the download with `key` is waited for. Another one may belong to a chain in which the follower comes first.
pub(super) async fn forward(sender: &mut BlobSender<'_>, key: ContentId, lacked: Vec<Lacked>) -> io::Result<()> {
    let found = sender.store.transfers.downloads.find(|download| download.key == key);
    let (arrivals, download) = found.map(|it| (it.subscribe(), Arc::downgrade(&it))).unzip();
    let bytes = lacked.iter().map(|it| it.size).fold(0, u64::saturating_add);
    let step = (bytes / STEPS).clamp(STEP_MIN, STEP_MAX).next_power_of_two();
    let open = (0..).zip(lacked).map(|(place, it)| (it.id, (place, it))).collect();
    let download = download.unwrap_or_default();
    let mut forwarder = Forwarder { download, sender, open, step, group: Vec::new(), group_bytes: 0 };
    forwarder.send(forwarder.open.keys().copied().collect()).await?;
    while let Some((woken, arrived)) = arrivals.as_ref().filter(|_| !forwarder.open.is_empty()) {
        match woken.recv_timeout(WAITING_EVERY) {
            Ok(()) => {
                // The lock must be free while this thread waits for the follower.
                let ids = std::mem::take(&mut *lock(arrived));
                forwarder.send(ids).await?;
            }
            Err(RecvTimeoutError::Timeout) => forwarder.send_group().await?,
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    sender.message(Forwarded::End).await
}

impl Forwarder<'_, '_> {
    /// Sends what is here of these blobs.
    async fn send(&mut self, ids: BTreeSet<ContentId>) -> io::Result<()> {
        for id in ids {
            let Some((place, mut lacked)) = self.open.remove(&id) else { continue };
            let arriving = self.download.upgrade().filter(|it| it.lacks(id)).map(|it| it.begun(id));
            let size = lacked.size;
            let mut ranges = lacked.ranges.take().unwrap_or_else(|| vec![Range { start: 0, end: size }]);
            match &arriving {
                Some(Some((partial, missing))) if partial.size == size => {
                    for range in self.steps(ranges.iter().flat_map(|it| outside(missing, it)).collect()) {
                        self.sender.message(Forwarded::Piece(place, range.clone())).await?;
                        self.sender.range(partial.files(), size, range).await?;
                        self.sender.flush().await?;
                    }
                    ranges = ranges.iter().flat_map(|it| within(missing, it)).collect();
                }
                None if self.sender.store.has(id) == Some(size) => {
                    self.send_stored(place, &lacked, std::mem::take(&mut ranges)).await?
                }
                _ => {}
            }
            if arriving.is_some() && !ranges.is_empty() {
                self.open.insert(id, (place, Lacked { ranges: Some(ranges), ..lacked }));
            }
        }
        if self.group.is_empty() { Ok(()) } else { self.send_group().await }
    }

    async fn send_stored(
        &mut self,
        place: u32,
        &Lacked { id, size, .. }: &Lacked,
        ranges: Vec<Range<u64>>,
    ) -> io::Result<()> {
        if size <= WHOLE_MAX {
            self.group.push((place, id));
            self.group_bytes += size;
            let is_full = self.group_bytes >= self.step || self.group.len() == WHOLE_IDS_MAX;
            return if is_full { self.send_group().await } else { Ok(()) };
        }
        for range in self.steps(ranges) {
            self.sender.message(Forwarded::Piece(place, range.clone())).await?;
            self.sender.stored_range(id, size, range).await?;
            self.sender.flush().await?;
        }
        Ok(())
    }

    async fn send_group(&mut self) -> io::Result<()> {
        let (places, ids): (Vec<u32>, Vec<ContentId>) = self.group.drain(..).unzip();
        self.group_bytes = 0;
        self.sender.message(Forwarded::Whole(places)).await?;
        self.sender.whole(&ids).await?;
        self.sender.flush().await
    }

    fn steps(&self, ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
        let split = |range: Range<u64>| super::plan::split(range.clone(), self.step_for(range.end - range.start));
        ranges.into_iter().flat_map(split).collect()
    }

    /// A follower that is behind catches up in larger steps.
    fn step_for(&self, waiting_bytes: u64) -> u64 {
        (waiting_bytes / 4).clamp(self.step, STEP_MAX).next_power_of_two()
    }
}

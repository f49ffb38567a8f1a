//! Queues of frames to send to each peer over the control plane.
//!
//! A `NetHandle` adds frames directly, without waiting and without the control actor. The handler of the selected
//! connection takes them, and is woken directly. All queues are bounded. Lost frames are counted but not sent again
//! here, because gossip and anti-entropy repair the loss.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::task::{Context, Waker};

use bytes::Bytes;
use libp2p::swarm::ConnectionId;
use proto::NodeId;

use super::frame_buffers::{FRAME_MAX, FrameWriter};

/// Maximum number of frames that wait for one peer. Together with [`OUTBOX_BYTES_MAX`], this allows a burst of
/// thousands of small frames. If a peer does not accept them within a TCP timeout, anti-entropy is more efficient.
pub const OUTBOX_FRAMES_MAX: usize = 4_096;
/// Maximum total size of the frames that wait for one peer, in bytes.
pub const OUTBOX_BYTES_MAX: usize = 4 * FRAME_MAX;
/// Approximate size of the batches that are written to the stream. Batches need fewer flushes and system calls.
const BATCH_BYTES: usize = 64 << 10;

/// Reasons why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The peer is not connected, and not being dialled.
    #[error("not connected to the peer")]
    NotConnected,
    /// The limit [`OUTBOX_FRAMES_MAX`] or [`OUTBOX_BYTES_MAX`] is reached, because the peer does not accept frames at
    /// the moment.
    #[error("the peer's outbox is full")]
    Full,
    /// The frame is empty or longer than [`FRAME_MAX`].
    #[error("a frame has 1 to {FRAME_MAX} bytes, not {0}")]
    Length(usize),
}

/// The outboxes of all peers.
#[derive(Default)]
pub(super) struct Outboxes {
    peers: RwLock<HashMap<NodeId, Arc<Outbox>>>,
    /// The address at the other end of the last connection to each peer. A dialled one is preferred.
    pub(super) remotes: RwLock<HashMap<NodeId, libp2p::Multiaddr>>,
    dropped: AtomicU64,
}

/// The outbox of one peer.
#[derive(Default)]
pub(super) struct Outbox {
    inner: Mutex<OutboxInner>,
}

#[derive(Default)]
struct OutboxInner {
    /// Whether the peer is connected or being dialled.
    open: bool,
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// The only connection whose handler may take frames, and the waker of that handler.
    owner: Option<ConnectionId>,
    waker: Option<Waker>,
}

impl Outboxes {
    /// Queues `frame` for `to` without waiting.
    pub(super) fn send(&self, to: NodeId, frame: Bytes) -> Result<(), SendError> {
        if frame.is_empty() || frame.len() > FRAME_MAX {
            return Err(SendError::Length(frame.len()));
        }
        let outbox = self.peers.read().unwrap_or_else(PoisonError::into_inner).get(&to).cloned();
        let result = outbox.map_or(Err(SendError::NotConnected), |outbox| outbox.push(frame));
        if result.is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Allows frames for `node` to be queued.
    pub(super) fn open(&self, node: NodeId) -> Arc<Outbox> {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        let outbox = peers.entry(node).or_default();
        outbox.lock().open = true;
        outbox.clone()
    }

    /// Drops all frames for `node`, and rejects new ones.
    pub(super) fn close(&self, node: NodeId) {
        self.remotes.write().unwrap_or_else(PoisonError::into_inner).remove(&node);
        let outbox = self.peers.write().unwrap_or_else(PoisonError::into_inner).remove(&node);
        if let Some(outbox) = outbox {
            let lost = outbox.clear();
            self.dropped.fetch_add(lost, Ordering::Relaxed);
            if lost > 0 {
                tracing::debug!(peer = %node, lost, "dropped frames after the connection was lost");
            }
        }
    }

    /// Whether all frames for connected peers are sent.
    pub(super) fn is_drained(&self) -> bool {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.values().all(|outbox| {
            let inner = outbox.lock();
            inner.frames.is_empty() || inner.owner.is_none()
        })
    }

    /// Number of frames that were rejected or dropped since the start.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

impl Outbox {
    fn push(&self, frame: Bytes) -> Result<(), SendError> {
        let mut inner = self.lock();
        if !inner.open {
            return Err(SendError::NotConnected);
        }
        if inner.frames.len() >= OUTBOX_FRAMES_MAX || inner.bytes + frame.len() > OUTBOX_BYTES_MAX {
            return Err(SendError::Full);
        }
        inner.bytes += frame.len();
        inner.frames.push_back(frame);
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Allows only the handler of `connection` to take frames. With `None`, the frames wait.
    pub(super) fn set_owner(&self, connection: Option<ConnectionId>) {
        let mut inner = self.lock();
        inner.owner = connection;
        inner.waker = None;
    }

    /// Moves a batch of frames to `writer` for the handler of `connection`. If there are no more frames, stores the
    /// waker of the handler.
    pub(super) fn take_batch(&self, connection: ConnectionId, writer: &mut FrameWriter, cx: &mut Context<'_>) {
        let mut inner = self.lock();
        if inner.owner != Some(connection) {
            return;
        }
        while writer.len() < BATCH_BYTES {
            let Some(frame) = inner.frames.pop_front() else {
                if !inner.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    inner.waker = Some(cx.waker().clone());
                }
                return;
            };
            inner.bytes -= frame.len();
            writer.push(&frame);
        }
    }

    fn clear(&self) -> u64 {
        let mut inner = self.lock();
        inner.open = false;
        inner.owner = None;
        inner.waker = None;
        inner.bytes = 0;
        let lost = inner.frames.len() as u64;
        inner.frames = VecDeque::new();
        lost
    }

    fn lock(&self) -> MutexGuard<'_, OutboxInner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn frame(len: usize) -> Bytes {
        vec![1; len].into()
    }

    #[test]
    fn frames_are_queued_only_while_the_outbox_is_open_and_not_full() {
        let outboxes = Outboxes::default();
        assert_eq!(outboxes.send(NODE, frame(1)), Err(SendError::NotConnected));
        outboxes.open(NODE);
        assert_eq!(outboxes.send(NODE, frame(0)), Err(SendError::Length(0)));
        assert_eq!(outboxes.send(NODE, frame(FRAME_MAX + 1)), Err(SendError::Length(FRAME_MAX + 1)));
        for _ in 0..4 {
            assert_eq!(outboxes.send(NODE, frame(FRAME_MAX)), Ok(()));
        }
        assert_eq!(outboxes.send(NODE, frame(1)), Err(SendError::Full));
        outboxes.close(NODE);
        assert_eq!(outboxes.send(NODE, frame(1)), Err(SendError::NotConnected));
        outboxes.open(NODE);
        for _ in 0..OUTBOX_FRAMES_MAX {
            assert_eq!(outboxes.send(NODE, frame(1)), Ok(()));
        }
        assert_eq!(outboxes.send(NODE, frame(1)), Err(SendError::Full));
        // Four frames were rejected and four were dropped by `close`. A wrong length is not counted, because it is a
        // bug of the caller.
        assert_eq!(outboxes.dropped(), 8);
    }

    #[test]
    fn only_the_selected_connection_takes_frames() {
        let outboxes = Outboxes::default();
        let outbox = outboxes.open(NODE);
        outboxes.send(NODE, frame(5)).unwrap();
        let [first, second] = [ConnectionId::new_unchecked(1), ConnectionId::new_unchecked(2)];
        let mut cx = Context::from_waker(Waker::noop());
        let mut writer = FrameWriter::default();
        outbox.take_batch(first, &mut writer, &mut cx);
        assert_eq!(writer.len(), 0);
        assert!(outboxes.is_drained(), "frames without a connection do not count");
        outbox.set_owner(Some(second));
        assert!(!outboxes.is_drained());
        outbox.take_batch(first, &mut writer, &mut cx);
        assert_eq!(writer.len(), 0);
        outbox.take_batch(second, &mut writer, &mut cx);
        assert_eq!(writer.len(), 9);
        assert!(outboxes.is_drained());
    }
}

//! Limits the number of incomplete handshakes of incoming connections.
//!
//! A connection needs resources from its first packet until the end of the handshake. An attacker who opens connections
//! and stays silent must not use up the resources that members need. Therefore the number of handshakes per address is
//! limited, and the oldest one is aborted when a new one needs its slot. A normal handshake takes only milliseconds.
//! Used by the transport, only for incoming connections.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use libp2p::futures::task::AtomicWaker;
use libp2p::futures::{AsyncRead, AsyncWrite};

/// Maximum number of simultaneous handshakes from one address. Many nodes can start at the same time behind one
/// address.
const PER_ADDRESS_MAX: usize = 128;
/// Maximum number of simultaneous handshakes from all addresses. Each needs a file descriptor, and many systems allow
/// only 1,024.
const TOTAL_MAX: usize = 256;

/// State: the handshake is in progress.
const PENDING: u8 = 0;
/// State: the handshake was aborted in favour of a newer one.
const EVICTED: u8 = 1;
/// State: the handshake is complete, and the connection is established.
const DONE: u8 = 2;

/// All handshakes in progress.
#[derive(Clone, Default)]
pub(super) struct Handshakes(Arc<Mutex<Slots>>);

#[derive(Default)]
struct Slots {
    next: u64,
    total: usize,
    /// The handshakes by address, oldest first.
    by_address: BTreeMap<IpAddr, VecDeque<Arc<HandshakeSlot>>>,
}

struct HandshakeSlot {
    number: u64,
    from: SocketAddr,
    /// One of [`PENDING`], [`EVICTED`] and [`DONE`].
    state: AtomicU8,
    waker: AtomicWaker,
}

/// A stream that returns an error after its handshake was aborted.
pub(super) struct Guarded<S> {
    stream: S,
    /// The handshake. `None` for outgoing connections.
    slot: Option<(Handshakes, Arc<HandshakeSlot>)>,
}

impl Handshakes {
    /// Starts the handshake of an incoming connection.
    pub(super) fn begin<S>(&self, stream: S, from: SocketAddr) -> Guarded<S> {
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner).begin(from);
        Guarded { stream, slot: Some((self.clone(), slot)) }
    }

    /// Records that the handshake with this peer succeeded.
    pub(super) fn finish(&self, from: SocketAddr) {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = slots.by_address.get(&from.ip()).and_then(|slots| slots.iter().find(|slot| slot.from == from));
        if let Some(slot) = found.cloned() {
            slot.state.store(DONE, Ordering::Release);
            slots.end(&slot);
        }
    }
}

impl Slots {
    fn begin(&mut self, from: SocketAddr) -> Arc<HandshakeSlot> {
        if self.by_address.get(&from.ip()).is_some_and(|slots| slots.len() >= PER_ADDRESS_MAX) {
            self.evict(from.ip());
        } else if self.total >= TOTAL_MAX {
            let busiest = self.by_address.iter().max_by_key(|(_, slots)| slots.len()).map(|(&address, _)| address);
            busiest.into_iter().for_each(|address| self.evict(address));
        }
        self.next += 1;
        let state = AtomicU8::new(PENDING);
        let slot = Arc::new(HandshakeSlot { number: self.next, from, state, waker: AtomicWaker::new() });
        self.by_address.entry(from.ip()).or_default().push_back(slot.clone());
        self.total += 1;
        slot
    }

    /// Aborts the oldest handshake from an address.
    fn evict(&mut self, from: IpAddr) {
        let Some(oldest) = self.by_address.get(&from).and_then(|slots| slots.front()).cloned() else { return };
        self.end(&oldest);
        oldest.state.store(EVICTED, Ordering::Release);
        oldest.waker.wake();
    }

    fn end(&mut self, slot: &HandshakeSlot) {
        let address = slot.from.ip();
        let Some(slots) = self.by_address.get_mut(&address) else { return };
        if let Ok(at) = slots.binary_search_by_key(&slot.number, |other| other.number) {
            slots.remove(at);
            self.total -= 1;
        }
        if slots.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

impl<S> Guarded<S> {
    /// Wraps the stream of an outgoing connection, whose handshake is not limited.
    pub(super) fn outgoing(stream: S) -> Self {
        Self { stream, slot: None }
    }

    /// Returns an error if the handshake was aborted.
    pub(super) fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        let Some((_, slot)) = &self.slot else { return Ok(()) };
        if slot.state.load(Ordering::Acquire) == DONE {
            return Ok(());
        }
        slot.waker.register(cx.waker());
        match slot.state.load(Ordering::Acquire) {
            EVICTED => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "there are too many simultaneous handshakes"))
            }
            _ => Ok(()),
        }
    }
}

impl<S> Drop for Guarded<S> {
    fn drop(&mut self) {
        if let Some((handshakes, slot)) = self.slot.take()
            && slot.state.load(Ordering::Acquire) == PENDING
        {
            handshakes.0.lock().unwrap_or_else(PoisonError::into_inner).end(&slot);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use libp2p::futures::{AsyncReadExt as _, io::Cursor};

    use super::*;

    fn at(host: u8, port: u16) -> SocketAddr {
        (Ipv4Addr::new(192, 0, 2, host), port).into()
    }

    fn total(handshakes: &Handshakes) -> usize {
        handshakes.0.lock().unwrap().total
    }

    async fn is_open(stream: &mut Guarded<Cursor<Vec<u8>>>) -> bool {
        stream.read(&mut [0]).await.is_ok()
    }

    #[tokio::test]
    async fn a_new_handshake_aborts_the_oldest_one_of_the_same_address() {
        let handshakes = Handshakes::default();
        let begin = |port| handshakes.begin(Cursor::new(vec![1]), at(1, port));
        let mut streams: Vec<_> = (0..).map(begin).take(PER_ADDRESS_MAX).collect();
        assert!(is_open(&mut streams[0]).await);
        let mut newest = begin(9_999);
        assert!(!is_open(&mut streams[0]).await && is_open(&mut streams[1]).await && is_open(&mut newest).await);
        assert_eq!(total(&handshakes), PER_ADDRESS_MAX);
        drop((streams, newest));
        assert_eq!(total(&handshakes), 0);
    }

    #[tokio::test]
    async fn many_handshakes_from_some_addresses_do_not_block_another_address() {
        let handshakes = Handshakes::default();
        let mut member = handshakes.begin(Cursor::new(vec![1]), at(1, 1));
        let strangers = (0..TOTAL_MAX * 2).map(|n| (u8::try_from(2 + n % 100).unwrap(), u16::try_from(n).unwrap()));
        let strangers: Vec<_> =
            strangers.map(|(host, port)| handshakes.begin(Cursor::new(vec![1]), at(host, port))).collect();
        assert_eq!(total(&handshakes), TOTAL_MAX);
        assert!(is_open(&mut member).await);
        drop(strangers);
    }

    #[tokio::test]
    async fn an_established_connection_is_not_counted_and_never_aborted() {
        let handshakes = Handshakes::default();
        let mut member = handshakes.begin(Cursor::new(vec![1]), at(1, 1));
        handshakes.finish(at(1, 1));
        assert_eq!(total(&handshakes), 0);
        let strangers: Vec<_> =
            (2..=TOTAL_MAX).map(|port| handshakes.begin((), at(1, u16::try_from(port).unwrap()))).collect();
        assert!(is_open(&mut member).await);
        drop((member, strangers));
        assert_eq!(total(&handshakes), 0);
    }
}

//! Asks the kernel when the machine of a peer last sent a packet, on any TCP connection of either plane. An overloaded
//! machine acknowledges data long before its daemon reads it. The answer needs no other thread of either node.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::PeerId;
use libp2p::core::ConnectedPoint;
use libp2p::futures::{AsyncRead, AsyncWrite};
use libp2p::tcp::tokio::TcpStream;

/// The silence of this many round trips does not count. They take seconds on a full link, and some packets are lost.
const ROUND_TRIPS: u32 = 4;
/// A connection is stuck if it has repeated one packet this often. In a local network, that takes about a second.
const STUCK_AFTER_REPEATS: u8 = 2;

/// Each open socket, and its peer once that has passed the gate.
type OpenSockets = HashMap<RawFd, (ConnectedPoint, Option<PeerId>)>;

#[derive(Clone, Default)]
pub(super) struct PeerHosts(Arc<Mutex<OpenSockets>>);

/// A socket that is in [`PeerHosts`] until it is closed.
pub(super) struct ListedSocket {
    stream: TcpStream,
    hosts: PeerHosts,
}

impl PeerHosts {
    pub(super) fn list(&self, stream: TcpStream, point: ConnectedPoint) -> ListedSocket {
        self.lock().insert(stream.0.as_raw_fd(), (point, None));
        ListedSocket { stream, hosts: self.clone() }
    }

    pub(super) fn on_admitted(&self, point: &ConnectedPoint, peer: PeerId) {
        for (_, known) in self.lock().values_mut().filter(|(at, _)| at == point) {
            known.get_or_insert(peer);
        }
    }

    pub(super) fn was_heard(&self, peer: PeerId, within: Duration) -> bool {
        let is_recent = |socket| silence(socket).is_some_and(|silence| silence <= within);
        self.lock().iter().any(|(&socket, (_, known))| *known == Some(peer) && is_recent(socket))
    }

    pub(super) fn is_stuck(&self, peer: PeerId) -> bool {
        let repeats = |socket| tcp_info(socket).is_some_and(|info| info.tcpi_retransmits >= STUCK_AFTER_REPEATS);
        self.lock().iter().any(|(&socket, (_, known))| *known == Some(peer) && repeats(socket))
    }

    fn lock(&self) -> MutexGuard<'_, OpenSockets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `None` if the kernel keeps no such figures, as in some sandboxes.
pub(super) fn tcp_info(socket: RawFd) -> Option<libc::tcp_info> {
    let mut size = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    #[expect(unsafe_code, reason = "rustix has no function for this option")]
    // SAFETY: the struct consists of integers, and the kernel writes at most `size` bytes of it.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let result = libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut size);
        (result == 0 && info.tcpi_pmtu > 0).then_some(info)
    }
}

fn silence(socket: RawFd) -> Option<Duration> {
    let info = tcp_info(socket)?;
    let round_trip = Duration::from_micros(u64::from(info.tcpi_rtt) + u64::from(info.tcpi_rttvar));
    let silence = Duration::from_millis(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv).into());
    Some(silence.saturating_sub(round_trip * ROUND_TRIPS))
}

impl Drop for ListedSocket {
    fn drop(&mut self) {
        self.hosts.lock().remove(&self.stream.0.as_raw_fd());
    }
}

impl AsyncRead for ListedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, bytes)
    }
}

impl AsyncWrite for ListedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

//! Connections that carry one stream of blobs, without yamux. The thread that uses such a stream also encrypts it, so
//! several of them use several processors, and no other thread touches the bytes.
//!
//! They come through the same port and the same gate as all bulk connections. After the gate, the dialler proposes the
//! protocol of its stream in place of a multiplexer.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::core::upgrade::{OutboundConnectionUpgrade as _, UpgradeInfo as _};
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::futures::future::select_ok;
use libp2p::futures::io::BufReader;
use libp2p::futures::{AsyncRead, AsyncWrite, AsyncWriteExt as _, FutureExt as _};
use multistream_select::{Version, dialer_select_proto};
use proto::NodeId;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::bulk::{BulkProtocol, BulkStream, InboundBulk, READ_BUFFER, bulk_stream};
use super::gate::Gate;
use super::hosts::PeerHosts;
use super::identity::peer_id_of;
use super::sockets::{BULK_PREFIX, connect, watched};

/// In the hello of a node: it accepts direct connections.
pub(super) const DIRECT: &str = "/fnode/direct/1";
pub(super) const PROTOCOLS: [BulkProtocol; 2] = [BulkProtocol::Blobs, BulkProtocol::Copies];
/// A firewall may drop the packets. The caller then still has time for an ordinary stream, which finds other ways.
const DIAL_MAX: Duration = Duration::from_secs(2);
/// A peer is not dialled for this time after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(300);

/// The direct connections of a node. Clones share them.
#[derive(Clone)]
pub(super) struct DirectConnections {
    gate: Gate,
    hosts: PeerHosts,
    inbound: mpsc::WeakSender<InboundBulk>,
    peers: Arc<Mutex<HashMap<NodeId, DirectPeer>>>,
}

#[derive(Default)]
struct DirectPeer {
    addrs: Vec<Multiaddr>,
    failed_at: Option<Instant>,
    forgotten: CancellationToken,
}

/// A stream that fails as soon as its peer is forgotten.
struct DirectStream<S> {
    socket: S,
    forgotten: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl DirectConnections {
    pub(super) fn new(gate: Gate, hosts: PeerHosts, inbound: &mpsc::Sender<InboundBulk>) -> Self {
        Self { gate, hosts, inbound: inbound.downgrade(), peers: Arc::default() }
    }

    fn peers(&self) -> MutexGuard<'_, HashMap<NodeId, DirectPeer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the addresses at which `node` accepts direct connections.
    pub(super) fn learn(&self, node: NodeId, mut addrs: Vec<Multiaddr>) {
        addrs.sort();
        addrs.dedup();
        let mut peers = self.peers();
        let peer = peers.entry(node).or_default();
        (peer.addrs, peer.failed_at) = (addrs, None);
    }

    /// Ends the streams of the peers for which `is_meant` holds.
    pub(super) fn forget(&self, is_meant: impl Fn(NodeId) -> bool) {
        self.peers().extract_if(|&node, _| is_meant(node)).for_each(|(_, peer)| peer.forgotten.cancel());
    }

    pub(super) async fn open(&self, to: NodeId, protocol: BulkProtocol) -> Option<BulkStream> {
        let is_due =
            |it: &&DirectPeer| !it.addrs.is_empty() && it.failed_at.is_none_or(|at| at.elapsed() > RETRY_AFTER);
        let addrs = self.peers().get(&to).filter(is_due)?.addrs.clone();
        let dials = select_ok(addrs.into_iter().map(|addr| self.dial(to, addr, protocol).boxed()));
        let dialled = tokio::time::timeout(DIAL_MAX, dials).await.unwrap_or_else(|late| Err(late.into()));
        if let Err(error) = &dialled {
            tracing::debug!(peer = %to.short(), %error, "no direct connection");
            self.peers().get_mut(&to)?.failed_at = Some(Instant::now());
        }
        dialled.ok().map(|(stream, _)| stream)
    }

    async fn dial(&self, to: NodeId, address: Multiaddr, protocol: BulkProtocol) -> io::Result<BulkStream> {
        let (role, port_use) = (Endpoint::Dialer, PortUse::New);
        let (place, _) = super::addrs::split(&address).ok_or(io::ErrorKind::InvalidInput)?;
        let point = ConnectedPoint::Dialer { address, role_override: role, port_use };
        let mut socket = self.hosts.list(watched(connect(&place, DialOpts { role, port_use }).await?), point.clone());
        socket.write_all(&[BULK_PREFIX]).await?;
        let socket = BufReader::with_capacity(READ_BUFFER, socket);
        let (secret, socket) = dialer_select_proto(socket, self.gate.protocol_info(), Version::V1).await?;
        let (peer, socket) = self.gate.clone().upgrade_outbound(socket, secret).await.map_err(io::Error::other)?;
        if peer != peer_id_of(to) {
            return Err(io::Error::other("another node has answered"));
        }
        self.hosts.on_admitted(&point, peer);
        self.stream(to, dialer_select_proto(socket, [protocol], Version::V1).await?.1)
    }

    /// Passes a connection on whose peer has passed the gate. It is closed if the application is busy.
    pub(super) fn accept(
        &self,
        from: NodeId,
        protocol: BulkProtocol,
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) {
        if let (Ok(stream), Some(inbound)) = (self.stream(from, socket), self.inbound.upgrade()) {
            let _ = inbound.try_send(InboundBulk { from, protocol, stream });
        }
    }

    fn stream(
        &self,
        peer: NodeId,
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> io::Result<BulkStream> {
        let forgotten = Box::pin(self.peers().entry(peer).or_default().forgotten.clone().cancelled_owned());
        // The node may have been removed during the handshake.
        if self.gate.is_removed_member(peer) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(bulk_stream(DirectStream { socket, forgotten }))
    }
}

impl<S: Unpin> DirectStream<S> {
    fn socket(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        match self.forgotten.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(Pin::new(&mut self.socket)),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DirectStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        self.socket(cx)?.poll_read(cx, bytes)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DirectStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.socket(cx)?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket(cx)?.poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket(cx)?.poll_close(cx)
    }
}

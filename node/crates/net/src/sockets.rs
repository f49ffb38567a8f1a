//! The TCP sockets of both planes: DNS names, and one port for both. Used by the transport.
//!
//! The control plane owns the port. A peer that wants the bulk plane sends [`BULK_PREFIX`] first, and its socket is
//! passed to the other thread.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::transport::{DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use libp2p::futures::future::{BoxFuture, ready, select_ok};
use libp2p::futures::{AsyncWriteExt as _, FutureExt as _};
use libp2p::tcp::tokio::TcpStream;
use libp2p::{Multiaddr, tcp};
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, ReadBuf};
use tokio::sync::mpsc;

use super::addrs;
use super::handshakes::Handshakes;

/// The first byte of a bulk connection to the common port. The greeting of libp2p begins with its length, 19.
pub(super) const BULK_PREFIX: u8 = b'B';
/// Maximum number of sockets that wait for the bulk plane. Further ones are closed.
const PASSED_MAX: usize = 256;
/// A connection ends if sent data is not acknowledged for this time, in milliseconds. The kernel's default is 15
/// minutes, with pauses of up to two minutes between attempts. A connection would be unusable that long after a network
/// partition has ended.
const UNACKED_MAX_MS: u32 = 15_000;
/// An idle connection is probed after this time, and then repeatedly at [`KEEPALIVE_INTERVAL`]. Both ends therefore
/// notice a lost connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

type PendingSocket = BoxFuture<'static, io::Result<TcpStream>>;

/// The lowest layer of the transport of one plane.
pub(super) struct Sockets {
    tcp: tcp::tokio::Transport,
    plane: Plane,
    pub(super) handshakes: Handshakes,
}

enum Plane {
    Control { bulk: mpsc::Sender<std::net::TcpStream> },
    Bulk { passed: mpsc::Receiver<std::net::TcpStream> },
}

impl Sockets {
    /// Returns the sockets of the control plane and of the bulk plane.
    pub(super) fn of_both_planes() -> (Self, Self) {
        let (bulk, passed) = mpsc::channel(PASSED_MAX);
        let of = |plane| Self { tcp: tcp_transport(), plane, handshakes: Handshakes::default() };
        (of(Plane::Control { bulk }), of(Plane::Bulk { passed }))
    }
}

impl Transport for Sockets {
    type Output = TcpStream;
    type Error = io::Error;
    type ListenerUpgrade = PendingSocket;
    type Dial = PendingSocket;

    fn listen_on(&mut self, id: ListenerId, addr: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.tcp.listen_on(id, addr)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.tcp.remove_listener(id)
    }

    fn dial(&mut self, addr: Multiaddr, opts: DialOpts) -> Result<PendingSocket, TransportError<io::Error>> {
        let Some((place, _)) = addrs::split(&addr) else {
            return Err(TransportError::MultiaddrNotSupported(addr));
        };
        let needs_prefix = matches!(self.plane, Plane::Bulk { .. });
        let dial = async move {
            let mut stream = connect(&place, opts).await?;
            if needs_prefix {
                stream.write_all(&[BULK_PREFIX]).await?;
            }
            Ok(stream)
        };
        Ok(dial.boxed())
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<PendingSocket, io::Error>> {
        if let Plane::Bulk { passed } = &mut self.plane {
            while let Poll::Ready(Some(socket)) = passed.poll_recv(cx) {
                // An error means that the peer has closed the connection.
                if let Ok(incoming) = adopt(socket) {
                    return Poll::Ready(incoming);
                }
            }
        }
        let event = std::task::ready!(Pin::new(&mut self.tcp).poll(cx));
        Poll::Ready(event.map_upgrade(|accepted| match &self.plane {
            Plane::Control { bulk } => route(accepted.into_inner(), self.handshakes.clone(), bulk.clone()).boxed(),
            Plane::Bulk { .. } => accepted.boxed(),
        }))
    }
}

fn tcp_transport() -> tcp::tokio::Transport {
    tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
}

/// Dials all IP addresses of a name at the same time, because a firewall may drop the packets to some of them.
pub(super) async fn connect(place: &Multiaddr, opts: DialOpts) -> io::Result<TcpStream> {
    let dial = |socket| tcp_transport().dial(addrs::multiaddr_of(socket), opts).ok();
    let dials: Vec<_> = resolve(place).await?.into_iter().filter_map(dial).collect();
    if dials.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    select_ok(dials).await.map(|(stream, _)| stream)
}

/// A name is looked up for every dial, because its addresses can change. The error has the kind `NotFound`.
async fn resolve(place: &Multiaddr) -> io::Result<Vec<SocketAddr>> {
    let Some(name) = addrs::name_of(place) else { return Ok(addrs::socket_of(place).into_iter().collect()) };
    let found = tokio::net::lookup_host(name).await;
    found.map(Iterator::collect).map_err(|error| io::Error::new(io::ErrorKind::NotFound, error))
}

/// Waits for the first byte of a connection. Returns the socket if it is for the control plane.
async fn route(
    accepted: io::Result<TcpStream>,
    handshakes: Handshakes,
    bulk: mpsc::Sender<std::net::TcpStream>,
) -> io::Result<TcpStream> {
    let mut stream = accepted?;
    // A silent connection counts as a handshake, so that many of them cannot lock members out.
    let waiting = handshakes.begin((), stream.0.peer_addr()?);
    let mut first = [0];
    poll_fn(|cx| {
        waiting.check(cx)?;
        stream.0.poll_peek(cx, &mut ReadBuf::new(&mut first))
    })
    .await?;
    if first != [BULK_PREFIX] {
        return Ok(stream);
    }
    stream.0.read_u8().await?;
    bulk.try_send(stream.0.into_std()?).map_err(|_| io::Error::other("the bulk plane takes no connections"))?;
    Err(io::Error::other("it was passed to the bulk plane"))
}

/// Registers a socket from the control plane with the runtime of this thread.
fn adopt(socket: std::net::TcpStream) -> io::Result<TransportEvent<PendingSocket, io::Error>> {
    Ok(TransportEvent::Incoming {
        listener_id: ListenerId::next(),
        local_addr: addrs::multiaddr_of(socket.local_addr()?),
        send_back_addr: addrs::multiaddr_of(socket.peer_addr()?),
        upgrade: ready(tokio::net::TcpStream::from_std(socket).map(TcpStream)).boxed(),
    })
}

/// Sets TCP options that detect unreachable peers. Errors are ignored: on a kernel without an option, the detection
/// only takes longer.
pub(super) fn watched(stream: TcpStream) -> TcpStream {
    let socket = &stream.0;
    let result = sockopt::set_socket_keepalive(socket, true)
        .and_then(|()| sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE))
        .and_then(|()| sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL))
        .and_then(|()| sockopt::set_tcp_user_timeout(socket, UNACKED_MAX_MS));
    if let Err(error) = result {
        tracing::debug!(%error, "cannot set a TCP option");
    }
    stream
}

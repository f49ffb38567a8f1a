//! The port of the gateway. It is open only while the cluster has services.
//!
//! Clients that are not users of the node share a part of the connections, so they cannot lock the users out.
//!
//! With TLS, the port still answers plain HTTP on loopback, so that jobs and local programs need no certificate.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::Body;
use daemon::NodeHandle;
use daemon::spawn::lock;
use futures::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use listener::{ConnectionCounts, CountedConnection, HttpLimits};
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::upstream::BUFFER_MAX;
use super::{GatewayShared, OnChange, entry};

/// The default port of the gateway.
pub const GATEWAY_PORT: u16 = 4683;
/// Further connections wait in the queue of the kernel.
const CONNECTIONS_MAX: u64 = 4_096;
const BACKLOG: u32 = 1_024;
/// Maximum time until the headers of the next request are complete, for users of the node and for others.
const USER_HEAD_MAX: Duration = Duration::from_secs(75);
const OTHER_HEAD_MAX: Duration = Duration::from_secs(20);
/// The kernel closes a connection whose client reads nothing or is gone for this time.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time after which a connection that has sent nothing is closed, if no connection is free.
const CROWDED_SILENCE_MAX: Duration = Duration::from_secs(2);
/// The first byte of a TLS connection: the type of a handshake record (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;
const TLS_NEEDED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nthis port needs TLS; begin the address with https://\n";

/// Says whether a user can read a project.
pub type MayRead = dyn Fn(&str) -> bool + Send + Sync;
/// Returns `None` unless a connection on loopback belongs to a user of the node. The arguments are its two ends, the
/// client first.
pub type IsUser =
    dyn Fn(SocketAddr, SocketAddr) -> Pin<Box<dyn Future<Output = Option<Box<MayRead>>> + Send>> + Send + Sync;

/// Returns `None` unless its argument is a valid token from `fnode token create`.
pub type CheckToken = dyn Fn(String) -> BoxFuture<'static, Option<Box<MayRead>>> + Send + Sync;

#[derive(Clone)]
pub struct GatewayConfig {
    /// If its port is 0 or in use, the gateway takes any free port.
    pub addr: SocketAddr,
    /// If set, other machines must use TLS.
    pub tls: Option<TlsAcceptor>,
    pub is_user: Arc<IsUser>,
    pub check_token: Arc<CheckToken>,
    pub on_change: Arc<OnChange>,
}

/// The other end of a connection.
pub(super) struct Client {
    pub(super) is_user: bool,
    /// `None` for strangers and for callers inside of the daemon.
    pub(super) may_read: Option<Box<MayRead>>,
    /// Its IP address, for `X-Forwarded-For`.
    pub(super) address: HeaderValue,
    pub(super) is_tls: bool,
    /// The two ends of its connection, the client first. `None` for callers inside of the daemon.
    pub(super) ends: Option<(SocketAddr, SocketAddr)>,
    _places: Option<(OwnedSemaphorePermit, Option<CountedConnection>)>,
}

pub(super) struct Listener {
    node: NodeHandle,
    tls: Option<TlsAcceptor>,
    is_user: Arc<IsUser>,
    port: Mutex<Port>,
    connections_max: usize,
    connections: Arc<Semaphore>,
    /// The connections from each address, without those of users.
    others: ConnectionCounts<IpAddr>,
}

struct Port {
    /// It keeps its number when it is closed and opened again.
    addr: SocketAddr,
    /// Closes the port and its connections. `None` if it is not open.
    close: Option<CancellationToken>,
    has_warned: bool,
    /// Keeps the number until the first service, because jobs get the address before that. It does not listen.
    reserved: Option<TcpSocket>,
}

impl Client {
    /// A caller inside of the daemon.
    pub(super) fn internal() -> Arc<Self> {
        Arc::new(Self {
            is_user: true,
            may_read: None,
            address: HeaderValue::from_static("127.0.0.1"),
            is_tls: false,
            ends: None,
            _places: None,
        })
    }
}

impl Listener {
    pub(super) fn new(node: NodeHandle, config: GatewayConfig) -> Self {
        // A connection may need a second file for its replica. Half of the files stay for the rest of the node.
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let connections_max = (files / 4).clamp(16, CONNECTIONS_MAX) as usize;
        let reserved = reserve(config.addr).or_else(|_| reserve(SocketAddr::new(config.addr.ip(), 0))).ok();
        let addr = reserved.as_ref().and_then(|socket| socket.local_addr().ok()).unwrap_or(config.addr);
        announce(&node, config.addr, addr);
        Self {
            node,
            tls: config.tls,
            is_user: config.is_user,
            port: Mutex::new(Port { addr, close: None, has_warned: false, reserved }),
            connections_max,
            connections: Arc::new(Semaphore::new(connections_max)),
            others: ConnectionCounts::default(),
        }
    }

    /// Closes the port. Requests that have begun are finished.
    pub(super) fn close(&self) {
        if let Some(close) = lock(&self.port).close.take() {
            close.cancel();
        }
    }
}

/// Opens the port unless it is open, and returns its address on loopback.
pub(super) fn open(shared: &Arc<GatewayShared>) -> SocketAddr {
    let mut port = lock(&shared.listener.port);
    if port.close.is_none() && !shared.closing.is_cancelled() {
        let _runtime = shared.runtime.enter();
        let wanted = port.addr;
        port.reserved = None;
        match bind(wanted).or_else(|_| bind(SocketAddr::new(wanted.ip(), 0))) {
            Ok((addr, listeners)) => {
                announce(&shared.listener.node, wanted, addr);
                let close = shared.closing.child_token();
                for listener in listeners {
                    shared.tasks.spawn(accept(shared.clone(), listener, close.clone()));
                }
                *port = Port { addr, close: Some(close), has_warned: false, reserved: None };
            }
            Err(error) if !port.has_warned => {
                port.has_warned = true;
                tracing::error!("cannot listen on {wanted} for services: {error}; change the setting gateway");
            }
            Err(_) => {}
        }
    }
    on_loopback(port.addr)
}

/// Where other machines reach the port, such as `https://lab-a:4683`. `None` if it is only on loopback.
pub(super) fn public_origin(listener: &Listener) -> Option<String> {
    let addr = lock(&listener.port).addr;
    let scheme = if listener.tls.is_some() { "https" } else { "http" };
    if addr.ip().is_unspecified() {
        return Some(format!("{scheme}://{}:{}", rustix::system::uname().nodename().to_string_lossy(), addr.port()));
    }
    (!addr.ip().is_loopback()).then(|| format!("{scheme}://{addr}"))
}

fn on_loopback(addr: SocketAddr) -> SocketAddr {
    if addr.ip().is_loopback() { addr } else { SocketAddr::new(Ipv4Addr::LOCALHOST.into(), addr.port()) }
}

fn announce(node: &NodeHandle, wanted: SocketAddr, addr: SocketAddr) {
    if wanted.port() != 0 && addr != wanted {
        tracing::warn!("cannot use {wanted} for services, so they are at {addr}; see the setting gateway");
    }
    node.jobs().set_gateway(on_loopback(addr));
}

fn bound_socket(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr).map(|()| socket)
}

/// With `SO_REUSEADDR`, others could bind the port of a socket that does not listen.
fn reserve(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = bound_socket(addr)?;
    socket.set_reuseaddr(false).map(|()| socket)
}

/// Listens on `addr`, and on loopback if `addr` does not include it.
fn bind(addr: SocketAddr) -> io::Result<(SocketAddr, Vec<TcpListener>)> {
    let listen = |addr: SocketAddr| bound_socket(addr)?.listen(BACKLOG);
    let mut listeners = vec![listen(addr)?];
    let addr = listeners[0].local_addr()?;
    if !addr.ip().is_loopback() && !addr.ip().is_unspecified() {
        listeners.push(listen(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), addr.port()))?);
    }
    Ok((addr, listeners))
}

async fn accept(shared: Arc<GatewayShared>, listener: TcpListener, close: CancellationToken) {
    let accepting = async {
        while let Ok(permit) = shared.listener.connections.clone().acquire_owned().await {
            let (stream, from) = listener::accept("the gateway", || listener.accept()).await;
            shared.tasks.spawn(serve(shared.clone(), stream, from, permit, close.child_token()));
        }
    };
    close.run_until_cancelled(accepting).await;
}

async fn serve(
    shared: Arc<GatewayShared>,
    stream: TcpStream,
    from: SocketAddr,
    permit: OwnedSemaphorePermit,
    close: CancellationToken,
) {
    let Some(mut client) = identify(&shared.listener, &stream, from, permit).await else { return };
    let head_max = if client.is_user { USER_HEAD_MAX } else { OTHER_HEAD_MAX };
    let Some(Some(first)) = close.run_until_cancelled(first_byte(&shared.listener, &stream, head_max)).await else {
        return;
    };
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(&stream, true)
        .and_then(|()| sockopt::set_tcp_keepidle(&stream, STALL_MAX))
        .and_then(|()| sockopt::set_tcp_user_timeout(&stream, STALL_MAX.as_millis() as u32));
    match &shared.listener.tls {
        Some(tls) if first == TLS_HANDSHAKE => {
            client.is_tls = true;
            let handshake = tokio::time::timeout(head_max, tls.accept(stream));
            if let Some(Ok(Ok(stream))) = close.run_until_cancelled(handshake).await {
                serve_http(shared, stream, Arc::new(client), head_max, close).await;
            }
        }
        Some(_) if !from.ip().to_canonical().is_loopback() => {
            let _ = tokio::time::timeout(CROWDED_SILENCE_MAX, ask_for_tls(stream)).await;
        }
        _ => serve_http(shared, stream, Arc::new(client), head_max, close).await,
    }
}

async fn ask_for_tls(mut stream: TcpStream) -> io::Result<u64> {
    stream.write_all(TLS_NEEDED).await?;
    stream.shutdown().await?;
    // A socket that is closed with unread data is reset, and the client may lose the response.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

async fn serve_http(
    shared: Arc<GatewayShared>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    client: Arc<Client>,
    head_max: Duration,
    close: CancellationToken,
) {
    let limits = HttpLimits { head_max: Some(head_max), buffer_max: Some(BUFFER_MAX), keep_alive: true };
    let respond = move |request: Request<Incoming>| {
        let (shared, client) = (shared.clone(), client.clone());
        async move { Ok::<_, Infallible>(entry::respond(&shared, &client, request.map(Body::new)).await) }
    };
    listener::serve_http(stream, limits, close.cancelled(), respond).await;
}

/// Waits for the first byte. Returns `None` if it takes `max`, or if other clients need the connection.
async fn first_byte(listener: &Listener, stream: &TcpStream, max: Duration) -> Option<u8> {
    let (since, mut byte) = (Instant::now(), [0_u8]);
    while tokio::time::timeout(CROWDED_SILENCE_MAX, stream.peek(&mut byte)).await.is_err() {
        if since.elapsed() >= max || listener.connections.available_permits() == 0 {
            return None;
        }
    }
    Some(byte[0])
}

/// `None` if the client has too many connections.
async fn identify(
    listener: &Listener,
    stream: &TcpStream,
    from: SocketAddr,
    permit: OwnedSemaphorePermit,
) -> Option<Client> {
    let canonical = |addr: SocketAddr| SocketAddr::new(addr.ip().to_canonical(), addr.port());
    let (from, to) = (canonical(from), canonical(stream.local_addr().ok()?));
    let may_read = if from.ip().is_loopback() { (listener.is_user)(from, to).await } else { None };
    let is_user = may_read.is_some();
    // One address may have a quarter of the connections, and all together three quarters.
    let quarter = listener.connections_max / 4;
    let place = if is_user { None } else { Some(listener.others.take(from.ip(), quarter, 3 * quarter)?) };
    let address = HeaderValue::from_str(&from.ip().to_string()).ok()?;
    Some(Client { is_user, may_read, address, is_tls: false, ends: Some((from, to)), _places: Some((permit, place)) })
}

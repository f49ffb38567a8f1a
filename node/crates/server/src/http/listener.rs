//! The listeners of the API: a Unix socket in the data directory, loopback TCP, and a second Unix socket if other
//! users of the machine have access. The TCP port is opened before the node starts, so that a port conflict is
//! reported first.
//!
//! The kernel reports the user of each connection. Connections of the owner have their own limit, so that other users
//! and jobs cannot lock the owner out. Unauthenticated clients have strict limits in size and time.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use listener::{ConnectionCounts, CountedConnection};
use local::api_file::ApiFile;
use serving::directory::Directory;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;

use super::responder::{LocalCaller, Responder, STRANGER_HEAD_MAX};
use crate::Api;
use crate::auth::guard::{Caller, Guard};
use crate::auth::local_caller::{caller, is_owner, local_caller};
use crate::auth::rights::as_node;
use crate::auth::sessions::Sessions;
use crate::features::Features;
use crate::http::gateway_access::GatewayAccess;
use crate::page::Page;
use crate::page::assets::WebFiles;
use crate::page::tls::{Certificate, LabConfig, LabListener};
use crate::people::audit::Audit;
use crate::search::JobIndex;
use crate::state::RouterState;
use daemon::jobs::running::processes::SocketPeer;
use daemon::{Home, NodeHandle};
use local::accounts::{Users, own_name};
use local::tcp_holder::holder;

/// Connections on the socket in the data directory. This is enough for all terminals of a busy user and for the jobs.
const OWNER_SOCKET_LIMITS: ListenerLimits = ListenerLimits { owner: 256, others: 256, each: 64 };
/// Connections on the socket for other users.
const SHARED_SOCKET_LIMITS: ListenerLimits = ListenerLimits { owner: 16, others: 160, each: 16 };
/// Connections on loopback. Each MLflow client keeps one open, and up to 20 while it transfers files.
const LOOPBACK_LIMITS: ListenerLimits = ListenerLimits { owner: 192, others: 96, each: 48 };
/// Connections of other machines to the page for the lab.
const LAB_LIMITS: ListenerLimits = ListenerLimits { owner: 0, others: 256, each: 32 };
/// Time for unfinished responses when the node shuts down.
const CLOSING_MAX: Duration = Duration::from_secs(2);

/// Access for other people than the owner.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    /// Users with access. Empty by default. There is no second socket then.
    pub users: Users,
    /// Path of the socket that every user of the machine can connect to.
    pub socket: PathBuf,
    /// The page for invited people on other machines. `None` by default.
    pub lab: Option<LabConfig>,
    /// The address at which services answer. `None`: a free port on loopback.
    pub gateway: Option<SocketAddr>,
    /// The certificate with which services answer. `None` for no TLS.
    pub gateway_tls: Option<Certificate>,
}

/// The open listeners of the API.
pub struct ApiListener {
    tcp: TcpListener,
    unix: Option<UnixListener>,
    shared: Option<UnixListener>,
    lab: Option<LabListener>,
    gateway_tls: Option<TlsAcceptor>,
    sharing: Sharing,
    addr: SocketAddr,
    home: Home,
    token: String,
}

/// Why the API cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address can be reached from other machines.
    #[error(
        "the API would listen on {0}, which other machines reach; \
         give a loopback address such as 127.0.0.1:4681 with --api"
    )]
    NotLoopback(SocketAddr),
    /// Another program listens on the port.
    #[error(
        "port {} on {} is in use by {}; stop that program, or choose another port with --api PORT (0: any free port)",
        addr.port(), addr.ip(), holder
    )]
    PortInUse {
        addr: SocketAddr,
        /// The process with the port, if the kernel reports it.
        holder: String,
    },
    /// The operating system refused to listen.
    #[error("cannot listen on {addr}: {source}; give another address with --api")]
    Listen { addr: SocketAddr, source: io::Error },
    /// The page for the lab cannot be opened.
    #[error("cannot serve the web UI on {addr}: {source}; check the settings page, page_cert and page_key")]
    Lab { addr: SocketAddr, source: io::Error },
    /// The certificate of the gateway cannot be used.
    #[error("cannot use TLS for services: {0}; check the settings gateway_cert and gateway_key")]
    GatewayTls(io::Error),
    /// Another node uses the socket for other users.
    #[error("{} is in use by another node of this machine; set another path in FNODE_SOCKET", .0.display())]
    SocketInUse(PathBuf),
    /// The socket for other users cannot be opened.
    #[error(
        "cannot listen on {} for other users: {source}; run the node as root, or set another path in FNODE_SOCKET",
        path.display()
    )]
    Shared { path: PathBuf, source: io::Error },
    /// A file of the data directory cannot be written.
    #[error("cannot {verb} {}: {source}; give this user write access, or start with another --home", path.display())]
    File {
        /// The failed operation.
        verb: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl ApiListener {
    /// Opens the TCP port at `addr`. The port may be 0. This does not change the data directory, because it may still
    /// belong to another daemon.
    ///
    /// # Errors
    /// [`ListenError`], one line.
    pub async fn open(home: &Home, addr: SocketAddr, sharing: Sharing) -> Result<Self, ListenError> {
        if !addr.ip().is_loopback() {
            return Err(ListenError::NotLoopback(addr));
        }
        let tcp = TcpListener::bind(addr).await.map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => port_in_use(addr),
            _ => ListenError::Listen { addr, source },
        })?;
        let addr = tcp.local_addr().map_err(|source| ListenError::Listen { addr, source })?;
        // The token changes with each start. Clients may have sent the old one to a program that took the port of a
        // stopped daemon.
        let token = proto::ContentId(rand::random()).to_string();
        Ok(Self {
            tcp,
            unix: None,
            shared: None,
            lab: None,
            gateway_tls: None,
            sharing,
            addr,
            home: home.clone(),
            token,
        })
    }

    /// Opens the Unix sockets and writes `api.json`. After that, the command line finds the node. Call this only when
    /// the node has locked its data directory. `hosts` are the names and IP addresses of this machine.
    ///
    /// # Errors
    /// [`ListenError`], one line.
    pub fn publish(&mut self, hosts: &[String]) -> Result<(), ListenError> {
        if let Some(config) = &self.sharing.lab {
            let lab = LabListener::open(config, self.home.dir(), hosts);
            self.lab = Some(lab.map_err(|source| ListenError::Lab { addr: config.addr, source })?);
        }
        if let Some(certificate) = &self.sharing.gateway_tls {
            let own = self.sharing.gateway.map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified());
            let local = ["localhost", "127.0.0.1"].map(str::to_owned);
            let hosts = hosts.iter().cloned().chain(own.map(|ip| ip.to_string())).chain(local);
            let (tls, _) =
                certificate.load(&self.home.dir().join("gateway"), hosts).map_err(ListenError::GatewayTls)?;
            self.gateway_tls = Some(tls);
        }
        self.unix = self.open_socket()?;
        self.shared = if self.sharing.users.is_empty() { None } else { Some(open_shared(&self.sharing.socket)?) };
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let file = ApiFile {
            addr: self.addr.to_string(),
            token: self.token.clone(),
            version,
            pid: std::process::id(),
            socket: self.socket(),
            binary: std::env::current_exe().unwrap_or_default(),
        };
        let path = self.home.api();
        file.write(&path).map_err(|source| ListenError::File { verb: "write", path, source })
    }

    /// `None` if the path of the data directory is too long for a socket. The command line then uses loopback.
    fn open_socket(&self) -> Result<Option<UnixListener>, ListenError> {
        let path = self.home.api_socket();
        let failed = |source| ListenError::File { verb: "listen on", path: path.clone(), source };
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let listener = match UnixListener::bind(&path) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(None),
            bound => bound.map_err(failed)?,
        };
        // The directory has mode 0700. Other users who still reach the socket are jobs that run as another user, or
        // they are refused.
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)).map_err(failed)?;
        Ok(Some(listener))
    }

    /// The address on loopback, with the actual port.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Path of the Unix socket, if it is open.
    #[must_use]
    pub fn socket(&self) -> Option<PathBuf> {
        self.unix.as_ref().map(|_| self.home.api_socket())
    }

    /// Serves requests until `closing` becomes true. Unfinished responses then have two more seconds.
    pub async fn serve(
        self,
        api: Api,
        (features, web): (Features, WebFiles),
        directory: Directory,
        closing: watch::Receiver<bool>,
    ) {
        let node = api.node.clone();
        let sessions = Arc::new(Sessions::open(self.home.dir().join("sessions.json"), &node.me().short()));
        let guard = Guard { sessions: sessions.clone(), token: self.token, addr: self.addr };
        let page = Arc::new(Page {
            sessions,
            tools: Default::default(),
            lab: self.lab.as_ref().map(|lab| lab.address.clone()),
        });
        let index = JobIndex::new(node.clone());
        // These tasks end when the set is dropped.
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(as_node(index.clone().drop_when_idle()));
        tasks.spawn(as_node(crate::page::tls::announce(node.clone(), page.lab.clone())));
        let users = Arc::new(self.sharing.users);
        let audit = Audit::new(node.clone());
        let access = GatewayAccess {
            node: node.clone(),
            users: users.clone(),
            audit: audit.clone(),
            services: features.services,
        };
        let gateway = access.config(self.sharing.gateway, self.gateway_tls);
        let serving = serving::Serving::start(node.clone(), directory, gateway);
        tasks.spawn(as_node(audit.clone().run()));
        if api.facts.is_new_cluster {
            as_node(crate::people::record_founder(&node, own_name())).await;
        }
        let mut parts = axum::http::Extensions::new();
        parts.insert(features);
        parts.insert(web);
        parts.insert(page);
        parts.insert(index);
        parts.insert(audit.clone());
        parts.insert(crate::writers::WriterIndex::new(node.clone()));
        parts.insert(crate::sweeps::TrialCache::default());
        let shared = RouterState { api, serving: serving.clone(), closing: closing.clone(), parts: Arc::new(parts) };
        let responder = Arc::new(Responder::new(guard, users.clone(), shared));
        tasks.spawn(as_node(responder.mlflow.clone().run()));
        let server = HttpServer { responder, node, users, connections: TaskTracker::new(), closing };
        let unix = server.accept_unix(self.unix.as_ref(), OWNER_SOCKET_LIMITS);
        let shared = server.accept_unix(self.shared.as_ref(), SHARED_SOCKET_LIMITS);
        tokio::join!(unix, shared, server.accept_tcp(&self.tcp), server.accept_lab(self.lab.as_ref()));
        server.connections.close();
        let _ = tokio::join!(tokio::time::timeout(CLOSING_MAX, server.connections.wait()), serving.close());
        audit.close();
        // The next start also removes stale sockets.
        if self.unix.is_some() {
            let _ = std::fs::remove_file(self.home.api_socket());
        }
        if self.shared.is_some() {
            let _ = std::fs::remove_file(&self.sharing.socket);
        }
    }
}

fn port_in_use(addr: SocketAddr) -> ListenError {
    let holder = holder(addr, None).map_or_else(|| "another program".to_owned(), |holder| holder.to_string());
    ListenError::PortInUse { addr, holder }
}

/// Opens the socket for other users of the machine. The kernel reports the user of each connection.
fn open_shared(path: &Path) -> Result<UnixListener, ListenError> {
    let failed = |source| ListenError::Shared { path: path.to_owned(), source };
    let open_to = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(ListenError::SocketInUse(path.to_owned()));
    }
    if let Some(dir) = path.parent().filter(|dir| !dir.exists()) {
        std::fs::create_dir_all(dir).and_then(|()| open_to(dir, 0o755)).map_err(failed)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let listener = UnixListener::bind(path).map_err(failed)?;
    open_to(path, 0o666).map_err(failed)?;
    Ok(listener)
}

/// Maximum numbers of simultaneous connections of a listener.
#[derive(Clone, Copy)]
struct ListenerLimits {
    /// Connections of the owner and root. Further ones wait.
    owner: usize,
    /// Connections of all others. Further ones are closed.
    others: usize,
    /// Connections of each other user.
    each: usize,
}

/// The group in which a connection is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holders {
    Owner,
    /// All jobs that run as this user.
    Jobs(u32),
    User(u32),
    /// Another machine.
    Address(IpAddr),
    /// The kernel does not report the user.
    Unknown,
}

impl Holders {
    fn user(uid: u32) -> Self {
        if is_owner(uid) { Self::Owner } else { Self::User(uid) }
    }
}

/// The connections of a listener, with their limits.
struct Slots {
    limits: ListenerLimits,
    owner: Arc<Semaphore>,
    others: ConnectionCounts<Holders>,
}

/// Permission for one connection. Dropping it frees the slot.
enum ConnectionSlot {
    Owner { _permit: OwnedSemaphorePermit },
    Other { _counted: CountedConnection },
}

impl Slots {
    fn new(limits: ListenerLimits) -> Self {
        Self { limits, owner: Arc::new(Semaphore::new(limits.owner)), others: ConnectionCounts::default() }
    }

    /// Reserves a slot for a connection. `None` if there are too many connections.
    async fn take(&self, holders: Holders) -> Option<ConnectionSlot> {
        Some(match holders {
            Holders::Owner => ConnectionSlot::Owner { _permit: self.owner.clone().acquire_owned().await.ok()? },
            _ => ConnectionSlot::Other { _counted: self.others.take(holders, self.limits.each, self.limits.others)? },
        })
    }
}

struct HttpServer {
    node: NodeHandle,
    responder: Arc<Responder>,
    users: Arc<Users>,
    connections: TaskTracker,
    closing: watch::Receiver<bool>,
}

impl HttpServer {
    async fn closed(&self) {
        let _ = self.closing.clone().wait_for(|&closing| closing).await;
    }

    /// The next connection of a listener. `None` when the server closes.
    async fn next<T, F: Future<Output = io::Result<T>>>(&self, accept: impl Fn() -> F) -> Option<T> {
        tokio::select! {
            () = self.closed() => None,
            connection = listener::accept("the API", accept) => Some(connection),
        }
    }

    async fn accept_unix(&self, listener: Option<&UnixListener>, limits: ListenerLimits) {
        let Some(listener) = listener else { return };
        let slots = Slots::new(limits);
        let accept =
            || async { listener.accept().await.and_then(|(stream, _)| Ok((SocketPeer::of(&stream)?, stream))) };
        while let Some((peer, stream)) = self.next(accept).await {
            let holders =
                if self.node.jobs().is_from_job(&peer) { Holders::Jobs(peer.uid) } else { Holders::user(peer.uid) };
            if let Some(slot) = self.slot(&slots, holders).await {
                self.spawn(stream, caller(peer, self.users.clone(), self.node.clone()), None, slot);
            }
        }
    }

    async fn accept_tcp(&self, listener: &TcpListener) {
        let slots = Slots::new(LOOPBACK_LIMITS);
        // Some sandboxes do not report the users of sockets.
        let has_holders = listener.local_addr().is_ok_and(|addr| holder(addr, None).is_some());
        while let Some((stream, from)) = self.next(|| listener.accept()).await {
            let holder = holder(from, stream.local_addr().ok());
            let holders = holder.map_or(Holders::Unknown, |holder| Holders::user(holder.uid));
            let Some(slot) = self.slot(&slots, holders).await else { continue };
            // Small responses must not wait for a full TCP segment.
            let _ = stream.set_nodelay(true);
            let holder = holder.filter(|holder| holder.is_connected);
            let local = has_holders.then(|| LocalCaller {
                uid: holder.map(|holder| holder.uid),
                program: local_caller(holder, self.users.clone(), self.node.clone()).boxed().shared(),
            });
            self.spawn(stream, std::future::ready(Caller::Anonymous { is_tls: false }), local, slot);
        }
    }

    async fn accept_lab(&self, listener: Option<&LabListener>) {
        let Some(listener) = listener else { return };
        let slots = Slots::new(LAB_LIMITS);
        while let Some(((stream, from), tool)) = self.next(|| listener.accept()).await {
            let Some(slot) = self.slot(&slots, Holders::Address(from.ip())).await else { continue };
            let _ = stream.set_nodelay(true);
            let (handshake, responder) = (listener.tls.accept(stream), self.responder.clone());
            self.connections.spawn(async move {
                if let Ok(Ok(stream)) = tokio::time::timeout(STRANGER_HEAD_MAX, handshake).await {
                    let caller = Caller::Anonymous { is_tls: true };
                    responder.serve(stream, caller, None, Some(from.ip()), tool).await;
                }
                drop(slot);
            });
        }
    }

    /// Reserves a slot for a connection. `None` if there are too many connections, or if the node shuts down.
    async fn slot(&self, slots: &Slots, holders: Holders) -> Option<ConnectionSlot> {
        tokio::select! {
            () = self.closed() => None,
            slot = slots.take(holders) => slot,
        }
    }

    /// Serves a connection in its own task, which holds `slot` until the end.
    fn spawn<S>(
        &self,
        stream: S,
        caller: impl Future<Output = Caller> + Send + 'static,
        local: Option<LocalCaller>,
        slot: ConnectionSlot,
    ) where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let responder = self.responder.clone();
        self.connections.spawn(async move {
            responder.serve(stream, caller.await, local, None, None).await;
            drop(slot);
        });
    }
}

//! Starts the network: opens the ports, starts both actors on their own threads, and connects them.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use libp2p::core::transport::ListenerId;
use libp2p::futures::StreamExt as _;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, PeerId, Swarm, connection_limits, mdns, swarm};
use proto::{ClusterId, NodeId};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

use super::actor::{Behaviour, ControlActor, Wake};
use super::addrs;
use super::advertise::AdvertisedAddr;
use super::book::Book;
use super::bulk::{BulkActor, BulkBehaviour, BulkStreams, IDLE_MAX, InboundBulk};
use super::control::Control;
use super::detours::Detours;
use super::dial_back::{DIAL_BACK, PendingConnections};
use super::direct::{DIRECT, DirectConnections};
use super::events::{self, NetEvents};
use super::gate::{Gate, GateRules};
use super::handle::{NetError, NetEvent, NetHandle, NetShared};
use super::hello::Hello;
use super::hosts::PeerHosts;
use super::identity::{NetIdentity, peer_id_of};
use super::outbox::Outboxes;
use super::relay::{self, RELAY, Relaying, Reservations};
use super::sockets::Sockets;
use super::transport;

/// Maximum number of commands that wait for an actor. The actors handle commands before everything else.
const COMMANDS_MAX: usize = 1_024;
/// Maximum number of incoming bulk streams that wait for the application. Further ones get the response `busy`.
const INBOUND_BULK_MAX: usize = 256;
/// Maximum number of failed bulk dials, and of refused peers, that wait for the application.
const FAILED_DIALS_MAX: usize = 256;
/// Maximum number of connections per swarm. It is ten times the largest supported full mesh (about 100 nodes).
const CONNECTIONS_MAX: u32 = 1_024;
/// Maximum number of connections per peer: two simultaneous dials, one that replaces a lost connection, and one in
/// reserve.
const CONNECTIONS_PER_PEER_MAX: u32 = 4;
/// Maximum number of simultaneous dials. It is enough for a whole lab that starts at the same time.
const DIALS_MAX: u32 = 256;
/// Maximum number of streams per connection whose protocol is being negotiated. libp2p resets further ones.
const NEGOTIATING_MAX: usize = 512;
/// Idle timeout of the control swarm. It has no effect while a control handler keeps its connection alive. libp2p's
/// default is shorter.
const CONTROL_IDLE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of threads that encrypt for bulk connections. Each manages about 5 Gbit/s.
const BULK_THREADS_MAX: usize = 6;

/// The configuration of the network.
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// The identity of this node.
    pub identity: NetIdentity,
    /// The cluster of this node.
    pub cluster: ClusterId,
    /// The secrets, and the rules for admission.
    pub gate: GateRules,
    /// Addresses for connections of both planes: `/ip4/…/tcp/…` or `/ip6/…`. Port 0 selects a free port.
    /// Without any, the node only dials out, and announces no address.
    pub listen: Vec<Multiaddr>,
    /// Addresses that other nodes try in addition to those of the network interfaces.
    pub advertise: Vec<AdvertisedAddr>,
    /// Whether to use mDNS to find nodes in the local network and to be found.
    pub mdns: bool,
    /// The program version to send to peers.
    pub version: String,
    /// The supported protocols to send to peers.
    pub protocols: Vec<String>,
}

/// A running network.
pub struct Net {
    /// The handle for sending commands and frames.
    pub handle: NetHandle,
    /// The events of the network. If they are not read, the network stops reading from its peers.
    pub events: NetEvents,
    /// Bulk streams that peers open. They are separate from `events`, because they go directly to the tasks that serve
    /// them.
    pub bulk: mpsc::Receiver<InboundBulk>,
    /// Nodes to which a bulk connection could not be established, each with its best address.
    pub failed_dials: mpsc::Receiver<(NodeId, Multiaddr)>,
}

/// Starts the network. The ports are open when this function returns.
///
/// # Errors
/// [`NetError`]. Nothing keeps running in this case.
pub async fn start(config: NetConfig) -> Result<Net, NetError> {
    config.listen.iter().try_for_each(check_free)?;
    let keys = config.identity.libp2p();
    let gate = Gate::new(&keys, config.gate.clone())?;
    let (inbound, bulk) = mpsc::channel(INBOUND_BULK_MAX);
    let (bulk_gate, hosts) = (gate.for_bulk(&config.identity), PeerHosts::default());
    let shared = Arc::new(NetShared {
        local: config.identity.node_id(),
        direct: DirectConnections::new(bulk_gate.clone(), hosts.clone(), &inbound),
        hosts,
        outboxes: Arc::new(Outboxes::default()),
        listen_addrs: Vec::new().into(),
        advertise: config.advertise.clone(),
        peer_addrs: Default::default(),
    });
    let (bulk_commands, bulk_orders) = mpsc::channel(COMMANDS_MAX);
    let (failures, failed_dials) = mpsc::channel(FAILED_DIALS_MAX);
    let (control_sockets, bulk_sockets) = Sockets::of_both_planes();
    let bulk_parts = (bulk_gate, shared.clone());
    let threads = thread::available_parallelism().map_or(1, usize::from).min(BULK_THREADS_MAX);
    spawn("fnode-bulk", threads, move |ready| async move {
        let (gate, shared) = bulk_parts;
        let streams = |relaying| BulkBehaviour { limits: limits(), streams: BulkStreams::new(inbound), relaying };
        let swarm = build_swarm(bulk_sockets, &gate, &shared, streams, IDLE_MAX, Some(shared.direct.clone()));
        // If the caller has dropped the future, the channels close, and the actor exits.
        let _ = ready.send(Ok(()));
        let actor = BulkActor {
            swarm,
            gate,
            shared,
            commands: bulk_orders,
            addrs: HashMap::new(),
            failed_dials: failures,
            waiting: PendingConnections::new(),
            connected: HashSet::new(),
            relayed: HashMap::new(),
            reservations: Reservations::default(),
        };
        actor.run().await
    })
    .await?;
    let (commands, orders) = mpsc::channel(COMMANDS_MAX);
    let (events_in, events) = events::channel();
    let parts = (gate, shared.clone(), bulk_commands.clone());
    spawn("fnode-net", 1, move |ready| async move {
        let (gate, shared, bulk) = parts;
        let mdns = config.mdns.then(|| start_mdns(shared.local)).flatten();
        let control = Control::new(shared.local, config.cluster, shared.outboxes.clone());
        let behaviour = |relaying| Behaviour { limits: limits(), control, relaying, mdns: mdns.into() };
        let mut swarm = build_swarm(control_sockets, &gate, &shared, behaviour, CONTROL_IDLE_MAX, None);
        let listening = listen_on(&mut swarm, &config.listen).await;
        let hello = Hello {
            cluster: config.cluster,
            version: config.version,
            protocols: config.protocols.into_iter().chain([DIAL_BACK, RELAY, DIRECT].map(str::to_owned)).collect(),
            session: rand::random(),
            listen_addrs: Vec::new(),
            bulk_addrs: Vec::new(),
        };
        let mut actor = ControlActor {
            swarm,
            listeners: Vec::new(),
            gate,
            shared,
            commands: orders,
            events: events_in,
            bulk,
            hello,
            book: Book::default(),
            detours: Detours::default(),
            outbox: VecDeque::new(),
            dials: HashMap::new(),
            wake: Wake::new(),
        };
        match listening {
            Ok(listening) => {
                actor.refresh_listen_addrs();
                actor.listeners = listening.iter().map(|(id, _)| *id).collect();
                actor.outbox.extend(listening.into_iter().map(|(_, addr)| NetEvent::Listening(addr)));
                let _ = ready.send(Ok(()));
                actor.run().await
            }
            Err(error) => {
                let _ = ready.send(Err(error));
                None
            }
        }
    })
    .await?;
    Ok(Net { handle: NetHandle { shared, commands, bulk: bulk_commands }, events, bulk, failed_dials })
}

/// Runs an actor on its own thread, and returns as soon as it is ready. If `threads` is 1, the tasks of its connections
/// run there too.
async fn spawn<F>(
    name: &'static str,
    threads: usize,
    actor: impl FnOnce(oneshot::Sender<Result<(), NetError>>) -> F + Send + 'static,
) -> Result<(), NetError>
where
    F: Future<Output = Option<oneshot::Sender<()>>>,
{
    let (ready, is_ready) = oneshot::channel();
    let mut builder = if threads > 1 { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    let runtime = builder.worker_threads(threads).thread_name(name).enable_all().build().map_err(NetError::Thread)?;
    let body = move || {
        let done = runtime.block_on(actor(ready));
        close(runtime);
        if let Some(done) = done {
            // The caller may no longer wait for the result.
            let _ = done.send(());
        }
    };
    thread::Builder::new().name(name.to_owned()).spawn(body).map_err(NetError::Thread)?;
    is_ready.await.unwrap_or(Err(NetError::Ended))
}

/// Stops the tasks of all connections, which own the sockets. Does not wait for a lookup of a DNS name.
fn close(runtime: Runtime) {
    runtime.shutdown_background();
}

fn build_swarm<B: swarm::NetworkBehaviour>(
    sockets: Sockets,
    gate: &Gate,
    shared: &NetShared,
    behaviour: impl FnOnce(Relaying) -> B,
    idle: Duration,
    direct: Option<DirectConnections>,
) -> Swarm<B> {
    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(idle)
        .with_max_negotiating_inbound_streams(NEGOTIATING_MAX);
    let (circuits, relaying) = relay::new(shared.local);
    let transport = transport::build(sockets, circuits, gate.clone(), shared.hosts.clone(), direct);
    let mut swarm = Swarm::new(transport, behaviour(relaying), peer_id_of(shared.local), config);
    relay::offer(&mut swarm);
    swarm
}

/// Incoming handshakes are not limited here but in the transport (`handshakes.rs`), because libp2p would reject the
/// newest instead of the oldest.
fn limits() -> connection_limits::Behaviour {
    connection_limits::Behaviour::new(
        connection_limits::ConnectionLimits::default()
            .with_max_pending_outgoing(Some(DIALS_MAX))
            .with_max_established(Some(CONNECTIONS_MAX))
            .with_max_established_per_peer(Some(CONNECTIONS_PER_PEER_MAX)),
    )
}

/// Checks that the port is free. libp2p allows two processes to share a port, and each would get a part of the
/// connections. The second process should fail instead.
fn check_free(addr: &Multiaddr) -> Result<(), NetError> {
    let Some((_, None)) = addrs::split(addr) else {
        return Err(NetError::BadAddress(addr.clone()));
    };
    let socket = addrs::socket_of(addr).ok_or_else(|| NetError::BadAddress(addr.clone()))?;
    TcpListener::bind(socket).map(drop).map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => NetError::PortInUse { addr: addr.clone() },
        _ => NetError::Listen { addr: addr.clone(), source },
    })
}

/// Starts all listeners and waits for the first address of each. Further addresses arrive as events.
async fn listen_on<B: swarm::NetworkBehaviour>(
    swarm: &mut Swarm<B>,
    wanted: &[Multiaddr],
) -> Result<Vec<(ListenerId, Multiaddr)>, NetError> {
    let mut pending = HashMap::new();
    for addr in wanted {
        let id = swarm
            .listen_on(addr.clone())
            .map_err(|error| NetError::Listen { addr: addr.clone(), source: io::Error::other(error.to_string()) })?;
        pending.insert(id, addr.clone());
    }
    let mut listening = Vec::new();
    while !pending.is_empty() {
        match swarm.select_next_some().await {
            SwarmEvent::NewListenAddr { listener_id, address } => {
                pending.remove(&listener_id);
                listening.push((listener_id, address));
            }
            SwarmEvent::ListenerClosed { listener_id, reason, .. } => {
                if let Some(addr) = pending.remove(&listener_id) {
                    let source = reason.err().unwrap_or_else(|| io::ErrorKind::ConnectionAborted.into());
                    return Err(NetError::Listen { addr, source });
                }
            }
            _ => {}
        }
    }
    Ok(listening)
}

/// mDNS is optional. Containers and clouds often have no multicast, and the node works without it.
fn start_mdns(local: NodeId) -> Option<mdns::tokio::Behaviour> {
    let peer: PeerId = peer_id_of(local);
    mdns::tokio::Behaviour::new(mdns::Config::default(), peer)
        .inspect_err(
            |error| tracing::warn!(%error, "no mDNS, so nodes in the local network are not found automatically"),
        )
        .ok()
}

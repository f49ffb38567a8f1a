//! The bulk plane carries blobs, live logs and tunnels. It uses separate connections, so it does not delay control
//! messages.
//!
//! This actor runs on its own thread. It has a second swarm with the same identity, so that a transfer of gigabytes
//! does not delay heartbeats. Inputs are the commands of `NetHandle`s and of the control actor, and events
//! of the swarm. Outputs are streams: those that this node requested, and those that peers open.
//!
//! The remote node confirms each stream with one byte before it is used. Connections are created on demand and closed
//! when they are idle. The actor exits on `shutdown` or when all command senders are dropped. Open streams then fail.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::futures::{AsyncRead, AsyncWrite, StreamExt as _};
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, Stream, SwarmEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, Swarm, connection_limits};
use proto::NodeId;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

use super::actor::dial_opts;
use super::bulk_handler::{ACCEPTED, BUSY, BulkHandler, OpenStream};
use super::control::NotANode;
use super::dial_back::{DIAL_BACK, DueAction, LOOK_EVERY, PendingConnections};
use super::gate::Gate;
use super::handle::NetShared;
use super::identity::{node_id_of, peer_id_of};
use super::relay::{self, Relaying, Reservations};

/// Time after which a bulk connection without streams is closed. The next blob of a stage is usually requested earlier.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);
/// Size of the read buffer of a bulk connection. Without one, each system call would read a few kilobytes.
pub(super) const READ_BUFFER: usize = 128 << 10;
/// Number of attempts to open a stream that was rejected or lost.
pub(super) const BULK_OPEN_TRIES: u32 = 4;
/// Maximum time from the request to the confirmation byte.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests that wait for a connection, for all peers together.
const WAITING_MAX: usize = 1_024;

/// The purpose of a bulk stream. Each one has its own protocol name on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BulkProtocol {
    /// Verified pieces of blobs.
    Blobs,
    /// Live logs and metrics.
    Tail,
    /// Services and workspaces.
    Tunnel,
    /// Requests between nodes.
    Ask,
    /// Like [`Self::Blobs`], for copies that nobody waits for. The sender lets other traffic go first.
    Copies,
    /// Terminals, commands and ports in running jobs.
    Session,
    /// Reports of a node that fetches files, and the sources that it should use.
    Chain,
    /// Requests that give the fetch of a large file a head start.
    Seeds,
}

/// Reasons why a bulk stream could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BulkError {
    /// This node was never connected to the other one, so its bulk address is unknown.
    #[error("the node's bulk address is not known")]
    Unknown,
    /// The connection could not be established.
    #[error("no bulk connection to the node")]
    Unreachable,
    /// One of the two nodes has too many streams. Trying again later can help.
    #[error("too many bulk streams at the moment")]
    Busy,
    /// The other node does not support this protocol.
    #[error("the node does not support this bulk protocol")]
    UnsupportedProtocol,
    /// The connection ended, or there was no confirmation. Trying again can help.
    #[error("the bulk stream was lost while it was opened")]
    Lost,
    /// The network layer was shut down.
    #[error("the network is shutting down")]
    Closed,
}

/// A confirmed stream to another node. Use it in one direction at a time: a request, followed by data in the other
/// direction. If both sides write without reading, they block each other.
pub type BulkStream = Compat<Box<dyn ByteStream>>;

/// A stream of yamux, or a direct connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

impl std::fmt::Debug for dyn ByteStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ByteStream")
    }
}

pub(super) fn bulk_stream(stream: impl ByteStream + 'static) -> BulkStream {
    (Box::new(stream) as Box<dyn ByteStream>).compat()
}

/// A stream that another node opened.
#[derive(Debug)]
pub struct InboundBulk {
    /// The node that opened it. Its identity was verified in the handshake.
    pub from: NodeId,
    /// The purpose of the stream.
    pub protocol: BulkProtocol,
    /// The stream, which is already confirmed.
    pub stream: BulkStream,
}

/// Commands for the bulk actor.
#[derive(Debug)]
pub(super) enum BulkCommand {
    Open {
        to: NodeId,
        protocol: BulkProtocol,
        reply: OpenReply,
    },
    /// Sets the addresses for bulk connections to `node`, the best one first. Replaces earlier addresses.
    Learn {
        node: NodeId,
        addrs: Vec<Multiaddr>,
        /// The relay of the control connection. Bulk connections then go through the same node.
        via: Option<NodeId>,
    },
    /// The control connection to this node has ended.
    Down(NodeId),
    /// This node wants a connection, and cannot establish it.
    DialBack(NodeId),
    /// Closes all connections to a node that was removed from the cluster.
    Forget(NodeId),
    Shutdown {
        done: oneshot::Sender<()>,
    },
}

pub(super) type OpenReply = oneshot::Sender<Result<Stream, BulkError>>;

/// The state of the bulk actor.
pub(super) struct BulkActor {
    pub(super) swarm: Swarm<BulkBehaviour>,
    pub(super) gate: Gate,
    pub(super) shared: Arc<NetShared>,
    pub(super) commands: mpsc::Receiver<BulkCommand>,
    pub(super) addrs: HashMap<NodeId, Vec<Multiaddr>>,
    pub(super) failed_dials: mpsc::Sender<(NodeId, Multiaddr)>,
    /// Requests that wait for a connection.
    pub(super) waiting: PendingConnections<OpenStream>,
    /// The peers with a control connection.
    pub(super) connected: HashSet<NodeId>,
    /// The peers without a direct connection, each with its relay.
    pub(super) relayed: HashMap<NodeId, NodeId>,
    pub(super) reservations: Reservations,
}

/// The behaviour of the bulk swarm. The limits come first, as in the control swarm.
#[derive(NetworkBehaviour)]
pub(super) struct BulkBehaviour {
    pub(super) limits: connection_limits::Behaviour,
    pub(super) streams: BulkStreams,
    pub(super) relaying: Relaying,
}

/// Assigns requests to connections, and creates the handler of each connection.
pub(super) struct BulkStreams {
    inbound: mpsc::Sender<InboundBulk>,
    connections: HashMap<PeerId, Vec<ConnectionId>>,
    orders: VecDeque<ToSwarm<std::convert::Infallible, OpenStream>>,
}

impl BulkActor {
    /// Runs until the shutdown. Returns the sender for the confirmation that everything is closed.
    pub(super) async fn run(mut self) -> Option<oneshot::Sender<()>> {
        let mut look = tokio::time::interval(LOOK_EVERY);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_waiting = !self.waiting.is_empty() || self.missing_relays().next().is_some();
            tokio::select! {
                biased; // local commands come first, so that other nodes cannot delay them
                command = self.commands.recv() => match command {
                    Some(BulkCommand::Open { to, protocol, reply }) => self.on_open(to, OpenStream { protocol, reply }),
                    Some(BulkCommand::Learn { node, addrs, via }) => {
                        self.relayed.remove(&node);
                        self.relayed.extend(via.map(|relay| (node, relay)));
                        self.addrs.insert(node, addrs);
                        self.connected.insert(node);
                    }
                    Some(BulkCommand::Down(node)) => {
                        self.relayed.remove(&node);
                        self.connected.remove(&node);
                        self.run_due();
                    }
                    Some(BulkCommand::DialBack(node)) => self.dial_back(node),
                    Some(BulkCommand::Forget(node)) => self.on_forget(node),
                    Some(BulkCommand::Shutdown { done }) => return Some(done),
                    None => return None,
                },
                _ = look.tick(), if is_waiting => self.on_look(),
                event = self.swarm.select_next_some() => self.on_swarm_event(event),
            }
        }
    }

    fn on_look(&mut self) {
        let mut wanted: Vec<NodeId> = Vec::new();
        for relay in self.missing_relays().collect::<Vec<_>>() {
            if self.swarm.is_connected(&peer_id_of(relay)) {
                self.reservations.reserve(&mut self.swarm, relay);
            } else {
                wanted.push(relay);
            }
        }
        // A circuit fails until both ends are connected to the relay.
        wanted.extend(self.relayed.keys().filter(|&&node| self.waiting.contains(node)));
        wanted.into_iter().for_each(|node| self.dial_back(node));
        self.run_due();
    }

    /// The relays of control connections at which this plane has no reservation yet.
    fn missing_relays(&self) -> impl Iterator<Item = NodeId> {
        self.relayed.values().copied().filter(|&relay| !self.reservations.contains(relay))
    }

    fn route(&self, node: NodeId) -> Option<Vec<Multiaddr>> {
        let circuit = self.relayed.get(&node).map(|&via| vec![relay::through(via)]);
        circuit.or_else(|| self.addrs.get(&node).cloned())
    }

    fn ask_to_dial(&self, node: NodeId) {
        // If the frame is dropped, the requests fail after their timeout.
        let _ = self.shared.outboxes.send(node, Bytes::from_static(DIAL_BACK.as_bytes()));
    }

    fn on_open(&mut self, to: NodeId, open: OpenStream) {
        let Some(open) = self.swarm.behaviour_mut().streams.open(&peer_id_of(to), open) else {
            return;
        };
        if self.waiting.request_count() >= WAITING_MAX {
            return open.fail(BulkError::Busy);
        }
        let Some(addrs) = self.route(to) else {
            return open.fail(BulkError::Unknown);
        };
        if self.waiting.push(to, open, Instant::now()) && !addrs.is_empty() {
            let dial = self.swarm.dial(dial_opts(peer_id_of(to), addrs));
            let dial = dial.inspect_err(|error| tracing::debug!(peer = %to.short(), %error, "bulk dial failed"));
            self.waiting.set_dialling(to, dial.is_ok());
        }
        self.run_due();
    }

    fn run_due(&mut self) {
        for action in self.waiting.take_due(Instant::now(), |node| self.connected.contains(&node)) {
            match action {
                DueAction::Ask(node) => self.ask_to_dial(node),
                DueAction::GiveUp(node, requests) => {
                    if let Some(best) = self.addrs.get(&node).and_then(|addrs| addrs.first()) {
                        // If the channel is full, the next failure is reported.
                        let _ = self.failed_dials.try_send((node, best.clone()));
                    }
                    requests.into_iter().for_each(|open| open.fail(BulkError::Unreachable));
                }
            }
        }
    }

    /// Dials even if there is a connection, because the peer has lost it if it asks.
    fn dial_back(&mut self, node: NodeId) {
        let addrs = self.route(node).unwrap_or_default();
        let opts = DialOpts::peer_id(peer_id_of(node)).condition(PeerCondition::NotDialing).addresses(addrs);
        if let Err(error) = self.swarm.dial(opts.allocate_new_port().build()) {
            tracing::trace!(peer = %node.short(), %error, "did not dial back");
        }
    }

    fn on_forget(&mut self, node: NodeId) {
        self.shared.direct.forget(|peer| peer == node);
        self.addrs.remove(&node);
        self.relayed.remove(&node);
        self.connected.remove(&node);
        // An error means that there is no connection.
        let _ = self.swarm.disconnect_peer_id(peer_id_of(node));
        for open in self.waiting.take(node) {
            open.fail(BulkError::Unknown);
        }
    }

    fn on_swarm_event(&mut self, event: SwarmEvent<BulkBehaviourEvent>) {
        match event {
            SwarmEvent::ConnectionEstablished { peer_id, .. } => self.on_established(&peer_id),
            SwarmEvent::OutgoingConnectionError { peer_id: Some(peer), error, .. } => {
                tracing::debug!(%peer, %error, "bulk dial failed");
                if let Some(node) = node_id_of(&peer) {
                    if !self.swarm.is_connected(&peer) && self.missing_relays().any(|relay| relay == node) {
                        self.ask_to_dial(node);
                    }
                    self.waiting.set_dialling(node, false);
                    self.run_due();
                }
            }
            SwarmEvent::ConnectionClosed { peer_id, cause, .. } => {
                tracing::debug!(peer = %peer_id, cause = cause.map(tracing::field::display), "bulk connection closed");
            }
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => {
                tracing::debug!(remote = %send_back_addr, %error, "rejected an incoming bulk connection");
            }
            SwarmEvent::ListenerClosed { listener_id, .. } => {
                self.reservations.on_closed(&mut self.swarm, listener_id);
            }
            other => tracing::trace!(?other, "bulk swarm"),
        }
    }

    fn on_established(&mut self, peer: &PeerId) {
        let Some(node) = node_id_of(peer) else {
            return;
        };
        if self.gate.is_removed_member(node) {
            // The node was removed from the cluster during the handshake.
            return self.on_forget(node);
        }
        for open in self.waiting.take(node) {
            if let Some(open) = self.swarm.behaviour_mut().streams.open(peer, open) {
                open.fail(BulkError::Lost);
            }
        }
    }
}

impl BulkStreams {
    /// Sends the streams that peers open to `inbound`.
    pub(super) fn new(inbound: mpsc::Sender<InboundBulk>) -> Self {
        Self { inbound, connections: HashMap::new(), orders: VecDeque::new() }
    }

    /// Passes the request to a connection. Returns the request if there is no connection.
    fn open(&mut self, peer: &PeerId, open: OpenStream) -> Option<OpenStream> {
        let Some(&id) = self.connections.get(peer).and_then(|ids| ids.first()) else {
            return Some(open);
        };
        let handler = NotifyHandler::One(id);
        self.orders.push_back(ToSwarm::NotifyHandler { peer_id: *peer, handler, event: open });
        None
    }

    fn handler(&self, peer: PeerId) -> Result<BulkHandler, ConnectionDenied> {
        let node = node_id_of(&peer).ok_or_else(|| ConnectionDenied::new(NotANode(peer)))?;
        Ok(BulkHandler::new(node, self.inbound.clone()))
    }
}

impl NetworkBehaviour for BulkStreams {
    type ConnectionHandler = BulkHandler;
    type ToSwarm = std::convert::Infallible;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<BulkHandler, ConnectionDenied> {
        self.handler(peer)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<BulkHandler, ConnectionDenied> {
        self.handler(peer)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(event) => {
                self.connections.entry(event.peer_id).or_default().push(event.connection_id);
            }
            FromSwarm::ConnectionClosed(event) => {
                if let Some(ids) = self.connections.get_mut(&event.peer_id) {
                    ids.retain(|&id| id != event.connection_id);
                }
                if event.remaining_established == 0 {
                    self.connections.remove(&event.peer_id);
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: std::convert::Infallible) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<std::convert::Infallible, OpenStream>> {
        // The actor adds orders only between two polls of the swarm, so no waker is needed.
        match self.orders.pop_front() {
            Some(order) => Poll::Ready(order),
            None => Poll::Pending,
        }
    }
}

/// Waits for the confirmation byte. It is necessary because libp2p may report a stream as open that the other node
/// never sees.
pub(super) async fn confirm(stream: Stream) -> Result<BulkStream, BulkError> {
    let mut stream = bulk_stream(stream);
    match tokio::time::timeout(CONFIRM_TIMEOUT, stream.read_u8()).await {
        Ok(Ok(ACCEPTED)) => Ok(stream),
        Ok(Ok(BUSY)) => Err(BulkError::Busy),
        // A later version may have other reasons for a rejection.
        Ok(Ok(_)) => Err(BulkError::UnsupportedProtocol),
        // The stream was reset or closed, or there was no confirmation in time.
        Ok(Err(_)) | Err(_) => Err(BulkError::Lost),
    }
}

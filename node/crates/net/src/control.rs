//! The control plane as a libp2p behaviour: hello messages, the selection of one connection per peer, and ordered
//! frames.
//!
//! The control actor polls it inside its swarm. It does not dial and stores no addresses (`book.rs` does).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::{ConnectionClosed, ConnectionEstablished, FromSwarm};
use libp2p::swarm::{CloseConnection, ConnectionDenied, ConnectionId, NetworkBehaviour, NotifyHandler, ToSwarm};
use libp2p::{Multiaddr, PeerId};
use proto::{ClusterId, NodeId};

use super::control_handler::{ControlHandler, FromHandler, LinkError, ToHandler};
use super::hello::{Hello, HelloError};
use super::identity::{node_id_of, peer_id_of};
use super::links::{LinkAction, Links};
use super::outbox::{Outbox, Outboxes};
use super::relay;

/// The behaviour of the control swarm.
pub(super) struct Control {
    local: NodeId,
    cluster: ClusterId,
    hello: Arc<[u8]>,
    outboxes: Arc<Outboxes>,
    peers: HashMap<NodeId, ControlPeer>,
    orders: VecDeque<ToSwarm<ControlEvent, ToHandler>>,
}

struct ControlPeer {
    links: Links,
    outbox: Arc<Outbox>,
}

/// Events for the control actor.
#[derive(Debug)]
pub(super) enum ControlEvent {
    /// Frames can now be exchanged with this node.
    Up {
        node: NodeId,
        hello: Hello,
        remote: Multiaddr,
        dialled_here: bool,
    },
    /// The connection is lost. Frames that were on their way may be lost, too.
    Down {
        node: NodeId,
    },
    Frame {
        node: NodeId,
        bytes: Bytes,
    },
    /// The connection ends because of an invalid or missing message.
    Unusable {
        node: NodeId,
        reason: UnusableReason,
    },
}

/// Reasons why a connection that passed the gate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableReason {
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The peer's key is not an Ed25519 key. The gate rejects such peers before this can happen.
#[derive(Debug, thiserror::Error)]
#[error("peer {0} is not a node")]
pub(super) struct NotANode(pub(super) PeerId);

impl Control {
    pub(super) fn new(local: NodeId, cluster: ClusterId, outboxes: Arc<Outboxes>) -> Self {
        let orders = VecDeque::new();
        Self { local, cluster, hello: Arc::new([]), outboxes, peers: HashMap::new(), orders }
    }

    /// Sets the first message of all new connections.
    pub(super) fn set_hello(&mut self, cluster: ClusterId, encoded: Arc<[u8]>) {
        self.cluster = cluster;
        self.hello = encoded;
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.links.is_up())
    }

    fn handler(&self, id: ConnectionId, peer: PeerId, dialled_here: bool) -> Result<ControlHandler, ConnectionDenied> {
        let node = node_id_of(&peer).ok_or_else(|| ConnectionDenied::new(NotANode(peer)))?;
        Ok(ControlHandler::new(id, self.cluster, &self.hello, dialled_here, self.outboxes.open(node)))
    }

    fn leads(&self, node: NodeId) -> bool {
        self.local < node
    }

    fn on_established(&mut self, event: &ConnectionEstablished<'_>) {
        let Some(node) = node_id_of(&event.peer_id) else {
            return;
        };
        let outboxes = &self.outboxes;
        let peer = self
            .peers
            .entry(node)
            .or_insert_with(|| ControlPeer { links: Links::default(), outbox: outboxes.open(node) });
        let remote = relay::remote_of(event.endpoint).clone();
        let mut remotes = outboxes.remotes.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        if !event.endpoint.is_relayed()
            && (event.endpoint.is_dialer() || !remotes.contains_key(&node) || event.other_established == 0)
        {
            remotes.insert(node, remote.clone());
        }
        peer.links.on_established(event.connection_id, event.endpoint.is_dialer(), remote, Instant::now());
    }

    fn on_closed(&mut self, event: &ConnectionClosed<'_>) {
        let Some(node) = node_id_of(&event.peer_id) else {
            return;
        };
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let steps = peer.links.on_closed(event.connection_id);
        self.run(node, steps);
        if event.remaining_established == 0 {
            self.peers.remove(&node);
        }
    }

    fn on_hello(&mut self, node: NodeId, id: ConnectionId, bytes: &[u8]) {
        let leads = self.leads(node);
        match Hello::read(bytes, self.cluster) {
            Ok(hello) => {
                let Some(peer) = self.peers.get_mut(&node) else {
                    return;
                };
                let steps = peer.links.on_hello(id, hello, leads, Instant::now());
                self.run(node, steps);
            }
            Err(error) => self.give_up(node, id, error.into()),
        }
    }

    fn on_selected(&mut self, node: NodeId, id: ConnectionId) {
        let leads = self.leads(node);
        if let Some(peer) = self.peers.get_mut(&node) {
            let steps = peer.links.on_selected(id, leads);
            self.run(node, steps);
        }
    }

    fn give_up(&mut self, node: NodeId, id: ConnectionId, reason: UnusableReason) {
        self.run(node, vec![LinkAction::Close(id)]);
        self.emit(ControlEvent::Unusable { node, reason });
    }

    fn run(&mut self, node: NodeId, steps: Vec<LinkAction>) {
        let Some(outbox) = self.peers.get(&node).map(|peer| peer.outbox.clone()) else {
            return;
        };
        for step in steps {
            match step {
                LinkAction::Use { id, mark } => {
                    outbox.set_owner(Some(id));
                    self.orders.push_back(ToSwarm::NotifyHandler {
                        peer_id: peer_id_of(node),
                        handler: NotifyHandler::One(id),
                        event: ToHandler::Use { mark },
                    });
                }
                LinkAction::Close(id) => self.orders.push_back(ToSwarm::CloseConnection {
                    peer_id: peer_id_of(node),
                    connection: CloseConnection::One(id),
                }),
                LinkAction::Up { hello, remote, dialled_here } => {
                    self.emit(ControlEvent::Up { node, hello, remote, dialled_here });
                }
                LinkAction::Down => {
                    outbox.set_owner(None);
                    self.emit(ControlEvent::Down { node });
                }
            }
        }
    }

    fn emit(&mut self, event: ControlEvent) {
        self.orders.push_back(ToSwarm::GenerateEvent(event));
    }
}

impl NetworkBehaviour for Control {
    type ConnectionHandler = ControlHandler;
    type ToSwarm = ControlEvent;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<ControlHandler, ConnectionDenied> {
        self.handler(id, peer, false)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<ControlHandler, ConnectionDenied> {
        self.handler(id, peer, true)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(event) => self.on_established(&event),
            FromSwarm::ConnectionClosed(event) => self.on_closed(&event),
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, id: ConnectionId, event: FromHandler) {
        let Some(node) = node_id_of(&peer) else {
            return;
        };
        match event {
            FromHandler::Hello(bytes) => self.on_hello(node, id, &bytes),
            FromHandler::Refused(error) => self.emit(ControlEvent::Unusable { node, reason: error.into() }),
            FromHandler::Mark => self.on_selected(node, id),
            // Frames of a connection that is no longer selected are dropped, because they are not in order with the
            // others.
            FromHandler::Frame(bytes) => {
                if self.peers.get(&node).is_some_and(|peer| peer.links.is_chosen(id)) {
                    self.emit(ControlEvent::Frame { node, bytes });
                }
            }
            FromHandler::Failed(error) => self.give_up(node, id, error.into()),
        }
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<ControlEvent, ToHandler>> {
        // The swarm always polls again after the calls that create orders, so no waker is needed.
        match self.orders.pop_front() {
            Some(order) => Poll::Ready(order),
            None => Poll::Pending,
        }
    }
}

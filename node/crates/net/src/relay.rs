//! libp2p's relay, as both planes use it: every member forwards *circuits* between the nodes that it is connected to.
//!
//! A circuit takes the place of a TCP connection, so the gate and the encryption are between its two ends. Each plane
//! has its own circuits. `detours.rs` decides when the control plane uses one, and the bulk plane follows it.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use libp2p::core::ConnectedPoint;
use libp2p::core::transport::{DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, Swarm};
use libp2p_relay::client;
use proto::NodeId;

use super::identity::{node_id_of, peer_id_of};

/// In the hello of a node: it relays for other members.
pub(super) const RELAY: &str = "/fnode/relay/1";
/// Maximum number of reservations at one relay, and of circuits of one peer there.
const PEERS_MAX: usize = 1_024;
/// Maximum number of circuits of one plane through one relay. It is enough for all pairs of 180 nodes.
const CIRCUITS_MAX: usize = 16_384;
/// Stands for the address of a relay, which libp2p requires. A relay is used only over an existing connection.
const NO_ADDRESS: Protocol<'static> = Protocol::Memory(0);

/// Both roles of a node: it relays, and it uses relays.
#[derive(NetworkBehaviour)]
pub(super) struct Relaying {
    server: libp2p_relay::Behaviour,
    client: client::Behaviour,
}

/// libp2p's transport for circuits. It announces no addresses, and tells at which relay a circuit arrived.
pub(super) struct Circuits {
    inner: client::Transport,
    listeners: HashMap<ListenerId, Multiaddr>,
}

/// The relays at which this node accepts circuits.
#[derive(Default)]
pub(super) struct Reservations(HashMap<NodeId, ListenerId>);

/// libp2p's limits are made for short introductions between strangers. Members are trusted, need their circuits for
/// days, and may all have one IP address.
pub(super) fn new(local: NodeId) -> (Circuits, Relaying) {
    let config = libp2p_relay::Config {
        max_reservations: PEERS_MAX,
        reservation_rate_limiters: Vec::new(),
        max_circuits: CIRCUITS_MAX,
        max_circuits_per_peer: PEERS_MAX,
        max_circuit_duration: Duration::from_secs(u32::MAX.into()),
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
        ..libp2p_relay::Config::default()
    };
    let (inner, client) = client::new(peer_id_of(local));
    let server = libp2p_relay::Behaviour::new(peer_id_of(local), config);
    (Circuits { inner, listeners: HashMap::new() }, Relaying { server, client })
}

/// libp2p relays only while the swarm has an external address. Own reservations count as such, and can displace this
/// one. So it is added again whenever one of them ends.
pub(super) fn offer(swarm: &mut Swarm<impl NetworkBehaviour>) {
    swarm.add_external_address(NO_ADDRESS.into());
}

/// The address of any peer behind `relay`.
pub(super) fn through(relay: NodeId) -> Multiaddr {
    Multiaddr::from(NO_ADDRESS).with(Protocol::P2p(peer_id_of(relay))).with(Protocol::P2pCircuit)
}

/// The relay in an address from [`through`]. `None` for a direct address.
pub(super) fn relay_of(addr: &Multiaddr) -> Option<NodeId> {
    let mut parts = addr.iter().skip(1);
    match (parts.next()?, parts.next()?) {
        (Protocol::P2p(relay), Protocol::P2pCircuit) => node_id_of(&relay),
        _ => None,
    }
}

/// The address at the other end of a connection. For a circuit, it names the relay at both ends.
pub(super) fn remote_of(endpoint: &ConnectedPoint) -> &Multiaddr {
    match endpoint {
        ConnectedPoint::Listener { local_addr, .. } if endpoint.is_relayed() => local_addr,
        _ => endpoint.get_remote_address(),
    }
}

impl Reservations {
    pub(super) fn contains(&self, relay: NodeId) -> bool {
        self.0.contains_key(&relay)
    }

    /// Reserves at a connected relay, unless this node already has. It lasts as long as the connection.
    pub(super) fn reserve(&mut self, swarm: &mut Swarm<impl NetworkBehaviour>, relay: NodeId) {
        if !self.contains(relay) {
            self.0.extend(swarm.listen_on(through(relay)).ok().map(|listener| (relay, listener)));
        }
    }

    /// Handles the end of a listener. Returns whether it was a reservation.
    pub(super) fn on_closed(&mut self, swarm: &mut Swarm<impl NetworkBehaviour>, listener: ListenerId) -> bool {
        offer(swarm);
        self.0.extract_if(|_, id| *id == listener).count() > 0
    }
}

impl Transport for Circuits {
    type Output = client::Connection;
    type Error = client::transport::Error;
    type ListenerUpgrade = <client::Transport as Transport>::ListenerUpgrade;
    type Dial = <client::Transport as Transport>::Dial;

    fn listen_on(&mut self, id: ListenerId, addr: Multiaddr) -> Result<(), TransportError<Self::Error>> {
        self.inner.listen_on(id, addr.clone())?;
        self.listeners.insert(id, addr);
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, addr: Multiaddr, opts: DialOpts) -> Result<Self::Dial, TransportError<Self::Error>> {
        self.inner.dial(addr, opts)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, Self::Error>> {
        loop {
            let mut event = ready!(Pin::new(&mut self.inner).poll(cx));
            match &mut event {
                TransportEvent::NewAddress { .. } | TransportEvent::AddressExpired { .. } => continue,
                TransportEvent::Incoming { listener_id, local_addr, .. } => {
                    self.listeners.get(listener_id).into_iter().for_each(|addr| local_addr.clone_from(addr));
                }
                TransportEvent::ListenerClosed { listener_id, .. } => drop(self.listeners.remove(listener_id)),
                TransportEvent::ListenerError { .. } => {}
            }
            return Poll::Ready(event);
        }
    }
}

/// An error of a relay says nothing about the node behind it. Above all, it must not look like a refused connection,
/// which means that the jobs of that node still run.
pub(super) fn as_silence(error: client::transport::Error) -> io::Error {
    io::Error::other(error)
}

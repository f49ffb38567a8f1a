//! The interface to the network for the rest of the node: a cloneable handle, and the types of events and errors.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use libp2p::Multiaddr;
use proto::cluster::obstacle::Obstacle;
use proto::{ClusterId, NodeId};
use tokio::sync::{mpsc, oneshot};

use super::addrs;
use super::advertise::AdvertisedAddr;
use super::bulk::{BULK_OPEN_TRIES, BulkCommand, BulkError, BulkProtocol, BulkStream, confirm};
use super::direct::DirectConnections;
use super::gate::GateRules;
use super::hello::Hello;
use super::hosts::PeerHosts;
use super::identity::peer_id_of;
use super::outbox::{Outboxes, SendError};

/// Pause before a rejected or lost bulk stream is opened again. A random part of up to the same duration is added.
const BULK_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A handle to the network. Clones share the same network. It is shut down when the last handle is dropped.
#[derive(Clone)]
pub struct NetHandle {
    pub(super) shared: Arc<NetShared>,
    pub(super) commands: mpsc::Sender<NetCommand>,
    pub(super) bulk: mpsc::Sender<BulkCommand>,
}

/// State that the handle can read without the control actor.
pub(super) struct NetShared {
    pub(super) local: NodeId,
    pub(super) hosts: PeerHosts,
    pub(super) direct: DirectConnections,
    pub(super) outboxes: Arc<Outboxes>,
    pub(super) listen_addrs: RwLock<Vec<Multiaddr>>,
    pub(super) advertise: Vec<AdvertisedAddr>,
    /// The best address of each connected peer that has one.
    pub(super) peer_addrs: RwLock<HashMap<NodeId, Multiaddr>>,
}

impl NetShared {
    pub(super) fn public_addrs(&self) -> Vec<Multiaddr> {
        let own = self.listen_addrs.read().unwrap_or_else(PoisonError::into_inner);
        let Some(listening) = own.iter().find_map(addrs::socket_of) else { return Vec::new() };
        let given: Vec<Multiaddr> = self.advertise.iter().map(|addr| addr.to_multiaddr(listening.port())).collect();
        given.iter().chain(own.iter().filter(|addr| !given.contains(addr))).cloned().collect()
    }
}

/// Commands for the control actor.
#[derive(Debug)]
pub enum NetCommand {
    /// Stores addresses of `node`. Ignores unsupported addresses, and those that contain another node's id.
    Learn(NodeId, Vec<Multiaddr>),
    /// Sets the nodes to stay connected to. Replaces the previous set. Existing connections to other nodes are not
    /// closed.
    Keep(BTreeSet<NodeId>),
    /// See [`NetHandle::dial`].
    Dial(Multiaddr, oneshot::Sender<Result<NodeId, DialError>>),
    /// Blocks a removed node: closes its connections, and neither dials nor accepts it. This lasts until
    /// [`Self::SetGate`] sets rules without it.
    Forget(NodeId),
    /// Closes all connections to a node. The gate decides whether it may connect again.
    Disconnect(NodeId),
    /// Replaces the cluster id, the secrets and the rules for admission. Closes the connections of removed nodes only.
    SetGate(ClusterId, GateRules),
    /// The first step of [`NetHandle::shutdown`].
    Shutdown(oneshot::Sender<()>),
}

/// Events of the network, in the order in which they occurred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetEvent {
    /// Frames can now be exchanged with this node. Contains the information that the node sent about itself.
    Connected(NodeId, Box<Hello>),
    /// The connection ended. Frames that were on their way may be lost. The other machine may still be running.
    Disconnected(NodeId),
    /// A wanted node refused the connection. Its machine is running, but its daemon is not. Repeated as long as this
    /// lasts.
    Refused(NodeId),
    /// Why a wanted node has no connection. Repeated as long as this lasts. Obstacles that call for an action also have
    /// an event of their own.
    DialFailed {
        node: NodeId,
        /// The address whose obstacle says most.
        addr: Option<Multiaddr>,
        obstacle: Obstacle,
    },
    /// A wanted node reports that this node was removed from the cluster. Repeated as long as this lasts.
    Removed(NodeId),
    /// A wanted node reports that this node needs a new ticket, because the cluster's secret was changed before it
    /// joined. Repeated as long as this lasts.
    TicketNeeded(NodeId),
    /// A frame. The frames of a node arrive in the order in which it sent them.
    Frame {
        /// The sender. Its identity was verified in the handshake.
        from: NodeId,
        /// The content, 1 to [`FRAME_MAX`](super::FRAME_MAX) bytes.
        bytes: Bytes,
    },
    /// This node now listens on this address. Not every such address is useful to other nodes. See
    /// [`NetHandle::listen_addrs`].
    Listening(Multiaddr),
    /// mDNS found a libp2p node in the local network. If it belongs to this cluster, `Connected` follows.
    Discovered(NodeId, Vec<Multiaddr>),
}

/// Reasons why the network could not start.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// Another program uses the port.
    #[error(
        "cannot listen on {addr}: the port is in use; stop the other program or choose another port (0 takes a free one)"
    )]
    PortInUse {
        /// The configured address.
        addr: Multiaddr,
    },
    /// Any other problem with a listening address.
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        /// The configured address.
        addr: Multiaddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The address is not an IP address with a TCP port.
    #[error("cannot listen on {0}: write it like /ip4/0.0.0.0/tcp/4747")]
    BadAddress(Multiaddr),
    /// The node's key is not usable.
    #[error("the node's key cannot be used: {0}")]
    Identity(#[from] libp2p::noise::Error),
    /// The thread or its async runtime could not be started.
    #[error("cannot start the network's thread: {0}")]
    Thread(io::Error),
    /// The network was shut down while it started.
    #[error("the network was shut down while it started")]
    Ended,
}

/// Reasons why a connection to an address failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The address is not an IP address or a DNS name with a TCP port.
    #[error("\"{0}\" is not an address; write it like /ip4/192.0.2.7/tcp/4747")]
    BadAddress(Multiaddr),
    /// The DNS name has no address.
    #[error("this machine cannot resolve the name in {}; check its DNS, and --advertise of that node", addrs::host_and_port(.0))]
    UnknownName(Multiaddr),
    /// The node at this address belongs to another cluster, or the secret was changed twice.
    #[error("the node at {0} does not accept this secret; ask a member of its cluster for a new ticket (fnode invite)")]
    WrongSecret(Multiaddr),
    /// The host is running, but no program listens on the port.
    #[error("{0} refuses connections; check that fnode is running there on this port")]
    Refused(Multiaddr),
    /// There was no response in time, or no route.
    #[error("{0} does not answer; check the address, the network and the firewall there")]
    TimedOut(Multiaddr),
    /// Another program listens on the port.
    #[error("the program at {0} is not fnode, or it is an incompatible version")]
    NotFnode(Multiaddr),
    /// The address belongs to this node.
    #[error("{0} is this node itself")]
    Myself(Multiaddr),
    /// Another node than the expected one responded.
    #[error("another node responded at {addr}: {found}")]
    AnotherNode {
        /// The requested address.
        addr: Multiaddr,
        /// The node that responded.
        found: NodeId,
    },
    /// One of the two nodes rejects the identity of the other.
    #[error(
        "the node at {0} closed the connection after the handshake; this node may have been removed from its cluster"
    )]
    NotAdmitted(Multiaddr),
    /// The hello of the other node is invalid, or is from another cluster or an outdated release.
    #[error("cannot work with the node at {addr}: {reason}")]
    Unusable {
        /// The requested address.
        addr: Multiaddr,
        /// A description of the problem.
        reason: String,
    },
    /// This node has too many connections or dials at the moment. Trying again can help.
    #[error("too many connections; try again later")]
    Busy,
    /// The network was shut down.
    #[error("the network is shutting down")]
    Closed,
}

/// The network was shut down, so the operation is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the network is shutting down")]
pub struct NetClosed;

impl NetHandle {
    /// The address at the other end of the connection to `node`. Its port may be that of an outgoing connection.
    #[must_use]
    pub fn remote_addr(&self, node: NodeId) -> Option<Multiaddr> {
        self.shared.outboxes.remotes.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    /// Whether the machine of `node` has sent a packet within this time, on a direct connection.
    #[must_use]
    pub fn was_heard(&self, node: NodeId, within: Duration) -> bool {
        self.shared.hosts.was_heard(peer_id_of(node), within)
    }

    /// Whether a direct connection to `node` repeats a packet that is not acknowledged.
    #[must_use]
    pub fn is_stuck(&self, node: NodeId) -> bool {
        self.shared.hosts.is_stuck(peer_id_of(node))
    }

    /// The address at which the connected `node` would be dialled. `None` if it only dials out.
    #[must_use]
    pub fn peer_addr(&self, node: NodeId) -> Option<Multiaddr> {
        self.shared.peer_addrs.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    /// The id of this node.
    #[must_use]
    pub fn local(&self) -> NodeId {
        self.shared.local
    }

    /// Queues a frame of 1 to `FRAME_MAX` bytes for `to`, without waiting. `Ok` means that it is queued, not that it
    /// was delivered.
    ///
    /// # Errors
    /// [`SendError`]. The frame was dropped, and is counted in [`Self::frames_dropped`].
    pub fn send(&self, to: NodeId, frame: Bytes) -> Result<(), SendError> {
        self.shared.outboxes.send(to, frame)
    }

    /// Number of frames that were rejected or dropped since the start.
    #[must_use]
    pub fn frames_dropped(&self) -> u64 {
        self.shared.outboxes.dropped()
    }

    /// The addresses at which this node is reachable, best first. They are the addresses of the network interfaces,
    /// without `/p2p`. Loopback addresses are included only if there are no others.
    #[must_use]
    pub fn listen_addrs(&self) -> Vec<Multiaddr> {
        self.shared.listen_addrs.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The addresses that other nodes are given: the advertised ones, and then [`Self::listen_addrs`].
    #[must_use]
    pub fn public_addrs(&self) -> Vec<Multiaddr> {
        self.shared.public_addrs()
    }

    /// Connects to the node at `addr`, which may end with `/p2p/…`. Returns as soon as frames can be exchanged, or
    /// after about ten seconds with an error. If the future is dropped, the dial continues.
    ///
    /// # Errors
    /// [`DialError`].
    pub async fn dial(&self, addr: Multiaddr) -> Result<NodeId, DialError> {
        let (reply, answer) = oneshot::channel();
        self.order(NetCommand::Dial(addr, reply)).await.map_err(|NetClosed| DialError::Closed)?;
        answer.await.unwrap_or(Err(DialError::Closed))
    }

    /// Opens a bulk stream to `to`. Establishes a bulk connection if there is none. The other node has confirmed the
    /// stream when this function returns. Tries up to [`BULK_OPEN_TRIES`] times. The future can be dropped at any time.
    ///
    /// # Errors
    /// [`BulkError`]. After `Busy` and `Lost`, a later attempt can succeed.
    pub async fn open_bulk(&self, to: NodeId, protocol: BulkProtocol) -> Result<BulkStream, BulkError> {
        let mut tries = 1;
        loop {
            match self.try_open_bulk(to, protocol).await {
                Err(error @ (BulkError::Busy | BulkError::Lost)) if tries < BULK_OPEN_TRIES => {
                    tracing::debug!(peer = %to, ?protocol, tries, %error, "cannot open a bulk stream; trying again");
                    tries += 1;
                    tokio::time::sleep(BULK_RETRY_PAUSE.mul_f64(1.0 + rand::random::<f64>())).await;
                }
                result => return result,
            }
        }
    }

    /// Opens a stream of blobs on a connection of its own. That takes five round trips, and halves the work for each byte.
    /// `None` if the node cannot be dialled; [`Self::open_bulk`] may still reach it.
    pub async fn open_direct(&self, to: NodeId, protocol: BulkProtocol) -> Option<BulkStream> {
        self.shared.direct.open(to, protocol).await
    }

    async fn try_open_bulk(&self, to: NodeId, protocol: BulkProtocol) -> Result<BulkStream, BulkError> {
        let (reply, answer) = oneshot::channel();
        let command = BulkCommand::Open { to, protocol, reply };
        self.bulk.send(command).await.map_err(|_| BulkError::Closed)?;
        // The bulk actor drops the request if its connection is lost.
        let stream = answer.await.unwrap_or_else(|_| Err(self.lost_or_closed()))?;
        confirm(stream).await
    }

    fn lost_or_closed(&self) -> BulkError {
        if self.bulk.is_closed() { BulkError::Closed } else { BulkError::Lost }
    }

    /// Shuts the network down. Queued frames are sent if the peers accept them quickly, and all pending calls get a
    /// result. The ports are free when this function returns.
    pub async fn shutdown(&self) {
        self.shared.direct.forget(|_| true);
        let (done, ended) = oneshot::channel();
        if self.order(NetCommand::Shutdown(done)).await.is_ok() {
            // An error means that another call has already shut it down.
            let _ = ended.await;
        }
        let (done, ended) = oneshot::channel();
        if self.bulk.send(BulkCommand::Shutdown { done }).await.is_ok() {
            let _ = ended.await;
        }
    }

    /// Queues a command for the control actor.
    ///
    /// # Errors
    /// [`NetClosed`].
    pub async fn order(&self, command: NetCommand) -> Result<(), NetClosed> {
        self.commands.send(command).await.map_err(|_| NetClosed)
    }
}

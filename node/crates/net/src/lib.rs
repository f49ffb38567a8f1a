//! The network layer: all connections between this node and other nodes, behind one handle. See
//! `docs/design/network.md`.
//!
//! There are two planes. The *control plane* (`actor`, `control`) keeps a connection to each wanted node. It carries
//! small opaque frames in order. The *bulk plane* (`bulk`) opens streams over separate connections to the same
//! port (`sockets`). A large transfer gets connections of its own (`direct`).
//!
//! Both planes use the *gate*, which admits only members of the cluster. The event loop of the daemon reads
//! [`Net::events`]. The tasks that serve blobs and live logs read [`Net::bulk`].
//!
//! Deliberately absent: decisions about members, jobs or the log, and the meaning of frames.

mod actor;
mod addrs;
mod advertise;
mod book;
mod bulk;
mod bulk_handler;
mod control;
mod control_handler;
mod detours;
mod dial_back;
mod direct;
mod events;
mod frame_buffers;
mod gate;
mod handle;
mod handshakes;
mod hello;
mod hosts;
mod identity;
mod links;
mod outbox;
mod path_test;
mod relay;
mod sockets;
mod start;
mod streams;
mod tls;
mod transport;

pub use addrs::{host_and_port, multiaddr_of, socket_of};
pub use advertise::{AdvertisedAddr, BadAdvertisedAddr};
pub use bulk::{BulkError, BulkProtocol, BulkStream, ByteStream, InboundBulk};
pub use control_handler::CONTROL_PROTOCOL;
pub use events::NetEvents;
pub use frame_buffers::FRAME_MAX;
pub use gate::GateRules;
pub use handle::{DialError, NetClosed, NetCommand, NetError, NetEvent, NetHandle};
pub use hello::{Hello, UPGRADE_STEPS};
pub use identity::{IdentityError, NetIdentity, load_or_create_identity, node_id_of, peer_id_of};
pub use libp2p::Multiaddr;
pub use outbox::{OUTBOX_BYTES_MAX, OUTBOX_FRAMES_MAX, SendError};
pub use path_test::test_path;
pub use start::{Net, NetConfig, start};

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        fixtures::golden::check_coverage(&[], &[]);
    }
}

//! Network addresses: parses them, and selects and sorts those that are useful to other nodes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use libp2p::multiaddr::{Multiaddr, Protocol};
use libp2p::{PeerId, multiaddr};
use proto::NodeId;

use super::identity::node_id_of;

/// The subnet of Docker's default bridge. It has the same address on every machine, so another node would connect to
/// itself.
const DOCKER_BRIDGE: [u8; 2] = [172, 17];

/// Splits an address into `/ip4|ip6|dns/…/tcp/…` and the peer id, if there is one. Returns `None` for any other kind
/// of address.
pub(super) fn split(addr: &Multiaddr) -> Option<(Multiaddr, Option<PeerId>)> {
    if socket_of(addr).is_none() && name_of(addr).is_none() {
        return None;
    }
    let place = addr.iter().take(2).collect();
    match addr.iter().nth(2) {
        None => Some((place, None)),
        Some(Protocol::P2p(peer)) if addr.iter().count() == 3 => Some((place, Some(peer))),
        Some(_) => None,
    }
}

/// Like [`split`], for an address of `node`. Returns `None` if the address contains another peer id.
pub(super) fn split_for(addr: &Multiaddr, node: NodeId) -> Option<Multiaddr> {
    let (addr, peer) = split(addr)?;
    match peer {
        Some(peer) if node_id_of(&peer) != Some(node) => None,
        _ => Some(addr),
    }
}

/// Returns the IP address and TCP port at the start of `addr`. Returns `None` if it starts with anything else.
#[must_use]
pub fn socket_of(addr: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = addr.iter();
    let ip: IpAddr = match parts.next()? {
        Protocol::Ip4(ip) => ip.into(),
        Protocol::Ip6(ip) => ip.into(),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// Returns the DNS name and TCP port at the start of `addr`. Returns `None` if it starts with anything else.
pub(super) fn name_of(addr: &Multiaddr) -> Option<(String, u16)> {
    let mut parts = addr.iter();
    match (parts.next()?, parts.next()?) {
        (Protocol::Dns(name), Protocol::Tcp(port)) => Some((name.into_owned(), port)),
        _ => None,
    }
}

/// Returns the start of `addr` as `HOST:PORT`, for messages to users.
#[must_use]
pub fn host_and_port(addr: &Multiaddr) -> String {
    match (socket_of(addr), name_of(addr)) {
        (Some(socket), _) => socket.to_string(),
        (None, Some((name, port))) => format!("{name}:{port}"),
        (None, None) => addr.to_string(),
    }
}

/// Converts a TCP socket address to the format of libp2p.
#[must_use]
pub fn multiaddr_of(socket: SocketAddr) -> Multiaddr {
    multiaddr::Multiaddr::from(socket.ip()).with(Protocol::Tcp(socket.port()))
}

/// Selects the addresses to send to other nodes, best first. Loopback addresses are included only if there are no
/// others. Docker's bridge is last.
pub(super) fn advertised_addrs<'a>(addrs: impl IntoIterator<Item = &'a Multiaddr>) -> Vec<Multiaddr> {
    let mut sockets: Vec<SocketAddr> =
        addrs.into_iter().filter_map(socket_of).filter(|socket| !needs_zone(socket.ip())).collect();
    sockets.sort_unstable_by_key(|socket| (rank(socket.ip()), *socket));
    sockets.dedup();
    if sockets.iter().any(|socket| !socket.ip().is_loopback()) {
        sockets.retain(|socket| !socket.ip().is_loopback());
    }
    sockets.into_iter().map(multiaddr_of).collect()
}

/// The order of addresses: IPv4 of the local network, then IPv6, then addresses that are rarely reachable.
fn rank(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(ip) if is_docker_bridge(ip) => 4,
        IpAddr::V4(ip) if ip.is_link_local() => 3,
        IpAddr::V4(_) => 0,
        IpAddr::V6(_) => 1,
    }
}

/// Link-local IPv6 addresses are only valid together with the name of a network interface, which is different on each
/// machine.
fn needs_zone(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

fn is_docker_bridge(ip: Ipv4Addr) -> bool {
    ip.octets()[..2] == DOCKER_BRIDGE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{NetIdentity, peer_id_of};

    fn addr(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    #[test]
    fn loopback_is_sent_only_without_other_addresses_and_docker_is_last() {
        let all = [
            addr("/ip4/127.0.0.1/tcp/4747"),
            addr("/ip4/172.17.0.1/tcp/4747"),
            addr("/ip6/2001:db8::1/tcp/4747"),
            addr("/ip4/192.0.2.7/tcp/4747"),
            addr("/ip4/192.0.2.7/tcp/4747"),
        ];
        let sent: Vec<String> = advertised_addrs(&all).iter().map(ToString::to_string).collect();
        assert_eq!(sent, ["/ip4/192.0.2.7/tcp/4747", "/ip6/2001:db8::1/tcp/4747", "/ip4/172.17.0.1/tcp/4747"]);
        assert_eq!(advertised_addrs(&all[..1]), all[..1]);
    }

    #[test]
    fn an_address_is_split_into_socket_and_peer() {
        let node = NetIdentity::generate().node_id();
        let place = addr("/ip4/192.0.2.7/tcp/4747");
        let with_peer = place.clone().with(Protocol::P2p(peer_id_of(node)));
        assert_eq!(split(&with_peer), Some((place.clone(), Some(peer_id_of(node)))));
        assert_eq!(split_for(&with_peer, node), Some(place.clone()));
        assert_eq!(split_for(&place, node), Some(place));
        assert_eq!(split_for(&with_peer, NetIdentity::generate().node_id()), None);
        let named = addr("/dns/lab-a/tcp/4747");
        assert_eq!(split_for(&named.clone().with(Protocol::P2p(peer_id_of(node))), node), Some(named));
        for other in ["/dns4/host/tcp/1", "/ip4/1.2.3.4/udp/1", "/ip4/1.2.3.4", "/ip4/1.2.3.4/tcp/1/ws", ""] {
            assert_eq!(split(&addr(other)), None, "{other}");
        }
    }
}

//! An address that the user gives to a node, because none of its network interfaces has it: `--advertise HOST:PORT`.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use libp2p::multiaddr::{Multiaddr, Protocol};

/// Maximum lengths of a DNS name and of each of its parts (RFC 1035, section 2.3.4).
const NAME_MAX: usize = 253;
const LABEL_MAX: usize = 63;

/// A DNS name or an IP address at which other nodes reach this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvertisedAddr {
    host: Protocol<'static>,
    /// `None` for the port on which the node listens.
    port: Option<NonZeroU16>,
}

/// The text is not of the form `HOST` or `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address that other nodes can dial; write HOST or HOST:PORT, such as lab-a.example.org:4680")]
pub struct BadAdvertisedAddr(String);

impl AdvertisedAddr {
    pub(super) fn to_multiaddr(&self, listening_port: u16) -> Multiaddr {
        let port = self.port.map_or(listening_port, NonZeroU16::get);
        Multiaddr::from(self.host.clone()).with(Protocol::Tcp(port))
    }
}

impl FromStr for AdvertisedAddr {
    type Err = BadAdvertisedAddr;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let with_port = || {
            let (name, port) = text.rsplit_once(':').filter(|(name, _)| !name.contains(':') || name.ends_with(']'))?;
            Some(Self { host: host(name)?, port: Some(port.parse().ok()?) })
        };
        let without_port = host(text).map(|host| Self { host, port: None });
        without_port.or_else(with_port).ok_or_else(|| BadAdvertisedAddr(text.to_owned()))
    }
}

impl fmt::Display for AdvertisedAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Protocol::Ip4(ip) => write!(f, "{ip}")?,
            Protocol::Ip6(ip) => write!(f, "[{ip}]")?,
            Protocol::Dns(name) => write!(f, "{name}")?,
            other => write!(f, "{other}")?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

fn host(text: &str) -> Option<Protocol<'static>> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return (!ip.is_unspecified() && !ip.is_multicast()).then(|| ip.into());
    }
    let is_label = |label: &str| {
        let is_plain = label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        is_plain && (1..=LABEL_MAX).contains(&label.len())
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    // Digits and dots alone are a port or a mistyped IP address.
    let has_letter = name.contains(|c: char| c.is_ascii_alphabetic());
    (has_letter && name.len() <= NAME_MAX && name.split('.').all(is_label))
        .then(|| Protocol::Dns(text.to_ascii_lowercase().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_are_read_with_and_without_a_port() {
        for (text, expected) in [
            ("Lab-A.example.org:14680", "/dns/lab-a.example.org/tcp/14680"),
            ("lab-a", "/dns/lab-a/tcp/4680"),
            ("192.0.2.7", "/ip4/192.0.2.7/tcp/4680"),
            ("192.0.2.7:1", "/ip4/192.0.2.7/tcp/1"),
            ("2001:db8::7", "/ip6/2001:db8::7/tcp/4680"),
            ("[2001:db8::7]:1", "/ip6/2001:db8::7/tcp/1"),
        ] {
            let addr: AdvertisedAddr = text.parse().unwrap();
            assert_eq!(addr.to_multiaddr(4680).to_string(), expected);
            assert_eq!(addr.to_string().parse(), Ok(addr));
        }
    }

    #[test]
    fn addresses_that_nobody_can_dial_are_refused() {
        let long = "a.".repeat(130);
        let bad =
            ["", "4680", ":4680", "a:", "a:0", "a:65536", "0.0.0.0:1", "[::]", "192.0.2.777", "a..b", "a b", "a/b"];
        for text in bad.into_iter().chain(["http://a:1", &long]) {
            assert_eq!(text.parse::<AdvertisedAddr>(), Err(BadAdvertisedAddr(text.to_owned())));
        }
    }
}

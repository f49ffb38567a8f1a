//! The first frame of every control stream. It contains the sender's cluster, version and addresses.

use proto::ClusterId;
use proto::model::codec::{self, DecodeError, Enveloped};
use serde::{Deserialize, Serialize};

/// Maximum numbers of addresses per kind, and of protocols, in a hello. They limit what a peer can send.
pub(super) const ADDRS_MAX: usize = 16;
const PROTOCOLS_MAX: usize = 64;
/// How the versions of the releases begin that are refused.
const OUTDATED: [&str; 5] = ["0.1.", "0.2.", "0.3.", "0.4.", "0.5."];
/// The position of the major version in an encoded hello.
const MAJOR_AT: usize = 5;
/// Why a node of an outdated release is refused, and what its operator has to do.
pub const UPGRADE_STEPS: &str = "nodes before 0.6.0 cannot work with this release; on that machine, run fnode shutdown, \
    install this release, and start the node as before; it keeps its data";

/// Information that a node sends about itself at the start of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The cluster of the node.
    pub cluster: ClusterId,
    /// The program version.
    pub version: String,
    /// Supported protocols, such as `/fnode/log/1`.
    pub protocols: Vec<String>,
    /// A random number that is drawn when the network starts. If it changes, the node was restarted.
    pub session: u64,
    /// Addresses for connections of both planes, as multiaddr text without `/p2p`.
    pub listen_addrs: Vec<String>,
    /// Unused, but part of the layout.
    pub bulk_addrs: Vec<String>,
}

/// Reasons why an invalid hello ends the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HelloError {
    #[error("the peer uses a newer version of the protocol; upgrade this node")]
    Newer,
    #[error("it runs fnode {0}: {UPGRADE_STEPS}")]
    Outdated(String),
    #[error("the peer's hello is malformed: {0}")]
    Malformed(DecodeError),
    #[error("the peer's hello has too many entries")]
    TooMany,
    #[error("the peer belongs to cluster {theirs}, this node to {ours}")]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
}

impl Enveloped for Hello {
    const KIND: u16 = 3;
    const MAX: usize = 16 << 10;
}

impl Hello {
    /// Decodes the first frame of a peer. `ours` is the cluster of this node.
    pub(super) fn read(bytes: &[u8], ours: ClusterId) -> Result<Self, HelloError> {
        let hello: Self = codec::decode(bytes).map_err(|error| match error {
            DecodeError::Kind { .. } | DecodeError::Major(_) => HelloError::Newer,
            error => HelloError::Malformed(error),
        })?;
        let fits = hello.listen_addrs.len() <= ADDRS_MAX
            && hello.bulk_addrs.len() <= ADDRS_MAX
            && hello.protocols.len() <= PROTOCOLS_MAX;
        if !fits {
            return Err(HelloError::TooMany);
        }
        if hello.cluster != ours {
            return Err(HelloError::OtherCluster { ours, theirs: hello.cluster });
        }
        if OUTDATED.iter().any(|start| hello.version.starts_with(start)) {
            return Err(HelloError::Outdated(hello.version));
        }
        Ok(hello)
    }

    /// Turns an encoded hello into one for which every release reports [`HelloError::Newer`] to its user.
    pub(super) fn make_refusal(bytes: &mut [u8]) {
        if let Some(major) = bytes.get_mut(MAJOR_AT) {
            *major = u8::MAX;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use fixtures::attack::attack;
    use fixtures::golden::{Sample, check};

    const OURS: ClusterId = ClusterId([1; 16]);

    pub(crate) fn sample(session: u64) -> Hello {
        Hello {
            cluster: OURS,
            version: "0.6.0".to_owned(),
            protocols: vec!["/fnode/log/1".to_owned()],
            session,
            listen_addrs: vec!["/ip4/192.0.2.7/tcp/4747".to_owned()],
            bulk_addrs: Vec::new(),
        }
    }

    #[test]
    fn golden_hello() {
        let first = Hello { version: "0.1.0".to_owned(), ..sample(7) };
        let bytes = codec::encode(&first);
        assert_eq!(codec::decode(&bytes), Ok(first.clone()));
        check("net.Hello", &[Sample::new("the first frame of a control stream", &first, bytes)]);
    }

    #[test]
    fn only_the_releases_before_0_6_0_are_outdated() {
        for (version, is_outdated) in [("0.1.0", true), ("0.5.0", true), ("0.6.0", false), ("0.20.0", false)] {
            let hello = Hello { version: version.to_owned(), ..sample(7) };
            let read = Hello::read(&codec::encode(&hello), OURS);
            assert_eq!(read, if is_outdated { Err(HelloError::Outdated(hello.version)) } else { Ok(hello) });
        }
    }

    #[test]
    fn hostile_bytes_in_place_of_a_hello_are_harmless() {
        attack("Hello", &codec::encode(&sample(7)), |bytes| Hello::read(bytes, OURS).is_ok());
    }

    #[test]
    fn an_invalid_hello_is_rejected_with_the_reason() {
        let mut bytes = codec::encode(&sample(7));
        assert!(matches!(Hello::read(&bytes, ClusterId([9; 16])), Err(HelloError::OtherCluster { .. })));
        assert!(matches!(Hello::read(&bytes[..20], OURS), Err(HelloError::Malformed(_))));
        Hello::make_refusal(&mut bytes);
        assert_eq!(Hello::read(&bytes, OURS), Err(HelloError::Newer));
        let many = Hello { bulk_addrs: vec![String::new(); 17], ..sample(7) };
        assert_eq!(Hello::read(&codec::encode(&many), OURS), Err(HelloError::TooMany));
    }
}

//! The identity of a node: its Ed25519 key on disk, and the conversion between node ids and peer ids.
//!
//! The daemon loads it once at startup. The network uses it, and so does the code that signs log entries. The secret
//! key never leaves this process, and only the owner can read its file.

use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use libp2p::PeerId;
use libp2p::identity::{Keypair, ed25519};
use proto::NodeId;

/// The first word of the key file. Another layout needs another number.
const MARKER: &str = "fnode-identity-1";
/// The first bytes of an Ed25519 peer id. The key follows them. They are an identity multihash (0x00) of 36 bytes
/// (0x24). Its content is a protobuf message with the key type (field 0x08, Ed25519 is 0x01) and the key (field 0x12,
/// 0x20 bytes).
const PEER_ID_HEAD: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// An Ed25519 key pair. Its `Debug` output contains only the public key.
#[derive(Clone)]
pub struct NetIdentity {
    keys: ed25519::Keypair,
}

/// Reasons why the identity cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file or its directory is not accessible.
    #[error("cannot use the key file {}: {source}", path.display())]
    Io {
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file exists but has invalid content.
    #[error("{} is not a key file of this version; restore it from a backup, or move it away and join again as a new node", .0.display())]
    Malformed(PathBuf),
}

/// Loads the identity from `path`. If the file does not exist, creates a new identity, which is durable when this
/// function returns. If other users can read the file, restricts its permissions to the owner.
///
/// # Errors
/// [`IdentityError`]. An incomplete file is never left behind.
pub fn load_or_create_identity(path: &Path) -> Result<NetIdentity, IdentityError> {
    let io = |source| IdentityError::Io { path: path.to_owned(), source };
    match fs::read_to_string(path) {
        Ok(text) => {
            narrow(path).map_err(io)?;
            parse(&text).ok_or_else(|| IdentityError::Malformed(path.to_owned()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let identity = NetIdentity::generate();
            store(path, &identity).map_err(io)?;
            Ok(identity)
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(IdentityError::Malformed(path.to_owned())),
        Err(error) => Err(io(error)),
    }
}

/// Converts a node id to a peer id.
#[must_use]
pub fn peer_id_of(node: NodeId) -> PeerId {
    let mut bytes = [0; 38];
    bytes[..6].copy_from_slice(&PEER_ID_HEAD);
    bytes[6..].copy_from_slice(&node.0);
    PeerId::from_bytes(&bytes).expect("an identity multihash of 36 bytes is a peer id")
}

/// Converts a peer id to a node id. Returns `None` if the key is not an Ed25519 key, which every node has.
#[must_use]
pub fn node_id_of(peer: &PeerId) -> Option<NodeId> {
    let bytes = peer.to_bytes();
    let key = bytes.strip_prefix(&PEER_ID_HEAD)?;
    key.try_into().ok().map(NodeId)
}

impl NetIdentity {
    /// Creates a new identity without storing it.
    #[must_use]
    pub fn generate() -> Self {
        Self { keys: ed25519::Keypair::generate() }
    }

    /// The public key, which is the id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        NodeId(self.keys.public().to_bytes())
    }

    /// The secret key, for signing log entries.
    #[must_use]
    pub fn secret_key(&self) -> [u8; 32] {
        self.keys.secret().as_ref().try_into().expect("an Ed25519 secret key has 32 bytes")
    }

    /// The key pair in the type of libp2p.
    pub(super) fn libp2p(&self) -> Keypair {
        self.keys.clone().into()
    }
}

impl fmt::Debug for NetIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.node_id().short())
    }
}

fn parse(text: &str) -> Option<NetIdentity> {
    let digits = text.strip_prefix(MARKER)?.trim();
    // The secret key is written like a node id, as 64 hexadecimal digits.
    let NodeId(secret) = digits.parse().ok()?;
    let secret = ed25519::SecretKey::try_from_bytes(secret).ok()?;
    Some(NetIdentity { keys: ed25519::Keypair::from(secret) })
}

/// Writes a temporary file, syncs it, and then links it to its name. After a crash, the file is either complete or
/// missing. If two processes start at the same time, the second one fails and does not replace the first one's key.
fn store(path: &Path, identity: &NetIdentity) -> io::Result<()> {
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    // The file is created with mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    writeln!(file, "{MARKER} {}", NodeId(identity.secret_key()))?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    File::open(directory)?.sync_all()
}

fn narrow(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.permissions().mode() & 0o077 != 0 {
        tracing::warn!(path = %path.display(), "other users could read the key file; its permissions were corrected");
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};

    #[test]
    fn an_identity_is_created_once_and_then_loaded() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        let made = load_or_create_identity(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let found = load_or_create_identity(&path).unwrap();
        assert_eq!(made.node_id(), found.node_id());
        assert_eq!(made.secret_key(), found.secret_key());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "no temporary file is left");
    }

    #[test]
    fn an_invalid_key_file_is_rejected_and_not_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        for text in ["", "fnode-identity-1 12", "fnode-identity-2 00", "\u{fffd}"] {
            fs::write(&path, text).unwrap();
            assert!(matches!(load_or_create_identity(&path), Err(IdentityError::Malformed(_))), "{text}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        let missing = directory.path().join("no/identity");
        let error = load_or_create_identity(&missing).unwrap_err();
        assert!(error.to_string().contains("no/identity"), "{error}");
    }

    #[test]
    fn node_ids_and_peer_ids_can_be_converted() {
        let identity = NetIdentity::generate();
        let peer = identity.libp2p().public().to_peer_id();
        assert_eq!(peer_id_of(identity.node_id()), peer);
        assert_eq!(node_id_of(&peer), Some(identity.node_id()));
        assert!(!format!("{identity:?}").contains(&NodeId(identity.secret_key()).short()));
    }

    #[test]
    fn a_peer_id_with_another_kind_of_key_has_no_node_id() {
        let hashed = PeerId::from_bytes(&[&[0x12, 0x20][..], &[7; 32]].concat()).unwrap();
        assert_eq!(node_id_of(&hashed), None);
    }

    #[test]
    fn golden_identity() {
        let identity = parse(&format!("{MARKER} {}", "5a".repeat(32))).expect("a key");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        store(&path, &identity).unwrap();
        let text = fs::read_to_string(path).unwrap();
        let peer = peer_id_of(identity.node_id()).to_string();
        let samples = [Sample::text("the key's file", &identity, &text), Sample::text("peer id", &identity, &peer)];
        check("net.Identity", &samples);
        attack_lenient("the key's file", text.as_bytes(), 500, |bytes| {
            String::from_utf8(bytes.to_vec()).is_ok_and(|text| parse(&text).is_some())
        });
    }
}

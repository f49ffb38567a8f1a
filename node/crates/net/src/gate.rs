//! The gate decides which peers pass the handshake. See `docs/design/network.md`.
//!
//! Each handshake uses the cluster's secret: as the prologue of noise, or for the proof in `tls.rs`. Without the secret, a
//! peer fails the handshake and never gets a connection.
//!
//! The gate also supports the rotation of the secret. Each known secret has its own protocol
//! name, and both sides agree on one that they share. A peer that knows only an earlier secret is rejected, unless it
//! is a known member. A removed member is informed immediately after the handshake, and gets no connection either. Both
//! swarms use the gate, for incoming and outgoing connections. It stores no connections and starts none.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};

use libp2p::core::Endpoint;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use libp2p::futures::future::Either;
use libp2p::futures::{AsyncRead, AsyncWrite};
use libp2p::identity::Keypair;
use libp2p::{PeerId, noise};
use proto::NodeId;
use proto::cluster::ticket::Secret;

use super::identity::{NetIdentity, node_id_of};
use super::tls::{self, NodeTls, TlsOutput};

/// Every node offers this name last. The handshake always fails if both sides agree on it. It only distinguishes a node
/// of another cluster from other software, which is useful for a user who wants to join.
const NO_COMMON_SECRET: &str = "/fnode/noise/none";

/// Used in place of a multiplexer name. It means that the responding member has removed the dialling node from the
/// cluster.
pub(super) const REMOVED: &str = "/fnode/removed/1";

/// Used in place of a multiplexer name. It means that the dialling node joined with an earlier secret after the secret
/// was changed.
pub(super) const TICKET_NEEDED: &str = "/fnode/ticket-needed/1";

/// The beginnings of the protocol names.
const NOISE: &str = "/fnode/noise/";
const TLS: &str = "/fnode/tls/";

type Secured<T> = (PeerId, Either<noise::Output<T>, TlsOutput<T>>);

/// Rules about the peers that may connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateRules {
    /// The current secret. It admits every node that knows it.
    pub current: Secret,
    /// Earlier secrets, newest first. They admit only the nodes in `admitted_by_earlier_secret`.
    pub earlier: Vec<Secret>,
    /// Members that may not know the current secret yet.
    pub admitted_by_earlier_secret: BTreeSet<NodeId>,
    /// Removed members. They are rejected even if they know the secret.
    pub shut_out: BTreeSet<NodeId>,
}

/// Reasons why a handshake did not result in a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum GateError {
    #[error("no secret in common")]
    NoCommonSecret,
    #[error("the secrets have the same name but differ")]
    WrongSecret,
    #[error("{0} was removed from the cluster")]
    ShutOut(PeerId),
    #[error("{0} knows only an earlier secret of the cluster and is not a member")]
    EarlierSecret(PeerId),
    #[error("handshake failed")]
    Handshake(#[source] noise::Error),
    #[error("TLS handshake failed")]
    Tls(#[source] std::io::Error),
}

/// The security upgrade of both swarms. Clones share their rules.
#[derive(Clone)]
pub(super) struct Gate {
    noise: noise::Config,
    tls: Option<NodeTls>,
    rules: Arc<RwLock<GateRules>>,
}

/// A protocol name that the gate offers, and the secret behind it.
#[derive(Clone)]
pub(super) struct OfferedSecret {
    name: String,
    kind: SecretKind,
}

#[derive(Clone)]
enum SecretKind {
    Current { prologue: [u8; 32] },
    Earlier { prologue: [u8; 32] },
    NoneShared,
}

impl GateRules {
    /// Rules with one secret and no removed members.
    #[must_use]
    pub fn new(current: Secret) -> Self {
        Self { current, earlier: Vec::new(), admitted_by_earlier_secret: BTreeSet::new(), shut_out: BTreeSet::new() }
    }

    fn offered_secrets(&self) -> Vec<OfferedSecret> {
        let current = protocol_name(&self.current);
        let mut offered_secrets = Vec::with_capacity(self.earlier.len() + 2);
        offered_secrets.push(OfferedSecret {
            name: current.clone(),
            kind: SecretKind::Current { prologue: prologue(&self.current) },
        });
        for secret in &self.earlier {
            let name = protocol_name(secret);
            if name != current {
                offered_secrets.push(OfferedSecret { name, kind: SecretKind::Earlier { prologue: prologue(secret) } });
            }
        }
        offered_secrets.push(OfferedSecret { name: NO_COMMON_SECRET.to_owned(), kind: SecretKind::NoneShared });
        offered_secrets
    }

    fn check(&self, peer: PeerId, kind: &SecretKind) -> Result<(), GateError> {
        // All nodes have Ed25519 keys. A peer with another kind of key cannot be a member.
        let node = node_id_of(&peer).ok_or(GateError::ShutOut(peer))?;
        if self.shut_out.contains(&node) {
            return Err(GateError::ShutOut(peer));
        }
        match kind {
            SecretKind::Earlier { .. } if !self.admitted_by_earlier_secret.contains(&node) => {
                Err(GateError::EarlierSecret(peer))
            }
            _ => Ok(()),
        }
    }
}

impl Gate {
    pub(super) fn new(keys: &Keypair, rules: GateRules) -> Result<Self, noise::Error> {
        Ok(Self { noise: noise::Config::new(keys)?, tls: None, rules: Arc::new(RwLock::new(rules)) })
    }

    /// A gate with the same rules that prefers TLS.
    pub(super) fn for_bulk(&self, identity: &NetIdentity) -> Self {
        Self { tls: tls::is_fast().then(|| NodeTls::new(identity)), ..self.clone() }
    }

    /// Replaces the rules. Existing connections are not affected.
    pub(super) fn set_rules(&self, rules: GateRules) {
        *self.rules.write().unwrap_or_else(PoisonError::into_inner) = rules;
    }

    /// Rejects this node from now on.
    pub(super) fn shut_out(&self, node: NodeId) {
        let mut rules = self.rules.write().unwrap_or_else(PoisonError::into_inner);
        rules.shut_out.insert(node);
        rules.admitted_by_earlier_secret.remove(&node);
    }

    pub(super) fn is_removed_member(&self, node: NodeId) -> bool {
        self.rules.read().unwrap_or_else(PoisonError::into_inner).shut_out.contains(&node)
    }

    fn check(&self, peer: PeerId, kind: &SecretKind) -> Result<(), GateError> {
        self.rules.read().unwrap_or_else(PoisonError::into_inner).check(peer, kind)
    }

    /// Proves the secret and the identities. The caller checks whether the peer is welcome.
    async fn secure<T>(&self, socket: T, offer: &OfferedSecret, side: Endpoint) -> Result<Secured<T>, GateError>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (SecretKind::Current { prologue } | SecretKind::Earlier { prologue }) = &offer.kind else {
            return Err(GateError::NoCommonSecret);
        };
        if let Some(tls) = self.tls.as_ref().filter(|_| offer.name.starts_with(TLS)) {
            return match tls.secure(socket, side, prologue).await {
                Ok((peer, io)) => Ok((peer, Either::Right(io))),
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Err(GateError::WrongSecret),
                Err(error) => Err(GateError::Tls(error)),
            };
        }
        let noise = self.noise.clone().with_prologue(prologue.to_vec());
        let handshake =
            if side.is_dialer() { noise.upgrade_outbound(socket, "") } else { noise.upgrade_inbound(socket, "") };
        handshake.await.map(|(peer, io)| (peer, Either::Left(io))).map_err(explain)
    }
}

/// Returns `/fnode/noise/<number>-<print>`. The fingerprint is 32 bits of a hash of the 256-bit key, and reveals
/// nothing about it. Two nodes can then see before the handshake that their secrets with the same number differ, and
/// use an earlier one. This happens after a rotation on both sides of a network partition.
fn protocol_name(secret: &Secret) -> String {
    let print = blake3::derive_key("fnode 2026 cluster secret name v1", &secret.key);
    format!("{NOISE}{}-{}", secret.number, blake3::Hash::from_bytes(print).to_hex().split_at(8).0)
}

/// The data that both sides mix into the handshake.
fn prologue(secret: &Secret) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("fnode 2026 cluster gate v1");
    hasher.update(&secret.key);
    hasher.update(&secret.number.to_le_bytes());
    *hasher.finalize().as_bytes()
}

/// With different prologues, the first encrypted message has an invalid authentication tag.
fn explain(error: noise::Error) -> GateError {
    match &error {
        noise::Error::Io(io) if io.kind() == std::io::ErrorKind::InvalidData => GateError::WrongSecret,
        _ => GateError::Handshake(error),
    }
}

impl AsRef<str> for OfferedSecret {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

impl UpgradeInfo for Gate {
    type Info = OfferedSecret;
    type InfoIter = std::vec::IntoIter<OfferedSecret>;

    fn protocol_info(&self) -> Self::InfoIter {
        let mut offers = Vec::new();
        for offer in self.rules.read().unwrap_or_else(PoisonError::into_inner).offered_secrets() {
            if self.tls.is_some() && offer.name != NO_COMMON_SECRET {
                offers.push(OfferedSecret { name: offer.name.replace(NOISE, TLS), kind: offer.kind.clone() });
            }
            offers.push(offer);
        }
        offers.into_iter()
    }
}

impl<T> InboundConnectionUpgrade<T> for Gate
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    type Output = Secured<T>;
    type Error = GateError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Output, GateError>> + Send>>;

    fn upgrade_inbound(self, socket: T, offer: OfferedSecret) -> Self::Future {
        Box::pin(async move {
            let (peer, io) = self.secure(socket, &offer, Endpoint::Listener).await?;
            let Err(error) = self.check(peer, &offer.kind) else { return Ok((peer, io)) };
            // The peer now proposes a multiplexer, and then each reason. It learns the reason, and the connection ends here.
            let reason = if matches!(error, GateError::ShutOut(_)) { REMOVED } else { TICKET_NEEDED };
            let _ = multistream_select::listener_select_proto(io, [reason]).await;
            Err(error)
        })
    }
}

impl<T> OutboundConnectionUpgrade<T> for Gate
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    type Output = Secured<T>;
    type Error = GateError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Output, GateError>> + Send>>;

    fn upgrade_outbound(self, socket: T, offer: OfferedSecret) -> Self::Future {
        Box::pin(async move {
            let (peer, io) = self.secure(socket, &offer, Endpoint::Dialer).await?;
            self.check(peer, &offer.kind)?;
            Ok((peer, io))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use fixtures::golden::{Sample, check};

    fn secret(number: u32, byte: u8) -> Secret {
        Secret { number, key: [byte; 32] }
    }

    fn names(rules: &GateRules) -> Vec<String> {
        rules.offered_secrets().into_iter().map(|offer| offer.name).collect()
    }

    #[test]
    fn the_current_name_is_offered_first_and_names_are_stable() {
        let mut rules = GateRules::new(secret(2, 2));
        rules.earlier = vec![secret(1, 1)];
        assert_eq!(names(&rules), ["/fnode/noise/2-58f7507f", "/fnode/noise/1-69d3cc4a", "/fnode/noise/none"]);
        rules.earlier = vec![secret(2, 2)];
        assert_eq!(names(&rules).len(), 2);
    }

    #[test]
    fn secrets_with_the_same_number_have_different_names_and_prologues() {
        assert_ne!(protocol_name(&secret(1, 1)), protocol_name(&secret(1, 2)));
        assert_ne!(prologue(&secret(1, 1)), prologue(&secret(1, 2)));
        assert_ne!(prologue(&secret(1, 1)), prologue(&secret(2, 1)));
    }

    #[test]
    fn an_earlier_secret_admits_only_the_listed_nodes() {
        let [member, other] = [NetIdentity::generate(), NetIdentity::generate()];
        let peer = |identity: &NetIdentity| identity.libp2p().public().to_peer_id();
        let mut rules = GateRules::new(secret(2, 2));
        rules.admitted_by_earlier_secret.insert(member.node_id());
        let earlier = SecretKind::Earlier { prologue: [0; 32] };
        let current = SecretKind::Current { prologue: [0; 32] };
        assert!(rules.check(peer(&member), &earlier).is_ok());
        assert!(matches!(rules.check(peer(&other), &earlier), Err(GateError::EarlierSecret(_))));
        assert!(rules.check(peer(&other), &current).is_ok());
        rules.shut_out.insert(member.node_id());
        assert!(matches!(rules.check(peer(&member), &current), Err(GateError::ShutOut(_))));
        assert!(matches!(rules.check(peer(&member), &earlier), Err(GateError::ShutOut(_))));
    }

    #[tokio::test]
    async fn each_of_several_handshakes_of_a_peer_gets_its_own_verdict() {
        let rules = GateRules { earlier: vec![secret(1, 1)], ..GateRules::new(secret(2, 2)) };
        let [member, peer] = [(); 2].map(|()| Gate::new(&Keypair::generate_ed25519(), rules.clone()).unwrap());
        let handshake = async |which: usize| {
            let ((near, far), offer) = (tokio::io::duplex(4_096), rules.offered_secrets().remove(which));
            let dial = async {
                let (_, io) = peer.secure(far.compat(), &offer, Endpoint::Dialer).await.unwrap();
                let reason = multistream_select::dialer_select_proto(
                    io,
                    [REMOVED, TICKET_NEEDED],
                    multistream_select::Version::V1,
                );
                reason.await.ok().map(|(reason, _)| reason)
            };
            tokio::join!(async { member.clone().upgrade_inbound(near.compat(), offer.clone()).await.is_ok() }, dial)
        };
        let refused = (false, Some(TICKET_NEEDED));
        assert_eq!(tokio::join!(handshake(1), handshake(0), handshake(1)), (refused, (true, None), refused));
    }

    /// Negotiates as the transport does. Returns whether the connection has TLS, if the gate lets it pass. With `forged`,
    /// this side knows the names of the secrets, which are public, but not their keys.
    async fn pass(gate: Gate, socket: tokio::io::DuplexStream, side: Endpoint, forged: bool) -> Option<bool> {
        let kind = SecretKind::Current { prologue: [9; 32] };
        let offers =
            gate.protocol_info().map(|it| if forged { OfferedSecret { kind: kind.clone(), ..it } } else { it });
        let secured = if side.is_dialer() {
            let version = multistream_select::Version::V1;
            let (offer, io) = multistream_select::dialer_select_proto(socket.compat(), offers, version).await.ok()?;
            gate.upgrade_outbound(io, offer).await
        } else {
            let (offer, io) = multistream_select::listener_select_proto(socket.compat(), offers).await.ok()?;
            gate.upgrade_inbound(io, offer).await
        };
        secured.ok().map(|(_, io)| matches!(io, Either::Right(_)))
    }

    #[tokio::test]
    async fn both_ciphers_admit_the_same_peers_in_both_directions() {
        let [me, member, new, removed] = [(); 4].map(|()| NetIdentity::generate());
        let control = Gate::new(&me.libp2p(), GateRules::new(secret(1, 1))).unwrap();
        let bulk = control.for_bulk(&me);
        let (earlier, admitted_by_earlier_secret) = (vec![secret(2, 2)], [member.node_id(), removed.node_id()].into());
        control.set_rules(GateRules { earlier, admitted_by_earlier_secret, ..GateRules::new(secret(3, 3)) });
        control.shut_out(removed.node_id());
        for (case, peer, known, is_admitted) in [
            ("current", &new, secret(3, 3), true),
            ("late member", &member, secret(2, 2), true),
            ("old ticket", &new, secret(2, 2), false),
            ("given up", &member, secret(1, 1), false),
            ("other cluster", &member, secret(3, 4), false),
            ("forged", &member, secret(3, 3), false),
            ("removed", &removed, secret(3, 3), false),
            ("removed and late", &removed, secret(2, 2), false),
        ] {
            let released = Gate::new(&peer.libp2p(), GateRules::new(known)).unwrap();
            for (theirs, has_tls) in [(released.for_bulk(peer), tls::is_fast()), (released, false)] {
                for side in [Endpoint::Dialer, Endpoint::Listener] {
                    let (near, far) = tokio::io::duplex(4_096);
                    let visit = pass(theirs.clone(), far, !side, case == "forged");
                    let (found, _) = tokio::join!(pass(bulk.clone(), near, side, false), visit);
                    assert_eq!(found, is_admitted.then_some(has_tls), "{case}, {side:?}, TLS: {has_tls}");
                }
            }
        }
    }

    #[test]
    fn golden_gate() {
        let secret = secret(3, 0x5a);
        let name = Sample::text("name of the way, from the secret", &secret, &protocol_name(&secret));
        let sample = Sample::new("prologue of the handshake, from the secret", &secret, prologue(&secret).to_vec());
        check("net.Gate", &[name, sample]);
    }
}

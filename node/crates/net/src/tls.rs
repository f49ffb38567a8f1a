//! The faster handshake of the gate, for bulk data: TLS 1.3 with AES-GCM. Only `gate.rs` uses it.
//!
//! Both sides identify themselves with the keys of their nodes (RFC 7250). Then each proves that it knows the cluster's
//! secret, with a keyed hash of a value that only the two ends of this session have (RFC 8446, section 7.5).

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use libp2p::PeerId;
use libp2p::core::Endpoint;
use libp2p::futures::{AsyncRead, AsyncWrite};
use proto::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use super::identity::{NetIdentity, peer_id_of};

/// The bytes before a public and before a secret Ed25519 key in DER (RFC 8410).
const PUBLIC_HEAD: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const SECRET_HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const EXPORTER_LABEL: &[u8] = b"EXPORTER-fnode cluster gate v1";
/// All records of a frame of yamux fit, so they need one system call.
const WRITE_BUFFER: usize = 132 << 10;

type TlsSession<T> = TlsStream<BufWriter<Compat<T>>>;
pub(super) type TlsOutput<T> = Compat<Box<TlsSession<T>>>;

#[derive(Clone)]
pub(super) struct NodeTls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

/// Without instructions for AES, the ChaCha20 of noise is faster.
pub(super) fn is_fast() -> bool {
    cfg_select! {
        target_arch = "x86_64" => { std::arch::is_x86_feature_detected!("aes") }
        target_arch = "aarch64" => { std::arch::is_aarch64_feature_detected!("aes") }
        _ => { false }
    }
}

impl NodeTls {
    pub(super) fn new(identity: &NetIdentity) -> Self {
        Self::with_keys(identity.node_id(), &identity.secret_key()).expect("ring has Ed25519 and TLS 1.3")
    }

    fn with_keys(node: NodeId, secret: &[u8]) -> Result<Self, Error> {
        let cipher_suites = vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256];
        let provider = Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() });
        let verifier = Arc::new(AnyNodeKey(provider.signature_verification_algorithms));
        let signer = ring::sign::any_eddsa_type(&[SECRET_HEAD, secret].concat().into())?;
        let key = Arc::new(CertifiedKey::new(vec![[PUBLIC_HEAD, &node.0].concat().into()], signer));
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key.clone())));
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.send_tls13_tickets = 0;
        Ok(Self { connector: Arc::new(client).into(), acceptor: Arc::new(server).into() })
    }

    /// Fails with `PermissionDenied` if the peer does not know `secret`.
    pub(super) async fn secure<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: T,
        side: Endpoint,
        secret: &[u8; 32],
    ) -> io::Result<(PeerId, TlsOutput<T>)> {
        let (mut session, exported) = self.open(socket, side).await?;
        session.write_all(proof(secret, &exported, side).as_bytes()).await?;
        session.flush().await?;
        let mut theirs = [0; 32];
        session.read_exact(&mut theirs).await?;
        // A hash is compared in constant time.
        if proof(secret, &exported, !side) != theirs {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let keys = session.get_ref().1.peer_certificates();
        let node = keys.and_then(|keys| keys.first()?.strip_prefix(PUBLIC_HEAD)?.try_into().ok());
        Ok((peer_id_of(NodeId(node.ok_or(io::ErrorKind::InvalidData)?)), Box::new(session).compat()))
    }

    async fn open<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: T,
        side: Endpoint,
    ) -> io::Result<(TlsSession<T>, [u8; 32])> {
        let socket = BufWriter::with_capacity(WRITE_BUFFER, socket.compat());
        let (exported, session) = if side.is_dialer() {
            let session = self.connector.connect(Ipv4Addr::UNSPECIFIED.into(), socket).await?;
            (session.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, None), session.into())
        } else {
            let session = self.acceptor.accept(socket).await?;
            (session.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, None), session.into())
        };
        Ok((session, exported.map_err(io::Error::other)?))
    }
}

/// The two sides have different proofs, so neither can return the one that it has received.
fn proof(secret: &[u8; 32], exported: &[u8; 32], side: Endpoint) -> blake3::Hash {
    blake3::Hasher::new_keyed(secret).update(exported).update(&[u8::from(side.is_dialer())]).finalize()
}

/// Accepts every key whose owner has signed the handshake. The gate decides about that owner afterwards.
#[derive(Debug)]
struct AnyNodeKey(WebPkiSupportedAlgorithms);

/// The functions that the verifiers of both sides have.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signed, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyNodeKey {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for AnyNodeKey {
    verify_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 32] = [1; 32];

    #[tokio::test]
    async fn a_proof_counts_only_for_its_secret_its_session_its_side_and_the_owner_of_the_key() {
        type Prove = fn(&[u8; 32], Endpoint) -> blake3::Hash;
        let [member, peer, other] = [(); 3].map(|()| NetIdentity::generate());
        let right: Prove = |exported, side| proof(&SECRET, exported, side);
        let cases: [(&NetIdentity, Prove, bool); 5] = [
            (&peer, right, true),
            (&other, right, false),
            (&peer, |exported, side| proof(&[2; 32], exported, side), false),
            (&peer, |_, side| proof(&SECRET, &[0; 32], side), false),
            (&peer, |exported, side| proof(&SECRET, exported, !side), false),
        ];
        for (number, (signer, prove, is_admitted)) in cases.into_iter().enumerate() {
            for side in [Endpoint::Dialer, Endpoint::Listener] {
                let (near, far) = tokio::io::duplex(4_096);
                let (ours, theirs) = (NodeTls::new(&member), NodeTls::with_keys(peer.node_id(), &signer.secret_key()));
                let visit = async {
                    let (mut session, exported) = theirs.unwrap().open(far.compat(), side).await?;
                    session.write_all(prove(&exported, side).as_bytes()).await?;
                    session.flush().await.map(|()| session)
                };
                let (found, _) = tokio::join!(ours.secure(near.compat(), !side, &SECRET), visit);
                let expected = is_admitted.then(|| peer_id_of(peer.node_id()));
                assert_eq!(found.ok().map(|(found, _)| found), expected, "case {number} as {side:?}");
            }
        }
    }
}

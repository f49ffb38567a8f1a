//! The handler of one bulk connection. It opens the requested streams, and accepts or rejects those that the peer
//! opens.
//!
//! It runs in libp2p's connection task. If the application has no capacity for a stream, the handler responds with
//! `busy`, so the peer knows that it should try again later.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt;
use std::future::{Ready, ready};
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};
use libp2p::futures::future::BoxFuture;
use libp2p::futures::stream::FuturesUnordered;
use libp2p::futures::{AsyncWriteExt as _, FutureExt as _, StreamExt as _};
use libp2p::swarm::handler::{ConnectionEvent, FullyNegotiatedInbound, FullyNegotiatedOutbound};
use libp2p::swarm::{ConnectionHandler, ConnectionHandlerEvent, Stream, StreamUpgradeError, SubstreamProtocol};
use proto::NodeId;
use tokio::sync::mpsc;

use super::bulk::{BulkError, BulkProtocol, InboundBulk, OpenReply, bulk_stream};

/// Response to a new stream: it is accepted.
pub(super) const ACCEPTED: u8 = 1;
/// Response to a new stream: try again later.
pub(super) const BUSY: u8 = 2;
/// Maximum number of responses that are being written. Further streams are dropped. The peer sees them as lost and
/// tries again.
const RESPONSES_MAX: usize = 512;
/// libp2p's relay keeps a new connection alive for 10 s, but sets no timer. Without a wake-up after that time, an idle
/// connection would never be closed.
const RELAY_KEEP_ALIVE: Duration = Duration::from_secs(11);

/// The handler of one bulk connection.
pub(super) struct BulkHandler {
    peer: NodeId,
    inbound: mpsc::Sender<InboundBulk>,
    wanted: VecDeque<OpenStream>,
    answers: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// A request for a stream, with the channel for the result.
pub(super) struct OpenStream {
    pub(super) protocol: BulkProtocol,
    pub(super) reply: OpenReply,
}

/// The bulk protocols that are offered for one stream.
pub(super) struct ProtocolOffer(Vec<BulkProtocol>);

impl BulkProtocol {
    const ALL: [Self; 8] =
        [Self::Blobs, Self::Tail, Self::Tunnel, Self::Ask, Self::Copies, Self::Session, Self::Chain, Self::Seeds];

    /// The protocol name and version on the wire.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Blobs => "/fnode/blobs/1",
            Self::Tail => "/fnode/tail/1",
            Self::Tunnel => "/fnode/tunnel/1",
            Self::Ask => "/fnode/ask/1",
            Self::Copies => "/fnode/copies/1",
            Self::Session => "/fnode/session/1",
            Self::Chain => "/fnode/chain/1",
            Self::Seeds => "/fnode/seeds/1",
        }
    }
}

impl OpenStream {
    pub(super) fn fail(self, error: BulkError) {
        // The caller may no longer wait for the result.
        let _ = self.reply.send(Err(error));
    }
}

impl BulkHandler {
    pub(super) fn new(peer: NodeId, inbound: mpsc::Sender<InboundBulk>) -> Self {
        let answers = FuturesUnordered::from_iter([tokio::time::sleep(RELAY_KEEP_ALIVE).boxed()]);
        Self { peer, inbound, wanted: VecDeque::new(), answers }
    }

    fn on_inbound(&mut self, mut stream: Stream, protocol: BulkProtocol) {
        if self.answers.len() >= RESPONSES_MAX {
            tracing::warn!(peer = %self.peer.short(), "too many new bulk streams; dropping one");
            return;
        }
        let from = self.peer;
        let permit = self.inbound.clone().try_reserve_owned();
        let response = async move {
            let byte = if permit.is_ok() { ACCEPTED } else { BUSY };
            let written = async { stream.write_all(&[byte]).await.and(stream.flush().await) }.await;
            match (permit, written) {
                (Ok(permit), Ok(())) => {
                    permit.send(InboundBulk { from, protocol, stream: bulk_stream(stream) });
                }
                (Err(_), _) => {
                    tracing::debug!(peer = %from.short(), ?protocol, "rejected a bulk stream because the node is busy");
                    // An error does not matter: the response was sent, or the peer has disconnected.
                    let _ = stream.close().await;
                }
                (Ok(_), Err(error)) => tracing::debug!(peer = %from.short(), %error, "a bulk stream failed"),
            }
        };
        self.answers.push(response.boxed());
    }
}

impl ConnectionHandler for BulkHandler {
    type FromBehaviour = OpenStream;
    type ToBehaviour = Infallible;
    type InboundProtocol = ProtocolOffer;
    type OutboundProtocol = ProtocolOffer;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = OpenReply;

    fn listen_protocol(&self) -> SubstreamProtocol<ProtocolOffer> {
        SubstreamProtocol::new(ProtocolOffer(BulkProtocol::ALL.to_vec()), ())
    }

    /// Open streams keep their connection alive. Without any, the swarm closes it after its idle timeout.
    fn connection_keep_alive(&self) -> bool {
        !self.wanted.is_empty()
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionHandlerEvent<ProtocolOffer, OpenReply, Infallible>> {
        if let Some(open) = self.wanted.pop_front() {
            let protocol = SubstreamProtocol::new(ProtocolOffer(vec![open.protocol]), open.reply);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        while let Poll::Ready(Some(())) = self.answers.poll_next_unpin(cx) {}
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, open: OpenStream) {
        self.wanted.push_back(open);
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, ProtocolOffer, ProtocolOffer, (), OpenReply>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (stream, protocol), ..
            }) => self.on_inbound(stream, protocol),
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol: (stream, _), info }) => {
                // The caller may no longer wait. Dropping the stream resets it.
                let _ = info.send(Ok(stream));
            }
            ConnectionEvent::DialUpgradeError(failed) => {
                let error = match failed.error {
                    StreamUpgradeError::NegotiationFailed => BulkError::UnsupportedProtocol,
                    StreamUpgradeError::Timeout | StreamUpgradeError::Io(_) => BulkError::Lost,
                    StreamUpgradeError::Apply(never) => match never {},
                };
                let _ = failed.info.send(Err(error));
            }
            _ => {}
        }
    }
}

impl UpgradeInfo for ProtocolOffer {
    type Info = BulkProtocol;
    type InfoIter = std::vec::IntoIter<BulkProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.clone().into_iter()
    }
}

impl AsRef<str> for BulkProtocol {
    fn as_ref(&self) -> &str {
        self.name()
    }
}

impl InboundUpgrade<Stream> for ProtocolOffer {
    type Output = (Stream, BulkProtocol);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: BulkProtocol) -> Self::Future {
        ready(Ok((stream, protocol)))
    }
}

impl OutboundUpgrade<Stream> for ProtocolOffer {
    type Output = (Stream, BulkProtocol);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, protocol: BulkProtocol) -> Self::Future {
        ready(Ok((stream, protocol)))
    }
}

impl fmt::Debug for OpenStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OpenStream({:?})", self.protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::golden::{Sample, check};

    #[test]
    fn golden_bulk() {
        let mut samples: Vec<Sample> = BulkProtocol::ALL
            .into_iter()
            .map(|protocol| Sample::text(&format!("name of {protocol:?}"), &protocol, protocol.name()))
            .collect();
        samples.push(Sample::new("the answer to a new stream: use it", &"", vec![ACCEPTED]));
        samples.push(Sample::new("the answer to a new stream: come back later", &"", vec![BUSY]));
        check("net.Bulk", &samples);
    }
}

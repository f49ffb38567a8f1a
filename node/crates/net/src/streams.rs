//! The streams of one connection, with yamux. `transport.rs` uses this in place of libp2p's own adapter, which has no
//! settings for the size of frames and windows. The protocol is the same.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::futures::{AsyncRead, AsyncWrite};
use yamux::{Config, Connection, ConnectionError, DEFAULT_CREDIT, Mode, Stream};

/// The protocol name on the wire.
pub(super) const YAMUX: &str = "/yamux/1.0.0";
/// Maximum number of streams per connection. yamux resets further ones. The bulk plane opens at most this many streams
/// to one peer.
const STREAMS_MAX: usize = 1_024;
/// Maximum number of incoming streams that the swarm has not taken yet. Further ones are reset.
const WAITING_MAX: usize = 256;
/// Maximum size of a frame in bytes. Each frame wakes a thread on both nodes, which is expensive with the default of
/// 16 KiB. Two frames fit into the first window of a stream.
const FRAME_BYTES: usize = DEFAULT_CREDIT as usize / 2;
/// Number of bytes by which the windows of all streams together may grow. It limits the memory for data that waits for
/// a slow disk, and is enough for 10 Gbit/s with a round trip of 10 ms.
const WINDOW_GROWTH_MAX: usize = 32 << 20;

/// A connection that carries streams.
pub(super) struct YamuxStreams<C> {
    connection: Connection<C>,
    waiting: VecDeque<Stream>,
    /// The task that waits for an incoming stream.
    acceptor: Option<Waker>,
}

impl<C: AsyncRead + AsyncWrite + Unpin> YamuxStreams<C> {
    pub(super) fn new(socket: C, mode: Mode) -> Self {
        let mut config = Config::default();
        config.set_max_num_streams(STREAMS_MAX).set_split_send_size(FRAME_BYTES);
        config.set_max_connection_receive_window(Some(STREAMS_MAX * DEFAULT_CREDIT as usize + WINDOW_GROWTH_MAX));
        Self { connection: Connection::new(socket, config, mode), waiting: VecDeque::new(), acceptor: None }
    }

    /// Moves the data of all streams, until the peer opens a new one.
    fn poll_connection(&mut self, cx: &mut Context<'_>) -> Poll<Result<Stream, ConnectionError>> {
        self.connection.poll_next_inbound(cx).map(|next| next.unwrap_or(Err(ConnectionError::Closed)))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> StreamMuxer for YamuxStreams<C> {
    type Substream = Stream;
    type Error = ConnectionError;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Stream, ConnectionError>> {
        if let Some(stream) = self.waiting.pop_front() {
            return Poll::Ready(Ok(stream));
        }
        self.acceptor = Some(cx.waker().clone());
        self.poll_connection(cx)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Stream, ConnectionError>> {
        self.connection.poll_new_outbound(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        self.connection.poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, ConnectionError>> {
        let stream = ready!(self.poll_connection(cx))?;
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(stream);
        }
        self.acceptor.take().into_iter().for_each(Waker::wake);
        // The connection may have more to do, but the swarm gets its turn first.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

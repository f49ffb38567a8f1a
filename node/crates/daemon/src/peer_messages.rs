//! The format of messages on a stream between two nodes. Requests for logs (`jobs/logs.rs`) and all other requests
//! (`peer_requests.rs`) use it.

use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// Maximum size of a message in bytes. The largest ones contain a part of a log.
const MESSAGE_MAX: usize = crate::jobs::logs::CHUNK_MAX + 64;

/// Writes one message and flushes the stream.
pub(crate) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> std::io::Result<()> {
    stream.write_all(&frames::encode_message(message, MESSAGE_MAX)?).await?;
    stream.flush().await
}

/// Reads one message. Fails if it is too large, invalid or followed by extra bytes.
pub(crate) async fn read_message<T: serde::de::DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<T> {
    frames::read_message(stream, MESSAGE_MAX).await?.ok_or_else(|| std::io::ErrorKind::UnexpectedEof.into())
}

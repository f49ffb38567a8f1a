//! The format of messages on a stream between two nodes. Requests for logs (`jobs/logs.rs`) and all other requests
//! (`peer_requests.rs`) use it.

use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Maximum size of a message in bytes. The largest ones contain a part of a log.
const MESSAGE_MAX: usize = crate::jobs::logs::CHUNK_MAX + 64;

/// Writes the length of the encoded message as four bytes in little-endian order, and then the message.
pub(crate) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> std::io::Result<()> {
    let body = bincode::serde::encode_to_vec(message, bincode::config::standard()).map_err(std::io::Error::other)?;
    let len = u32::try_from(body.len()).map_err(std::io::Error::other)?;
    stream.write_all(&len.to_le_bytes()).await?;
    stream.write_all(&body).await?;
    stream.flush().await
}

/// Reads one message. Fails if it is too large, invalid or followed by extra bytes.
pub(crate) async fn read_message<T: serde::de::DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<T> {
    let len = stream.read_u32_le().await? as usize;
    if len > MESSAGE_MAX {
        return Err(std::io::Error::other("the message is too large"));
    }
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    let config = bincode::config::standard().with_limit::<MESSAGE_MAX>();
    let (message, used) = bincode::serde::decode_from_slice(&body, config).map_err(std::io::Error::other)?;
    if used == len { Ok(message) } else { Err(std::io::Error::other("the message has extra bytes at its end")) }
}

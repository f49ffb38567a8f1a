//! Frames on a byte stream: the length of the body as four bytes in little-endian order, then the body.
//!
//! All protocols between nodes, and the protocol between daemon and runner, use this format. Every function takes the
//! maximum size of a body, and checks it before memory is allocated.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Size of the length in front of each body.
pub const HEADER_BYTES: usize = 4;
/// Maximum memory in bytes that a wrong length inside a message can request.
const DECODED_MAX: usize = 1 << 20;

/// The body of a frame is larger than the protocol allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame has {len} bytes, but only {max} are allowed")]
pub struct TooLongError {
    pub len: usize,
    pub max: usize,
}

impl From<TooLongError> for io::Error {
    fn from(error: TooLongError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The first frame in a buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// The body of a complete frame.
    Body(&'a [u8]),
    /// The buffer must grow to at least this number of bytes.
    Needs(usize),
}

/// Returns the header for a body of `len` bytes.
pub fn header(len: usize, max: usize) -> Result<[u8; HEADER_BYTES], TooLongError> {
    u32::try_from(len).ok().filter(|_| len <= max).map(u32::to_le_bytes).ok_or(TooLongError { len, max })
}

/// Finds the first frame in `buffer`.
pub fn parse(buffer: &[u8], max: usize) -> Result<Parsed<'_>, TooLongError> {
    let Some((&header, rest)) = buffer.split_first_chunk() else { return Ok(Parsed::Needs(HEADER_BYTES)) };
    let len = body_len(header, max)?;
    Ok(rest.get(..len).map_or(Parsed::Needs(HEADER_BYTES + len), Parsed::Body))
}

/// Returns a frame whose body is `message` in bincode.
pub fn encode_message(message: &impl Serialize, max: usize) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; HEADER_BYTES];
    let len = bincode::serde::encode_into_std_write(message, &mut frame, bincode::config::standard());
    frame[..HEADER_BYTES].copy_from_slice(&header(len.map_err(io::Error::other)?, max)?);
    Ok(frame)
}

/// Reads a frame whose body is exactly one message in bincode. Returns `None` if the stream ends before the frame.
pub async fn read_message<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> io::Result<Option<T>> {
    let mut header = [0; HEADER_BYTES];
    let received = stream.read(&mut header).await?;
    if received == 0 {
        return Ok(None);
    }
    stream.read_exact(&mut header[received..]).await?;
    let mut body = vec![0; body_len(header, max)?];
    stream.read_exact(&mut body).await?;
    match bincode::serde::decode_from_slice(&body, bincode::config::standard().with_limit::<DECODED_MAX>()) {
        Ok((message, used)) if used == body.len() => Ok(Some(message)),
        Ok(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "there are additional bytes after the message")),
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

fn body_len(header: [u8; HEADER_BYTES], max: usize) -> Result<usize, TooLongError> {
    let len = u32::from_le_bytes(header) as usize;
    if len <= max { Ok(len) } else { Err(TooLongError { len, max }) }
}

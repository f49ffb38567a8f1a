//! Reads the bodies of calls within limits, and handles gzip and deflate.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Body as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::response::HttpError;
use crate::upload::Upload;

/// Maximum size of a body, also after decompression.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 20;
/// Maximum size of all bodies in a replica.
pub(crate) const ALL_BODIES_BYTES_MAX: usize = 512 << 20;
/// Maximum size of all responses that their clients have not read yet. Small ones do not count.
pub(crate) const UNREAD_BYTES_MAX: usize = 512 << 20;
const SMALL_RESPONSE_MAX: usize = 64 << 10;
/// Maximum time to wait for the body of a request that is refused.
const DISCARD_TIME: std::time::Duration = std::time::Duration::from_secs(5);

/// A body, with its share of [`ALL_BODIES_BYTES_MAX`].
#[derive(Default)]
pub(crate) struct Payload {
    pub(crate) bytes: Vec<u8>,
    share: Option<OwnedSemaphorePermit>,
}

impl Payload {
    fn append(&mut self, more: &[u8], budget: &Arc<Semaphore>) -> Result<(), HttpError> {
        if self.bytes.len() + more.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        self.reserve(more.len(), budget)?;
        self.bytes.extend_from_slice(more);
        Ok(())
    }

    fn reserve(&mut self, len: usize, budget: &Arc<Semaphore>) -> Result<(), HttpError> {
        let share = budget.clone().try_acquire_many_owned(u32::try_from(len).unwrap_or(u32::MAX));
        let share = share.map_err(|_| HttpError::full("the replica holds too many large requests; try again later"))?;
        match &mut self.share {
            Some(held) => held.merge(share),
            None => self.share = Some(share),
        }
        Ok(())
    }

    /// Replaces a body of CSV with its cells.
    pub(crate) async fn into_cells(mut self, budget: &Arc<Semaphore>) -> Result<Self, HttpError> {
        let budget = budget.clone();
        let work = tokio::task::spawn_blocking(move || {
            let cells = crate::cells::of_csv(&self.bytes)?;
            self.reserve(cells.len().saturating_sub(self.bytes.len()), &budget)?;
            self.bytes = cells;
            Ok(self)
        });
        work.await.unwrap_or_else(|_| Err(HttpError::unavailable("the replica stops")))
    }
}

/// A response, with its share of [`UNREAD_BYTES_MAX`].
struct Unread {
    bytes: Bytes,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Counts a response against `budget` until it has been sent. `None` if it does not fit.
pub(crate) fn hold(bytes: Bytes, budget: &Arc<Semaphore>) -> Option<Bytes> {
    if bytes.len() <= SMALL_RESPONSE_MAX {
        return Some(bytes);
    }
    let share = budget.clone().try_acquire_many_owned(u32::try_from(bytes.len()).ok()?).ok()?;
    Some(Bytes::from_owner(Unread { bytes, _share: share }))
}

fn too_large() -> HttpError {
    let message = format!("the body has more than {} MiB; send fewer rows in each request", BODY_BYTES_MAX >> 20);
    HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
}

/// Reads a body with the `Content-Encoding` `encoding`.
pub(crate) async fn read(mut body: Upload, encoding: &str, budget: &Arc<Semaphore>) -> Result<Payload, HttpError> {
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let mut payload = Payload::default();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| HttpError::bad_request("the body is incomplete"))?;
        if let Some(data) = frame.data_ref() {
            payload.append(data, budget)?;
        }
    }
    let is_gzip = match encoding.to_ascii_lowercase().as_str() {
        "" | "identity" => return Ok(payload),
        "gzip" => true,
        "deflate" => false,
        other => {
            let message = format!("the encoding {other} is not supported; use gzip or deflate");
            return Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
        }
    };
    let budget = budget.clone();
    let work = tokio::task::spawn_blocking(move || {
        let packed = payload;
        let bytes = packed.bytes.as_slice();
        if is_gzip { unpack(MultiGzDecoder::new(bytes), &budget) } else { unpack(ZlibDecoder::new(bytes), &budget) }
    });
    work.await.unwrap_or_else(|_| Err(HttpError::unavailable("the replica stops")))
}

/// Reads a body that nobody needs. Otherwise the connection would be closed while the client still writes, and the
/// client would not learn that its request was refused and can be repeated.
pub(crate) async fn discard(body: Upload) {
    let mut body = http_body_util::Limited::new(body, BODY_BYTES_MAX);
    let read = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = tokio::time::timeout(DISCARD_TIME, read).await;
}

fn unpack(mut decoder: impl Read, budget: &Arc<Semaphore>) -> Result<Payload, HttpError> {
    let (mut payload, mut piece) = (Payload::default(), vec![0; 64 << 10]);
    loop {
        match decoder.read(&mut piece) {
            Ok(0) => return Ok(payload),
            Ok(count) => payload.append(&piece[..count], budget)?,
            Err(error) => return Err(HttpError::bad_request(format!("the body cannot be decompressed: {error}"))),
        }
    }
}

/// Compresses a response if the client accepts exactly one encoding, and returns its name. Most clients list several
/// by habit, and compression would only slow them down.
pub(crate) async fn compress(body: &Bytes, accepted: &str) -> Option<(&'static str, Bytes)> {
    let encoding = ["gzip", "deflate"].into_iter().find(|name| *name == accepted && body.len() >= 1_024)?;
    let body = body.clone();
    let work = tokio::task::spawn_blocking(move || {
        let mut packed = Vec::new();
        let done = match encoding {
            "gzip" => GzEncoder::new(&body[..], Compression::fast()).read_to_end(&mut packed),
            _ => ZlibEncoder::new(&body[..], Compression::fast()).read_to_end(&mut packed),
        };
        done.ok().map(|_| (encoding, Bytes::from(packed)))
    });
    work.await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_responses_are_limited() {
        let budget = Arc::new(Semaphore::new(1 << 20));
        let response = |size: usize| hold(Bytes::from(vec![0_u8; size]), &budget);
        let unread = response(1 << 20).unwrap();
        assert!(response(1 << 20).is_none() && response(SMALL_RESPONSE_MAX).is_some());
        drop(unread);
        assert!(response(1 << 20).is_some());
    }
}

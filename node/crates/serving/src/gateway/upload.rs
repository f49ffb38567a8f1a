//! Bodies that are passed on as they arrive. Such a request occupies a replica for as long as its client likes, and it
//! fails when its client fails. Neither may harm other clients.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use axum::body::Body;
use futures::{StreamExt as _, stream};
use hyper::HeaderMap;
use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::error::GatewayError;

pub(super) const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum number of unfinished uploads to one service, of all clients that are not users of the node.
pub(super) const UPLOADS_MAX: usize = 16;

/// Says whether the client has broken off its body.
#[derive(Clone, Default)]
pub(super) struct Breakage(Arc<AtomicBool>);

impl Breakage {
    pub(super) fn has_happened(&self) -> bool {
        self.0.load(SeqCst)
    }
}

/// Returns the body for the replica, and announces it in `headers`. With `places`, it first waits until the body has
/// begun, and then for a place, which it keeps until the body ends.
pub(super) async fn begin(
    body: Body,
    headers: &mut HeaderMap,
    places: Option<Arc<Semaphore>>,
    breakage: Breakage,
) -> Result<Body, GatewayError> {
    headers.remove(CONTENT_LENGTH);
    // Without one of these headers, the body of a `GET` would be dropped.
    match body.size_hint().exact() {
        Some(size) => headers.insert(CONTENT_LENGTH, HeaderValue::from(size)),
        None => headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
    };
    let (mut parts, mut first, mut place) = (body.into_data_stream().fuse(), None, None);
    if let Some(places) = places {
        let part = timeout(BODY_TIME_MAX, parts.next()).await.map_err(|_| GatewayError::SlowBody)?;
        first = part.transpose().map_err(|_| GatewayError::BrokenBody)?;
        let free = timeout(BODY_TIME_MAX, places.acquire_owned()).await;
        place = Some(free.ok().and_then(Result::ok).ok_or(GatewayError::TooManyUploads)?);
    }
    let rest = parts.inspect(move |part| {
        let _held = &place;
        breakage.0.fetch_or(part.is_err(), SeqCst);
    });
    Ok(Body::from_stream(stream::iter(first.map(Ok::<_, axum::Error>)).chain(rest)))
}

//! The body of a request, which notes how its client sends it. A request that fails because of a slow or broken upload
//! must not count as an error of the revision. Otherwise every client could make the controller reject a revision.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::lock;

pub(crate) struct Upload {
    body: Incoming,
    progress: Arc<Mutex<UploadTimer>>,
}

#[derive(Default)]
pub(crate) struct UploadTimer {
    /// Since when the reader has waited for the client. It stays if the body is broken.
    waiting_since: Option<Instant>,
    /// The length of all earlier waits.
    waited: Duration,
}

impl Upload {
    pub(crate) fn new(body: Incoming, progress: Arc<Mutex<UploadTimer>>) -> Self {
        Self { body, progress }
    }
}

impl UploadTimer {
    /// The status as which a response is counted. `timeout` is that of the service.
    pub(crate) fn counted_as(&self, status: StatusCode, timeout: Duration) -> StatusCode {
        let was_slow = status == StatusCode::GATEWAY_TIMEOUT && self.waited > timeout / 2;
        let is_unfinished = status.is_server_error() && self.waiting_since.is_some();
        if was_slow || is_unfinished { StatusCode::BAD_REQUEST } else { status }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let mut progress = lock(&self.progress);
        if matches!(polled, Poll::Pending | Poll::Ready(Some(Err(_)))) {
            progress.waiting_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = progress.waiting_since.take() {
            progress.waited += since.elapsed();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

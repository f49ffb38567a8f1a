//! Limits the speed at which this node fetches second copies of files. Nobody waits for these, so they must not slow
//! down the network traffic of jobs and users.

use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use proto::ByteSize;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// Default of `copy_rate`. This is half of a gigabit network. 100 MB that were lost with a node are then copied in two
/// seconds.
pub const COPY_RATE: ByteSize = ByteSize(64 << 20);
/// Minimum of `copy_rate`. With a lower rate, transfers would time out.
pub const COPY_RATE_MIN: ByteSize = ByteSize(1 << 20);
/// Unused bandwidth of this period can be used later at full speed.
const BURST: Duration = Duration::from_millis(100);

/// The limit that all background transfers share.
#[derive(Debug)]
pub(crate) struct RateLimit {
    bytes_per_second: u64,
    /// The time until which the bytes that were read so far use up the allowed rate.
    paid_at: Mutex<Instant>,
}

impl RateLimit {
    pub(crate) fn new(rate: ByteSize, now: Instant) -> Self {
        Self { bytes_per_second: rate.0.max(COPY_RATE_MIN.0), paid_at: Mutex::new(now) }
    }

    /// Records that `bytes` were read at `now`. Returns when the reader may continue.
    fn take(&self, bytes: usize, now: Instant) -> Instant {
        let mut paid_at = self.paid_at.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        *paid_at = (*paid_at).max(earliest) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        *paid_at
    }
}

/// A stream that is not read faster than its [`RateLimit`] allows. Without a limit, it is read at full speed.
pub(crate) struct Limited<S> {
    stream: S,
    limit: Option<Arc<RateLimit>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<S> Limited<S> {
    pub(crate) fn new(stream: S, limit: Option<Arc<RateLimit>>) -> Self {
        Self { stream, limit, pause: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Limited<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let (bytes, now) = (buffer.filled().len() - before, Instant::now());
        if let Some(until) = self.limit.as_ref().map(|limit| limit.take(bytes, now)).filter(|&until| until > now) {
            self.pause = Some(Box::pin(sleep_until(until)));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Limited<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[test]
    fn readers_share_one_limit() {
        let began = Instant::now();
        let limit = RateLimit::new(ByteSize(2 << 20), began);
        let at = |ms| began + Duration::from_millis(ms);
        assert_eq!(limit.take(1 << 20, began), at(500));
        assert_eq!(limit.take(1 << 20, began), at(1_000), "a second reader waits for the bytes of both");
        // After an hour without transfers, only a tenth of a second is available at full speed.
        assert_eq!(limit.take(1 << 20, at(3_600_000)), at(3_600_400));
    }

    #[tokio::test]
    async fn a_limited_stream_returns_all_bytes() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
        let began = Instant::now();
        let mut stream = Limited::new(bytes.as_slice(), Some(Arc::new(RateLimit::new(COPY_RATE_MIN, began))));
        let mut read = Vec::new();
        stream.read_to_end(&mut read).await.unwrap();
        assert!(read == bytes);
        assert!(began.elapsed() > Duration::from_millis(100), "it took {:?}", began.elapsed());
    }
}

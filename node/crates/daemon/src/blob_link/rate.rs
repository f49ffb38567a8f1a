//! The limit that the owner sets with `copy_rate`. `traffic.rs` applies it to the copies that this node fetches.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use proto::ByteSize;
use tokio::time::Instant;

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
    pub(super) fn take(&self, bytes: usize, now: Instant) -> Instant {
        let mut paid_at = self.paid_at.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        *paid_at = (*paid_at).max(earliest) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        *paid_at
    }
}

#[cfg(test)]
mod tests {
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
}

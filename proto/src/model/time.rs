//! Two kinds of time. [`Timestamp`] is a local clock that never jumps, for leases, grace periods and timeouts. [`Hlc`]
//! is shared by all nodes and defines the order of events, for display and for merges where the last writer wins. No
//! rule may wait for a certain [`Hlc`].

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Clocks that differ by up to this time are all taken to be right.
pub const HLC_AHEAD_MAX: Duration = Duration::from_secs(5);

/// Milliseconds on this node's monotonic clock. It has no meaning on other nodes and is never sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Add<Duration> for Timestamp {
    type Output = Self;

    fn add(self, length: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(length.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl Sub for Timestamp {
    type Output = Duration;

    /// Returns zero if `earlier` is later.
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// A hybrid logical clock (Kulkarni et al. 2014): milliseconds since 1970 and a counter. Only for display and for
/// merges where the last writer wins. `history/clock.rs` chooses the value for each entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Hlc {
    /// Milliseconds since 1970.
    pub unix_ms: u64,
    /// Distinguishes events in the same millisecond.
    pub counter: u32,
}

impl Hlc {
    /// The first value in a millisecond.
    #[must_use]
    pub fn at(unix_ms: u64) -> Self {
        Self { unix_ms, counter: 0 }
    }

    /// The next value. It is greater than `self` and not before `wall_unix_ms`.
    #[must_use]
    pub fn next(self, wall_unix_ms: u64) -> Self {
        if wall_unix_ms > self.unix_ms {
            return Self { unix_ms: wall_unix_ms, counter: 0 };
        }
        match self.counter.checked_add(1) {
            Some(counter) => Self { unix_ms: self.unix_ms, counter },
            None => Self::at(self.unix_ms.saturating_add(1)),
        }
    }

    /// Whether this time is more than [`HLC_AHEAD_MAX`] after the wall clock.
    #[must_use]
    pub fn is_in_future(self, wall_unix_ms: u64) -> bool {
        self.unix_ms.saturating_sub(wall_unix_ms) > millis(HLC_AHEAD_MAX)
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.unix_ms, self.counter)
    }
}

/// The current time, read by the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for leases, grace periods and timeouts.
    pub at: Timestamp,
    /// Wall-clock time in milliseconds since 1970, for display and for the hybrid clock.
    pub unix_ms: u64,
}

#[must_use]
pub fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hybrid_clock_moves_forward_when_the_wall_clock_goes_back() {
        let first = Hlc::default().next(1_000);
        let second = first.next(400);
        assert!(second > first);
        assert_eq!(second, Hlc { unix_ms: 1_000, counter: 1 });
    }

    #[test]
    fn events_in_one_millisecond_are_counted() {
        let reading = |unix_ms, counter| Hlc { unix_ms, counter };
        for (last, wall_unix_ms, next) in [
            (reading(5, 3), 4, reading(5, 4)),
            (reading(5, 3), 5, reading(5, 4)),
            (reading(5, 3), 6, reading(6, 0)),
            (reading(5, u32::MAX), 5, reading(6, 0)),
        ] {
            assert_eq!(last.next(wall_unix_ms), next, "{last:?} at {wall_unix_ms}");
        }
    }
}

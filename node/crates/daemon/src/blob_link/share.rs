//! Decides how long background copies pause, so that other traffic gets the link. `traffic.rs` reports their bytes.
//!
//! Copies run at full speed for a short turn. The counters of the network interfaces then show how much other traffic
//! there was. They include what jobs send and receive themselves, such as gradients or files from NFS. The larger its
//! share, the longer the pause before the next turn. The rule does not need to know the speed of the link.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Time for which copies run at full speed.
const TURN: Duration = Duration::from_millis(100);
/// Copies leave this multiple of the other traffic's share free. Traffic that competes with them wants more than it got.
const HEADROOM: f64 = 4.0;
/// Copies always get this share of the time, because a job that uses the link all day needs its checkpoints, too.
const SHARE_MIN: f64 = 0.1;
/// A pause is not longer than the bytes of its turn take at this rate, in bytes per second. Otherwise the two ends of a
/// copy could wait for each other in turn.
const PAUSE_RATE_MIN: f64 = (4 << 20) as f64;
/// Headers and acknowledgements add about 7 % to the bytes of a copy. This factor has a margin.
const OVERHEAD: f64 = 1.125;

/// The bytes that this machine has sent and received so far.
#[derive(Debug, Default)]
pub(super) struct ByteCounts {
    /// All traffic, by the name of the interface.
    pub(super) interfaces: BTreeMap<String, u64>,
    /// Blobs that somebody waited for. They also count between two nodes on one machine.
    pub(super) foreground: u64,
}

/// The turns of all background copies of this node, in both directions.
#[derive(Debug, Default)]
pub(super) struct LinkShare {
    turn: Option<CopyTurn>,
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct CopyTurn {
    began: Instant,
    before: ByteCounts,
    copied: u64,
}

impl LinkShare {
    /// Records that a copy has moved `bytes` at `now`. Returns when it may continue.
    pub(super) fn take(&mut self, bytes: usize, now: Instant, counts: impl Fn() -> ByteCounts) -> Instant {
        if let Some(until) = self.paused_until.filter(|&until| until > now) {
            return until;
        }
        let turn = self.turn.get_or_insert_with(|| CopyTurn { began: now, before: counts(), copied: 0 });
        turn.copied += bytes as u64;
        if now < turn.began + TURN {
            return now;
        }
        let until = now + turn.pause(&counts());
        *self = Self { turn: None, paused_until: Some(until) };
        until
    }
}

impl CopyTurn {
    fn pause(&self, after: &ByteCounts) -> Duration {
        let moved = |(name, total): (&String, &u64)| Some(total.saturating_sub(*self.before.interfaces.get(name)?));
        // Not the sum, because a bridge, a bond or a VPN counts the same bytes again.
        let busiest = after.interfaces.iter().filter_map(moved).max().unwrap_or(0) as f64;
        let copied = self.copied.max(1) as f64;
        let other = (busiest - copied * OVERHEAD).max((after.foreground - self.before.foreground) as f64);
        let share = (1.0 - HEADROOM * other / (other + copied)).max(SHARE_MIN);
        TURN.mul_f64(1.0 / share - 1.0).min(Duration::from_secs_f64(copied / PAUSE_RATE_MIN))
    }
}

/// The received and sent bytes of all interfaces but loopback, from the text of `/proc/net/dev`.
pub(super) fn interface_bytes(table: &str) -> BTreeMap<String, u64> {
    let parse = |line: &str| {
        let (name, numbers) = line.trim_start().rsplit_once(':').filter(|(name, _)| *name != "lo")?;
        let column = |index| numbers.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some((name.to_owned(), column(0)?.saturating_add(column(8)?)))
    };
    table.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// The pause in milliseconds after a turn with these bytes.
    fn pause_ms(copied: u64, interface: u64, foreground: u64) -> u64 {
        let counts = |bytes: u64, foreground| {
            let interfaces = ["bond0", "eth0"].map(|name| (name.to_owned(), 500 * MB + bytes)).into();
            ByteCounts { interfaces, foreground }
        };
        let (mut share, began) = (LinkShare::default(), Instant::now());
        assert_eq!(share.take(copied as usize, began, || counts(0, 0)), began);
        let until = share.take(0, began + TURN, || counts(interface, foreground));
        assert_eq!(share.take(1, began + TURN, ByteCounts::default), until, "all copies pause together");
        assert_eq!(share.take(1, until, ByteCounts::default), until, "the next turn begins");
        ((until - began - TURN).as_secs_f64() * 1e3).round() as u64
    }

    #[test]
    fn copies_do_not_pause_on_an_idle_link() {
        assert_eq!(pause_ms(100 * MB, 107 * MB, 0), 0);
        assert_eq!(pause_ms(100 * MB, 0, 0), 0);
    }

    #[test]
    fn the_pause_grows_with_the_other_traffic() {
        assert_eq!(pause_ms(56 * MB, 64 * MB, 0), 8);
        assert_eq!(pause_ms(56 * MB, 71 * MB, 0), 100);
        assert_eq!(pause_ms(56 * MB, 120 * MB, 0), 900);
        assert_eq!(pause_ms(56 * MB, 0, 56 * MB), 900);
    }

    #[test]
    fn a_copy_that_was_held_up_by_its_other_end_pauses_briefly() {
        assert_eq!(pause_ms(256 << 10, 120 * MB, 0), 63);
    }

    #[test]
    fn counters_are_read_for_both_directions() {
        let table = "Inter-|   Receive |  Transmit\n face |bytes packets|bytes\n    lo: 9 1 0 0 0 0 0 0 9 1\n  \
                     eth0:1000 3 0 0 0 0 0 0 234 2 0 0\n  odd: x\n";
        assert_eq!(interface_bytes(table), BTreeMap::from([("eth0".to_owned(), 1_234)]));
    }
}

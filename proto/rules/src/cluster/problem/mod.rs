//! The one reason why a node cannot be reached, has left, or cannot work.
//!
//! The daemon collects [`PeerEvidence`] about each peer, and [`PeerEvidence::problem`] chooses the reason. `wording.rs`
//! has the sentences that `fnode status`, `fnode doctor`, the web UI, the log and waiting jobs show. No decision about
//! jobs or members depends on these reasons.

mod message;
#[cfg(test)]
mod tests;
mod wording;

use std::time::Duration;

pub use message::ProblemMessage;

use proto::cluster::obstacle::Obstacle;
use proto::model::time::Timestamp;

use crate::cluster::membership::Liveness;
use crate::cluster::view::{NodeView, Presence};

/// The fact of a node that says why its disk has no room for jobs.
pub const DISK_FACT: &str = "disk problem";
/// The fact of a node that says why it cannot write its journal.
pub const JOURNAL_FACT: &str = "journal problem";
/// The fact of a node that is out of processes or open files.
pub const SHORTAGE_FACT: &str = "resource problem";
/// The fact of a node that lists the live nodes which it cannot reach for files: `beta (192.0.2.7:4680)`.
pub const UNREACHABLE_FACT: &str = "cannot reach for files";
/// The facts in which a node reports its own trouble as `cause; remedy`, with the kind of each. The first one counts.
const OWN_FACTS: [(&str, &str); 3] = [(DISK_FACT, "disk"), (SHORTAGE_FACT, "resources"), (JOURNAL_FACT, "journal")];

/// A node that others still reach gets this time to connect again, or to find a relay.
const RECONNECT_WITHIN: Duration = Duration::from_secs(10);
/// Linux takes a neighbour for present until up to 53 s after its last packet.
const NEIGHBOUR_CHECKED_WITHIN: Duration = Duration::from_secs(60);
/// Minimum time between the starts of two tests of the path to one peer.
const TEST_EVERY: Duration = Duration::from_secs(10);

/// Why a daemon ends, as it tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// By `fnode shutdown`, or by a signal.
    Requested,
    ReadOnlyDisk,
    FailedSync,
    /// Releases before 0.6.0 give no reason, and later ones may have more.
    Unknown,
}

/// What a node has run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Processes,
    OpenFiles,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its daemon has announced its end.
    Stopped(StopReason),
    /// Its daemon was connected, announced nothing, and no longer listens.
    Crashed,
    /// Its machine answers, and its daemon does not.
    Unresponsive,
    /// It cannot be dialled, and has not dialled this node.
    NoAddress,
    Blocked(Obstacle),
    /// It cannot open connections for files to these live nodes.
    NoFiles(String),
    /// The node itself reports this, as `cause; remedy`.
    Reported {
        kind: &'static str,
        report: String,
    },
}

/// What is wrong with a node, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub cause: Cause,
    /// Where the node was tried, as `HOST:PORT`.
    pub address: Option<String>,
    /// The reason that its daemon gave when it left, if the node has fallen silent since.
    pub earlier_stop: Option<StopReason>,
}

/// What this node has observed of its connections to one peer, since the daemon was started.
#[derive(Clone, Debug, Default)]
pub struct PeerEvidence {
    address: Option<String>,
    /// The reason that the peer has given on the last connection.
    stop_reason: Option<StopReason>,
    /// When the last connection ended. `None` while there is one, and before the first one.
    disconnected_at: Option<Timestamp>,
    /// Whether the peer was silent before or after that. A refusal may then come from a firewall, or from a machine that
    /// was restarted. A crash closes a connection at once.
    was_silent: bool,
    /// Why the last dial has failed.
    dial: Option<Obstacle>,
    /// The result of the last test of the path, which needs no daemon at the other end.
    test: Option<Result<(), Obstacle>>,
    tested_at: Option<Timestamp>,
    /// Whether there is a sign that the path loses large packets, which no test has checked yet.
    has_hint: bool,
    /// Since when all dials and tests have met [`Obstacle::Filtered`].
    filtered_since: Option<Timestamp>,
}

impl Problem {
    /// The problem that a node reports in its advert.
    #[must_use]
    pub fn reported_by(seen: &NodeView) -> Option<Self> {
        let facts = &seen.capacity.facts;
        let own = OWN_FACTS.iter().find_map(|&(fact, kind)| Some((kind, facts.get(fact)?.clone())));
        let cause = match own {
            Some((kind, report)) => Cause::Reported { kind, report },
            None => Cause::NoFiles(facts.get(UNREACHABLE_FACT)?.clone()),
        };
        Some(Self { cause, address: None, earlier_stop: None })
    }

    /// Whether it keeps this node from talking to that one. Otherwise the node has reported it itself.
    #[must_use]
    pub fn is_of_connection(&self) -> bool {
        !matches!(self.cause, Cause::Reported { .. } | Cause::NoFiles(_))
    }
}

impl PeerEvidence {
    pub fn on_connected(&mut self, address: Option<String>) {
        // A path that loses large packets lets each new connection begin well, so only a test ends that finding.
        let test = self.test.filter(|_| self.loses_large_packets());
        let has_hint = self.disconnected_at.is_some() && self.stop_reason.is_none();
        *self = Self { address, test, tested_at: self.tested_at, has_hint, ..Self::default() };
    }

    pub fn on_disconnected(&mut self, now: Timestamp) {
        self.disconnected_at = Some(now);
    }

    /// A daemon gives its reason first, and then sends the message that all releases know.
    pub fn on_stopping(&mut self, reason: StopReason) {
        self.stop_reason.get_or_insert(reason);
    }

    pub fn on_dial_failed(&mut self, now: Timestamp, address: Option<String>, obstacle: Obstacle) {
        self.address = address.or(self.address.take());
        self.dial = Some(obstacle);
        self.was_silent |= obstacle.is_silence();
        if !obstacle.is_timeout() {
            self.test = None;
        }
        self.note_filter(now, obstacle == Obstacle::Filtered);
    }

    /// A connection to the peer repeats its packets in vain, or another node has found that large ones are lost.
    pub fn on_hint(&mut self) {
        self.has_hint = true;
    }

    /// The address whose path should be tested now. A peer without any sign of trouble is never tested.
    pub fn take_due_test(&mut self, now: Timestamp, seen: &NodeView) -> Option<String> {
        let is_doubted = if seen.connected { !responds(seen) } else { self.dial.is_some_and(Obstacle::is_timeout) };
        if seen.connected {
            self.was_silent = is_doubted;
        }
        let has_hint = self.has_hint && seen.connected;
        if !is_doubted && !has_hint && !self.loses_large_packets() {
            if seen.connected {
                self.test = None;
                self.filtered_since = None;
            }
            return None;
        }
        if self.tested_at.is_some_and(|at| now < at + TEST_EVERY) {
            return None;
        }
        self.tested_at = Some(now);
        self.has_hint = false;
        self.address.clone()
    }

    pub fn on_tested(&mut self, now: Timestamp, result: Result<(), Obstacle>) {
        self.test = Some(result);
        self.note_filter(now, result == Err(Obstacle::Filtered));
    }

    #[must_use]
    pub fn loses_large_packets(&self) -> bool {
        self.test == Some(Err(Obstacle::LargePackets))
    }

    fn note_filter(&mut self, now: Timestamp, is_filtered: bool) {
        self.filtered_since = is_filtered.then(|| self.filtered_since.unwrap_or(now));
    }

    /// What is wrong with the peer `seen`. The connection comes first, because without it the advert is out of date.
    #[must_use]
    pub fn problem(&self, now: Timestamp, seen: &NodeView) -> Option<Problem> {
        let Some(cause) = self.cause(now, seen) else { return Problem::reported_by(seen) };
        if cause == Cause::Unresponsive && seen.capacity.facts.contains_key(JOURNAL_FACT) {
            return Problem::reported_by(seen);
        }
        let is_silent = matches!(cause, Cause::Blocked(obstacle) if obstacle.is_silence());
        Some(Problem { cause, address: self.address.clone(), earlier_stop: self.stop_reason.filter(|_| is_silent) })
    }

    /// The newest evidence counts. A daemon that was stopped on Monday, and whose machine is off on Tuesday, is reported
    /// as a machine that is off.
    fn cause(&self, now: Timestamp, seen: &NodeView) -> Option<Cause> {
        if let Some(reason) = self.stop_reason
            && self.dial.is_none_or(|obstacle| obstacle == Obstacle::Refused)
        {
            return Some(Cause::Stopped(reason));
        }
        if self.loses_large_packets() {
            return Some(Cause::Blocked(Obstacle::LargePackets));
        }
        if !self.is_missed(now, seen) {
            return None;
        }
        let obstacle = match (self.dial, self.test) {
            (Some(obstacle), _) if !obstacle.is_timeout() => obstacle,
            (_, Some(Ok(()))) => return Some(Cause::Unresponsive),
            // The test will tell a daemon that hangs from a link that loses its packets.
            (None, None) if seen.is_stalled && self.address.is_some() => return None,
            _ if seen.connected && seen.is_stalled => return Some(Cause::Unresponsive),
            (Some(obstacle), _) => obstacle,
            (None, Some(Err(obstacle))) if obstacle != Obstacle::Refused => obstacle,
            (None, _) if self.address.is_none() => return Some(Cause::NoAddress),
            (None, _) => Obstacle::Silent,
        };
        let is_filter_certain = self.filtered_since.is_some_and(|since| since + NEIGHBOUR_CHECKED_WITHIN <= now);
        Some(match obstacle {
            Obstacle::Refused if self.disconnected_at.is_some() && !self.was_silent => Cause::Crashed,
            Obstacle::Filtered if !is_filter_certain => Cause::Blocked(Obstacle::Silent),
            obstacle => Cause::Blocked(obstacle),
        })
    }

    /// One missed probe, or a connection that is replaced at once, is no problem yet.
    fn is_missed(&self, now: Timestamp, seen: &NodeView) -> bool {
        let could_reconnect = self.disconnected_at.unwrap_or_default() + RECONNECT_WITHIN <= now;
        seen.presence() != Presence::Up || seen.is_stalled || (self.dial.is_some() && could_reconnect)
    }
}

fn responds(seen: &NodeView) -> bool {
    seen.liveness.is_none_or(|liveness| liveness == Liveness::Alive) || seen.silent_since_start
}

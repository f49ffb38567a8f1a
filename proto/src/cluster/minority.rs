//! Notices when this node reaches fewer than half of the nodes. It is then probably the one that is cut off, and the
//! others go on without it. Exactly half is no minority, so that a lab of two nodes recovers from a loss.

use std::cmp::Ordering;
use std::time::Duration;

use crate::duty::Nodes;
use crate::injected_bug::{InjectedBug, is_injected};
use crate::membership::Liveness;
use crate::time::{Now, Timestamp};
use crate::view::{Presence, View};

/// After an outage, the connections return within this time of each other.
const SETTLE_MAX: Duration = Duration::from_secs(20);
/// More take-overs than the majority makes during one outage.
const EPOCH_STRIDE: u32 = 100;

/// When this node noticed that another one is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    pub since: Timestamp,
    pub unix_ms: u64,
}

/// On which side of an outage a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Side {
    /// `None` in the majority.
    pub minority_since: Option<Timestamp>,
    /// Whether it leaves alone all work that the others know.
    pub defers: bool,
    defers_until: Timestamp,
    /// Set while it reaches exactly half of the nodes, and shortly afterwards. Both halves start the jobs that waited.
    pub halved: Option<Absence>,
    halved_until: Timestamp,
}

impl Nodes<'_> {
    #[must_use]
    pub fn side(&self) -> Side {
        self.all.get(&self.me).map(|own| own.side).unwrap_or_default()
    }
}

impl View {
    #[must_use]
    pub fn side(&self) -> Side {
        Nodes { me: self.me, all: &self.nodes }.side()
    }

    /// Notes which nodes are absent. Returns whether the side of this node has changed.
    pub(crate) fn count_absent(&mut self, now: Now) -> bool {
        for (&node, seen) in &mut self.nodes {
            let is_absent = node != self.me && seen.presence() != Presence::Up;
            seen.absence = is_absent.then(|| seen.absence.unwrap_or(Absence { since: now.at, unix_ms: now.unix_ms }));
            seen.has_announced_shutdown &= is_absent;
        }
        let (before, balance) = (self.side(), self.balance(now));
        let (minority_since, defers_until) = match (before.minority_since, balance.is_lt()) {
            (None, true) => (Some(now.at), now.at + self.patience.deferral()),
            (Some(since), false) => (None, now.at + (now.at - since).min(SETTLE_MAX).min(self.patience.lost_after)),
            _ => (before.minority_since, before.defers_until),
        };
        let is_anybody_absent = self.nodes.values().any(|seen| seen.absence.is_some());
        let (halved, halved_until) = match before.halved {
            halved if balance.is_eq() => {
                (halved.or(Some(Absence { since: now.at, unix_ms: now.unix_ms })), Timestamp(u64::MAX))
            }
            Some(_) if now.at < before.halved_until => {
                (before.halved, before.halved_until.min(now.at + SETTLE_MAX.min(self.patience.lost_after)))
            }
            _ => (None, Timestamp::default()),
        };
        let side = Side {
            minority_since,
            defers: now.at < defers_until && is_anybody_absent,
            defers_until,
            halved,
            halved_until,
        };
        self.nodes.entry(self.me).or_default().side = side;
        side != before
    }

    /// The epoch with which this node takes a group over from `epoch`. Nodes on different sides of a split choose
    /// different ones, so that their attempts have different ids.
    pub(crate) fn epoch_after(&self, epoch: u32) -> u32 {
        let lower = self.nodes.range(..=self.me).filter(|(_, seen)| !seen.is_temporary()).count() as u32;
        epoch.saturating_add(if self.side().minority_since.is_some() { EPOCH_STRIDE * lower.max(1) } else { 1 })
    }

    /// Compares the nodes on this side with those on the other one.
    fn balance(&self, now: Now) -> Ordering {
        let (began, deferral) = (self.side().minority_since.unwrap_or(now.at), self.patience.deferral());
        let (mut reached, mut suspects, mut silent) = (0, 0, 0);
        // A daemon that is known to be down is on no side.
        for seen in self.nodes.values().filter(|seen| !seen.is_temporary() && seen.refused_at.is_none()) {
            // A node that this daemon has never reached may have been dead for years.
            let counts_for = if seen.away_since_unix_ms.is_some() { self.patience.minority_max } else { deferral };
            match seen.absence {
                None if seen.liveness == Some(Liveness::Suspect) && !seen.is_stalled => suspects += 1,
                None => reached += 1,
                // Machines that are switched off one after the other make no minority.
                Some(Absence { since, .. }) if began < since + deferral && now.at < since + counts_for => silent += 1,
                Some(_) => {}
            }
        }
        // The nodes behind a cut are declared dead one by one.
        if silent == 0 || is_injected(InjectedBug::MinorityJudges) {
            Ordering::Greater
        } else {
            u32::cmp(&reached, &(silent + suspects))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::test_support::{THREE, TWO, at, view};

    /// Whether the node is in the minority, and whether it defers.
    fn side_at(view: &mut View, seconds: u64, silent: &[NodeId]) -> (bool, bool) {
        for (node, seen) in &mut view.nodes {
            seen.liveness = Some(if silent.contains(node) { Liveness::Down } else { Liveness::Alive });
            seen.away_since_unix_ms = silent.contains(node).then_some(1);
        }
        view.count_absent(at(seconds * 1_000));
        (view.side().minority_since.is_some(), view.side().defers)
    }

    #[test]
    fn a_minority_defers_for_ten_minutes_and_while_the_others_return() {
        let view = &mut view(&[TWO, THREE]);
        assert_eq!(side_at(view, 0, &[TWO]), (false, false));
        assert_eq!(side_at(view, 1, &[TWO, THREE]), (true, true));
        assert_eq!(side_at(view, 600, &[TWO, THREE]), (true, true));
        assert_eq!(side_at(view, 601, &[TWO, THREE]), (true, false));
        assert_eq!(side_at(view, 3_600, &[TWO]), (false, true));
        assert_eq!(side_at(view, 3_620, &[TWO]), (false, false));
    }

    #[test]
    fn half_of_the_recently_living_nodes_is_no_minority() {
        assert_eq!(side_at(&mut view(&[TWO]), 0, &[TWO]), (false, false));
        let view = &mut view(&[TWO, THREE]);
        side_at(view, 0, &[TWO]);
        assert_eq!(side_at(view, 600, &[TWO, THREE]), (false, false));
    }
}

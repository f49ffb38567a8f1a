//! A simulated network. Each pair of nodes has one stream with ordered messages. A stream can break, and then loses the
//! messages on it.

use std::collections::{BTreeMap, BTreeSet};

/// All streams, and the current partition.
#[derive(Debug, Default)]
pub(crate) struct Network {
    links: BTreeMap<(usize, usize), Link>,
    /// The machines on one side of a partition.
    pub(crate) apart: BTreeSet<usize>,
    /// Further pairs of machines that cannot reach each other, the lower one first.
    pub(crate) broken: BTreeSet<(usize, usize)>,
}

#[derive(Debug, Default)]
struct Link {
    up: bool,
    /// Number of connections. Messages of an earlier connection never arrive.
    epoch: u64,
    /// For each direction, the arrival time of the last message. It keeps the messages in order.
    busy_until: [u64; 2],
}

impl Network {
    /// Opens the stream. Returns `false` if it was already open.
    pub(crate) fn open(&mut self, one: usize, other: usize) -> bool {
        let link = self.link_mut(one, other);
        if link.up {
            return false;
        }
        *link = Link { up: true, epoch: link.epoch + 1, busy_until: [0; 2] };
        true
    }

    /// Breaks the stream. Returns its epoch if it was open.
    pub(crate) fn cut(&mut self, one: usize, other: usize) -> Option<u64> {
        let link = self.link_mut(one, other);
        std::mem::take(&mut link.up).then_some(link.epoch)
    }

    pub(crate) fn is_open(&self, one: usize, other: usize) -> bool {
        self.links.get(&pair(one, other)).is_some_and(|link| link.up)
    }

    pub(crate) fn epoch(&self, one: usize, other: usize) -> u64 {
        self.links.get(&pair(one, other)).map_or(0, |link| link.epoch)
    }

    /// Returns the arrival time of a message that is sent now, and its connection.
    pub(crate) fn schedule(&mut self, from: usize, to: usize, now_us: u64, latency_us: u64) -> (u64, u64) {
        let link = self.link_mut(from, to);
        let busy = &mut link.busy_until[usize::from(from < to)];
        *busy = (*busy + 1).max(now_us + latency_us);
        (*busy, link.epoch)
    }

    /// Whether a partition separates the two machines.
    pub(crate) fn is_apart(&self, one: usize, other: usize) -> bool {
        self.apart.contains(&one) != self.apart.contains(&other) || self.broken.contains(&pair(one, other))
    }

    fn link_mut(&mut self, one: usize, other: usize) -> &mut Link {
        self.links.entry(pair(one, other)).or_default()
    }
}

fn pair(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}

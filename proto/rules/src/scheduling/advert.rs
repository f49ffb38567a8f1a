//! Sends this node's advert: its resources and its current state. Changes are sent after a short delay. Without
//! changes, the advert is repeated every minute. If only the reserved resources have changed, only they are sent.
//!
//! In a large cluster, most nodes get changes of the reserved resources less often. Coordinators with waiting jobs get
//! them as fast as in a small cluster.

use std::time::Duration;

use proto::cluster::advert_message::AdvertMessage;
use proto::cluster::message::{Advert, Message};
use proto::model::id::NodeId;
use proto::model::time::Now;
use proto::model::time::Timestamp;

use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::worker::Worker;

/// Delay after a change of the reserved resources. So several short jobs need only one advert.
const ADVERT_AFTER: Duration = Duration::from_millis(100);
/// Interval at which an unchanged advert is repeated, for peers that missed the last one.
const ADVERT_EVERY: Duration = Duration::from_secs(60);
/// Up to this number of peers, all of them get every change.
const ALL_MAX: usize = 16;
/// With more peers, the interval between adverts to all of them is this time multiplied by the number of peers. This
/// limits the rate to 25 messages per second.
const PAUSE_PER_PEER: Duration = Duration::from_millis(40);
/// A change reaches peers without waiting jobs after this multiple of the delay in [`proto::history::congestion`].
const LOG_DELAYS: u32 = 4;

/// This node's advert, and when it was last sent.
#[derive(Debug)]
pub(crate) struct OwnAdvert {
    /// The parts of the advert that do not come from the worker. It contains the version that was sent last.
    base: Advert,
    last: Option<Advert>,
    /// The counter of the first advert that equals `last`, except for the reserved resources.
    same_since: u64,
    /// The revision of the worker's capacity that `last` is known to have.
    capacity_revision: Option<u64>,
    sent_at: Timestamp,
    sent_to_all_at: Timestamp,
    /// Minimum interval between adverts to all peers if only the reserved resources have changed.
    pause: Duration,
    /// Since when some peers lack a change.
    changed_at: Option<Timestamp>,
    log_delay: Duration,
}

impl OwnAdvert {
    /// Creates the advert of a node that has not sent any since its start. `life` is the number of the daemon's run.
    pub(crate) fn new(life: u64, name: String, software: String, addrs: Vec<String>) -> Self {
        let base = Advert { version: (life, 0), name, software, addrs, ..Advert::default() };
        let (sent_at, sent_to_all_at) = (Timestamp::default(), Timestamp::default());
        let (pause, log_delay) = (Duration::ZERO, Duration::ZERO);
        Self {
            base,
            last: None,
            same_since: 0,
            capacity_revision: None,
            sent_at,
            sent_to_all_at,
            pause,
            changed_at: None,
            log_delay,
        }
    }

    pub(crate) fn set_log_delay(&mut self, delay: Duration) {
        self.log_delay = delay;
    }

    /// The next change is sent without a delay.
    pub(crate) fn hurry(&mut self) {
        self.sent_at = Timestamp::default();
    }

    pub(crate) fn set_addrs(&mut self, addrs: Vec<String>) {
        self.base.addrs = addrs;
    }

    pub(crate) fn set_bundles(&mut self, bundles: Vec<[u8; 8]>) {
        self.base.bundles = bundles;
    }

    /// The last advert that was sent. Newly connected peers get it as well.
    pub(crate) fn last_sent(&self) -> Option<&Advert> {
        self.last.as_ref()
    }

    /// Whether the last advert is wrong in such a way that other nodes would send useless offers.
    pub(crate) fn is_outdated(&mut self, worker: &Worker) -> bool {
        let (Some(last), revision) = (&self.last, Some(worker.capacity_revision())) else { return true };
        if self.capacity_revision != revision && last.capacity == *worker.offered() {
            self.capacity_revision = revision;
        }
        last.accepting != worker.accepting() || self.capacity_revision != revision
    }

    /// Sends the advert if it is due, either to all peers or only to those with waiting jobs. Returns the advert that
    /// was sent.
    pub(crate) fn next_advert(&mut self, now: Now, worker: &Worker, view: &View, out: &mut Out) -> Option<Advert> {
        let is_outdated = self.is_outdated(worker);
        let changed = is_outdated || self.last.as_ref().is_none_or(|last| self.differs(last, worker));
        self.changed_at = self.changed_at.or(changed.then_some(now.at));
        let all_at = match self.changed_at {
            Some(at) => (self.sent_to_all_at + self.pause.max(ADVERT_AFTER)).max(at + self.log_delay * LOG_DELAYS),
            None => self.sent_to_all_at + ADVERT_EVERY.max(self.pause * 6),
        };
        let to_all = is_outdated || all_at <= now.at;
        if !to_all && (!changed || now.at < self.sent_at + ADVERT_AFTER) {
            return None;
        }
        self.base.version.1 += 1;
        if is_outdated || self.changed_at.is_none() || self.last.as_ref().is_some_and(|last| self.base_differs(last)) {
            self.same_since = self.base.version.1;
        }
        let mut advert = self.base.clone();
        advert.capacity = worker.offered().clone();
        advert.used = worker.used().clone();
        advert.accepting = worker.accepting();
        self.last = Some(advert.clone());
        self.sent_at = now.at;
        let is_connected = |node: &NodeId| view.nodes.get(node).is_some_and(|seen| seen.connected);
        let peers: Vec<NodeId> = if to_all {
            view.peers().filter(is_connected).collect()
        } else {
            let mut coordinators = worker.pull().coordinators();
            coordinators.extend(view.contested.coordinators());
            coordinators.into_iter().filter(|node| *node != view.me).filter(is_connected).collect()
        };
        if to_all {
            self.changed_at = None;
            self.sent_to_all_at = now.at;
            let count = u32::try_from(peers.len()).unwrap_or(u32::MAX);
            self.pause = if peers.len() > ALL_MAX { PAUSE_PER_PEER * count } else { Duration::ZERO };
        }
        for node in peers {
            let (since, version) = (self.same_since, advert.version);
            if since < version.1 {
                out.send(node, AdvertMessage::Used { since, version, used: advert.used.clone() }.into());
            } else {
                out.send(node, Message::Advert(Box::new(advert.clone())));
            }
        }
        Some(advert)
    }

    fn differs(&self, last: &Advert, worker: &Worker) -> bool {
        last.used != *worker.used() || self.base_differs(last)
    }

    fn base_differs(&self, last: &Advert) -> bool {
        last.addrs != self.base.addrs || last.bundles != self.base.bundles
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Liveness;
    use crate::cluster::view::NodeView;
    use crate::test_support::{ME, THREE, TWO, at, capacity, did, group, view};
    use proto::cluster::message::{Accepting, Demand};
    use proto::model::capacity::Requirement;

    #[test]
    fn changes_are_sent_after_a_short_delay_and_the_advert_is_repeated_every_minute() {
        let mut view = view(&[TWO, THREE]);
        view.nodes.get_mut(&THREE).expect("a peer").connected = false;
        let mut worker = Worker::new(capacity(4_000));
        let mut own = OwnAdvert::new(3, "atlas".to_owned(), "0.2.0".to_owned(), Vec::new());
        assert!(own.is_outdated(&worker) && own.last_sent().is_none(), "no advert was sent yet");
        let advertise = |own: &mut OwnAdvert, ms, worker: &Worker| {
            let mut last = None;
            let sent = did(|out| last = own.next_advert(at(ms), worker, &view, out)).sends;
            let expected = last.iter().map(|advert| (TWO, Message::Advert(Box::new(advert.clone()))));
            assert_eq!(sent, expected.collect::<Vec<_>>());
            assert!(last.is_none() || own.last_sent() == last.as_ref());
            last.map(|advert| advert.version)
        };
        assert_eq!(advertise(&mut own, 0, &worker), Some((3, 1)));
        assert_eq!([advertise(&mut own, 59_999, &worker), advertise(&mut own, 60_000, &worker)], [None, Some((3, 2))]);
        own.set_addrs(vec!["/ip4/10.0.0.7".to_owned()]);
        assert_eq!([advertise(&mut own, 60_099, &worker), advertise(&mut own, 60_100, &worker)], [None, Some((3, 3))]);
        own.set_bundles(vec![[4; 8]]);
        assert_eq!([advertise(&mut own, 60_199, &worker), advertise(&mut own, 60_200, &worker)], [None, Some((3, 4))]);
        let last = own.last_sent().expect("just now");
        assert_eq!((last.addrs.len(), last.bundles.len(), &last.capacity), (1, 1, worker.offered()));
        // Until the others get the new advert, their offers would be refused.
        worker.set_accepting(Accepting::Paused);
        assert!(own.is_outdated(&worker));
        assert_eq!(advertise(&mut own, 60_201, &worker), Some((3, 5)));
        worker.set_capacity(capacity(2_000));
        assert!(own.is_outdated(&worker));
    }

    #[test]
    fn a_change_of_the_reserved_resources_is_sent_alone() {
        let (view, worker) = (view(&[TWO, THREE]), Worker::new(capacity(4_000)));
        let mut own = OwnAdvert::new(3, String::new(), String::new(), Vec::new());
        let mut whole = |ms, change: fn(&mut Advert)| {
            own.last.iter_mut().for_each(change);
            let sent = did(|out| drop(own.next_advert(at(ms), &worker, &view, out))).sends;
            Vec::from_iter(sent.iter().map(|(_, message)| matches!(message, Message::Advert(_))))
        };
        assert_eq!(whole(0, |_| ()), [true, true]);
        assert_eq!(whole(100, |last| last.used.cpu_milli = 1), [false, false]);
        assert_eq!(whole(200, |last| last.bundles.push([1; 8])), [true, true]);
        assert_eq!(whole(60_200, |_| ()), [true, true]);
    }

    /// The view of `ME` with `count` other nodes, all alive and connected.
    fn view_of(count: u8) -> View {
        let mut view = View::new(ME);
        for number in 2..count + 2 {
            let seen = NodeView { liveness: Some(Liveness::Alive), connected: true, ..NodeView::default() };
            view.nodes.insert(NodeId([number; 32]), seen);
        }
        view
    }

    #[test]
    fn a_change_waits_while_the_log_is_congested() {
        let (view, worker) = (view_of(50), Worker::new(capacity(4_000)));
        let mut own = OwnAdvert::new(1, String::new(), String::new(), Vec::new());
        own.set_log_delay(Duration::from_secs(2));
        for (ms, count) in [(0, 50), (10_000, 0), (17_999, 0), (18_000, 50)] {
            assert_eq!(did(|out| drop(own.next_advert(at(ms), &worker, &view, out))).sends.len(), count, "{ms} ms");
            own.set_bundles(vec![[1; 8]]);
        }
    }

    #[test]
    fn in_a_large_cluster_nodes_with_waiting_jobs_get_changes_first() {
        let mut worker = Worker::new(capacity(4_000));
        let demand = Demand {
            group: group(1),
            waiting: 1,
            requirement: Requirement::default(),
            user: "ada".to_owned(),
            project: "digits".to_owned(),
            priority: 0,
            submitted_unix_ms: 0,
        };
        worker.pull_mut().on_demands(at(0), TWO, vec![demand]);
        for (peers, expected) in [
            (16, [(0, 16), (99, 0), (100, 16), (2_000, 0), (60_099, 0), (60_100, 16)]),
            (50, [(0, 50), (99, 0), (100, 1), (1_999, 0), (2_000, 50), (62_000, 50)]),
        ] {
            let (view, mut own) = (view_of(peers), OwnAdvert::new(1, String::new(), String::new(), Vec::new()));
            for (ms, count) in expected {
                let last = did(|out| drop(own.next_advert(at(ms), &worker, &view, out)));
                assert_eq!(last.sends.len(), count, "{peers} peers after {ms} ms");
                assert!(count != 1 || last.sends[0].0 == TWO);
                own.set_bundles(vec![[1; 8]]);
            }
        }
    }
}

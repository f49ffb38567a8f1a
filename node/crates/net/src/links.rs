//! Selects the connection that carries the frames if there are several connections to one peer.
//!
//! Two nodes that dial each other at the same time get two connections. The node with the smaller id is the *leader*.
//! It selects one connection, marks it with an empty frame right after its hello, and closes the others. The other node
//! sends only on the marked connection. Therefore closing the others loses no frames, and the selection is stable
//! because only one side decides. This code is pure: the behaviour reports events and executes the returned steps.

use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use libp2p::swarm::ConnectionId;

use super::hello::Hello;
use super::transport::DIAL_TIMEOUT;

/// Maximum time between two connections that result from simultaneous dials. A node does not dial a connected peer. If
/// a second connection comes later than this, the peer has lost the first one.
const CROSSING_MAX: Duration = DIAL_TIMEOUT.saturating_mul(2);

#[derive(Debug, Default)]
pub(super) struct Links {
    links: Vec<PeerLink>,
    chosen: Option<ConnectionId>,
}

#[derive(Debug)]
struct PeerLink {
    id: ConnectionId,
    dialled_here: bool,
    since: Instant,
    /// The address of the peer, as this node sees it.
    remote: Multiaddr,
    hello: Option<Hello>,
}

/// An action for the behaviour. Actions must be executed in order.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LinkAction {
    /// Send frames on this connection from now on. With `mark`, send the empty frame first.
    Use { id: ConnectionId, mark: bool },
    /// Close the connection, because it is not needed.
    Close(ConnectionId),
    /// Inform the application that the peer is connected.
    Up { hello: Hello, remote: Multiaddr, dialled_here: bool },
    /// Inform the application that the peer is disconnected. Frames that were on their way may be lost.
    Down,
}

impl Links {
    pub(super) fn is_chosen(&self, id: ConnectionId) -> bool {
        self.chosen == Some(id)
    }

    pub(super) fn is_up(&self) -> bool {
        self.chosen.is_some()
    }

    pub(super) fn on_established(&mut self, id: ConnectionId, dialled_here: bool, remote: Multiaddr, now: Instant) {
        self.links.push(PeerLink { id, dialled_here, since: now, remote, hello: None });
    }

    /// Handles the peer's hello on connection `id`. `leads` says whether this node is the leader.
    pub(super) fn on_hello(&mut self, id: ConnectionId, hello: Hello, leads: bool, now: Instant) -> Vec<LinkAction> {
        let Some(link) = self.links.iter_mut().find(|link| link.id == id) else {
            return Vec::new();
        };
        link.hello = Some(hello);
        if !leads {
            return Vec::new();
        }
        let Some(chosen) = self.chosen else {
            return self.choose(id, true);
        };
        if self.supersedes(id, chosen, now) {
            let mut steps = vec![LinkAction::Close(chosen), LinkAction::Down];
            steps.extend(self.choose(id, true));
            steps
        } else {
            vec![LinkAction::Close(id)]
        }
    }

    /// Handles the mark of the leading peer on connection `id`.
    pub(super) fn on_selected(&mut self, id: ConnectionId, leads: bool) -> Vec<LinkAction> {
        let greeted = self.links.iter().any(|link| link.id == id && link.hello.is_some());
        if leads || !greeted {
            // Only the leader may send marks, and only after its hello.
            return vec![LinkAction::Close(id)];
        }
        let mut steps = Vec::new();
        match self.chosen {
            Some(chosen) if chosen == id => return steps,
            Some(chosen) => steps.extend([LinkAction::Close(chosen), LinkAction::Down]),
            None => {}
        }
        steps.extend(self.choose(id, false));
        steps
    }

    /// Handles a closed connection. There is no other connection to switch to: the leader has closed the others, or
    /// their hello is still missing.
    pub(super) fn on_closed(&mut self, id: ConnectionId) -> Vec<LinkAction> {
        self.links.retain(|link| link.id != id);
        if self.chosen != Some(id) {
            return Vec::new();
        }
        self.chosen = None;
        vec![LinkAction::Down]
    }

    fn choose(&mut self, id: ConnectionId, mark: bool) -> Vec<LinkAction> {
        self.chosen = Some(id);
        let Some(link) = self.links.iter().find(|link| link.id == id) else {
            return Vec::new();
        };
        let Some(hello) = link.hello.clone() else {
            return Vec::new();
        };
        let up = LinkAction::Up { hello, remote: link.remote.clone(), dialled_here: link.dialled_here };
        vec![LinkAction::Use { id, mark }, up]
    }

    /// Whether `new` proves that the peer has lost the connection `old`. This is the case if the peer was restarted, if
    /// the same side dialled again, or if the second dial was too late to be simultaneous.
    fn supersedes(&self, new: ConnectionId, old: ConnectionId, now: Instant) -> bool {
        let find = |id| self.links.iter().find(|link| link.id == id);
        let (Some(new), Some(old)) = (find(new), find(old)) else {
            return true;
        };
        let session = |link: &PeerLink| link.hello.as_ref().map(|hello| hello.session);
        session(new) != session(old)
            || new.dialled_here == old.dialled_here
            || now.duration_since(old.since) > CROSSING_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hello::tests::sample;

    fn id(number: usize) -> ConnectionId {
        ConnectionId::new_unchecked(number)
    }

    fn up(session: u64, dialled_here: bool) -> LinkAction {
        LinkAction::Up { hello: sample(session), remote: Multiaddr::empty(), dialled_here }
    }

    fn mark(number: usize) -> LinkAction {
        LinkAction::Use { id: id(number), mark: true }
    }

    struct Fixture {
        links: Links,
        now: Instant,
    }

    impl Fixture {
        fn with(connections: &[(usize, bool)]) -> Self {
            let mut fixture = Self { links: Links::default(), now: Instant::now() };
            for &(number, dialled_here) in connections {
                fixture.links.on_established(id(number), dialled_here, Multiaddr::empty(), fixture.now);
            }
            fixture
        }

        fn hello(&mut self, number: usize, session: u64, leads: bool) -> Vec<LinkAction> {
            self.links.on_hello(id(number), sample(session), leads, self.now)
        }
    }

    #[test]
    fn after_simultaneous_dials_the_leader_keeps_the_connection_with_the_first_hello() {
        let mut leader = Fixture::with(&[(1, true), (2, false)]);
        assert_eq!(leader.hello(2, 7, true), [mark(2), up(7, false)]);
        assert_eq!(leader.hello(1, 7, true), [LinkAction::Close(id(1))]);
        assert_eq!(leader.links.on_closed(id(1)), []);
        assert!(leader.links.is_chosen(id(2)));
    }

    #[test]
    fn the_other_side_waits_for_the_mark() {
        let mut follower = Fixture::with(&[(1, true), (2, false)]);
        assert_eq!(follower.hello(1, 7, false), []);
        assert_eq!(follower.hello(2, 7, false), []);
        assert!(!follower.links.is_up());
        assert_eq!(
            follower.links.on_selected(id(2), false),
            [LinkAction::Use { id: id(2), mark: false }, up(7, false)]
        );
        assert_eq!(follower.links.on_selected(id(2), false), []);
        assert_eq!(follower.links.on_closed(id(1)), []);
    }

    #[test]
    fn a_restarted_peer_replaces_its_old_connection() {
        let mut leader = Fixture::with(&[(1, true), (2, false)]);
        leader.hello(1, 7, true);
        assert_eq!(leader.hello(2, 8, true), [LinkAction::Close(id(1)), LinkAction::Down, mark(2), up(8, false)]);
        assert_eq!(leader.links.on_closed(id(1)), []);
    }

    #[test]
    fn a_second_dial_by_the_same_side_shows_that_the_first_connection_is_lost() {
        let mut leader = Fixture::with(&[(1, false), (2, false)]);
        leader.hello(1, 7, true);
        assert_eq!(leader.hello(2, 7, true), [LinkAction::Close(id(1)), LinkAction::Down, mark(2), up(7, false)]);
    }

    #[test]
    fn a_much_later_dial_does_not_count_as_simultaneous() {
        let mut leader = Fixture::with(&[(1, true)]);
        leader.hello(1, 7, true);
        leader.now += CROSSING_MAX + Duration::from_millis(1);
        leader.links.on_established(id(2), false, Multiaddr::empty(), leader.now);
        assert_eq!(leader.hello(2, 7, true), [LinkAction::Close(id(1)), LinkAction::Down, mark(2), up(7, false)]);
    }

    #[test]
    fn after_the_selected_connection_closes_the_next_one_with_a_hello_replaces_it() {
        let mut leader = Fixture::with(&[(1, true), (2, false)]);
        leader.hello(1, 7, true);
        assert_eq!(leader.links.on_closed(id(1)), [LinkAction::Down]);
        assert_eq!(leader.hello(2, 7, true), [mark(2), up(7, false)]);
        assert_eq!(leader.links.on_closed(id(2)), [LinkAction::Down]);
        assert!(!leader.links.is_up());
    }

    #[test]
    fn an_unexpected_mark_closes_the_connection() {
        let mut leader = Fixture::with(&[(1, true)]);
        assert_eq!(leader.links.on_selected(id(1), true), [LinkAction::Close(id(1))]);
        assert_eq!(leader.links.on_selected(id(1), false), [LinkAction::Close(id(1))]);
    }
}

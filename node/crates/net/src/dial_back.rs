//! Bulk connections to nodes that cannot be dialled. Such a node is asked over its control connection to dial this one.
//!
//! This code is pure: the bulk actor reports what happens, and does what is due.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use proto::NodeId;

use super::transport::DIAL_TIMEOUT;

/// In the hello of a node: it dials back. A control frame with exactly this text asks it to do so.
pub(super) const DIAL_BACK: &str = "/fnode/dial-back/1";
/// Time between two looks at the pending connections.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A dial that takes longer than this has probably met a firewall. Waiting for its timeout would delay every request.
const ASK_AFTER: Duration = Duration::from_millis(250);

/// The requests that wait for a connection, by peer.
pub(super) struct PendingConnections<T>(HashMap<NodeId, PendingConnection<T>>);

struct PendingConnection<T> {
    requests: Vec<T>,
    since: Instant,
    is_dialling: bool,
    asked_at: Option<Instant>,
}

/// What the bulk actor has to do about a peer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DueAction<T> {
    Ask(NodeId),
    GiveUp(NodeId, Vec<T>),
}

impl<T> PendingConnections<T> {
    pub(super) fn new() -> Self {
        Self(HashMap::new())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    pub(super) fn request_count(&self) -> usize {
        self.0.values().map(|pending| pending.requests.len()).sum()
    }

    /// Adds a request. Returns whether it is the first one for this peer.
    pub(super) fn push(&mut self, node: NodeId, request: T, now: Instant) -> bool {
        let new = || PendingConnection { requests: Vec::new(), since: now, is_dialling: false, asked_at: None };
        let pending = self.0.entry(node).or_insert_with(new);
        pending.requests.push(request);
        pending.requests.len() == 1
    }

    pub(super) fn set_dialling(&mut self, node: NodeId, is_dialling: bool) {
        if let Some(pending) = self.0.get_mut(&node) {
            pending.is_dialling = is_dialling;
        }
    }

    pub(super) fn take(&mut self, node: NodeId) -> Vec<T> {
        self.0.remove(&node).map(|pending| pending.requests).unwrap_or_default()
    }

    /// `can_ask` says whether a peer has a control connection.
    pub(super) fn take_due(&mut self, now: Instant, can_ask: impl Fn(NodeId) -> bool) -> Vec<DueAction<T>> {
        let mut due = Vec::new();
        self.0.retain(|&node, pending| {
            let is_slow = !pending.is_dialling || now >= pending.since + ASK_AFTER;
            if can_ask(node) && pending.asked_at.is_none() && is_slow {
                pending.asked_at = Some(now);
                due.push(DueAction::Ask(node));
            }
            let may_call = can_ask(node) && pending.asked_at.is_some_and(|at| now < at + DIAL_TIMEOUT);
            if !pending.is_dialling && !may_call {
                due.push(DueAction::GiveUp(node, std::mem::take(&mut pending.requests)));
            }
            pending.is_dialling || may_call
        });
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn waiting(now: Instant, is_dialling: bool) -> PendingConnections<u8> {
        let mut pending = PendingConnections::new();
        assert!(pending.push(NODE, 1, now) && !pending.push(NODE, 2, now));
        pending.set_dialling(NODE, is_dialling);
        pending
    }

    #[test]
    fn a_peer_is_asked_once_if_the_dial_is_slow() {
        let now = Instant::now();
        let mut pending = waiting(now, true);
        assert_eq!(pending.take_due(now, |_| true), []);
        assert_eq!(pending.take_due(now + ASK_AFTER, |_| true), [DueAction::Ask(NODE)]);
        pending.set_dialling(NODE, false);
        assert_eq!(pending.take_due(now + DIAL_TIMEOUT, |_| true), []);
        assert_eq!(pending.take_due(now + ASK_AFTER + DIAL_TIMEOUT, |_| true), [DueAction::GiveUp(NODE, vec![1, 2])]);
        assert!(pending.is_empty());
    }

    #[test]
    fn the_wait_ends_with_the_control_connection() {
        let now = Instant::now();
        let mut pending = waiting(now, false);
        assert_eq!(pending.take_due(now, |_| true), [DueAction::Ask(NODE)]);
        assert_eq!(pending.take_due(now, |_| false), [DueAction::GiveUp(NODE, vec![1, 2])]);
    }
}

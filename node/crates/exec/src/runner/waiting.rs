//! Orders that wait for the server of a warm start.

use std::collections::{BTreeSet, VecDeque};

use proto::AttemptId;

use super::warm::WarmKey;
use crate::protocol::JobOrder;

#[derive(Debug, Default)]
pub(super) struct WaitingOrders {
    /// Orders that wait for a server, oldest first.
    held: VecDeque<(WarmKey, JobOrder)>,
    ids: BTreeSet<AttemptId>,
}

impl WaitingOrders {
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether there is an order for this attempt.
    pub(super) fn contains(&self, id: AttemptId) -> bool {
        self.ids.contains(&id)
    }

    /// The attempts of all orders, sorted.
    pub(super) fn ids(&self) -> impl Iterator<Item = AttemptId> + '_ {
        self.ids.iter().copied()
    }

    /// Stores `order` until the server of `key` is ready or has failed.
    pub(super) fn hold(&mut self, order: JobOrder, key: WarmKey) {
        self.ids.insert(order.start.attempt);
        self.held.push_back((key, order));
    }

    /// Removes and returns the next order that is ready. `is_pending` says whether a server is still busy.
    pub(super) fn next_ready(&mut self, is_pending: impl Fn(&WarmKey) -> bool) -> Option<JobOrder> {
        let at = self.held.iter().position(|(key, _)| !is_pending(key))?;
        let (_, order) = self.held.remove(at)?;
        self.ids.remove(&order.start.attempt);
        Some(order)
    }

    /// Returns whether the attempt had an order.
    pub(super) fn remove(&mut self, id: AttemptId) -> bool {
        self.held.retain(|(_, order)| order.start.attempt != id);
        self.ids.remove(&id)
    }
}

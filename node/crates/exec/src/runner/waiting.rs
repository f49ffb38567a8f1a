//! Orders that start when another attempt ends. The daemon has already given them the reservation of that attempt. The
//! runner only ensures the order. Orders also wait here for the server of a warm start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::AttemptId;

use super::warm::WarmKey;
use crate::protocol::JobOrder;

/// Orders that wait for another attempt, and orders that are ready to start.
#[derive(Debug, Default)]
pub(super) struct WaitingOrders {
    /// The waiting orders by the attempt that they wait for. The lists are never empty.
    orders: BTreeMap<AttemptId, Vec<JobOrder>>,
    ready: VecDeque<JobOrder>,
    /// Orders that wait for a server, oldest first.
    held: VecDeque<(WarmKey, JobOrder)>,
    ids: BTreeSet<AttemptId>,
}

impl WaitingOrders {
    /// The number of orders, including those that are ready.
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether there is an order for this attempt.
    pub(super) fn contains(&self, id: AttemptId) -> bool {
        self.ids.contains(&id)
    }

    /// Whether the order for this attempt waits for another attempt.
    pub(super) fn is_successor(&self, id: AttemptId) -> bool {
        self.orders.values().flatten().any(|order| order.start.attempt == id)
    }

    /// The attempts of all orders, sorted.
    pub(super) fn ids(&self) -> impl Iterator<Item = AttemptId> + '_ {
        self.ids.iter().copied()
    }

    /// Stores `order` until the attempt `after` has ended.
    pub(super) fn add(&mut self, order: JobOrder, after: AttemptId) {
        self.ids.insert(order.start.attempt);
        self.orders.entry(after).or_default().push(order);
    }

    /// Marks the orders that waited for `id` as ready.
    pub(super) fn on_ended(&mut self, id: AttemptId) {
        self.ready.extend(self.orders.remove(&id).into_iter().flatten());
    }

    /// Marks the order of `id` as ready, if it waits for another attempt.
    pub(super) fn release(&mut self, id: AttemptId) {
        let order = self.take_successor(id);
        self.ready.extend(order);
    }

    /// Removes and returns all orders that wait for another attempt.
    pub(super) fn take_successors(&mut self) -> Vec<JobOrder> {
        let orders: Vec<JobOrder> = std::mem::take(&mut self.orders).into_values().flatten().collect();
        for order in &orders {
            self.ids.remove(&order.start.attempt);
        }
        orders
    }

    fn take_successor(&mut self, id: AttemptId) -> Option<JobOrder> {
        let mut found = None;
        self.orders.retain(|_, orders| {
            found = found.take().or_else(|| orders.extract_if(.., |order| order.start.attempt == id).next());
            !orders.is_empty()
        });
        found
    }

    /// Stores `order` until the server of `key` is ready or has failed.
    pub(super) fn hold(&mut self, order: JobOrder, key: WarmKey) {
        self.ids.insert(order.start.attempt);
        self.held.push_back((key, order));
    }

    /// Removes and returns the next order that is ready. `is_pending` says whether a server is still busy.
    pub(super) fn next_ready(&mut self, is_pending: impl Fn(&WarmKey) -> bool) -> Option<JobOrder> {
        let order = match self.held.iter().position(|(key, _)| !is_pending(key)) {
            Some(at) => self.held.remove(at)?.1,
            None => self.ready.pop_front()?,
        };
        self.ids.remove(&order.start.attempt);
        Some(order)
    }

    /// Removes and returns the order of an attempt.
    pub(super) fn remove(&mut self, id: AttemptId) -> Option<JobOrder> {
        self.ids.take(&id)?;
        if let Some(at) = self.ready.iter().position(|order| order.start.attempt == id) {
            return self.ready.remove(at);
        }
        match self.held.iter().position(|(_, order)| order.start.attempt == id) {
            Some(at) => self.held.remove(at).map(|(_, order)| order),
            None => self.take_successor(id),
        }
    }
}

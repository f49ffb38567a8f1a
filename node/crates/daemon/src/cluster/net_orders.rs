//! Passes orders of the event loop to the network: whom to connect to, and whom to let in. The event loop must never
//! wait, because its heartbeats must be in time. Therefore a task of its own hands over the orders, one after the other.

use tokio::sync::mpsc;

use crate::spawn;
use net::{NetCommand, NetHandle};

/// A queue of orders. It has no limit, because a lost order could let a removed node in. It stays short: the network
/// takes orders at once, and there are only a few for each change of the members.
#[derive(Clone)]
pub(crate) struct NetOrders {
    queue: mpsc::UnboundedSender<NetCommand>,
}

impl NetOrders {
    /// Starts the task. It ends when the network is shut down.
    pub(crate) fn start(net: NetHandle) -> Self {
        let (queue, mut orders) = mpsc::unbounded_channel();
        spawn::task(async move {
            while let Some(order) = orders.recv().await {
                if net.order(order).await.is_err() {
                    return;
                }
            }
        });
        Self { queue }
    }

    pub(crate) fn send(&self, order: NetCommand) {
        // Sending fails if the network was shut down. Then there is nothing left to order.
        let _ = self.queue.send(order);
    }
}

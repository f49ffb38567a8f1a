//! Passes orders of the event loop to the network: whom to connect to, and whom to let in. The event loop must never
//! wait, because its heartbeats must be in time. Therefore a task of its own hands over the orders, one after the other.

use std::collections::BTreeSet;
use std::pin::Pin;

use proto::{ClusterId, NodeId};
use tokio::sync::mpsc;

use crate::spawn;
use net::{GateRules, Multiaddr, NetClosed, NetHandle};

type NetOrder = Pin<Box<dyn Future<Output = Result<(), NetClosed>> + Send>>;

/// A queue of orders. It has no limit, because a lost order could let a removed node in. It stays short: the network
/// takes orders at once, and there are only a few for each change of the members.
#[derive(Clone)]
pub(crate) struct NetOrders {
    net: NetHandle,
    queue: mpsc::UnboundedSender<NetOrder>,
}

impl NetOrders {
    /// Starts the task. It ends when the network is shut down.
    pub(crate) fn start(net: NetHandle) -> Self {
        let (queue, mut orders) = mpsc::unbounded_channel::<NetOrder>();
        spawn::task(async move {
            while let Some(order) = orders.recv().await {
                if order.await.is_err() {
                    return;
                }
            }
        });
        Self { net, queue }
    }

    /// See [`NetHandle::learn_addrs`].
    pub(crate) fn learn_addrs(&self, node: NodeId, addrs: Vec<Multiaddr>) {
        self.order(|net| async move { net.learn_addrs(node, addrs).await });
    }

    /// See [`NetHandle::keep_connected`].
    pub(crate) fn keep_connected(&self, nodes: BTreeSet<NodeId>) {
        self.order(|net| async move { net.keep_connected(nodes).await });
    }

    /// See [`NetHandle::forget`].
    pub(crate) fn forget(&self, node: NodeId) {
        self.order(move |net| async move { net.forget(node).await });
    }

    /// See [`NetHandle::disconnect`].
    pub(crate) fn disconnect(&self, node: NodeId) {
        self.order(move |net| async move { net.disconnect(node).await });
    }

    /// See [`NetHandle::set_gate`].
    pub(crate) fn set_gate(&self, cluster: ClusterId, rules: GateRules) {
        self.order(move |net| async move { net.set_gate(cluster, rules).await });
    }

    fn order<F>(&self, order: impl FnOnce(NetHandle) -> F)
    where
        F: Future<Output = Result<(), NetClosed>> + Send + 'static,
    {
        // Sending fails if the network was shut down. Then there is nothing left to order.
        let _ = self.queue.send(Box::pin(order(self.net.clone())));
    }
}

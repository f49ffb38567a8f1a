//! What every feature of the daemon needs: the data directory, the stores, the network, and the identity of this node.
//! Features receive it when the daemon starts. State that belongs to one feature is in the folder of that feature.

use proto::{ClusterId, NodeId};
use tokio::sync::broadcast;

use crate::handle::NodeNews;
use crate::home::Home;
use crate::replication::fetch::BlobLink;
use blobs::BlobStore;
use net::NetHandle;
use store::Store;

pub(crate) struct Services {
    pub(crate) home: Home,
    pub(crate) me: NodeId,
    pub(crate) name: String,
    /// The ID and the name of the cluster.
    pub(crate) cluster: (ClusterId, String),
    pub(crate) store: Store,
    pub(crate) blobs: BlobStore,
    /// Fetches missing blobs from other nodes.
    pub(crate) blob_link: BlobLink,
    pub(crate) net: NetHandle,
    pub(crate) changes: crate::changes::Changes,
    pub(crate) counters: crate::counters::Counters,
    pub(crate) journals: crate::journals::Journals,
    pub(crate) news: broadcast::Sender<NodeNews>,
}

impl Services {
    /// Logs a warning and shows it to users who follow the events of this node.
    pub(crate) fn notice(&self, text: String) {
        tracing::warn!("{text}");
        // Sending fails if nobody listens, which is fine.
        let _ = self.news.send(NodeNews::Notice { text });
    }
}

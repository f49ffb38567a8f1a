//! Copies of files and of the log on several nodes. This folder fetches missing files, and makes second copies
//! and snapshots. `proto::output_replication` decides which node keeps a copy.

pub(crate) mod catch_up;
pub(crate) mod copies;
mod fetch;
pub(crate) mod mending;
pub(crate) mod snapshots;

use std::sync::Arc;

use proto::log::VersionVector;
use tokio::sync::watch;

use crate::context::Context;
use crate::replication::copies::Copying;

/// The state of replication on this node.
pub struct Replication {
    context: Arc<Context>,
    copying: Copying,
    /// The log entries that are on this node's disk.
    written: watch::Sender<VersionVector>,
    /// The answers of peers to requests for small blobs.
    small_blobs: tokio::sync::broadcast::Sender<(proto::NodeId, Vec<Vec<u8>>)>,
}

impl Replication {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            copying: Copying::new(&context.blob_link),
            context,
            written: watch::Sender::new(VersionVector::default()),
            small_blobs: tokio::sync::broadcast::Sender::new(1),
        }
    }

    /// Records that these log entries are on this node's disk now.
    pub(crate) fn on_entries_written(&self, entries: &VersionVector) {
        if !entries.is_empty() {
            self.written.send_modify(|written| written.join(entries));
        }
    }

    /// The entries of this node's own logs that are on its disk.
    pub(crate) fn own_entries_written(&self) -> VersionVector {
        VersionVector(self.written.borrow().of(self.context.me).map(|head| (head.log, head.seq)).collect())
    }

    /// Number of second copies that this node still has to make.
    pub(crate) fn own_copies_pending(&self) -> u64 {
        self.copying.pending()
    }

    pub(crate) fn set_copies_pending(&self, pending: usize) {
        self.copying.set_pending(pending);
    }
}

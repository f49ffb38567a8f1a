//! Copies of files and of the log on several nodes. This folder fetches missing files, and makes second copies
//! and snapshots. It also finds out which nodes have a file. The folder `keeper` repairs lost copies.

pub(crate) mod catch_up;
mod copies;
mod fetch;
pub(crate) mod holdings;
pub(crate) mod mending;
pub(crate) mod secret_copies;
pub(crate) mod snapshots;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proto::log::VersionVector;
use tokio::sync::watch;

use crate::context::Context;

/// The state of replication on this node.
pub struct Replication {
    context: Arc<Context>,
    /// Number of copies of new files that this node still has to make.
    pending: AtomicU64,
    pub(crate) blobs_max: Option<proto::ByteSize>,
    own: Mutex<holdings::OwnFiles>,
    /// Held while the names of secrets change.
    publishing: tokio::sync::Mutex<()>,
    /// The log entries that are on this node's disk.
    written: watch::Sender<VersionVector>,
    /// The answers of peers to requests for small blobs.
    small_blobs: tokio::sync::broadcast::Sender<(proto::NodeId, Vec<Vec<u8>>)>,
}

impl Replication {
    pub(crate) fn new(context: Arc<Context>, blobs_max: Option<proto::ByteSize>) -> Self {
        Self {
            pending: AtomicU64::new(0),
            blobs_max,
            own: Mutex::default(),
            publishing: Default::default(),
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
        self.pending.load(Ordering::Relaxed)
    }

    pub(crate) fn set_copies_pending(&self, pending: usize) {
        self.pending.store(pending as u64, Ordering::Relaxed);
    }
}

//! Copies of files and of the log on several nodes. This folder fetches missing files, and makes second copies
//! and snapshots. It also finds out which nodes have a file. The folder `keeper` repairs lost copies.

pub(crate) mod catch_up;
mod copies;
mod fetch;
pub(crate) mod holdings;
pub(crate) mod mending;
pub(crate) mod snapshots;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use proto::history::log::VersionVector;
use tokio::sync::watch;

use crate::context::Context;

/// The state of replication on this node.
pub struct Replication {
    context: Arc<Context>,
    /// Number of copies of new files that this node still has to make.
    pending: AtomicU64,
    pub(crate) blobs_max: Option<proto::ByteSize>,
    own: Mutex<holdings::OwnFiles>,
    /// Whether this daemon has caught up with a peer since its start.
    has_met_peer: AtomicBool,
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
            has_met_peer: AtomicBool::new(false),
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

    /// The entries on this node's disk that this node or `asker` has written. The asker may have lost some of its own.
    pub(crate) fn entries_written(&self, asker: proto::NodeId) -> VersionVector {
        let written = self.written.borrow();
        VersionVector(written.of(self.context.me).chain(written.of(asker)).map(|head| (head.log, head.seq)).collect())
    }

    /// Number of second copies that this node still has to make.
    pub(crate) fn own_copies_pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    pub(crate) fn set_copies_pending(&self, pending: usize) {
        self.pending.store(pending as u64, Ordering::Relaxed);
    }
}

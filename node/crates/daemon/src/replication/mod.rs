//! Copies of files and of the log on several nodes. This folder fetches missing files, makes second copies and
//! snapshots, and knows which files are still needed (`references.rs`). `proto::output_replication` decides which node
//! keeps a copy.

pub(crate) mod bundle;
pub(crate) mod catch_up;
pub(crate) mod copies;
pub(crate) mod fetch;
pub(crate) mod rate;
pub(crate) mod references;
pub(crate) mod snapshots;

use std::sync::Arc;

use proto::log::VersionVector;
use proto::{ByteSize, GroupId};
use tokio::sync::watch;

use crate::replication::copies::Copying;
use crate::replication::references::RecentEnds;
use crate::services::Services;

/// The state of replication on this node.
pub(crate) struct Replication {
    services: Arc<Services>,
    copying: Copying,
    recent_ends: RecentEnds,
    /// The log entries that are on this node's disk.
    written: watch::Sender<VersionVector>,
}

impl Replication {
    /// Copies that nobody waits for are made with at most `copy_rate` bytes per second.
    pub(crate) fn new(services: Arc<Services>, copy_rate: ByteSize) -> Self {
        Self {
            copying: Copying::new(&services.blob_link, copy_rate),
            services,
            recent_ends: RecentEnds::default(),
            written: watch::Sender::new(VersionVector::default()),
        }
    }

    /// Records that all jobs of `group` have just ended.
    pub(crate) fn on_group_ended(&self, group: GroupId) {
        self.recent_ends.note(group, std::time::Instant::now());
    }

    /// Records that these log entries are on this node's disk now.
    pub(crate) fn on_entries_written(&self, entries: &VersionVector) {
        if !entries.is_empty() {
            self.written.send_modify(|written| written.join(entries));
        }
    }

    /// The entries of this node's own logs that are on its disk.
    pub(crate) fn own_entries_written(&self) -> VersionVector {
        VersionVector(self.written.borrow().of(self.services.me).map(|head| (head.log, head.seq)).collect())
    }

    /// Number of second copies that this node still has to make.
    pub(crate) fn copies_pending(&self) -> u64 {
        self.copying.pending()
    }

    pub(crate) fn set_copies_pending(&self, pending: usize) {
        self.copying.set_pending(pending);
    }
}

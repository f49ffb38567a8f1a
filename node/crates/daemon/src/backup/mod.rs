//! Backups of the whole cluster in a directory or an object store. `save.rs` makes one while the cluster runs, `restore.rs`
//! makes a new data directory from one, and `extract.rs` copies one job or version out of one.
//! `repository.rs` has the layout of the place.

mod batches;
mod contents;
mod extract;
mod lock;
mod mounts;
mod opened;
mod repository;
mod restore;
mod save;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::history::entry::Identity;

use crate::context::Context;
use crate::private::PrivateValues;
use crate::versions::Versions;
pub use extract::{BackupItem, ExtractedItem};
pub use opened::OpenBackup;
pub use repository::Repository;
pub use restore::{RestoreOptions, RestoreReport, check, restore};

/// Files up to this size in bytes are copied [`SMALL_AT_ONCE`] at a time, and larger ones one after another.
const SMALL_MAX: u64 = 64 << 20;
const SMALL_AT_ONCE: usize = 16;
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// Makes the backups that users ask this node for.
pub struct Backups {
    context: Arc<Context>,
    versions: Arc<Versions>,
    private: Arc<PrivateValues>,
    signer: Identity,
    /// Held during a backup.
    running: Arc<tokio::sync::Mutex<()>>,
}

impl Backups {
    pub(crate) fn new(
        context: Arc<Context>,
        versions: Arc<Versions>,
        private: Arc<PrivateValues>,
        signer: Identity,
    ) -> Self {
        Self { context, versions, private, signer, running: Default::default() }
    }
}

/// Gets the bytes that are copied, and the total.
pub type OnProgress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// Counts the bytes of files that are copied at the same time.
struct Meter<'a> {
    done: AtomicU64,
    total: u64,
    report: OnProgress<'a>,
}

impl Meter<'_> {
    /// For a file that is copied again.
    fn take_back(&self, size: u64) {
        self.done.fetch_sub(size, Ordering::Relaxed);
    }

    /// Waits for the copy of a file. `so_far` tells how many of its bytes are copied.
    async fn follow<T>(&self, size: u64, so_far: impl Fn() -> u64, copy: impl Future<Output = T>) -> T {
        let mut copy = std::pin::pin!(copy);
        loop {
            if let Ok(result) = tokio::time::timeout(PROGRESS_EVERY, &mut copy).await {
                (self.report)(self.done.fetch_add(size, Ordering::Relaxed) + size, self.total);
                return result;
            }
            (self.report)(self.done.load(Ordering::Relaxed) + so_far(), self.total);
        }
    }
}

//! What users and projects use, for their quotas.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::people::UsageInfo;
use daemon::NodeHandle;
use proto::people::{Holder, Ledger};
use tokio::sync::Mutex;

use crate::error::ApiError;
use crate::mlflow::registered_sizes;
use crate::storage_quota::StoredBytes;

/// If reading all versions takes longer than this, the result is shown for a minute. Quotas always use new numbers.
const SLOW: Duration = Duration::from_millis(500);
const SHOWN_FOR: Duration = Duration::from_secs(60);

static SHOWN: Mutex<Option<(Instant, Arc<StoredBytes>)>> = Mutex::const_new(None);

pub(super) struct AllUsage {
    ledger: Ledger,
    stored: Arc<StoredBytes>,
}

impl AllUsage {
    pub(super) async fn read(node: &NodeHandle) -> Result<Self, ApiError> {
        let (ledger, mut shown) = (node.ledger().await?, SHOWN.lock().await);
        if let Some((_, stored)) = shown.as_ref().filter(|(read_at, _)| read_at.elapsed() < SHOWN_FOR) {
            return Ok(Self { ledger, stored: stored.clone() });
        }
        let (began, stored) = (Instant::now(), Arc::new(StoredBytes::read(node, registered_sizes).await?));
        *shown = (began.elapsed() > SLOW).then(|| (Instant::now(), stored.clone()));
        Ok(Self { ledger, stored })
    }

    /// The users who have unfinished jobs or data.
    pub(super) fn users(&self) -> impl Iterator<Item = &String> {
        self.ledger.users.keys().chain(self.stored.users.keys())
    }

    pub(super) fn of(&self, holder: &Holder) -> UsageInfo {
        let jobs = self.ledger.of(holder);
        UsageInfo {
            cpu_milli: jobs.cpu_milli,
            gpus: jobs.gpu_milli.div_ceil(1_000),
            gpu_milli: jobs.gpu_milli,
            queued: jobs.queued,
            stored_bytes: self.stored.of(holder),
        }
    }
}

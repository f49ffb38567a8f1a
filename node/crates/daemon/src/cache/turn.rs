//! A lease for long work that is no cached call, such as a download.

use std::sync::Arc;
use std::time::Duration;

use proto::{CacheKey, NodeId};

use crate::cache::Cache;
use crate::cache::single_flight::{LookupResult, end, want};
use crate::cache::trust::CacheClient;
use crate::error::NodeError;

const WAIT_MAX: Duration = Duration::from_secs(2);

/// The node renews the lease until this is dropped.
pub struct HeldLease(Arc<Cache>, u64);

/// Returns the turn, or else the node that has it.
///
/// # Errors
/// [`NodeError`] if something fails on this machine.
pub async fn take(cache: &Arc<Cache>, key: CacheKey) -> Result<Result<HeldLease, NodeId>, NodeError> {
    let (turn, anyone) =
        (HeldLease(cache.clone(), rand::random()), CacheClient { user: String::new(), uid: 0, is_job: false });
    cache.single_flight.begin(turn.1);
    // No function has this name, so others wait for as long as the work takes.
    Ok(match want(cache, turn.1, &anyone, key, "a turn", WAIT_MAX).await? {
        LookupResult::Busy { node, .. } => Err(node),
        _ => Ok(turn),
    })
}

impl Drop for HeldLease {
    fn drop(&mut self) {
        let (cache, number) = (self.0.clone(), self.1);
        if tokio::runtime::Handle::try_current().is_ok() {
            crate::spawn::task(async move { end(&cache, number).await });
        }
    }
}

//! Returns memory that the daemon no longer needs to the operating system, so that an idle node stays small.

use std::time::Duration;

use super::EVERY;
use crate::spawn;

/// Time after which the start is complete. Memory that only the start needed is then released.
const SETTLED: Duration = Duration::from_secs(4);
/// Interval between checks whether the process uses more memory.
const MEMORY_EVERY: Duration = Duration::from_secs(10);
/// Free memory is returned to the operating system if the process has grown by this number of bytes since the last
/// time.
const MEMORY_GROWTH: u64 = 24 << 20;

/// Returns free memory to the operating system if there is much of it. Runs until the node shuts down.
pub(crate) async fn release_free_memory() {
    let mut after_last = 0;
    loop {
        tokio::time::sleep(MEMORY_EVERY).await;
        let look = move || {
            if exec::footprint::resident_bytes() > after_last + MEMORY_GROWTH {
                exec::footprint::trim_free_memory();
                return exec::footprint::resident_bytes();
            }
            after_last.min(exec::footprint::resident_bytes())
        };
        match spawn::blocking(look).await {
            Ok(resident) => after_last = resident,
            Err(_) => return,
        }
    }
}

/// Releases memory that only the start or the hourly collection needed. Runs until the node shuts down.
pub(crate) async fn release_program_pages() {
    let mut wait = SETTLED;
    loop {
        tokio::time::sleep(wait).await;
        wait = EVERY;
        match spawn::blocking(exec::footprint::discard_program_pages).await {
            Ok(Ok(bytes)) => tracing::debug!(bytes, "released unused pages of the program"),
            Ok(Err(error)) => tracing::debug!(%error, "cannot release unused pages of the program"),
            Err(_) => return,
        }
    }
}

//! Returns memory that the daemon no longer needs to the operating system, so that an idle node stays small.

use std::time::Duration;

use crate::spawn;

/// Interval between checks whether the process uses more memory.
const MEMORY_EVERY: Duration = Duration::from_secs(10);
/// Free memory is returned to the operating system if the process has grown by this number of bytes since the last
/// time.
const MEMORY_GROWTH: u64 = 24 << 20;

/// Returns free memory to the operating system if there is much of it. Runs until the node shuts down.
pub(crate) async fn release_free_memory(blobs: blobs::BlobStore) {
    let mut after_last = 0;
    loop {
        tokio::time::sleep(MEMORY_EVERY).await;
        blobs.forget_manifest();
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

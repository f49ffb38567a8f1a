//! The memory of this process. A node is idle most of the time, and should then use little.

use std::fs;

/// Returns memory that the program has freed to the system. Otherwise the C library keeps it: after an array of a
/// million jobs, this would be hundreds of megabytes until the next restart.
pub fn trim_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: this only releases pages that no allocation uses, and takes the locks of the allocator.
    #[expect(unsafe_code, reason = "a function of the C library")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// The resident memory of this process in bytes. 0 if the system does not report it.
#[must_use]
pub fn resident_bytes() -> u64 {
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split_whitespace().nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0);
    pages.saturating_mul(rustix::param::page_size() as u64)
}

/// Resets the peak memory usage of this process to the current usage. On Linux, a child process starts with the peak of
/// its parent. Without this, every job would report at least the peak of the runner.
pub fn reset_peak_memory() {
    // Some containers do not have this file. Small jobs then report too much memory.
    let _ = fs::write("/proc/self/clear_refs", "5");
}

//! Reads the umask of the shell, and the scripts that a command runs.

use std::path::Path;

use api::submit::USUAL_UMASK;

const TEXT_MAX: u64 = 1 << 20;

/// Reading it with the system call would change it for other threads.
pub fn umask() -> u32 {
    let octal = job_files::processes::status_field(std::process::id(), "Umask:", 0);
    octal.and_then(|octal| u32::from_str_radix(&octal, 8).ok()).unwrap_or(USUAL_UMASK)
}

/// Empty if the file is missing or large.
pub(super) fn read(path: &Path) -> String {
    let is_small = path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() <= TEXT_MAX);
    let bytes = is_small.then(|| std::fs::read(path).ok()).flatten().unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

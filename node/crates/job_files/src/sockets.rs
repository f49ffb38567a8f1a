//! The sockets of a job's processes. A replica sends requests only to these.

use std::{fs, io};

use crate::processes::status_field;

/// The supervisor of a container lists its sockets in this file of `$TMPDIR`, one on each line.
pub const CONTAINER_FILE: &str = "container.sockets";
/// In that file: the container runs, so its engine holds the published port.
pub const PUBLISHED: &str = "published";

/// Stands for the sockets of a process that hides its descriptors, as a program with capabilities does.
#[must_use]
pub fn any_of_user(uid: &str) -> String {
    format!("user:{uid}")
}

/// Names such as `socket:[INODE]`.
#[must_use]
pub fn of_process(pid: u32) -> Vec<String> {
    let links: Vec<_> = match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(entries) => entries.map(|entry| fs::read_link(entry?.path())).collect(),
        Err(error) => vec![Err(error)],
    };
    if links.iter().any(|link| link.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)) {
        // A process that has ended looks the same, but has no memory.
        let uid = status_field(pid, "VmSize:", 0).and_then(|_| status_field(pid, "Uid:", 1));
        return uid.iter().map(|uid| any_of_user(uid)).collect();
    }
    links.iter().flatten().map(|link| link.display().to_string()).filter(|name| name.starts_with("socket:")).collect()
}

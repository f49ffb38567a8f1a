//! Reads what `/proc` says about a process, for all crates. A process may end at any moment, and its name may contain
//! any bytes. `procfs-core` parses the files.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;

use procfs_core::FromRead;
use procfs_core::process::{LimitValue, Limits, Stat};

/// Maximum size of a file in bytes. The largest is the environment, which the kernel limits to 6 MiB.
const FILE_MAX: u64 = 8 << 20;

/// The numbers of all visible processes, in ascending order.
///
/// # Errors
/// If `/proc` is not readable.
pub fn ids() -> io::Result<Vec<u32>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        if let Ok(id) = entry?.file_name().to_string_lossy().parse() {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Reads a file of `/proc/PID` with few system calls. Such files do not report their size.
///
/// # Errors
/// If the process has ended, or hides this file.
pub fn read(pid: u32, file: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(4 << 10);
    File::open(format!("/proc/{pid}/{file}"))?.take(FILE_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads and parses a file of `/proc/PID`.
///
/// # Errors
/// Those of [`read`]. The file of a process that is ending may also be incomplete.
pub fn parse<T: FromRead>(pid: u32, file: &str) -> io::Result<T> {
    T::from_read(read(pid, file)?.as_slice()).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// # Errors
/// If the process has ended.
pub fn stat(pid: u32) -> io::Result<Stat> {
    parse(pid, "stat")
}

/// # Errors
/// If the process has ended.
pub fn limits(pid: u32) -> io::Result<Limits> {
    parse(pid, "limits")
}

/// The number of a limit. `None` if it is unlimited.
#[must_use]
pub fn finite(limit: LimitValue) -> Option<u64> {
    match limit {
        LimitValue::Value(number) => Some(number),
        LimitValue::Unlimited => None,
    }
}

/// The hard limit on file locks, with which the runner marks the processes of a job. `None` if it is unlimited, or if
/// the process has ended.
#[must_use]
pub fn lock_limit(pid: u32) -> Option<u64> {
    finite(limits(pid).ok()?.max_file_locks.hard_limit)
}

/// The word at `place` after `name` in `/proc/PID/status`. The library refuses that file if the name of the process is
/// not UTF-8, which happens when the kernel cuts a name such as `train_all_sizeß` after 15 bytes.
#[must_use]
pub fn status_field(pid: u32, name: &str, place: usize) -> Option<String> {
    let bytes = read(pid, "status").ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().nth(place).map(str::to_owned)
}

/// The variables with which the program of a process was started.
pub struct ProcessVariables(Vec<u8>);

impl ProcessVariables {
    /// # Errors
    /// If the process has ended, or belongs to another user.
    pub fn read(pid: u32) -> io::Result<Self> {
        read(pid, "environ").map(Self)
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<OsString> {
        let mut all = self.0.split(|&byte| byte == 0);
        let value = all.find_map(|variable| variable.strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
        Some(OsStr::from_bytes(value).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_with_any_name_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("a) R (b c 1234ß");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut command = Command::new(program);
        command.env("SEED", "a=7").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // The answer shows that the program has started.
        child.stdin.as_mut().unwrap().write_all(b"echo\n").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pid = child.id();
        assert!(ids().unwrap().contains(&pid));
        assert_eq!(stat(pid).unwrap().comm, "a) R (b c 1234\u{fffd}");
        assert_eq!(status_field(pid, "PPid:", 0), Some(std::process::id().to_string()));
        assert_eq!(ProcessVariables::read(pid).unwrap().get("SEED"), Some("a=7".into()));
        assert_eq!(lock_limit(pid), rustix::process::getrlimit(rustix::process::Resource::Locks).maximum);
        child.wait().unwrap();
        assert!(stat(pid).is_err());
    }
}

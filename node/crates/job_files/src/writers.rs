//! Asks the kernel whether any process can still write to a file.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;

/// The command of `fcntl` that chooses the signal about a lease. `libc` does not have it for all targets.
const F_SETSIG: libc::c_int = 10;

/// Whether a process has the file open for writing, or has mapped it for writing. `file` must be open for reading
/// only. `None` if the file system cannot tell.
///
/// The kernel refuses a read lease for such a file (`fcntl(2)`). The lease is given back at once.
#[must_use]
pub fn is_open_for_writing(file: &File) -> Option<bool> {
    let control = |command, argument: libc::c_int| {
        // SAFETY: the descriptor is open, and these commands take an integer.
        #[expect(unsafe_code, reason = "rustix has no function for leases")]
        let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
        if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
    };
    // A writer that comes during the lease causes a signal. The default one would end this process.
    control(F_SETSIG, libc::SIGURG).ok()?;
    match control(libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).ok().map(|()| false),
        Err(error) => (error.kind() == io::ErrorKind::WouldBlock && !is_remote(file)).then_some(true),
    }
}

/// Whether a process has the file open for appending. This reads the descriptors of all visible processes.
#[must_use]
pub fn is_appended(file: &File) -> bool {
    let (Ok(path), Ok(meta)) = (fs::read_link(crate::path_of(file)), file.metadata()) else { return false };
    let appends = |process: &fs::DirEntry, open: &fs::DirEntry| {
        // The name comes first, because another file may be on a mount that hangs.
        fs::read_link(open.path()).ok().filter(|it| it.file_name() == path.file_name())?;
        let info = fs::read_to_string(process.path().join("fdinfo").join(open.file_name())).ok()?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        // Linux names the inode there since version 5.14.
        let inode =
            field("ino:").and_then(|it| it.parse().ok()).or_else(|| Some(fs::metadata(open.path()).ok()?.ino()));
        Some(inode? == meta.ino() && i32::from_str_radix(field("flags:")?, 8).ok()? & libc::O_APPEND != 0)
    };
    let entries = |path: std::path::PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    entries("/proc".into())
        .any(|process| entries(process.path().join("fd")).any(|it| appends(&process, &it) == Some(true)))
}

/// NFS and SMB refuse leases for files that nobody writes, too.
fn is_remote(file: &File) -> bool {
    let kind = rustix::fs::fstatfs(file).map(|found| i128::from(found.f_type) & 0xffff_ffff);
    matches!(kind, Ok(0x6969 | 0xff53_4d42 | 0xfe53_4d42))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_open_until_its_last_writer_closes_it() {
        let dir = tempfile::tempdir().unwrap();
        let writer = File::create(dir.path().join("model")).unwrap();
        let file = File::open(dir.path().join("model")).unwrap();
        assert_eq!(is_open_for_writing(&file), Some(true));
        drop(writer);
        assert_eq!(is_open_for_writing(&file), Some(false));
    }
}

//! Asks the kernel whether any process can still write to a file, or reach a directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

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

/// What leads into directories from outside: the working directories of other processes, and mounts.
pub struct WaysIn {
    /// Links in `/proc` with their targets.
    working: Vec<(PathBuf, PathBuf)>,
    /// The paths of mounted directories in their file systems.
    mounted: BTreeSet<PathBuf>,
}

impl WaysIn {
    /// Reads those that lead through a directory called `name`. This takes a few system calls for each visible process.
    #[must_use]
    pub fn below(name: &str) -> Self {
        let mut ways = Self { working: Vec::new(), mounted: BTreeSet::new() };
        let mut namespaces = BTreeSet::new();
        for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Ok(id) = process.file_name().to_string_lossy().parse::<u32>() else { continue };
            let link = process.path().join("cwd");
            // Following every link could wait for a server that is down.
            if let Ok(target) = fs::read_link(&link)
                && id != std::process::id()
                && target.iter().any(|part| part == name)
            {
                ways.working.push((link, target));
            }
            if namespace_of(&process.path()).is_some_and(|namespace| namespaces.insert(namespace)) {
                // The process may have ended.
                let table = fs::read(process.path().join("mountinfo")).unwrap_or_default();
                let table = String::from_utf8_lossy(&table);
                let roots = table.lines().filter_map(|line| line.split(' ').nth(3)).map(PathBuf::from);
                ways.mounted.extend(roots.filter(|root| root.iter().any(|part| part == name)));
            }
        }
        ways
    }

    /// Whether one of them leads into `dir`, whose parent must have a unique name.
    #[must_use]
    pub fn lead_into(&self, dir: &Path) -> bool {
        let end = PathBuf::from_iter(dir.iter().skip(dir.iter().count().saturating_sub(2)));
        self.mounted.iter().any(|root| root.ancestors().any(|top| top.ends_with(&end))) || self.has_process_in(dir)
    }

    /// A process may see `dir` below another path.
    fn has_process_in(&self, dir: &Path) -> bool {
        let identity = |meta: io::Result<fs::Metadata>| meta.ok().map(|meta| (meta.dev(), meta.ino()));
        self.working.iter().any(|(link, target)| {
            let tops = target.ancestors().filter(|top| top.file_name() == dir.file_name());
            let mut own = tops.filter_map(|top| identity(dir.join(target.strip_prefix(top).ok()?).symlink_metadata()));
            own.any(|own| identity(link.metadata()) == Some(own))
        })
    }
}

/// Equal for the processes of one mount namespace. Everybody may read the table of mounts of any process, also that of a
/// container of root, and its first line has the unique id of a mount. The link is only faster.
fn namespace_of(process: &Path) -> Option<Vec<u8>> {
    if let Ok(name) = fs::read_link(process.join("ns/mnt")) {
        return Some(name.into_os_string().into_encoded_bytes());
    }
    let mut start = vec![0; 16];
    File::open(process.join("mountinfo")).and_then(|mut table| table.read_exact(&mut start)).ok().map(|()| start)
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

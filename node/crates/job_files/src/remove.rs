//! Removes directories that jobs have made. `std::fs::remove_dir_all` cannot do this: it overflows the stack if the
//! directories are nested deeply enough, and it fails if one is read-only.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, chmod, fchmod, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::SAFE;

/// Maximum depth of the recursion. Deeper directories are moved to the top, and removed from there.
const DEPTH_MAX: u32 = 32;

/// Removes `path` and everything below it. Follows no link.
///
/// # Errors
/// Any I/O error. Also if `path` does not exist.
pub fn remove_tree(path: impl AsRef<Path>) -> io::Result<()> {
    let path = CString::new(path.as_ref().as_os_str().as_bytes())?;
    // Most directories of short jobs are empty.
    match unlinkat(CWD, &path, AtFlags::REMOVEDIR) {
        Err(Errno::NOTEMPTY | Errno::EXIST) => {}
        Err(Errno::NOTDIR) => return Ok(unlinkat(CWD, &path, AtFlags::empty())?),
        result => return Ok(result?),
    }
    let top = open_writable(CWD, &path)?;
    while remove_entries(&top, &top, 0)? {}
    Ok(unlinkat(CWD, &path, AtFlags::REMOVEDIR)?)
}

/// Like [`remove_tree`], for files that only take room if they stay. `path` need not exist.
pub fn remove_or_log(path: &Path) {
    if let Err(error) = remove_tree(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove files that are no longer needed");
    }
}

/// Returns whether a directory was moved to `top`.
fn remove_entries(top: &OwnedFd, directory: &OwnedFd, depth: u32) -> io::Result<bool> {
    let mut has_moved = false;
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match unlinkat(directory, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => continue,
            Err(Errno::ISDIR) if unlinkat(directory, name, AtFlags::REMOVEDIR).is_ok() => continue,
            Err(Errno::ISDIR) => {}
            Err(error) => return Err(error.into()),
        }
        let child = open_writable(directory.as_fd(), name)?;
        if depth < DEPTH_MAX {
            has_moved |= remove_entries(top, &child, depth + 1)?;
            unlinkat(directory, name, AtFlags::REMOVEDIR)?;
        } else {
            renameat(directory, name, top, format!(".nested-{}", entry.ino()))?;
            has_moved = true;
        }
    }
    Ok(has_moved)
}

fn open_writable(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<OwnedFd> {
    let open = |flags| openat(parent, name, flags | OFlags::DIRECTORY | SAFE, Mode::empty());
    match open(OFlags::RDONLY) {
        Ok(directory) => {
            // If this fails and matters, the removal of an entry reports it.
            let _ = fchmod(&directory, Mode::RWXU);
            Ok(directory)
        }
        Err(Errno::ACCESS) => {
            // Changing the permissions by name would follow a link.
            let directory = open(OFlags::PATH)?;
            chmod(format!("/proc/self/fd/{}", directory.as_raw_fd()), Mode::RWXU)?;
            Ok(open(OFlags::RDONLY)?)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{mkdirat, symlinkat};

    use super::*;

    #[test]
    fn deep_and_closed_directories_are_removed_but_not_the_targets_of_links() {
        let base = tempfile::tempdir().unwrap();
        std::fs::write(base.path().join("kept"), "").unwrap();
        let mut directory = OwnedFd::from(std::fs::File::open(base.path()).unwrap());
        for _ in 0..20_000 {
            mkdirat(&directory, "d", Mode::RWXU).unwrap();
            directory = openat(&directory, "d", OFlags::RDONLY, Mode::empty()).unwrap();
        }
        symlinkat(base.path(), &directory, "link").unwrap();
        fchmod(directory, Mode::empty()).unwrap();
        remove_tree(base.path().join("d")).unwrap();
        assert!(!base.path().join("d").exists() && base.path().join("kept").exists());
    }
}

//! Says whether the times of a file system show that a file was written. Whoever skips a file because of its
//! [`crate::Stamp`] asks this first.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{Mode, OFlags, open, statfs};

/// tmpfs, ramfs and hugetlbfs. They never write pages back, so they need not notice that one has changed.
const IN_MEMORY: [i128; 3] = [0x0102_1994, 0x8584_58f6, 0x9584_58f6];
const OVERLAY: i128 = 0x794c_7630;

/// Whether each write to a file in `dir`, or to the file `dir`, changes its times. In memory, a write through a mapping may change none, as
/// that of `numpy.load(path, mmap_mode="r+")`.
#[must_use]
pub fn times_show_writes(dir: &Path) -> bool {
    match statfs(dir).map(|found| i128::from(found.f_type) & 0xffff_ffff) {
        // It does not say what lies below it. On a machine without a disk, that is tmpfs.
        Ok(OVERLAY) => shows_mapped_write(dir.parent().filter(|_| dir.is_file()).unwrap_or(dir)).unwrap_or(false),
        Ok(kind) => !IN_MEMORY.contains(&kind),
        Err(_) => false,
    }
}

/// Tries it with a file that has no name.
fn shows_mapped_write(dir: &Path) -> io::Result<bool> {
    let mut file = File::from(open(dir, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?);
    file.write_all(&[0])?;
    file.set_modified(SystemTime::UNIX_EPOCH)?;
    let (reader, writer) = io::pipe()?;
    // SAFETY: the kernel chooses a free address. Only the kernel touches the page, so a full disk is no fault here.
    #[expect(unsafe_code, reason = "a mapping has no safe function")]
    unsafe {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let page = libc::mmap(std::ptr::null_mut(), 1, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        if page == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // The page is read first, as by a program that updates it.
        if libc::write(writer.as_raw_fd(), page, 1) == 1 {
            libc::read(reader.as_raw_fd(), page, 1);
        }
        libc::munmap(page, 1);
    }
    Ok(file.metadata()?.modified()? != SystemTime::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_system_that_shows_a_mapped_write_is_trusted() {
        for dir in [std::env::temp_dir(), "/dev/shm".into()] {
            assert!(shows_mapped_write(&dir).unwrap_or(true) || !times_show_writes(&dir), "{}", dir.display());
        }
        assert!(!times_show_writes(Path::new("/dev/shm")));
    }
}

//! Finds out whether a job has written a file anew, which its content cannot show if that begins as it did before.
//!
//! Linux drops the private copy of a mapped page when its file is truncated, and keeps it when the file grows. The time
//! of the last access shows whether the job has read the old content first, and so may have carried it over.

use std::fs::{File, Metadata};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{OFlags, StatVfsMountFlags, fcntl_setfl, fstatfs, fstatvfs};

/// ext4, XFS, btrfs and tmpfs. Overlays and network file systems do not note each first read.
const FILE_SYSTEMS: [i128; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994];
/// No text begins with this byte.
const MARK: u8 = 0xff;
/// Each watch has an open file.
const WATCHES_MAX: usize = 128;
static WATCHES: AtomicUsize = AtomicUsize::new(0);

/// Watches a text file that is not empty.
#[derive(Debug)]
pub struct RewriteWatch {
    file: File,
    /// The address of its first page. Only the kernel touches it, because a truncation would make that a fault here.
    page: usize,
    accessed: (i64, i64),
}

fn accessed(meta: &Metadata) -> (i64, i64) {
    (meta.atime(), meta.atime_nsec())
}

impl RewriteWatch {
    /// Call it before the job starts. `None` if the file cannot be watched.
    #[must_use]
    pub fn begin(file: File) -> Option<Self> {
        let meta = file.metadata().ok()?;
        // With `relatime`, a read is only noted if the file was changed after the last one.
        let notes_reads = FILE_SYSTEMS.contains(&(i128::from(fstatfs(&file).ok()?.f_type) & 0xffff_ffff))
            && !fstatvfs(&file).ok()?.f_flag.contains(StatVfsMountFlags::NOATIME)
            && accessed(&meta) <= (meta.ctime(), meta.ctime_nsec());
        if !notes_reads || WATCHES.load(Ordering::Relaxed) >= WATCHES_MAX {
            return None;
        }
        fcntl_setfl(&file, OFlags::NOATIME).ok()?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses a free address.
        #[expect(unsafe_code, reason = "a mapping has no safe function")]
        let page = unsafe { libc::mmap(std::ptr::null_mut(), 1, access, libc::MAP_PRIVATE, file.as_raw_fd(), 0) };
        if page == libc::MAP_FAILED {
            return None;
        }
        WATCHES.fetch_add(1, Ordering::Relaxed);
        let watch = Self { file, page: page as usize, accessed: accessed(&meta) };
        let (reader, mut writer) = io::pipe().ok()?;
        writer.write_all(&[MARK]).ok()?;
        // SAFETY: the page belongs to `watch`, and no reference points into it.
        #[expect(unsafe_code, reason = "the page must not become a slice")]
        let marked = unsafe { libc::read(reader.as_raw_fd(), page, 1) };
        (marked == 1).then_some(watch)
    }

    /// Whether the file was emptied or removed, and nobody has read it so far. False if that is not known.
    #[must_use]
    pub fn is_discarded_unread(&self) -> bool {
        let is_discarded = |meta: &Metadata| meta.nlink() == 0 || self.has_lost_mark().unwrap_or(false);
        self.file.metadata().is_ok_and(|meta| accessed(&meta) == self.accessed && is_discarded(&meta))
    }

    /// Whether the file was read before its last write or its removal.
    #[must_use]
    pub fn was_read_first(&self) -> bool {
        let is_first = |meta: &Metadata| meta.nlink() == 0 || accessed(meta) < (meta.mtime(), meta.mtime_nsec());
        self.file.metadata().is_ok_and(|meta| accessed(&meta) != self.accessed && is_first(&meta))
    }

    /// Whether the file was neither emptied nor removed. False if that is not known.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.file.metadata().is_ok_and(|meta| meta.nlink() > 0) && self.has_lost_mark().is_ok_and(|is_lost| !is_lost)
    }

    fn has_lost_mark(&self) -> io::Result<bool> {
        let (mut reader, writer) = io::pipe()?;
        // SAFETY: the page is mapped. If the file is empty, the call fails.
        #[expect(unsafe_code, reason = "the page must not become a slice")]
        let copied = unsafe { libc::write(writer.as_raw_fd(), self.page as *const libc::c_void, 1) };
        if copied != 1 {
            return Ok(self.file.metadata()?.len() == 0);
        }
        let mut first = [0];
        io::Read::read_exact(&mut reader, &mut first).map(|()| first != [MARK])
    }
}

impl Drop for RewriteWatch {
    fn drop(&mut self) {
        // SAFETY: `begin` has mapped the page, and nothing else uses it.
        #[expect(unsafe_code, reason = "a mapping has no safe function")]
        let _ = unsafe { libc::munmap(self.page as *mut libc::c_void, 1) };
        WATCHES.fetch_sub(1, Ordering::Relaxed);
    }
}

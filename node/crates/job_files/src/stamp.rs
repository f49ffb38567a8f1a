//! The part of a file's stat that shows whether it has changed.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};
use serde::{Deserialize, Serialize};

/// Minimum age of a file before its times are trusted, in nanoseconds. File times advance with the kernel's clock tick,
/// which takes up to 10 ms (HZ=100). This is twice that time.
const TICK_NS: i64 = 20_000_000;

/// The same for file systems that store only whole seconds (FAT: two seconds).
const COARSE_NS: i64 = 2_000_000_000;

/// The properties of a file that change when its content changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub size: u64,
    pub mtime_ns: i64,
    pub ctime_ns: i64,
    pub inode: u64,
}

impl Stamp {
    pub fn of(meta: &Metadata) -> Self {
        let ns = |seconds: i64, nanos: i64| seconds.saturating_mul(1_000_000_000).saturating_add(nanos);
        Self {
            size: meta.len(),
            mtime_ns: ns(meta.mtime(), meta.mtime_nsec()),
            ctime_ns: ns(meta.ctime(), meta.ctime_nsec()),
            inode: meta.ino(),
        }
    }

    pub fn at(path: &Path) -> Option<Self> {
        path.symlink_metadata().ok().map(|meta| Self::of(&meta))
    }

    /// Whether this is the same file with the same length and modification time. Its mode and access time may differ.
    pub fn has_same_bytes(&self, other: &Self) -> bool {
        (self.size, self.mtime_ns, self.inode) == (other.size, other.mtime_ns, other.inode)
    }

    /// Whether a write immediately after `taken_ns` would change the modification time.
    pub fn shows_next_write(&self, taken_ns: i64) -> bool {
        !Self { ctime_ns: self.mtime_ns, ..*self }.is_racy(taken_ns)
    }

    /// Whether a write immediately after `taken_ns` could result in the same times.
    pub fn is_racy(&self, taken_ns: i64) -> bool {
        let coarse = self.mtime_ns % 1_000_000_000 == 0 && self.ctime_ns % 1_000_000_000 == 0;
        let distance = if coarse { COARSE_NS } else { TICK_NS };
        self.mtime_ns.max(self.ctime_ns).saturating_add(distance) >= taken_ns
    }
}

/// Sets the modification time of a file, a directory or a link itself.
///
/// # Errors
/// It is missing, or belongs to another user.
pub fn set_modified_ns(path: &Path, unix_ns: i64) -> std::io::Result<()> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec {
            tv_sec: unix_ns.div_euclid(1_000_000_000),
            tv_nsec: unix_ns.rem_euclid(1_000_000_000),
        },
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Current time in nanoseconds since 1970, like file times.
pub fn now_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

//! File systems of a network show the old size and time of a file for up to a minute after another machine has changed it.

use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statfs, statx};

/// NFS, two versions of SMB, FUSE, Ceph and 9P.
const KINDS: [i128; 6] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x6573_5546, 0x00c3_6400, 0x0102_1997];

#[must_use]
pub fn caches_attributes(dir: &Path) -> bool {
    statfs(dir).is_ok_and(|found| KINDS.contains(&(i128::from(found.f_type) & 0xffff_ffff)))
}

/// Asks the server. The next look at the file reports any error.
pub fn refresh_attributes(path: &Path) {
    let _ = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS);
}

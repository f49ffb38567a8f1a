//! Covers the home of a job with an overlay that only this job sees. What it writes there then lies in the directory of
//! its attempt, apart from what other programs write. The daemon decides which jobs get one.

use std::ffi::CString;

use serde::{Deserialize, Serialize};

use crate::place::ROOT;
use crate::protocol::StartOrder;

/// `OPEN_TREE_CLONE` and `MOVE_MOUNT_F_EMPTY_PATH`, which `libc` does not define for all targets.
const CLONE_TREE: libc::c_int = 1;
const FROM_DESCRIPTOR: libc::c_int = 4;

#[derive(Debug, Serialize, Deserialize)]
pub struct HomeOverlay {
    pub home: String,
    /// The folders at the top of the home that stay those of the machine, such as `.cache`.
    pub shared: Vec<String>,
}

impl HomeOverlay {
    /// The variable of an order that has the overlay as JSON.
    pub const VARIABLE: &str = "FNODE_HOME_OVERLAY";
    /// The folders in the directory of the attempt for the written files, and for the kernel's own use.
    pub const WRITTEN: &str = ".fnode-home/written";
    pub const SCRATCH: &str = ".fnode-home/scratch";
}

/// An overlay in the form that system calls need.
pub(super) struct HomeMounts {
    home: CString,
    options: CString,
    /// The name and the path of each shared folder.
    shared: Vec<[CString; 2]>,
}

impl HomeMounts {
    pub(super) fn of(order: &StartOrder) -> Option<Self> {
        let HomeOverlay { home, shared } = serde_json::from_str(order.env.get(HomeOverlay::VARIABLE)?).ok()?;
        let (written, scratch) = (HomeOverlay::WRITTEN, HomeOverlay::SCRATCH);
        // Without `volatile`, the end of the job would wait until the whole disk is written.
        let options = format!("lowerdir=.,upperdir={ROOT}/{written},workdir={ROOT}/{scratch},userxattr,volatile");
        let mut paths = Vec::new();
        for name in shared {
            paths.push([CString::new(name.as_str()).ok()?, CString::new(format!("{home}/{name}")).ok()?]);
        }
        Some(Self { home: CString::new(home).ok()?, options: CString::new(options).ok()?, shared: paths })
    }

    /// Call it in the job's own mount namespace. It runs between clone and exec, so it may only make system calls. If the
    /// kernel refuses anything, the job has the home as it is.
    pub(super) fn mount(&self) {
        // SAFETY: these are system calls with strings that `self` keeps. They do not write to memory.
        #[expect(unsafe_code, reason = "runs between clone and exec, where only system calls are allowed")]
        unsafe {
            let (none, kind, home) = (std::ptr::null(), c"overlay".as_ptr(), self.home.as_ptr());
            // A home that the node keeps lies in a mount that passes new mounts on to all jobs.
            if libc::mount(none, c"/".as_ptr(), none, libc::MS_REC | libc::MS_SLAVE, none.cast()) != 0
                || libc::chdir(home) != 0
                || libc::mount(kind, home, kind, libc::MS_NOSUID | libc::MS_NODEV, self.options.as_ptr().cast()) != 0
            {
                return;
            }
            // The working directory is still the real home. Neither call follows a link that its user may have made.
            let flags = CLONE_TREE | libc::O_CLOEXEC | libc::AT_RECURSIVE | libc::AT_SYMLINK_NOFOLLOW;
            for [name, path] in &self.shared {
                let tree = libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, name.as_ptr(), flags);
                let (from, to) = (c"".as_ptr(), path.as_ptr());
                if tree < 0 || libc::syscall(libc::SYS_move_mount, tree, from, libc::AT_FDCWD, to, FROM_DESCRIPTOR) < 0
                {
                    libc::umount2(home, libc::MNT_DETACH);
                    return;
                }
            }
        }
    }
}

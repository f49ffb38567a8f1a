//! Lets the daemon mount overlays in the view that the runner keeps for jobs. Cold starts, warm starts and sessions all
//! see them. The kernel takes a mount away when the daemon removes its directory.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::protocol::ProcessId;

/// A file in the runner's directory: a line with its process, and one with the paths of each view's namespaces.
pub(super) const VIEWS_FILE: &str = "views";
/// In an order, the number of the runner whose view has the job's inputs. Another one must not start the job.
pub const RUNNER_VARIABLE: &str = "FNODE_MOUNTED_BY";

pub(super) fn first_line(runner: ProcessId) -> String {
    format!("{} {}\n", runner.pid, runner.start_time)
}

/// The namespaces in which jobs start.
#[derive(Debug)]
pub struct JobView {
    pub runner: ProcessId,
    namespaces: Vec<File>,
}

impl JobView {
    /// `None` if `runner`, whose directory is `dir`, has no such view.
    #[must_use]
    pub fn open(dir: &Path, runner: ProcessId, is_for_others: bool) -> Option<Self> {
        let text = fs::read_to_string(dir.join(VIEWS_FILE)).ok()?;
        let line = text.strip_prefix(&first_line(runner))?.lines().nth(is_for_others.into())?;
        Some(Self { runner, namespaces: line.split(' ').map(File::open).collect::<io::Result<_>>().ok()? })
    }

    /// Lets jobs see the files of `lower` in `upper`, which takes their changes. `scratch` is a new directory on the
    /// disk of `upper`. No other user may be able to replace a part of these paths. Blocks.
    ///
    /// # Errors
    /// The kernel is older than 5.11, or the file system cannot carry an overlay.
    #[expect(unsafe_code, reason = "only a process with one thread can enter namespaces")]
    pub fn overlay(&self, lower: &Path, upper: &Path, scratch: &Path) -> io::Result<()> {
        fs::create_dir_all(scratch)?;
        let paths = [lower, upper, scratch].map(Path::to_owned);
        let namespaces: Vec<_> = self.namespaces.iter().map(File::as_raw_fd).collect();
        let mount = move || {
            let check = |result| if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
            // SAFETY: changes only this process, and touches no memory.
            namespaces.iter().try_for_each(|&it| check(unsafe { libc::setns(it, 0) }))?;
            // The paths themselves may have commas and colons.
            let opened = [File::open(&paths[0])?, File::open(&paths[1])?, File::open(&paths[2])?];
            let [lower, upper, scratch] = opened.each_ref().map(|it| format!("/proc/self/fd/{}", it.as_raw_fd()));
            // Without `volatile`, the end of a mount would wait until the whole disk is written.
            let options =
                CString::new(format!("lowerdir={lower},upperdir={upper},workdir={scratch},userxattr,volatile"))?;
            let (kind, target, flags) = (c"overlay".as_ptr(), CString::new(upper)?, libc::MS_NOSUID | libc::MS_NODEV);
            // SAFETY: all pointers refer to zero-terminated strings that outlive the call.
            check(unsafe { libc::mount(kind, target.as_ptr(), kind, flags, options.as_ptr().cast()) })
        };
        // SAFETY: the child opens files and allocates memory, which glibc allows after a fork.
        let status = unsafe { Command::new("/bin/true").stdin(Stdio::null()).pre_exec(mount).status()? };
        if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    }
}

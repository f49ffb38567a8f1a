//! Gives the SSH sessions of a job their own server of VS Code.
//!
//! The editor finds a running server through files in the home, which jobs share. A second window would thus get the
//! GPUs and the lifetime of the first job. So a directory in `$TMPDIR` is mounted over these files.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use crate::runner::ssh_settings::{self, SYSTEM_SETTINGS};
use crate::runner::{bind_mount, can_hide_files, enter_own_mounts};

/// The directories of VS Code and of editors that are built on it. Only the first is created in every home.
const EDITORS: [&str; 6] = [
    ".vscode-server",
    ".vscode-server-insiders",
    ".vscodium-server",
    ".cursor-server",
    ".windsurf-server",
    ".positron-server",
];
/// Extensions and settings outlast the job.
const SHARED: [&str; 2] = ["extensions", "data/Machine"];

/// Mounts directories below `own` over those of the editors in `home`, for this process and its children.
pub(super) fn separate(home: &Path, own: &Path, has_terminal: bool) -> io::Result<()> {
    // Only root needs no user namespace. `sudo` does not work in one, and editors ask for no terminal.
    let loses_root = !rustix::process::geteuid().is_root() && fs::metadata("/")?.uid() == 0;
    if loses_root && has_terminal {
        return Ok(());
    }
    // AppArmor lets a process enter a user namespace in which it then has no user.
    if !can_hide_files() {
        return Err(io::Error::other("the job cannot have a mount namespace"));
    }
    let create = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
    create(&home.join(EDITORS[0]))?;
    create(own)?;
    enter_own_mounts()?;
    if loses_root {
        // An earlier session may have made the copies. Without them, only `ssh` inside the session fails.
        let _ = ssh_settings::copy(Path::new(SYSTEM_SETTINGS), &own.join("ssh"));
        let _ = bind_mount(&own.join("ssh/0"), Path::new(SYSTEM_SETTINGS));
    }
    for name in EDITORS {
        let place = home.join(name);
        let Ok(covered) = File::open(&place) else { continue };
        SHARED.iter().try_for_each(|part| create(&place.join(part)).and(create(&own.join(name).join(part))))?;
        bind_mount(&own.join(name), &place)?;
        for part in SHARED {
            bind_mount(Path::new(&format!("/proc/self/fd/{}/{part}", covered.as_raw_fd())), &place.join(part))?;
        }
    }
    Ok(())
}

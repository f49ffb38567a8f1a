//! Remembers the disks that have got backups. If one is not mounted, its place is a directory on the node's own disk.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use local::home::Home;
use local::private_files::write_private;

use crate::error::NodeError;

fn is_mount_point(dir: &Path) -> bool {
    let device = |path: PathBuf| path.metadata().map(|it| it.dev()).ok();
    // The dot makes an automounter mount the disk.
    device(dir.join(".")) != device(dir.join(".."))
}

fn known(home: &Home) -> String {
    std::fs::read_to_string(home.backup_mounts()).unwrap_or_default()
}

/// Refuses a place below a mount point of earlier backups, if nothing is mounted there now. Blocks.
pub(super) fn check(home: &Home, place: &str) -> Result<(), NodeError> {
    let Some(dir) = place.strip_prefix("file://").map(Path::new) else { return Ok(()) };
    match known(home)
        .lines()
        .find(|mount| !mount.is_empty() && dir.starts_with(mount) && !is_mount_point(Path::new(mount)))
    {
        Some(mount) => Err(NodeError::Invalid(format!(
            "{mount} is not mounted, as it was for an earlier backup; mount it, or remove its line from {}",
            home.backup_mounts().display()
        ))),
        None => Ok(()),
    }
}

/// Blocks.
pub(super) fn remember(home: &Home, place: &str) -> std::io::Result<()> {
    let mount = place.strip_prefix("file://").and_then(|dir| Path::new(dir).ancestors().find(|it| is_mount_point(it)));
    let known = known(home);
    match mount.filter(|&mount| !known.lines().any(|line| Path::new(line) == mount)) {
        Some(mount) => write_private(&home.backup_mounts(), format!("{known}{}\n", mount.display()).as_bytes()),
        None => Ok(()),
    }
}

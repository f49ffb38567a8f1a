//! Moves the runner from the systemd unit of the daemon into the unit for jobs (`scripts/packaging/fnode-jobs.service`).
//!
//! A cgroup that passes controllers to the cgroups of jobs cannot take processes. If it were the daemon's, systemd could
//! not start the daemon again while jobs run. Only the cgroup changes: user, limits and variables remain the daemon's.

use std::process::{Command, Stdio};

use super::cgroup::NODE_GROUP;

/// Name of the environment variable that names the unit.
const VARIABLE: &str = "FNODE_JOBS_UNIT";

/// Returns whether this process has moved, or else why it could not. Without the variable, it stays.
pub(super) fn enter() -> Result<bool, String> {
    let Some(unit) = std::env::var(VARIABLE).ok().filter(|unit| !unit.is_empty()) else { return Ok(false) };
    // The subgroup exists if there was an earlier runner. The cgroup of the unit itself is closed then.
    let moved = attach(&unit, &format!("/{NODE_GROUP}")).or_else(|_| attach(&unit, ""));
    moved.map(|()| true).map_err(|reason| format!("cannot move to {unit}: {reason}"))
}

/// Only root could write to the cgroup. systemd does it for every user who owns both the process and the unit.
fn attach(unit: &str, subgroup: &str) -> Result<(), String> {
    let manager = ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];
    let call = ["AttachProcessesToUnit", "ssau", unit, subgroup, "1", &std::process::id().to_string()];
    // The units of `fnode node add` belong to the manager of a user.
    let own =
        std::fs::read_to_string("/proc/self/cgroup").map_err(|error| format!("cannot read its cgroup: {error}"))?;
    let bus = if own.contains("/user@") { "--user" } else { "--system" };
    let output = Command::new("busctl").args([bus, "call"]).args(manager).args(call).stdin(Stdio::null()).output();
    match output {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("cannot run busctl: {error}")),
    }
}

//! Checks of memory, the limit of open files, control groups, and the isolation of jobs from the files of the node.

use std::path::Path;

use proto::ByteSize;
use rustix::process::{Resource, getrlimit};

use super::{CheckResult, Context};
use exec::inventory::cgroup::{Cgroups, Delegation};
use exec::inventory::machine;
use exec::runner::{can_hide_files, can_scope_signals};

/// With less memory, even a small job makes the machine swap.
const MEMORY_WARN: u64 = 1 << 30;
/// Each peer needs two connections. A job needs a few files for its log and its copies, and the database a few dozen.
const FILES_WARN: u64 = 4_096;

pub(super) fn memory(_: &Context) -> CheckResult {
    let root = Path::new("/");
    let (total, available) = (machine::memory_total(root), machine::memory_available(root));
    let mut finding = format!("{} of {} available", ByteSize(available), ByteSize(total));
    if let Some(limit) = Cgroups::of_this_process(root).memory_limit().filter(|&limit| limit < total) {
        finding += &format!("; the control group limits it to {}", ByteSize(limit));
    }
    if available < MEMORY_WARN {
        CheckResult::warn(finding, "stop programs that you do not need, or limit the memory for jobs with --memory")
    } else {
        CheckResult::ok(finding)
    }
}

pub(super) fn open_files(_: &Context) -> CheckResult {
    let limit = getrlimit(Resource::Nofile);
    let show = |limit: Option<u64>| limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
    let finding = format!("{}, can be raised to {}", show(limit.current), show(limit.maximum));
    if limit.maximum.is_some_and(|maximum| maximum < FILES_WARN) {
        CheckResult::warn(finding, "set LimitNOFILE=65536 in the systemd unit, or nofile in /etc/security/limits.conf")
    } else {
        CheckResult::ok(finding)
    }
}

pub(super) fn cgroup(_: &Context) -> CheckResult {
    let fallback = "the limits of jobs are enforced by rlimits and a watchdog, not by the kernel";
    let unit = "run fnode as the systemd unit in scripts/ (Delegate=yes)";
    match Cgroups::of_this_process(Path::new("/")).delegation() {
        Delegation::Delegated { group, controllers } => {
            let missing: Vec<&str> =
                ["cpu", "memory"].into_iter().filter(|name| !controllers.iter().any(|has| has == name)).collect();
            if missing.is_empty() {
                CheckResult::ok(format!("version 2, delegated at {}: {}", group.display(), controllers.join(" ")))
            } else {
                let finding = format!("version 2, delegated without {}: {fallback}", missing.join(" and "));
                CheckResult::warn(finding, unit)
            }
        }
        Delegation::NotDelegated { .. } => {
            CheckResult::warn(format!("version 2, but this user cannot create subgroups: {fallback}"), unit)
        }
        Delegation::Version1 => CheckResult::warn(
            format!("version 1: {fallback}"),
            "boot with systemd.unified_cgroup_hierarchy=1 to use version 2",
        ),
        Delegation::Absent => CheckResult::skipped(format!("there are no control groups: {fallback}")),
    }
}

pub(super) fn isolation(_: &Context) -> CheckResult {
    let signals = if can_scope_signals() {
        "jobs cannot send signals to the node or to each other"
    } else {
        "jobs cannot send signals to the node, but to each other (Linux 6.12 prevents this)"
    };
    if can_hide_files() {
        return CheckResult::ok(format!("the keys and secrets of the node are hidden from jobs; {signals}"));
    }
    CheckResult::warn(
        format!(
            "jobs can read the keys and secrets of the node, because this user cannot create namespaces; {signals}"
        ),
        "set sysctl kernel.apparmor_restrict_unprivileged_userns=0 or user.max_user_namespaces, or run fnode as root",
    )
}

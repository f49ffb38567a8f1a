//! Checks of memory, the limit of open files, control groups, and the isolation of jobs from the files of the node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use proto::ByteSize;
use rustix::process::{Resource, getrlimit};

use super::{CheckResult, Context};
use exec::inventory::cgroup::{Cgroups, Delegation};
use exec::inventory::machine;
use exec::namespaces;
use exec::runner::{RunnerFiles, can_hide_files, can_scope_signals};

/// With less memory, even a small job makes the machine swap.
const MEMORY_WARN: u64 = 1 << 30;
/// Each peer needs two connections. A job needs a few files for its log and its copies, and the database a few dozen.
const FILES_WARN: u64 = 4_096;

pub(super) fn memory(context: &Context) -> CheckResult {
    let root = Path::new("/");
    let (total, available) = (machine::memory_total(root), machine::memory_available(root));
    let mut finding = format!("{} of {} available", ByteSize(available), ByteSize(total));
    if let Some(limit) = Cgroups::of_this_process(root).memory_limit().filter(|&limit| limit < total) {
        finding += &format!("; the control group limits it to {}", ByteSize(limit));
    }
    if available < MEMORY_WARN {
        CheckResult::warn(finding, "stop programs that you do not need, or limit the memory for jobs with --memory")
    } else if runs_as_root(context) && logind_removes_shared_memory() {
        CheckResult::warn(
            finding + "; the jobs of a user lose their shared memory when this user logs out of the machine",
            "set RemoveIPC=no in /etc/systemd/logind.conf, and restart systemd-logind",
        )
    } else {
        CheckResult::ok(finding)
    }
}

/// Only such a node starts jobs as people, outside of their logins.
fn runs_as_root(context: &Context) -> bool {
    context.home.metadata().map_or(rustix::process::geteuid().is_root(), |home| home.uid() == 0)
}

/// The default differs between distributions, so logind is asked instead of its files.
fn logind_removes_shared_memory() -> bool {
    let manager = ["org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"];
    let mut ask = Command::new("busctl");
    ask.args(["--timeout=8", "get-property"]).args(manager).arg("RemoveIPC");
    Path::new("/run/systemd/seats").exists() && ask.output().is_ok_and(|answer| answer.stdout == b"b true\n")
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

/// Each process that computes a cached function needs one queue of either kind.
pub(super) fn file_events(_: &Context) -> CheckResult {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/sys/{name}")).ok()?.trim().parse::<usize>().ok();
    let Some(queues) = read("user/max_inotify_instances") else {
        return CheckResult::skipped("the limit cannot be read");
    };
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let finding = format!("{queues} queues for each user");
    if queues >= cpus {
        return CheckResult::ok(finding);
    }
    CheckResult::warn(
        format!("{finding}, so the cache may not store all results of {cpus} workers"),
        format!("set fs.inotify.max_user_instances={} with sysctl", (cpus * 4).max(128)),
    )
}

pub(super) fn locked_memory(context: &Context) -> CheckResult {
    if !Path::new("/dev/infiniband").exists() {
        return CheckResult::skipped("this machine has no InfiniBand");
    }
    // Jobs get the hard limit of the runner, which may be a part of a service.
    let runner =
        RunnerFiles::new(&local::home::Home::new(&context.home).run()).ok().and_then(|files| files.live_runner());
    let pid = runner.map_or_else(std::process::id, |runner| runner.process.pid);
    let Ok(limits) = job_files::processes::limits(pid) else {
        return CheckResult::skipped("the limits of the runner cannot be read");
    };
    match job_files::processes::finite(limits.max_locked_memory.hard_limit) {
        None => CheckResult::ok("unlimited"),
        Some(bytes) => CheckResult::warn(
            format!("jobs may lock only {}, which is too little for NCCL over InfiniBand", ByteSize(bytes)),
            "set LimitMEMLOCK=infinity in the systemd unit, or memlock in /etc/security/limits.conf; when no job runs, \
             stop the node with fnode shutdown --jobs, and start it again",
        ),
    }
}

pub(super) fn cgroup(context: &Context) -> CheckResult {
    // The runner of the system service is in another cgroup than this command.
    let runner =
        RunnerFiles::new(&local::home::Home::new(&context.home).run()).ok().and_then(|files| files.live_runner());
    if let Some(group) = runner.and_then(|runner| exec::runner::delegated_cgroup(runner.process.pid)) {
        return CheckResult::ok(format!("version 2, delegated at {group}"));
    }
    let fallback = "the limits of jobs are enforced by rlimits and a watchdog, not by the kernel";
    let unit = "run fnode as the system service, which needs D-Bus (docs/operate/system-service.md)";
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

pub(super) fn isolation(context: &Context) -> CheckResult {
    let signals = if can_scope_signals() {
        "jobs cannot send signals to the node or to each other"
    } else {
        "jobs cannot send signals to the node, but to each other (Linux 6.12 prevents this)"
    };
    let (process, has_namespaces) = runner_namespaces(context);
    if !has_namespaces {
        let remedy = if can_hide_files() { namespaces::remedy_for_node() } else { namespaces::remedy(process) };
        return CheckResult::warn(format!("without namespaces, {}; {signals}", namespaces::LOSS), remedy);
    }
    if runs_as_root(context) && namespaces::are_only_for_root() {
        let finding =
            "only root can create namespaces, so jobs of other users start cold, and cannot share a directory";
        return CheckResult::warn(finding, namespaces::remedy(process));
    }
    CheckResult::ok(format!("the keys and secrets of the node are hidden from jobs; {signals}"))
}

/// The process of the runner, and whether its jobs have namespaces. Without a runner, this process stands for it.
fn runner_namespaces(context: &Context) -> (u32, bool) {
    let files = RunnerFiles::new(&local::home::Home::new(&context.home).run()).ok();
    let running =
        files.and_then(|files| files.live_runner().map(|it| (it.process.pid, files.has_fixed_path(it.process))));
    running.unwrap_or_else(|| (std::process::id(), can_hide_files()))
}

pub(super) fn shared_directory(context: &Context) -> CheckResult {
    match (&context.shared_directory, exec::share::try_mount(None).map_err(|error| error.to_string())) {
        _ if runs_as_root(context) && namespaces::are_only_for_root() => {
            CheckResult::warn("only jobs of root can share a directory", "see the line about isolation")
        }
        (Some(dir), _) if dir.is_dir() && !runner_namespaces(context).1 => CheckResult::warn(
            format!(
                "ranks share their files in {}, but not if the job has datasets, models or other inputs",
                dir.display()
            ),
            "see the line about isolation",
        ),
        (Some(dir), _) if dir.is_dir() => CheckResult::ok(format!("ranks share their files in {}", dir.display())),
        (Some(dir), _) => CheckResult::warn(format!("{} is missing", dir.display()), "correct shared_directory"),
        (None, Ok(())) => CheckResult::ok("ranks can mount the directory of rank 0"),
        (None, Err(why)) => {
            let (cause, remedy) = why.split_once("; ").unwrap_or((&why, "set shared_directory"));
            CheckResult::warn(
                format!("this node cannot run jobs with --shared-directory: {cause}"),
                format!("{remedy}, and restart the node"),
            )
        }
    }
}

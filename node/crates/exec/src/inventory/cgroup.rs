//! The cgroup limits of this process, including those of all parent groups. Supports version 1, version 2 and the
//! combination of both. Used by the inventory and by `fnode doctor`. Never changes a cgroup.

use std::fs;
use std::path::{Path, PathBuf};

use procfs_core::process::MountInfo;
use procfs_core::{FromRead as _, ProcessCGroup, ProcessCGroups};

/// Maximum size of a limit file in bytes. It contains only one or two numbers.
const LIMIT_FILE_MAX: usize = 4096;
/// Larger values mean that there is no limit. Version 1 uses 2^63, rounded down to a page, and real limits are always
/// below 2^60.
const UNLIMITED_FROM: u64 = 1 << 60;

/// The position of this process in one cgroup hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hierarchy {
    /// The controllers in version 1. Empty for version 2.
    pub controllers: Vec<String>,
    /// The mount point of the hierarchy.
    pub mount: PathBuf,
    /// The directory of this process's cgroup, which is `mount` or below it.
    pub group: PathBuf,
}

/// All cgroup hierarchies of this process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cgroups {
    hierarchies: Vec<Hierarchy>,
}

/// Describes whether an unprivileged runner can use cgroups on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delegation {
    /// Version 2 is available, and the cgroup of this process is writable.
    Delegated {
        /// The cgroup in which the runner can create others.
        group: PathBuf,
        /// The available controllers, from `cgroup.controllers`.
        controllers: Vec<String>,
    },
    /// Version 2 is available, but the cgroup of this process is not writable.
    NotDelegated {
        /// The cgroup of this process.
        group: PathBuf,
    },
    /// Only version 1 has the memory controller.
    Version1,
    /// The system has no cgroups.
    Absent,
}

impl Cgroups {
    /// Reads the cgroups of this process. `root` is `/`, or a recorded directory tree in tests. Files that are not
    /// readable count as missing, because a machine without cgroups has no limits.
    #[must_use]
    pub fn of_this_process(root: &Path) -> Self {
        let membership = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
        let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).unwrap_or_default();
        Self { hierarchies: hierarchies(root, &membership, &mounts) }
    }

    /// The lowest CPU quota of this cgroup and its parents, in thousandths of a CPU. At least 1. `None` if there is no
    /// quota.
    #[must_use]
    pub fn cpu_limit_milli(&self) -> Option<u32> {
        let v2 = self.chain("").filter_map(|group| quota_v2(&read(&group.join("cpu.max"))?));
        let v1 = self.chain("cpu").filter_map(|group| {
            quota_milli(&read(&group.join("cpu.cfs_quota_us"))?, &read(&group.join("cpu.cfs_period_us"))?)
        });
        v2.chain(v1).min()
    }

    /// The lowest memory limit of this cgroup and its parents in bytes. `None` if there is no limit.
    #[must_use]
    pub fn memory_limit(&self) -> Option<u64> {
        let v2 = self.chain("").flat_map(|group| {
            // Above `memory.high`, the kernel slows down a cgroup so much that a job cannot use more memory in
            // practice.
            ["memory.max", "memory.high"].into_iter().filter_map(move |file| limit(&read(&group.join(file))?))
        });
        let v1 = self.chain("memory").filter_map(|group| limit(&read(&group.join("memory.limit_in_bytes"))?));
        v2.chain(v1).min()
    }

    /// The bytes that are left below the tightest limit, without the pages that the kernel can drop. `None` if there is
    /// no limit.
    #[must_use]
    pub fn memory_left(&self) -> Option<u64> {
        let left = |group: PathBuf, limit_file: &str, counters: [&str; 2]| {
            let max = limit(&read(&group.join(limit_file))?)?;
            let stat = fs::read_to_string(group.join("memory.stat")).ok()?;
            let lines = stat.lines().filter_map(|line| line.split_once(' '));
            let used = lines.filter(|(name, _)| counters.contains(name)).filter_map(|(_, bytes)| limit(bytes));
            Some(max.saturating_sub(used.sum()))
        };
        let v2 = self.chain("").filter_map(|group| left(group, "memory.max", ["anon", "shmem"]));
        let v1 = self.chain("memory");
        v2.chain(v1.filter_map(|group| left(group, "memory.limit_in_bytes", ["total_rss", "total_shmem"]))).min()
    }

    /// Determines whether the runner can use cgroups.
    #[must_use]
    pub fn delegation(&self) -> Delegation {
        let v2 = self.hierarchies.iter().find(|hierarchy| hierarchy.controllers.is_empty());
        let controllers: Vec<String> = v2
            .and_then(|hierarchy| read(&hierarchy.group.join("cgroup.controllers")))
            .map(|text| text.split_whitespace().map(str::to_owned).collect())
            .unwrap_or_default();
        match v2 {
            // If both versions are used, version 2 is mounted, but the controllers belong to version 1.
            Some(hierarchy) if controllers.iter().any(|name| name == "memory") => {
                let procs = hierarchy.group.join("cgroup.procs");
                let may_write = rustix::fs::access(&procs, rustix::fs::Access::WRITE_OK).is_ok()
                    && rustix::fs::access(&hierarchy.group, rustix::fs::Access::WRITE_OK).is_ok();
                let group = hierarchy.group.clone();
                if may_write {
                    Delegation::Delegated { group, controllers }
                } else {
                    Delegation::NotDelegated { group }
                }
            }
            _ if self.hierarchies.iter().any(|hierarchy| !hierarchy.controllers.is_empty()) => Delegation::Version1,
            Some(hierarchy) => Delegation::NotDelegated { group: hierarchy.group.clone() },
            None => Delegation::Absent,
        }
    }

    /// The cgroup of this process and its parents up to the mount point, in the hierarchy of `controller`. An empty
    /// name means version 2.
    fn chain<'a>(&'a self, controller: &'a str) -> impl Iterator<Item = PathBuf> + 'a {
        self.hierarchies
            .iter()
            .filter(move |hierarchy| {
                if controller.is_empty() {
                    hierarchy.controllers.is_empty()
                } else {
                    hierarchy.controllers.iter().any(|name| name == controller)
                }
            })
            .flat_map(|hierarchy| {
                hierarchy.group.ancestors().take_while(|path| path.starts_with(&hierarchy.mount)).map(Path::to_path_buf)
            })
    }
}

/// Combines `/proc/self/cgroup` with `/proc/self/mountinfo`.
fn hierarchies(root: &Path, membership: &str, mounts: &str) -> Vec<Hierarchy> {
    let mut found = Vec::new();
    for ProcessCGroup { controllers, pathname, .. } in parse_membership(membership) {
        let Some((mount_root, mount_point)) = mount_of(mounts, &controllers) else {
            continue;
        };
        let mount = root.join(mount_point.trim_start_matches('/'));
        // In a container, the mount may start at the own cgroup, or the path may be outside the namespace. In both
        // cases, only the mount point is visible.
        let below = Path::new(&pathname).strip_prefix(&mount_root).unwrap_or(Path::new(""));
        let leaves = below.components().any(|part| matches!(part, std::path::Component::ParentDir));
        let group = if leaves { mount.clone() } else { mount.join(below) };
        let group = if group.is_dir() { group } else { mount.clone() };
        found.push(Hierarchy { controllers, mount, group });
    }
    found
}

/// The cgroups in the text of `/proc/PID/cgroup`. That of version 2 has no controllers.
fn parse_membership(text: &str) -> Vec<ProcessCGroup> {
    match ProcessCGroups::from_read(text.as_bytes()) {
        Ok(groups) => groups.0,
        Err(error) => {
            tracing::warn!(%error, "cannot read the cgroups of a process");
            Vec::new()
        }
    }
}

/// The root and the mount point of the hierarchy of `controllers`, from the text of `/proc/PID/mountinfo`.
pub(crate) fn mount_of(mounts: &str, controllers: &[String]) -> Option<(String, String)> {
    let kind = if controllers.is_empty() { "cgroup2" } else { "cgroup" };
    let mount = mounts
        .lines()
        .flat_map(MountInfo::from_line)
        .filter(|mount| mount.fs_type == kind)
        .find(|mount| controllers.iter().all(|name| mount.super_options.contains_key(name)))?;
    Some((unescape(&mount.root), unescape(&mount.mount_point.to_string_lossy())))
}

/// mountinfo contains spaces and backslashes as octal numbers.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\")
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok().filter(|text| text.len() <= LIMIT_FILE_MAX)
}

fn limit(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|&bytes| bytes < UNLIMITED_FROM)
}

/// Parses `cpu.max`, for example `max 100000` or `150000 100000`.
fn quota_v2(text: &str) -> Option<u32> {
    let (quota, period) = text.trim().split_once(' ')?;
    quota_milli(quota, period)
}

fn quota_milli(quota: &str, period: &str) -> Option<u32> {
    // Version 1 uses -1 for no limit, and version 2 uses "max". Neither can be parsed as u64.
    let quota: u64 = quota.trim().parse().ok()?;
    let period: u64 = period.trim().parse().ok().filter(|&period| period > 0)?;
    Some(u32::try_from(quota.saturating_mul(1000) / period).unwrap_or(u32::MAX).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        dir
    }

    #[test]
    fn the_lowest_limit_of_all_parents_is_used_in_version_2() {
        let root = tree(&[
            ("proc/self/cgroup", "0::/lab.slice/fnode.service\n"),
            ("proc/self/mountinfo", "31 24 0:27 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n"),
            ("sys/fs/cgroup/lab.slice/cpu.max", "250000 100000\n"),
            ("sys/fs/cgroup/lab.slice/memory.max", "8589934592\n"),
            ("sys/fs/cgroup/lab.slice/fnode.service/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/lab.slice/fnode.service/memory.max", "max\n"),
            ("sys/fs/cgroup/lab.slice/fnode.service/memory.high", "17179869184\n"),
        ]);
        let cgroups = Cgroups::of_this_process(root.path());
        assert_eq!(cgroups.cpu_limit_milli(), Some(2_500));
        assert_eq!(cgroups.memory_limit(), Some(8 << 30));
    }

    #[test]
    fn a_container_that_is_mounted_at_its_own_group_sees_its_limits_in_version_1() {
        let root = tree(&[
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/abc\n4:memory:/docker/abc\n0::/\n"),
            (
                "proc/self/mountinfo",
                "40 30 0:30 /docker/abc /sys/fs/cgroup/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n\
                 41 30 0:31 /docker/abc /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
            ),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "50000\n"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n"),
        ]);
        let cgroups = Cgroups::of_this_process(root.path());
        assert_eq!(cgroups.cpu_limit_milli(), Some(500));
        assert_eq!(cgroups.memory_limit(), Some(1 << 30));
        assert_eq!(cgroups.delegation(), Delegation::Version1);
    }

    #[test]
    fn a_missing_limit_is_none() {
        let root = tree(&[
            ("proc/self/cgroup", "5:cpu:/\n4:memory:/deep/er\n"),
            (
                "proc/self/mountinfo",
                "40 30 0:30 / /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n41 30 0:31 / /m ro - cgroup cgroup rw,memory\n",
            ),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
            ("m/deep/er/memory.limit_in_bytes", "9223372036854771712\n"),
        ]);
        let cgroups = Cgroups::of_this_process(root.path());
        assert_eq!((cgroups.cpu_limit_milli(), cgroups.memory_limit()), (None, None));
    }

    #[test]
    fn a_machine_without_cgroups_or_with_damaged_files_has_no_limits() {
        let empty = tree(&[]);
        assert_eq!(Cgroups::of_this_process(empty.path()).delegation(), Delegation::Absent);
        let torn = tree(&[("proc/self/cgroup", "0:\nx\n::\n"), ("proc/self/mountinfo", "1 2 - \n - cgroup2")]);
        assert_eq!(Cgroups::of_this_process(torn.path()).memory_limit(), None);
    }

    #[test]
    fn a_writable_cgroup_is_delegated() {
        let root = tree(&[
            ("proc/self/cgroup", "0::/fnode.service\n"),
            ("proc/self/mountinfo", "31 24 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"),
            ("sys/fs/cgroup/fnode.service/cgroup.controllers", "cpu memory pids\n"),
            ("sys/fs/cgroup/fnode.service/cgroup.procs", ""),
        ]);
        let Delegation::Delegated { controllers, .. } = Cgroups::of_this_process(root.path()).delegation() else {
            panic!("the cgroup is writable")
        };
        assert_eq!(controllers, ["cpu", "memory", "pids"]);
    }
}

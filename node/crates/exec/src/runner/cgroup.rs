//! Creates a cgroup (version 2) for each attempt. The processes of a job cannot leave it, and the kernel can kill all
//! of them at once. This works for root, and below a subtree that was delegated to the node (`jobs_unit.rs`
//! for the system service). If the memory controller was delegated too, the kernel enforces memory limits. Otherwise `memory.rs`
//! monitors them.
//!
//! Layout: the cgroups of attempts are named `fnode-job-HOME-…`, where HOME identifies the runner's directory. To use
//! controllers, the processes of the node itself move to `fnode-node`, because a cgroup that passes controllers to its
//! children must not contain processes.
//!
//! Version 1 is not supported. It cannot kill a whole cgroup or cheaply report that one is empty, and entering a cgroup
//! costs a tenth of the start time. On such systems, the processes of jobs are found by their tags (`tags.rs`).

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use proto::AttemptId;

use super::log::note;

/// The cgroup with the processes of the node itself.
pub(super) const NODE_GROUP: &str = "fnode-node";
const JOB_PREFIX: &str = "fnode-job-";
/// The default weight of a cgroup. It represents one CPU, so the CPU shares are proportional to the requested CPUs.
const WEIGHT_OF_ONE_CPU: u64 = 100;
const WEIGHT_MAX: u64 = 10_000;
/// Maximum number of empty cgroups without limits that are kept for new jobs. Creating and removing a cgroup costs a
/// tenth of the start time.
const SPARE_MAX: usize = 64;

/// The subtree of cgroups that the runner may use.
#[derive(Debug)]
pub(super) struct Cgroups {
    root: PathBuf,
    /// The prefix of the names of this node's cgroups.
    prefix: String,
    has_memory_limits: bool,
    spare: Vec<Cgroup>,
    made: u64,
}

/// The cgroup of one attempt.
#[derive(Debug)]
pub(super) struct Cgroup {
    path: PathBuf,
    /// The file `cgroup.procs`. A process enters the cgroup by writing to it.
    members: File,
    /// The file `cgroup.events`, which contains whether the cgroup is empty.
    events: File,
    /// Whether the kernel enforces the attempt's memory limit.
    pub(super) is_limited: bool,
    /// The last value of `cpu.weight`. A spare cgroup keeps it.
    weight: u64,
}

/// Reasons why attempts cannot have cgroups, or only cgroups without limits. This is not an error: tags and the memory
/// watchdog replace them.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unavailable {
    #[error("no cgroup version 2 hierarchy is mounted")]
    NotMounted,
    #[error("the memory controller is not available in {0}")]
    NoMemoryController(PathBuf),
    #[error("{0} contains processes that do not belong to this node; run fnode as the system service")]
    Shared(PathBuf),
    #[error("{path} is not delegated to this user: {source}")]
    NotDelegated { path: PathBuf, source: io::Error },
}

impl Cgroups {
    /// Finds the subtree and removes the cgroups of an earlier runner of `directory`. Turns on the memory and CPU
    /// controllers if the subtree was delegated to this node alone. That is certain if it `is_unit_for_jobs`.
    pub(super) fn detect(directory: &Path, is_unit_for_jobs: bool) -> Result<Self, Unavailable> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let root = own_group(&mounts, &own).ok_or(Unavailable::NotMounted)?;
        let mut cgroups = Self::new(root, directory);
        cgroups.sweep();
        match cgroups.prepare(is_unit_for_jobs) {
            Ok(()) => cgroups.has_memory_limits = true,
            Err(reason) => note(format_args!("no memory limits with cgroups, memory is measured instead: {reason}")),
        }
        // The only way to find out whether cgroups can be created is to create one.
        let first =
            cgroups.take().map_err(|source| Unavailable::NotDelegated { path: cgroups.root.clone(), source })?;
        cgroups.give_back(first);
        Ok(cgroups)
    }

    fn new(root: PathBuf, directory: &Path) -> Self {
        // Two containers can share a cgroup hierarchy and use equal paths, but their inodes differ.
        let inode = fs::metadata(directory).map_or((0, 0), |found| (found.dev(), found.ino()));
        let home = blake3::hash(format!("{inode:?}{}", directory.display()).as_bytes()).to_hex();
        let prefix = format!("{JOB_PREFIX}{}-", &home[..12]);
        Self { root, prefix, has_memory_limits: false, spare: Vec::new(), made: 0 }
    }

    /// Returns a cgroup for `attempt`, with the weight of its CPUs. It has limits if the attempt has a memory limit and
    /// the kernel can enforce it.
    pub(super) fn create(&mut self, attempt: AttemptId, memory_bytes: u64, cpu_milli: u32) -> io::Result<Cgroup> {
        let mut group = if memory_bytes == 0 || !self.has_memory_limits {
            self.take()?
        } else {
            let group = Cgroup::make(self.root.join(format!("{}{}", self.prefix, attempt.file_name())))?;
            group.limit(memory_bytes).inspect_err(|_| group.remove())?;
            Cgroup { is_limited: true, ..group }
        };
        group.set_weight(cpu_milli);
        Ok(group)
    }

    fn take(&mut self) -> io::Result<Cgroup> {
        while let Some(group) = self.spare.pop() {
            // A runner in another container does not see this process, so it may have removed its spare cgroups.
            if group.path.exists() {
                return Ok(group);
            }
        }
        self.made += 1;
        // Each name is new, because the cgroups of an earlier runner may still exist for a short time.
        Cgroup::make(self.root.join(format!("{}{}-{}", self.prefix, std::process::id(), self.made)))
    }

    /// Releases the cgroup of an attempt that has ended. A cgroup that still contains processes stays until the next
    /// runner removes it.
    pub(super) fn give_back(&mut self, group: Cgroup) {
        if group.is_limited || group.is_populated() || self.spare.len() >= SPARE_MAX {
            group.remove();
        } else {
            self.spare.push(group);
        }
    }

    fn prepare(&self, is_unit_for_jobs: bool) -> Result<(), Unavailable> {
        let root = &self.root;
        let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        if !controllers.split_whitespace().any(|name| name == "memory") {
            return Err(Unavailable::NoMemoryController(root.clone()));
        }
        let refused = |source| Unavailable::NotDelegated { path: root.clone(), source };
        let members = fs::read_to_string(root.join("cgroup.procs")).map_err(refused)?;
        let members: Vec<u32> = members.lines().filter_map(|line| line.parse().ok()).collect();
        if !is_unit_for_jobs && !members.iter().all(|&pid| is_of_this_node(pid)) {
            return Err(Unavailable::Shared(root.clone()));
        }
        let leaf = root.join(NODE_GROUP);
        match fs::create_dir(&leaf) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(refused(error)),
            _ => {}
        }
        for pid in members {
            fs::write(leaf.join("cgroup.procs"), pid.to_string()).map_err(refused)?;
        }
        fs::write(root.join("cgroup.subtree_control"), "+memory").map_err(refused)?;
        // The CPU controller is optional. Jobs also run without CPU shares.
        let _ = fs::write(root.join("cgroup.subtree_control"), "+cpu");
        Ok(())
    }

    /// Kills and removes everything that an earlier runner of this directory left behind. No other runner of the
    /// directory exists now, because this one holds the lock.
    fn sweep(&self) {
        let Ok(entries) = fs::read_dir(&self.root) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            if name.starts_with(&self.prefix)
                && let Ok(group) = Cgroup::open(entry.path())
            {
                group.kill();
                group.remove();
            } else if is_spare_of_exited_runner(name) {
                // The node of this cgroup may never start again. The kernel only removes empty cgroups.
                let _ = fs::remove_dir(entry.path());
            }
        }
    }

    /// Removes the unused cgroups when the runner exits.
    pub(super) fn remove_spare(&mut self) {
        self.spare.drain(..).for_each(|group| group.remove());
    }
}

impl Cgroup {
    fn make(path: PathBuf) -> io::Result<Self> {
        fs::create_dir(&path)?;
        Self::open(path.clone()).inspect_err(|_| drop(fs::remove_dir(&path)))
    }

    fn open(path: PathBuf) -> io::Result<Self> {
        let members = OpenOptions::new().write(true).open(path.join("cgroup.procs"))?;
        let events = File::open(path.join("cgroup.events"))?;
        Ok(Self { path, members, events, is_limited: false, weight: WEIGHT_OF_ONE_CPU })
    }

    /// The file that a process writes `0` to in order to enter the cgroup. All its later child processes start inside.
    pub(super) fn procs(&self) -> BorrowedFd<'_> {
        self.members.as_fd()
    }

    /// Kills all processes in the cgroup. Before Linux 5.14 this does nothing, and the caller must kill them itself.
    pub(super) fn kill(&self) {
        let _ = fs::write(self.path.join("cgroup.kill"), "1");
    }

    /// Whether the cgroup contains any process.
    pub(super) fn is_populated(&self) -> bool {
        let mut text = [0; 128];
        let len = self.events.read_at(&mut text, 0).unwrap_or(0);
        text[..len].starts_with(b"populated 1")
    }

    /// Number of processes in the cgroup that the kernel killed for lack of memory. 0 if the cgroup has no limit.
    pub(super) fn oom_kills(&self) -> u64 {
        if !self.is_limited {
            return 0;
        }
        self.number("memory.events", "oom_kill").unwrap_or(0)
    }

    /// The memory in bytes that the kernel cannot take back from the cgroup.
    pub(super) fn memory_used(&self) -> Option<u64> {
        Some(self.number("memory.stat", "anon")? + self.number("memory.stat", "shmem")?)
    }

    /// Corrects the `measured` peak with the kernel's own, which exists since Linux 5.19. That one includes cached
    /// files, so it is only an upper bound, unless the cgroup has run out of memory.
    pub(super) fn memory_peak(&self, measured: u64) -> u64 {
        let text = if self.is_limited { fs::read_to_string(self.path.join("memory.peak")).ok() } else { None };
        match text.and_then(|text| text.trim().parse::<u64>().ok()) {
            Some(peak) if self.oom_kills() > 0 => peak,
            Some(peak) => peak.min(measured),
            None => measured,
        }
    }

    /// Removes the cgroup. If it is not empty, the next runner removes it.
    fn remove(&self) {
        let _ = fs::remove_dir(&self.path);
    }

    fn limit(&self, memory_bytes: u64) -> io::Result<()> {
        fs::write(self.path.join("memory.max"), memory_bytes.to_string())?;
        // The kernel kills all processes together, because the rest of a job would only wait for the killed worker.
        fs::write(self.path.join("memory.oom.group"), "1")?;
        // Without this, a job at its limit would swap and slow down the whole machine. The file does not exist on
        // systems without swap.
        let _ = fs::write(self.path.join("memory.swap.max"), "0");
        // At a limit of the whole node, the kernel then reclaims the pages of other jobs first. When the machine is short
        // of memory, only the protection of the cgroups above counts. The job also runs without this.
        let _ = fs::write(self.path.join("memory.low"), memory_bytes.to_string());
        Ok(())
    }

    fn set_weight(&mut self, cpu_milli: u32) {
        let weight = match u64::from(cpu_milli) {
            0 => WEIGHT_OF_ONE_CPU,
            milli => (milli * WEIGHT_OF_ONE_CPU / 1000).clamp(1, WEIGHT_MAX),
        };
        if std::mem::replace(&mut self.weight, weight) != weight {
            // The file exists only with the CPU controller, which is optional.
            let _ = fs::write(self.path.join("cpu.weight"), weight.to_string());
        }
    }

    fn number(&self, file: &str, key: &str) -> Option<u64> {
        let text = fs::read_to_string(self.path.join(file)).ok()?;
        text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok())
    }
}

/// Whether `name` has the form `fnode-job-HOME-PID-NUMBER`, and the runner with this PID has exited.
fn is_spare_of_exited_runner(name: &str) -> bool {
    let mut parts = name.strip_prefix(JOB_PREFIX).into_iter().flat_map(|rest| rest.split('-')).skip(1);
    let pid = parts.next().and_then(|pid| pid.parse::<u32>().ok());
    let is_spare = parts.next().is_some_and(|number| number.parse::<u64>().is_ok()) && parts.next().is_none();
    is_spare && pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

/// The directory of this process's cgroup. If this is already `fnode-node`, the directory of its parent.
fn own_group(mountinfo: &str, cgroup: &str) -> Option<PathBuf> {
    let own = cgroup.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (mounted, mount_point) = crate::inventory::cgroup::mount_of(mountinfo, &[])?;
    let inside = Path::new(own).strip_prefix(mounted).ok()?;
    let path = Path::new(&mount_point).join(inside);
    if path.ends_with(NODE_GROUP) { path.parent().map(Path::to_owned) } else { Some(path) }
}

/// The cgroup in which the runner `pid` limits the memory of jobs. `None` if it has none.
#[must_use]
pub fn delegated_cgroup(pid: u32) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(own.strip_suffix(NODE_GROUP)?.to_owned())
}

/// Whether `pid` runs the same program as this process. This is the case for the daemon, the runner and the command
/// line.
fn is_of_this_node(pid: u32) -> bool {
    let program = |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).ok();
    program(&pid.to_string()).is_some_and(|theirs| Some(theirs) == program("self"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "25 1 0:5 / /proc rw - proc proc rw\n\
        30 20 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    #[test]
    fn the_own_group_is_found_through_its_mount() {
        let own = |mounts: &str, cgroup: &str| own_group(mounts, cgroup);
        let unit = PathBuf::from("/sys/fs/cgroup/system.slice/fnode.service");
        assert_eq!(own(MOUNTS, "0::/system.slice/fnode.service\n"), Some(unit.clone()));
        assert_eq!(own(MOUNTS, "0::/system.slice/fnode.service/fnode-node\n"), Some(unit));
        assert_eq!(own(MOUNTS, "4:memory:/x\n"), None);
        assert_eq!(own("25 1 0:5 / /proc rw - proc proc rw\n", "0::/\n"), None);
        let container = MOUNTS.replace(" / /sys", " /docker/1 /sys");
        assert_eq!(own(&container, "0::/docker/1/a\n"), Some(PathBuf::from("/sys/fs/cgroup/a")));
        assert_eq!(own(&container, "0::/other\n"), None);
    }

    /// A cgroup in a plain directory, with the files that the kernel would have made.
    fn fake(path: PathBuf) -> Cgroup {
        fs::create_dir(&path).expect("made");
        fs::write(path.join("cgroup.procs"), "").expect("written");
        fs::write(path.join("cgroup.events"), "populated 0\nfrozen 0\n").expect("written");
        Cgroup::open(path).expect("opens")
    }

    #[test]
    fn limits_are_written_and_counters_read() {
        let home = tempfile::tempdir().expect("made");
        let group = Cgroup { is_limited: true, ..fake(home.path().join("a")) };
        group.limit(1 << 20).expect("written");
        let read = |name: &str| fs::read_to_string(group.path.join(name)).expect("there");
        assert_eq!((read("memory.max"), read("memory.oom.group")), ("1048576".to_owned(), "1".to_owned()));
        assert_eq!(read("memory.low"), "1048576");
        assert_eq!((group.oom_kills(), group.is_populated(), group.memory_peak(7)), (0, false, 7));
        fs::write(group.path.join("memory.stat"), "anon 5\nfile 900\nshmem 2\nanon_thp 4\n").expect("written");
        fs::write(group.path.join("memory.peak"), "905\n").expect("written");
        assert_eq!((group.memory_used(), group.memory_peak(7), group.memory_peak(2_000)), (Some(7), 7, 905));
        fs::write(group.path.join("memory.events"), "low 0\noom 3\noom_kill 2\noom_group_kill 1\n").expect("written");
        fs::write(group.path.join("cgroup.events"), "populated 1\nfrozen 0\n").expect("written");
        assert_eq!((group.oom_kills(), group.is_populated(), group.memory_peak(7)), (2, true, 905));
    }

    #[test]
    fn empty_groups_without_limits_are_reused() {
        let home = tempfile::tempdir().expect("made");
        let mut cgroups = Cgroups::new(home.path().to_owned(), home.path());
        let (first, full) = (fake(home.path().join("a")), fake(home.path().join("b")));
        fs::write(full.path.join("cgroup.events"), "populated 1\nfrozen 0\n").expect("written");
        cgroups.give_back(full);
        cgroups.give_back(first);
        let removed = fake(home.path().join("c"));
        fs::remove_dir_all(&removed.path).expect("removed");
        cgroups.give_back(removed);
        assert_eq!(cgroups.take().expect("kept").path, home.path().join("a"));
        assert!(cgroups.take().is_err(), "a normal directory does not contain the kernel's files");
    }

    #[test]
    fn a_job_without_a_memory_limit_gets_its_own_weight_in_a_reused_group() {
        let home = tempfile::tempdir().expect("made");
        let mut cgroups = Cgroups::new(home.path().to_owned(), home.path());
        cgroups.give_back(fake(home.path().join("a")));
        let attempt = AttemptId { job: proto::JobId::only(proto::GroupId([1; 16])), epoch: 1, number: 1 };
        for (cpu_milli, weight) in [(2_500, "250"), (1_000, "100"), (1, "1"), (0, "100"), (u32::MAX, "10000")] {
            let group = cgroups.create(attempt, 0, cpu_milli).expect("a spare one");
            assert_eq!(fs::read_to_string(group.path.join("cpu.weight")).expect("there"), weight);
            cgroups.give_back(group);
        }
    }

    #[test]
    fn a_group_that_is_not_delegated_is_refused() {
        let home = tempfile::tempdir().expect("made");
        let cgroups = Cgroups::new(home.path().to_owned(), home.path());
        assert!(matches!(cgroups.prepare(false), Err(Unavailable::NoMemoryController(_))));
        fs::write(home.path().join("cgroup.controllers"), "cpu memory\n").expect("written");
        fs::write(home.path().join("cgroup.procs"), "1\n").expect("written");
        assert!(matches!(cgroups.prepare(false), Err(Unavailable::Shared(_) | Unavailable::NotDelegated { .. })));
    }
}

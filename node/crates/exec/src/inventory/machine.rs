//! Reads the CPUs, the memory, the disk space and the facts for users from the files of the kernel. Used by the
//! inventory. Starts no processes and opens no devices.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use proto::ByteSize;

use super::cgroup::Cgroups;

/// Maximum length of a fact. Facts are short lines for users, and longer ones are truncated.
const FACT_CHARS_MAX: usize = 200;
/// Memory in bytes that is reserved for the system and the daemon. It is 5 % of the total, within these limits. A node
/// then still responds when its jobs use all other memory.
const RESERVE_MIN: u64 = 256 << 20;
const RESERVE_MAX: u64 = 2 << 30;

/// The number of CPUs that this process may use, in thousandths of a CPU. At least 1. The limit of the node's owner is
/// not included.
#[must_use]
pub fn cpu_milli(cgroups: &Cgroups) -> u32 {
    // The kernel limits the affinity mask to the cpusets of all parent cgroups, so the cpusets need not be read.
    let by_affinity = rustix::thread::sched_getaffinity(None).map_or(1, |set| set.count()).max(1);
    let by_affinity = by_affinity.saturating_mul(1000);
    cgroups.cpu_limit_milli().map_or(by_affinity, |limit| limit.min(by_affinity))
}

/// The memory for jobs, without the limit of the node's owner. It is the smaller value of the machine's memory and the
/// cgroup's limit, minus a reserve.
#[must_use]
pub fn memory(root: &Path, cgroups: &Cgroups) -> ByteSize {
    let total = memory_total(root);
    offered(cgroups.memory_limit().map_or(total, |limit| limit.min(total)))
}

fn offered(total: u64) -> ByteSize {
    // On a very small machine the reserve is a quarter, so that some memory is left for jobs.
    let reserve = (total / 20).clamp(RESERVE_MIN, RESERVE_MAX).min(total / 4);
    ByteSize(total - reserve)
}

/// The total memory (`MemTotal`) in bytes. 0 if the kernel does not report it.
#[must_use]
pub fn memory_total(root: &Path) -> u64 {
    meminfo(&fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default(), "MemTotal")
}

/// The memory that is available without swapping (`MemAvailable`) in bytes.
#[must_use]
pub fn memory_available(root: &Path) -> u64 {
    meminfo(&fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default(), "MemAvailable")
}

fn meminfo(text: &str, key: &str) -> u64 {
    crate::memory::field(text, &format!("{key}:")).unwrap_or(0)
}

/// The free disk space for this user in the file system of `path`. If `path` does not exist, its nearest existing
/// parent is used. 0 if the space is unknown.
#[must_use]
pub fn disk_free(path: &Path) -> ByteSize {
    let stat = path.ancestors().find_map(|path| rustix::fs::statvfs(path).ok());
    ByteSize(stat.map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize)))
}

/// Information about the machine for `fnode node show`. It does not affect any decision.
#[must_use]
pub fn facts(root: &Path) -> BTreeMap<String, String> {
    let uname = rustix::system::uname();
    let cpuinfo = fs::read_to_string(root.join("proc/cpuinfo")).unwrap_or_default();
    let os_release = fs::read_to_string(root.join("etc/os-release")).unwrap_or_default();
    let mut facts = BTreeMap::new();
    let mut add = |key: &str, value: String| {
        let value: String = value.chars().filter(|c| !c.is_control()).take(FACT_CHARS_MAX).collect();
        if !value.is_empty() {
            facts.insert(key.to_owned(), value);
        }
    };
    add("hostname", uname.nodename().to_string_lossy().into_owned());
    add("kernel", uname.release().to_string_lossy().into_owned());
    add("architecture", uname.machine().to_string_lossy().into_owned());
    add("os", os_name(&os_release));
    add("cpu", cpu_model(&cpuinfo));
    add("cpu_threads", cpu_threads(&cpuinfo).to_string());
    add("cpu_cores", physical_cores(&cpuinfo).to_string());
    add("memory_total", ByteSize(memory_total(root)).to_string());
    facts
}

fn os_name(os_release: &str) -> String {
    let value = |key: &str| os_release.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    value("PRETTY_NAME").or_else(|| value("NAME")).unwrap_or("Linux").trim_matches('"').to_owned()
}

fn field<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    let (name, value) = line.split_once(':')?;
    (name.trim() == key).then(|| value.trim())
}

fn cpu_model(cpuinfo: &str) -> String {
    // ARM kernels have no "model name". "Hardware" contains the most similar information.
    ["model name", "Hardware", "cpu model"]
        .iter()
        .find_map(|key| cpuinfo.lines().find_map(|line| field(line, key)))
        .unwrap_or_default()
        .to_owned()
}

fn cpu_threads(cpuinfo: &str) -> usize {
    cpuinfo.lines().filter(|line| field(line, "processor").is_some()).count().max(1)
}

/// The number of different (socket, core) pairs. If the kernel does not report them, the number of threads.
fn physical_cores(cpuinfo: &str) -> usize {
    let mut cores = BTreeSet::new();
    for block in cpuinfo.split("\n\n") {
        let value = |key: &str| block.lines().find_map(|line| field(line, key));
        if let Some(core) = value("core id") {
            cores.insert((value("physical id").unwrap_or("0").to_owned(), core.to_owned()));
        }
    }
    if cores.is_empty() { cpu_threads(cpuinfo) } else { cores.len() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_THREADS_ONE_CORE: &str = "processor\t: 0\nmodel name\t: Xeon(R) 8375C\nphysical id\t: 0\ncore id\t: 0\n\n\
         processor\t: 1\nmodel name\t: Xeon(R) 8375C\nphysical id\t: 0\ncore id\t: 0\n\n";

    #[test]
    fn hyperthreads_are_not_cores() {
        assert_eq!(cpu_threads(TWO_THREADS_ONE_CORE), 2);
        assert_eq!(physical_cores(TWO_THREADS_ONE_CORE), 1);
        assert_eq!(cpu_model(TWO_THREADS_ONE_CORE), "Xeon(R) 8375C");
        assert_eq!(physical_cores("processor : 0\n\nprocessor : 1\n"), 2);
    }

    #[test]
    fn the_reserve_is_small_and_leaves_memory_for_jobs() {
        assert_eq!(offered(512 << 20), ByteSize(384 << 20));
        assert_eq!(offered(16 << 30), ByteSize((16 << 30) - (16 << 30) / 20));
        assert_eq!(offered(1 << 40), ByteSize((1 << 40) - RESERVE_MAX));
        assert_eq!(offered(0), ByteSize(0));
    }

    #[test]
    fn memory_is_read_in_bytes() {
        let text = "MemTotal:       24561236 kB\nMemFree: 1 kB\nMemAvailable:   23000000 kB\n";
        assert_eq!(meminfo(text, "MemTotal"), 24_561_236 * 1024);
        assert_eq!(meminfo(text, "MemAvailable"), 23_000_000 * 1024);
        assert_eq!(meminfo("MemTotal: lots", "MemTotal"), 0);
    }

    #[test]
    fn the_facts_of_this_machine_contain_its_cpu_memory_and_name() {
        let root = Path::new("/");
        let cgroups = Cgroups::of_this_process(root);
        assert!(cpu_milli(&cgroups) > 0);
        assert!(memory(root, &cgroups).0 > 0);
        assert!(disk_free(&std::env::temp_dir().join("not/there/yet")).0 > 0);
        assert!(facts(root).contains_key("kernel"));
    }
}

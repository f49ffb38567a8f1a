//! Measures the memory of a job as the limit of a cgroup counts it: the pages that the kernel cannot drop. Mapped files
//! do not count, and a page that several processes share counts once. The runner, the supervisor of a container and
//! the daemon's metrics all use this, so a job is killed for the same figure that its user sees.

use std::fs;
use std::time::Instant;

use job_files::processes;

use crate::process::ProcessRow;

/// Walking through the page tables of a job may use at most 1 / `COST_SHARE` of the time, unless it nears its limit.
const COST_SHARE: u32 = 50;

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// The memory that counts for the limit.
    pub used: u64,
    /// The most that one process has in memory besides that: mapped files, and pages of others.
    pub mapped: u64,
}

/// Measures the processes of one job again and again.
#[derive(Debug, Default)]
pub struct MemoryGauge {
    last: Option<PageWalk>,
}

/// The result of a walk through the page tables. It is exact, but takes milliseconds for each gigabyte.
#[derive(Clone, Copy, Debug)]
struct PageWalk {
    used: u64,
    /// The upper bound at that time, which counts shared pages once for each process.
    bound: u64,
    valid_until: Instant,
}

/// The counters in `/proc/PID/status`, in bytes. They are cheap to read, and all 0 if the process has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResidentSizes {
    pub(crate) anonymous: u64,
    pub(crate) shared: u64,
    pub(crate) files: u64,
    /// The largest sum of the three since the process has last reset this value.
    pub(crate) peak: u64,
}

impl MemoryGauge {
    /// A result above `limit` is always exact and current.
    pub fn read(&mut self, tree: &[ProcessRow], limit: Option<u64>) -> MemoryUse {
        let limit = limit.unwrap_or(u64::MAX);
        let sizes: Vec<ResidentSizes> = tree.iter().map(|row| ResidentSizes::of(row.id.pid)).collect();
        let bound: u64 = sizes.iter().map(|size| size.anonymous + size.shared).sum();
        let is_unshared = matches!(sizes[..], [ResidentSizes { shared: 0, .. }]);
        let used = if is_unshared && bound <= limit {
            bound
        } else {
            self.walk_if_needed(bound, limit, || tree.iter().map(|row| proportional_bytes(row.id.pid)).sum())
        };
        let beside = |size: &ResidentSizes| size.files + (size.anonymous + size.shared).saturating_sub(used);
        MemoryUse { used, mapped: sizes.iter().map(beside).max().unwrap_or(0) }
    }

    fn walk_if_needed(&mut self, bound: u64, limit: u64, walk: impl FnOnce() -> u64) -> u64 {
        let began = Instant::now();
        if let Some(last) = self.last
            && began < last.valid_until
            && last.used + bound.saturating_sub(last.bound) <= limit
        {
            return last.used.min(bound);
        }
        let used = walk();
        self.last = Some(PageWalk { used, bound, valid_until: began + began.elapsed() * COST_SHARE });
        used
    }
}

impl ResidentSizes {
    pub(crate) fn of(pid: u32) -> Self {
        let status = processes::read(pid, "status").unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let [anonymous, shared, files, peak] =
            ["RssAnon:", "RssShmem:", "RssFile:", "VmHWM:"].map(|name| field(&status, name).unwrap_or(0));
        Self { anonymous, shared, files, peak }
    }
}

/// The memory of a process, in which each shared page is divided by the number of processes that share it.
fn proportional_bytes(pid: u32) -> u64 {
    let read =
        |name: &str| String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default()).into_owned();
    let rollup = read("smaps_rollup");
    match field(&rollup, "Pss_Anon:").zip(field(&rollup, "Pss_Shmem:")) {
        Some((anonymous, 0)) => anonymous,
        // The kernel charges a file in `/dev/shm` to whoever has written it, and not to its readers.
        Some((anonymous, shared)) => anonymous + shared.min(writable_shared_bytes(&read("smaps"))),
        // The kernel is older than 5.3, or the process may not be inspected.
        None => {
            let sizes = ResidentSizes::of(pid);
            (sizes.anonymous + sizes.shared).min(field(&rollup, "Pss:").unwrap_or(u64::MAX))
        }
    }
}

/// The proportional size of the shared mappings in `smaps` to which the process can write.
fn writable_shared_bytes(smaps: &str) -> u64 {
    let (mut bytes, mut counts) = (0, false);
    for line in smaps.lines() {
        let mut words = line.split(' ');
        if words.next().is_some_and(|range| !range.ends_with(':') && range.contains('-')) {
            counts = words.next().is_some_and(|rights| rights.contains('w') && rights.ends_with('s'));
        } else if counts {
            bytes += field(line, "Pss:").unwrap_or(0);
        }
    }
    bytes
}

/// The bytes of the line `NAME 12 kB`.
pub(crate) fn field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn page_tables_are_walked_again_early_only_if_the_limit_may_be_exceeded() {
        let last = PageWalk { used: 60, bound: 200, valid_until: Instant::now() + Duration::from_secs(3_600) };
        let mut gauge = MemoryGauge { last: Some(last) };
        assert_eq!(gauge.walk_if_needed(240, 100, || unreachable!("at most 100 are used")), 60);
        assert_eq!(gauge.walk_if_needed(50, 100, || unreachable!("at most 50 are used")), 50);
        assert_eq!(gauge.walk_if_needed(241, 100, || 101), 101);
    }
}

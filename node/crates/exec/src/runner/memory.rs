//! Enforces memory limits if cgroups cannot. The watchdog measures all limited attempts several times per second. This
//! file also reads the kernel's number of out-of-memory kills. It only measures, and `attempts.rs` kills.

use std::fs;
use std::time::{Duration, Instant};

use crate::process::{ProcessRow, read_small};

/// Time between two measurements. A job that allocates 10 GB/s exceeds its limit by a few GB at most.
const INTERVAL: Duration = Duration::from_millis(250);
/// Measuring may use at most 1 / `COST_SHARE` of the time.
const COST_SHARE: u32 = 50;
/// Maximum age of the kernel's number when an attempt starts. Reading it takes up to a tenth of the start time.
const OOM_COUNT_AGE: Duration = Duration::from_secs(1);

/// Schedules the measurements.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    due: Option<Instant>,
}

/// The kernel's number of processes that it killed for lack of memory, and when it was read.
#[derive(Debug, Default)]
pub(crate) struct OomCount {
    read: Option<(Instant, u64)>,
}

impl Watchdog {
    /// Starts measuring if it is not active.
    pub(super) fn wake(&mut self, now: Instant) {
        self.due.get_or_insert(now + INTERVAL);
    }

    /// The time of the next measurement. `None` if no limited attempt runs.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Schedules the next measurement. The last one took the time `cost` and ended at `now`. `more` says whether
    /// limited attempts still run.
    pub(super) fn on_measured(&mut self, now: Instant, cost: Duration, more: bool) {
        self.due = more.then(|| now + INTERVAL.max(cost * COST_SHARE));
    }
}

impl OomCount {
    /// Returns a number that is at most one second old.
    pub(super) fn recent(&mut self, now: Instant) -> u64 {
        match self.read {
            Some((at, count)) if now.duration_since(at) < OOM_COUNT_AGE => count,
            _ => self.now(now),
        }
    }

    /// Reads the current number.
    pub(crate) fn now(&mut self, now: Instant) -> u64 {
        let text = fs::read_to_string("/proc/vmstat").unwrap_or_default();
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(0);
        self.read = Some((now, count));
        count
    }
}

/// Returns the memory of a process tree in bytes if it exceeds `limit`. Resident sizes count shared pages once per
/// process, which is far too much for forked data loaders. If the resident size exceeds the limit, the proportional
/// size is used instead. It counts each page once, but is more expensive to read.
pub(crate) fn beyond(limit: u64, tree: &[ProcessRow], proportional: impl Fn(u32) -> Option<u64>) -> Option<u64> {
    let resident = resident_bytes(tree);
    if resident <= limit {
        return None;
    }
    let page = page_bytes();
    let used = tree.iter().map(|row| proportional(row.id.pid).unwrap_or(row.resident_pages * page)).sum();
    (used > limit).then_some(used)
}

/// Sum of the resident sizes of a process tree in bytes.
pub(crate) fn resident_bytes(tree: &[ProcessRow]) -> u64 {
    tree.iter().map(|row| row.resident_pages).sum::<u64>() * page_bytes()
}

/// The largest resident size of a process in bytes, since it has last reset this value.
pub(super) fn peak_bytes(pid: u32) -> Option<u64> {
    let status = read_small(&format!("/proc/{pid}/status")).ok()?;
    let value = status.split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(b"VmHWM:"))?;
    let kib = std::str::from_utf8(value).ok()?.split_ascii_whitespace().next()?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

/// The memory of a process in bytes, in which each shared page is divided by the number of processes that share it.
pub(crate) fn proportional_bytes(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    line.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

fn page_bytes() -> u64 {
    rustix::param::page_size() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ProcessId;

    fn process(pid: u32, resident_pages: u64) -> ProcessRow {
        ProcessRow {
            id: ProcessId { pid, start_time: 1 },
            parent: 1,
            group: pid,
            threads: 1,
            resident_pages,
            cpu_ticks: 0,
            zombie: false,
        }
    }

    #[test]
    fn shared_pages_count_once() {
        let page = page_bytes();
        let tree = [process(2, 100), process(3, 100)];
        assert_eq!(beyond(200 * page, &tree, |_| unreachable!("the resident size is below the limit")), None);
        assert_eq!(beyond(150 * page, &tree, |_| Some(60 * page)), None);
        assert_eq!(beyond(150 * page, &tree, |_| Some(80 * page)), Some(160 * page));
        assert_eq!(beyond(150 * page, &tree, |_| None), Some(200 * page));
    }

    #[test]
    fn this_process_has_a_proportional_size() {
        assert!(proportional_bytes(std::process::id()).is_none_or(|bytes| bytes > 100_000));
    }

    #[test]
    fn expensive_measurements_are_rare_and_stop_with_the_last_limited_attempt() {
        let now = Instant::now();
        let mut watchdog = Watchdog::default();
        watchdog.wake(now);
        assert_eq!(watchdog.due(), Some(now + INTERVAL));
        watchdog.on_measured(now, Duration::from_millis(20), true);
        assert_eq!(watchdog.due(), Some(now + Duration::from_secs(1)));
        watchdog.on_measured(now, Duration::ZERO, false);
        assert_eq!(watchdog.due(), None);
    }
}

//! Follows the memory of attempts, for their peak usage and to enforce limits if cgroups cannot. This file also reads
//! the kernel's number of out-of-memory kills. It only measures, and `attempts.rs` kills.

use std::fs;
use std::time::{Duration, Instant};

use crate::memory::{MemoryGauge, MemoryUse};
use crate::process::ProcessRow;

/// Time between two measurements. A job that allocates 10 GB/s exceeds its limit by a few GB at most.
const INTERVAL: Duration = Duration::from_millis(250);
/// If the runner enforces no limit, the time between two measurements is this part of the attempt's age.
const AGE_SHARE: u32 = 8;
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Measuring may use at most 1 / `COST_SHARE` of the time.
const COST_SHARE: u32 = 50;
/// Maximum age of the kernel's number when an attempt starts. Reading it takes up to a tenth of the start time.
const OOM_COUNT_AGE: Duration = Duration::from_secs(1);

/// Schedules the measurements.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    due: Option<Instant>,
}

/// The measurements of one attempt.
#[derive(Debug)]
pub(super) struct MemoryHistory {
    gauge: MemoryGauge,
    since: Instant,
    next: Instant,
    /// The largest values so far.
    highest: MemoryUse,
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

    /// The time of the next measurement. `None` if no attempt runs.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Schedules the next measurement. The last one took the time `cost` and ended at `now`. `more` says whether
    /// attempts still run.
    pub(super) fn on_measured(&mut self, now: Instant, cost: Duration, more: bool) {
        self.due = more.then(|| now + INTERVAL.max(cost * COST_SHARE));
    }
}

impl MemoryHistory {
    pub(super) fn new(now: Instant) -> Self {
        // Short jobs are not measured, because they would all pay for it.
        Self { gauge: MemoryGauge::default(), since: now, next: now + INTERVAL / 2, highest: MemoryUse::default() }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next <= now
    }

    /// Measures the processes of the attempt. `charged` is the figure of its cgroup, if the kernel counts its memory.
    /// Returns whether it exceeds `limit`.
    pub(super) fn measure(
        &mut self,
        tree: &[ProcessRow],
        charged: Option<u64>,
        limit: Option<u64>,
        now: Instant,
    ) -> bool {
        let found = self.gauge.read(tree, limit);
        self.add(MemoryUse { used: charged.unwrap_or(found.used), ..found });
        let pause = if limit.is_some() { Duration::ZERO } else { now.duration_since(self.since) / AGE_SHARE };
        self.next = now + pause.min(INTERVAL_MAX);
        limit.is_some_and(|limit| found.used > limit)
    }

    pub(super) fn add(&mut self, found: MemoryUse) {
        self.highest.used = self.highest.used.max(found.used);
        self.highest.mapped = self.highest.mapped.max(found.mapped);
    }

    /// The peak usage in bytes. `resident_max` is the kernel's peak of the largest process. It shows what happened
    /// between two measurements, but includes mapped files. So it counts only if these cannot explain it, even if they
    /// have doubled since they were measured.
    pub(super) fn peak(&self, resident_max: u64) -> u64 {
        let MemoryUse { used, mapped } = self.highest;
        if resident_max > used + 2 * mapped { resident_max - mapped } else { used }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_includes_a_short_spike_but_no_mapped_files() {
        let mut history = MemoryHistory::new(Instant::now());
        assert_eq!(history.peak(30), 30, "nothing else is known");
        history.add(MemoryUse { used: 20, mapped: 100 });
        history.add(MemoryUse { used: 10, mapped: 5 });
        assert_eq!([0, 120, 200, 900].map(|resident_max| history.peak(resident_max)), [20, 20, 20, 800]);
    }

    #[test]
    fn expensive_measurements_are_rare_and_stop_with_the_last_attempt() {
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

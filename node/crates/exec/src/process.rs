//! Reads processes from `/proc`: their identity and their parents. It also sends signals safely, so that a later
//! process with the same number is never hit. Used by the runner, and by a daemon whose runner has died
//! ([`kill_orphans`]). It never signals group 0 or process 1.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fs, io};

use job_files::processes::{self, ProcessVariables};
use proto::AttemptId;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal};
use rustix::time::{ClockId, clock_gettime};

use super::protocol::{MARKER, ProcessId};

/// Clock ticks per second in `/proc`. It is part of Linux's ABI, and the same on all architectures.
pub const TICKS_PER_SECOND: u64 = 100;
/// Maximum number of rounds of SIGKILL for processes of a dead runner. Each round catches processes that were forked
/// during the previous one.
const ORPHAN_ROUNDS: u32 = 50;
const ORPHAN_ROUND_PAUSE: Duration = Duration::from_millis(20);

/// The information in `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessRow {
    /// The identity of the process.
    pub id: ProcessId,
    /// The process number of its parent.
    pub parent: u32,
    pub group: u32,
    pub threads: u64,
    /// Resident memory in pages.
    pub resident_pages: u64,
    /// CPU time of the process and of the children that it waited for, in clock ticks.
    pub cpu_ticks: u64,
    /// Whether the process has exited and only waits for its parent.
    pub zombie: bool,
    /// Whether it runs, or waits for a processor or a disk.
    pub is_busy: bool,
    pub handles_sigterm: bool,
}

/// A snapshot of all processes. It may be outdated as soon as it is read.
#[derive(Clone, Debug, Default)]
pub struct ProcessTable {
    rows: BTreeMap<u32, ProcessRow>,
}

impl ProcessTable {
    /// Reads `/proc`. Skips processes that exit in the meantime.
    ///
    /// # Errors
    /// If `/proc` is not readable.
    pub fn read() -> io::Result<Self> {
        let mut rows = BTreeMap::new();
        for pid in processes::ids()? {
            if let Ok(row) = read_row(pid) {
                rows.insert(pid, row);
            }
        }
        Ok(Self { rows })
    }

    /// Returns `roots` and all their descendants, without zombies.
    #[must_use]
    pub fn below(&self, roots: &BTreeSet<u32>) -> Vec<ProcessRow> {
        let mut inside = BTreeSet::new();
        for &pid in self.rows.keys() {
            self.mark_if_below(pid, roots, &mut inside);
        }
        inside.iter().filter_map(|pid| self.rows.get(pid)).filter(|row| !row.zombie).copied().collect()
    }

    /// Returns all processes.
    #[must_use]
    pub fn all(&self) -> Vec<ProcessRow> {
        self.rows.values().copied().collect()
    }

    /// Returns the process numbers of the direct children of `parent`.
    #[must_use]
    pub fn children_of(&self, parent: u32) -> Vec<u32> {
        self.rows.values().filter(|row| row.parent == parent).map(|row| row.id.pid).collect()
    }

    /// If an ancestor of `pid` is in `roots` or `inside`, adds `pid` and all ancestors in between to `inside`.
    fn mark_if_below(&self, pid: u32, roots: &BTreeSet<u32>, inside: &mut BTreeSet<u32>) {
        let mut chain = Vec::new();
        let mut at = pid;
        // The snapshot is not atomic. If process numbers were reused in the meantime, the parents could form a cycle.
        while chain.len() <= self.rows.len() {
            if roots.contains(&at) || inside.contains(&at) {
                chain.push(at);
                inside.extend(chain.into_iter().filter(|pid| self.rows.contains_key(pid)));
                return;
            }
            chain.push(at);
            match self.rows.get(&at) {
                Some(row) if row.parent > 1 => at = row.parent,
                _ => return,
            }
        }
    }
}

/// Returns the process that currently has the number `pid`.
///
/// # Errors
/// If there is none.
pub fn read_row(pid: u32) -> io::Result<ProcessRow> {
    let stat = processes::stat(pid)?;
    // A process that is being removed has the group -1.
    let (Ok(parent), Ok(group)) = (u32::try_from(stat.ppid), u32::try_from(stat.pgrp)) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let children_ticks = u64::try_from(stat.cutime + stat.cstime).unwrap_or(0);
    Ok(ProcessRow {
        id: ProcessId { pid, start_time: stat.starttime },
        parent,
        group,
        threads: stat.num_threads.unsigned_abs(),
        resident_pages: stat.rss,
        cpu_ticks: stat.utime + stat.stime + children_ticks,
        zombie: matches!(stat.state, 'Z' | 'X' | 'x'),
        is_busy: matches!(stat.state, 'R' | 'D'),
        handles_sigterm: stat.sigcatch >> (proto::ending::SIGTERM - 1) & 1 == 1,
    })
}

/// Returns the identity of this process.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn this_process() -> io::Result<ProcessId> {
    Ok(read_row(std::process::id())?.id)
}

/// Returns the kernel's id of the current boot.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Whether `process` is running or is a zombie.
#[must_use]
pub fn exists(process: ProcessId) -> bool {
    read_row(process.pid).is_ok_and(|row| row.id == process)
}

/// The current time in clock ticks since boot, like the start times of processes.
#[must_use]
pub fn now_ticks() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    u64::try_from(now.tv_sec).unwrap_or(0) * TICKS_PER_SECOND + nanos / (1_000_000_000 / TICKS_PER_SECOND)
}

/// Sends `signal` to `process`. Returns whether it still existed. The file descriptor is opened first and the start
/// time is compared afterwards. Therefore a later process with the same number is never hit.
pub fn signal(process: ProcessId, signal: Signal) -> bool {
    let Some(pid) = raw_pid(process.pid) else { return false };
    let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    exists(process) && pidfd_send_signal(&handle, signal).is_ok()
}

/// Converts `pid` to the type of the kernel. Returns `None` for 0, 1 and invalid numbers, because these must never be
/// signalled.
#[must_use]
pub fn raw_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid).ok()?).filter(|pid| !pid.is_init())
}

/// Returns the value of [`MARKER`] in the environment of the process, which is the id of its attempt.
#[must_use]
pub fn marker_of(pid: u32) -> Option<String> {
    variable_of(pid, MARKER)
}

/// Returns the value that a variable had when the program of the process was started.
pub(crate) fn variable_of(pid: u32, name: &str) -> Option<String> {
    ProcessVariables::read(pid).ok()?.get(name)?.into_string().ok()
}

/// Kills the processes that a dead runner left behind: all processes with the marker of one of `attempts`, the process
/// groups that contain them, and their descendants. Returns whether none remain. Blocks for up to one second.
#[must_use]
pub fn kill_orphans(attempts: &BTreeSet<AttemptId>) -> bool {
    if attempts.is_empty() {
        return true;
    }
    let markers: BTreeSet<String> = attempts.iter().map(AttemptId::to_string).collect();
    for round in 0..ORPHAN_ROUNDS {
        let Ok(table) = ProcessTable::read() else { return false };
        let left = table.below(&orphan_roots(&table, &markers));
        if left.is_empty() {
            return true;
        }
        for row in left {
            signal(row.id, Signal::KILL);
        }
        if round + 1 < ORPHAN_ROUNDS {
            std::thread::sleep(ORPHAN_ROUND_PAUSE);
        }
    }
    false
}

fn orphan_roots(table: &ProcessTable, markers: &BTreeSet<String>) -> BTreeSet<u32> {
    let ours = std::process::id();
    let is_marked =
        |row: &&ProcessRow| row.id.pid != ours && marker_of(row.id.pid).is_some_and(|marker| markers.contains(&marker));
    let marked: Vec<&ProcessRow> = table.rows.values().filter(is_marked).collect();
    // Each job has its own process group. A process in it without the marker has cleared its environment.
    let groups: BTreeSet<u32> = marked.iter().map(|row| row.group).collect();
    let in_group = table.rows.values().filter(|row| groups.contains(&row.group) && row.id.pid != ours);
    marked.iter().copied().chain(in_group).map(|row| row.id.pid).collect()
}

pub fn signal_group(leader: u32, signal: Signal) {
    if let Some(group) = raw_pid(leader) {
        // An error means that the group has no processes left, which is the goal.
        let _ = kill_process_group(group, signal);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn row(pid: u32, parent: u32, zombie: bool) -> ProcessRow {
        ProcessRow {
            id: ProcessId { pid, start_time: 1 },
            parent,
            group: pid,
            threads: 1,
            resident_pages: 0,
            cpu_ticks: 0,
            zombie,
            is_busy: false,
            handles_sigterm: false,
        }
    }

    fn pids(rows: &[ProcessRow]) -> Vec<u32> {
        rows.iter().map(|row| row.id.pid).collect()
    }

    #[test]
    fn a_tree_contains_all_living_descendants_of_its_roots() {
        let rows = [row(10, 1, false), row(11, 10, false), row(12, 11, false), row(13, 11, true), row(20, 1, false)];
        let table = ProcessTable { rows: rows.into_iter().map(|row| (row.id.pid, row)).collect() };
        assert_eq!(pids(&table.below(&BTreeSet::from([10]))), [10, 11, 12]);
        assert_eq!(pids(&table.below(&BTreeSet::from([11, 20]))), [11, 12, 20]);
        assert_eq!(pids(&table.below(&BTreeSet::from([99]))), [0_u32; 0]);
    }

    #[test]
    fn a_cycle_of_parents_ends() {
        let rows = [row(10, 11, false), row(11, 10, false)];
        let table = ProcessTable { rows: rows.into_iter().map(|row| (row.id.pid, row)).collect() };
        assert!(table.below(&BTreeSet::from([99])).is_empty());
    }

    #[test]
    fn the_clock_matches_the_start_times_of_processes() {
        let before = now_ticks();
        let mut child = Command::new("true").spawn().expect("true is there");
        let after = now_ticks();
        let start_time = read_row(child.id()).expect("not waited for yet").id.start_time;
        child.wait().expect("waits");
        assert!((before..=after).contains(&start_time), "{before} {start_time} {after}");
    }

    #[test]
    fn a_process_with_another_start_time_is_not_signalled() {
        let mut child = Command::new("sleep").arg("60").spawn().expect("sleep is there");
        let process = read_row(child.id()).expect("runs").id;
        let other = ProcessId { start_time: process.start_time + 1, ..process };
        assert!(!signal(other, Signal::KILL) && exists(process) && !exists(other));
        assert!(signal(process, Signal::KILL));
        child.wait().expect("waits");
        assert!(!exists(process));
        assert!(raw_pid(0).is_none() && raw_pid(1).is_none() && raw_pid(u32::MAX).is_none());
    }
}

//! Signals and measures the processes of a container directly. They belong to the node's user, or the node is root.
//! This is faster than the engine, works while its daemon is down, and needs no cgroup, which rootless engines may lack.

use std::collections::BTreeSet;

use proto::job::Usage;
use rustix::process::Signal;

use crate::memory::MemoryGauge;
use crate::process::{ProcessRow, ProcessTable, TICKS_PER_SECOND, exists, signal};
use crate::protocol::ProcessId;

/// Maximum number of rounds of SIGSTOP. Each one catches processes that were started during the previous one.
const ROUNDS: usize = 10;

fn tree(first: ProcessId) -> Vec<ProcessRow> {
    let table = ProcessTable::read().ok().filter(|_| exists(first));
    table.map(|table| table.below(&BTreeSet::from([first.pid]))).unwrap_or_default()
}

/// The kernel ends all other processes with process 1.
pub(super) fn kill(first: ProcessId) {
    // After a restart of the machine, another process may have the same number and start time.
    if super::is_inside(first.pid) {
        signal(first, Signal::KILL);
    }
}

/// Sends SIGTERM once to each process, as for an ordinary job. An init would pass on a second one.
pub(super) fn terminate(first: ProcessId, has_init: bool) {
    let rows = tree(first);
    let is_alone = rows.len() == 1;
    for row in rows.iter().filter(|row| row.id != first || !has_init || is_alone) {
        signal(row.id, Signal::TERM);
    }
}

pub(super) fn pause(first: ProcessId) {
    let mut stopped = BTreeSet::new();
    for _ in 0..ROUNDS {
        let new: Vec<ProcessId> = tree(first).iter().map(|row| row.id).filter(|id| stopped.insert(*id)).collect();
        if new.is_empty() {
            return;
        }
        for process in new {
            signal(process, Signal::STOP);
        }
    }
}

pub(super) fn resume(first: ProcessId) {
    for row in tree(first) {
        signal(row.id, Signal::CONT);
    }
}

/// Updates `usage`. Returns whether the container uses more memory than `limit`.
pub(super) fn measure(first: ProcessId, limit: Option<u64>, gauge: &mut MemoryGauge, usage: &mut Usage) -> bool {
    let rows = tree(first);
    let ticks: u64 = rows.iter().map(|row| row.cpu_ticks).sum();
    usage.cpu_ms = usage.cpu_ms.max(ticks * 1_000 / TICKS_PER_SECOND);
    let bytes = gauge.read(&rows, limit).used;
    usage.memory_max_bytes = usage.memory_max_bytes.max(bytes);
    limit.is_some_and(|limit| bytes > limit)
}

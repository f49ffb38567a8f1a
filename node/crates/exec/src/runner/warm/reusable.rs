//! A warm process that can run several jobs of one group, and its socket. It sends `done` instead of exiting with
//! code 0. The other end is `node/sdk/foundations/_warm/reuse.py`.

use std::fs;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use proto::GroupId;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::plan::{WarmKey, WarmPlan};
use super::server::send;
use crate::process::ProcessRow;
use crate::protocol::ProcessId;

/// Maximum number of jobs in one process. It limits leaks that are not measured, such as those of descriptors.
const JOBS_MAX: u32 = 1_000;
/// Maximum growth of the resident memory after the first job, in bytes.
const GROWTH_MAX: u64 = 256 << 20;

/// Dropping it closes the socket. The process then exits at the end of its job.
#[derive(Debug)]
pub(in crate::runner) struct ReusableProcess {
    pub(in crate::runner) process: ProcessId,
    pub(in crate::runner) group: GroupId,
    key: WarmKey,
    socket: OwnedFd,
    history: ReuseHistory,
}

/// What the finished jobs have left in a process.
#[derive(Debug, Default)]
struct ReuseHistory {
    jobs: u32,
    /// The resident memory after the first job.
    first_bytes: Option<u64>,
}

impl ReuseHistory {
    /// Counts a job. Returns whether the process may run another one. A `limit_bytes` of 0 means no limit.
    fn add_job(&mut self, resident_bytes: u64, limit_bytes: u64) -> bool {
        self.jobs += 1;
        let growth = resident_bytes.saturating_sub(*self.first_bytes.get_or_insert(resident_bytes));
        // A job should not exceed its limit because of the memory of earlier ones.
        let growth_max = if limit_bytes == 0 { GROWTH_MAX } else { GROWTH_MAX.min(limit_bytes / 10) };
        self.jobs < JOBS_MAX && growth <= growth_max
    }
}

impl ReusableProcess {
    pub(super) fn new(process: ProcessId, plan: &WarmPlan<'_>, socket: OwnedFd) -> Self {
        Self {
            process,
            group: plan.order.start.attempt.job.group,
            key: plan.key,
            socket,
            history: ReuseHistory::default(),
        }
    }

    /// True if the job has succeeded. False if the socket is closed or the message is invalid.
    /// `None` if there is no message yet.
    pub(in crate::runner) fn receive(&self) -> Option<bool> {
        let mut buffer = [0_u8; 8];
        match recv(&self.socket, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((len, _)) => Some(&buffer[..len] == b"done"),
            Err(Errno::AGAIN | Errno::INTR) => None,
            Err(_) => Some(false),
        }
    }

    /// Counts the job that has succeeded. Returns whether the process, whose state is `row`, may run another one.
    pub(in crate::runner) fn finish_job(&mut self, row: ProcessRow, limit_bytes: u64) -> bool {
        self.history.add_job(row.resident_pages * rustix::param::page_size() as u64, limit_bytes)
            && has_no_children(row)
    }

    /// Whether the job of `plan` may run in this process.
    pub(in crate::runner) fn fits(&self, plan: &WarmPlan<'_>) -> bool {
        self.key == plan.key && self.group == plan.order.start.attempt.job.group
    }

    /// Gives the next job to the process. If this fails, no code of the job has run.
    pub(in crate::runner) fn hand_over(&self, plan: &WarmPlan<'_>, log: Option<[BorrowedFd<'_>; 2]>) -> Option<()> {
        let message = plan.message(self.process.pid, false)?;
        send(&self.socket, &message, log, None).ok().map(drop)
    }
}

/// False if the kernel does not list children.
fn has_no_children(row: ProcessRow) -> bool {
    let pid = row.id.pid;
    let is_childless = |thread: &str| {
        job_files::processes::read(pid, &format!("task/{thread}/children")).is_ok_and(|it| it.is_empty())
    };
    if row.threads == 1 {
        return is_childless(&pid.to_string());
    }
    let Ok(mut threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    threads.all(|thread| thread.is_ok_and(|it| is_childless(&it.file_name().to_string_lossy())))
}

impl AsFd for ReusableProcess {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_replaced_after_many_jobs_or_when_it_has_grown() {
        let mut history = ReuseHistory::default();
        assert_eq!((1..).find(|_| !history.add_job(1 << 30, 0)), Some(JOBS_MAX));
        for (limit, growth_max) in [(0, GROWTH_MAX), (100 << 30, GROWTH_MAX), (1_000, 100)] {
            let mut history = ReuseHistory::default();
            assert!(
                history.add_job(500, limit) && history.add_job(400, limit) && history.add_job(500 + growth_max, limit)
            );
            assert!(!history.add_job(501 + growth_max, limit), "{limit}");
        }
    }
}

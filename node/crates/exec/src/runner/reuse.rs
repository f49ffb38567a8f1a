//! Lets one warm process run several jobs of a group, one after another. Each job is still an attempt with its own
//! directory, log and time limit. The process keeps its tag and its cgroup. See `docs/design/warm-starts.md`.

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use proto::AttemptId;
use proto::model::job::Usage;
use rustix::process::{Signal, kill_process};

use super::{Attempt, AttemptTable, Cgroup, Phase};
use crate::memory::{MemoryUse, ResidentSizes};
use crate::process::{TICKS_PER_SECOND, raw_pid, read_row, signal};
use crate::protocol::{JobOrder, Started};
use crate::runner::job_logs::{JobLogs, LogEnds};
use crate::runner::log::unix_ms;
use crate::runner::sys::Reaped;
use crate::runner::tags::kill_tagged;
use crate::runner::warm::{ReusableProcess, WarmPlan};

/// Maximum time between two jobs of a process. No CPU or memory is reserved for it meanwhile.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The processes that may run another job.
#[derive(Debug, Default)]
pub(super) struct Reuse {
    pub(super) busy: BTreeMap<AttemptId, ReusableProcess>,
    /// From oldest to newest. A process stays here until it gets a job, or until it has exited.
    idle: VecDeque<IdleProcess>,
}

/// A process between two jobs.
#[derive(Debug)]
struct IdleProcess {
    reusable: ReusableProcess,
    cgroup: Option<Cgroup>,
    tag: Option<u64>,
    /// The processor time of its earlier jobs.
    cpu_ms: u64,
    /// When it will be killed. `None` after it was killed.
    until: Option<Instant>,
}

impl Reuse {
    pub(super) fn is_idle(&self, pid: u32) -> bool {
        self.idle.iter().any(|idle| idle.reusable.process.pid == pid)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.idle.iter().find_map(|idle| idle.until)
    }

    pub(super) fn on_time(&mut self, now: Instant) {
        self.kill_idle(|idle| idle.until.is_some_and(|until| until <= now));
    }

    pub(super) fn kill_all_idle(&mut self) {
        self.kill_idle(|_| true);
    }

    fn kill_idle(&mut self, is_chosen: impl Fn(&IdleProcess) -> bool) {
        for idle in self.idle.iter_mut().filter(|idle| idle.until.is_some() && is_chosen(idle)) {
            idle.until = None;
            // It may have left its process group. Its other processes are killed when it has ended.
            signal(idle.reusable.process, Signal::KILL);
        }
    }

    /// Kills the idle processes of other job groups. Then gives `order` to the oldest idle process that fits, if any.
    fn hand_over(&mut self, order: &JobOrder, logs: &mut JobLogs) -> Option<IdleProcess> {
        // The job may need the memory that an idle process still holds.
        self.kill_idle(|idle| idle.reusable.group != order.start.attempt.job.group);
        self.next_due()?;
        let plan = WarmPlan::of(order).ok()?;
        let at = self.idle.iter().position(|idle| idle.until.is_some() && idle.reusable.fits(&plan))?;
        let process = self.idle[at].reusable.process;
        // Somebody may have suspended the process while it waited. It is a child that has not been reaped, so its number
        // is still its own.
        let _ = kill_process(raw_pid(process.pid)?, Signal::CONT);
        let log = logs.open(order).ok()?;
        if self.idle[at].reusable.hand_over(&plan, log.as_ref().map(LogEnds::both)).is_none() {
            self.kill_idle(|idle| idle.reusable.process == process);
            return None;
        }
        self.idle.remove(at)
    }
}

impl AttemptTable {
    /// The sockets of servers and reusable processes, on which the event loop must wait.
    pub(in crate::runner) fn warm_sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.warm.sockets().chain(self.reuse.busy.values().map(ReusableProcess::as_fd))
    }

    /// Handles the messages on [`Self::warm_sockets`].
    pub(in crate::runner) fn receive_warm(&mut self, now: Instant) {
        self.warm.receive(now);
        let messages: Vec<_> = self.reuse.busy.iter().filter_map(|(&id, it)| Some((id, it.receive()?))).collect();
        for (id, is_done) in messages {
            if let Some(reusable) = self.reuse.busy.remove(&id).filter(|_| is_done) {
                self.finish_alive(id, reusable, now);
            }
        }
        self.start_ready(now);
    }

    /// Ends the attempt but keeps its process. If that is unsafe, drops `reusable`. This closes the socket, and the
    /// process exits.
    fn finish_alive(&mut self, id: AttemptId, mut reusable: ReusableProcess, now: Instant) {
        let Some(attempt) = self.live.get(&id) else { return };
        let Ok(row) = read_row(attempt.pid()) else { return };
        let is_running = attempt.phase == Phase::Running && attempt.exit.is_none() && !self.pauses.contains(id);
        let leads_group = row.group == row.id.pid && !row.zombie;
        if !is_running || !leads_group || !reusable.finish_job(row, attempt.memory_limit_bytes) {
            return;
        }
        // The process has no children, so only orphans can be left.
        self.find_orphans();
        let Some(attempt) = self.live.get_mut(&id).filter(|_| self.orphans.of(id).next().is_none()) else { return };
        let cpu_ms = row.cpu_ticks * 1_000 / TICKS_PER_SECOND;
        let ResidentSizes { anonymous, shared, files, peak: memory_max_bytes } = ResidentSizes::of(row.id.pid);
        attempt.memory.add(MemoryUse { used: anonymous, mapped: files + shared });
        attempt.exit = Some(Reaped { status: ExitStatus::default(), usage: Usage { cpu_ms, memory_max_bytes } });
        let (cgroup, tag) = (attempt.cgroup.take(), attempt.tag);
        self.reuse.idle.push_back(IdleProcess { reusable, cgroup, tag, cpu_ms, until: Some(now + IDLE_MAX) });
        self.mains.remove(&row.id.pid);
        self.finish(id, now);
    }

    /// Starts `order` in an idle process. Returns false if it needs a new one.
    pub(super) fn start_in_idle_process(&mut self, order: &JobOrder, now: Instant) -> bool {
        let started_unix_ms = unix_ms();
        let Some(idle) = self.reuse.hand_over(order, &mut self.logs) else { return false };
        let IdleProcess { reusable, cgroup, tag, cpu_ms, .. } = idle;
        let started = Started { attempt: order.start.attempt, process: reusable.process, started_unix_ms };
        let attempt = Attempt::new(&order.start, started, (cgroup, tag), self.oom_count.recent(now), now);
        self.add_live(Attempt { earlier_cpu_ms: cpu_ms, ..attempt }, Some(reusable), now);
        true
    }

    /// If `pid` was an idle process, removes it, kills the processes that it has started, and frees its cgroup.
    pub(super) fn on_other_reaped(&mut self, pid: u32) {
        let at = self.reuse.idle.iter().position(|idle| idle.reusable.process.pid == pid);
        let Some(IdleProcess { cgroup, tag, .. }) = at.and_then(|at| self.reuse.idle.remove(at)) else { return };
        tag.into_iter().for_each(kill_tagged);
        if let (Some(group), Some(cgroups)) = (cgroup, &mut self.cgroups) {
            group.kill();
            cgroups.give_back(group);
        }
    }
}

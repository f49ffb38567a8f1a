//! One attempt, from its start until all its processes have exited: its limits, the reason for stopping it, and the
//! resulting [`Ending`]. `attempts.rs` holds all attempts and sends the signals.

use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant};

use proto::ending::{EndRequest, SIGKILL, SIGTERM, StopCause, runner_ending};
use proto::model::job::{Ending, LostReason, Usage};
use rustix::process::Signal;

use super::cgroup::Cgroup;
use super::log::unix_ms;
use super::memory::MemoryHistory;
use super::sys::Reaped;
use crate::process::ProcessRow;
use crate::protocol::{Ended, JobOrder, StartOrder, Started};

/// First pause between two rounds of SIGKILL. It doubles up to [`ROUND_MAX`].
const ROUND_MIN: Duration = Duration::from_millis(20);
const ROUND_MAX: Duration = Duration::from_secs(1);
/// Time after which an attempt counts as ended although some processes survived SIGKILL. Such processes are in an
/// uninterruptible wait.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time after the grace period in which a supervisor kills and removes its container.
const REMOVAL_TIME: Duration = Duration::from_secs(5);

/// An attempt that may still have processes.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) started: Started,
    pub(super) phase: Phase,
    /// The first signal of the runner. `None` if it ends by itself.
    pub(super) request: Option<EndRequest>,
    /// Whether one of its processes was seen with a handler for SIGTERM.
    pub(super) handles_sigterm: bool,
    /// The exit status of the main process. `None` while it runs.
    pub(super) exit: Option<Reaped>,
    /// The time when `attempts.rs` must check it again.
    pub(super) timer: Option<Instant>,
    /// Zero means no limit.
    pub(super) timeout: Duration,
    /// The timeout counts from this time. A pause moves it forward.
    pub(super) counted_from: Instant,
    pub(super) grace: Duration,
    /// Memory limit in bytes. 0 means no limit.
    pub(super) memory_limit_bytes: u64,
    pub(super) memory: MemoryHistory,
    pub(super) cgroup: Option<Cgroup>,
    /// The tag that all its processes carry (see `tags.rs`).
    pub(super) tag: Option<u64>,
    /// The kernel's number of out-of-memory kills at the start of the attempt.
    pub(super) oom_count: u64,
    /// The processor time that earlier jobs have used in its main process (see `reuse.rs`).
    pub(super) earlier_cpu_ms: u64,
    /// Whether the main process supervises a container. It passes SIGTERM on, and needs time to remove the container.
    pub(super) is_supervisor: bool,
    /// See [`crate::protocol::PAUSES_ITSELF`].
    pub(super) pauses_itself: bool,
    /// What it was started with. The processes of its sessions get the same.
    pub(super) order: Option<Box<JobOrder>>,
}

/// The stages of stopping an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No one has asked to stop it.
    Running,
    /// The main process has exited, and others may still write its results. The timer is the next look at them.
    Finishing { until: Instant, work: Option<LeftoverWork> },
    /// SIGTERM was sent. The timer is the end of the grace period.
    Stopping,
    /// SIGKILL is sent repeatedly. The timer is the time of the next round.
    Killing { since: Instant, pause: Duration },
    /// All processes have exited, perhaps because of a shutdown. The timer is the end of the wait for its signal.
    Exited { unix_ms: u64 },
}

/// The number of the processes that are left, and the processor time that they have used.
pub(super) type LeftoverWork = (usize, u64);

/// When a timeout expires. One that exceeds the range of the clock never does.
pub(super) fn deadline(counted_from: Instant, timeout: Duration) -> Option<Instant> {
    counted_from.checked_add(timeout).filter(|_| !timeout.is_zero())
}

impl Attempt {
    /// Creates the state of an attempt that `order` has just started.
    pub(super) fn new(
        order: &StartOrder,
        started: Started,
        (cgroup, tag): (Option<Cgroup>, Option<u64>),
        oom_count: u64,
        now: Instant,
    ) -> Self {
        let timeout = Duration::from_secs(order.timeout_s);
        Self {
            started,
            phase: Phase::Running,
            request: None,
            handles_sigterm: false,
            exit: None,
            timer: deadline(now, timeout),
            timeout,
            counted_from: now,
            grace: Duration::from_millis(order.grace_ms),
            memory_limit_bytes: order.memory_limit_bytes,
            memory: MemoryHistory::new(now),
            cgroup,
            tag,
            oom_count,
            earlier_cpu_ms: 0,
            is_supervisor: false,
            pauses_itself: order.env.contains_key(crate::protocol::PAUSES_ITSELF),
            order: None,
        }
    }

    /// The number of the main process, which is also the number of its process group.
    pub(super) fn pid(&self) -> u32 {
        self.started.process.pid
    }

    /// Whether the watchdog must measure its memory. The supervisor of a container does that itself.
    pub(super) fn is_watched(&self) -> bool {
        self.exit.is_none() && !self.is_supervisor
    }

    /// Measures the memory of `tree`, its processes. Returns whether the runner must kill it for exceeding its limit.
    pub(super) fn measure_memory(&mut self, tree: &[ProcessRow], now: Instant) -> bool {
        self.handles_sigterm |= tree.iter().any(|row| row.handles_sigterm);
        let limited = self.cgroup.as_ref().filter(|group| group.is_limited);
        let limit = Some(self.memory_limit_bytes).filter(|&limit| limit > 0 && limited.is_none());
        self.memory.measure(tree, limited.and_then(Cgroup::memory_used), limit, now)
    }

    /// Begins to stop it for the reason `cause`. Returns whether to send SIGTERM now. Repeated calls can only shorten
    /// the grace period.
    pub(super) fn stop(&mut self, cause: StopCause, grace: Duration, now: Instant) -> bool {
        let end = now.checked_add(if self.is_supervisor { grace.saturating_add(REMOVAL_TIME) } else { grace });
        match self.phase {
            Phase::Finishing { .. } | Phase::Killing { .. } | Phase::Exited { .. } => false,
            Phase::Stopping => {
                self.timer = [self.timer, end].into_iter().flatten().min();
                false
            }
            Phase::Running => {
                self.note_request(cause, SIGTERM);
                self.phase = Phase::Stopping;
                self.timer = end;
                true
            }
        }
    }

    /// Begins or continues to kill it, and sets the timer for the next round. `cause` is used only if there was no
    /// earlier reason.
    pub(super) fn kill(&mut self, cause: Option<StopCause>, now: Instant) {
        self.phase = match self.phase {
            Phase::Killing { since, pause } => Phase::Killing { since, pause: (pause * 2).min(ROUND_MAX) },
            Phase::Exited { .. } => return,
            Phase::Running | Phase::Finishing { .. } | Phase::Stopping => {
                Phase::Killing { since: now, pause: ROUND_MIN }
            }
        };
        if let Some(cause) = cause.filter(|_| self.exit.is_none()) {
            self.note_request(cause, SIGKILL);
        }
        if let Phase::Killing { pause, .. } = self.phase {
            self.timer = now.checked_add(pause);
        }
    }

    pub(super) fn note_request(&mut self, cause: StopCause, signal: u8) {
        self.request.get_or_insert_with(|| EndRequest { cause, signal: Some(signal), unix_ms: unix_ms() });
    }

    /// Whether the main process has exited but the other processes have survived SIGKILL for too long.
    pub(super) fn is_stuck(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Killing { since, .. } if now.duration_since(since) >= PATIENCE)
            && self.exit.is_some()
    }

    /// The report about its end. `oom_count` reads the kernel's number of out-of-memory kills.
    pub(super) fn ended(&self, oom_count: impl FnOnce() -> u64) -> Ended {
        let mut usage = self.exit.map_or_else(Usage::default, |exit| exit.usage);
        usage.cpu_ms = usage.cpu_ms.saturating_sub(self.earlier_cpu_ms);
        let peak = self.memory.peak(usage.memory_max_bytes);
        usage.memory_max_bytes = self.cgroup.as_ref().map_or(peak, |group| group.memory_peak(peak));
        Ended {
            attempt: self.started.attempt,
            ending: runner_ending(self.request.map(|request| request.cause), self.exit_of_main(oom_count)),
            usage,
            started_unix_ms: self.started.started_unix_ms,
            ended_unix_ms: if let Phase::Exited { unix_ms } = self.phase { unix_ms } else { unix_ms() },
        }
    }

    pub(super) fn exit_of_main(&self, oom_count: impl FnOnce() -> u64) -> Ending {
        let Some(exit) = self.exit else { return Ending::Lost(LostReason::RunnerDown) };
        if !exit.status.success() && self.cgroup.as_ref().is_some_and(|group| group.oom_kills() > 0) {
            return Ending::OutOfMemory;
        }
        match (exit.status.code(), exit.status.signal()) {
            // The kernel does not report which processes it killed for lack of memory. A SIGKILL that the runner did
            // not send counts as such a kill if the kernel's counter has increased since the start.
            (None, Some(signal)) if signal == Signal::KILL.as_raw() && oom_count() > self.oom_count => {
                Ending::OutOfMemory
            }
            (None, signal) => {
                Ending::Signalled { signal: signal.and_then(|signal| u8::try_from(signal).ok()).unwrap_or(0) }
            }
            // Exit codes have one byte on Linux.
            (Some(code), _) => Ending::Exited { code: u8::try_from(code & 0xff).unwrap_or(u8::MAX) },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use proto::{AttemptId, GroupId, JobId};

    use super::*;
    use crate::protocol::ProcessId;

    fn attempt(now: Instant) -> Attempt {
        Attempt {
            started: Started {
                attempt: AttemptId { job: JobId::only(GroupId([1; 16])), epoch: 1, number: 1 },
                process: ProcessId { pid: 2, start_time: 3 },
                started_unix_ms: 4,
            },
            phase: Phase::Running,
            request: None,
            handles_sigterm: false,
            exit: None,
            timer: Some(now + Duration::from_secs(60)),
            timeout: Duration::from_secs(60),
            counted_from: now,
            grace: Duration::from_secs(5),
            memory_limit_bytes: 0,
            memory: MemoryHistory::new(now),
            cgroup: None,
            tag: None,
            oom_count: 7,
            earlier_cpu_ms: 0,
            pauses_itself: false,
            order: None,
            is_supervisor: false,
        }
    }

    fn exited(raw: i32) -> Option<Reaped> {
        Some(Reaped { status: ExitStatus::from_raw(raw), usage: Usage::default() })
    }

    #[test]
    fn endings_match_the_exit_status_and_the_cause() {
        let mut attempt = attempt(Instant::now());
        let mut ending = |raw, oom_count: u64| {
            attempt.exit = exited(raw);
            attempt.ended(|| oom_count).ending
        };
        assert_eq!(ending(0, 7), Ending::Exited { code: 0 });
        assert_eq!(ending(255 << 8, 7), Ending::Exited { code: 255 });
        assert_eq!(ending(11, 9), Ending::Signalled { signal: 11 });
        assert_eq!(ending(9, 7), Ending::Signalled { signal: 9 });
        assert_eq!(ending(9, 8), Ending::OutOfMemory);
    }

    #[test]
    fn the_first_cause_stays_and_a_second_stop_only_shortens_the_grace() {
        let now = Instant::now();
        let mut attempt = attempt(now);
        assert!(attempt.stop(StopCause::Timeout, Duration::from_secs(5), now));
        assert!(!attempt.stop(StopCause::Daemon, Duration::from_secs(9), now));
        assert_eq!(attempt.timer, Some(now + Duration::from_secs(5)));
        assert!(!attempt.stop(StopCause::Daemon, Duration::from_secs(1), now));
        assert_eq!(attempt.timer, Some(now + Duration::from_secs(1)));
        attempt.kill(None, now);
        assert_eq!(attempt.timer, Some(now + ROUND_MIN));
        attempt.kill(Some(StopCause::MemoryLimit), now);
        assert_eq!(attempt.timer, Some(now + 2 * ROUND_MIN));
        attempt.exit = exited(0);
        assert_eq!(attempt.ended(|| 0).ending, Ending::TimedOut);
        assert!(!attempt.is_stuck(now) && attempt.is_stuck(now + PATIENCE));
    }

    #[test]
    fn killing_remaining_processes_does_not_change_the_ending_of_the_main_process() {
        let now = Instant::now();
        let mut attempt = attempt(now);
        attempt.exit = exited(3 << 8);
        attempt.kill(Some(StopCause::MemoryLimit), now);
        assert_eq!(attempt.ended(|| 0).ending, Ending::Exited { code: 3 });
    }
}

//! Pauses attempts with SIGSTOP and continues them with SIGCONT. The time limit of a paused attempt does not run. A pause
//! is a lease that the daemon renews, so no job stays frozen when the daemon is gone. A [`Guard`] continues the jobs
//! if the runner dies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use proto::AttemptId;
use rustix::process::Signal;

use super::{AttemptTable, Phase, read_table, signal_group};
use crate::process::{read_row, signal};
use crate::protocol::ProcessId;
use crate::runner::attempt::deadline;
use crate::runner::log::note;

/// Maximum number of rounds of SIGSTOP. Each round catches processes that were started during the previous one.
const ROUNDS: u32 = 8;
const LEASE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The paused attempts, each with the start of its pause.
    since: BTreeMap<AttemptId, Instant>,
    pub(super) until: Option<Instant>,
    guard: Option<Guard>,
}

impl Pauses {
    pub(super) fn contains(&self, id: AttemptId) -> bool {
        self.since.contains_key(&id)
    }
}

/// A shell that sends SIGCONT to the paused processes when its input ends, which happens when the runner dies. It is
/// not this program, so it also survives if all processes of that name are killed.
#[derive(Debug)]
struct Guard {
    process: ProcessId,
    paused: BTreeSet<ProcessId>,
    _input: Option<ChildStdin>,
}

impl Guard {
    fn start(paused: BTreeSet<ProcessId>) -> io::Result<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"read -r line; kill -s CONT "$@""#, "pause-guard"]);
        command.args(paused.iter().rev().map(|process| process.pid.to_string()));
        command.env_clear().current_dir("/").process_group(0);
        // The runner waits for all its children.
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { process: read_row(child.id())?.id, paused, _input: child.stdin.take() })
    }
}

impl Drop for Guard {
    /// The shell is killed before its input is closed, so it continues nothing.
    fn drop(&mut self) {
        signal(self.process, Signal::KILL);
    }
}

impl AttemptTable {
    /// Pauses exactly the attempts `ids`, for at most `lease`.
    pub(in crate::runner) fn pause(&mut self, ids: &[AttemptId], lease: Duration, now: Instant) {
        let runs = |id: &AttemptId| self.live.get(id).is_some_and(|it| it.phase == Phase::Running && it.exit.is_none());
        let wanted: BTreeSet<AttemptId> = ids.iter().copied().filter(runs).collect();
        self.resume(|id| !wanted.contains(id), now);
        for &id in &wanted {
            self.pauses.since.entry(id).or_insert(now);
            self.set_timer(id, None);
        }
        self.pauses.until = (!wanted.is_empty()).then(|| now + lease.min(LEASE_MAX));
        let paused = self.freeze(wanted);
        self.guard(paused);
    }

    /// Replaces the time limit of an attempt that nobody stops yet. That of a paused one applies when it continues.
    pub(in crate::runner) fn set_timeout(&mut self, id: AttemptId, timeout: Duration) {
        let Some(attempt) = self.live.get_mut(&id).filter(|it| it.phase == Phase::Running && it.exit.is_none()) else {
            return;
        };
        attempt.timeout = timeout;
        let timer = deadline(attempt.counted_from, timeout);
        self.set_timer(id, timer.filter(|_| !self.pauses.contains(id)));
    }

    /// Replaces the guard if the paused processes have changed.
    fn guard(&mut self, paused: BTreeSet<ProcessId>) {
        if paused.is_empty() {
            self.pauses.guard = None;
        } else if self.pauses.guard.as_ref().is_none_or(|guard| guard.paused != paused) {
            match Guard::start(paused) {
                Ok(guard) => {
                    self.ignore_child(guard.process.pid);
                    self.pauses.guard = Some(guard);
                }
                Err(error) => note(format_args!("paused jobs will stay paused if this runner dies: /bin/sh: {error}")),
            }
        }
    }

    /// Returns the processes that need SIGCONT to continue.
    fn freeze(&mut self, mut ids: BTreeSet<AttemptId>) -> BTreeSet<ProcessId> {
        let mut stopped = BTreeSet::new();
        ids.retain(|id| {
            let attempt = &self.live[id];
            if attempt.pauses_itself {
                signal(attempt.started.process, Signal::TSTP);
                stopped.insert(attempt.started.process);
            } else {
                signal_group(attempt.pid(), Signal::STOP);
            }
            !attempt.pauses_itself
        });
        for _ in 0..if ids.is_empty() { 0 } else { ROUNDS } {
            self.find_orphans();
            let (table, before) = (read_table(), stopped.len());
            for row in ids.iter().flat_map(|id| self.tree(*id, &self.live[id], &table)) {
                if stopped.insert(row.id) {
                    signal(row.id, Signal::STOP);
                }
            }
            if stopped.len() == before {
                break;
            }
        }
        stopped
    }

    /// Continues the paused attempts that are `chosen`.
    pub(super) fn resume(&mut self, chosen: impl Fn(&AttemptId) -> bool, now: Instant) {
        let resumed: Vec<_> = self.pauses.since.extract_if(.., |id, _| chosen(id)).collect();
        if resumed.is_empty() {
            return;
        }
        self.find_orphans();
        let table = read_table();
        for (id, since) in resumed {
            let Some(attempt) = self.live.get_mut(&id) else { continue };
            attempt.counted_from += now.saturating_duration_since(since);
            let attempt = &self.live[&id];
            // Children continue first. A shell with job control would otherwise find them stopped.
            for row in self.tree(id, attempt, &table).iter().rev() {
                signal(row.id, Signal::CONT);
            }
            if attempt.exit.is_none() {
                signal_group(attempt.pid(), Signal::CONT);
                if attempt.phase == Phase::Running {
                    self.set_timer(id, deadline(attempt.counted_from, attempt.timeout));
                }
            }
        }
        if self.pauses.since.is_empty() {
            self.pauses.guard = None;
        }
    }
}

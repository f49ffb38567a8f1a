//! Simulates the successors of short jobs. The runner starts them before the core learns of their predecessor's end.

use proto::AttemptId;
use proto::core_io::{Input, Run};
use proto::event::AttemptFinished;
use proto::job::{Ending, Usage};
use rand::RngExt as _;

use super::invariants::Violation;
use super::runner::Phase;
use super::world::{SimEvent, World};

/// Maximum time in which the daemon stores the files of a predecessor, in microseconds. Its successor may end earlier.
const COLLECT_MAX_US: u64 = 15_000;

impl World {
    pub(crate) fn add_successor(&mut self, host: usize, run: Run, after: AttemptId) {
        self.trace(|| format!("{host} -> runs {} after {after}", run.attempt));
        let runner = &mut self.hosts[host].runner;
        let is_running = runner.processes.get(&after).is_some_and(|it| matches!(it.phase, Phase::Running { .. }));
        let is_prepared = run.spec.bundle.is_none();
        runner.successors.insert(run.attempt, (run, (is_running && is_prepared).then_some(after)));
    }

    pub(crate) fn release_successor(&mut self, host: usize, attempt: AttemptId) -> Result<(), Violation> {
        let Some((run, _)) = self.hosts[host].runner.successors.remove(&attempt) else { return Ok(()) };
        self.coverage.count("successor released by the core");
        self.start_process(host, run)
    }

    pub(crate) fn halt_successor(&mut self, host: usize, attempt: AttemptId) {
        if self.hosts[host].runner.successors.remove(&attempt).is_none() {
            return;
        }
        self.coverage.count("successor stopped");
        let finished = Box::new(AttemptFinished {
            attempt,
            ending: Ending::Stopped,
            usage: Usage::default(),
            started_unix_ms: 0,
            ended_unix_ms: self.hosts[host].now(self.now_us).unix_ms,
            outputs: None,
            log: None,
            runtime_info: None,
        });
        self.report_end_later(host, finished);
    }

    /// Starts the successor of a process that has ended, and reports the end if the host has a daemon.
    pub(crate) fn report_end(&mut self, host: usize, finished: Box<AttemptFinished>) -> Result<(), Violation> {
        let has_daemon = self.hosts[host].daemon.as_ref().is_some_and(|daemon| daemon.adopted);
        let successors = &mut self.hosts[host].runner.successors;
        let successor = successors.extract_if(.., |_, (_, after)| *after == Some(finished.attempt)).next();
        let Some((attempt, (run, _))) = successor else {
            return if has_daemon { self.report_exit(host, finished) } else { Ok(()) };
        };
        self.coverage.count("successor started by the runner");
        self.report_end_later(host, finished);
        self.start_process(host, run)?;
        self.on_starts(host, attempt, self.hosts[host].runner.processes[&attempt].serial)
    }

    fn report_end_later(&mut self, host: usize, finished: Box<AttemptFinished>) {
        let (life, input) = (self.hosts[host].life, Box::new(Input::Ended { finished, inline: Vec::new() }));
        let after = if self.rng.random_bool(0.8) { 100 } else { self.rng.random_range(100..COLLECT_MAX_US) };
        self.after(after, SimEvent::Feed { host, life, input });
    }
}

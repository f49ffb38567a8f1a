//! Simulates the processes of attempts: their preparation, their checkpoints, their ends, and their adoption.

use proto::ending::StopCause;
use proto::history::event::AttemptFinished;
use proto::model::job::{BundleRef, Ending, StartFailure, Usage};
use proto::{AttemptId, ContentId, JobState};
use rand::RngExt as _;
use rules::effects::core_io::{Input, Run};

use super::invariants::{Violation, endings, i14_protocol};
use super::runner::Phase;
use super::workload::{Behaviour, ending, length_us};
use super::world::{SimEvent, World};

/// Time after which a running process writes a checkpoint, in microseconds.
const CHECKPOINT_US: u64 = 200_000;

impl World {
    pub(crate) fn start_process(&mut self, host: usize, run: Run) -> Result<(), Violation> {
        self.trace(|| format!("{host} -> runs {}", run.attempt));
        if run.attempt.node_rank() == 0 {
            self.checks.once.on_run(host, &self.hosts, run.attempt)?;
        }
        i14_protocol::check(host, &self.hosts[host], &run.spec)?;
        self.checks.checkpoints.on_run(&run, &self.hosts)?;
        if let Some(submission) = self.submissions.get(&run.attempt.job.group) {
            self.checks.sweeps.on_run(&run, &submission.spec, &self.hosts)?;
        }
        if !run.spec.after.is_empty() {
            self.coverage.count("dependency opened");
        }
        if run.checkpoint.is_some() {
            self.coverage.count("attempt from a checkpoint");
        }
        self.checks.capacity.check_gpus(host, &self.hosts[host], &run)?;
        let attempt = run.attempt;
        let Some(serial) = self.hosts[host].runner.take(run) else {
            return Err(Violation::new(
                "core",
                format!("host {host} was ordered to run {attempt}, which already runs there"),
            ));
        };
        self.checks.capacity.on_run(host, &self.hosts[host])?;
        let prepare_us = if self.rng.random_range(0..20) == 0 && !self.plan.week { 3_000_000 } else { 20_000 };
        let after = self.rng.random_range(200..prepare_us);
        self.after(after, SimEvent::Starts { host, attempt, serial });
        Ok(())
    }

    pub(crate) fn on_starts(&mut self, host: usize, attempt: AttemptId, serial: u64) -> Result<(), Violation> {
        let started_unix_ms = self.hosts[host].now(self.now_us).unix_ms;
        let Some(process) = self.hosts[host].runner.get_mut(attempt, serial) else { return Ok(()) };
        if !matches!(process.phase, Phase::Preparing) || process.halted {
            return Ok(());
        }
        let spec = process.run.spec.clone();
        let restored =
            process.run.checkpoint.as_ref().and_then(|it| it.bundles.first()).map(|(_, it)| it.saved_unix_ms);
        let providers = process.run.providers.clone();
        if let Some(bundle) = spec.bundle {
            let providers: Vec<usize> = providers.iter().map(|node| self.index[node]).collect();
            let got = self.get_bundle(host, bundle.manifest, &providers);
            // Unpacking the bundle also fails if the disk is full.
            let unpacked = if self.hosts[host].disk_full { got.and(Err(StartFailure::DiskFull)) } else { got };
            if let Err(why) = unpacked {
                return self.on_unprepared(host, attempt, serial, why);
            }
        }
        if !self.may_start_rank(host, attempt)? {
            return Ok(());
        }
        let process = self.hosts[host].runner.get_mut(attempt, serial).expect("the process existed a moment ago");
        process.phase = Phase::Running { started_unix_ms };
        if proto::sweep::trial::is_trial(&spec) {
            let progress = super::sweeps::TrialProgress { attempt, serial, step: 0, waited_us: 0 };
            self.after(1_000, SimEvent::TrialAsks { host, progress });
            return self.step(host, Input::Started { attempt, started_unix_ms });
        }
        let length_us = if self.plan.week {
            let index = if let proto::Member::Index(index) = attempt.job.member { index } else { 0 };
            super::week::lab::minutes_of_job(Behaviour::of(&spec).length_ms / 1_000, index) * 1_000_000
        } else {
            length_us(&spec, &mut self.rng)
        };
        let ending = ending(&spec, &mut self.rng);
        self.after(length_us, SimEvent::Ends { host, attempt, serial, ending });
        if length_us > CHECKPOINT_US && attempt.node_rank() == 0 {
            let life = self.hosts[host].life;
            self.after(CHECKPOINT_US, SimEvent::Checkpoint { host, life, attempt, saved_unix_ms: started_unix_ms });
        }
        self.step(host, Input::Started { attempt, started_unix_ms })?;
        restored.map_or(Ok(()), |saved_unix_ms| self.step(host, Input::Restored { attempt, saved_unix_ms }))
    }

    /// Handles a checkpoint that a running job has written.
    pub(crate) fn on_checkpoint(
        &mut self,
        host: usize,
        life: u64,
        attempt: AttemptId,
        saved_unix_ms: u64,
    ) -> Result<(), Violation> {
        if self.hosts[host].life != life || self.hosts[host].disk_full {
            return Ok(());
        }
        let manifest = ContentId::of(attempt.file_name().as_bytes());
        let bundle = BundleRef { manifest, total_bytes: 1, files: 1 };
        self.hosts[host].disk.bundles.insert(manifest);
        self.checks.checkpoints.on_saved(manifest, attempt);
        self.step(host, Input::Checkpoint { attempt, bundle, saved_unix_ms })
    }

    /// Handles a job that could not be started because of a problem of this node, and not of the job.
    fn on_unprepared(
        &mut self,
        host: usize,
        attempt: AttemptId,
        serial: u64,
        why: StartFailure,
    ) -> Result<(), Violation> {
        self.coverage.count("job that a node could not prepare");
        if self.hosts[host].runner.get_mut(attempt, serial).is_none() {
            return Ok(());
        }
        self.hosts[host].runner.processes.remove(&attempt);
        if attempt.node_rank() == 0 {
            self.checks.once.on_over(attempt.job);
        }
        self.step(host, Input::Unprepared { attempt, why: Box::new(why) })
    }

    pub(crate) fn halt(&mut self, host: usize, attempt: AttemptId) {
        self.trace(|| format!("{host} -> halts {attempt}"));
        self.coverage.count("halt");
        let after = self.rng.random_range(100..400_000);
        if let Some(process) = self.hosts[host].runner.processes.get_mut(&attempt) {
            if matches!(process.phase, Phase::Running { .. }) {
                self.coverage.count("stop of a running attempt");
            }
            process.halted = true;
            let serial = process.serial;
            self.after(after, SimEvent::Ends { host, attempt, serial, ending: Ending::Stopped });
        }
    }

    pub(crate) fn on_ends(
        &mut self,
        host: usize,
        attempt: AttemptId,
        serial: u64,
        ending: Ending,
    ) -> Result<(), Violation> {
        let ended_unix_ms = self.hosts[host].now(self.now_us).unix_ms;
        let Some(process) = self.hosts[host].runner.get_mut(attempt, serial) else { return Ok(()) };
        let started_unix_ms = match &process.phase {
            Phase::Preparing => 0,
            Phase::Running { started_unix_ms } => *started_unix_ms,
            Phase::Ended { .. } => return Ok(()),
        };
        if Behaviour::of(&process.run.spec).is_poison() && ending != Ending::Stopped {
            return self.kill(host, true);
        }
        let run = process.run.clone();
        let cause = if process.halted { StopCause::Daemon } else { StopCause::SweepPause };
        let ending = if ending == Ending::Stopped { endings::interrupted(&run, cause, serial)? } else { ending };
        let is_consequence = ending != Ending::Stopped && self.misses_rank(&run);
        let finished = Box::new(AttemptFinished {
            attempt,
            ending: if is_consequence { Ending::Exited { code: 1 } } else { ending },
            usage: Usage::default(),
            started_unix_ms,
            ended_unix_ms,
            outputs: self.outputs_of(host, attempt),
            log: None,
            runtime_info: None,
        });
        let process = self.hosts[host].runner.get_mut(attempt, serial).expect("the process existed a moment ago");
        process.phase = Phase::Ended { finished: finished.clone() };
        self.trace(|| format!("{host}: {attempt} ends: {:?}", finished.ending));
        self.checks.outcome.on_process_ended(host, &finished);
        if !is_consequence {
            self.checks.faults.on_process_ended(&finished);
        }
        if run.spec.round().is_empty() {
            self.checks.once.on_ended(&finished);
        } else if finished.ending.state() == JobState::Completed {
            self.checks.rounds.on_completed(&run);
        }
        self.checks.sweeps.on_process_ended(&finished);
        let has_daemon = self.hosts[host].daemon.as_ref().is_some_and(|daemon| daemon.adopted);
        if has_daemon { self.report_exit(host, finished) } else { Ok(()) }
    }

    /// The runner reports its attempts to a new daemon.
    pub(crate) fn on_adopt(&mut self, host: usize, life: u64) -> Result<(), Violation> {
        if self.hosts[host].life != life || self.hosts[host].daemon.is_none() {
            return Ok(());
        }
        let (attempts, ended) = self.hosts[host].runner.adopted();
        self.trace(|| format!("{host}: its runner holds {} attempts, {} of them ended", attempts.len(), ended.len()));
        if !ended.is_empty() {
            self.coverage.count("adoption of an ended attempt");
        }
        if attempts.len() > ended.len() {
            self.coverage.count("adoption of a running attempt");
        }
        self.hosts[host].daemon.as_mut().expect("just seen").adopted = true;
        self.step(host, Input::Adopted { attempts })?;
        ended.into_iter().try_for_each(|finished| self.report_exit(host, Box::new(finished)))
    }
}

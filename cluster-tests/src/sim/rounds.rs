//! Simulates jobs on several nodes: the daemon's part in a round, and ranks that fail when another one is gone.

use proto::history::event::AttemptFinished;
use proto::model::job::IndexRanges;
use proto::model::round::{NodeCount, deciding_ranks, rank_endings, round_ending};
use proto::{AttemptId, Ending, GroupSpec, JobState, Requirement};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rules::effects::core_io::{Input, Run};

use super::invariants::Violation;
use super::plan::Plan;
use super::runner::Phase;
use super::world::{SimEvent, World};

/// The CPUs of each host, so that jobs can need whole ones.
pub(crate) const CPU_MILLI: u32 = 2_000;

impl Plan {
    /// Like [`Plan::contention`], and half of the jobs need several nodes.
    #[must_use]
    pub fn rounds(seed: u64) -> Self {
        let plan = Self::contention(seed);
        Self { rounds: true, hosts: plan.hosts.max(3), ..plan }
    }
}

pub(crate) fn add_nodes(spec: &mut GroupSpec, hosts: usize, rng: &mut StdRng) {
    let hosts = u32::try_from(hosts).expect("few hosts");
    let (min, is_preemptible) = (rng.random_range(2..=hosts), spec.requirement.is_preemptible());
    spec.requirement =
        Requirement { cpu_milli: if rng.random_bool(0.7) { CPU_MILLI } else { 1_000 }, ..Requirement::default() };
    spec.requirement.flags.is_preemptible = is_preemptible;
    if spec.len() > 3 {
        spec.array = IndexRanges::from_indices(0..3);
    }
    let max = min + rng.random_range(0..2);
    spec.edit_options(|options| options.nodes = Some(NodeCount { min, max }));
}

impl World {
    /// Reports a rank as prepared. Returns whether its process may start.
    pub(crate) fn may_start_rank(&mut self, host: usize, attempt: AttemptId) -> Result<bool, Violation> {
        let process = &self.hosts[host].runner.processes[&attempt];
        if process.run.spec.round().is_empty() {
            return Ok(true);
        }
        if process.may_start {
            self.coverage.count("rank started");
            return self.checks.rounds.on_start(&process.run).map(|()| true);
        }
        self.checks.rounds.on_prepared(&process.run);
        self.step(host, Input::RankPrepared(attempt)).map(|()| false)
    }

    pub(crate) fn start_rank(&mut self, host: usize, attempt: AttemptId) {
        let Some(process) = self.hosts[host].runner.processes.get_mut(&attempt) else { return };
        process.may_start = true;
        let serial = process.serial;
        self.after(100, SimEvent::Starts { host, attempt, serial });
    }

    /// Whether another rank of this round was running, and has been stopped or killed.
    pub(crate) fn misses_rank(&mut self, run: &Run) -> bool {
        run.spec.round().iter().enumerate().any(|(rank, node)| {
            let process = self.hosts[self.index[node]].runner.processes.get(&run.attempt.of_rank(rank));
            process.is_none_or(|it| matches!(it.phase, Phase::Ended { .. }))
                && !self.checks.rounds.has_completed(run, rank)
        })
    }

    /// Reports the end of a process to the daemon. Rank 0 waits for its round.
    pub(crate) fn report_exit(&mut self, host: usize, finished: Box<AttemptFinished>) -> Result<(), Violation> {
        let attempt = finished.attempt;
        if self.hosts[host].runner.processes.get(&attempt).is_some_and(|it| !it.run.spec.round().is_empty()) {
            self.step(
                host,
                Input::RankExited { attempt, has_succeeded: finished.ending.state() == JobState::Completed },
            )?;
            if attempt.node_rank() == 0 {
                return Ok(());
            }
        }
        self.step(host, Input::Ended { finished, inline: Vec::new() })
    }

    pub(crate) fn end_round(&mut self, host: usize, attempt: AttemptId, is_cancelled: bool, others: Vec<Ending>) {
        let Some(Phase::Ended { finished }) = self.hosts[host].runner.processes.get(&attempt).map(|it| &it.phase)
        else {
            return;
        };
        let endings = rank_endings(&finished.ending, is_cancelled, others);
        let ending = round_ending(&endings[deciding_ranks(&endings)[0]]);
        let finished = Box::new(AttemptFinished { ending, ..(**finished).clone() });
        self.coverage.count(match finished.ending {
            Ending::Lost(_) => "round lost a node",
            Ending::Exited { code: 0 } => "round completed",
            _ => "round broken",
        });
        self.checks.once.on_ended(&finished);
        let (life, input) = (self.hosts[host].life, Box::new(Input::Ended { finished, inline: Vec::new() }));
        self.after(1_000, SimEvent::Feed { host, life, input });
    }
}

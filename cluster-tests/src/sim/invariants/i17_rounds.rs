//! I17: the ranks of a job on several nodes start together or not at all, and its success comes from one round.
//!
//! Injected bugs: `start-alone`, `first-rank-decides`. That the oldest job starts is a part of I5.

use std::collections::{BTreeMap, BTreeSet};

use proto::history::event::JobOutcome;
use proto::{AttemptId, JobState, NodeId};
use rules::effects::core_io::Run;

use super::Violation;

/// The ranks that were prepared, and those that have completed. A round is named by its rank 0 and its nodes.
#[derive(Debug, Default)]
pub(crate) struct Rounds(BTreeMap<(AttemptId, Vec<NodeId>), [BTreeSet<usize>; 2]>);

impl Rounds {
    fn of(&mut self, run: &Run) -> &mut [BTreeSet<usize>; 2] {
        self.0.entry((run.attempt.of_rank(0), run.spec.round().to_vec())).or_default()
    }

    pub(crate) fn on_prepared(&mut self, run: &Run) {
        self.of(run)[0].insert(run.attempt.node_rank());
    }

    pub(crate) fn on_completed(&mut self, run: &Run) {
        self.of(run)[1].insert(run.attempt.node_rank());
    }

    pub(crate) fn has_completed(&mut self, run: &Run, rank: usize) -> bool {
        self.of(run)[1].contains(&rank)
    }

    pub(crate) fn on_start(&mut self, run: &Run) -> Result<(), Violation> {
        let (prepared, nodes, count) = (self.of(run)[0].len(), run.spec.round().len(), run.spec.node_count());
        if prepared == nodes && (count.min as usize..=count.max as usize).contains(&nodes) {
            return Ok(());
        }
        Err(Violation::new("I17", format!("{} starts with {prepared} of {nodes} ranks", run.attempt)))
    }

    pub(crate) fn on_decided(&self, jobs: &[JobOutcome]) -> Result<(), Violation> {
        for (attempt, worker) in
            jobs.iter().filter(|it| it.ending.state() == JobState::Completed).filter_map(|it| it.attempt)
        {
            let mut rounds =
                self.0.iter().filter(|((first, nodes), _)| (*first, nodes[0]) == (attempt, worker)).peekable();
            if rounds.peek().is_some() && !rounds.any(|((_, nodes), [_, completed])| completed.len() == nodes.len()) {
                return Err(Violation::new(
                    "I17",
                    format!("{attempt} has completed its job, but not all its ranks have"),
                ));
            }
        }
        Ok(())
    }
}

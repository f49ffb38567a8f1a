//! Passes the successors of short jobs to the runner in advance. The rules are in `proto/src/scheduling/worker/successors/mod.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use proto::AttemptId;
use proto::core_io::Run;

use super::{AttemptStage, Live, LocalAttempts};
use crate::jobs::prepare::{self, Prepared};
use crate::task_report::TaskReport;

impl LocalAttempts {
    /// Orders the runner to start `run` when `after` has ended. If one of them is not ready, keeps it for
    /// [`Self::release`]. A failure of the preparation is then reported in the usual way.
    pub(crate) fn run_after(&mut self, run: Arc<Run>, after: AttemptId) {
        let is_possible = self.is_in_runner(after) && self.runner.takes_successors();
        let prepared = if is_possible { self.prepare_now(&run) } else { None };
        let Some(Ok(Prepared { mut order, dir })) = prepared else {
            self.deferred.insert(run.attempt, run);
            return;
        };
        order.start.after = Some(after);
        self.orders.push(order);
        let (stage, storing) = (AttemptStage::Ordered, self.jobs.storing.of(run.attempt));
        self.table.insert(run.attempt, Live { run, stage, dir, watch: None, after: Some(after), storing });
    }

    /// Makes sure that a successor no longer waits for its predecessor.
    pub(crate) fn release(&mut self, attempt: AttemptId, reports: &mut Vec<TaskReport>) {
        if let Some(run) = self.deferred.remove(&attempt) {
            return self.run(run, reports);
        }
        if self.is_in_runner(attempt)
            && let Some(after) = self.end_wait(attempt)
            && self.is_in_runner(after)
        {
            // The same order without a predecessor releases the one that waits.
            self.orders.push(prepare::order(&self.jobs, &self.table[&attempt].run, BTreeMap::new()));
        }
    }

    /// Stops a successor, unless it has started. Only the runner knows that exactly.
    pub(crate) fn withdraw(&mut self, attempt: AttemptId, reports: &mut Vec<TaskReport>) {
        if self.deferred.contains_key(&attempt) {
            self.halt(attempt, reports);
        } else if self.is_in_runner(attempt) {
            self.flush();
            // Without a connection, the runner has dropped the order already.
            let _ = self.runner.withdraw(attempt);
        }
    }

    /// Checks the Python package while a successor waits, because it can start at any moment. Returns the time at which
    /// this must be called again.
    pub(crate) fn check_package_for_successors(&self) -> Option<Instant> {
        let sdk =
            self.jobs.programs.sdk.as_ref().filter(|_| !self.jobs.processes.has_fixed_path(&self.jobs.context.home))?;
        let is_waiting = |live: &Live| live.after.is_some() && matches!(live.stage, AttemptStage::Ordered);
        self.table.values().any(is_waiting).then(|| sdk.checked_until())
    }

    /// Makes an ordinary attempt of a successor that has started or was released. Returns its predecessor.
    pub(crate) fn end_wait(&mut self, attempt: AttemptId) -> Option<AttemptId> {
        let live = self.table.get_mut(&attempt)?;
        let after = live.after.take()?;
        self.jobs.track(&live.run);
        Some(after)
    }

    /// Whether the runner has the attempt and has not reported its end. False while all jobs are interrupted.
    fn is_in_runner(&self, attempt: AttemptId) -> bool {
        !self.is_interrupted && self.table.get(&attempt).is_some_and(|live| matches!(live.stage, AttemptStage::Ordered))
    }
}

//! What differs for an attempt that is a rank of a round: it starts with the others, and rank 0 ends after them.

use exec::protocol::Ended;
use proto::core_io::Run;
use proto::job::{Ending, Usage};
use proto::{AttemptId, Input, JobState};
use tokio::sync::oneshot;

use super::{AttemptStage, LocalAttempts, never_started, report_end};
use crate::context::unix_ms;
use crate::jobs::attempt::ranks::is_first;
use crate::jobs::rounds::ending::RoundEnd;
use crate::task_report::TaskReport;

impl AttemptStage {
    pub(super) fn is_preparing(&self) -> bool {
        matches!(self, Self::Preparing(_) | Self::Prepared(_))
    }
}

impl LocalAttempts {
    /// Starts the process of a prepared rank, as the core has ordered.
    pub(crate) fn start_rank(&mut self, attempt: AttemptId) {
        let Some(live) = self.table.get_mut(&attempt) else { return };
        match std::mem::replace(&mut live.stage, AttemptStage::Ordered) {
            AttemptStage::Prepared(order) => self.orders.push(*order),
            other => live.stage = other,
        }
    }

    /// Ends an attempt that is stopped before its start. Rank 0 still reports why its round has ended.
    pub(super) fn end_unstarted(&mut self, attempt: AttemptId, reports: &mut Vec<TaskReport>) {
        if self.table.get(&attempt).is_some_and(|live| is_first(&live.run)) {
            let (ending, usage) = (Ending::Stopped, Usage::default());
            return self
                .on_ended(Ended { attempt, ending, usage, started_unix_ms: 0, ended_unix_ms: unix_ms() }, reports);
        }
        self.discard(attempt);
        report_end(never_started(attempt, Ending::Stopped).into(), reports);
    }

    /// Tells the core at once that the processes of a rank have ended. For rank 0, returns where the endings of the
    /// others will arrive.
    pub(super) fn report_exit(
        &mut self,
        run: &Run,
        ended: &Ended,
        reports: &mut Vec<TaskReport>,
    ) -> Option<oneshot::Receiver<RoundEnd>> {
        run.spec.round().first()?;
        let has_succeeded = ended.ending.state() == JobState::Completed;
        reports.push(TaskReport::Input(Input::RankExited { attempt: run.attempt, has_succeeded }));
        let (sender, receiver) = is_first(run).then(oneshot::channel)?;
        self.round_ends.insert(run.attempt, sender);
        Some(receiver)
    }

    pub(crate) fn end_round(&mut self, attempt: AttemptId, end: RoundEnd) {
        if let Some(sender) = self.round_ends.remove(&attempt) {
            let _ = sender.send(end);
        }
    }
}

//! Orders of the core that change an attempt while it runs.

use exec::client::RunnerError;
use proto::AttemptId;
use proto::ending::StopCause;

use super::LocalAttempts;
use crate::jobs::attempt::layout::note_in_log;
use crate::spawn;

impl LocalAttempts {
    /// Has no effect before the process runs. The core repeats the order then.
    pub(crate) fn set_timeout(&self, attempt: AttemptId, timeout_s: u64) {
        let Some(live) = self.table.get(&attempt).filter(|live| live.run.state.started.get().is_some()) else { return };
        let result = self.runner.set_timeout(attempt, timeout_s);
        if matches!(result, Err(RunnerError::TooOld)) && timeout_s != live.run.spec.timeout_s {
            self.note(attempt, "this attempt keeps its timeout, because an earlier fnode supervises it".to_owned());
        }
    }

    pub(crate) fn note_preemption(&self, attempt: AttemptId) {
        self.jobs.note_end_request(attempt, StopCause::Preemption, None);
        self.note(attempt, "another job needs the resources; this one runs again later, and uses no retry".to_owned());
    }

    /// Writes a line into the log of an attempt.
    pub(crate) fn note(&self, attempt: AttemptId, text: String) {
        if let Some(live) = self.table.get(&attempt).filter(|live| live.run.spec.capture) {
            let run = live.run.clone();
            spawn::blocking(move || note_in_log(&run, &text));
        }
    }
}

//! Orders of the core that change an attempt while it runs.

use proto::AttemptId;
use proto::ending::StopCause;

use super::LocalAttempts;
use crate::jobs::attempt::layout::note_in_log;
use crate::spawn;

impl LocalAttempts {
    /// Has no effect before the process runs. The core repeats the order then.
    pub(crate) fn set_timeout(&self, attempt: AttemptId, timeout_s: u64) {
        let has_started = self.table.get(&attempt).is_some_and(|live| live.run.state.started.get().is_some());
        if has_started && let Err(error) = self.runner.set_timeout(attempt, timeout_s) {
            tracing::debug!(%attempt, %error, "cannot change the timeout now");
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

//! The processes that are left when the main one has exited. By hand they would go on, and some still have results in
//! their pipes, as the `tee` of `exec > >(tee log)` does. So they are killed only when they have come to rest.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use job_files::processes;
use proto::AttemptId;

use super::{AttemptTable, read_table};
use crate::process::ProcessRow;
use crate::runner::attempt::{LeftoverWork, Phase};

/// Processes rest if they have used no processor for this time. The tracer of a cached job needs half of it.
const REST: Duration = Duration::from_millis(250);
const AFTER_SUCCESS_MAX: Duration = Duration::from_secs(10);
/// The ranks of a failed training often spin for ever.
const AFTER_FAILURE_MAX: Duration = Duration::from_secs(1);

impl AttemptTable {
    /// False if the processes must be killed at once.
    pub(super) fn begins_to_wait(&mut self, id: AttemptId, now: Instant) -> bool {
        let Some(attempt) = self.live.get_mut(&id).filter(|it| !it.is_supervisor) else { return false };
        let longest = match attempt.exit.and_then(|exit| exit.status.code()) {
            Some(0) => AFTER_SUCCESS_MAX,
            Some(_) => AFTER_FAILURE_MAX,
            None => return false,
        };
        attempt.phase = Phase::Finishing { until: now + longest, work: None };
        self.keeps_waiting(id, now)
    }

    /// Looks at the processes, and sets the timer for the next look if they have done anything since the last one.
    pub(super) fn keeps_waiting(&mut self, id: AttemptId, now: Instant) -> bool {
        self.find_orphans();
        let Some(attempt) = self.live.get(&id) else { return false };
        let Phase::Finishing { until, work: before } = attempt.phase else { return false };
        let tree = self.tree(id, attempt, &read_table());
        let work: LeftoverWork = (tree.len(), tree.iter().map(|row| row.cpu_ticks).sum());
        let is_at_work = before != Some(work) || tree.iter().any(|row| row.is_busy);
        if tree.is_empty() || !is_at_work || now >= until || self.shutting_down {
            // The job will count as completed, so its user must learn what was cut short.
            if attempt.exit.is_some_and(|exit| exit.status.success())
                && let Some(text) = describe(&tree)
            {
                self.logs.note(id, &text);
            }
            return false;
        }
        self.live.entry(id).and_modify(|attempt| attempt.phase = Phase::Finishing { until, work: Some(work) });
        self.set_timer(id, Some(now + REST));
        true
    }
}

/// `None` if all have gone. Their arguments may have secrets, so it has only the names of their programs.
fn describe(left: &[ProcessRow]) -> Option<String> {
    let names = BTreeSet::from_iter(left.iter().filter_map(|row| Some(processes::stat(row.id.pid).ok()?.comm)));
    let names = Vec::from_iter(names).join(", ");
    let remedy = "to let such work finish, end the script with wait";
    (!names.is_empty())
        .then(|| format!("the command has ended, so its background processes ({names}) are killed; {remedy}"))
}

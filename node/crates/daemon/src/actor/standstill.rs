//! A commit that hangs counts as failed. The node reports it, and then lets its core stand still until the disk answers.
//! To the others it is then a daemon that hangs, so they take over its groups and the jobs that it has not started.

use std::time::{Duration, Instant};

use rules::Input;
use rules::cluster::problem::JOURNAL_FACT;

use super::LoopActor;

const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// The report has reached the others by then.
const STANDS_STILL_AFTER: Duration = Duration::from_secs(14);

#[derive(Default)]
pub(super) struct Standstill {
    /// Since when the store has a commit, and has ended none.
    waiting_since: Option<Instant>,
    pub(super) is_reported: bool,
    pub(super) is_active: bool,
}

impl LoopActor {
    /// Nothing here may write to the disk, not even a line of the daemon's log.
    pub(super) fn look_at_commits(&mut self) {
        let standstill = &mut self.state.standstill;
        standstill.waiting_since =
            self.state.commits.is_busy().then(|| standstill.waiting_since.unwrap_or_else(Instant::now));
        let waited = standstill.waiting_since.map(|since| since.elapsed()).unwrap_or_default();
        if waited >= REPORTED_AFTER && !std::mem::replace(&mut standstill.is_reported, true) {
            let report = "its disk does not answer, so it cannot write its journal; check the disk (dmesg)";
            self.machine.set_facts([(JOURNAL_FACT, Some(report.to_owned()))]);
        }
        let has_peers = self.core.view().permanent_peers().next().is_some();
        if waited >= STANDS_STILL_AFTER && has_peers && !self.state.standstill.is_active {
            self.attempts.give_back_unstarted(&mut self.state.inputs);
            self.turn();
            self.state.standstill.is_active = true;
        }
    }

    /// Call it when a commit has ended.
    pub(super) fn end_standstill(&mut self) {
        let before = std::mem::take(&mut self.state.standstill);
        if before.is_reported {
            self.machine.set_facts([(JOURNAL_FACT, None)]);
            self.state.problems.is_journal_failing = false;
            tracing::warn!("the disk has not answered for a while");
        }
        if before.is_active {
            self.state.inputs.insert(0, Input::Tick);
        }
    }

    /// Messages may be lost, and would be stale. All other inputs wait.
    pub(super) fn hold_inputs(&mut self) {
        self.state
            .inputs
            .retain(|input| !matches!(input, Input::Tick | Input::Received { .. } | Input::Entries { .. }));
        self.state.wake = None;
    }
}

//! How a worker follows the edits of jobs that it has accepted: it gives back those on hold that have not started, and
//! passes new timeouts on.

use std::ops::RangeInclusive;

use super::{Phase, Worker, of_group, of_job};
use crate::core_io::{Effect, Now};
use crate::id::{AttemptId, GroupId, JobId};
use crate::outbox::Out;
use crate::view::View;

impl Worker {
    pub(crate) fn on_group_edited(&mut self, now: Now, group: GroupId, view: &View, out: &mut Out) {
        self.follow_edits(now, of_group(group), view, out);
    }

    /// Handles a changed record of a job, which is in the view already.
    pub(crate) fn on_job_edited(&mut self, now: Now, job: JobId, view: &View, out: &mut Out) {
        let record = view.groups.get(&job.group).and_then(|live| live.jobs.get(&job.member));
        if record.is_some_and(|record| record.marks.is_edited()) {
            self.follow_edits(now, of_job(job), view, out);
        }
    }

    fn follow_edits(&mut self, now: Now, among: RangeInclusive<AttemptId>, view: &View, out: &mut Out) {
        self.return_where(now, out, |attempt, _| among.contains(&attempt) && view.is_on_hold(attempt.job));
        for attempt in self.slots.range(among).map(|(&attempt, _)| attempt).collect::<Vec<_>>() {
            match self.slots[&attempt].phase {
                Phase::Announced { .. } if view.is_on_hold(attempt.job) => drop(self.halt(now, attempt, out)),
                Phase::Running { .. } => self.pass_timeout(attempt, view, out),
                _ => {}
            }
        }
    }

    /// The process of `attempt` runs. The daemon has ignored the timeouts that it got before.
    pub(crate) fn follow_timeout(&mut self, attempt: AttemptId, view: &View, out: &mut Out) {
        if let Some(slot) = self.slots.get_mut(&attempt) {
            slot.timeout_s = None;
            self.pass_timeout(attempt, view, out);
        }
    }

    fn pass_timeout(&mut self, attempt: AttemptId, view: &View, out: &mut Out) {
        let (Some(live), Some(slot)) = (view.groups.get(&attempt.job.group), self.slots.get_mut(&attempt)) else {
            return;
        };
        if let Some(timeout_s) = live.record.edited_timeout_s(live.jobs.get(&attempt.job.member))
            && slot.timeout_s.replace(timeout_s) != Some(timeout_s)
        {
            out.effects.push(Effect::SetTimeout { attempt, timeout_s });
        }
    }
}

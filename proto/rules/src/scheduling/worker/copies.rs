//! The part of a worker in the choice between copies of a job. It says how much work an attempt has, ends one that was
//! superseded, and defends a success against the failure of another copy.

use std::time::Duration;

use proto::cluster::copy_message::{CopyMessage, CopyWork};
use proto::history::event::{Event, JobOutcome};
use proto::history::record::{AttemptKey, JobRecord, JobWork, LEAD_MIN_MS};
use proto::model::id::{AttemptId, JobId, NodeId};
use proto::model::job::JobState;
use proto::model::time::Now;
use proto::model::time::{Timestamp, millis};

use super::{Phase, Slot, Worker, of_job};
use crate::cluster::patience::may_have_copies;
use crate::cluster::view::View;
use crate::effects::outbox::Out;

/// A process of this age is worth a comparison with other copies, even if its offer was taken back.
const WORTH_KEEPING_AFTER: Duration = Duration::from_secs(5);
/// If a timer is this late, the machine has hung or was frozen.
pub(crate) const STANDSTILL_MIN: Duration = Duration::from_secs(10);

/// The work that an attempt had at the time `since`, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptWork {
    since: Timestamp,
    ran_ms: u64,
    restored_ms: u64,
}

impl AttemptWork {
    fn at(self, now: Now) -> Self {
        Self { since: now.at, ran_ms: self.ran_ms + millis(now.at - self.since), ..self }
    }

    fn total_ms(self) -> u64 {
        self.restored_ms.saturating_add(self.ran_ms)
    }
}

impl Worker {
    /// Takes the time by which a timer is `late` out of the work of all attempts.
    pub(crate) fn discount_standstill(&mut self, now: Now, late: Duration) {
        if late >= STANDSTILL_MIN {
            self.work.values_mut().for_each(|work| work.since = now.at.min(work.since + late));
        }
    }

    /// From now on the monotonic clock counts, which stands still while the machine is suspended.
    pub(super) fn begin_work(&mut self, now: Now, attempt: AttemptId, started_unix_ms: u64) {
        let ran_ms = now.unix_ms.saturating_sub(started_unix_ms);
        self.work.insert(attempt, AttemptWork { since: now.at, ran_ms, restored_ms: 0 });
    }

    /// Takes the work of an adopted attempt from the log. Without an origin, it may have restored all earlier work.
    pub(super) fn recall_work(&mut self, attempt: AttemptId, started_unix_ms: u64, view: &View) {
        let Some((known, work)) = view.work(attempt.job).zip(self.work.get_mut(&attempt)) else { return };
        let earliest = || known.first_start().filter(|_| !known.job.checkpoints.is_empty());
        let origin = known.origin(AttemptKey::of(attempt, view.me)).or_else(earliest).unwrap_or(started_unix_ms);
        work.restored_ms = started_unix_ms.saturating_sub(origin);
        work.ran_ms = work.ran_ms.saturating_sub(origin.saturating_sub(started_unix_ms));
    }

    pub(crate) fn on_restored(&mut self, now: Now, attempt: AttemptId, saved_unix_ms: u64, view: &View, out: &mut Out) {
        let Some((slot, work)) = self.slots.get(&attempt).zip(self.work.get_mut(&attempt)) else { return };
        let known = view.work(attempt.job);
        let mut all = slot.checkpoints.iter().chain(known.into_iter().flat_map(|it| &it.job.checkpoints));
        let exact = all
            .find(|(_, it)| it.saved_unix_ms == saved_unix_ms)
            .and_then(|((key, _), it)| known?.saved_ms(key.worker, it));
        let began = known.and_then(JobWork::first_start).unwrap_or(attempt.job.group.unix_ms());
        work.restored_ms = exact.unwrap_or(saved_unix_ms.saturating_sub(began));
        self.record_origin(now, attempt, view, out);
    }

    /// Writes the origin of an attempt, unless the log has it. The work of its checkpoints follows from it.
    pub(crate) fn record_origin(&self, now: Now, attempt: AttemptId, view: &View, out: &mut Out) {
        let Some((known, work)) = view.work(attempt.job).zip(self.work.get(&attempt)) else { return };
        let key = AttemptKey::of(attempt, view.me);
        let origin = now.unix_ms.saturating_sub(work.at(now).total_ms());
        if known.origin(key).is_none_or(|logged| logged.abs_diff(origin) > LEAD_MIN_MS / 2) {
            out.events.push(JobWork::origin_event(attempt.job, key, origin));
        }
    }

    /// `None` unless the process of the attempt runs, and is meant to go on.
    fn work_of(&self, now: Now, attempt: AttemptId) -> Option<AttemptWork> {
        let goes_on =
            matches!(self.slots.get(&attempt), Some(Slot { phase: Phase::Running { halted: false, .. }, .. }));
        self.work.get(&attempt).filter(|_| goes_on).map(|work| work.at(now))
    }

    pub(crate) fn on_copy_question(&self, now: Now, from: NodeId, attempt: AttemptId, out: &mut Out) {
        if let Some(work) = self.work_of(now, attempt) {
            out.send(
                from,
                CopyMessage::Runs(attempt, CopyWork { ran_ms: work.total_ms(), restored_unix_ms: 0 }).into(),
            );
        }
    }

    pub(super) fn runs_copy_of(&self, now: Now, job: JobId) -> bool {
        self.work.range(of_job(job)).any(|(&attempt, _)| self.work_of(now, attempt).is_some())
    }

    /// Whether only the log ends this attempt. A coordinator that cancels it may not have read of its start yet.
    pub(crate) fn outlasts_cancel(&self, now: Now, attempt: AttemptId, view: &View) -> bool {
        self.work_of(now, attempt).is_some_and(|work| work.ran_ms >= millis(WORTH_KEEPING_AFTER))
            && !view.has_outcome(attempt.job)
    }

    /// Ends the attempts here that no longer count. A plain loss of other jobs may be the opinion of a
    /// coordinator that was cut off, and must not end them.
    pub(super) fn halt_replaced(&mut self, now: Now, job: JobId, record: &JobRecord, view: &View, out: &mut Out) {
        for (key, attempt) in record.rounds().filter(|(key, it)| key.worker == view.me && it.lost.is_some()) {
            let id = key.id(job);
            let is_final = |slot: &Slot| !may_have_copies(&slot.spec) || view.is_temporary(view.me);
            if attempt.is_superseded() || self.slots.get(&id).is_some_and(is_final) {
                self.halt_where(now, out, |_| true, id..=id);
            }
        }
    }
}

/// The outcome that replaces a failure, if an attempt on `me` has completed the job on the other side of an outage.
/// If no side had the right to decide, the success that has started first counts.
pub(super) fn restored_success(job: JobId, record: &JobRecord, me: NodeId) -> Option<Event> {
    let outcome = record
        .outcome
        .as_ref()
        .filter(|outcome| outcome.ending.state() == JobState::Failed || outcome.claim.epoch == 0)?;
    // The runs of tracking clients have epoch 0, and their clients may change their state.
    let ends =
        record.rounds().filter(|(key, _)| key.epoch > 0).filter_map(|(key, it)| Some((key, it.finished.as_ref()?)));
    let successes = ends.filter(|(_, end)| end.ending.state() == JobState::Completed);
    let (&AttemptKey { worker, .. }, end) = successes.min_by_key(|(_, end)| end.started_unix_ms)?;
    if outcome.ending.state() == JobState::Completed && outcome.attempt == Some((end.attempt, worker)) {
        return None;
    }
    let jobs =
        vec![JobOutcome { member: job.member, attempt: Some((end.attempt, worker)), ending: end.ending.clone() }];
    (worker == me).then_some(Event::Outcomes { group: job.group, epoch: outcome.claim.epoch.checked_add(1)?, jobs })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{ME, TWO, attempt, ended, group, job, record, with_outcome};
    use proto::model::job::Ending;

    #[test]
    fn the_worker_of_a_success_outbids_a_failure_but_no_stop() {
        let (success, failure) = (Ending::Exited { code: 0 }, Ending::Exited { code: 1 });
        let decided =
            |ending| with_outcome(record([(1, 1, ME, ended(attempt(1, 1, 1), success.clone()))]), TWO, ending);
        let failed = decided(failure);
        let epoch = failed.outcome.as_ref().unwrap().claim.epoch + 1;
        let jobs =
            vec![JobOutcome { member: job(1).member, attempt: Some((attempt(1, 1, 1), ME)), ending: success.clone() }];
        assert_eq!(restored_success(job(1), &failed, ME), Some(Event::Outcomes { group: group(1), epoch, jobs }));
        assert_eq!(restored_success(job(1), &failed, TWO), None);
        assert_eq!(restored_success(job(1), &decided(Ending::Stopped), ME), None);
        assert_eq!(restored_success(job(1), &decided(success.clone()), ME), None);
    }

    #[test]
    fn of_two_successes_in_equal_halves_the_earlier_one_counts() {
        let success = Ending::Exited { code: 0 };
        let mut later = ended(attempt(1, 1, 1), success.clone());
        later.finished.as_mut().unwrap().started_unix_ms = 9;
        let both = record([(1, 1, TWO, later), (2, 1, ME, ended(attempt(1, 2, 1), success.clone()))]);
        let mut both = with_outcome(both, TWO, success);
        for (epoch, counted, is_restored) in [
            (0, (attempt(1, 1, 1), TWO), true),
            (0, (attempt(1, 2, 1), ME), false),
            (1, (attempt(1, 1, 1), TWO), false),
        ] {
            let outcome = both.outcome.as_mut().unwrap();
            outcome.claim.epoch = epoch;
            outcome.attempt = Some(counted);
            assert_eq!(restored_success(job(1), &both, ME).is_some(), is_restored);
            assert_eq!(restored_success(job(1), &both, TWO), None);
        }
    }
}

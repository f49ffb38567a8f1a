//! Chooses the copy of a job that goes on after an outage. Only a copy whose worker says that it runs can win, because
//! the log may still show one that has died with its machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::cluster::copy_message::{CopyMessage, CopyWork};
use proto::history::record::{AttemptKey, AttemptRecord, JobRecord, JobWork, LEAD_MIN_MS, SUPERSEDED};
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::id::JobId;
use proto::model::job::JobState;
use proto::model::time::Now;
use proto::model::time::Timestamp;

use super::GroupState;
use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::verdict::counts;

const ASK_EVERY: Duration = Duration::from_secs(1);
const ANSWER_VALID_FOR: Duration = Duration::from_secs(3);

/// What the coordinator knows about the copies of one job, beyond its record.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The attempts that were presumed lost at some time.
    pub(super) replaced: BTreeSet<AttemptKey>,
    pub(crate) answers: BTreeMap<AttemptKey, (Timestamp, CopyWork)>,
    ask_at: Timestamp,
}

impl GroupState {
    /// Supersedes all copies but one. `presumed` comes from [`Self::presume`].
    pub(crate) fn reconcile(
        &mut self,
        now: Now,
        job: JobId,
        (record, presumed): (&JobRecord, &JobRecord),
        view: &View,
        out: &mut Out,
    ) {
        if record.attempts.len() < 2 && self.doubted.is_empty() {
            return;
        }
        let is_wanted = |key: &&AttemptKey| view.is_up(key.worker) && !self.losing.contains(&(key.worker, key.id(job)));
        let reachable: Vec<AttemptKey> = record.running().filter(is_wanted).copied().collect();
        let copies = self.doubted.entry(job.member).or_default();
        let has_rivals =
            reachable.first().is_some_and(|&first| !copies.rivals(first, (record, presumed), view).is_empty());
        let better = view.saved_work(job).and_then(|work| better_checkpoint(now, work, &reachable));
        if !(has_rivals || better.is_some()) || is_injected(InjectedBug::KeepCopies) {
            if record.running().all(|key| view.is_up(key.worker)) {
                self.doubted.remove(&job.member);
            }
            return;
        }
        if now.at < copies.ask_at {
            return;
        }
        copies.ask_at = now.at + ASK_EVERY;
        let Some(works) = copies.works(now, job, &reachable, view, out) else { return };
        let saved_ms = better.filter(|(author, _)| view.is_up(author.worker)).map(|(_, saved_ms)| saved_ms);
        let losers = match survivor(&works, record, saved_ms) {
            Some(survivor) => copies.rivals(survivor, (record, presumed), view),
            None => reachable,
        };
        for loser in losers {
            self.give_up(job, loser, SUPERSEDED, view, out);
        }
    }
}

impl Copies {
    /// The attempts that no longer count if `survivor` goes on. An earlier one that is unreachable may still beat it.
    fn rivals(
        &self,
        survivor: AttemptKey,
        (record, presumed): (&JobRecord, &JobRecord),
        view: &View,
    ) -> Vec<AttemptKey> {
        let is_rival = |key: &AttemptKey, attempt: &AttemptRecord| match &attempt.finished {
            _ if *key == survivor || attempt.lost.is_some() => false,
            None => view.is_up(key.worker) || (*key > survivor && !presumed.attempts[key].is_running()),
            Some(end) if end.ending.state() == JobState::Completed => false,
            Some(_) => *key > survivor || (has_failed(attempt) && self.replaced.contains(key)),
        };
        record.rounds().filter(|(key, attempt)| is_rival(key, attempt)).map(|(key, _)| *key).collect()
    }

    /// The work of each copy. If an answer is missing, it asks all workers again.
    fn works(
        &self,
        now: Now,
        job: JobId,
        copies: &[AttemptKey],
        view: &View,
        out: &mut Out,
    ) -> Option<Vec<(AttemptKey, CopyWork)>> {
        let work = |key: &AttemptKey| {
            let &(at, work) = self.answers.get(key)?;
            (now.at < at + ANSWER_VALID_FOR * view.slowdown).then_some((*key, work))
        };
        let works: Option<Vec<_>> = copies.iter().map(work).collect();
        for key in copies.iter().filter(|_| works.is_none()) {
            out.send(key.worker, CopyMessage::Ask(key.id(job)).into());
        }
        works
    }
}

fn has_failed(attempt: &AttemptRecord) -> bool {
    attempt.finished.as_ref().is_some_and(|end| end.ending.state() == JobState::Failed && counts(&end.ending))
}

/// The author and the work of the newest checkpoint, if its attempt has ended and it may be ahead of all `copies`.
fn better_checkpoint(now: Now, work: JobWork<'_>, copies: &[AttemptKey]) -> Option<(AttemptKey, u64)> {
    let (author, saved_ms) = work.newest().filter(|&(author, _)| work.was_interrupted(author))?;
    let saved_unix_ms = work.job.checkpoints.last_key_value()?.1.saved_unix_ms;
    let is_behind = |key: &AttemptKey| {
        let started = work.job.attempts[key].started_unix_ms;
        // A copy that has replaced a superseded one could not get the checkpoint. The next one would not, either.
        let has_tried = work.job.rounds().rfind(|(earlier, _)| *earlier < key).is_some_and(|(_, it)| {
            it.is_superseded()
                && started > Some(saved_unix_ms)
                && it.finished.as_ref().is_none_or(|end| end.ended_unix_ms > saved_unix_ms)
        });
        let least_ms = work.origin(*key).or(started).map_or(u64::MAX, |origin| now.unix_ms.saturating_sub(origin));
        saved_ms.saturating_sub(least_ms) > LEAD_MIN_MS && !has_tried
    };
    (!copies.is_empty() && copies.iter().all(is_behind)).then_some((author, saved_ms))
}

/// The copy with the most work. `None` if a checkpoint has more: one with `better_ms`, or that of a later attempt.
fn survivor(works: &[(AttemptKey, CopyWork)], record: &JobRecord, better_ms: Option<u64>) -> Option<AttemptKey> {
    let began = record.rounds().filter_map(|(_, attempt)| attempt.began_unix_ms()).min().unwrap_or(u64::MAX);
    let total = |&(key, work): &(AttemptKey, CopyWork)| {
        (key, work.restored_unix_ms.saturating_sub(began).saturating_add(work.ran_ms))
    };
    let is_ahead =
        |ms: u64, of_ms: u64| ms > of_ms.saturating_add(LEAD_MIN_MS) || is_injected(InjectedBug::YoungestSurvives);
    let (best, best_ms) =
        works.iter().map(total).reduce(|best, next| if is_ahead(next.1, best.1) { next } else { best })?;
    let saved_ms = record.checkpoints.last_key_value().and_then(|(&(key, _), checkpoint)| {
        let saver = Some(record.saver(key)).filter(|saver| works.iter().all(|(copy, _)| copy < saver))?;
        let attempt = record.attempts.get(&saver).filter(|it| !it.is_superseded() && !has_failed(it))?;
        checkpoint.saved_unix_ms.checked_sub(attempt.started_unix_ms?)
    });
    saved_ms.max(better_ms).is_none_or(|saved_ms| !is_ahead(saved_ms, best_ms)).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{THREE, TWO, attempt, record};
    use proto::model::job::{BundleRef, Checkpoint};

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn an_original_loses_only_if_it_has_slept_while_a_copy_went_further() {
        let started = |hour: u64| AttemptRecord { started_unix_ms: Some(hour * HOUR_MS), ..AttemptRecord::default() };
        let mut record = record([(1, 1, TWO, started(1)), (1, 2, THREE, started(73))]);
        let (original, copy) = (AttemptKey::of(attempt(1, 1, 1), TWO), AttemptKey::of(attempt(1, 1, 2), THREE));
        let work = |ran: u64, restored: u64| CopyWork { ran_ms: ran * HOUR_MS, restored_unix_ms: restored * HOUR_MS };
        for (of_original, of_copy, expected) in [
            (work(80, 0), work(8, 72), original),
            (work(72, 0), work(8, 72), copy),
            (work(72, 0), work(8, 0), original),
            (work(72, 0), work(72, 0), original),
        ] {
            assert_eq!(survivor(&[(original, of_original), (copy, of_copy)], &record, None), Some(expected));
        }
        assert_eq!(survivor(&[(copy, work(8, 0))], &record, Some(72 * HOUR_MS)), None);
        assert_eq!(survivor(&[(copy, work(8, 70))], &record, Some(72 * HOUR_MS)), Some(copy));
        let bundle = BundleRef { manifest: proto::ContentId::of(b""), total_bytes: 1, files: 1 };
        record.checkpoints.insert((copy, 1), Checkpoint { bundle, saved_unix_ms: 173 * HOUR_MS });
        assert_eq!(survivor(&[(original, work(72, 0))], &record, None), None);
        assert_eq!(survivor(&[(original, work(172, 0))], &record, None), Some(original));
    }
}

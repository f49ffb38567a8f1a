//! The attempts that hold room when a plan begins, and until when the plan counts them.

use std::time::Duration;

use proto::history::record::AttemptKey;
use proto::model::capacity::{Capacity, Reservation};
use proto::model::gpus::card_of;
use proto::model::id::{AttemptId, GroupId, NodeId};
use proto::model::job::GroupSpec;

use super::timeline::{FOREVER, JobEnd, SOON};
use crate::cluster::view::View;

/// A job of which nothing is known is expected to run for as long again as it has run, and at least for this time.
const GUESS_MIN: Duration = Duration::from_hours(12);

/// An attempt, or a rank of one, that runs or is being prepared.
#[derive(Clone, Debug)]
pub struct RunningAttempt<'a> {
    pub attempt: AttemptId,
    pub spec: &'a GroupSpec,
    pub node: NodeId,
    pub reservation: Reservation,
    /// `None` while it is being prepared.
    pub started_unix_ms: Option<u64>,
    /// When its timeout, or the grace period of its stop, is over. A preparation delays that.
    pub latest_end_unix_ms: Option<u64>,
}

impl<'a> RunningAttempt<'a> {
    /// Its reservation is empty. `None` for a process that is only tracked, and so holds nothing.
    pub(crate) fn of(view: &'a View, now_unix_ms: u64, attempt: AttemptId, node: NodeId) -> Option<Self> {
        let job = attempt.job;
        let live = view.groups.get(&job.group).filter(|live| !live.ended.contains(job.member))?;
        let spec = Some(&*live.record.submitted.as_ref()?.spec).filter(|spec| spec.requirement.cpu_milli > 0)?;
        let record = live.jobs.get(&job.member);
        let started_unix_ms = record.and_then(|it| it.attempts.get(&AttemptKey::of(attempt, node))?.started_unix_ms);
        let end_after = |from_unix_ms: u64, seconds: u64| {
            from_unix_ms.saturating_add(seconds.saturating_add(spec.options.grace().as_secs()).saturating_mul(1_000))
        };
        let timeout_s = live.record.edited_timeout_s(record).unwrap_or(spec.timeout_s);
        let by_timeout = (timeout_s > 0).then(|| end_after(started_unix_ms.unwrap_or(now_unix_ms), timeout_s));
        let is_stopping = live.record.stop.is_some()
            || record.is_some_and(|it| it.stop.is_some() || it.outcome.is_some())
            || live.record.is_requeued(record, attempt);
        let by_stop = is_stopping.then(|| end_after(now_unix_ms, 0));
        let latest_end_unix_ms = by_timeout.into_iter().chain(by_stop).min();
        Some(Self { attempt, spec, node, reservation: Reservation::default(), started_unix_ms, latest_end_unix_ms })
    }

    pub(super) fn end(&self, view: &View, now_unix_ms: u64) -> JobEnd {
        let left_ms = |end: u64| if end == FOREVER { FOREVER } else { end.saturating_sub(now_unix_ms).max(SOON) };
        let latest = self.latest_end_unix_ms.map_or(FOREVER, left_ms);
        end_of(view, (self.attempt.job.group, self.spec), self.elapsed_ms(now_unix_ms), latest)
    }

    pub(crate) fn elapsed_ms(&self, now_unix_ms: u64) -> u64 {
        self.started_unix_ms.map_or(0, |started| now_unix_ms.saturating_sub(started))
    }
}

/// The end of a job that starts now.
pub(super) fn end_of_new(view: &View, group: GroupId, spec: &GroupSpec) -> JobEnd {
    let latest = spec.longest_s().map_or(FOREVER, |seconds| seconds.saturating_mul(1_000));
    // Workers choose among the jobs that they pull, and know only timeouts.
    if spec.requirement.gpus == 0 && latest < FOREVER {
        JobEnd::at(latest)
    } else {
        end_of(view, (group, spec), 0, latest)
    }
}

/// A job is expected to run as long as the longest completed one of its array, or else until its timeout. One that has
/// outlived the others of its array is expected to exceed them by as much again.
fn end_of(view: &View, (group, spec): (GroupId, &GroupSpec), elapsed_ms: u64, latest: u64) -> JobEnd {
    let learned_ms = view.groups.get(&group).map_or(0, |live| live.longest_run_ms);
    if elapsed_ms < learned_ms {
        JobEnd { expected: latest.min(learned_ms - elapsed_ms), latest, is_guess: false }
    } else if latest < FOREVER || spec.stays() {
        JobEnd::at(latest)
    } else if learned_ms > 0 {
        JobEnd { expected: (elapsed_ms - learned_ms).max(SOON), latest, is_guess: false }
    } else {
        JobEnd { expected: elapsed_ms.max(view.wait_ms(GUESS_MIN)), latest, is_guess: true }
    }
}

/// The attempts that run according to the log, with their nodes.
pub(crate) fn logged(view: &View) -> impl Iterator<Item = (AttemptId, NodeId)> {
    view.running.iter().flat_map(|&job| {
        let record = view.groups.get(&job.group).and_then(|live| live.jobs.get(&job.member));
        let running = record.into_iter().flat_map(|it| &it.attempts).filter(|(_, attempt)| attempt.is_running());
        running.map(move |(key, _)| (key.id(job), key.worker))
    })
}

/// Gives the attempts of one node their reservations. The log does not say which GPUs an attempt has, so each gets
/// fitting ones among those that the node has `used`, or else free ones.
pub(crate) fn deal(capacity: &Capacity, used: &Reservation, attempts: &mut [RunningAttempt]) {
    attempts.sort_by_key(|it| (it.spec.requirement.is_preemptible(), it.started_unix_ms.is_none()));
    let mut undealt = Vec::from_iter(&used.gpus);
    let mut taken = used.clone();
    for attempt in attempts {
        let requirement = &attempt.spec.requirement;
        let (cpu_milli, memory) = capacity.taken_by(requirement);
        attempt.reservation = Reservation { cpu_milli, memory, ..Reservation::default() };
        let is_share = requirement.gpu_share().is_some();
        for _ in 0..requirement.gpus {
            let mut fitting = capacity.gpus.iter().filter(|gpu| requirement.accepts(gpu));
            let is_fitting = |entry: &str| {
                (card_of(entry) != entry) == is_share && fitting.clone().any(|gpu| gpu.uuid == card_of(entry))
            };
            let entry = match undealt.iter().position(|entry| is_fitting(entry)) {
                Some(at) => Some(undealt.remove(at).clone()),
                None => {
                    fitting.find(|gpu| taken.leaves_room(gpu, requirement)).map(|it| taken.entry_for(it, requirement))
                }
            };
            taken.gpus.extend(entry.clone());
            attempt.reservation.gpus.extend(entry);
        }
    }
}

//! Room that a worker keeps for waiting jobs, and when it expects to have it.
//!
//! A claim reserves nothing: it only keeps out the jobs that could delay it (`backfill.rs`). All workers serve the
//! claims of jobs on several nodes in the same order, so coordinators cannot block each other.

use std::collections::BTreeSet;
use std::time::Duration;

use super::resources::stays;
use super::{Phase, WaitingJob, Worker, of_job};
use crate::capacity::{Capacity, Requirement, Reservation};
use crate::core_io::Now;
use crate::gpus::card_of;
use crate::id::{AttemptId, JobId, NodeId};
use crate::injected_bug::{InjectedBug, is_injected};
use crate::job::GroupSpec;
use crate::message::Accepting;
use crate::outbox::Out;
use crate::record::{Claim, rank};
use crate::reserved::{Expected, ReservedRoom};
use crate::round_message::{Outlook, RoomClaim, RoundMessage};
use crate::time::Timestamp;
use crate::view::View;

/// A claim ends after this time, unless its coordinator repeats it.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// A younger claim may be only a question of its coordinator, so it does not keep its turn.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct KeptRoom {
    pub(super) claim: RoomClaim,
    /// Its requirement, with what it must leave for free GPUs.
    pub(super) needs: Requirement,
    /// `None` if the worker keeps the room of a broken round for the next one.
    pub(super) coordinator: Option<NodeId>,
    pub(super) priority: i32,
    pub(super) is_first: bool,
    /// Whether resources idle for it. It then keeps its turn, whatever the shares become.
    pub(super) is_holding: bool,
    /// The project, if the claim is for a class of jobs on one node.
    project: Option<String>,
    /// When a job of that class last started here, in milliseconds since 1970.
    served_unix_ms: u64,
    /// The seconds that other jobs may backfill, and when that was so.
    wait: (u64, Timestamp),
    /// What was reserved then, if this worker has worked that time out.
    wait_beside: Option<Reservation>,
    began_at: Timestamp,
    heard_at: Timestamp,
    /// What the coordinator was told last.
    was_ready: Option<bool>,
}

impl KeptRoom {
    fn new(now: Now, claim: RoomClaim, coordinator: Option<NodeId>, view: &View) -> Self {
        let spec = view.spec(claim.job.group);
        Self {
            needs: claim.requirement.clone(),
            coordinator,
            priority: spec.map_or(0, |spec| spec.priority),
            is_first: view.is_first(claim.job.group),
            is_holding: coordinator.is_none(),
            project: spec.filter(|spec| spec.options.nodes.is_none()).map(|spec| spec.project.clone()),
            served_unix_ms: 0,
            wait: (claim.starts_in_s, now.at),
            wait_beside: None,
            began_at: now.at,
            heard_at: now.at,
            was_ready: None,
            claim,
        }
    }

    pub(super) fn since_unix_ms(&self) -> u64 {
        self.claim.since_unix_ms.max(self.served_unix_ms)
    }

    /// 0 if nobody knows.
    pub(super) fn starts_in_s(&self, now: Now) -> u64 {
        self.wait.0.saturating_sub((now.at - self.wait.1).as_secs() + 1)
    }

    /// Whether `job` may use this room. An equal job with a higher priority of the same user may, or it would be passed.
    pub(super) fn is_for(&self, job: WaitingJob) -> bool {
        let is_in_turn = |project: &String| {
            self.priority < job.priority || (self.priority == job.priority && project == job.project)
        };
        self.project.as_ref().is_some_and(is_in_turn)
            && (self.claim.user.as_str(), self.is_first) == (job.user, job.is_first)
            && self.claim.requirement == *job.requirement
    }

    /// Whether both are for the same job, or for the same class of one coordinator.
    fn continues(&self, earlier: &Self) -> bool {
        let class = |it: &Self| (it.coordinator, it.project.clone(), it.claim.user.clone(), it.priority, it.is_first);
        self.claim.job == earlier.claim.job
            || (self.project.is_some()
                && self.claim.requirement == earlier.claim.requirement
                && class(self) == class(earlier))
    }
}

impl Worker {
    pub(super) fn on_keep(&mut self, now: Now, from: NodeId, claim: RoomClaim, view: &View) {
        if !self.fence(claim.job.group, Claim { epoch: claim.epoch, coordinator: from }, view) {
            return;
        }
        let mut new = KeptRoom::new(now, claim, Some(from), view);
        let kept = self.kept_for_gpus(&new.claim.user, &new.needs, &self.used, view);
        new.needs.cpu_milli = new.needs.cpu_milli.saturating_add(kept.cpu_milli);
        new.needs.memory.0 = new.needs.memory.0.saturating_add(kept.memory.0);
        if let Some(at) = self.kept.iter().position(|earlier| new.continues(earlier)) {
            let earlier = self.kept.remove(at);
            new.is_holding = earlier.is_holding;
            new.served_unix_ms = earlier.served_unix_ms;
            new.began_at = earlier.began_at;
        }
        // What idles on one node of a job is useless without its other nodes.
        let mut others = view.nodes.values().filter(|seen| seen.connected).flat_map(|seen| &seen.reserved);
        new.is_holding |= new.project.is_none() && others.any(|room| room.job == new.claim.job);
        self.kept.push(new);
        self.renew_waits(now, view);
        self.sort_kept(view);
    }

    /// Keeps the room of a rank whose round has broken. Other jobs would take it before the last rank has ended.
    pub(super) fn keep_for_next_round(&mut self, now: Now, job: JobId, spec: &GroupSpec, view: &View) {
        let (user, requirement, longest_s) = (spec.user.clone(), spec.requirement.clone(), spec.longest_s());
        let claim = RoomClaim { job, epoch: 0, since_unix_ms: 0, user, requirement, longest_s, starts_in_s: 0 };
        if self.kept.iter().all(|kept| kept.claim.job != job) {
            self.kept.push(KeptRoom::new(now, claim, None, view));
            self.sort_kept(view);
        }
    }

    /// Resources idle for the claim at this place.
    pub(super) fn hold(&mut self, now: Now, at: usize, view: &View) {
        let kept = &mut self.kept[at];
        if !kept.is_holding && kept.began_at + SETTLED_AFTER <= now.at {
            kept.is_holding = true;
            self.sort_kept(view);
        }
    }

    /// A job was accepted. If its class has a claim, that has had its turn.
    pub(super) fn note_served(&mut self, now: Now, job: WaitingJob, view: &View) {
        if let Some(kept) = self.kept.iter_mut().find(|kept| kept.is_for(job)) {
            kept.is_holding = false;
            kept.served_unix_ms = now.unix_ms;
            self.sort_kept(view);
        }
    }

    /// Claims that keep their turn come first. That must not change the order among jobs on several nodes, so the
    /// older ones of those move forward with a younger one.
    fn sort_kept(&mut self, view: &View) {
        let age = |kept: &KeptRoom| (kept.since_unix_ms(), kept.claim.job);
        let last_holding = self.kept.iter().filter(|kept| kept.project.is_none() && kept.is_holding).map(age).max();
        let priorities = Vec::from_iter(self.kept.iter().map(|kept| (kept.claim.user.clone(), kept.priority)));
        self.kept.sort_by_cached_key(|kept| {
            let own = is_injected(InjectedBug::OwnClaimOrder).then(|| rank(kept.claim.job.group, view.me));
            let is_class = kept.project.is_some();
            let is_outranked = is_class && priorities.iter().any(|it| it.0 == kept.claim.user && it.1 > kept.priority);
            let is_holding = if is_class { kept.is_holding } else { Some(age(kept)) <= last_holding };
            (own, kept.claim.requirement.is_preemptible(), !kept.is_first, is_outranked, !is_holding, age(kept))
        });
        self.pull.look_again();
    }

    pub(super) fn on_release(&mut self, from: NodeId, job: JobId) {
        self.kept.retain(|kept| kept.claim.job != job || kept.coordinator != Some(from));
        self.pull.look_again();
    }

    /// Ends the claim of `job`, because its round begins. Returns whether its room is ready.
    pub(super) fn take_kept(&mut self, now: Now, job: JobId, view: &View) -> bool {
        let Some(at) = self.kept.iter().position(|kept| kept.claim.job == job) else { return false };
        self.outlook_without_time(now, at, view).is_some_and(Outlook::is_ready) && self.kept.remove(at).claim.job == job
    }

    /// The claims that keep their turn, and the others for which GPUs are idle. Each has the free GPUs that it will get.
    pub(crate) fn reserved(&self, now: Now) -> (Vec<ReservedRoom>, Vec<ReservedRoom>) {
        let settled = self.kept.iter().filter(|kept| kept.began_at + SETTLED_AFTER <= now.at);
        let mut taken: BTreeSet<&str> = BTreeSet::new();
        let mut room_of = |KeptRoom { claim, .. }: &KeptRoom| {
            let usable = self.capacity.gpus.iter().filter(|gpu| claim.requirement.accepts(gpu));
            let is_used = |uuid: &str| self.used.gpus.iter().any(|entry| card_of(entry) == uuid);
            let available = usable.filter(|gpu| self.capacity.is_gpu_available(gpu)).map(|gpu| gpu.uuid.as_str());
            let free = available.filter(|uuid| !is_used(uuid) && taken.insert(*uuid));
            ReservedRoom {
                job: claim.job,
                gpus: free.take(claim.requirement.gpus as usize).map(str::to_owned).collect(),
            }
        };
        let holding = settled.clone().filter(|kept| kept.is_holding).map(&mut room_of).collect();
        let yielding = settled.filter(|kept| !kept.is_holding && !kept.claim.requirement.is_preemptible());
        (holding, yielding.map(room_of).filter(|room| !room.gpus.is_empty()).collect())
    }

    /// Removes the claims that have ended, and tells coordinators whose room has become ready or was taken.
    pub(super) fn tend_kept(&mut self, now: Now, view: &View, out: &mut Out) {
        self.kept.retain_mut(|kept| {
            let job = kept.claim.job;
            let record = view.groups.get(&job.group).and_then(|live| live.jobs.get(&job.member));
            if kept.coordinator.is_none() && record.is_some_and(|record| record.running().next().is_some()) {
                kept.heard_at = now.at;
            }
            now.at < kept.heard_at + KEPT_FOR && (kept.coordinator.is_some() || !view.has_outcome(job))
        });
        self.renew_waits(now, view);
        for at in 0..self.kept.len() {
            // A job on one node is not offered because of this message, so one reply for each claim is enough.
            if self.kept[at].project.is_some() && self.kept[at].was_ready.is_some() {
                continue;
            }
            if self.kept[at].was_ready == Some(false) && !self.may_be_ready(at) {
                continue;
            }
            let known = self.outlook_without_time(now, at, view);
            if self.kept[at].was_ready == Some(known.is_some_and(Outlook::is_ready)) {
                continue;
            }
            let outlook = known.unwrap_or_else(|| self.outlook_with_time(now, at, view));
            let kept = &mut self.kept[at];
            // The time of a job on several nodes may have rested on the job that has just ended here.
            if kept.was_ready == Some(false) && outlook.is_ready() {
                kept.wait.0 = 0;
            }
            if let Some(coordinator) = kept.coordinator {
                kept.was_ready = Some(outlook.is_ready());
                out.send(coordinator, RoundMessage::Outlook(kept.claim.job, outlook).into());
            }
        }
    }

    /// A quick check, because each step of a busy worker looks at its claims.
    fn may_be_ready(&self, at: usize) -> bool {
        self.preemption.willing > 0 || self.capacity.fits(&self.kept[at].needs, &self.used)
    }

    /// The earlier claims that the job of the claim at this place could delay.
    fn delayed_by(&self, now: Now, at: usize) -> Vec<&KeptRoom> {
        let longest_s = self.kept[at].claim.longest_s;
        self.kept[..at].iter().filter(|older| longest_s.is_none_or(|it| it > older.starts_in_s(now))).collect()
    }

    /// `None` if the claim at this place has to wait.
    fn outlook_without_time(&self, now: Now, at: usize, view: &View) -> Option<Outlook> {
        let KeptRoom { claim: RoomClaim { job, user, .. }, needs: requirement, .. } = &self.kept[at];
        let leaving: Vec<AttemptId> = self.slots.iter().filter(|(_, it)| !stays(&it.spec)).map(|(&id, _)| id).collect();
        let is_open = self.accepting_with(view) == Accepting::Yes && self.disk_full_until <= now.at;
        if !is_open
            || !crate::owner::admits(&self.capacity, user, requirement)
            || view.spec(job.group).is_some_and(|spec| view.is_booked_against(now.unix_ms, view.me, spec))
            || !self.fits_after(&leaving, requirement)
        {
            return Some(Outlook::Never);
        }
        let older = self.delayed_by(now, at);
        let fits = |gone: &[AttemptId]| {
            let (capacity, used) = self.state_without(gone);
            leaves_room(&capacity, used, self.claimed().chain(older.iter().map(|it| &it.needs)), requirement)
        };
        // The attempts of one job share their checkpoint directory.
        let is_open = !self.is_log_behind && self.slots.range(of_job(*job)).next().is_none();
        if is_open && fits(&[]) {
            return Some(Outlook::Free);
        }
        let may_displace = is_open && !requirement.is_preemptible() && self.preemption.willing > 0;
        (may_displace && fits(&self.victims())).then_some(Outlook::Yielded)
    }

    fn outlook_with_time(&self, now: Now, at: usize, view: &View) -> Outlook {
        let requirement = &self.kept[at].needs;
        let older = self.delayed_by(now, at);
        let own = self.time_until_room(now, requirement);
        if older.is_empty() && own.is_bound {
            return Outlook::Within(own.seconds);
        }
        let run_s = |it: &&KeptRoom| it.claim.longest_s.unwrap_or(view.overdue_after.as_secs());
        // The older claims may wait far longer for their own room.
        let first_s = older.iter().map(|it| self.time_until_room(now, &it.needs).seconds).fold(own.seconds, u64::max);
        let seconds = older.iter().map(run_s).fold(first_s, u64::saturating_add);
        Outlook::After(u32::try_from(older.len()).unwrap_or(u32::MAX), u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    /// Works out the waits of the claims for one node that are new, or whose node has started or ended a job.
    fn renew_waits(&mut self, now: Now, view: &View) {
        for at in 0..self.kept.len() {
            let kept = &self.kept[at];
            if kept.project.is_some() && kept.wait_beside.as_ref() != Some(&self.used) {
                let room = self.time_until_room(now, &kept.needs);
                self.kept[at].wait = (room.gap_s(view.overdue_after), now.at);
                self.kept[at].wait_beside = Some(self.used.clone());
            }
        }
    }

    fn fits_after(&self, gone: &[AttemptId], requirement: &Requirement) -> bool {
        if requirement.gpu_memory.0 == 0 && requirement.gpu_share().is_none() {
            return self.capacity.fits(requirement, &self.used_without(gone));
        }
        let (capacity, used) = self.state_without(gone);
        capacity.fits(requirement, &used)
    }

    /// When the running jobs are expected to have made room for `requirement`.
    fn time_until_room(&self, now: Now, requirement: &Requirement) -> Expected {
        let ends = self.slots.iter().filter(|(_, slot)| !stays(&slot.spec)).filter_map(|(&attempt, slot)| {
            let Phase::Running { since, .. } = slot.phase else { return None };
            let elapsed_s = self.work.get(&attempt).map_or((now.at - since).as_secs(), |work| work.ran_s(now));
            let timeout_s = Some(slot.timeout_s.unwrap_or(slot.spec.timeout_s)).filter(|&timeout_s| timeout_s > 0);
            let longest_s = timeout_s.map(|it| it.saturating_add(slot.spec.options.grace().as_secs()));
            let is_willing = slot.spec.requirement.is_preemptible();
            Some((if is_willing { Expected::NOW } else { Expected::end_of(elapsed_s, longest_s) }, attempt))
        });
        let mut ends: Vec<(Expected, AttemptId)> = ends.collect();
        ends.sort_unstable();
        let mut gone: Vec<AttemptId> = ends.iter().map(|&(_, attempt)| attempt).collect();
        let numbers = Vec::from_iter(0..=gone.len());
        let count = numbers.partition_point(|&count| !self.fits_after(&gone[..count], requirement));
        let Some(before) = ends.get(..count) else { return Expected { seconds: u64::MAX, is_bound: false } };
        // A job without a timeout that holds nothing which is needed does not make the time a guess.
        gone.truncate(count);
        gone.retain(|attempt| before.iter().any(|(end, it)| it == attempt && end.is_bound));
        let room = before.iter().fold(Expected::NOW, |latest, (end, _)| latest.and(*end));
        Expected { is_bound: room.is_bound || self.fits_after(&gone, requirement), ..room }
    }
}

/// Whether `job` fits beside the `claims` that fit, and takes nothing that the others lack.
pub(super) fn leaves_room<'a>(
    capacity: &Capacity,
    mut used: Reservation,
    claims: impl Iterator<Item = &'a Requirement>,
    job: &Requirement,
) -> bool {
    if !capacity.fits(job, &used) {
        return false;
    }
    let mut lacking = Vec::new();
    for claim in claims {
        match capacity.reserve(claim, &used) {
            Some(reservation) => used.add(&reservation),
            None => lacking.push(claim),
        }
    }
    capacity.fits(job, &used) && lacking.iter().all(|claim| capacity.may_overtake(job, claim, &used))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Member;
    use crate::message::{Message, Offer};
    use crate::test_support::{THREE, TWO, at, attempt, capacity, did, finished, group, job, position, spec, view};

    /// A worker with four CPUs, of which one runs a job with this timeout.
    fn busy(timeout_s: u64, view: &View) -> Worker {
        let mut worker = Worker::new(capacity(4_000));
        did(|out| worker.on_adopted(at(0), Vec::new(), view, out));
        assert!(takes(&mut worker, 0, 1, timeout_s, view));
        worker
    }

    fn takes(worker: &mut Worker, ms: u64, number: u8, timeout_s: u64, view: &View) -> bool {
        let (spec, members) = (GroupSpec { timeout_s, ..spec(1_000) }, vec![(Member::Only, 1)]);
        let offer =
            Offer { group: group(number), epoch: 1, members, spec, position: position(TWO), checkpoints: [].into() };
        did(|out| worker.on_offer(at(ms), TWO, offer, view, out));
        did(|out| worker.run_next(at(ms), view, out));
        worker.slots.range(of_job(job(number))).next().is_some()
    }

    /// Returns the replies.
    fn keep(
        worker: &mut Worker,
        (number, since_unix_ms): (u8, u64),
        cpu_milli: u32,
        view: &View,
    ) -> Vec<(JobId, Outlook)> {
        let GroupSpec { user, requirement, .. } = spec(cpu_milli);
        let claim = RoomClaim {
            job: job(number),
            epoch: 1,
            since_unix_ms,
            user,
            requirement,
            longest_s: None,
            starts_in_s: 100,
        };
        worker.on_keep(at(0), THREE, claim, view);
        let mut out = Out::default();
        worker.tend_kept(at(0), view, &mut out);
        let reply = |(_, sent)| match if let Message::Framed(frame) = sent { RoundMessage::of(&frame) } else { None } {
            Some(RoundMessage::Outlook(job, outlook)) => (job, outlook),
            other => panic!("{other:?}"),
        };
        out.sends.into_iter().map(reply).collect()
    }

    #[test]
    fn an_older_claim_displaces_a_younger_one() {
        let view = view(&[TWO, THREE]);
        let mut worker = busy(90, &view);
        assert_eq!(keep(&mut worker, (7, 20), 2_000, &view), [(job(7), Outlook::Free)]);
        let replies = [(job(8), Outlook::Within(100)), (job(7), Outlook::After(1, 100 + 8 * 3_600))];
        assert_eq!(keep(&mut worker, (8, 10), 4_000, &view), replies);
        assert_eq!(keep(&mut busy(0, &view), (8, 10), 4_000, &view), [(job(8), Outlook::After(0, 0))]);
        assert_eq!(keep(&mut worker, (9, 30), 5_000, &view), [(job(9), Outlook::Never)]);
    }

    #[test]
    fn room_that_is_free_earlier_than_expected_is_not_backfilled_before_the_coordinator_knows() {
        let view = view(&[TWO, THREE]);
        let mut worker = busy(90, &view);
        keep(&mut worker, (8, 10), 4_000, &view);
        let end = finished(attempt(1, 1, 1), crate::job::Ending::Exited { code: 0 });
        did(|out| worker.on_ended(at(1), Box::new(end), Vec::new(), out));
        did(|out| worker.run_next(at(1), &view, out));
        assert!(!takes(&mut worker, 1, 4, 60, &view));
        keep(&mut worker, (8, 10), 4_000, &view);
        assert!(takes(&mut worker, 1, 4, 60, &view), "another node of the job is still busy");
    }

    #[test]
    fn kept_room_takes_only_what_ends_in_time_until_the_claim_expires() {
        let view = view(&[TWO, THREE]);
        let mut worker = busy(90, &view);
        keep(&mut worker, (8, 10), 4_000, &view);
        assert!(!takes(&mut worker, 1, 2, 0, &view), "it has no timeout");
        assert!(!takes(&mut worker, 1, 3, 95, &view), "its grace period counts");
        assert!(takes(&mut worker, 1, 4, 60, &view));
        did(|out| worker.run_next(at(10_000), &view, out));
        assert!(takes(&mut worker, 10_000, 5, 0, &view));
    }
}

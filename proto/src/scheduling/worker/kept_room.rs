//! Room that a worker keeps for large jobs, and the work that may use it meanwhile.
//!
//! A job on several nodes claims room on each of them. All workers serve claims in the same order, so coordinators
//! cannot block each other. A claim reserves nothing: it only keeps out the jobs that could delay it.

use std::time::Duration;

use super::{Phase, Worker, of_job};
use crate::capacity::{Capacity, Requirement, Reservation};
use crate::core_io::Now;
use crate::id::{AttemptId, JobId, NodeId};
use crate::injected_bug::{InjectedBug, is_injected};
use crate::job::GroupSpec;
use crate::message::Accepting;
use crate::outbox::Out;
use crate::record::{Claim, rank};
use crate::role::JobRole;
use crate::round_message::{Outlook, RoomClaim, RoundMessage};
use crate::scheduling::seniority::{Seniority, part_of_node};
use crate::time::Timestamp;
use crate::view::View;

/// A claim ends after this time, unless its coordinator repeats it.
const KEPT_FOR: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct KeptRoom {
    claim: RoomClaim,
    /// `None` if the worker keeps the room of a broken round for the next one.
    coordinator: Option<NodeId>,
    heard_at: Timestamp,
    /// What the coordinator was told last.
    was_ready: Option<bool>,
}

impl KeptRoom {
    fn starts_in_s(&self, now: Now) -> u64 {
        self.claim.starts_in_s.saturating_sub((now.at - self.heard_at).as_secs() + 1)
    }
}

impl Worker {
    pub(super) fn on_keep(&mut self, now: Now, from: NodeId, claim: RoomClaim, view: &View) {
        if !self.fence(claim.job.group, Claim { epoch: claim.epoch, coordinator: from }, view) {
            return;
        }
        self.add_kept(KeptRoom { claim, coordinator: Some(from), heard_at: now.at, was_ready: None }, view);
    }

    /// Keeps the room of a rank whose round has broken. Other jobs would take it before the last rank has ended.
    pub(super) fn keep_for_next_round(&mut self, now: Now, job: JobId, spec: &GroupSpec, view: &View) {
        let (user, requirement, longest_s) = (spec.user.clone(), spec.requirement.clone(), spec.longest_s());
        let claim = RoomClaim { job, epoch: 0, since_unix_ms: 0, user, requirement, longest_s, starts_in_s: 0 };
        if self.kept.iter().all(|kept| kept.claim.job != job) {
            self.add_kept(KeptRoom { claim, coordinator: None, heard_at: now.at, was_ready: None }, view);
        }
    }

    fn add_kept(&mut self, new: KeptRoom, view: &View) {
        self.kept.retain(|kept| kept.claim.job != new.claim.job);
        self.kept.push(new);
        self.kept.sort_by_key(|KeptRoom { claim, .. }| {
            let own = is_injected(InjectedBug::OwnClaimOrder).then(|| rank(claim.job.group, view.me));
            (own, claim.requirement.is_preemptible(), claim.since_unix_ms, claim.job)
        });
    }

    pub(super) fn on_release(&mut self, from: NodeId, job: JobId) {
        self.kept.retain(|kept| kept.claim.job != job || kept.coordinator != Some(from));
        self.pull.look_again();
    }

    /// Ends the claim of `job`, because its round begins. Returns whether its room is ready.
    pub(super) fn take_kept(&mut self, now: Now, job: JobId, view: &View) -> bool {
        let Some(at) = self.kept.iter().position(|kept| kept.claim.job == job) else { return false };
        self.outlook(now, at, view).is_ready() && self.kept.remove(at).claim.job == job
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
        for at in 0..self.kept.len() {
            let (outlook, kept) = (self.outlook(now, at, view), &mut self.kept[at]);
            if let Some(coordinator) = kept.coordinator
                && kept.was_ready.replace(outlook.is_ready()) != Some(outlook.is_ready())
            {
                out.send(coordinator, RoundMessage::Outlook(kept.claim.job, outlook).into());
            }
        }
    }

    fn outlook(&self, now: Now, at: usize, view: &View) -> Outlook {
        let RoomClaim { job, user, requirement, longest_s, .. } = &self.kept[at].claim;
        let stays = |spec: &GroupSpec| matches!(spec.role, JobRole::Replica { .. } | JobRole::Workspace(_));
        let leaving: Vec<AttemptId> = self.slots.iter().filter(|(_, it)| !stays(&it.spec)).map(|(&id, _)| id).collect();
        let is_open = self.accepting_with(view) == Accepting::Yes && self.disk_full_until <= now.at;
        if !is_open
            || !crate::owner::admits(&self.capacity, user, requirement)
            || !self.fits_after(&leaving, requirement)
        {
            return Outlook::Never;
        }
        let is_delayed = |older: &&KeptRoom| longest_s.is_none_or(|longest_s| longest_s > older.starts_in_s(now));
        let older = self.kept[..at].iter().filter(is_delayed).map(|older| &older.claim.requirement);
        let fits = |gone: &[AttemptId]| {
            let (capacity, used) = self.state_without(gone);
            leaves_room(&capacity, used, self.claimed().chain(older.clone()), requirement)
        };
        // The attempts of one job share their checkpoint directory.
        let is_open = !self.is_log_behind && self.slots.range(of_job(*job)).next().is_none();
        if is_open && fits(&[]) {
            return Outlook::Free;
        }
        if is_open && !requirement.is_preemptible() && self.preemption.willing > 0 && fits(&self.victims()) {
            return Outlook::Yielded;
        }
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        match (older.count(), self.time_until_room(now, requirement)) {
            (0, Ok(seconds)) => Outlook::Within(seconds),
            (claims, jobs) => Outlook::After(count(claims), count(jobs.err().unwrap_or(0))),
        }
    }

    fn fits_after(&self, gone: &[AttemptId], requirement: &Requirement) -> bool {
        let (capacity, used) = self.state_without(gone);
        capacity.fits(requirement, &used)
    }

    /// The seconds after which timeouts have made room for `requirement`, or else the number of jobs that must end.
    fn time_until_room(&self, now: Now, requirement: &Requirement) -> Result<u64, usize> {
        let ends = self.slots.iter().filter_map(|(&attempt, slot)| {
            let Phase::Running { since, .. } = slot.phase else { return None };
            let timeout_s = slot.timeout_s.unwrap_or(slot.spec.timeout_s);
            let whole_s = timeout_s.saturating_add(slot.spec.options.grace().as_secs());
            let left_s = if timeout_s == 0 { u64::MAX } else { whole_s.saturating_sub((now.at - since).as_secs()) };
            Some((if slot.spec.requirement.is_preemptible() { 0 } else { left_s }, attempt))
        });
        let mut ends: Vec<(u64, AttemptId)> = ends.collect();
        ends.sort_unstable();
        let order: Vec<AttemptId> = ends.iter().map(|&(_, attempt)| attempt).collect();
        match (0..=order.len()).find(|&count| self.fits_after(&order[..count], requirement)) {
            Some(0) => Ok(0),
            Some(count) if ends[count - 1].0 < u64::MAX => Ok(ends[count - 1].0),
            count => Err(count.unwrap_or(order.len())),
        }
    }

    /// The seconds within which such a job must end, because it would take room that is kept. `None`: it takes none.
    /// `held` is a job on one node that has waited for long.
    pub(crate) fn time_limit_for(
        &self,
        now: Now,
        (user, requirement, submitted_unix_ms): (&str, &Requirement, u64),
        held: Option<&Requirement>,
        view: &View,
    ) -> Option<u64> {
        if requirement.is_preemptible() || (self.kept.is_empty() && held.is_none()) {
            return None;
        }
        let held = held.filter(|held| !self.capacity.may_overtake(requirement, held, &self.planned()));
        let for_held = held.map(|held| self.time_until_room(now, held).unwrap_or(0));
        let own = Seniority::new(now, user, submitted_unix_ms, view);
        let comes_first = |KeptRoom { claim, coordinator, .. }: &&KeptRoom| {
            let theirs = Seniority::new(now, &claim.user, claim.since_unix_ms, view);
            let is_passed =
                own.passes(theirs) && part_of_node(requirement, view) >= part_of_node(&claim.requirement, view);
            // Without the shares, a user with many large jobs would get every node that becomes free.
            let has_turn = theirs.passes(own) || (theirs.share <= own.share && !is_passed);
            !claim.requirement.is_preemptible() && (coordinator.is_none() || has_turn)
        };
        let before = self.kept.iter().filter(comes_first);
        let for_claims = before.clone().map(|kept| kept.starts_in_s(now)).min().filter(|_| {
            let (capacity, used) = self.state_without(&self.victims());
            !leaves_room(&capacity, used, before.map(|kept| &kept.claim.requirement), requirement)
        });
        for_held.into_iter().chain(for_claims).min()
    }
}

/// Whether `job` fits beside the `claims` that fit, and takes nothing that the others lack.
fn leaves_room<'a>(
    capacity: &Capacity,
    mut used: Reservation,
    claims: impl Iterator<Item = &'a Requirement>,
    job: &Requirement,
) -> bool {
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
    use crate::test_support::{THREE, TWO, at, capacity, did, group, job, position, spec, view};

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
        let replies = [(job(8), Outlook::Within(100)), (job(7), Outlook::After(1, 0))];
        assert_eq!(keep(&mut worker, (8, 10), 4_000, &view), replies);
        assert_eq!(keep(&mut busy(0, &view), (8, 10), 4_000, &view), [(job(8), Outlook::After(0, 1))]);
        assert_eq!(keep(&mut worker, (9, 30), 5_000, &view), [(job(9), Outlook::Never)]);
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

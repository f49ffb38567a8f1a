//! Room that a worker keeps for waiting jobs. A claim reserves nothing: it only keeps out the jobs that could delay it
//! (`backfill.rs`). All workers serve claims in the same order, so coordinators cannot block each other.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use proto::cluster::message::Accepting;
use proto::cluster::reserved::ReservedRoom;
use proto::cluster::round_message::{Outlook, RoomClaim, RoundMessage};
use proto::history::record::Claim;
use proto::model::capacity::Requirement;
use proto::model::gpus::card_of;
use proto::model::id::{AttemptId, JobId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::Now;
use proto::model::time::Timestamp;

use super::backfill::leaves_room;
use super::{WaitingJob, Worker, of_job};
use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::order::QueueRank;

/// A claim ends after this time, unless its coordinator repeats it.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Other nodes hear of a claim after this time. Most claims of a job that starts at once are over by then.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct KeptRoom {
    pub(super) claim: RoomClaim,
    /// Its requirement, with what it must leave for free GPUs.
    pub(super) needs: Requirement,
    /// `None` if the worker keeps the room of a broken round for the next one.
    coordinator: Option<NodeId>,
    pub(super) turn: QueueRank,
    pub(super) priority: i32,
    /// The project, if the claim is for a class of jobs on one node.
    project: Option<String>,
    /// When a job of that class last started here, in milliseconds since 1970.
    served_unix_ms: u64,
    /// Whether it fitted at the last look.
    has_fitted: bool,
    began_at: Timestamp,
    heard_at: Timestamp,
    /// What the coordinator was told last.
    was_ready: Option<bool>,
}

impl KeptRoom {
    fn new(now: Now, claim: RoomClaim, coordinator: Option<NodeId>, view: &View) -> Self {
        let group = claim.job.group;
        let spec = view.spec(group);
        Self {
            needs: claim.requirement.clone(),
            coordinator,
            turn: QueueRank {
                is_preemptible: claim.requirement.is_preemptible(),
                is_first: Reverse(view.is_first(group) || coordinator.is_none()),
                turn_since_unix_ms: claim.since_unix_ms,
                share: view.share_of(now.unix_ms, &view.ledger, &claim.user, false),
                group,
            },
            priority: spec.map_or(0, |spec| spec.priority),
            project: spec.filter(|spec| spec.options.nodes.is_none()).map(|spec| spec.project.clone()),
            served_unix_ms: 0,
            has_fitted: true,
            began_at: now.at,
            heard_at: now.at,
            was_ready: None,
            claim,
        }
    }

    /// The seconds within which other jobs must end.
    pub(super) fn starts_in_s(&self, now: Now) -> u64 {
        self.claim.starts_in_s.saturating_sub((now.at - self.heard_at).as_secs() + 1)
    }

    /// Whether `job` may use this room. An equal job with a higher priority of the same user may, or it would be passed.
    pub(super) fn is_for(&self, job: WaitingJob) -> bool {
        let is_in_turn = |project: &String| {
            self.priority < job.priority || (self.priority == job.priority && project == job.project)
        };
        self.project.as_ref().is_some_and(is_in_turn)
            && (self.claim.user.as_str(), self.turn.is_first.0) == (job.user, job.is_first)
            && self.claim.requirement == *job.requirement
    }

    /// Whether the plan of `planner` has this claim. That plan starts no job that would delay it.
    pub(super) fn is_planned_by(&self, planner: NodeId, view: &View) -> bool {
        let present = view.groups.get(&self.claim.job.group).and_then(|live| live.record.claim);
        self.coordinator.is_some_and(|sender| sender == planner || present.is_some_and(|it| it.coordinator == planner))
    }

    /// Whether both are for the same job, or for the same class of one coordinator.
    fn continues(&self, earlier: &Self) -> bool {
        let class =
            |it: &Self| (it.coordinator, it.project.clone(), it.claim.user.clone(), it.priority, it.turn.is_first);
        self.claim.job == earlier.claim.job
            || (self.project.is_some()
                && self.claim.requirement == earlier.claim.requirement
                && class(self) == class(earlier))
    }

    fn serve(&mut self, unix_ms: u64) {
        self.served_unix_ms = unix_ms;
        self.turn.turn_since_unix_ms = self.claim.since_unix_ms.max(unix_ms);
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
        new.has_fitted = self.capacity.fits(&new.needs, &self.used);
        for earlier in self.kept.extract_if(.., |earlier| new.continues(earlier)).collect::<Vec<_>>() {
            new.serve(earlier.served_unix_ms);
            new.began_at = earlier.began_at;
        }
        self.kept.push(new);
        self.sort_kept();
    }

    /// A daemon that starts keeps the room of the turns in its log, until their coordinators have repeated their claims.
    pub(super) fn keep_for_turns(&mut self, now: Now, view: &View) {
        for (&group, live) in &view.groups {
            let turn = live.record.turns(group).into_iter().find(|turn| turn.nodes.contains(&view.me));
            let Some(((turn, claim), spec)) = turn.zip(live.record.claim).zip(view.spec(group)) else { continue };
            if self.kept.iter().any(|kept| kept.claim.job.group == group) {
                continue;
            }
            let room = RoomClaim {
                job: JobId::only(group),
                epoch: claim.epoch,
                since_unix_ms: turn.since_unix_ms,
                user: spec.user.clone(),
                requirement: spec.requirement.clone(),
                longest_s: spec.longest_s(),
                starts_in_s: 0,
            };
            self.on_keep(now, claim.coordinator, room, view);
        }
    }

    /// Keeps the room of a rank whose round has broken. Other jobs would take it before the last rank has ended.
    pub(super) fn keep_for_next_round(&mut self, now: Now, job: JobId, spec: &GroupSpec, view: &View) {
        let (user, requirement, longest_s) = (spec.user.clone(), spec.requirement.clone(), spec.longest_s());
        let claim = RoomClaim { job, epoch: 0, since_unix_ms: 0, user, requirement, longest_s, starts_in_s: 0 };
        if self.kept.iter().all(|kept| kept.claim.job != job) {
            self.kept.push(KeptRoom::new(now, claim, None, view));
            self.sort_kept();
        }
    }

    /// A job was accepted. If its class has a claim, that has had its turn.
    pub(super) fn note_served(&mut self, now: Now, job: WaitingJob) {
        if let Some(kept) = self.kept.iter_mut().find(|kept| kept.is_for(job)) {
            kept.serve(now.unix_ms);
            self.sort_kept();
        }
    }

    fn sort_kept(&mut self) {
        self.kept.sort_by_key(|kept| (kept.turn, kept.claim.job));
        self.pull.look_again();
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

    /// The claims in their order, each with the free GPUs that it will get.
    pub(crate) fn reserved(&self, now: Now) -> Vec<ReservedRoom> {
        let settled = self.kept.iter().filter(|it| it.began_at + SETTLED_AFTER <= now.at && !it.turn.is_preemptible);
        let mut taken: BTreeSet<&str> = BTreeSet::new();
        let room_of = |KeptRoom { claim, .. }: &KeptRoom| {
            let usable = self.capacity.gpus.iter().filter(|gpu| claim.requirement.accepts(gpu));
            let is_used = |uuid: &str| self.used.gpus.iter().any(|entry| card_of(entry) == uuid);
            let available = usable.filter(|gpu| self.capacity.is_gpu_available(gpu)).map(|gpu| gpu.uuid.as_str());
            let free = available.filter(|uuid| !is_used(uuid) && taken.insert(*uuid));
            ReservedRoom {
                job: claim.job,
                gpus: free.take(claim.requirement.gpus as usize).map(str::to_owned).collect(),
            }
        };
        settled.map(room_of).collect()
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
            let kept = &mut self.kept[at];
            let fits = self.capacity.fits(&kept.needs, &self.used);
            if !std::mem::replace(&mut kept.has_fitted, fits) && fits {
                // Its time may have rested on the job that has just ended here.
                kept.claim.starts_in_s = 0;
            }
            // A job on one node is not offered because of this message, so one reply for each claim is enough.
            let is_answered = kept.project.is_some() && kept.was_ready.is_some();
            let stays_busy = kept.was_ready == Some(false) && !fits && self.preemption.willing == 0;
            let Some(coordinator) = kept.coordinator.filter(|_| !is_answered && !stays_busy) else { continue };
            if self.accepting == Accepting::Starting {
                continue;
            }
            let outlook = self.outlook(now, at, view);
            let kept = &mut self.kept[at];
            if kept.was_ready.replace(outlook.is_ready()) != Some(outlook.is_ready()) {
                out.send(coordinator, RoundMessage::Outlook(kept.claim.job, outlook).into());
            }
        }
    }

    /// Whether the job of the claim at this place could start now.
    fn outlook(&self, now: Now, at: usize, view: &View) -> Outlook {
        let KeptRoom { claim: RoomClaim { job, user, longest_s, .. }, needs, coordinator, .. } = &self.kept[at];
        let fits_without = |gone: &[AttemptId], before: &[&KeptRoom]| {
            let (capacity, used) = self.state_without(gone);
            leaves_room(&capacity, used, self.claimed().chain(before.iter().map(|it| &it.needs)), needs)
        };
        let leaving = Vec::from_iter(self.slots.iter().filter(|(_, it)| !it.spec.stays()).map(|(&id, _)| id));
        let (idle_capacity, idle_used) = self.state_without(&leaving);
        let is_possible = self.accepting_with(view) == Accepting::Yes
            && self.disk_full_until <= now.at
            && crate::scheduling::owner::admits(&self.capacity, user, needs)
            && view.spec(job.group).is_none_or(|spec| !view.is_booked_against(now.unix_ms, view.me, (job.group, spec)))
            && idle_capacity.fits(needs, &idle_used);
        let could_delay = |earlier: &&KeptRoom| {
            coordinator.is_none_or(|planner| !earlier.is_planned_by(planner, view))
                && longest_s.is_none_or(|longest_s| longest_s > earlier.starts_in_s(now))
        };
        let before = Vec::from_iter(self.kept[..at].iter().filter(could_delay));
        // The attempts of one job share their checkpoint directory.
        let is_open = !self.is_log_behind && self.slots.range(of_job(*job)).next().is_none();
        let may_displace = !needs.is_preemptible() && self.preemption.willing > 0;
        if !is_possible {
            Outlook::Never
        } else if is_open && fits_without(&[], &before) {
            Outlook::Free
        } else if is_open && may_displace && fits_without(&self.victims(), &before) {
            Outlook::Yielded
        } else {
            Outlook::After(0, 0)
        }
    }
}

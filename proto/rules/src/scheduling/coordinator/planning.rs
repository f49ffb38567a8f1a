//! Executes the plan: offers the jobs that start now, and claims the room that is kept. This file only remembers what the
//! log does not show yet.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::cluster::message::{Demand, Message};
use proto::cluster::reserved::KeptQuota;
use proto::model::capacity::Reservation;
use proto::model::id::{GroupId, JobId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::Now;
use proto::model::time::{Timestamp, millis};

use super::claims::WantedClaims;
use super::placing::distribute;
use super::plan_state::VacatedAttempts;
use super::turns::OwnTurns;
use super::{Coordinator, REFUSED_FOR};
use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::order::NO_TURN;
use crate::scheduling::plan::{NodeCatalog, NodePlace, Plan, PlannedJob, PlannedRoom, WaitingGroup, plan};

/// Interval between plans if nothing has changed. Waits grow, and claims must be repeated.
const PLAN_EVERY: Duration = Duration::from_secs(1);
/// The pause after a plan, for each unit of its work. So plans take about a tenth of the time in a large cluster.
const PAUSE_PER_WORK: Duration = Duration::from_micros(5);
/// Maximum time to wait for a group that moves to the elected node. If that node hangs, each coordinator then plans
/// for its own groups.
const MOVE_MAX: Duration = Duration::from_secs(5);
/// A worker that was invited to preempt asks for the job within this time, unless it cannot make room.
const INVITED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Planning {
    /// Whether the state has changed since the last plan.
    pub(super) is_due: bool,
    repeat_at: Timestamp,
    pause_until: Timestamp,
    /// The group whose move delays the plan, and since when.
    moving: Option<(GroupId, Timestamp)>,
    pub(super) is_held: bool,
    pub(super) vacated: BTreeMap<NodeId, VacatedAttempts>,
    pub(super) turns: OwnTurns,
    /// The groups for which the last plan has kept room.
    pub(super) kept: Vec<GroupId>,
    pub(super) kept_quotas: Vec<KeptQuota>,
    /// The job that each worker should ask for, so that it makes preemptible jobs give way, and since when.
    invited: BTreeMap<NodeId, (GroupId, Timestamp)>,
}

impl Coordinator {
    /// Whether the end of any job could change the plan at once.
    pub(crate) fn has_plan(&self, view: &View) -> bool {
        !self.planned.is_empty()
            || !self.claims.is_empty()
            || (!self.backlog.is_empty() && view.policy.limits_running())
    }

    pub(crate) fn kept_quotas(&self) -> Vec<KeptQuota> {
        self.planning.kept_quotas.iter().filter(|it| self.groups.contains_key(&it.waiting)).copied().collect()
    }

    pub(super) fn follow_plan(&mut self, now: Now, own_used: impl Fn() -> Reservation, view: &View, out: &mut Out) {
        let is_due = self.planning.is_due && self.planning.pause_until <= now.at;
        if !(is_due || self.planning.repeat_at <= now.at) || self.waits_for_move(now, view) {
            return;
        }
        self.planning.is_due = false;
        self.planning.repeat_at = now.at + PLAN_EVERY;
        self.review_turns(view);
        let waiting = self.waiting_groups(now, view);
        if waiting.is_empty() {
            let turns = self.planning.turns.held.clone();
            return self.execute(now, Plan { turns, ..Plan::default() }, &[], view, out);
        }
        let state = self.plan_state(now, waiting, own_used(), view);
        let access = |job: &WaitingGroup, node| self.access(now, job, node, view);
        let plan = plan(&state, now.unix_ms, &mut NodeCatalog::new(view, now.unix_ms), &access);
        self.planning.pause_until =
            now.at + (PAUSE_PER_WORK * u32::try_from(plan.work).unwrap_or(u32::MAX)).min(PLAN_EVERY);
        self.execute(now, plan, &state.waiting, view, out);
        self.park_unfit(now, &state.waiting, view);
    }

    /// Whether a plan would now lack jobs that belong into it, and could give their turn away.
    fn waits_for_move(&mut self, now: Now, view: &View) -> bool {
        let group = if self.planned.is_empty() { None } else { self.moving_group(now, view) };
        let known = self.planning.moving.filter(|(known, _)| Some(*known) == group);
        self.planning.moving = known.or(group.map(|group| (group, now.at)));
        let is_held = self.planning.moving.is_some_and(|(_, since)| now.at < since + MOVE_MAX);
        self.needs_placement |= self.planning.is_held && !is_held;
        self.planning.is_held = is_held;
        is_held
    }

    fn moving_group(&self, now: Now, view: &View) -> Option<GroupId> {
        let planner = view.planner()?;
        let mut own = self.planned.classes().filter_map(|(_, queue)| queue.groups.keys().next().copied());
        if planner != view.me && view.contested_elsewhere().any(|(node, _)| view.is_up(node)) {
            return own.min();
        }
        // A new group has no turn to lose, and a stream of them must not hold the plan up.
        let is_old = |group: &GroupId| group.unix_ms().saturating_add(millis(MOVE_MAX)) <= now.unix_ms;
        let is_recounted = |group: &GroupId| self.groups[group].recount.is_some() && view.is_contested_here(*group);
        let arriving = view.contested_elsewhere().filter_map(|(_, groups)| groups.first().copied());
        let recounted = self.active.iter().copied().filter(|_| !self.recounts.is_empty()).filter(is_recounted);
        let leaving = || own.find(|&group| view.quota_coordinator(group).is_some_and(|node| node != view.me));
        arriving.chain(recounted).find(is_old).or_else(leaving)
    }

    fn execute(&mut self, now: Now, plan: Plan, waiting: &[WaitingGroup], view: &View, out: &mut Out) {
        let invited_before = std::mem::take(&mut self.planning.invited);
        let mut wanted = WantedClaims::default();
        let kept = plan.jobs.iter().filter(|job| matches!(job.room, PlannedRoom::Kept(_)));
        let kept = Vec::from_iter(kept.map(|job| waiting[job.waiting].group));
        self.needs_placement |= kept != self.planning.kept;
        self.planning.kept = kept;
        self.planning.kept_quotas = plan.kept_quotas;
        self.planning.turns.held.clone_from(&plan.turns);
        let since = |job: &PlannedJob| job.turn.map_or(NO_TURN, |at| plan.turns[at].since_unix_ms);
        for jobs in plan.jobs.chunk_by(|one, other| one.waiting == other.waiting) {
            let group = &waiting[jobs[0].waiting];
            if self.is_left_to_workers(group, &jobs[0], view) {
                continue;
            }
            let mut nodes = Vec::new();
            for job in jobs {
                let PlannedRoom::Now(places) = &job.room else { continue };
                if group.spec.options.nodes.is_some() {
                    self.gather(now, (group, since(job)), places, &mut wanted, view, out);
                } else if places[0].preempts {
                    self.invite(now, group.group, places[0].node, &invited_before);
                } else {
                    nodes.push(places[0].node);
                }
            }
            for (node, members) in distribute(now, group.group, &self.groups[&group.group], nodes.into_iter(), view) {
                self.assign_all(now, group.group, node, &members, view, out);
            }
        }
        for job in &plan.jobs {
            let (PlannedRoom::Kept(gap), group) = (&job.room, &waiting[job.waiting]) else { continue };
            if let Some(claim) = self.claim_of(group, since(job), gap.backfill_ms, &wanted) {
                gap.nodes.iter().for_each(|&node| wanted.add(node, &claim));
            }
        }
        self.send_claims(now, wanted, view, out);
        self.write_turns(out);
        for &node in self.planning.invited.keys() {
            out.send(node, Message::Demands(self.demands(now, node, view)));
        }
    }

    /// Whether the job is in the plan only because of its quota, and workers may pull it. The plan lacks the new jobs of
    /// users without a quota, so it would give their share away.
    fn is_left_to_workers(&self, group: &WaitingGroup, job: &PlannedJob, view: &View) -> bool {
        let has_turn = group.spec.is_planned() || group.is_first || job.turn.is_some();
        let first_groups = self.backlog.classes().filter_map(|(_, queue)| queue.groups.keys().next());
        let mut waiting_specs = first_groups.filter_map(|&first| view.spec(first));
        !has_turn
            && view.policy.limits(group.spec)
            && waiting_specs.any(|spec| !view.policy.limits(spec))
            && self.allowed(&self.ledger(view), group.group, view) > 0
    }

    /// Offers a job on several nodes to its first rank once all its nodes have said that they keep its room.
    fn gather(
        &mut self,
        now: Now,
        (group, turn_since_unix_ms): (&WaitingGroup, u64),
        places: &[NodePlace],
        wanted: &mut WantedClaims,
        view: &View,
        out: &mut Out,
    ) {
        let Some(claim) = self.claim_of(group, turn_since_unix_ms, 0, wanted) else { return };
        let JobId { group: id, member } = claim.job;
        let nodes = Vec::from_iter(places.iter().map(|place| place.node));
        if nodes.iter().all(|&node| self.claims.is_ready(claim.job, node)) {
            self.claims.hand_over(claim.job, &nodes);
            self.groups.entry(id).and_modify(|state| drop(state.rounds.insert(member, nodes.clone())));
            return self.assign(now, id, nodes[0], &[member], view, out);
        }
        for node in nodes {
            if self.claims.is_refused(now, claim.job, node, view) {
                self.note_busy(id, node, now.at + REFUSED_FOR * view.slowdown);
                self.planning.is_due = true;
            }
            wanted.add(node, &claim);
        }
    }

    fn invite(&mut self, now: Now, group: GroupId, node: NodeId, before: &BTreeMap<NodeId, (GroupId, Timestamp)>) {
        let since = before.get(&node).filter(|(earlier, _)| *earlier == group).map_or(now.at, |(_, since)| *since);
        if now.at < since + INVITED_FOR {
            self.planning.invited.entry(node).or_insert((group, since));
        } else {
            self.note_busy(group, node, now.at + INVITED_FOR);
            self.planning.is_due = true;
        }
    }

    /// The job that `node` is invited to ask for.
    pub(super) fn invitation(&self, node: NodeId, view: &View) -> Option<Demand> {
        let &(group, _) = self.planning.invited.get(&node).filter(|(group, _)| self.class_of(*group).is_some())?;
        let GroupSpec { requirement, user, project, priority, .. } = view.spec(group)?.clone();
        Some(Demand { group, waiting: 1, requirement, user, project, priority, submitted_unix_ms: group.unix_ms() })
    }

    /// Offers the job to a worker that has followed its invitation. Returns false if it has none for `group`.
    pub(super) fn on_invited(&mut self, now: Now, node: NodeId, group: GroupId, view: &View, out: &mut Out) -> bool {
        let state = self.invitation(node, view).filter(|it| it.group == group).and(self.groups.get(&group));
        let Some(member) = state.and_then(|it| it.queued_for(now, (group, node), view).next()) else { return false };
        self.planning.invited.remove(&node);
        self.planning.is_due = true;
        self.assign(now, group, node, &[member], view, out);
        true
    }

    /// Groups that no node can prepare must not fill the front of their class.
    fn park_unfit(&mut self, now: Now, waiting: &[WaitingGroup], view: &View) {
        for job in waiting.iter().filter(|job| job.spec.is_planned()) {
            let has_failed = self.class_of(job.group).is_some() && self.groups[&job.group].next_try(now).is_some();
            if has_failed && !self.has_fit_node(now, job.group, view) {
                self.park(now, job.group, view);
            }
        }
    }
}

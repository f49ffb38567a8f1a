//! The coordinator: the part of a node that places the jobs of its groups. It sends offers, takes over groups, handles
//! lost workers and decides outcomes. Only [`crate::core`] calls it.
//!
//! The coordinator can be lost at any moment. Its state only says which requests are in progress. Whether a job has
//! ended is computed from the job's record (see [`crate::scheduling::verdict`]).
//!
//! The cost of a step depends on what changed, not on the number of waiting jobs. A group without an active attempt is
//! only an entry in the [`Backlog`]. `placing.rs` decides where jobs run, `recount.rs` asks workers which jobs they
//! have, and `sweeps.rs` holds trials back until their sweep starts them. `planning.rs` executes the plan, with the state
//! of `plan_state.rs` and the claims of `claims.rs`. `sharing.rs` and `quotas.rs` choose among the jobs that workers pull.

mod claims;
mod losses;
mod placing;
mod plan_state;
mod planning;
mod quotas;
mod recount;
mod screening;
mod sharing;
mod sweeps;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use proto::cluster::message::{Message, OfferReply};
use proto::dependency::{DependencyStatus, Gate, gate};
use proto::history::record::{Claim, GroupRecord, JobRecord};
use proto::injected_bug::{self, InjectedBug};
use proto::model::capacity::{Reservation, UnmetRequirement};
use proto::model::id::{AttemptId, GroupId, JobId, Member, NodeId};
use proto::model::job::{Dependency, Ending, GroupSpec, JobState, StartFailure};
use proto::model::time::Now;
use proto::model::time::Timestamp;

use crate::cluster::view::View;
use crate::effects::core_io::{Effect, News};
use crate::effects::outbox::Out;
use crate::scheduling::assignment::Assignment;
use crate::scheduling::backlog::{Backlog, Class};
use crate::scheduling::group_state::{Closed, GroupState, RecountId, Refusals};
use crate::scheduling::job_table::JobPhase;
use crate::scheduling::verdict::{JobVerdict, judge};

use recount::Recount;

/// After a worker refused a job, no such job is offered to it for this time. The worker can still ask for jobs itself.
const REFUSED_FOR: Duration = Duration::from_millis(500);
/// Interval at which dependencies are read from the store if their groups are not in memory.
const LOOK_UP_EVERY: Duration = Duration::from_millis(2_000);
/// Within this time, a worker that is not overloaded answers every question and every offer.
const UNSURE_FOR: Duration = Duration::from_millis(6_000);
/// Maximum number of groups per tick whose dependencies are checked. This allows 80,000 groups per second.
const FOLLOWERS_PER_TICK: usize = 2_000;
/// Maximum number of queued jobs per group and tick that are ended when the group cannot run any more.
const CLOSED_PER_TICK: usize = 5_000;
/// Maximum number of outcomes per group that may wait to be written to the log. No more jobs of a closed group are
/// ended until then.
const DECIDED_MAX: u64 = 20_000;

/// All groups that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    groups: BTreeMap<GroupId, Box<GroupState>>,
    /// Groups with jobs that can start as soon as a node has room, and that workers may pull.
    backlog: Backlog,
    /// The same for jobs that only the plan starts.
    planned: Backlog,
    planning: planning::Planning,
    claims: claims::SentClaims,
    /// Groups with active attempts or open questions. They are checked in every tick.
    active: BTreeSet<GroupId>,
    /// Groups that wait for other jobs or have a parent job. A limited number of them is checked in each tick.
    followers: BTreeSet<GroupId>,
    followed_last: Option<GroupId>,
    /// Groups that are rounds of sweeps, and those of them whose controllers must act in this step.
    sweeps: BTreeSet<GroupId>,
    changed_sweeps: BTreeSet<GroupId>,
    /// Groups with jobs that could start, but may still find the result of an equal job.
    screening: BTreeSet<GroupId>,
    /// Groups that currently no node with free resources can prepare, and when to try them again.
    parked: BTreeMap<GroupId, Timestamp>,
    /// When a node was last connected. It may have files that were missing.
    node_came_at: Timestamp,
    recounts: BTreeMap<RecountId, Recount>,
    /// Workers that are asked for all their jobs at the end of this tick.
    unanswered: BTreeSet<NodeId>,
    /// Dependencies that were read from the store, and when.
    looked_up: BTreeMap<JobId, Timestamp>,
    /// Something changed, and queued jobs may fit now. They are placed in the next tick.
    needs_placement: bool,
    /// New jobs can be placed. They are placed in this step.
    urgent: bool,
    /// When the jobs in doubt are judged next.
    review_at: Timestamp,
    /// Until this time, replies or timeouts are expected.
    replies_due_until: Timestamp,
    /// The group of each class that was offered last, and when. Old entries are removed.
    last_offers: BTreeMap<Arc<Class>, (GroupId, Timestamp)>,
    /// When the waiting jobs were last announced. `None` if the other nodes know of no waiting jobs.
    announced_at: Option<Timestamp>,
    /// Index of the first class in the next announcement, if there are too many classes for one message.
    announced_from: usize,
}

impl Coordinator {
    /// Requests a new placement, because groups or nodes changed and queued jobs may fit now.
    pub(crate) fn mark_dirty(&mut self) {
        self.needs_placement = !self.is_idle();
    }

    /// Whether this node coordinates no groups.
    pub(crate) fn is_idle(&self) -> bool {
        self.groups.is_empty() && self.claims.is_empty()
    }

    /// Whether the next tick should come soon.
    pub(crate) fn needs_tick_soon(&self, now: Now) -> bool {
        let is_plan_due = self.planning.is_due && !self.is_idle();
        let has_work = self.needs_placement || self.urgent || is_plan_due || !self.changed_sweeps.is_empty();
        has_work || now.at < self.replies_due_until || self.backlog.has_news()
    }

    /// Whether any group waits for other jobs. Then changes of other jobs must be checked.
    pub(crate) fn has_dependents(&self) -> bool {
        !self.followers.is_empty()
    }

    /// The current attempt of an unfinished job and its worker. `None` while the job is queued.
    pub(crate) fn assignment(&self, job: JobId) -> Option<(AttemptId, NodeId)> {
        let assignment = self.groups.get(&job.group)?.jobs.assignments().get(&job.member)?;
        Some((assignment.attempt, assignment.worker))
    }

    /// The groups that may have running jobs.
    pub(crate) fn active(&self) -> impl Iterator<Item = GroupId> {
        self.active.iter().copied()
    }

    /// The group and the worker of each job that is offered, prepared or run.
    pub(crate) fn assigned(&self) -> impl Iterator<Item = (GroupId, NodeId)> {
        self.active
            .iter()
            .flat_map(|&group| self.groups[&group].jobs.assignments().values().map(move |it| (group, it.worker)))
    }

    /// The jobs that `group` waits for.
    pub(crate) fn waits_for(&self, group: GroupId) -> Vec<JobId> {
        let state = self.groups.get(&group);
        state.map(|state| state.waits_for.iter().map(|wait| wait.dependency.on).collect()).unwrap_or_default()
    }

    /// Nodes that could not prepare a job of `group`, and what was missing there.
    pub(crate) fn unfit(&self, group: GroupId) -> BTreeMap<NodeId, UnmetRequirement> {
        let unfit = self.groups.get(&group).into_iter().flat_map(|state| &state.unfit);
        unfit.map(|(&node, unfit)| (node, unfit.why.clone())).collect()
    }

    /// Handles a changed record of a group, or a group that is no longer in the view.
    pub(crate) fn on_group(&mut self, now: Now, group: GroupId, fresh: bool, view: &View, out: &mut Out) {
        let live = view.groups.get(&group);
        let claim = live.and_then(|live| live.record.claim);
        let mine = claim.filter(|claim| claim.coordinator == view.me && !view.is_temporary(view.me));
        let (Some(live), Some(claim)) = (live, mine) else {
            if !injected_bug::is_injected(InjectedBug::NoFence) || live.is_none() {
                self.groups.remove(&group);
                self.index(group, view);
            }
            return;
        };
        let Some(submitted) = &live.record.submitted else { return };
        if self
            .groups
            .get(&group)
            .is_none_or(|state| state.claim != claim || state.position != Some(submitted.position))
        {
            self.start_coordinating(now, group, claim, fresh, view, out);
        }
        let rules = live.record.queue_rules();
        if self.groups.get_mut(&group).is_some_and(|state| std::mem::replace(&mut state.rules, rules) != rules) {
            self.judge_known(now, group, view, out);
            self.needs_placement = true;
        }
        if live.record.stop.is_some() {
            let state = self.groups.get_mut(&group).expect("this node coordinates the group");
            state.close(Closed::Stopped, &submitted.spec, live);
            self.judge_known(now, group, view, out);
            self.end_queued(now, group, view, out);
        }
    }

    fn start_coordinating(&mut self, now: Now, group: GroupId, claim: Claim, fresh: bool, view: &View, out: &mut Out) {
        let spec = view.spec(group).expect("a group is coordinated only after its submission is known");
        let mut state = GroupState::new(claim, spec, &view.groups[&group]);
        state.accepted_at = fresh.then_some(now.at);
        state.note_side(view);
        if let Some(earlier) = self.groups.remove(&group) {
            // This node renewed its own claim. Outcomes that it decided before may not be in the log yet.
            for member in earlier.jobs.decided().iter() {
                state.jobs.decide(member);
            }
            state.revoked = earlier.revoked;
        }
        if !fresh {
            state.recount = Some(self.begin_recount(now, view, out));
            out.effects.push(Effect::News(News::TookOver(group)));
            self.replies_due_until = now.at + UNSURE_FOR;
        }
        self.changed_sweeps.extend(state.sweep.is_some().then_some(group));
        self.groups.insert(group, Box::new(state));
        self.planning.turns.take_over(group, &view.groups[&group].record);
        self.urgent = true;
        self.index(group, view);
        if !fresh {
            self.judge_known(now, group, view, out);
        }
    }

    /// Updates the indexes after a change of a group.
    fn index(&mut self, group: GroupId, view: &View) {
        let put = |set: &mut BTreeSet<GroupId>, belongs| {
            if belongs {
                set.insert(group)
            } else {
                set.remove(&group)
            };
        };
        let state = self.groups.get(&group).map(Box::as_ref);
        put(&mut self.active, state.is_some_and(GroupState::is_active));
        put(&mut self.followers, state.is_some_and(GroupState::follows_others));
        put(&mut self.sweeps, state.is_some_and(|state| state.sweep.is_some()));
        let screen = state.filter(|state| state.is_open()).and_then(|state| state.jobs.screen.as_ref());
        put(&mut self.screening, screen.is_some_and(|screen| !screen.held.is_empty()));
        if state.is_none() {
            self.parked.remove(&group);
            self.changed_sweeps.remove(&group);
        }
        let open = state.filter(|state| state.is_open() && !self.parked.contains_key(&group));
        let waiting = open.map(GroupState::offerable);
        // A job has ended, and the limit of its array lets the next one start.
        self.needs_placement |= open.is_some_and(|state| state.rules.limit.is_some() && state.offerable() > 0)
            && self.class_of(group).is_none();
        let Some((spec, waiting)) = view.spec(group).zip(waiting) else {
            self.backlog.remove(group);
            return self.planned.remove(group);
        };
        // An edit can give a job GPUs, or take them away.
        let (own, other) = if spec.is_planned() {
            (&mut self.planned, &mut self.backlog)
        } else {
            (&mut self.backlog, &mut self.planned)
        };
        other.remove(group);
        own.set(group, spec, view.is_first(group), waiting);
        if view.has_begun(group) {
            own.note_begun(group);
        }
    }

    fn backlog_of(&self, spec: &GroupSpec) -> &Backlog {
        if spec.is_planned() { &self.planned } else { &self.backlog }
    }

    /// `None` if no job of the group could start.
    fn class_of(&self, group: GroupId) -> Option<&Arc<Class>> {
        self.backlog.class_of(group).or(self.planned.class_of(group))
    }

    /// `node` gets no job of the class of `group` before the given time.
    fn note_busy(&mut self, group: GroupId, node: NodeId, until: Timestamp) {
        self.backlog.note_busy(group, node, until);
        self.planned.note_busy(group, node, until);
    }

    /// Handles a changed record of a job.
    pub(crate) fn on_job(&mut self, now: Now, job: JobId, view: &View, out: &mut Out) {
        self.judge_job(now, job, view, out);
        self.index(job.group, view);
    }

    fn judge_job(&mut self, now: Now, job: JobId, view: &View, out: &mut Out) {
        let Some(state) = self.groups.get_mut(&job.group) else { return };
        let Some(live) = view.groups.get(&job.group) else { return };
        let Some(submitted) = &live.record.submitted else { return };
        // Ignore the change if another node coordinates the group now. Both changes can be in the same batch.
        if live.record.claim != Some(state.claim) && !injected_bug::is_injected(InjectedBug::NoFence) {
            return;
        }
        let none = JobRecord::default();
        let record = live.jobs.get(&job.member).unwrap_or(&none);
        if live.has_outcome(job.member) {
            state.settle(job, record, out);
            return;
        }
        if state.jobs.phase(job.member) == JobPhase::Decided && !injected_bug::is_injected(InjectedBug::DecideTwice) {
            return;
        }
        let (logged, presumed) = (record, state.presume(now, job, record, view, out));
        let record = &*presumed;
        state.reconcile(now, job, (logged, record), view, out);
        state.follow(now, job, record, view, out);
        let is_assigned = state.jobs.phase(job.member) == JobPhase::Assigned;
        let verdict = match judge(&submitted.spec, job, record, live.is_stop_requested(job.member)) {
            JobVerdict::Needed if !is_assigned => Refusals::of(record).verdict(now, job, &submitted.spec, view),
            verdict => verdict,
        };
        match verdict {
            // The job is still at a worker. The worker will report how it ended.
            JobVerdict::Done { ending: Ending::Stopped, .. } if is_assigned => {}
            JobVerdict::Done { ending, .. }
                if ending.state() == JobState::Failed && state.withholds_failure(now, job, logged, view) =>
            {
                state.jobs.dequeue(job.member);
                state.doubted.entry(job.member).or_default();
            }
            JobVerdict::Done { attempt, ending } => state.decide(job, attempt, ending, view, out),
            JobVerdict::Running => {}
            JobVerdict::Needed if !state.rules.is_held && state.closed.is_none() && view.is_on_hold(job) => {
                state.jobs.dequeue(job.member);
            }
            JobVerdict::Needed => {
                if submitted.spec.contains(job.member) && state.on_needed(job, record, view, out) {
                    self.needs_placement = true;
                    // A sweep queues a trial only when there is room for it.
                    self.urgent |= state.sweep.is_some();
                }
            }
        }
        if state.jobs.phase(job.member) == JobPhase::Decided {
            state.give_up_rest(job, logged, view, out);
        }
    }

    /// Checks every job of a group that has a record or an assignment.
    fn judge_known(&mut self, now: Now, group: GroupId, view: &View, out: &mut Out) {
        let Some(state) = self.groups.get(&group) else { return };
        let Some(live) = view.groups.get(&group) else { return };
        let members: BTreeSet<Member> = live.jobs.keys().chain(state.jobs.assignments().keys()).copied().collect();
        for member in members {
            self.judge_job(now, JobId { group, member }, view, out);
        }
        self.index(group, view);
    }

    /// Ends the queued jobs of a group that cannot run any more. A limited number of jobs is ended in each tick.
    fn end_queued(&mut self, now: Now, group: GroupId, view: &View, out: &mut Out) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        let Some(closed) = state.closed.filter(|_| state.jobs.decided().len() < DECIDED_MAX) else { return };
        let members: Vec<Member> = state.jobs.queued().iter().take(CLOSED_PER_TICK).collect();
        for member in members {
            let job = JobId { group, member };
            match closed {
                Closed::Stopped => self.judge_job(now, job, view, out),
                Closed::Impossible(on) => {
                    let state = self.groups.get_mut(&group).expect("the key was read above");
                    state.decide(job, None, Ending::NotStarted(StartFailure::Dependency(on)), view, out);
                }
                Closed::NodesRemoved => {
                    let state = self.groups.get_mut(&group).expect("the key was read above");
                    let why = "the node that --node names was removed from the cluster; submit the job for another one";
                    state.decide(job, None, Ending::NotStarted(StartFailure::System(why.to_owned())), view, out);
                }
            }
        }
        self.index(group, view);
    }

    pub(crate) fn on_offer_reply(&mut self, now: Now, from: NodeId, reply: &OfferReply, view: &View, out: &mut Out) {
        let group = reply.group;
        let Some(state) = self.groups.get_mut(&group).filter(|state| state.claim.epoch == reply.epoch) else { return };
        let attempt = |(member, number)| AttemptId { job: JobId { group, member }, epoch: reply.epoch, number };
        for &named in &reply.accepted {
            match state.jobs.assignment_mut(named.0) {
                Some(assignment) if assignment.worker == from && assignment.attempt == attempt(named) => {
                    assignment.confirmed = true;
                    assignment.missing_until = None;
                }
                // The job was given to another worker in the meantime, or it has ended.
                _ => state.revoke(from, attempt(named), view, out),
            }
        }
        let mut refused = Vec::new();
        for &named in &reply.refused {
            let current = |assignment: &Assignment| {
                assignment.worker == from && assignment.attempt == attempt(named) && !assignment.started
            };
            if state.jobs.assignments().get(&named.0).is_some_and(current) {
                // The number of this attempt can be used again, because the worker refused it and does not have it.
                state.jobs.release(named.0);
                refused.push(named.0);
            }
        }
        let unprepared = reply.lacks.iter().find(|unmet| unmet.is_found_during_preparation());
        if let Some(why) = unprepared.filter(|_| !refused.is_empty()) {
            state.note_unfit(from, why.clone(), now);
        }
        if injected_bug::is_injected(InjectedBug::ForgetRefused) {
            return self.index(group, view);
        }
        for member in refused {
            self.judge_job(now, JobId { group, member }, view, out);
        }
        self.index(group, view);
        if !reply.refused.is_empty() && unprepared.is_none() {
            self.note_busy(group, from, now.at + REFUSED_FOR * view.slowdown);
        }
        // The claim of an accepted job can end now.
        self.planning.is_due |= self.claims.groups().any(|claimed| claimed == group);
    }

    pub(crate) fn on_looked_up(&mut self, job: JobId, group: Option<&GroupRecord>, record: Option<&JobRecord>) {
        let status =
            group.map(|group| DependencyStatus::of(job, group, record.map_or(JobState::Queued, JobRecord::state)));
        for follower in &self.followers {
            let Some(state) = self.groups.get_mut(follower) else { continue };
            for wait in state.waits_for.iter_mut().filter(|wait| wait.dependency.on == job) {
                wait.status = status.unwrap_or(wait.status);
                // The id of a sweep means all its rounds, but a later round waits only for the first one.
                let round = u32::try_from(follower.unix_ms().wrapping_sub(job.group.unix_ms())).unwrap_or(0);
                if group.is_some_and(|it| it.sweep_state.is_some())
                    && *follower == proto::sweep::round_group(job.group, round)
                {
                    wait.status.succeeded = wait.status.total - wait.status.failed;
                }
            }
            if let Some(parent) = state.parent.as_mut().filter(|parent| parent.job == job) {
                parent.has_ended |= status.is_some_and(DependencyStatus::has_ended);
            }
        }
        self.mark_dirty();
    }

    /// Checks timeouts of assignments, and dependencies.
    pub(crate) fn on_tick(&mut self, now: Now, own_seq: u64, view: &View, out: &mut Out) {
        self.end_recounts(now, view);
        self.unpark(now, view);
        self.review(now, view, out);
        for group in self.active.iter().copied().collect::<Vec<_>>() {
            self.check_assignments(now, group, view, out);
            self.end_queued(now, group, view, out);
        }
        std::mem::take(&mut self.unanswered).into_iter().for_each(|node| out.send(node, Message::Recount(now.at.0)));
        self.looked_up.retain(|_, at| now.at < *at + LOOK_UP_EVERY);
        for group in self.next_followers() {
            self.check_dependencies(now, group, own_seq, view, out);
            self.follow_parent(now, group, view, out);
            self.index(group, view);
        }
        self.urgent |= std::mem::take(&mut self.needs_placement);
    }

    /// Places waiting jobs and announces the remaining ones. In most steps there is nothing to do.
    pub(crate) fn work(
        &mut self,
        now: Now,
        ticked: bool,
        planned: impl Fn() -> Reservation,
        view: &View,
        out: &mut Out,
    ) {
        if !self.sweeps.is_empty() {
            self.run_sweeps(now, ticked, &planned(), view, out);
        }
        let placing = std::mem::take(&mut self.urgent);
        self.planning.is_due |= placing && self.has_plan(view);
        self.follow_plan(now, &planned, view, out);
        if placing {
            self.place(now, planned, view, out);
        }
        if placing || ticked {
            self.screen(now, view, out);
            self.announce(now, view, out);
        }
    }

    /// The groups whose dependencies are checked in this tick.
    fn next_followers(&mut self) -> Vec<GroupId> {
        let after = self.followed_last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut turn: Vec<GroupId> =
            self.followers.range((after, Bound::Unbounded)).take(FOLLOWERS_PER_TICK).copied().collect();
        if let Some(last) = self.followed_last {
            let left = FOLLOWERS_PER_TICK - turn.len();
            turn.extend(self.followers.range(..=last).take(left));
        }
        self.followed_last = turn.last().copied();
        turn
    }

    fn check_dependencies(&mut self, now: Now, group: GroupId, own_seq: u64, view: &View, out: &mut Out) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        if state.waits_for.is_empty() || state.closed.is_some() {
            return;
        }
        for wait in &mut state.waits_for {
            let on = wait.dependency.on;
            if let Some(live) = view.groups.get(&on.group) {
                wait.status = DependencyStatus::of(on, &live.record, live.state(on.member));
            } else {
                look_up(&mut self.looked_up, now, on, out);
            }
        }
        let statuses: Vec<(Dependency, DependencyStatus)> =
            state.waits_for.iter().map(|wait| (wait.dependency, wait.status)).collect();
        match gate(&statuses) {
            Gate::Waiting => {}
            Gate::Open => {
                // Dependents start only after a second node has stored the outcome, because one disk may be lost. If
                // there is no other node, one copy is enough.
                if state.jobs.screen.is_some() && state.waits_for[0].held_seq.is_none() {
                    // For a chain of reused steps, a late tick would be most of the time.
                    self.replies_due_until = self.replies_due_until.max(now.at + screening::AGAIN_AFTER);
                }
                let needed = *state.waits_for[0].held_seq.get_or_insert(own_seq);
                let held = view.peers().any(|peer| view.nodes[&peer].acked_seq >= needed);
                if held || view.permanent_peers().next().is_none() {
                    state.waits_for.clear();
                    self.needs_placement = true;
                }
            }
            Gate::Never(on) => {
                if let Some((spec, live)) = view.spec(group).zip(view.groups.get(&group)) {
                    state.close(Closed::Impossible(on), spec, live);
                }
                self.end_queued(now, group, view, out);
            }
        }
    }

    /// Stops a job that belongs to a parent job when the parent has ended in any way.
    fn follow_parent(&mut self, now: Now, group: GroupId, view: &View, out: &mut Out) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        let Some(parent) = state.parent.as_mut().filter(|parent| !parent.is_followed) else { return };
        if let Some(live) = view.groups.get(&parent.job.group) {
            parent.has_ended =
                DependencyStatus::of(parent.job, &live.record, live.state(parent.job.member)).has_ended();
        } else if !parent.has_ended {
            look_up(&mut self.looked_up, now, parent.job, out);
        }
        if parent.has_ended {
            parent.is_followed = true;
            if view.groups.get(&group).is_some_and(|live| live.record.stop.is_none()) {
                out.events.extend(proto::cluster::stops::automatic_stop(group, "its parent job has ended"));
            }
        }
    }

    /// Checks that each group is in the right indexes.
    pub(crate) fn check_invariants(&self) {
        self.backlog.check_invariants();
        self.planned.check_invariants();
        for (&group, state) in &self.groups {
            assert_eq!(
                self.active.contains(&group),
                state.is_active(),
                "{group}: `active` must contain exactly the active groups"
            );
            assert_eq!(
                self.followers.contains(&group),
                state.follows_others(),
                "{group}: `followers` must contain exactly the groups that follow others"
            );
            let waits = state.is_open() && state.offerable() > 0 && !self.parked.contains_key(&group);
            assert_eq!(
                self.class_of(group).is_some(),
                waits,
                "{group}: the backlog must contain exactly the groups that can be placed"
            );
        }
        let known = |group: &GroupId| self.groups.contains_key(group);
        assert!(
            self.active.iter().chain(&self.followers).chain(self.parked.keys()).all(known),
            "the indexes must not contain unknown groups"
        );
    }
}

/// Reads from the store how a job ended. This is done once for all groups that depend on it.
fn look_up(looked_up: &mut BTreeMap<JobId, Timestamp>, now: Now, job: JobId, out: &mut Out) {
    looked_up.entry(job).or_insert_with(|| {
        out.effects.push(Effect::LookUp(job));
        now.at
    });
}

#[cfg(test)]
mod placing_tests;
#[cfg(test)]
mod planning_tests;
#[cfg(test)]
mod tests;

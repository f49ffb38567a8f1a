//! The state of one group at its coordinator: which jobs wait, which are assigned to a worker, and which have an
//! outcome.
//!
//! Owned by [`crate::scheduling::coordinator`], which communicates with other nodes. This file creates only outcomes and
//! cancellations that follow from a record.

mod copies;
mod refusals;
mod retries;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::cluster::edits::{QueueRules, set_aside_event};
use proto::cluster::live_group::LiveGroup;
use proto::cluster::message::Message;
use proto::dependency::DependencyStatus;
use proto::history::entry::Position;
use proto::history::event::JobOutcome;
use proto::history::record::{AttemptKey, Claim, JobRecord};
use proto::injected_bug::{self, InjectedBug};
use proto::model::capacity::UnmetRequirement;
use proto::model::id::{AttemptId, GroupId, JobId, Member, NodeId};
use proto::model::job::{Dependency, Ending, GroupSpec, JobState};
use proto::model::members::MemberSet;
use proto::model::time::Now;
use proto::model::time::Timestamp;
use proto::sweep::Definition;

use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::assignment::Assignment;
use crate::scheduling::job_table::JobTable;
use crate::sweep::controller::Controller;

use copies::Copies;
pub(crate) use refusals::Refusals;
use retries::Retries;

/// Time after which a node that could not prepare a job is offered jobs of the same group again. The time doubles with
/// each failure. Disks may have free space again, and nodes with missing files may return.
const UNFIT_MIN: Duration = Duration::from_millis(3_000);
/// Maximum of this time.
const UNFIT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of queued jobs among which those for one node are searched.
const LOOKED_AT_MAX: usize = 1 << 16;

/// The state of a group that this node coordinates.
#[derive(Debug)]
pub(crate) struct GroupState {
    pub(crate) claim: Claim,
    /// The submission that this state belongs to. If two nodes have accepted the same id, the earlier one replaces it.
    pub(crate) position: Option<Position>,
    pub(crate) jobs: JobTable,
    pub(crate) rules: QueueRules,
    /// Why the queued jobs cannot run any more, if so. The coordinator ends them step by step, because an array can
    /// have a million jobs.
    pub(crate) closed: Option<Closed>,
    /// Attempts that were given up while their records do not show this yet.
    pub(crate) losing: BTreeSet<(NodeId, AttemptId)>,
    /// Attempts that were taken back from unreachable workers. They are cancelled when the worker reconnects.
    pub(crate) revoked: BTreeSet<(NodeId, AttemptId)>,
    /// The jobs that an outage has left in doubt. They are judged again from time to time.
    pub(crate) doubted: BTreeMap<Member, Copies>,
    /// When this daemon has accepted the group. `None` if it has taken the group over.
    pub(crate) accepted_at: Option<Timestamp>,
    /// Whether this node has no majority, and the other side may run the group, too.
    is_contested: bool,
    /// Whether no job starts for that reason.
    is_deferred: bool,
    retries: Retries,
    /// The nodes that the log shows as set aside.
    shown_aside: Vec<NodeId>,
    /// Nodes that could not prepare a job of this group.
    pub(crate) unfit: BTreeMap<NodeId, Unfit>,
    /// When each worker was last asked which jobs it has.
    pub(crate) asked: BTreeMap<NodeId, Timestamp>,
    /// The recount that must end before jobs are offered.
    pub(crate) recount: Option<RecountId>,
    pub(crate) waits_for: Vec<WaitsFor>,
    pub(crate) parent: Option<Parent>,
    /// `None` if the group is not a round of a sweep.
    pub(crate) sweep: Option<Box<SweepState>>,
    /// For jobs on several nodes: the nodes of the rounds that were offered.
    pub(crate) rounds: BTreeMap<Member, Vec<NodeId>>,
}

/// The state of a group that is a round of a sweep.
#[derive(Debug)]
pub(crate) struct SweepState {
    pub(crate) controller: Controller,
    /// When to request the history from the store. `None` if it has arrived.
    pub(crate) load_at: Option<Timestamp>,
    /// The time limit of a round that has waited for other jobs counts from here.
    pub(crate) began_unix_ms: Option<u64>,
}

/// The parent job of a group, as far as it is known.
#[derive(Debug)]
pub(crate) struct Parent {
    pub(crate) job: JobId,
    pub(crate) has_ended: bool,
    /// Whether the request to stop this group has been created.
    pub(crate) is_followed: bool,
}

/// Identifies a recount by the time of its question; see `coordinator/recount.rs`.
pub(crate) type RecountId = u64;

/// Why the queued jobs of a group cannot run any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closed {
    /// A user stopped the group.
    Stopped,
    /// A dependency can never be satisfied because of this job.
    Impossible(JobId),
    /// All nodes on which it may run were removed from the cluster.
    NodesRemoved,
}

/// A node that could not prepare a job of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unfit {
    since: Timestamp,
    /// The node gets no offer before this time.
    until: Timestamp,
    tries: u32,
    /// What was missing.
    pub(crate) why: UnmetRequirement,
}

/// The last known state of a dependency.
#[derive(Debug)]
pub(crate) struct WaitsFor {
    pub(crate) dependency: Dependency,
    pub(crate) status: DependencyStatus,
    /// Another node must have stored this node's log up to this position before dependents start. An outcome that is
    /// only on one disk may be lost.
    pub(crate) held_seq: Option<u64>,
}

impl GroupState {
    /// Creates the initial state. All unfinished jobs are queued until their records are checked.
    pub(crate) fn new(claim: Claim, spec: &GroupSpec, live: &LiveGroup) -> Self {
        let mut queue = unfinished(spec, live);
        let sweep = Definition::of(spec).map(|definition| {
            let mut controller = Controller::new(definition, queue.indices().clone());
            for (member, record) in &live.jobs {
                if let (Member::Index(number), false) = (member, record.attempts.is_empty()) {
                    controller.on_attempted(*number);
                }
            }
            Box::new(SweepState { controller, load_at: Some(Timestamp::default()), began_unix_ms: None })
        });
        if sweep.as_ref().is_some_and(|sweep| !sweep.controller.queues_all()) {
            queue = MemberSet::default();
        }
        let waits_for = |&dependency| WaitsFor { dependency, status: DependencyStatus::default(), held_seq: None };
        Self {
            claim,
            position: live.record.submitted.as_ref().map(|submitted| submitted.position),
            jobs: if spec.options.cache.is_some() { JobTable::screened(queue) } else { JobTable::new(queue) },
            rules: QueueRules::default(),
            closed: None,
            losing: BTreeSet::new(),
            revoked: BTreeSet::new(),
            doubted: BTreeMap::new(),
            accepted_at: None,
            is_contested: false,
            is_deferred: false,
            retries: Retries::default(),
            shown_aside: live.record.set_aside(),
            unfit: BTreeMap::new(),
            asked: BTreeMap::new(),
            recount: None,
            waits_for: spec.after.iter().map(waits_for).collect(),
            parent: spec.parent.map(|job| Parent { job, has_ended: false, is_followed: false }),
            sweep,
            rounds: BTreeMap::new(),
        }
    }

    /// Notes that the queued jobs cannot run any more. Jobs that a user or a sweep has held back are queued, so
    /// that they end.
    pub(crate) fn close(&mut self, why: Closed, spec: &GroupSpec, live: &LiveGroup) {
        if self.closed.is_some() {
            return;
        }
        self.closed = Some(why);
        self.jobs.end_screening();
        for (&member, _) in live.jobs.iter().filter(|(_, job)| live.record.is_on_hold(Some(job))) {
            if live.state(member) == JobState::Queued && spec.contains(member) {
                self.jobs.enqueue(member);
            }
        }
        if self.sweep.as_ref().is_some_and(|sweep| !sweep.controller.queues_all()) {
            for member in unfinished(spec, live).iter().filter(|&member| live.state(member) == JobState::Queued) {
                self.jobs.enqueue(member);
            }
        }
    }

    /// Whether jobs of the group may be offered.
    pub(crate) fn is_open(&self) -> bool {
        let is_sweep_open = self.sweep.as_ref().is_none_or(|sweep| sweep.controller.is_open());
        let is_wanted = self.closed.is_none() && !self.rules.is_held && !self.is_deferred;
        self.recount.is_none() && self.waits_for.is_empty() && is_wanted && is_sweep_open
    }

    /// The number of queued jobs that the limit of the array lets start now.
    pub(crate) fn offerable(&self) -> u64 {
        let left = |limit: u32| u64::from(limit).saturating_sub(self.jobs.assignments().len() as u64);
        self.jobs.queued().len().min(self.rules.limit.map_or(u64::MAX, left))
    }

    /// The queued jobs that `node` may get, in their order.
    pub(crate) fn queued_for<'a>(
        &'a self,
        now: Now,
        (group, node): (GroupId, NodeId),
        view: &View,
    ) -> impl Iterator<Item = Member> + use<'a> {
        let is_usable = |other| self.unfit.get(&other).is_none_or(|unfit| unfit.until <= now.at);
        let is_avoided = view.spec(group).is_some_and(|spec| view.avoids(now, node, (group, spec), is_usable));
        self.jobs
            .queued()
            .iter()
            .take(if is_avoided { 0 } else { LOOKED_AT_MAX })
            .filter(move |&member| !self.retries.avoids(now, member, node))
    }

    /// Whether `node` recently failed to prepare a job of this group. Missing files are tried again if a node was
    /// connected after the failure (`node_came_at`), because it may have them.
    pub(crate) fn is_unfit(&self, node: NodeId, now: Now, node_came_at: Timestamp) -> bool {
        let may_have_come = |unfit: &Unfit| unfit.why == UnmetRequirement::Files && unfit.since < node_came_at;
        self.unfit.get(&node).is_some_and(|unfit| now.at < unfit.until && !may_have_come(unfit))
    }

    /// Remembers that `node` could not prepare a job. Other nodes are preferred for a while, and longer after each
    /// failure.
    pub(crate) fn note_unfit(&mut self, node: NodeId, why: UnmetRequirement, now: Now) {
        let tries = self.unfit.get(&node).map_or(0, |unfit| unfit.tries);
        let pause = UNFIT_MIN.saturating_mul(1 << tries.min(10)).min(UNFIT_MAX);
        self.unfit.insert(node, Unfit { since: now.at, until: now.at + pause, tries: tries + 1, why });
    }

    /// The earliest time at which a node that could not prepare a job may be tried again. `None` if there is no such
    /// node.
    pub(crate) fn next_try(&self, now: Now) -> Option<Timestamp> {
        self.unfit.values().map(|unfit| unfit.until).filter(|&until| now.at < until).min()
    }

    /// Whether the group must be checked in every tick.
    pub(crate) fn is_active(&self) -> bool {
        let is_ending = self.closed.is_some() && !self.jobs.queued().is_empty();
        let has_questions = !self.revoked.is_empty() || !self.doubted.is_empty() || self.recount.is_some();
        !self.jobs.assignments().is_empty() || has_questions || is_ending
    }

    /// Whether the group waits for other jobs or has a parent job.
    pub(crate) fn follows_others(&self) -> bool {
        !self.waits_for.is_empty() || self.parent.as_ref().is_some_and(|parent| !parent.is_followed)
    }

    /// The id of the next attempt of a job.
    pub(crate) fn next_attempt(&self, job: JobId, record: Option<&JobRecord>) -> AttemptId {
        let logged = record.map_or(0, JobRecord::last_number);
        let unlogged = self.jobs.used_number(job.member);
        let number = logged.max(unlogged).saturating_add(1).min(proto::model::round::round_number(u32::MAX));
        AttemptId { job, epoch: self.claim.epoch, number }
    }

    /// Cancels an attempt at a worker, now or when the worker reconnects.
    pub(crate) fn revoke(&mut self, worker: NodeId, attempt: AttemptId, view: &View, out: &mut Out) {
        if view.nodes.get(&worker).is_some_and(|seen| seen.connected) {
            out.send(worker, Message::Cancel(vec![attempt]));
        } else {
            self.revoked.insert((worker, attempt));
        }
    }

    /// Updates the state of a job from its record. Ended attempts are handled first, then running ones.
    pub(crate) fn follow(&mut self, now: Now, job: JobId, record: &JobRecord, view: &View, out: &mut Out) {
        for (key, attempt) in record.rounds().filter(|(_, attempt)| !attempt.is_running()) {
            let id = key.id(job);
            self.losing.remove(&(key.worker, id));
            if self
                .jobs
                .assignments()
                .get(&job.member)
                .is_some_and(|assignment| assignment.attempt == id && assignment.worker == key.worker)
            {
                self.jobs.release(job.member);
                let ending = attempt.finished.as_ref().map(|finished| &finished.ending);
                if let Some(why) = ending.and_then(Ending::unmet_requirement) {
                    self.note_unfit(key.worker, why, now);
                }
                self.note_unfit_ranks(now, job, *key, record);
                if let Some(finished) = &attempt.finished {
                    self.retries.on_ended(now, key.worker, finished, view);
                    if finished.ending.is_node_error() {
                        self.avoid_refusing_nodes(now, job, record, view);
                    }
                    self.show_aside(job.group, view, out);
                }
            }
        }
        let assigned = self.jobs.assignments().get(&job.member).map(|it| AttemptKey::of(it.attempt, it.worker));
        for key in record.running().filter(|key| Some(**key) == assigned).chain(record.running()) {
            let id = key.id(job);
            if self.losing.contains(&(key.worker, id)) {
                continue;
            }
            let (worker, current) = match self.jobs.assignment_mut(job.member) {
                Some(assignment) if assignment.attempt == id && assignment.worker == key.worker => {
                    assignment.started = true;
                    assignment.confirmed = true;
                    return;
                }
                Some(assignment) if assignment.started => return,
                Some(assignment) => (assignment.worker, Some(assignment.attempt)),
                None => (key.worker, None),
            };
            // Another attempt is already running, so the offered one is not needed.
            if let Some(attempt) = current {
                self.jobs.take_back(job.member);
                self.revoke(worker, attempt, view, out);
            }
            self.jobs.assign(job.member, Assignment::running(now, id, key.worker));
            return;
        }
    }

    /// Lets a job wait for the nodes that have not refused it. The others are tried again later, as they may recover.
    fn avoid_refusing_nodes(&mut self, now: Now, job: JobId, record: &JobRecord, view: &View) {
        let Some(spec) = view.spec(job.group) else { return };
        let refusals = Refusals::of(record);
        if !refusals.leave_a_choice(now, spec, view) {
            self.retries.forget(job.member);
        } else if spec.options.nodes.is_none() {
            self.retries.avoid(job.member, refusals.nodes, now.at + view.patience.lost_after);
        } else {
            for node in refusals.nodes {
                self.note_unfit(node, UnmetRequirement::Refused, now);
            }
        }
    }

    /// Writes into the record of an array which nodes are set aside, because that explains its failures later.
    fn show_aside(&mut self, group: GroupId, view: &View, out: &mut Out) {
        let Some(spec) = view.spec(group).filter(|spec| !spec.array.is_empty()) else { return };
        let of_project = view.failures.set_aside().filter(|it| it.project == spec.project);
        let aside: Vec<NodeId> = of_project.map(|it| it.node).collect();
        if aside != self.shown_aside {
            out.events.push(set_aside_event(group, &aside));
            self.shown_aside = aside;
        }
    }

    /// Avoids the nodes because of which the round of `first` has not started.
    fn note_unfit_ranks(&mut self, now: Now, job: JobId, first: AttemptKey, record: &JobRecord) {
        let nodes = self.rounds.remove(&job.member).unwrap_or_default();
        let finished = |key: AttemptKey| record.attempts.get(&key)?.finished.as_deref();
        if finished(first).is_none_or(|end| end.started_unix_ms > 0) {
            return;
        }
        for (rank, node) in nodes.into_iter().enumerate().skip(1) {
            let end = finished(AttemptKey::of(first.id(job).of_rank(rank), node));
            if let Some(why) = end.map_or(Some(UnmetRequirement::Refused), |end| end.ending.unmet_requirement()) {
                self.note_unfit(node, why, now);
            }
        }
    }

    pub(crate) fn decide(
        &mut self,
        job: JobId,
        attempt: Option<(AttemptId, NodeId)>,
        ending: Ending,
        view: &View,
        out: &mut Out,
    ) {
        if !self.jobs.decide(job.member) && !injected_bug::is_injected(InjectedBug::DecideTwice) {
            return;
        }
        let outcome = JobOutcome { member: job.member, attempt, ending };
        // Whatever the other side decides outranks epoch 0. Its later steps may have read the outputs already.
        let key = attempt.map(|(attempt, worker)| AttemptKey::of(attempt, worker));
        let epoch = if self.yields(job, key, view) { 0 } else { self.claim.epoch };
        out.outcomes.entry((job.group, epoch)).or_default().push(outcome);
    }

    /// Handles a job whose outcome is in the log. All its remaining attempts are cancelled.
    pub(crate) fn settle(&mut self, job: JobId, record: &JobRecord, out: &mut Out) {
        self.rounds.remove(&job.member);
        self.doubted.remove(&job.member);
        self.retries.forget(job.member);
        let assignment = self.jobs.settle(job.member).map(|assignment| (assignment.attempt, assignment.worker));
        let running = record.running().map(|key| (key.id(job), key.worker));
        for (attempt, worker) in running.chain(assignment).collect::<BTreeSet<_>>() {
            self.losing.remove(&(worker, attempt));
            out.send(worker, Message::Cancel(vec![attempt]));
        }
    }
}

/// The jobs of a group that have not ended.
fn unfinished(spec: &GroupSpec, live: &LiveGroup) -> MemberSet {
    let mut members = MemberSet::all(spec);
    for member in live.ended.iter() {
        members.remove(member);
    }
    members
}

#[cfg(test)]
mod tests;

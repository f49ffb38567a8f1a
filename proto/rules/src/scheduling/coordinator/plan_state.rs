//! Collects the state of a plan from the log, the adverts and the offers of this coordinator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use proto::history::record::AttemptKey;
use proto::model::capacity::Reservation;
use proto::model::id::{AttemptId, GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::{Now, Timestamp};

use super::Coordinator;
use crate::cluster::view::View;
use crate::scheduling::plan::running::{self, RunningAttempt};
use crate::scheduling::plan::{FRONT, NodeAccess, PlanState, WaitingGroup};

/// Beyond this number of groups, only the first group of each further class is planned.
const WAITING_MAX: usize = 10 * FRONT;
/// Jobs that workers pull enter the plan when none of their class was offered for this time.
const PULLED_WITHIN: Duration = Duration::from_secs(30);
/// Number of attempts that are remembered for each node.
const VACATED_MAX: usize = 256;
/// A node measures the free memory of its GPUs again within this time after a job.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// The last attempts that have given their room on one node back. The log shows their ends only when their results are
/// stored.
#[derive(Debug, Default)]
pub(super) struct VacatedAttempts {
    attempts: VecDeque<AttemptId>,
    at: Timestamp,
}

impl Coordinator {
    pub(crate) fn on_vacated(&mut self, now: Now, from: NodeId, attempts: Vec<AttemptId>) {
        let known = self.planning.vacated.entry(from).or_default();
        known.attempts.extend(attempts);
        known.attempts.drain(..known.attempts.len().saturating_sub(VACATED_MAX));
        known.at = now.at;
        self.planning.is_due = true;
    }

    /// `own_used` is what this node has given out.
    pub(super) fn plan_state<'a>(
        &self,
        now: Now,
        waiting: Vec<WaitingGroup<'a>>,
        own_used: Reservation,
        view: &'a View,
    ) -> PlanState<'a> {
        let mut state = PlanState::new(view, now.unix_ms, waiting);
        state.turns.clone_from(&self.planning.turns.held);
        state.used = view.nodes.iter().map(|(&node, seen)| (node, seen.used())).collect();
        state.used.insert(view.me, own_used);
        let settling = self.planning.vacated.iter().filter(|(_, it)| now.at < it.at + SETTLES_WITHIN);
        state.settling = settling.map(|(&node, _)| node).collect();
        let mut by_node: BTreeMap<NodeId, Vec<RunningAttempt>> = BTreeMap::new();
        let attempts = Vec::from_iter(running::logged(view).chain(self.unlogged(view)));
        // The ranks of a job give their room back together. Otherwise the fastest rank would decide who starts where.
        let holding = attempts.iter().filter(|&&(attempt, node)| !self.is_vacated(attempt, node));
        let holding = BTreeSet::from_iter(holding.map(|(attempt, _)| attempt.of_rank(0)));
        for (attempt, node) in attempts.into_iter().filter(|(attempt, _)| holding.contains(&attempt.of_rank(0))) {
            let Some(running) = RunningAttempt::of(view, now.unix_ms, attempt, node) else { continue };
            if running.spec.is_planned() || running.started_unix_ms.is_some() {
                by_node.entry(node).or_default().push(running);
            } else {
                // Workers accept short jobs in advance. So this one counts in its quotas, but holds no room yet.
                state.running.push(running);
            }
        }
        for (node, mut attempts) in by_node {
            if let Some((seen, used)) = view.nodes.get(&node).zip(state.used.get(&node)) {
                running::deal(&seen.capacity, used, &mut attempts);
            }
            state.running.extend(attempts);
        }
        state
    }

    fn is_vacated(&self, attempt: AttemptId, node: NodeId) -> bool {
        self.planning.vacated.get(&node).is_some_and(|known| known.attempts.contains(&attempt))
    }

    /// The ranks that this node has offered, and whose start the log does not show yet.
    fn unlogged(&self, view: &View) -> Vec<(AttemptId, NodeId)> {
        let mut all = Vec::new();
        for &group in &self.active {
            let counts = |spec: &GroupSpec| spec.is_planned() || view.policy.limits(spec);
            let Some(live) = view.groups.get(&group).filter(|_| view.spec(group).is_some_and(counts)) else { continue };
            let state = &self.groups[&group];
            for (member, assignment) in state.jobs.assignments() {
                let round = state.rounds.get(member).filter(|nodes| nodes.first() == Some(&assignment.worker));
                let nodes = round.map_or(std::slice::from_ref(&assignment.worker), Vec::as_slice);
                let ranks = nodes.iter().enumerate().map(|(rank, &node)| (assignment.attempt.of_rank(rank), node));
                let record = live.jobs.get(member);
                all.extend(ranks.filter(|&(attempt, node)| {
                    record.is_none_or(|record| !record.attempts.contains_key(&AttemptKey::of(attempt, node)))
                }));
            }
        }
        all
    }

    /// The first groups of each class, and those with a turn. Workers pull the jobs that are not planned, so those enter
    /// the plan only under a quota, if they were put first, or after a wait.
    pub(super) fn waiting_groups<'a>(&self, now: Now, view: &'a View) -> Vec<WaitingGroup<'a>> {
        let of = |group: GroupId| WaitingGroup::of(view, group, self.groups[&group].offerable());
        let mut waiting = Vec::new();
        for (_, queue) in self.planned.classes().chain(self.backlog.classes()) {
            let mut groups = queue.in_order().peekable();
            let Some((&first, spec)) = groups.peek().and_then(|first| Some((first, view.spec(*first)?))) else {
                continue;
            };
            if view.is_quota_elsewhere(first) {
                continue;
            }
            let needs_plan = |job: &WaitingGroup| {
                let waited_ms = now.unix_ms.saturating_sub(job.group.unix_ms().max(queue.served_unix_ms));
                let needs_turn = view.policy.limits(spec) || job.is_first || waited_ms >= view.wait_ms(PULLED_WITHIN);
                spec.is_planned()
                    || (needs_turn && !spec.requirement.is_preemptible() && spec.requirement.cpu_milli > 0)
            };
            let depth = if waiting.len() < WAITING_MAX { FRONT } else { 1 };
            waiting.extend(groups.take(depth).filter_map(of).take_while(needs_plan));
        }
        for group in self.planning.turns.held.iter().map(|turn| turn.group) {
            let is_open = self.class_of(group).is_some() && !view.is_quota_elsewhere(group);
            if is_open && waiting.iter().all(|job| job.group != group) {
                waiting.extend(of(group));
            }
        }
        waiting
    }

    pub(super) fn access(&self, now: Now, job: &WaitingGroup, node: NodeId, view: &View) -> NodeAccess {
        let (group, spec) = (job.group, job.spec);
        let is_possible = if spec.options.nodes.is_some() {
            !self.groups[&group].is_unfit(node, now, self.node_came_at) && !view.needs_upgrade(node, spec)
        } else {
            self.may_get(now, node, (group, spec), view) && self.home_of(now, group, view).is_none_or(|it| it == node)
        };
        let seen = &view.nodes[&node];
        // A node that has just refused a job must not get an equal one with a lower priority instead.
        let backlog = self.backlog_of(spec);
        let mut queues = self
            .class_of(group)
            .into_iter()
            .flat_map(|class| backlog.more_urgent_than(class).chain(backlog.queue(class)));
        // A daemon that restarts has no connection. A node that is up and has none may never get one.
        if !is_possible || (!seen.connected && view.is_up(node)) {
            NodeAccess::Never
        } else if seen.is_stalled || queues.any(|queue| queue.is_busy(node, now.at)) {
            NodeAccess::Soon
        } else {
            NodeAccess::Now
        }
    }
}

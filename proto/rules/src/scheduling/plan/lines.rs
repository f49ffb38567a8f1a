//! Hands out the waiting jobs in their order. Each user has one line of jobs with GPUs, and one without.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::cluster::turns::HeldTurn;
use proto::model::capacity::Requirement;
use proto::people::cost;

use super::{PlanState, WaitingGroup};
use crate::scheduling::order::{NO_TURN, OwnRank, QueueRank, job_cost, with_past};

/// Jobs that were put first, preemptible jobs, and each job that holds a turn have lines of their own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LineKey<'a> {
    user: &'a str,
    has_gpus: bool,
    is_first: bool,
    is_preemptible: bool,
    /// The time and the position of the turn.
    turn: Option<(u64, usize)>,
}

#[derive(Default)]
struct Line<'a> {
    /// With the position of each group in the state.
    groups: BTreeSet<(OwnRank, usize)>,
    /// What its jobs require that have got neither a start nor a turn. Equal ones behind them keep no room.
    /// The value says whether such a job of this line itself was looked at, and not only one with a turn.
    unserved: BTreeMap<(&'a Requirement, u32), bool>,
    /// Its entry in [`Lines::order`].
    rank: Option<QueueRank>,
}

/// The cost of a user's jobs that run, start in this plan, or hold a turn.
#[derive(Clone, Copy, Default)]
struct RunningCost {
    ordinary: u64,
    preemptible: u64,
}

pub(super) struct Lines<'a, 's> {
    state: &'s PlanState<'a>,
    /// The groups of the state, without the jobs that have started or hold a turn.
    waiting: Vec<WaitingGroup<'a>>,
    lines: BTreeMap<LineKey<'a>, Line<'a>>,
    order: BTreeSet<(QueueRank, LineKey<'a>)>,
    running: BTreeMap<&'a str, RunningCost>,
}

pub(super) struct NextJob<'a> {
    line: LineKey<'a>,
    pub(super) waiting: usize,
    /// The position of the turn that it holds.
    pub(super) turn: Option<usize>,
    pub(super) may_keep: bool,
    /// Whether no equal job of its line has been looked at.
    pub(super) is_first_of_size: bool,
}

impl RunningCost {
    fn add(&mut self, is_preemptible: bool, cost: u64) {
        if is_preemptible { self.preemptible += cost } else { self.ordinary += cost }
    }
}

impl<'a> WaitingGroup<'a> {
    fn line(&self, turn: Option<(u64, usize)>) -> LineKey<'a> {
        let requirement = &self.spec.requirement;
        let (has_gpus, is_preemptible) = (requirement.gpus > 0, requirement.is_preemptible());
        LineKey { user: &self.spec.user, has_gpus, is_first: self.is_first, is_preemptible, turn }
    }

    fn size(&self) -> (&'a Requirement, u32) {
        (&self.spec.requirement, self.spec.node_count().min)
    }

    fn rank(&self) -> OwnRank {
        OwnRank::new(self.group, self.spec.priority, self.has_begun)
    }
}

impl<'a, 's> Lines<'a, 's> {
    /// Gives each of the `turns` to an equal job of its user if that has a higher priority.
    pub(super) fn new(state: &'s PlanState<'a>, turns: &mut [HeldTurn]) -> Self {
        let (lines, order, running) = Default::default();
        let mut all = Self { state, waiting: state.waiting.clone(), lines, order, running };
        for attempt in &state.running {
            let requirement = &attempt.spec.requirement;
            let of_user = all.running.entry(&attempt.spec.user).or_default();
            of_user.add(requirement.is_preemptible(), cost(requirement).into());
        }
        for (position, turn) in turns.iter_mut().enumerate() {
            let Some(at) = all.holder_of(turn) else { continue };
            turn.group = all.waiting[at].group;
            all.waiting[at].count -= 1;
            all.enter(Some((turn.since_unix_ms, position)), at);
        }
        for at in 0..all.waiting.len() {
            all.enter(None, at);
        }
        for key in Vec::from_iter(all.lines.keys().copied()) {
            all.rank(key);
        }
        all
    }

    fn holder_of(&self, turn: &HeldTurn) -> Option<usize> {
        let jobs = self.waiting.iter().enumerate().filter(|(_, job)| job.count > 0);
        let (at, own) = jobs.clone().find(|(_, job)| job.group == turn.group)?;
        let is_more_urgent = |job: &WaitingGroup| {
            job.rank().priority < own.rank().priority
                && (job.line(None), job.size()) == (own.line(None), own.size())
                && !job.spec.stays()
        };
        Some(jobs.filter(|(_, job)| is_more_urgent(job)).min_by_key(|(_, job)| job.rank()).map_or(at, |(at, _)| at))
    }

    /// The positions of the turns whose jobs wait.
    pub(super) fn waiting_turns(&self) -> impl Iterator<Item = usize> {
        self.lines.keys().filter_map(|key| Some(key.turn?.1))
    }

    pub(super) fn next_job(&self) -> Option<NextJob<'a>> {
        let &(_, key) = self.order.first()?;
        let line = &self.lines[&key];
        let waiting = line.groups.first()?.1;
        let equal = line.unserved.get(&self.waiting[waiting].size());
        let (may_keep, is_first_of_size) = (!key.is_preemptible && equal.is_none(), equal != Some(&true));
        Some(NextJob { line: key, waiting, turn: key.turn.map(|(_, position)| position), may_keep, is_first_of_size })
    }

    /// The job starts on this number of nodes.
    pub(super) fn note_start(&mut self, next: &NextJob<'a>, nodes: usize) {
        let job = &mut self.waiting[next.waiting];
        job.has_begun = true;
        let added = u64::from(cost(&job.spec.requirement)) * nodes as u64;
        self.serve(next, added);
    }

    /// The job keeps its room, and holds a turn.
    pub(super) fn note_turn(&mut self, next: &NextJob<'a>) {
        self.serve(next, job_cost(self.waiting[next.waiting].spec));
    }

    /// No further job of this group is looked at in this plan.
    pub(super) fn skip(&mut self, next: &NextJob<'a>) {
        let size = self.waiting[next.waiting].size();
        self.lines.entry(LineKey { turn: None, ..next.line }).or_default().unserved.insert(size, next.turn.is_none());
        self.lines.entry(next.line).or_default().groups.pop_first();
        self.rank(next.line);
    }

    /// Raises the share of the user, and brings the next job of the group forward.
    fn serve(&mut self, next: &NextJob<'a>, added: u64) {
        let user = next.line.user;
        self.running.entry(user).or_default().add(next.line.is_preemptible, added);
        self.lines.entry(next.line).or_default().groups.pop_first();
        if next.turn.is_none() {
            self.waiting[next.waiting].count -= 1;
            self.enter(None, next.waiting);
        }
        for key in Vec::from_iter(self.lines.keys().copied().filter(|key| key.user == user)) {
            self.rank(key);
        }
    }

    fn enter(&mut self, turn: Option<(u64, usize)>, at: usize) {
        let job = self.waiting[at];
        if turn.is_some() || job.count > 0 {
            self.lines.entry(job.line(turn)).or_default().groups.insert((job.rank(), at));
        }
    }

    /// Moves a line to the place of its next job.
    fn rank(&mut self, key: LineKey<'a>) {
        let rank = self.rank_of(key);
        if let Some(before) = std::mem::replace(&mut self.lines.entry(key).or_default().rank, rank) {
            self.order.remove(&(before, key));
        }
        self.order.extend(rank.map(|rank| (rank, key)));
    }

    fn rank_of(&self, key: LineKey<'a>) -> Option<QueueRank> {
        let (own, _) = self.lines.get(&key)?.groups.first()?;
        let running = self.running.get(key.user).copied().unwrap_or_default();
        // Preemptible jobs count only against each other.
        let counted = running.ordinary + if key.is_preemptible { running.preemptible } else { 0 };
        let past = self.state.past_usage.get(key.user).map_or(0, |&past| past as u64);
        Some(QueueRank {
            is_preemptible: key.is_preemptible,
            is_first: Reverse(key.is_first),
            turn_since_unix_ms: key.turn.map_or(NO_TURN, |(since_unix_ms, _)| since_unix_ms),
            share: self.state.view.policy.share(key.user, with_past(counted, past)),
            group: own.group,
        })
    }
}

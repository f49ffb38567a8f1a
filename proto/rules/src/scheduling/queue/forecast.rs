//! Plays the queue forward. At each likely end of a job, it makes the plan that the coordinator will make then, and
//! starts the jobs of that plan. So the shown starts are the real ones, unless jobs arrive or end at other times.

use std::collections::{BTreeMap, BTreeSet};

use proto::cluster::turns::use_turn;
use proto::model::id::{AttemptId, GroupId, JobId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::millis;
use proto::people::cost;
use proto::sweep::Definition;

use super::holders::{learned_ms, likely_end};
use super::{Basis, Moment, PlannedRun, QueueInputs};
use crate::cluster::view::{NodeView, View};
use crate::scheduling::plan::running::RunningAttempt;
use crate::scheduling::plan::{
    FOREVER, NodeAccess, NodeCatalog, NodePlace, Plan, PlanState, PlannedRoom, WaitingGroup, plan,
};

/// Limits of one forecast: the number of plans, and the sum of their work. The second is about 20 ms.
const PLANS_MAX: usize = 800;
const WORK_MAX: u64 = 60_000;
/// Maximum number of runs that are listed for one group.
const RUNS_MAX: usize = 100;
/// The guess for the duration of a job if no job runs.
const USUAL_MS: u64 = 3_600_000;

/// A group in the forecast.
struct ForecastGroup<'a> {
    /// Its count is the number of jobs that have not started in the forecast.
    waiting: WaitingGroup<'a>,
    /// The number of its jobs that may run at a time.
    limit: Option<u64>,
    /// The groups that must end first.
    waits_for: Vec<GroupId>,
    found: GroupForecast,
}

#[derive(Default)]
pub(super) struct GroupForecast {
    /// The groups are numbered when a plan first starts them, gives them a turn, or keeps room for their user.
    pub(super) order: Option<usize>,
    pub(super) start: Option<Moment>,
    pub(super) is_bound: bool,
    pub(super) runs: Vec<PlannedRun>,
}

struct Forecast<'a> {
    view: &'a View,
    begin_unix_ms: u64,
    now: Moment,
    state: PlanState<'a>,
    /// One for each running attempt of the state.
    ends: Vec<Moment>,
    groups: Vec<ForecastGroup<'a>>,
    /// The position in `groups` of each waiting group of the state.
    positions: Vec<usize>,
    /// The vaguest end on each node so far, of jobs without GPUs and with. Later starts there rest on it.
    bases: BTreeMap<(NodeId, bool), Basis>,
    /// The groups that have run in the forecast.
    begun: BTreeSet<GroupId>,
    ordered: usize,
    usual_ms: u64,
}

impl<'a> ForecastGroup<'a> {
    fn new(view: &'a View, group: GroupId, count: u64) -> Option<Self> {
        let (live, spec) = view.groups.get(&group).zip(view.spec(group))?;
        let of_sweep = || Definition::of(spec).filter(|_| live.record.edited_limit().is_none())?.max_concurrent;
        Some(Self {
            waiting: WaitingGroup::of(view, group, count)?,
            limit: live.record.array_limit().or_else(of_sweep).map(u64::from),
            waits_for: spec.after.iter().filter(|it| !view.has_outcome(it.on)).map(|it| it.on.group).collect(),
            found: GroupForecast::default(),
        })
    }
}

/// The forecast for each of the `waiting` groups, which come with their numbers of waiting jobs.
pub(super) fn forecast(
    view: &View,
    now_unix_ms: u64,
    (running, inputs): (&[RunningAttempt], &QueueInputs),
    waiting: &BTreeMap<GroupId, u64>,
) -> BTreeMap<GroupId, GroupForecast> {
    if waiting.is_empty() {
        return BTreeMap::new();
    }
    let later_nodes = with_free_gpu_memory(view, running);
    let groups = waiting.iter().filter_map(|(&group, &count)| ForecastGroup::new(view, group, count));
    let mut forecast = Forecast::new(view, now_unix_ms, (running, inputs), groups.collect());
    let mut catalog = NodeCatalog::new(view, now_unix_ms);
    forecast.list_waiting(false);
    let bounds = forecast.bounds(&mut catalog);
    let mut work = 0;
    for number in 0..PLANS_MAX {
        // One long array of short jobs without GPUs must not use up all plans.
        forecast.list_waiting(number >= PLANS_MAX / 2 || work >= WORK_MAX / 2);
        let plan = plan(&forecast.state, forecast.unix_ms(), &mut catalog, &|_, _| NodeAccess::Now);
        work += plan.work;
        let is_last = number + 1 == PLANS_MAX || work >= WORK_MAX;
        let has_started = plan.jobs.iter().any(|job| matches!(job.room, PlannedRoom::Now(_)));
        forecast.follow(plan, is_last);
        let Some(next) = forecast.next_change(has_started).filter(|_| !is_last && forecast.has_open_questions()) else {
            break;
        };
        forecast.advance(next);
        forecast.state.nodes = &later_nodes;
    }
    for (at, start_ms) in bounds {
        let found = &mut forecast.groups[at].found;
        if found.start.is_some_and(|start| start.in_ms == start_ms) {
            (found.start, found.is_bound) = (Some(Moment { in_ms: start_ms, basis: Basis::Timeouts }), true);
        }
    }
    forecast.groups.into_iter().map(|group| (group.waiting.group, group.found)).collect()
}

/// The nodes as they will be when the running jobs have given the memory of their cards back.
fn with_free_gpu_memory(view: &View, running: &[RunningAttempt]) -> BTreeMap<NodeId, NodeView> {
    let mut nodes = view.nodes.clone();
    for attempt in running.iter().filter(|it| !it.reservation.gpus.is_empty()) {
        nodes.entry(attempt.node).and_modify(|seen| seen.capacity.free_gpu_memory(&attempt.reservation));
    }
    nodes
}

impl<'a> Forecast<'a> {
    fn new(
        view: &'a View,
        now_unix_ms: u64,
        (running, inputs): (&[RunningAttempt<'a>], &QueueInputs),
        groups: Vec<ForecastGroup<'a>>,
    ) -> Self {
        let mut state = PlanState::new(view, now_unix_ms, groups.iter().map(|group| group.waiting).collect());
        let logged = state.waiting.iter().filter_map(|job| Some(view.groups.get(&job.group)?.record.turns(job.group)));
        state.turns = logged.flatten().collect();
        state.turns.sort_unstable();
        // An attempt without a reservation only stores its results.
        state.running = running.iter().filter(|it| it.reservation.cpu_milli > 0).cloned().collect();
        let silent = view.nodes.iter().filter(|(node, _)| !inputs.leases.contains_key(node));
        state.used = silent.map(|(&node, seen)| (node, seen.used())).collect();
        let ends = state.running.iter().map(|it| likely_end(view, now_unix_ms, it, inputs).unwrap_or(Moment::NEVER));
        let ends = Vec::from_iter(ends);
        let finite = state.running.iter().zip(&ends).filter(|(_, end)| **end != Moment::NEVER);
        let mut durations =
            Vec::from_iter(finite.map(|(it, end)| end.in_ms.saturating_add(it.elapsed_ms(now_unix_ms))));
        durations.sort_unstable();
        Self {
            view,
            begin_unix_ms: now_unix_ms,
            now: Moment::NOW,
            begun: running.iter().map(|it| it.attempt.job.group).collect(),
            state,
            ends,
            groups,
            positions: Vec::new(),
            bases: BTreeMap::new(),
            ordered: 0,
            usual_ms: durations.get(durations.len() / 2).copied().unwrap_or(USUAL_MS),
        }
    }

    fn unix_ms(&self) -> u64 {
        self.begin_unix_ms.saturating_add(self.now.in_ms)
    }

    /// Puts the groups into the state that could start a job now.
    fn list_waiting(&mut self, skips_long_arrays: bool) {
        self.state.waiting.clear();
        self.positions.clear();
        for (at, group) in self.groups.iter().enumerate().filter(|(_, group)| group.waits_for.is_empty()) {
            let WaitingGroup { group: id, spec, count, .. } = group.waiting;
            let running =
                || self.state.running.iter().filter(|it| it.attempt.job.group == id && it.attempt.node_rank() == 0);
            let count = group.limit.map_or(count, |limit| count.min(limit.saturating_sub(running().count() as u64)));
            let is_skipped = skips_long_arrays && !spec.is_planned() && group.found.runs.len() >= RUNS_MAX;
            if count > 0 && !is_skipped {
                self.state.waiting.push(WaitingGroup { count, ..group.waiting });
                self.positions.push(at);
            }
        }
    }

    /// The positions of the groups whose starts are bounds, with these starts. Such a job holds a turn in the log, and
    /// timeouts alone free its nodes. Only a job that was put first can come before it.
    fn bounds(&mut self, catalog: &mut NodeCatalog<'a>) -> Vec<(usize, u64)> {
        let likely = self.state.running.clone();
        for running in &mut self.state.running {
            running.latest_end_unix_ms = running.started_unix_ms.and(running.latest_end_unix_ms);
        }
        let latest = plan(&self.state, self.begin_unix_ms, catalog, &|_, _| NodeAccess::Now);
        self.state.running = likely;
        let bounds = latest.jobs.iter().filter_map(|job| {
            let (PlannedRoom::Kept(gap), at) = (&job.room, self.positions[job.waiting]) else { return None };
            let is_logged = job.turn.is_some_and(|turn| self.state.turns.get(turn) == latest.turns.get(turn));
            let may_pass = |(other, it): (usize, &ForecastGroup)| other != at && it.waiting.is_first;
            let is_bound = is_logged && !gap.nodes.is_empty() && gap.latest_ms < FOREVER;
            (is_bound && !self.groups.iter().enumerate().any(may_pass)).then_some((at, gap.latest_ms))
        });
        bounds.collect()
    }

    /// Starts the jobs of a plan. After the last one, the kept gaps stand for the starts.
    fn follow(&mut self, plan: Plan, is_last: bool) {
        self.state.turns = plan.turns;
        let mut users: BTreeSet<&'a String> = BTreeSet::new();
        for job in &plan.jobs {
            let at = self.positions[job.waiting];
            let found = &mut self.groups[at].found;
            let is_next = users.insert(&self.state.waiting[job.waiting].spec.user);
            if found.order.is_none()
                && (is_next || is_last || job.turn.is_some() || matches!(job.room, PlannedRoom::Now(_)))
            {
                found.order = Some(self.ordered);
                self.ordered += 1;
            }
            match &job.room {
                PlannedRoom::Now(places) => self.start(at, places),
                PlannedRoom::Kept(gap) if is_last => {
                    let basis = self.now.basis.max(if gap.latest_ms < FOREVER { Basis::Estimate } else { Basis::Age });
                    found.start.get_or_insert(Moment { in_ms: self.now.in_ms.saturating_add(gap.expected_ms), basis });
                }
                PlannedRoom::Kept(_) => {}
            }
        }
    }

    fn start(&mut self, at: usize, places: &[NodePlace]) {
        let job = self.groups[at].waiting;
        let (spec, now_unix_ms) = (job.spec, self.unix_ms());
        let has_gpus = spec.requirement.gpus > 0;
        let bases = places.iter().filter_map(|place| self.bases.get(&(place.node, has_gpus)).copied());
        let start = Moment { basis: bases.fold(self.now.basis, Basis::max), ..self.now };
        let duration = self.likely_duration(job.group, spec);
        let end = Moment { in_ms: start.in_ms.saturating_add(duration.in_ms), basis: start.basis.max(duration.basis) };
        use_turn(&mut self.state.turns, job.group, places[0].node);
        self.begun.insert(job.group);
        let group = &mut self.groups[at];
        group.waiting.count -= 1;
        group.waiting.has_begun = true;
        group.found.start.get_or_insert(start);
        if group.found.runs.len() < RUNS_MAX {
            let end_ms = Some(end.in_ms).filter(|&ms| ms < u64::MAX);
            let run = |it: &NodePlace| PlannedRun {
                node: it.node,
                gpus: it.reservation.cards(),
                start_ms: start.in_ms,
                end_ms,
            };
            group.found.runs.extend(places.iter().map(run));
        }
        for (rank, place) in places.iter().enumerate() {
            if place.preempts {
                self.end_where(|running, _| is_displaced(running, place));
            }
            self.ends.push(end);
            self.state.running.push(RunningAttempt {
                attempt: AttemptId { job: JobId::only(job.group), epoch: 0, number: 0 }.of_rank(rank),
                spec,
                node: place.node,
                reservation: place.reservation.clone(),
                started_unix_ms: Some(now_unix_ms),
                latest_end_unix_ms: spec.longest_s().map(|it| now_unix_ms.saturating_add(it.saturating_mul(1_000))),
            });
        }
    }

    /// Without a timeout and ended jobs, a job is like a running one of its array, or else of the cluster.
    fn likely_duration(&self, group: GroupId, spec: &GroupSpec) -> Moment {
        let timeout_ms = spec.longest_s().map(|seconds| seconds.saturating_mul(1_000));
        let learned_ms = learned_ms(self.view, group).filter(|&ms| timeout_ms.is_none_or(|timeout_ms| ms < timeout_ms));
        match (learned_ms, timeout_ms) {
            (Some(in_ms), _) => Moment { in_ms, basis: Basis::Estimate },
            (None, Some(in_ms)) => Moment { in_ms, basis: Basis::Timeouts },
            (None, None) if spec.stays() => Moment::NEVER,
            (None, None) => {
                let alike = self.state.running.iter().zip(&self.ends).filter(|(it, _)| it.attempt.job.group == group);
                let durations =
                    alike.map(|(it, end)| end.in_ms.saturating_sub(self.now.in_ms) + it.elapsed_ms(self.unix_ms()));
                Moment { in_ms: durations.max().unwrap_or(self.usual_ms), basis: Basis::Age }
            }
        }
    }

    fn has_open_questions(&self) -> bool {
        self.groups.iter().any(|group| group.waiting.count > 0 && group.found.runs.len() < RUNS_MAX)
    }

    /// The next time at which the plan can differ. This also lets the groups wait whose predecessors have ended. They
    /// come a moment after the jobs that were ready, as they do in reality.
    fn next_change(&mut self, has_started: bool) -> Option<Moment> {
        let now_unix_ms = self.unix_ms();
        // A start brings the next job of its user forward, and the coordinator plans again at once.
        let at_once = (self.release_followers() || has_started).then_some(now_unix_ms + 1);
        let bookings = self.view.policy.bookings.values().flat_map(|it| [it.from_unix_ms, it.until_unix_ms]);
        let times = bookings.chain(at_once).filter(|&at| now_unix_ms < at);
        let moments = times.map(|at| Moment { in_ms: at - self.begin_unix_ms, ..self.now });
        let ends = self.ends.iter().map(|end| Moment { in_ms: end.in_ms.max(self.now.in_ms + 1), ..*end });
        moments.chain(ends).filter(|it| it.in_ms < u64::MAX).min_by_key(|it| (it.in_ms, std::cmp::Reverse(it.basis)))
    }

    /// Returns whether a group has become ready.
    fn release_followers(&mut self) -> bool {
        if self.groups.iter().all(|group| group.waits_for.is_empty()) {
            return false;
        }
        let waiting = self.groups.iter().map(|group| group.waiting).filter(|job| job.count > 0).map(|job| job.group);
        let unfinished = BTreeSet::from_iter(waiting.chain(self.state.running.iter().map(|it| it.attempt.job.group)));
        let mut is_any_ready = false;
        for group in self.groups.iter_mut().filter(|group| !group.waits_for.is_empty()) {
            group.waits_for.retain(|other| unfinished.contains(other) || !self.begun.contains(other));
            is_any_ready |= group.waits_for.is_empty();
        }
        is_any_ready
    }

    fn advance(&mut self, next: Moment) {
        let half_life_ms = millis(self.view.policy.queue.half_life());
        if half_life_ms > 0 {
            let kept = libm::exp2(-((next.in_ms - self.now.in_ms) as f64) / half_life_ms as f64);
            self.state.past_usage.values_mut().for_each(|past| *past *= kept);
            for spec in self.state.running.iter().map(|it| it.spec).filter(|it| !it.requirement.is_preemptible()) {
                let added = f64::from(cost(&spec.requirement)) * (1.0 - kept);
                self.state.past_usage.entry(&spec.user).and_modify(|past| *past += added);
            }
        }
        self.now = next;
        self.state.used.clear();
        self.end_where(|_, end| end.in_ms <= next.in_ms);
    }

    fn end_where(&mut self, has_ended: impl Fn(&RunningAttempt, Moment) -> bool) {
        for at in (0..self.ends.len()).rev() {
            if !has_ended(&self.state.running[at], self.ends[at]) {
                continue;
            }
            let (ended, end) = (self.state.running.swap_remove(at), self.ends.swap_remove(at));
            // A job with GPUs also frees CPUs.
            for has_gpus in [false, ended.spec.requirement.gpus > 0] {
                let basis = self.bases.entry((ended.node, has_gpus)).or_insert(end.basis);
                *basis = end.basis.max(*basis);
            }
        }
    }
}

/// Whether `running` is preemptible, and holds what the job at `place` gets.
fn is_displaced(running: &RunningAttempt, place: &NodePlace) -> bool {
    let (held, taken) = (running.reservation.cards(), place.reservation.cards());
    running.node == place.node
        && running.spec.requirement.is_preemptible()
        && (held.is_empty() || taken.is_empty() || !held.is_disjoint(&taken))
}

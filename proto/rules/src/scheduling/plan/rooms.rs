//! Finds the room of one job in a plan: now, or in the first gap that its nodes and its quotas have in common.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use proto::cluster::turns::HeldTurn;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::Reservation;
use proto::model::id::{GroupId, NodeId};
use proto::model::round::NodeKind;

use super::nodes::{AbleNode, NodeCatalog, NodeRow, without_cards};
use super::passing::{UnservedJob, UnservedJobs};
use super::quotas::QuotaRows;
use super::running::end_of_new;
use super::timeline::{Amounts, CPUS, FOREVER, GPUS, GapTimes, JobEnd, sum};
use super::{BACKFILL_MAX, KeptGap, NodeAccess, NodePlace, PlanState, WaitingGroup};
use crate::scheduling::placement::{NodePreference, preference};

/// A job that starts within this time after a turn began was probably being prepared then.
const PREPARED_WITHIN: Duration = Duration::from_mins(1);

/// A gap counts as this much later for each further job in its way whose end is a guess. Any of them may run for days.
const DELAY_PER_GUESS: Duration = Duration::from_hours(6);

pub(super) struct PlanRooms<'a, 's> {
    state: &'s PlanState<'a>,
    now_unix_ms: u64,
    catalog: &'s mut NodeCatalog<'a>,
    access: &'s dyn Fn(&WaitingGroup, NodeId) -> NodeAccess,
    rows: Vec<NodeRow<'a>>,
    /// The positions of the rows that may have room now: for jobs without GPUs, and with.
    roomy: [Vec<usize>; 2],
    /// By group and row, with the revision of the row. An array would otherwise compare all nodes for each of its jobs.
    choices: BTreeMap<(GroupId, usize), (u32, Option<NodeChoice>)>,
    unserved: UnservedJobs<'a>,
    pub(super) quotas: QuotaRows<'a>,
    pub(super) work: u64,
}

/// A node on which a job could start now. The smallest rank is the best.
#[derive(Clone)]
struct NodeChoice {
    rank: (bool, NodePreference),
    place: NodePlace,
}

/// The first gap on one node. The smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeGap {
    start: u64,
    /// The GPUs and CPUs that are free now. So the job takes a node that has begun to empty.
    free: Reverse<(u64, u64)>,
    row: usize,
    need: Amounts,
    times: GapTimes,
}

/// Sorts `found` by kind if that matters, and returns the kinds that have at least `min`.
fn of_each_kind<T>(found: Vec<(NodeKind, T)>, min: u32, by_kind: bool) -> impl Iterator<Item = Vec<T>> {
    let mut kinds: BTreeMap<NodeKind, Vec<T>> = BTreeMap::new();
    for (kind, item) in found {
        kinds.entry(if by_kind { kind } else { NodeKind::default() }).or_default().push(item);
    }
    kinds.into_values().filter(move |all| all.len() >= min as usize)
}

/// The best `size` of each kind that has at least `min`.
fn best_of_each_kind<T: Ord>(found: Vec<(NodeKind, T)>, min: u32, size: u32) -> impl Iterator<Item = Vec<T>> {
    of_each_kind(found, min, size > 1).map(move |mut all| {
        all.sort_unstable();
        all.truncate(size as usize);
        all
    })
}

/// The numbers of GPUs and of CPUs in `amounts`, of the kinds in `need`.
fn gpus_and_cpus(amounts: &Amounts, need: &Amounts) -> (u64, u64) {
    ((GPUS..need.len()).filter(|&at| need[at] > 0).map(|at| amounts[at]).sum(), amounts[CPUS])
}

impl<'a, 's> PlanRooms<'a, 's> {
    pub(super) fn new(
        state: &'s PlanState<'a>,
        now_unix_ms: u64,
        catalog: &'s mut NodeCatalog<'a>,
        access: &'s dyn Fn(&WaitingGroup, NodeId) -> NodeAccess,
    ) -> Self {
        let nodes = state.nodes.iter().zip(&catalog.shapes);
        let mut rows = Vec::from_iter(nodes.map(|((&node, seen), shape)| NodeRow::new(node, seen, shape.clone())));
        let mut quotas = QuotaRows::new(&state.view.policy);
        let mut last_ends = vec![JobEnd::default(); rows.len()];
        for running in &state.running {
            let (end, started_unix_ms) = (running.end(state.view, now_unix_ms), running.started_unix_ms.unwrap_or(0));
            if running.attempt.node_rank() == 0 {
                quotas.add(running.spec, end, started_unix_ms);
            }
            if let Ok(at) = rows.binary_search_by_key(&running.node, |row| row.id) {
                rows[at].add(&running.reservation, running.spec.requirement.is_preemptible(), end, started_unix_ms);
                last_ends[at] = end.later(last_ends[at]);
            }
        }
        for (row, last_end) in rows.iter_mut().zip(last_ends) {
            state.used.get(&row.id).into_iter().for_each(|advertised| row.add_rest(advertised, last_end));
        }
        let roomy = [false, true].map(|gpus| (0..rows.len()).filter(|&at| rows[at].may_have_room(gpus)).collect());
        let (choices, unserved) = Default::default();
        Self { state, now_unix_ms, catalog, access, rows, roomy, choices, unserved, quotas, work: 0 }
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.rows.binary_search_by_key(&node, |row| row.id).ok()
    }

    /// Keeps the jobs with earlier turns off the nodes of each turn, until the plan has reached it.
    pub(super) fn close_for<'t>(&mut self, turns: impl Iterator<Item = &'t HeldTurn>) {
        for &node in turns.flat_map(|turn| &turn.nodes) {
            self.position(node).into_iter().for_each(|at| self.rows[at].later_turns += 1);
        }
    }

    pub(super) fn open_for(&mut self, turn: &HeldTurn) {
        for &node in &turn.nodes {
            self.position(node).into_iter().for_each(|at| self.rows[at].later_turns -= 1);
        }
    }

    fn is_open(&self, at: usize, job: &WaitingGroup, turn: Option<&HeldTurn>) -> bool {
        let row = &self.rows[at];
        row.later_turns == 0 || job.is_first || turn.is_some_and(|turn| turn.nodes.contains(&row.id))
    }

    /// Gives the job room now, if it has any that delays no kept job.
    pub(super) fn start(&mut self, job: &WaitingGroup<'a>, turn: Option<&HeldTurn>) -> Option<Vec<NodePlace>> {
        let spec = job.spec;
        let end = self.end_for_backfill(job);
        let most = self.quotas.nodes_allowed(job, end, self.now_unix_ms)?;
        let roomy = &self.roomy[usize::from(spec.requirement.gpus > 0)];
        if roomy.is_empty() {
            return None;
        }
        self.work += roomy.len() as u64;
        let able = self.catalog.able_nodes(spec);
        let mut found = Vec::new();
        for &at in roomy {
            let (Some(able), row, true) = (&able[at], &self.rows[at], self.is_open(at, job, turn)) else { continue };
            if self.choices.get(&(job.group, at)).is_none_or(|(revision, _)| *revision != row.revision) {
                self.choices.insert((job.group, at), (row.revision, self.choice(job, row, able)));
            }
            found.extend(self.choices[&(job.group, at)].1.as_ref().map(|choice| (able.kind, (choice.rank, at))));
        }
        let kinds = best_of_each_kind(found, spec.node_count().min, most);
        let best = kinds.min_by_key(|nodes| (Reverse(nodes.len()), nodes.last().copied()))?;
        let end = end_of_new(self.state.view, job.group, spec);
        self.quotas.add(spec, end, self.now_unix_ms);
        let places = best.into_iter().filter_map(|(_, at)| {
            let place = self.choices.remove(&(job.group, at))?.1?.place;
            self.rows[at].add(&place.reservation, spec.requirement.is_preemptible(), end, self.now_unix_ms);
            Some(place)
        });
        Some(places.collect())
    }

    fn end_for_backfill(&self, job: &WaitingGroup<'a>) -> JobEnd {
        let end = end_of_new(self.state.view, job.group, job.spec);
        let is_unknown = if job.spec.requirement.gpus > 0 { end.is_guess } else { end.latest == FOREVER };
        if is_unknown { JobEnd::at(FOREVER) } else { end }
    }

    fn choice(&self, job: &WaitingGroup<'a>, row: &NodeRow, able: &AbleNode) -> Option<NodeChoice> {
        let (view, requirement) = (self.state.view, &job.spec.requirement);
        let (reservation, preempts) = row.reserve(requirement)?;
        let for_gpus = view.kept_for_gpus(row.id, requirement, &row.used);
        let leaves_gpus_usable =
            || preempts || row.seen.capacity.lacks_beside(requirement, &row.used, &for_gpus).is_empty();
        let mut taken = reservation.clone();
        taken.add(&for_gpus);
        // The worker of a planned job decides about that itself, because it knows the exceptions.
        let is_possible = (requirement.is_preemptible() || row.admits(&taken, self.end_for_backfill(job)))
            && (job.spec.is_planned() || leaves_gpus_usable())
            && self.access(job, row, able) == NodeAccess::Now;
        is_possible.then(|| NodeChoice {
            rank: (
                preempts,
                preference(
                    (view, &self.catalog.ranking),
                    self.now_unix_ms,
                    (job.group, job.spec),
                    (row.id, row.seen),
                    &row.used,
                ),
            ),
            place: NodePlace { node: row.id, reservation, preempts },
        })
    }

    fn access(&self, job: &WaitingGroup<'a>, row: &NodeRow, able: &AbleNode) -> NodeAccess {
        if !row.seen.capacity.has_disk_for(job.spec) || self.is_booked(job, row, 0) {
            return NodeAccess::Never;
        }
        (self.access)(job, row.id).max(if able.is_restarting { NodeAccess::Soon } else { NodeAccess::Now })
    }

    fn is_booked(&self, job: &WaitingGroup<'a>, row: &NodeRow, start: u64) -> bool {
        self.state.view.is_booked_against(self.now_unix_ms.saturating_add(start), row.id, (job.group, job.spec))
    }

    /// Remembers a job that has got neither a start nor a turn, if it only waits for running jobs on nodes. `kept` has
    /// the position of its gap in the plan, and the number of jobs in its way.
    pub(super) fn note_unserved(&mut self, job: &WaitingGroup<'a>, kept: Option<(usize, u64)>, may_get_turn: bool) {
        if self.quotas.gap(job.spec, 0).is_none_or(|(times, _)| times.expected > 0) {
            return;
        }
        let able = self.catalog.able_nodes(job.spec);
        let will_fit = |(at, row): (usize, &NodeRow)| {
            let (able, for_gpus) = (able[at].as_ref()?, self.left_for_gpus(job, at, &row.used));
            let has_room = able.needs.iter().any(|need| row.timeline.will_fit(&sum(need, &for_gpus)));
            (has_room && self.may_keep(job, row, able)).then_some((able.kind, at))
        };
        let found = self.rows.iter().enumerate().filter_map(will_fit).collect();
        let (size, mut nodes) = (job.spec.node_count().min, vec![false; self.rows.len()]);
        of_each_kind(found, size, size > 1).flatten().for_each(|at| nodes[at] = true);
        self.work += self.rows.len() as u64;
        let has_gpus = job.spec.requirement.gpus > 0;
        let (kept, fits_one_slot) = (kept.map(|(at, _)| at), kept.is_some_and(|(_, jobs)| jobs == 1));
        self.unserved.add(UnservedJob {
            group: job.group,
            user: &job.spec.user,
            kept,
            has_gpus,
            fits_one_slot,
            may_get_turn,
            nodes,
        });
    }

    /// The groups that get a turn because `job` starts at these places, with their kept gaps. To backfill passes nobody.
    pub(super) fn pass(&mut self, job: &WaitingGroup<'a>, places: &[NodePlace]) -> Vec<(GroupId, Option<usize>)> {
        let requirement = &job.spec.requirement;
        let mut rows = places.iter().filter_map(|place| self.position(place.node));
        let passes = !requirement.is_preemptible() && rows.any(|at| !self.rows[at].timeline.keeps_room());
        if passes { self.unserved.pass(&job.spec.user, requirement.gpus > 0) } else { Vec::new() }
    }

    /// Keeps the first gap of a job that cannot start now, or that on the nodes of its turn. `None` if it has none, and so
    /// keeps nothing. Also returns whether room now idles for it that no earlier job could use.
    pub(super) fn keep(&mut self, job: &WaitingGroup<'a>, turn: Option<&HeldTurn>) -> Option<(KeptGap, bool)> {
        let view = self.state.view;
        let backfilled = turn.map_or(u64::MAX, |turn| turn.since_unix_ms.saturating_add(view.wait_ms(PREPARED_WITHIN)));
        let (of_quota, has_unclaimed_quota) = self.quotas.gap(job.spec, backfilled)?;
        let own = turn.map(|turn| &turn.nodes).filter(|nodes| !nodes.is_empty() && !is_injected(InjectedBug::MoveTurn));
        let on_own =
            own.and_then(|nodes| self.gaps(job, (of_quota, backfilled), |it, at| nodes.contains(&it.rows[at].id)));
        let has_nodes = on_own.is_some();
        let mut gaps = on_own.or_else(|| self.gaps(job, (of_quota, backfilled), |it, at| it.is_open(at, job, turn)))?;
        let mut times = gaps.iter().fold(of_quota, |times, gap| times.and(gap.times));
        let backfill_max = view.wait_ms(BACKFILL_MAX);
        let waits_for_quota = of_quota.expected > 0;
        let idles_room =
            if waits_for_quota { has_unclaimed_quota } else { gaps.iter().any(|gap| self.idles_room(job, gap)) };
        // GPUs must not idle for days because the project of a job has used its quota up.
        if waits_for_quota && !has_nodes && !((idles_room || turn.is_some()) && times.latest <= backfill_max) {
            gaps.clear();
        }
        times.backfill = times.backfill.min(backfill_max);
        self.quotas.keep(job, times);
        for gap in &gaps {
            let row = &mut self.rows[gap.row];
            if job.spec.requirement.gpu_share().is_some() {
                // It may have enough memory before a whole card is free.
                times.backfill = times.backfill.min(row.first_share_end);
            }
            row.timeline.keep(&gap.need, times);
            row.revision += 1;
        }
        let nodes = gaps.iter().map(|gap| self.rows[gap.row].id).collect();
        Some((
            KeptGap {
                nodes,
                expected_ms: times.expected,
                latest_ms: times.latest,
                backfill_ms: times.backfill,
                jobs_in_the_way: times.jobs,
            },
            idles_room,
        ))
    }

    fn left_for_gpus(&self, job: &WaitingGroup<'a>, at: usize, used: &Reservation) -> Amounts {
        without_cards(&self.state.view.kept_for_gpus(self.rows[at].id, &job.spec.requirement, used))
    }

    fn idles_room(&self, job: &WaitingGroup<'a>, gap: &NodeGap) -> bool {
        let has_gpus = job.spec.requirement.gpus > 0;
        let (gpus, cpus) = gpus_and_cpus(&self.rows[gap.row].timeline.unclaimed(), &gap.need);
        (if has_gpus { gpus > 0 } else { cpus > self.left_for_gpus(job, gap.row, &self.rows[gap.row].used)[CPUS] })
            && !self.unserved.wait_for(has_gpus, gap.row)
    }

    /// The best gaps on enough nodes of one kind, among the rows that `is_wanted` accepts.
    fn gaps(
        &mut self,
        job: &WaitingGroup<'a>,
        (of_quota, backfilled_unix_ms): (GapTimes, u64),
        is_wanted: impl Fn(&Self, usize) -> bool,
    ) -> Option<Vec<NodeGap>> {
        let able = self.catalog.able_nodes(job.spec);
        let nodes = able.iter().enumerate().filter_map(|(at, able)| Some((at, able.as_ref()?)));
        let nodes =
            Vec::from_iter(nodes.filter(|&(at, able)| is_wanted(self, at) && self.may_keep(job, &self.rows[at], able)));
        self.work += nodes.len() as u64;
        let gap_on = |&(at, able): &(usize, &AbleNode<'a>)| {
            let gaps = able.needs.iter().filter_map(|need| self.gap(job, (at, need), of_quota, backfilled_unix_ms));
            Some((able.kind, gaps.min()?))
        };
        let size = job.spec.node_count().min.max(1);
        best_of_each_kind(nodes.iter().filter_map(gap_on).collect(), size, size).min_by_key(|gaps| gaps.last().copied())
    }

    /// A card that no job has may still lack free memory, because another program uses it. That has no known end.
    fn may_keep(&self, job: &WaitingGroup<'a>, row: &NodeRow, able: &AbleNode) -> bool {
        let looks_free = able.needs.iter().any(|need| row.timeline.fits(need));
        let is_stuck =
            looks_free && !self.state.settling.contains(&row.id) && row.reserve(&job.spec.requirement).is_none();
        !is_stuck && self.access(job, row, able) != NodeAccess::Never
    }

    /// No room is kept behind a booking, because that would keep the jobs of its holder out.
    fn gap(
        &self,
        job: &WaitingGroup<'a>,
        (at, need): (usize, &Amounts),
        of_quota: GapTimes,
        backfilled_unix_ms: u64,
    ) -> Option<NodeGap> {
        let (view, row) = (self.state.view, &self.rows[at]);
        let mut times = row.timeline.gap(&sum(need, &self.left_for_gpus(job, at, &row.used)), backfilled_unix_ms)?;
        if self.left_for_gpus(job, at, &Reservation::default()) != Amounts::default() {
            // It must leave more when further GPUs become free.
            times.latest = FOREVER;
        }
        let start = times.expected.max(of_quota.expected);
        let free = Reverse(gpus_and_cpus(&row.timeline.unclaimed(), need));
        let rank = start + view.wait_ms(DELAY_PER_GUESS) * times.guesses.saturating_sub(1);
        (!self.is_booked(job, row, start)).then_some(NodeGap { start: rank, free, row: at, need: *need, times })
    }
}

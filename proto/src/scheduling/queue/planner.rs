//! Plays the front of the queue forward: the jobs that were put first, those with reserved room, and then the others in
//! the order of their turn. Each takes the first gap on any node, and counts in its user's share from then on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use super::holders::stays;
use super::limits::PlannedLimits;
use super::scan::is_ready;
use super::timeline::{NodeNeed, NodeTimeline};
use super::{Basis, HeldRoom, Moment, PlannedRun, QueueInputs, QueuePlace, QueueScan, QueuedGroup, shared_spec};
use crate::capacity::{Requirement, UnmetRequirement};
use crate::cluster::group_kind::not_begun;
use crate::id::{GroupId, JobId, Member, NodeId};
use crate::job::{GroupSpec, JobState};
use crate::order::QueueTurn;
use crate::people::Ledger;
use crate::round::NodeKind;
use crate::verdict::visible_state;
use crate::view::View;

/// Maximum numbers of jobs that are played forward: of one array, and in all.
const OF_ARRAY_MAX: u64 = 100;
const PLANNED_MAX: usize = 400;
/// The guess for the duration of a job if no job runs.
const USUAL_MS: u64 = 3_600_000;

/// The nodes that could run a job.
#[derive(Default)]
struct AbleNodes<'a> {
    /// Whether any node could, also one that takes no jobs now.
    has_any: bool,
    /// Those that take jobs, by their kind. The `bool` says whether the job has room there now.
    kinds: BTreeMap<Option<NodeKind<'a>>, Vec<(NodeId, NodeNeed, bool)>>,
}

struct Planner<'a> {
    view: &'a View,
    now_unix_ms: u64,
    running: &'a [HeldRoom],
    /// Includes the jobs that have had their turn.
    ledger: Ledger,
    timelines: BTreeMap<NodeId, NodeTimeline<'a>>,
    /// Other jobs displace these, so they enter the timelines with the first preemptible job that waits.
    preemptible: Vec<&'a HeldRoom>,
    limits: PlannedLimits,
    able: BTreeMap<(&'a str, &'a Requirement, bool), Rc<AbleNodes<'a>>>,
    /// Users with jobs that were not played forward, and whether these need GPUs. Their later jobs get no time.
    crowded: BTreeSet<(&'a str, bool)>,
    /// The ends of single jobs, for those that depend on them.
    ends: BTreeMap<GroupId, Moment>,
    planned: usize,
    usual_ms: u64,
    turns: u32,
    groups: Vec<QueuedGroup>,
    /// The position of each group in `groups`, and the number of its jobs that have had their turn.
    progress: BTreeMap<GroupId, (usize, u64)>,
}

/// The front of the queue in order, and then the other groups that the scan has found.
pub(super) fn plan(
    view: &View,
    now_unix_ms: u64,
    scan: &QueueScan,
    inputs: &QueueInputs,
    running: &[HeldRoom],
) -> Vec<QueuedGroup> {
    let mut planner = Planner::new(view, now_unix_ms, running);
    for are_first in [true, false] {
        planner.plan_reserved(are_first);
        planner.plan_turns(scan, inputs, are_first);
    }
    for (_, turn) in &scan.matching {
        let Some((live, spec)) = view.groups.get(&turn.group).zip(view.spec(turn.group)) else { continue };
        if planner.progress.contains_key(&turn.group) {
            continue;
        }
        let is_ready = is_ready(view, live, spec) && !inputs.paused_sweeps.contains(&turn.group);
        let place = if is_ready && planner.can_run(spec) { QueuePlace::Later } else { QueuePlace::Aside };
        let mut ends = spec.after.iter().filter(|it| !view.has_outcome(it.on)).map(|it| planner.ends.get(&it.on.group));
        let after = ends.try_fold(Moment::NOW, |all, end| Some(all.and(*end?)));
        if planner.enter(turn.group, place)
            && let Some(after) = after.filter(|it| it.in_ms > 0 && !live.record.is_on_hold(None))
        {
            planner.plan_job(turn.group, spec, after, None);
        }
    }
    let mut groups = planner.groups;
    groups.sort_by_key(|it| it.place == QueuePlace::Aside);
    groups
}

impl<'a> Planner<'a> {
    fn new(view: &'a View, now_unix_ms: u64, running: &'a [HeldRoom]) -> Self {
        let mut durations = Vec::from_iter(running.iter().filter_map(|held| duration_ms(held, now_unix_ms)));
        durations.sort_unstable();
        let mut planner = Self {
            view,
            now_unix_ms,
            running,
            ledger: view.ledger.clone(),
            timelines: view.nodes.iter().map(|(&node, seen)| (node, NodeTimeline::new(&seen.capacity))).collect(),
            preemptible: Vec::new(),
            limits: PlannedLimits::default(),
            able: BTreeMap::new(),
            crowded: BTreeSet::new(),
            ends: BTreeMap::new(),
            planned: 0,
            usual_ms: durations.get(durations.len() / 2).copied().unwrap_or(USUAL_MS),
            turns: 0,
            groups: Vec::new(),
            progress: BTreeMap::new(),
        };
        for held in running {
            let job = held.attempt.job;
            if held.attempt.node_rank() == 0 {
                planner.limits.take(view, job.group, &held.spec, 0, held.end.unwrap_or(Moment::NEVER));
                planner.ledger.change(&held.spec, held.since_unix_ms.is_none().into(), 0);
                planner.ends.extend(held.end.filter(|_| job.member == Member::Only).map(|end| (job.group, end)));
            }
            if held.spec.requirement.is_preemptible() { planner.preemptible.push(held) } else { planner.occupy(held) }
        }
        planner
    }

    fn occupy(&mut self, held: &HeldRoom) {
        if let Some(timeline) = self.timelines.get_mut(&held.node) {
            timeline.add(&held.spec.requirement, &held.gpus, 0, held.end.unwrap_or(Moment::NEVER));
        }
    }

    fn plan_reserved(&mut self, are_first: bool) {
        let view = self.view;
        let mut rooms: BTreeMap<GroupId, (usize, BTreeSet<NodeId>)> = BTreeMap::new();
        for (&node, seen) in view.nodes.iter().filter(|(node, _)| view.is_up(**node)) {
            for (position, room) in seen.reserved.iter().enumerate() {
                let (last, nodes) = rooms.entry(room.job.group).or_default();
                *last = position.max(*last);
                nodes.insert(node);
            }
        }
        let ordered = rooms.into_iter().filter_map(|(group, (position, nodes))| {
            let spec = view.spec(group)?;
            let turn = view.turn_of(self.now_unix_ms, &self.ledger, group, spec);
            (passes_reservations(&turn) == are_first).then_some(((position, turn), (group, spec, nodes)))
        });
        for (group, spec, nodes) in BTreeMap::from_iter(ordered).into_values() {
            if !self.enter_with_turn(group) {
                continue;
            }
            let size = spec.node_count().min as usize;
            let rounds = match size {
                1 => nodes.iter().map(|&node| Some(BTreeSet::from([node]))).collect(),
                _ => vec![Some(nodes.clone()).filter(|nodes| nodes.len() >= size)],
            };
            for only in rounds {
                self.take_turn(group, spec, only.as_ref());
            }
            self.groups[self.progress[&group].0].reserved_on = nodes;
        }
    }

    fn plan_turns(&mut self, scan: &QueueScan, inputs: &QueueInputs, are_first: bool) {
        let view = self.view;
        let of_users = scan.fronts.values().map(|front| {
            let groups = front.first.iter().filter(|turn| passes_reservations(turn) == are_first);
            let groups = groups.filter(|turn| !inputs.paused_sweeps.contains(&turn.group));
            VecDeque::from_iter(groups.filter_map(|turn| Some((turn.group, view.spec(turn.group)?))))
        });
        let mut of_users = Vec::from_iter(of_users);
        let rank = |planner: &Self, user: usize, groups: &VecDeque<(GroupId, &GroupSpec)>| {
            groups.front().map(|(group, spec)| (view.turn_of(planner.now_unix_ms, &planner.ledger, *group, spec), user))
        };
        let mut ranked = BTreeSet::from_iter(of_users.iter().enumerate().filter_map(|(at, it)| rank(self, at, it)));
        while let Some((_, user)) = ranked.pop_first().filter(|_| (self.turns as usize) < scan.front_len()) {
            let Some(&(group, spec)) = of_users[user].front() else { continue };
            let is_entered = self.progress.contains_key(&group) || (self.can_run(spec) && self.enter_with_turn(group));
            if !is_entered || !self.take_turn(group, spec, None) {
                of_users[user].pop_front();
            }
            ranked.extend(rank(self, user, &of_users[user]));
        }
    }

    /// Adds a group to the list. Returns false if none of its jobs waits any more.
    fn enter(&mut self, group: GroupId, place: QueuePlace) -> bool {
        let Some((live, spec)) = self.view.groups.get(&group).zip(shared_spec(self.view, group)) else { return false };
        // The tally counts jobs as waiting while they are prepared, and while their outcome is written.
        let ending = live.jobs.iter().filter(|&(&member, job)| {
            job.state() == JobState::Queued && visible_state(spec, JobId { group, member }, job) != JobState::Queued
        });
        let preparing = self.running.iter().filter(|held| {
            held.attempt.job.group == group && held.attempt.node_rank() == 0 && held.since_unix_ms.is_none()
        });
        let count = not_begun(&live.record, spec).saturating_sub((ending.count() + preparing.count()) as u64);
        if count > 0 {
            self.progress.insert(group, (self.groups.len(), 0));
            self.groups.push(QueuedGroup {
                group,
                spec: spec.clone(),
                count,
                place,
                reserved_on: BTreeSet::new(),
                start: None,
                is_bound: false,
                runs: Vec::new(),
            });
        }
        count > 0
    }

    fn enter_with_turn(&mut self, group: GroupId) -> bool {
        let is_entered = self.enter(group, QueuePlace::Turn(self.turns + 1));
        self.turns += u32::from(is_entered);
        is_entered
    }

    /// Whether a node and the quotas would have room for such a job if nothing else ran.
    fn can_run(&mut self, spec: &'a GroupSpec) -> bool {
        self.able_nodes(spec).has_any && self.view.policy.check_size(spec).is_ok()
    }

    /// Gives the next job of a group its turn, on the nodes `only` if it has reserved them. Returns whether the group
    /// needs a further turn.
    fn take_turn(&mut self, group: GroupId, spec: &'a GroupSpec, only: Option<&BTreeSet<NodeId>>) -> bool {
        let (at, done) = self.progress[&group];
        let left = self.groups[at].count - done;
        if left == 0 {
            return false;
        }
        let class = (spec.user.as_str(), spec.requirement.gpus > 0);
        let is_skipped = done >= OF_ARRAY_MAX || self.planned >= PLANNED_MAX || self.crowded.contains(&class);
        let is_planned = !is_skipped && self.plan_job(group, spec, Moment::NOW, only);
        if is_skipped {
            self.crowded.insert(class);
        }
        // Jobs that get no place take nothing from the share of their user.
        self.ledger.change(spec, (is_planned || is_skipped).into(), 0);
        let done =
            if is_planned || (only.is_some() && !is_skipped) { done + u64::from(is_planned) } else { done + left };
        self.progress.insert(group, (at, done));
        done < self.groups[at].count
    }

    /// Puts one job into the first gap after `after`. Returns false if there is none.
    fn plan_job(
        &mut self,
        group: GroupId,
        spec: &'a GroupSpec,
        after: Moment,
        only: Option<&BTreeSet<NodeId>>,
    ) -> bool {
        if spec.requirement.is_preemptible() {
            std::mem::take(&mut self.preemptible).into_iter().for_each(|held| self.occupy(held));
        }
        self.planned += 1;
        let at = self.progress[&group].0;
        let previous = self.groups[at].runs.last().filter(|_| only.is_none()).map_or(0, |run| run.start_ms);
        let mut from = self.limits.open_from(self.view, group, spec, after);
        let able = self.able_nodes(spec);
        let duration = self.duration(group, spec);
        let (start_ms, places, waits_for_room) = loop {
            let gaps = able.kinds.values().filter_map(|nodes| {
                let nodes = Vec::from_iter(nodes.iter().filter(|it| only.is_none_or(|only| only.contains(&it.0))));
                self.common_gap(spec, &nodes, from.in_ms.max(previous), duration.in_ms)
            });
            let Some((start_ms, places)) = gaps.min_by_key(|(start_ms, _)| *start_ms) else { return false };
            let waits_for_room = only.is_some() || from.in_ms < start_ms;
            from = self.limits.open_from(self.view, group, spec, Moment { in_ms: start_ms, ..from });
            if from.in_ms == start_ms {
                break (start_ms, places, waits_for_room);
            }
        };
        let bases = places.iter().map(|(node, need, _)| self.timelines[node].basis(need, start_ms));
        let start = Moment { in_ms: start_ms, basis: bases.fold(from.basis, Basis::max) };
        let end = Moment { in_ms: start_ms.saturating_add(duration.in_ms), basis: start.basis.max(duration.basis) };
        self.limits.take(self.view, group, spec, start_ms, end);
        self.ends.extend((spec.array.is_empty() && end.in_ms < u64::MAX).then_some((group, end)));
        let entry = &mut self.groups[at];
        if entry.start.is_none_or(|known| start < known) {
            entry.start = Some(start);
            entry.is_bound = only.is_some() && start.basis == Basis::Timeouts && start_ms > 0;
        }
        for (node, _, gpus) in places {
            self.timelines.entry(node).and_modify(|it| it.add(&spec.requirement, &gpus, start_ms, end));
            if waits_for_room {
                self.timelines.entry(node).and_modify(|it| it.keep_room_until(start_ms));
            }
            entry.runs.push(PlannedRun { node, gpus, start_ms, end_ms: Some(end.in_ms).filter(|&ms| ms < u64::MAX) });
        }
        true
    }

    /// The first time at which enough of `nodes` have a gap, and the GPUs on each.
    fn common_gap<'n>(
        &self,
        spec: &GroupSpec,
        nodes: &[&'n (NodeId, NodeNeed, bool)],
        mut from_ms: u64,
        duration_ms: u64,
    ) -> Option<(u64, Vec<PlannedPlace<'n>>)> {
        let size = spec.node_count().min.max(1) as usize;
        while from_ms < u64::MAX {
            let gaps = nodes.iter().filter_map(|&(node, need, has_room)| {
                let from_ms = if *has_room || from_ms > 0 { from_ms } else { self.timelines[node].next_change_ms()? };
                let (start_ms, gpus) = self.gap(spec, *node, need, from_ms, duration_ms)?;
                Some((start_ms, (*node, need, gpus)))
            });
            let mut gaps = Vec::from_iter(gaps);
            gaps.sort_by_key(|(start_ms, _)| *start_ms);
            gaps.truncate(size);
            from_ms = gaps.get(size - 1)?.0;
            if gaps[0].0 == from_ms {
                return Some((from_ms, gaps.into_iter().map(|(_, place)| place).collect()));
            }
        }
        None
    }

    /// The first gap on one node, outside of the bookings of others.
    fn gap(
        &self,
        spec: &GroupSpec,
        node: NodeId,
        need: &NodeNeed,
        mut from_ms: u64,
        duration_ms: u64,
    ) -> Option<(u64, BTreeSet<String>)> {
        let may_backfill = spec.longest_s().is_some();
        loop {
            let (start_ms, gpus) = self.timelines[&node].first_gap(need, from_ms, duration_ms, may_backfill)?;
            let then = self.now_unix_ms.saturating_add(start_ms);
            match self.view.policy.booking_of_others(then, node, (&spec.user, &spec.project)) {
                Some((_, booking)) if self.view.is_booked_against(then, node, spec) => {
                    from_ms = booking.until_unix_ms - self.now_unix_ms;
                }
                _ => return Some((start_ms, gpus)),
            }
        }
    }

    /// How long a waiting job will run. Without a timeout, it is like a running job of its array, or else of the cluster.
    fn duration(&self, group: GroupId, spec: &GroupSpec) -> Moment {
        match spec.longest_s() {
            Some(seconds) => Moment { in_ms: seconds.saturating_mul(1_000), basis: Basis::Timeouts },
            None if stays(spec) => Moment::NEVER,
            None => {
                let alike = self.running.iter().filter(|held| held.attempt.job.group == group);
                let longest = alike.filter_map(|held| duration_ms(held, self.now_unix_ms)).max();
                Moment { in_ms: longest.unwrap_or(self.usual_ms), basis: Basis::Age }
            }
        }
    }

    fn able_nodes(&mut self, spec: &'a GroupSpec) -> Rc<AbleNodes<'a>> {
        let view = self.view;
        let requirement = &spec.requirement;
        let spans = spec.node_count().min > 1;
        let yielding = &self.preemptible;
        let able = self.able.entry((&spec.user, requirement, spans)).or_insert_with(|| {
            let mut able = AbleNodes::default();
            for (&node, seen) in view.nodes.iter().filter(|(_, seen)| seen.advert.is_some()) {
                let lacks = view.lacks(node, requirement, &seen.used());
                able.has_any |= lacks.iter().all(UnmetRequirement::is_passing);
                if lacks.iter().all(is_busy) && view.admits(node, &spec.user, requirement) {
                    let may_displace = !requirement.is_preemptible() && yielding.iter().any(|held| held.node == node);
                    let has_room = lacks.is_empty() || may_displace;
                    let kind = able.kinds.entry(spans.then(|| seen.capacity.kind(requirement))).or_default();
                    kind.push((node, NodeNeed::new(&seen.capacity, requirement), has_room));
                }
            }
            Rc::new(able)
        });
        able.clone()
    }
}

/// A node of a planned job, with the UUIDs of its GPUs there.
type PlannedPlace<'a> = (NodeId, &'a NodeNeed, BTreeSet<String>);

fn passes_reservations(turn: &QueueTurn) -> bool {
    turn.is_first.0 && !turn.is_preemptible
}

fn is_busy(unmet: &UnmetRequirement) -> bool {
    *unmet < UnmetRequirement::NotAccepting
}

/// The expected time from the start of a running job to its end.
fn duration_ms(held: &HeldRoom, now_unix_ms: u64) -> Option<u64> {
    Some(now_unix_ms.saturating_sub(held.since_unix_ms?).saturating_add(held.end?.in_ms))
}

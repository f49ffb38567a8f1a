//! Plays a trace with the plan alone, and with the true times of its rules. No node runs, so a week takes a moment, and
//! hundreds of labs can be checked.

use std::collections::{BTreeMap, BTreeSet};

use proto::cluster::message::{Accepting, Advert};
use proto::cluster::turns::{HeldTurn, use_turn};
use proto::model::capacity::{Capacity, Reservation};
use proto::people::{Key, cost};
use proto::{AttemptId, ByteSize, GroupId, GroupSpec, JobId, NodeId};
use rules::cluster::membership::Liveness;
use rules::cluster::view::View;
use rules::scheduling::plan::{
    FOREVER, NodeAccess, NodeCatalog, NodePlace, PlanState, PlannedRoom, RunningAttempt, WaitingGroup, plan,
};

use super::JobStarts;
use super::cores::{gpus_of, spec};
use super::lab::{QUOTA_GPUS, Variation, WeekGroup, WeekTrace, minutes_of_job};

const MINUTE_MS: u64 = 60_000;
/// Minutes between two plans if nothing ends or arrives.
const PLAN_EVERY: u64 = 20;

pub(super) struct RunningJob {
    /// The number of its group, and its index.
    pub(super) job: (usize, u32),
    places: Vec<NodePlace>,
    pub(super) machines: Vec<usize>,
    pub(super) start: u64,
    end: u64,
}

/// A turn in the terms of the trace. Its time in milliseconds identifies it.
pub(super) struct SeenTurn {
    pub(super) since_unix_ms: u64,
    pub(super) minute: u64,
    pub(super) group: usize,
    pub(super) machines: Vec<usize>,
}

pub(super) struct PlanLab<'a> {
    pub(super) trace: &'a WeekTrace,
    view: View,
    specs: Vec<GroupSpec>,
    /// The numbers of the submitted groups with waiting jobs, and the index of the next job of each.
    pub(super) waiting: BTreeMap<usize, u32>,
    pub(super) running: Vec<RunningJob>,
    /// The minute from which each of these groups waits: after a hold, or after a failure.
    later: BTreeSet<(u64, usize)>,
    retried: BTreeSet<usize>,
    turns: Vec<HeldTurn>,
    /// For each turn, the earliest minute by which a plan has promised its start.
    pub(super) promises: BTreeMap<u64, u64>,
    past_usage: Vec<f64>,
}

fn node_of(machine: usize) -> NodeId {
    NodeId([machine as u8; 32])
}

fn machine_of(node: &NodeId) -> usize {
    node.0[0].into()
}

/// Ids have the order of the trace.
fn group_of(number: usize) -> GroupId {
    GroupId::v7(number as u64, [0; 10])
}

impl<'a> PlanLab<'a> {
    pub(super) fn new(trace: &'a WeekTrace) -> Self {
        let mut view = View::new(node_of(0));
        for (number, machine) in trace.machines.iter().enumerate() {
            let (cpu_milli, gpus, large) = (machine.cpus * 1_000, gpus_of(number, machine), ByteSize(1 << 40));
            let capacity = Capacity { cpu_milli, gpus, memory: large, disk_free: large, ..Capacity::default() };
            view.on_advert(node_of(number), Advert { capacity, accepting: Accepting::Yes, ..Advert::default() });
        }
        view.policy.apply(&Key::Quota("paper").name(), Some(&format!(r#"{{"gpus":{QUOTA_GPUS}}}"#)));
        for seen in view.nodes.values_mut() {
            (seen.liveness, seen.connected) = (Some(Liveness::Alive), true);
        }
        let (specs, waiting, running, later, retried, turns, promises) = Default::default();
        Self {
            trace,
            view,
            specs,
            waiting,
            running,
            later,
            retried,
            turns,
            promises,
            past_usage: vec![0.0; trace.users],
        }
    }

    pub(super) fn turns(&self) -> impl Iterator<Item = SeenTurn> {
        self.turns.iter().map(|turn| SeenTurn {
            since_unix_ms: turn.since_unix_ms,
            minute: turn.since_unix_ms / MINUTE_MS,
            group: turn.group.unix_ms() as usize,
            machines: turn.nodes.iter().map(machine_of).collect(),
        })
    }

    /// The minutes of the longest completed job of an array.
    pub(super) fn learned(&self, group: usize) -> Option<u64> {
        Some(self.view.groups[&group_of(group)].longest_run_ms / MINUTE_MS).filter(|&minutes| minutes > 0)
    }

    /// Plays one minute, and adds the jobs that have started. Returns whether it has made a plan.
    pub(super) fn minute(&mut self, now: u64, starts: &mut JobStarts) -> bool {
        let is_due = self.end_jobs(now) | self.submit(now) | now.is_multiple_of(PLAN_EVERY);
        if is_due && !self.waiting.is_empty() {
            self.follow_plan(now, starts);
        }
        let kept = (-(MINUTE_MS as f64) / self.view.policy.queue.half_life().as_millis() as f64).exp2();
        self.past_usage.iter_mut().for_each(|past| *past *= kept);
        for RunningJob { job: (number, _), places, .. } in &self.running {
            let used = f64::from(cost(&self.specs[*number].requirement)) * places.len() as f64;
            self.past_usage[self.trace.groups[*number].user] += used * (1.0 - kept);
        }
        is_due
    }

    fn end_jobs(&mut self, now: u64) -> bool {
        let (groups, before) = (&self.trace.groups, self.running.len() + self.waiting.len());
        for ended in self.running.extract_if(.., |job| job.end <= now) {
            let live = self.view.groups.entry(group_of(ended.job.0)).or_default();
            if groups[ended.job.0].jobs > 1 && now < groups[ended.job.0].cancelled_at {
                live.longest_run_ms = live.longest_run_ms.max((ended.end - ended.start) * MINUTE_MS);
            }
        }
        self.waiting.retain(|&number, _| now < groups[number].cancelled_at);
        self.turns.retain(|turn| self.waiting.contains_key(&(turn.group.unix_ms() as usize)));
        self.running.len() + self.waiting.len() < before
    }

    fn submit(&mut self, now: u64) -> bool {
        while let Some(group) = self.trace.groups.get(self.specs.len()).filter(|group| group.at <= now) {
            self.view.groups.insert(group_of(self.specs.len()), Box::default());
            let from = if let Some(Variation::HeldUntil(minute)) = group.variation { minute } else { now };
            self.later.insert((from, self.specs.len()));
            self.specs.push(GroupSpec { timeout_s: group.timeout * 60, ..spec(group) });
        }
        let (groups, before) = (&self.trace.groups, self.waiting.len());
        let ready = self.later.extract_if(.., |(from, _)| *from <= now).filter(|it| now < groups[it.1].cancelled_at);
        self.waiting.extend(ready.map(|(_, number)| (number, 0)));
        before < self.waiting.len()
    }

    /// Whether a job of the group `number` fits on `machine` beside the running jobs that `count`.
    pub(super) fn fits(&self, machine: usize, number: usize, count: impl Fn(&WeekGroup) -> bool) -> bool {
        let (node, mut used) = (node_of(machine), Reservation::default());
        let places = self.running.iter().filter(|it| count(&self.trace.groups[it.job.0])).flat_map(|it| &it.places);
        places.filter(|place| place.node == node).for_each(|place| used.add(&place.reservation));
        self.view.nodes[&node].capacity.fits(&self.specs[number].requirement, &used)
    }

    fn state(&self, now_unix_ms: u64) -> PlanState<'_> {
        let waiting = self.waiting.iter().map(|(&number, &next)| WaitingGroup {
            group: group_of(number),
            spec: &self.specs[number],
            count: (self.trace.groups[number].jobs - next).into(),
            is_first: false,
            has_begun: next > 0,
        });
        let mut state = PlanState::new(&self.view, now_unix_ms, waiting.collect());
        state.turns.clone_from(&self.turns);
        for &number in self.waiting.keys() {
            state.past_usage.insert(&self.specs[number].user, self.past_usage[self.trace.groups[number].user]);
        }
        for RunningJob { job: (number, _), places, start, .. } in &self.running {
            let (spec, started_unix_ms) = (&self.specs[*number], start * MINUTE_MS);
            state.running.extend(places.iter().enumerate().map(|(rank, place)| RunningAttempt {
                attempt: AttemptId { job: JobId::only(group_of(*number)), epoch: 1, number: 1 }.of_rank(rank),
                spec,
                node: place.node,
                reservation: Reservation::clone(&place.reservation),
                started_unix_ms: Some(started_unix_ms),
                latest_end_unix_ms: spec.longest_s().map(|seconds| started_unix_ms + seconds * 1_000),
            }));
        }
        state
    }

    fn follow_plan(&mut self, now: u64, starts: &mut JobStarts) {
        let now_unix_ms = now * MINUTE_MS;
        let mut catalog = NodeCatalog::new(&self.view, now_unix_ms);
        let plan = plan(&self.state(now_unix_ms), now_unix_ms, &mut catalog, &|_, _| NodeAccess::Now);
        let numbers = Vec::from_iter(self.waiting.keys().copied());
        self.turns.clone_from(&plan.turns);
        for job in plan.jobs {
            match (job.room, job.turn) {
                (PlannedRoom::Now(places), _) => _ = starts.insert(self.start(now, numbers[job.waiting], places), now),
                (PlannedRoom::Kept(gap), Some(turn)) if gap.latest_ms < FOREVER && !gap.nodes.is_empty() => {
                    let minute = now + gap.latest_ms.div_ceil(MINUTE_MS);
                    let promise = self.promises.entry(plan.turns[turn].since_unix_ms).or_insert(minute);
                    *promise = minute.min(*promise);
                }
                (PlannedRoom::Kept(_), _) => {}
            }
        }
        self.turns.retain(|turn| self.waiting.contains_key(&(turn.group.unix_ms() as usize)));
        self.promises.retain(|since, _| self.turns.iter().any(|turn| turn.since_unix_ms == *since));
    }

    fn start(&mut self, now: u64, number: usize, places: Vec<NodePlace>) -> (usize, u32) {
        let (group, index) = (&self.trace.groups[number], self.waiting.remove(&number).unwrap_or(0));
        self.waiting.extend((index + 1 < group.jobs).then_some((number, index + 1)));
        use_turn(&mut self.turns, group_of(number), places[0].node);
        let fails = group.variation == Some(Variation::Retry) && self.retried.insert(number);
        let minutes = minutes_of_job(group.minutes, index).div_ceil(1 + u64::from(fails));
        let end = (now + minutes).min(group.cancelled_at);
        self.later.extend(fails.then_some((end, number)));
        let machines = places.iter().map(|place| machine_of(&place.node)).collect();
        self.running.push(RunningJob { job: (number, index), places, machines, start: now, end });
        (number, index)
    }
}

//! The expected use of one node over time, and the first gap into which a job fits.

use std::collections::BTreeSet;

use super::{Basis, Moment};
use crate::capacity::{Capacity, Requirement};

/// Amounts of a node's resources. GPUs are in bytes of their memory, by their position in the capacity.
#[derive(Clone, Debug, Default)]
struct NodeLoad {
    cpu_milli: u64,
    memory: u64,
    gpus: Vec<u64>,
}

impl NodeLoad {
    fn combine(&mut self, other: &Self, how: fn(u64, u64) -> u64) {
        self.cpu_milli = how(self.cpu_milli, other.cpu_milli);
        self.memory = how(self.memory, other.memory);
        self.gpus.iter_mut().zip(&other.gpus).for_each(|(own, more)| *own = how(*own, *more));
    }
}

/// What a job needs of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeNeed {
    cpu_milli: u64,
    memory: u64,
    gpus: usize,
    share: Option<u64>,
    /// The positions of the GPUs that it can get together.
    kinds: Vec<Vec<usize>>,
}

impl NodeNeed {
    pub(super) fn new(capacity: &Capacity, requirement: &Requirement) -> Self {
        let (cpu_milli, memory) = capacity.taken_by(requirement);
        let usable = capacity.gpus.iter().filter(|gpu| requirement.gpus > 0 && capacity.is_gpu_available(gpu));
        let position = |uuid: &str| capacity.gpus.iter().position(|gpu| gpu.uuid == uuid);
        let kinds = requirement.kinds(usable).into_iter();
        Self {
            cpu_milli: cpu_milli.into(),
            memory: memory.0,
            gpus: requirement.gpus as usize,
            share: requirement.gpu_share().map(|share| share.0),
            kinds: kinds.map(|kind| kind.iter().filter_map(|gpu| position(&gpu.uuid)).collect()).collect(),
        }
    }
}

pub(super) struct NodeTimeline<'a> {
    capacity: &'a Capacity,
    /// The load from each time on, in milliseconds from now. The first time is 0.
    steps: Vec<(u64, NodeLoad)>,
    /// The end and the load of each job.
    jobs: Vec<(Moment, NodeLoad)>,
    /// The last start of a job that waits for room. One that waits for a quota or for other jobs keeps none.
    kept_until_ms: u64,
}

impl<'a> NodeTimeline<'a> {
    pub(super) fn new(capacity: &'a Capacity) -> Self {
        let idle = NodeLoad { gpus: vec![0; capacity.gpus.len()], ..NodeLoad::default() };
        Self { capacity, steps: vec![(0, idle)], jobs: Vec::new(), kept_until_ms: 0 }
    }

    pub(super) fn keep_room_until(&mut self, start_ms: u64) {
        self.kept_until_ms = self.kept_until_ms.max(start_ms);
    }

    /// Adds a job on the GPUs with these UUIDs.
    pub(super) fn add(&mut self, requirement: &Requirement, gpus: &BTreeSet<String>, start_ms: u64, end: Moment) {
        let (cpu_milli, memory) = self.capacity.taken_by(requirement);
        let share = requirement.gpu_share().map_or(u64::MAX, |share| share.0);
        let gpus = self.capacity.gpus.iter().map(|gpu| if gpus.contains(&gpu.uuid) { share } else { 0 });
        let load = NodeLoad { cpu_milli: cpu_milli.into(), memory: memory.0, gpus: gpus.collect() };
        // A job that is overdue still holds its resources now.
        let end = Moment { in_ms: end.in_ms.max(start_ms.saturating_add(1)), ..end };
        let first = self.split_at(start_ms);
        let last = if end.in_ms == u64::MAX { self.steps.len() } else { self.split_at(end.in_ms) };
        self.steps[first..last].iter_mut().for_each(|(_, used)| used.combine(&load, u64::saturating_add));
        self.jobs.push((end, load));
    }

    /// The first time from `from_ms` on at which the job has room for `duration_ms`, and its GPUs then.
    pub(super) fn first_gap(
        &self,
        need: &NodeNeed,
        from_ms: u64,
        duration_ms: u64,
        may_backfill: bool,
    ) -> Option<(u64, BTreeSet<String>)> {
        let mut first = self.step_at(from_ms);
        'gaps: while let Some((at, load)) = self.steps.get(first) {
            let start_ms = from_ms.max(*at);
            let mut peak = load.clone();
            let counts =
                |at: u64| at.saturating_sub(start_ms) < duration_ms || (!may_backfill && at <= self.kept_until_ms);
            for (step, (_, load)) in self.steps.iter().enumerate().skip(first).take_while(|(_, (at, _))| counts(*at)) {
                peak.combine(load, u64::max);
                if self.free_gpus(need, &peak).is_none() {
                    first = if self.free_gpus(need, load).is_none() { step + 1 } else { first + 1 };
                    continue 'gaps;
                }
            }
            let gpus = self.free_gpus(need, &peak)?.into_iter();
            return Some((start_ms, gpus.map(|at| self.capacity.gpus[at].uuid.clone()).collect()));
        }
        None
    }

    /// The next time after now at which the load changes.
    pub(super) fn next_change_ms(&self) -> Option<u64> {
        self.steps.get(1).map(|(at, _)| *at)
    }

    /// The surest basis for a start at `start_ms`: the job has room even if all jobs with vaguer ends go on.
    pub(super) fn basis(&self, need: &NodeNeed, start_ms: u64) -> Basis {
        let suffices = |basis: &Basis| {
            let mut load = self.steps[self.step_at(start_ms)].1.clone();
            for (_, more) in self.jobs.iter().filter(|(end, _)| end.in_ms <= start_ms && end.basis > *basis) {
                load.combine(more, u64::saturating_add);
            }
            self.free_gpus(need, &load).is_some()
        };
        [Basis::Timeouts, Basis::Progress].into_iter().find(suffices).unwrap_or(Basis::Age)
    }

    /// The positions of the GPUs that the job gets beside `load`. `None` if it does not fit.
    fn free_gpus(&self, need: &NodeNeed, load: &NodeLoad) -> Option<Vec<usize>> {
        if load.cpu_milli.saturating_add(need.cpu_milli) > u64::from(self.capacity.cpu_milli)
            || (need.memory > 0 && load.memory.saturating_add(need.memory) > self.capacity.memory.0)
        {
            return None;
        }
        if need.gpus == 0 {
            return Some(Vec::new());
        }
        let has_room = |at: &&usize| match need.share {
            Some(share) => load.gpus[**at].saturating_add(share) <= self.capacity.gpus[**at].memory.0,
            None => load.gpus[**at] == 0,
        };
        let kind = need.kinds.iter().find(|kind| kind.iter().filter(has_room).count() >= need.gpus)?;
        Some(kind.iter().filter(has_room).take(need.gpus).copied().collect())
    }

    fn step_at(&self, in_ms: u64) -> usize {
        self.steps.partition_point(|(at, _)| *at <= in_ms) - 1
    }

    /// Returns the position of the step that begins at `in_ms`.
    fn split_at(&mut self, in_ms: u64) -> usize {
        let step = self.step_at(in_ms);
        if self.steps[step].0 == in_ms {
            return step;
        }
        self.steps.insert(step + 1, (in_ms, self.steps[step].1.clone()));
        step + 1
    }
}

//! Counts the machines that a pool needs: waiting jobs go into the free room of the nodes first, and the rest into
//! machines of the pool's size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::model::capacity::{Capacity, Gpu, Requirement, Reservation, UnmetRequirement};
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::reuse::ReuseStage;

use super::{Pool, PoolState};
use crate::cluster::view::{NodeView, Presence, View};
use crate::temporary::usable_time;

/// More groups than this fill every pool.
const GROUPS_MAX: usize = 10_000;

/// Jobs that may run on outside machines, and that wait only for room.
#[derive(Clone, Debug)]
pub struct WaitingGroup {
    pub group: GroupId,
    pub spec: Arc<GroupSpec>,
    pub jobs: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// Number of machines that are needed beside the nodes that have joined.
    pub machines: usize,
    /// The allocations whose nodes are up, and whether each has a job.
    pub nodes: BTreeMap<String, bool>,
}

#[must_use]
pub fn waiting_groups(view: &View) -> Vec<WaitingGroup> {
    let waiting = view.groups.iter().filter_map(|(&group, live)| {
        let (record, spec) = (&live.record, &live.record.submitted.as_ref()?.spec);
        let is_ready = spec.requirement.allows_outside()
            && record.stop.is_none()
            && !record.is_on_hold(None)
            && spec.after.iter().all(|dependency| view.has_outcome(dependency.on));
        let jobs = spec.len().saturating_sub(u64::from(record.tally.running) + u64::from(record.tally.ended()));
        let allowed = record.array_limit().map_or(jobs, |limit| limit.saturating_sub(record.tally.running).into());
        // A job that may still find a result needs no machine.
        let queued = live.jobs.values().filter(|job| job.state() == proto::JobState::Queued);
        let must_run = queued.filter_map(ReuseStage::of).filter(|it| it.0 == ReuseStage::Runs);
        let jobs = if is_ready && spec.options.cache.is_some() { must_run.count() as u64 } else { jobs }.min(allowed);
        (is_ready && jobs > 0).then(|| WaitingGroup { group, spec: spec.clone(), jobs })
    });
    waiting.take(GROUPS_MAX).collect()
}

/// The pool that provides machines for a job: the first active one that can, or else the first one that can.
#[must_use]
pub fn pool_for<'a>(pools: &'a [(Pool, PoolState)], spec: &GroupSpec) -> Option<&'a (Pool, PoolState)> {
    let able = pools.iter().filter(|(pool, _)| pool.refusal(&spec.requirement, spec.node_count().min).is_none());
    able.min_by_key(|(pool, state)| !pool.is_active(state))
}

impl Pool {
    /// What a node of the pool will offer, as far as that is known before it runs.
    fn machine(&self) -> Capacity {
        let gpus = (0..self.gpus).map(|index| Gpu { uuid: index.to_string(), ..Gpu::default() }).collect();
        Capacity { cpu_milli: self.cpu_milli, memory: self.memory, gpus, ..Capacity::default() }
    }

    /// Why its machines could not run a job on this number of nodes, as the rest of a sentence that begins with its
    /// name. The kind of the GPUs, Python and data are assumed to fit.
    #[must_use]
    pub fn refusal(&self, requirement: &Requirement, nodes: u32) -> Option<String> {
        let usable = usable_time(Duration::from_secs(self.time_s));
        let has_label =
            |(key, value): (&String, &String)| self.labels.get(key).is_some_and(|has| value.is_empty() || has == value);
        let is_allowed = requirement.allows_outside() && requirement.pool().is_none_or(|name| name == self.name);
        Some(if !is_allowed || !requirement.nodes.is_empty() {
            "is not among the places that the job allows".to_owned()
        } else if requirement.outside_time().is_some_and(|time| time >= usable) {
            format!("takes only jobs that are --interruptible, or have a --timeout below {}s", usable.as_secs())
        } else if !proto::model::labels::user_labels(&requirement.labels).iter().all(has_label) {
            "lacks a label of the job".to_owned()
        } else if !self.machine().fits(&size_of(requirement), &Reservation::default()) {
            let cpus = f64::from(self.cpu_milli) / 1_000.0;
            format!("has machines with only {cpus} CPUs, {} and {} GPUs", self.memory, self.gpus)
        } else if nodes > self.max_nodes {
            format!("has --max-nodes {}", self.max_nodes)
        } else {
            return None;
        })
    }

    /// `waiting` has the requirements that this pool is chosen for, each with the number of jobs and of the nodes of
    /// a job. A job has one rank on each of its nodes, and they are of one site.
    #[must_use]
    pub fn demand(
        &self,
        waiting: &[(&Requirement, u64, u32)],
        me: NodeId,
        nodes: &BTreeMap<NodeId, NodeView>,
    ) -> Demand {
        let up = nodes.iter().filter(|(node, seen)| **node == me || seen.presence() == Presence::Up);
        let up: Vec<&NodeView> = up.map(|(_, seen)| seen).collect();
        let mut room: Vec<_> = up.iter().map(|seen| (*seen, seen.used())).collect();
        let (machine, mut machines) = (self.machine(), Vec::<Reservation>::new());
        for &(requirement, jobs, ranks) in waiting {
            let mut count = jobs * u64::from(ranks);
            let is_near = |seen: &NodeView| ranks == 1 || seen.capacity.pool() == Some(&self.name);
            for (seen, used) in room.iter_mut().filter(|(seen, _)| is_near(seen) && is_open(seen, requirement)) {
                count -= fill(&seen.capacity, used, requirement, count.min(jobs));
            }
            let size = size_of(requirement);
            for index in 0..self.max_nodes as usize {
                if count == 0 {
                    break;
                }
                machines.resize_with(machines.len().max(index + 1), Reservation::default);
                count -= fill(&machine, &mut machines[index], &size, count.min(jobs));
            }
        }
        let own = |seen: &&NodeView| {
            Some((seen.capacity.allocation().filter(|id| self.owns(id))?.to_owned(), seen.used().cpu_milli > 0))
        };
        Demand { machines: machines.len(), nodes: up.iter().filter_map(own).collect() }
    }
}

fn is_open(seen: &NodeView, requirement: &Requirement) -> bool {
    let is_starting = seen.accepting() == proto::cluster::message::Accepting::Starting;
    let lacks = seen.capacity.lacks(requirement, &Reservation::default());
    (is_starting || seen.accepting().takes(requirement)) && lacks.iter().all(UnmetRequirement::is_passing)
}

fn size_of(requirement: &Requirement) -> Requirement {
    let Requirement { cpu_milli, memory, gpus, .. } = *requirement;
    Requirement { cpu_milli: cpu_milli.max(1), memory, gpus, ..Requirement::default() }
}

/// Reserves room for up to `count` jobs. Returns the number that fit.
fn fill(capacity: &Capacity, used: &mut Reservation, requirement: &Requirement, count: u64) -> u64 {
    (0..count).map_while(|_| capacity.reserve(requirement, used).map(|taken| used.add(&taken))).count() as u64
}

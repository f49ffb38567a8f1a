//! Which jobs a worker starts while it keeps room for others: those of the plan that keeps the room, those whose turn
//! comes first, those that take nothing which a claim lacks, and those that end in time.

use std::borrow::Cow;
use std::cmp::Reverse;

use proto::cluster::message::Demand;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::{Capacity, Requirement, Reservation, UnmetRequirement};
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::Now;

use super::Worker;
use super::kept_room::KeptRoom;
use crate::cluster::view::View;
use crate::scheduling::order::{NO_TURN, QueueRank};

/// What a worker knows of a job that it could start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingJob<'a> {
    pub(crate) user: &'a str,
    pub(crate) project: &'a str,
    pub(crate) priority: i32,
    pub(crate) requirement: &'a Requirement,
    pub(crate) is_first: bool,
    /// The coordinator that has sent it, if it is a job that only a plan starts.
    planner: Option<NodeId>,
}

impl<'a> WaitingJob<'a> {
    pub(crate) fn announced(demand: &'a Demand, view: &View) -> Self {
        let Demand { group, user, project, priority, requirement, .. } = demand;
        let is_first = view.is_first(*group);
        Self { user, project, priority: *priority, requirement, is_first, planner: None }
    }

    pub(crate) fn sent_by(self, coordinator: NodeId) -> Self {
        Self { planner: (self.requirement.gpus > 0).then_some(coordinator), ..self }
    }

    /// Whether an administrator or its user has put it before `other`.
    pub(crate) fn is_more_urgent_than(self, other: Self) -> bool {
        let has_priority = self.user == other.user && self.priority > other.priority;
        let has_priority = has_priority && !is_injected(InjectedBug::IgnorePriority);
        !self.requirement.is_preemptible() && if self.is_first == other.is_first { has_priority } else { self.is_first }
    }

    pub(crate) fn offered(group: GroupId, spec: &'a GroupSpec, view: &View) -> Self {
        let GroupSpec { user, project, priority, requirement, .. } = spec;
        let is_first = view.is_first(group);
        Self { user, project, priority: *priority, requirement, is_first, planner: None }
    }
}

impl Worker {
    /// The seconds within which such a job must end, because it would take room that is kept. `None`: it takes none.
    pub(crate) fn time_limit_for(&self, now: Now, job: WaitingJob, view: &View) -> Option<u64> {
        if self.kept.is_empty() || job.requirement.is_preemptible() {
            return None;
        }
        // A job with a claim waits only for those before its own.
        let earlier = self.kept.iter().take_while(|kept| !kept.is_for(job));
        let before = Vec::from_iter(earlier.filter(|kept| comes_first(now, kept, job, view)));
        let limit_s = before.iter().map(|kept| kept.starts_in_s(now)).min()?;
        let needs = Vec::from_iter(before.iter().map(|kept| self.beyond_gpu_holders(&kept.needs)));
        let (capacity, mut used) = self.state_without(&self.victims());
        self.add_waiting(&mut used);
        (!leaves_room(&capacity, used, needs.iter().map(AsRef::as_ref), job.requirement)).then_some(limit_s)
    }

    /// What a claim needs beyond the CPUs and the memory that will come with the GPUs for which it waits. If each running
    /// job has 1 GPU and 4 CPUs, a claim for 2 GPUs and 8 CPUs keeps no CPU idle.
    fn beyond_gpu_holders<'a>(&self, needs: &'a Requirement) -> Cow<'a, Requirement> {
        let Some(UnmetRequirement::GpuBusy { free }) = self.capacity.lacks_gpu(needs, &self.used) else {
            return Cow::Borrowed(needs);
        };
        let missing = needs.gpus - free;
        let holders = self.slots.values().map(|slot| &slot.spec.requirement).filter(|held| held.gpus > 0);
        let cpu_milli = holders.clone().map(|held| held.cpu_milli / held.gpus).min().unwrap_or(0);
        let bytes = holders.map(|held| held.memory.0 / u64::from(held.gpus)).min().unwrap_or(0);
        let mut rest = needs.clone();
        rest.cpu_milli = rest.cpu_milli.saturating_sub(cpu_milli.saturating_mul(missing));
        rest.memory.0 = rest.memory.0.saturating_sub(bytes.saturating_mul(missing.into()));
        Cow::Owned(rest)
    }
}

fn comes_first(now: Now, kept: &KeptRoom, job: WaitingJob, view: &View) -> bool {
    if job.planner.is_some_and(|planner| kept.is_planned_by(planner, view)) {
        return false;
    }
    if (kept.claim.user.as_str(), kept.turn.is_first.0) == (job.user, job.is_first) && kept.priority != job.priority {
        return !kept.turn.is_preemptible && kept.priority > job.priority;
    }
    // A job that holds a turn has a claim of its own.
    let turn = QueueRank {
        is_preemptible: false,
        is_first: Reverse(job.is_first),
        turn_since_unix_ms: NO_TURN,
        share: if kept.claim.user == job.user {
            u64::MAX
        } else {
            view.share_of(now.unix_ms, &view.ledger, job.user, false)
        },
        group: kept.turn.group,
    };
    kept.turn <= turn
}

/// Whether `job` fits beside the `claims` that fit, and takes nothing that the others lack.
pub(super) fn leaves_room<'a>(
    capacity: &Capacity,
    mut used: Reservation,
    claims: impl Iterator<Item = &'a Requirement>,
    job: &Requirement,
) -> bool {
    if !capacity.fits(job, &used) {
        return false;
    }
    let mut lacking = Vec::new();
    for claim in claims {
        match capacity.reserve(claim, &used) {
            Some(reservation) => used.add(&reservation),
            None => lacking.push(claim),
        }
    }
    capacity.fits(job, &used) && lacking.iter().all(|claim| capacity.may_overtake(job, claim, &used))
}

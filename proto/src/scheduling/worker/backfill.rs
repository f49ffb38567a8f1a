//! Which jobs a worker starts while it keeps room for others: those whose turn comes first, those that take nothing
//! which a claim lacks, and those that end in time.

use super::Worker;
use super::kept_room::{KeptRoom, leaves_room};
use crate::capacity::{Requirement, Reservation, UnmetRequirement};
use crate::core_io::Now;
use crate::id::GroupId;
use crate::injected_bug::{InjectedBug, is_injected};
use crate::job::GroupSpec;
use crate::message::Demand;
use crate::scheduling::seniority::Seniority;
use crate::view::View;

/// What a worker knows of a job that it could start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingJob<'a> {
    pub(crate) user: &'a str,
    pub(crate) project: &'a str,
    pub(crate) priority: i32,
    pub(crate) requirement: &'a Requirement,
    pub(crate) is_first: bool,
}

impl<'a> WaitingJob<'a> {
    pub(crate) fn announced(demand: &'a Demand, view: &View) -> Self {
        let Demand { group, user, project, priority, requirement, .. } = demand;
        let is_first = view.is_first(*group);
        Self { user, project, priority: *priority, requirement, is_first }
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
        Self { user, project, priority: *priority, requirement, is_first }
    }
}

impl Worker {
    /// The seconds within which such a job must end, because it would take room that is kept. `None`: it takes none.
    pub(crate) fn time_limit_for(&self, now: Now, job: WaitingJob, view: &View) -> Option<u64> {
        let before = self.claims_before(now, job, view);
        if before.is_empty() {
            return None;
        }
        let (capacity, used) = self.state_without(&self.victims());
        if leaves_room(&capacity, used, before.iter().map(|&at| &self.kept[at].needs), job.requirement) {
            return None;
        }
        before.iter().map(|&at| self.kept[at].starts_in_s(now)).min()
    }

    /// Such a job would fit now, but the room is kept. From now on, the claims for which it idles keep their turn.
    pub(super) fn note_kept_out(&mut self, now: Now, job: WaitingJob, view: &View) {
        let before = self.claims_before(now, job, view);
        if before.iter().all(|&at| self.kept[at].is_holding) {
            return;
        }
        let (capacity, used) = self.state_without(&self.victims());
        let needs = |count: usize| before[..count].iter().map(|&at| &self.kept[at].needs);
        let count =
            (1..=before.len()).find(|&count| !leaves_room(&capacity, used.clone(), needs(count), job.requirement));
        if let Some(count) = count {
            self.hold(now, before[count - 1], view);
        }
    }

    /// The places of the claims that come before `job`. A job with a claim waits only for those before its own.
    fn claims_before(&self, now: Now, job: WaitingJob, view: &View) -> Vec<usize> {
        if job.requirement.is_preemptible() {
            return Vec::new();
        }
        let earlier = self.kept.iter().take_while(|kept| !kept.is_for(job));
        let is_before = |kept: &KeptRoom| comes_first(now, kept, job, || self.has_gpus_for(&kept.needs), view);
        earlier.enumerate().filter(|(_, kept)| is_before(kept)).map(|(at, _)| at).collect()
    }

    /// Whether GPUs are free for `claim`, so that it lacks at most CPUs or memory.
    fn has_gpus_for(&self, claim: &Requirement) -> bool {
        let is_of_gpus = |unmet: &UnmetRequirement| matches!(unmet, UnmetRequirement::GpuBusy { .. });
        claim.gpus > 0 && !self.capacity.lacks(claim, &self.used).iter().any(is_of_gpus)
    }
}

fn comes_first(now: Now, kept: &KeptRoom, job: WaitingJob, has_gpus: impl Fn() -> bool, view: &View) -> bool {
    let claim = &kept.claim;
    if claim.requirement.is_preemptible() || kept.coordinator.is_none() {
        return !claim.requirement.is_preemptible();
    }
    if kept.is_first != job.is_first {
        return kept.is_first;
    }
    if claim.user == job.user && kept.priority != job.priority {
        return kept.priority > job.priority;
    }
    // Only claims have an age. Otherwise an old job would get room that its user's higher priorities do not get.
    let own = Seniority::new(now, job.user, now.unix_ms, view);
    let theirs = Seniority::new(now, &claim.user, kept.since_unix_ms(), view);
    // Without the shares, a user with many large jobs would get every node that becomes free.
    kept.is_holding
        || theirs.share <= own.share
        || theirs.passes(own)
        || (job.requirement.gpus == 0 && has_gpus())
        || needs_scarce_gpus(&claim.requirement, job.requirement, view)
}

/// Whether `claim` can use at most half of the GPUs that `job` can use, because it needs more memory or one model.
fn needs_scarce_gpus(claim: &Requirement, job: &Requirement, view: &View) -> bool {
    let usable = |requirement: &Requirement| -> usize {
        let able =
            view.nodes.iter().filter(|&(&node, _)| view.lacks(node, requirement, &Reservation::default()).is_empty());
        able.map(|(_, seen)| seen.capacity.gpus.iter().filter(|gpu| requirement.accepts(gpu)).count()).sum()
    };
    let is_choosier = claim.gpu_memory > job.gpu_memory || (claim.gpu_model().is_some() && job.gpu_model().is_none());
    claim.gpus > 0 && job.gpus > 0 && is_choosier && 2 * usable(claim) <= usable(job)
}

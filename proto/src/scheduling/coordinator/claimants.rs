//! Which waiting jobs claim room, on how many nodes, and which nodes could give it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Coordinator;
use crate::backlog::Class;
use crate::capacity::{Requirement, Reservation, UnmetRequirement};
use crate::core_io::Now;
use crate::feature::Feature;
use crate::id::{GroupId, JobId, NodeId};
use crate::job::GroupSpec;
use crate::pull::{SmallestDemand, is_busy};
use crate::record::rank;
use crate::round::{NodeCount, NodeKind};
use crate::scheduling::seniority::waiting_since;
use crate::view::View;

/// Maximum numbers of waiting groups that are checked: of one class, and in all.
const OF_CLASS_MAX: usize = 4;
const CHECKED_MAX: usize = 64;
/// A class claims up to this part of the nodes that could run it, but two in any case. Its user's share rises only when
/// its jobs start, so it would otherwise empty the whole cluster at once.
const CLAIMED_DIVISOR: usize = 4;

/// A job on several nodes, or the first group of a class of jobs on one node.
pub(super) struct Claimant<'a> {
    pub(super) job: JobId,
    pub(super) spec: &'a GroupSpec,
    /// `None` for a job on several nodes.
    pub(super) class: Option<Arc<Class>>,
}

/// A node that could run the job, or one of its ranks.
pub(super) struct AbleNode<'a> {
    pub(super) node: NodeId,
    pub(super) kind: NodeKind<'a>,
    /// According to its advert.
    pub(super) is_free: bool,
    /// Whether smaller jobs could take what the job lacks there, before enough of it is free.
    pub(super) can_be_passed: bool,
    pub(super) guesses_times: bool,
}

/// The nodes for which the jobs of each user wait with a claim, by its GPUs: 0, 1, or 2 for more.
#[derive(Default)]
pub(super) struct ClaimedNodes<'a>(BTreeMap<(&'a str, u32), BTreeSet<NodeId>>);

impl<'a> ClaimedNodes<'a> {
    /// Returns false if an earlier job of the user waits for all these nodes already. A claim for at most one GPU gathers
    /// none, so it does not count for a job with more, which would otherwise wait for the whole of an older array.
    pub(super) fn add(&mut self, spec: &'a GroupSpec, able: &[AbleNode]) -> bool {
        let mut is_first = false;
        for gpus in 0..=spec.whole_requirement().gpus.min(2) {
            let nodes = self.0.entry((&spec.user, gpus)).or_default();
            let before = nodes.len();
            nodes.extend(able.iter().map(|it| it.node));
            is_first = nodes.len() > before;
        }
        is_first
    }
}

fn can_be_passed(requirement: &Requirement, unmet: &UnmetRequirement, smallest: SmallestDemand) -> bool {
    match *unmet {
        UnmetRequirement::CpuBusy { free } => {
            free > 0 || smallest.cpu_milli.is_some_and(|it| it < requirement.cpu_milli)
        }
        UnmetRequirement::GpuBusy { .. } => {
            requirement.gpus > 1
                || smallest.gpu_milli.is_some_and(|it| it < requirement.gpu_milli())
                || smallest.gpu_memory.is_some_and(|it| it < requirement.gpu_memory)
                || (smallest.takes_any_model && requirement.gpu_model().is_some())
        }
        _ => true,
    }
}

impl Coordinator {
    /// The jobs that may claim room, in their order. The first of each user comes before the second of any.
    pub(super) fn claimants<'a>(&self, now: Now, view: &'a View) -> Vec<Claimant<'a>> {
        let order = |class: &Class| (class.requirement.is_preemptible(), !class.is_first, class.priority);
        let mut groups = Vec::new();
        for (class, queue) in self.spanning.classes() {
            groups.extend(queue.in_turn(now, view).take(OF_CLASS_MAX).map(|group| (order(class), group, None)));
        }
        for (class, queue) in self.backlog.classes() {
            let first = queue.in_turn(now, view).next().filter(|_| !class.requirement.is_preemptible());
            let first = first.filter(|it| class.is_first || view.may_reserve(now, it.unix_ms()));
            groups.extend(first.map(|group| (order(class), group, Some(class))));
        }
        // A quota idles for its first job, so that must not wait for its user's other jobs.
        let is_head = |group: GroupId| self.quota_heads.iter().any(|head| head.group == group);
        let since = |group: GroupId| waiting_since(now.unix_ms, group, view.last_start_unix_ms(group), view);
        groups.sort_by_cached_key(|&(order, group, _)| (order, !is_head(group), since(group), group));
        let mut of_user = BTreeMap::new();
        let claimants = groups.into_iter().filter_map(|(_, group, class)| {
            let spec = view.spec(group)?;
            let member = self.groups.get(&group)?.jobs.queued().iter().next()?;
            let job = if class.is_some() { JobId::only(group) } else { JobId { group, member } };
            let place: &mut usize = of_user.entry(&spec.user).or_default();
            *place += 1;
            Some((*place, Claimant { job, spec, class: class.cloned() }))
        });
        let mut claimants = Vec::from_iter(claimants);
        claimants.sort_by_key(|&(place, _)| place);
        claimants.into_iter().take(CHECKED_MAX).map(|(_, claimant)| claimant).collect()
    }

    /// The number of nodes to claim, of `able` ones, if the quotas allow this number. `None` if that is too few.
    pub(super) fn claim_size(&self, claimant: &Claimant, able: usize, allowed: u64) -> Option<NodeCount> {
        let within_quotas = |count: u64| u32::try_from(count.min(allowed)).unwrap_or(u32::MAX);
        let size = if let Some(class) = &claimant.class {
            let most = able.min((able / CLAIMED_DIVISOR).max(2)) as u64;
            let count = within_quotas(self.backlog.queue(class)?.jobs.min(most));
            NodeCount { min: count.max(1), max: count }
        } else {
            let NodeCount { min, max } = claimant.spec.node_count();
            NodeCount { min: min.max(1), max: within_quotas(max.into()) }
        };
        (able > 0 && size.min <= size.max).then_some(size)
    }

    /// The nodes that could run the job if they were idle, and of whose kind there are enough, the best first.
    pub(super) fn able_nodes<'a>(
        &self,
        now: Now,
        Claimant { job, spec, class }: &Claimant,
        own: &Reservation,
        view: &'a View,
    ) -> Vec<AbleNode<'a>> {
        let requirement = &spec.requirement;
        let mut able = Vec::new();
        for (&node, seen) in view.nodes.iter().filter(|(_, seen)| seen.connected) {
            let used = if node == view.me { own.clone() } else { seen.used() };
            let lacks = view.lacks(node, requirement, &used);
            let guesses_times = seen.has(Feature::Reservations);
            // An earlier release would keep the room for a job on one node even from that job.
            let is_fit = if class.is_some() {
                guesses_times
                    && self.may_get(now, node, (job.group, spec), view)
                    && self.home_of(now, job.group, view).is_none_or(|home| home == node)
            } else {
                self.groups.get(&job.group).is_some_and(|it| !it.is_unfit(node, now, self.node_came_at))
                    && view.missing_feature(node, spec).is_none()
                    && !view.is_booked_against(now.unix_ms, node, spec)
            };
            if is_fit
                && lacks.iter().all(is_busy)
                && view.admits(node, &spec.user, requirement)
                && seen.capacity.has_disk_for(spec)
            {
                let wastes_gpu = requirement.gpus == 0 && !seen.capacity.gpus.is_empty();
                let load = u64::from(used.cpu_milli) * 4 / u64::from(seen.capacity.cpu_milli.max(1));
                let found = AbleNode {
                    node,
                    kind: if class.is_some() { NodeKind::default() } else { seen.capacity.kind(requirement) },
                    is_free: lacks.is_empty(),
                    can_be_passed: lacks.iter().any(|it| can_be_passed(requirement, it, self.gatherings.smallest))
                        || lacks.len() > 1
                        || class.as_ref().is_some_and(|class| class.is_first),
                    guesses_times,
                };
                let is_worse = (seen.capacity.lacks_namespaces_for(spec), wastes_gpu);
                able.push(((is_worse, load, Reverse(rank(job.group, node))), found));
            }
        }
        able.sort_by_key(|(score, _)| *score);
        let kinds: Vec<NodeKind> = able.iter().map(|(_, it)| it.kind).collect();
        let are_enough = |kind| kinds.iter().filter(|other| **other == kind).count() >= spec.node_count().min as usize;
        able.into_iter().map(|(_, it)| it).filter(|it| are_enough(it.kind)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{TWO, spec};

    #[test]
    fn only_the_first_job_of_a_user_claims_the_same_nodes_but_one_gpu_hides_no_larger_job() {
        let able = [AbleNode {
            node: TWO,
            kind: NodeKind::default(),
            is_free: false,
            can_be_passed: true,
            guesses_times: true,
        }];
        for (gpus, may_wait) in
            [([1, 1, 4], [true, false, true]), ([4, 1, 8], [true, false, false]), ([0, 1, 0], [true, true, false])]
        {
            let specs =
                gpus.map(|gpus| GroupSpec { requirement: Requirement { gpus, ..spec(1).requirement }, ..spec(1) });
            let mut claimed = ClaimedNodes::default();
            assert_eq!(specs.each_ref().map(|spec| claimed.add(spec, &able)), may_wait, "{gpus:?}");
        }
    }
}

//! Chooses the node for a job: the one with the best score among those where the job fits now.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use proto::history::record::rank;
use proto::model::capacity::{Requirement, Reservation};
use proto::model::gpus::{GpuRanking, GpuSpeed};
use proto::model::id::{GroupId, NodeId};
use proto::model::job::{GroupSpec, PREFERRED};

use crate::cluster::view::{NodeView, View};

/// The free resources of every node while a set of jobs is placed.
#[derive(Debug)]
pub(crate) struct Rooms<'a> {
    used: BTreeMap<NodeId, Reservation>,
    /// The largest number of free CPUs on any node at the beginning, in thousandths.
    cpu_free_max: u32,
    view: &'a View,
    now_unix_ms: u64,
}

/// Unit in bytes for counting a job's input that is already on a node. A gigabit network transfers this amount in an
/// eighth of a second. Smaller differences are no reason to prefer a node.
const NEAR_STEP: u64 = 16 << 20;

/// The score of a node; the smallest is the best. In this order: preferred, a GPU that is shared already, faster
/// GPUs, less spare GPU memory, no unused GPU, more input already there, namespaces if it needs them, fewer GPUs, fewer
/// free GPUs, low load in steps of 25%, the bundle already there, exact load, this node itself, rendezvous rank.
type NodeScore = (
    bool,
    Reverse<(bool, GpuSpeed, Reverse<u64>)>,
    bool,
    Reverse<u64>,
    (bool, (usize, usize), u64),
    bool,
    u64,
    bool,
    Reverse<[u8; 32]>,
);

/// The smallest is the best: the node that the job prefers, then one that is booked for it, then the fewest GPUs if the job
/// never ends, then the best score.
pub(crate) type NodePreference = (bool, bool, usize, NodeScore);

/// The nodes where one more job of a group fits, the best first.
pub(crate) struct Candidates<'a> {
    group: GroupId,
    spec: &'a GroupSpec,
    ranking: GpuRanking,
    heap: BinaryHeap<Reverse<(NodePreference, NodeId)>>,
}

impl<'a> Rooms<'a> {
    /// Uses the reservations in the adverts of other nodes. For this node, `own_planned` is more current.
    pub(crate) fn new(view: &'a View, now_unix_ms: u64, own_planned: Reservation) -> Self {
        let mut used: BTreeMap<NodeId, Reservation> =
            view.nodes.iter().map(|(&node, seen)| (node, seen.used())).collect();
        used.insert(view.me, own_planned);
        let free = |(node, seen): (&NodeId, &NodeView)| seen.capacity.cpu_milli.saturating_sub(used[node].cpu_milli);
        let cpu_free_max = view.nodes.iter().map(free).max().unwrap_or(0);
        Self { used, cpu_free_max, view, now_unix_ms }
    }

    /// Subtracts resources for a job that was assigned to `node`, if the node's advert does not include it yet.
    /// `version` is the version of the advert when the job was offered.
    pub(crate) fn promise(&mut self, node: NodeId, version: (u64, u64), requirement: &Requirement) {
        if node != self.view.me && self.view.nodes.get(&node).is_some_and(|seen| seen.version() <= version) {
            self.take(node, requirement);
        }
    }

    /// Whether a job with this requirement may fit on some node. This quick check can return true although no node has
    /// room.
    pub(crate) fn may_fit(&self, requirement: &Requirement) -> bool {
        requirement.cpu_milli <= self.cpu_free_max
    }

    /// Whether any node has room for a job with this requirement, except for nodes for which `avoid` returns true.
    pub(crate) fn has_room(&self, requirement: &Requirement, avoid: &dyn Fn(NodeId) -> bool) -> bool {
        self.view.nodes.iter().filter(|(_, seen)| seen.connected).any(|(&node, seen)| {
            let used = &self.used[&node];
            seen.capacity.fits(requirement, used) && !avoid(node) && self.view.lacks(node, requirement, used).is_empty()
        })
    }

    /// The nodes where jobs of `spec` fit.
    pub(crate) fn candidates(
        &self,
        group: GroupId,
        spec: &'a GroupSpec,
        avoid: &dyn Fn(NodeId) -> bool,
    ) -> Candidates<'a> {
        let ranking = if spec.requirement.gpus > 0 { gpu_ranking(self.view) } else { GpuRanking::default() };
        let mut candidates = Candidates { group, spec, ranking, heap: BinaryHeap::new() };
        for (&node, seen) in self.view.nodes.iter().filter(|(_, seen)| seen.connected) {
            let used = &self.used[&node];
            // The cheapest checks come first, because most nodes of a busy cluster are full.
            if seen.capacity.fits(&spec.requirement, used)
                && seen.capacity.has_disk_for(spec)
                && !avoid(node)
                && self.view.lacks(node, &spec.requirement, used).is_empty()
            {
                self.add_candidate(&mut candidates, node, seen);
            }
        }
        candidates
    }

    /// Returns the best node for one more job and reserves its resources. `None` if the job does not fit anywhere now.
    pub(crate) fn choose(&mut self, candidates: &mut Candidates<'a>) -> Option<NodeId> {
        let Reverse((_, best)) = candidates.heap.pop()?;
        self.take(best, &candidates.spec.requirement);
        let (seen, used) = (&self.view.nodes[&best], &self.used[&best]);
        let requirement = &candidates.spec.requirement;
        let kept = self.view.kept_for_gpus(best, requirement, used);
        if seen.capacity.fits(requirement, used) && seen.capacity.lacks_beside(requirement, used, &kept).is_empty() {
            self.add_candidate(candidates, best, seen);
        }
        Some(best)
    }

    fn add_candidate(&self, candidates: &mut Candidates, node: NodeId, seen: &NodeView) {
        let job = (candidates.group, candidates.spec);
        let best = preference((self.view, &candidates.ranking), self.now_unix_ms, job, (node, seen), &self.used[&node]);
        candidates.heap.push(Reverse((best, node)));
    }

    fn take(&mut self, node: NodeId, requirement: &Requirement) {
        let used = self.used.entry(node).or_default();
        match self.view.nodes.get(&node).and_then(|seen| seen.capacity.reserve(requirement, used)) {
            Some(reservation) => used.add(&reservation),
            // The assignment exists although it does not fit. Count its CPUs, so that nothing more is assigned.
            None => used.cpu_milli = used.cpu_milli.saturating_add(requirement.cpu_milli),
        }
    }
}

impl Candidates<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }
}

/// The ranking among the GPUs of all nodes that could get a job now.
pub(crate) fn gpu_ranking(view: &View) -> GpuRanking {
    GpuRanking::among(view.nodes.values().filter(|seen| seen.connected).flat_map(|seen| &seen.capacity.gpus))
}

/// All nodes have the same preferences for a job, so the list of the queue names the nodes that its coordinator chooses.
pub(crate) fn preference(
    (view, ranking): (&View, &GpuRanking),
    now_unix_ms: u64,
    (group, spec): (GroupId, &GroupSpec),
    (node, seen): (NodeId, &NodeView),
    used: &Reservation,
) -> NodePreference {
    let coordinator = view.groups.get(&group).and_then(|live| live.record.claim).map_or(view.me, |it| it.coordinator);
    let is_other = spec.near.get(&node) != Some(&PREFERRED);
    let score = score((group, spec), (node, seen), used, ranking, coordinator);
    let blocked_gpus = if spec.stays() && spec.requirement.gpus > 0 { seen.capacity.gpus.len() } else { 0 };
    (is_other, !view.is_booked_for(now_unix_ms, node, spec), blocked_gpus, score)
}

fn score(
    (group, spec): (GroupId, &GroupSpec),
    (node, seen): (NodeId, &NodeView),
    used: &Reservation,
    ranking: &GpuRanking,
    me: NodeId,
) -> NodeScore {
    let chosen = seen.capacity.best_gpus(&spec.requirement, used);
    let spare_memory = chosen.iter().map(|gpu| spec.requirement.spare_memory_of(gpu)).sum();
    let has_bundle = spec.bundle.is_none_or(|bundle| {
        node == me || seen.advert.as_ref().is_some_and(|advert| advert.has_bundle(bundle.manifest))
    });
    let near = spec.near.get(&node).map_or(0, |bytes| bytes.0 / NEAR_STEP);
    let load_milli = u64::from(used.cpu_milli) * 1_000 / u64::from(seen.capacity.cpu_milli.max(1));
    // Keep nodes with GPUs free for jobs that need them.
    let wastes_gpu = spec.requirement.gpus == 0 && !seen.capacity.gpus.is_empty();
    let rank = Reverse(rank(group, node));
    let is_other = spec.near.get(&node) != Some(&PREFERRED);
    let speed = ranking.speed_of_all(&chosen);
    let gpus = Reverse((seen.capacity.fills_shared_gpu(&spec.requirement, used), speed, Reverse(spare_memory)));
    // Small jobs fill the small nodes first, and one after the other, so that whole nodes stay free for large jobs.
    let free_gpus = seen.capacity.gpus.len().saturating_sub(used.cards().len());
    let load = (
        seen.capacity.lacks_namespaces_for(spec),
        if spec.requirement.gpus == 0 { (0, 0) } else { (seen.capacity.gpus.len(), free_gpus) },
        load_milli / 250,
    );
    (is_other, gpus, wastes_gpu, Reverse(near), load, !has_bundle, load_milli, node != me, rank)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{ME, THREE, TWO, capacity, group, spec, view};
    use proto::model::capacity::Capacity;
    use proto::model::size::ByteSize;

    /// The nodes chosen for jobs of `spec`, in order, if nothing else runs.
    fn places(spec: &GroupSpec, view: &View, jobs: usize) -> Vec<NodeId> {
        let mut rooms = Rooms::new(view, 0, Reservation::default());
        let mut candidates = rooms.candidates(group(7), spec, &|_| false);
        std::iter::from_fn(|| rooms.choose(&mut candidates)).take(jobs).collect()
    }

    fn reading(near: &[(NodeId, u64)]) -> GroupSpec {
        let near = near.iter().map(|&(node, bytes)| (node, ByteSize(bytes))).collect();
        GroupSpec { near, ..spec(1_000) }
    }

    #[test]
    fn a_job_goes_to_the_node_with_most_of_its_input_until_that_is_full() {
        let view = view(&[TWO, THREE]);
        assert_eq!(places(&reading(&[]), &view, 1), [ME], "without input, this node comes first");
        let spec = reading(&[(TWO, 64 << 20), (THREE, 1 << 30)]);
        assert_eq!(places(&spec, &view, 10), [[THREE; 4].as_slice(), &[TWO; 4], &[ME; 2]].concat());
    }

    #[test]
    fn small_inputs_are_ignored_and_full_nodes_are_not_chosen() {
        let mut view = view(&[TWO]);
        let nothing = places(&reading(&[]), &view, 8);
        assert_eq!(places(&reading(&[(TWO, NEAR_STEP - 1)]), &view, 8), nothing);
        assert_eq!(places(&reading(&[(TWO, NEAR_STEP)]), &view, 4), [TWO; 4]);
        view.nodes.get_mut(&TWO).expect("a peer").capacity = capacity(500);
        assert_eq!(places(&reading(&[(TWO, 1 << 30)]), &view, 1), [ME]);
    }

    #[test]
    fn a_job_that_may_continue_prefers_nodes_with_namespaces() {
        let mut view = view(&[TWO]);
        let facts = &mut view.nodes.get_mut(&ME).expect("this node").capacity.facts;
        facts.insert(proto::model::capacity::NO_NAMESPACES_FACT.to_owned(), String::new());
        assert_eq!(places(&spec(1_000), &view, 1), [ME]);
        assert_eq!(places(&GroupSpec { retries: 1, ..spec(1_000) }, &view, 5), [TWO, TWO, TWO, TWO, ME]);
    }

    fn with_gpus(view: &mut View, node: NodeId, gflops: &[u32]) {
        let gpu = |(at, &gflops): (usize, &u32)| proto::Gpu { uuid: at.to_string(), gflops, ..proto::Gpu::default() };
        let capacity = Capacity { gpus: gflops.iter().enumerate().map(gpu).collect(), ..capacity(4_000) };
        view.nodes.get_mut(&node).expect("a node").capacity = capacity;
    }

    #[test]
    fn gpu_jobs_get_the_fastest_gpus_and_other_jobs_avoid_them() {
        let mut view = view(&[TWO, THREE]);
        with_gpus(&mut view, TWO, &[15, 1]);
        with_gpus(&mut view, THREE, &[10, 10]);
        let mut wants = spec(1_000);
        assert_eq!(places(&wants, &view, 4), [ME; 4]);
        wants.requirement.gpus = 1;
        assert_eq!(places(&wants, &view, 9), [TWO, THREE, THREE, TWO]);
        wants.requirement.gpus = 2;
        assert_eq!(places(&wants, &view, 9), [THREE, TWO]);
    }

    #[test]
    fn a_server_without_vulkan_comes_before_a_measured_desktop() {
        use crate::test_support::real_models::model;
        let mut view = view(&[TWO, THREE]);
        let server = proto::Gpu { gflops: 0, ..model("H100") };
        for (node, gpu) in [(ME, model("GTX1050")), (TWO, server), (THREE, model("RTX4090"))] {
            view.nodes.get_mut(&node).expect("a node").capacity.gpus = vec![gpu];
        }
        let mut wants = spec(1_000);
        wants.requirement.gpus = 1;
        assert_eq!(places(&wants, &view, 9), [TWO, THREE, ME]);
    }

    #[test]
    fn small_gpu_jobs_fill_one_node_before_they_use_an_equal_one() {
        let mut view = view(&[TWO, THREE]);
        with_gpus(&mut view, TWO, &[19_400; 3]);
        with_gpus(&mut view, THREE, &[19_300; 2]);
        let mut wants = spec(1_000);
        wants.requirement.gpus = 1;
        assert_eq!(places(&wants, &view, 9), [THREE, THREE, TWO, TWO, TWO]);
    }

    #[test]
    fn among_equally_busy_nodes_the_one_with_the_bundle_is_chosen() {
        let mut view = view(&[TWO, THREE]);
        view.nodes.get_mut(&ME).expect("this node").capacity = capacity(0);
        let bundle = proto::model::job::BundleRef { manifest: proto::ContentId([4; 32]), total_bytes: 5, files: 6 };
        let with_bundle = |cpu_milli| GroupSpec { bundle: Some(bundle), ..spec(cpu_milli) };
        for (has_it, other) in [(TWO, THREE), (THREE, TWO)] {
            for (node, bundles) in [(has_it, vec![[4; 8]]), (other, Vec::new())] {
                view.nodes.get_mut(&node).and_then(|seen| seen.advert.as_mut()).expect("heard").bundles = bundles;
            }
            assert_eq!(places(&with_bundle(1_000), &view, 4), [has_it, other, has_it, other]);
            assert_eq!(
                places(&with_bundle(100), &view, 10),
                [has_it; 10],
                "load differences below a quarter do not count"
            );
        }
    }

    #[test]
    fn assigned_jobs_count_until_the_advert_includes_them() {
        let view = view(&[TWO]);
        let requirement = spec(1_000).requirement;
        for (version, left) in [((1, 0), 4), ((1, 1), 2), ((1, 2), 2)] {
            let mut rooms = Rooms::new(&view, 0, Reservation { cpu_milli: 4_000, ..Reservation::default() });
            for node in [TWO, TWO, ME] {
                rooms.promise(node, version, &requirement);
            }
            let spec = spec(1_000);
            let mut candidates = rooms.candidates(group(7), &spec, &|_| false);
            let chosen: Vec<NodeId> = std::iter::from_fn(|| rooms.choose(&mut candidates)).collect();
            assert_eq!(chosen, vec![TWO; left], "promised with {version:?}");
            assert!(!rooms.has_room(&requirement, &|_| false));
        }
    }

    #[test]
    fn the_quick_check_finds_whether_any_node_may_have_room() {
        let view = view(&[TWO]);
        let asks = |cpu_milli| spec(cpu_milli).requirement;
        let rooms = Rooms::new(&view, 0, Reservation { cpu_milli: 4_000, ..Reservation::default() });
        assert!(rooms.may_fit(&asks(4_000)) && !rooms.may_fit(&asks(4_001)));
        assert!(rooms.has_room(&asks(4_000), &|_| false) && !rooms.has_room(&asks(4_001), &|_| false));
        assert!(!rooms.has_room(&asks(1_000), &|node| node == TWO), "this node is full and the other one is avoided");
        let spec = spec(1_000);
        assert!(rooms.candidates(group(7), &spec, &|node| node == TWO).is_empty());
    }
}

//! The CPUs and the memory that jobs without GPUs leave for the free GPUs of a node. One array of such jobs would
//! otherwise make all GPUs of a lab unusable.

use proto::cluster::message::Accepting;
use proto::model::capacity::{Requirement, Reservation};
use proto::model::id::NodeId;
use proto::model::size::ByteSize;

use crate::cluster::view::{NodeView, View};

/// The labels with what the owner of a node keeps for each free GPU: thousandths of a CPU, and bytes.
pub const CPUS_PER_GPU_LABEL: &str = "fnode.gpu/kept-cpus";
pub const MEMORY_PER_GPU_LABEL: &str = "fnode.gpu/kept-memory";
/// The defaults. They are lower if they would take more than half of the node.
const CPU_MILLI_PER_GPU: u64 = 4_000;
const MEMORY_PER_GPU: u64 = 16 << 30;

impl NodeView {
    fn headroom(&self, used: &Reservation) -> Reservation {
        let capacity = &self.capacity;
        if capacity.gpus.is_empty() {
            return Reservation::default();
        }
        let taken = used.cards();
        let free = capacity.gpus.iter().filter(|gpu| !taken.contains(&gpu.uuid) && capacity.is_gpu_available(gpu));
        let free = free.count() as u64;
        let kept = |label: &str, default: u64, all: u64| {
            let chosen = capacity.labels.get(label).and_then(|text| text.parse().ok());
            chosen.unwrap_or(default.min(all / 2 / capacity.gpus.len() as u64)).saturating_mul(free)
        };
        let cpu_milli = kept(CPUS_PER_GPU_LABEL, CPU_MILLI_PER_GPU, capacity.cpu_milli.into());
        let memory = ByteSize(kept(MEMORY_PER_GPU_LABEL, MEMORY_PER_GPU, capacity.memory.0));
        Reservation { cpu_milli: u32::try_from(cpu_milli).unwrap_or(u32::MAX), memory, ..Reservation::default() }
    }

    fn has_idle_room_for(&self, requirement: &Requirement) -> bool {
        let idle = Reservation::default();
        self.capacity.fits(requirement, &idle)
            && self.capacity.lacks_beside(requirement, &idle, &self.headroom(&idle)).is_empty()
    }
}

impl View {
    /// What such a job must leave free on `node` while `used` is reserved. That is nothing if it needs a GPU, is
    /// preemptible, names its nodes, or would otherwise fit only on nodes on which such jobs fail, or on none.
    #[must_use]
    pub fn kept_for_gpus(&self, node: NodeId, requirement: &Requirement, used: &Reservation) -> Reservation {
        let is_exempt = requirement.gpus > 0 || requirement.cpu_milli == 0 || !requirement.nodes.is_empty();
        let Some(seen) = self.nodes.get(&node).filter(|seen| !is_exempt && !seen.capacity.gpus.is_empty()) else {
            return Reservation::default();
        };
        let has_room = |(&other, seen): (&NodeId, &NodeView)| {
            self.is_up(other)
                && seen.accepting() == Accepting::Yes
                && seen.has_idle_room_for(requirement)
                && !self.failures.is_suspect_for(other, requirement)
        };
        // One other node is not enough for a job on several.
        let can_run =
            seen.has_idle_room_for(requirement) || (!requirement.flags.has_ranks && self.nodes.iter().any(has_room));
        if can_run && !requirement.is_preemptible() { seen.headroom(used) } else { Reservation::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{ME, TWO, changed, spec, view};
    use proto::model::capacity::Gpu;

    /// This node has 16 CPUs, 8 GiB and two GPUs. The other one has `other` CPUs.
    fn lab(other: u32) -> View {
        let mut view = view(&[TWO]);
        view.nodes.get_mut(&TWO).unwrap().capacity.cpu_milli = other * 1_000;
        let own = &mut view.nodes.get_mut(&ME).unwrap().capacity;
        own.cpu_milli = 16_000;
        own.gpus = ["a", "b"].map(|uuid| Gpu { uuid: uuid.to_owned(), ..Gpu::default() }).into();
        view
    }

    fn fits(view: &View, requirement: &Requirement, cpus: u32, gpus: &[&str]) -> bool {
        let gpus = gpus.iter().map(|&uuid| uuid.to_owned()).collect();
        view.lacks(ME, requirement, &Reservation { cpu_milli: cpus * 1_000, gpus, ..Reservation::default() }).is_empty()
    }

    #[test]
    fn a_job_without_gpus_leaves_cpus_and_memory_for_each_free_gpu() {
        let mut view = lab(4);
        let one = spec(1_000).requirement;
        assert_eq!([7, 8].map(|cpus| fits(&view, &one, cpus, &[])), [true, false]);
        assert_eq!([11, 12].map(|cpus| fits(&view, &one, cpus, &["a"])), [true, false]);
        assert!(fits(&view, &one, 15, &["a", "b"]));
        let hungry = |gib: u64| Requirement { memory: ByteSize(gib << 30), ..one.clone() };
        assert_eq!([4, 5].map(|gib| fits(&view, &hungry(gib), 0, &[])), [true, false]);
        view.nodes.get_mut(&ME).unwrap().capacity.labels.insert(CPUS_PER_GPU_LABEL.to_owned(), "500".to_owned());
        assert_eq!([14, 15].map(|cpus| fits(&view, &one, cpus, &[])), [true, false]);
    }

    #[test]
    fn some_jobs_may_take_what_is_kept() {
        let one = spec(1_000).requirement;
        let named = Requirement { nodes: [ME.to_string()].into(), ..one.clone() };
        let preemptible = changed(one.clone(), |it| it.flags.is_preemptible = true);
        for requirement in [named, preemptible, Requirement { gpus: 1, ..one }] {
            assert!(fits(&lab(4), &requirement, 15, &[]), "{requirement:?}");
        }
        let large = spec(12_000).requirement;
        assert_eq!([4, 12].map(|other| fits(&lab(other), &large, 0, &[])), [true, false], "only if no node has room");
        assert!(fits(&lab(12), &changed(large, |it| it.flags.has_ranks = true), 0, &[]));
    }
}

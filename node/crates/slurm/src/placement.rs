//! Decides on which nodes and GPUs the tasks of a step run. Steps that run at the same time share the job's CPUs and
//! GPUs, so a step may have to wait.

use client::submit::sbatch::values::spread;
use serde::{Deserialize, Serialize};

/// What the job has.
pub(crate) struct Allocation {
    pub(crate) nodes: usize,
    /// The CPUs and the GPUs of each node.
    pub(crate) cpus: u64,
    pub(crate) gpus: u64,
}

#[derive(Default)]
pub(crate) struct StepRequest {
    pub(crate) tasks: u64,
    pub(crate) nodes: u64,
    /// Nodes that it must have, and nodes that it must not have.
    pub(crate) required: Vec<usize>,
    pub(crate) excluded: Vec<usize>,
    pub(crate) cpus_per_task: u64,
    pub(crate) gpus_per_task: Option<u64>,
    pub(crate) gpus_per_node: Option<u64>,
    pub(crate) is_cyclic: bool,
    pub(crate) overcommits: bool,
}

/// The tasks of a step on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) node: usize,
    pub(crate) ranks: Vec<u64>,
    pub(crate) cpus: u64,
    /// Positions among the GPUs of the job on this node.
    pub(crate) gpus: Vec<u64>,
}

/// `taken` has the parts of the running steps. `None` if the step does not fit beside them.
pub(crate) fn place(job: &Allocation, step: &StepRequest, taken: &[Part]) -> Option<Vec<Part>> {
    let counts = spread(step.tasks, step.nodes);
    let cpus_of =
        |tasks: u64| if step.overcommits { 1 } else { tasks.saturating_mul(step.cpus_per_task).min(job.cpus) };
    let gpus_of = |tasks: u64| step.gpus_per_task.map(|each| each.saturating_mul(tasks)).or(step.gpus_per_node);
    let on = |node: usize| taken.iter().filter(move |part| part.node == node);
    let free_gpus = |node: usize| (0..job.gpus).filter(move |gpu| on(node).all(|part| !part.gpus.contains(gpu)));
    let most = *counts.first()?;
    let fits = |node: usize| {
        let has_cpus = on(node).map(|part| part.cpus).sum::<u64>() + cpus_of(most) <= job.cpus;
        has_cpus && free_gpus(node).count() as u64 >= gpus_of(most).unwrap_or(0) && !step.excluded.contains(&node)
    };
    let mut nodes: Vec<usize> = (0..job.nodes).filter(|&node| fits(node)).collect();
    nodes.sort_by_key(|&node| (!step.required.contains(&node), on(node).count()));
    nodes.truncate(counts.len());
    nodes.sort_unstable();
    if nodes.len() < counts.len() || !step.required.iter().all(|node| nodes.contains(node)) {
        return None;
    }
    let part = |(at, node): (usize, usize)| {
        let (count, before) = (counts[at], counts[..at].iter().sum::<u64>());
        let rank = |local| if step.is_cyclic { at as u64 + local * step.nodes } else { before + local };
        let gpus = free_gpus(node).take(gpus_of(count).unwrap_or(0) as usize).collect();
        Part { node, ranks: (0..count).map(rank).collect(), cpus: cpus_of(count), gpus }
    };
    Some(nodes.into_iter().enumerate().map(part).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: Allocation = Allocation { nodes: 2, cpus: 4, gpus: 2 };

    #[test]
    fn tasks_are_numbered_node_by_node_or_in_turns() {
        for (is_cyclic, expected) in [(false, [vec![0, 1], vec![2]]), (true, [vec![0, 2], vec![1]])] {
            let step = StepRequest { tasks: 3, nodes: 2, is_cyclic, ..StepRequest::default() };
            assert_eq!(place(&JOB, &step, &[]).unwrap().into_iter().map(|it| it.ranks).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn steps_at_the_same_time_get_different_gpus_and_then_wait() {
        let step = StepRequest { tasks: 1, nodes: 1, gpus_per_node: Some(1), ..StepRequest::default() };
        let mut taken = Vec::new();
        while let Some(parts) = place(&JOB, &step, &taken) {
            taken.extend(parts);
        }
        assert_eq!(taken.iter().map(|it| (it.node, it.gpus[0])).collect::<Vec<_>>(), [(0, 0), (1, 0), (0, 1), (1, 1)]);
    }
}

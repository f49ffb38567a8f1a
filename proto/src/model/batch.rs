//! What the headers of a batch script mean in this lab. They were written for another cluster, whose partitions and
//! nodes may not exist here. The command line passes them as variables, and the accepting node calls [`adapt`].

use std::collections::{BTreeMap, BTreeSet};

use crate::model::capacity::{Capacity, Requirement, Reservation, UnmetRequirement};

/// The labels that the headers name, as in `gpu&a100|h100`. `|` binds more tightly.
pub const LABELS: &str = "SBATCH_CONSTRAINT";
/// Names of nodes, separated by commas.
pub const EXCLUDED: &str = "SBATCH_EXCLUDE";
/// These are set or absent.
pub const EXCLUSIVE: &str = "SBATCH_EXCLUSIVE";
pub const ALL_MEMORY: &str = "SBATCH_ALL_MEMORY";
pub const SINGLETON: &str = "SBATCH_SINGLETON";

/// Why the headers of a script cannot be met.
#[derive(Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// No node or pool has a label with this name, or with one of these alternatives.
    UnknownLabel(String),
    TooFewNodes,
}

/// Fits a requirement to the `nodes`, each with its name, and to the labels of pools. Returns notes for the user.
///
/// # Errors
/// [`HeaderError`].
pub fn adapt(
    required: &mut Requirement,
    variables: &BTreeMap<String, String>,
    nodes: &[(String, &Capacity)],
    of_pools: &BTreeSet<&str>,
) -> Result<Vec<String>, HeaderError> {
    let list = |name: &str, separator: char| -> Vec<&str> {
        variables.get(name).map(|text| text.split(separator).collect()).unwrap_or_default()
    };
    let (excluded, mut notes) = (list(EXCLUDED, ','), Vec::new());
    if !excluded.is_empty() && !nodes.iter().any(|node| excluded.contains(&node.0.as_str())) {
        notes.push(format!("ignoring --exclude, because there is no node {}; see fnode node list", excluded[0]));
    }
    let mut allowed: Vec<_> =
        nodes.iter().filter(|node| required.nodes.is_empty() || required.nodes.contains(&node.0)).collect();
    let before = allowed.len();
    allowed.retain(|node| !excluded.contains(&node.0.as_str()));
    for choice in list(LABELS, '&') {
        let exists = |key: &&str| of_pools.contains(key) || nodes.iter().any(|node| node.1.labels.contains_key(*key));
        match &choice.split('|').filter(exists).collect::<Vec<_>>()[..] {
            [] => return Err(HeaderError::UnknownLabel(choice.to_owned())),
            [one] => {
                required.labels.entry((*one).to_owned()).or_default();
            }
            several => allowed.retain(|node| several.iter().any(|key| node.1.labels.contains_key(*key))),
        }
    }
    if allowed.len() < before {
        required.nodes = allowed.iter().map(|node| node.0.clone()).collect();
        if allowed.is_empty() {
            return Err(HeaderError::TooFewNodes);
        }
    }
    // Quotas count what a job asks for, so it asks for what each of its possible nodes has.
    if variables.contains_key(EXCLUSIVE) && !required.allows_outside() {
        allowed.retain(|node| node.1.lacks(required, &Reservation::default()).iter().all(UnmetRequirement::is_passing));
        required.cpu_milli = allowed.iter().map(|node| node.1.cpu_milli).min().unwrap_or(required.cpu_milli);
        let all_have = |gpus: &u32| {
            let more = Requirement { gpus: *gpus, ..required.clone() };
            !allowed.is_empty() && allowed.iter().all(|node| node.1.fits(&more, &Reservation::default()))
        };
        required.gpus = (required.gpus + 1..).take_while(all_have).last().unwrap_or(required.gpus);
        if allowed.iter().any(|node| node.1.gpus.len() > required.gpus as usize) {
            notes.push(format!(
                "--exclusive gives the job {} GPUs, because not all nodes have more; ask for more with --gres",
                required.gpus
            ));
        }
    }
    Ok(notes)
}

/// Lets the job reserve what its headers ask for on whichever node it gets.
pub fn require_whole(required: &mut Requirement, variables: &BTreeMap<String, String>) {
    required.flags.takes_all_cpus = variables.contains_key(EXCLUSIVE);
    required.flags.takes_all_memory = variables.contains_key(ALL_MEMORY) && required.memory.0 == 0;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::capacity::Gpu;

    #[test]
    fn headers_choose_among_the_nodes_that_exist() {
        let node = |(label, gpus): (&str, u32)| Capacity {
            cpu_milli: 4_000 + gpus * 1_000,
            gpus: (0..gpus).map(|at| Gpu { uuid: at.to_string(), ..Gpu::default() }).collect(),
            labels: [(label.to_owned(), String::new())].into(),
            ..Capacity::default()
        };
        let all = [("x", 0), ("y", 2), ("z", 4)].map(node);
        let nodes: Vec<_> = ["a", "b", "c"].map(str::to_owned).into_iter().zip(&all).collect();
        for (headers, expected) in [
            (&[(LABELS, "y|other")][..], Ok(("y", 1_000, 0, 0))),
            (&[(LABELS, "gone&y")], Err(HeaderError::UnknownLabel("gone".to_owned()))),
            (&[(LABELS, "x|y"), (EXCLUDED, "a,old")], Ok(("b", 1_000, 0, 0))),
            (&[(EXCLUSIVE, "1")], Ok(("", 4_000, 0, 1))),
            (&[(EXCLUSIVE, "1"), (LABELS, "z")], Ok(("z", 8_000, 4, 0))),
            (&[(EXCLUDED, "a,b,c")], Err(HeaderError::TooFewNodes)),
        ] {
            let (mut job, variables) =
                (Requirement::default(), headers.iter().map(|it| (it.0.into(), it.1.into())).collect());
            let notes = adapt(&mut job, &variables, &nodes, &BTreeSet::new());
            let places: String = job.nodes.into_iter().chain(job.labels.into_keys()).collect();
            assert_eq!(notes.map(|notes| (places.as_str(), job.cpu_milli, job.gpus, notes.len())), expected);
        }
    }
}

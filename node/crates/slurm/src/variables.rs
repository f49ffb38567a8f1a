//! The variables of Slurm for a script and its tasks, and the paths that differ between the nodes of a job.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use client::submit::sbatch::values::{repeated, spread};

use crate::placement::Part;
use crate::tasks::{StepOrder, TaskOrder};
use crate::{VariableMap, number, text};

/// The addresses and the names of the nodes, in the order of their ranks.
pub(crate) const HOSTS: &str = "FNODE_BATCH_HOSTS";
pub(crate) const NAMES: &str = "FNODE_BATCH_NAMES";
/// The variables with paths that each node chooses.
pub(crate) const PLACES: &str = "PATH PYTHONPATH HOME TMPDIR VIRTUAL_ENV CONDA_PREFIX SLURM_SUBMIT_DIR FNODE_JOB_DIR \
    FNODE_CHECKPOINT_DIR FNODE_ARTIFACTS_DIR FNODE_SDK FNODE_BIN FNODE_OWN_PACKAGES FNODE_PATH \
    APPTAINER_MOUNT SINGULARITY_MOUNT TORCHINDUCTOR_CACHE_DIR TORCH_EXTENSIONS_DIR";
/// What the node tells `torchrun`. In a batch script, its options must mean what they mean with Slurm.
const OF_TORCHRUN: [&str; 5] =
    ["PET_NNODES", "PET_NODE_RANK", "PET_NPROC_PER_NODE", "PET_MASTER_ADDR", "PET_MASTER_PORT"];

pub(crate) fn set<'a>(all: &mut VariableMap, pairs: impl IntoIterator<Item = (&'a str, String)>) {
    all.extend(pairs.into_iter().map(|(name, value)| (name.to_owned(), value)));
}

/// Adds what a node knows without the others.
pub(crate) fn add_those_of_node(all: &mut VariableMap, directory: &Path) {
    // Libraries need a number, and derive ports and names of files from it. It stays the same in all attempts.
    let [a, b, c, d, ..] = *blake3::hash(text(all, "FNODE_GROUP_ID").as_bytes()).as_bytes();
    let group = 10_000_000 + u64::from(u32::from_le_bytes([a, b, c, d])) % 50_000_000;
    let index = number(all, "FNODE_ARRAY_INDEX");
    let id = (group + index.unwrap_or(0)).to_string();
    let mut new = vec![
        ("SLURM_JOB_ID", id.clone()),
        ("SLURM_JOBID", id),
        ("SLURM_SUBMIT_DIR", directory.display().to_string()),
        ("SLURM_CLUSTER_NAME", "fnode".to_owned()),
        ("SLURM_JOB_USER", text(all, "FNODE_USER").to_owned()),
        ("SLURM_JOB_UID", rustix::process::getuid().as_raw().to_string()),
        ("SLURM_JOB_GID", rustix::process::getgid().as_raw().to_string()),
        ("SLURM_SUBMIT_HOST", text(all, "FNODE_NODE").to_owned()),
        ("SLURM_TMPDIR", text(all, "TMPDIR").to_owned()),
        ("SLURM_JOB_GPUS", text(all, "CUDA_VISIBLE_DEVICES").to_owned()),
    ];
    if all.contains_key(proto::model::batch::EXCLUSIVE) {
        new.push(("SLURM_CPUS_ON_NODE", text(all, "FNODE_JOB_CPUS").to_owned()));
        let cards = ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "ZE_AFFINITY_MASK"]
            .map(|name| text(all, name).split_terminator(',').count());
        new.extend(
            cards.into_iter().max().filter(|&count| count > 0).map(|count| ("SLURM_GPUS_ON_NODE", count.to_string())),
        );
    }
    all.entry("SLURM_JOB_PARTITION".to_owned()).or_insert_with(|| "all".to_owned());
    if let Some(index) = index {
        new.extend([("SLURM_ARRAY_JOB_ID", group.to_string()), ("SLURM_ARRAY_TASK_ID", index.to_string())]);
    }
    if let Some(attempt @ 2..) = number(all, "FNODE_ATTEMPT") {
        new.push(("SLURM_RESTART_COUNT", (attempt - 1).to_string()));
    }
    set(all, new.into_iter().filter(|(_, value)| !value.is_empty()));
    all.retain(|name, _| !OF_TORCHRUN.contains(&name.as_str()));
}

/// Adds the rest for the script. `nodes` has the name and the address of each node.
pub(crate) fn add_those_of_job(all: &mut VariableMap, nodes: &[VariableMap]) {
    // Names of nodes need not be names of hosts, so the list has addresses. Nodes on loopback each get their own.
    let host = |(rank, node): (u32, &VariableMap)| match text(node, "FNODE_NODE_ADDR").parse::<IpAddr>() {
        Ok(address) if !address.is_loopback() => address.to_string(),
        _ => Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + rank).to_string(),
    };
    let hosts: Vec<String> = (0..).zip(nodes).map(host).collect();
    let names: Vec<&str> = nodes.iter().map(|node| text(node, "FNODE_NODE")).collect();
    let count = nodes.len() as u64;
    let tasks = number(all, "SLURM_NTASKS").or(number(all, "SLURM_NTASKS_PER_NODE").map(|each| each * count));
    let cpus: Vec<u64> = nodes.iter().map(|node| number(node, "SLURM_CPUS_ON_NODE").unwrap_or(1)).collect();
    let possible =
        || cpus.iter().map(|cpus| (cpus / number(all, "SLURM_CPUS_PER_TASK").unwrap_or(1).max(1)).max(1)).collect();
    let per_node = tasks.map_or_else(possible, |tasks| spread(tasks, count));
    set(all, [HOSTS, "SLURM_JOB_NODELIST", "SLURM_NODELIST"].map(|name| (name, hosts.join(","))));
    set(all, ["SLURM_NNODES", "SLURM_JOB_NUM_NODES"].map(|name| (name, count.to_string())));
    set(
        all,
        tasks.into_iter().flat_map(|tasks| ["SLURM_NTASKS", "SLURM_NPROCS"].map(|name| (name, tasks.to_string()))),
    );
    let others = [
        (NAMES, names.join(",")),
        ("SLURM_TASKS_PER_NODE", repeated(&per_node)),
        ("SLURM_JOB_CPUS_PER_NODE", repeated(&cpus)),
        ("SLURMD_NODENAME", hosts[0].clone()),
    ];
    set(all, others);
    set(all, ["SLURM_NODEID", "SLURM_PROCID", "SLURM_LOCALID", "SLURM_GTIDS"].map(|name| (name, "0".to_owned())));
}

/// What a step adds to the variables of its tasks.
pub(crate) struct StepVariables<'a> {
    pub(crate) id: u64,
    pub(crate) hosts: &'a [String],
    pub(crate) parts: &'a [Part],
    pub(crate) command: &'a [String],
}

impl StepVariables<'_> {
    /// The variables of Slurm for the task `local` of the part `node`.
    pub(crate) fn of_slurm(&self, node: usize, local: usize) -> VariableMap {
        let (part, mut all) = (&self.parts[node], VariableMap::new());
        let counts: Vec<u64> = self.parts.iter().map(|part| part.ranks.len() as u64).collect();
        let hosts: Vec<&str> = self.parts.iter().map(|part| self.hosts[part.node].as_str()).collect();
        let groups = [
            ("SLURM_NTASKS SLURM_NPROCS SLURM_STEP_NUM_TASKS", counts.iter().sum::<u64>().to_string()),
            ("SLURM_NNODES SLURM_STEP_NUM_NODES", counts.len().to_string()),
            ("SLURM_TASKS_PER_NODE SLURM_STEP_TASKS_PER_NODE", repeated(&counts)),
            ("SLURM_STEP_ID SLURM_STEPID", self.id.to_string()),
            ("SLURM_STEP_NODELIST", hosts.join(",")),
            ("SLURM_LAUNCH_NODE_IPADDR", self.hosts[0].clone()),
            ("SLURMD_NODENAME", hosts[node].to_owned()),
            ("SLURM_NODEID", node.to_string()),
            ("SLURM_PROCID", part.ranks[local].to_string()),
            ("SLURM_LOCALID", local.to_string()),
            ("SLURM_GPUS_ON_NODE", part.gpus.len().to_string()),
            ("SLURM_GTIDS", part.ranks.iter().map(u64::to_string).collect::<Vec<_>>().join(",")),
        ];
        set(&mut all, groups.iter().flat_map(|(names, value)| names.split(' ').map(|name| (name, value.clone()))));
        all
    }

    /// The variables of PyTorch. The Python package also finds the first process by them. The script may set its own.
    pub(crate) fn of_frameworks(&self, node: usize, local: usize) -> VariableMap {
        let (part, mut all) = (&self.parts[node], VariableMap::new());
        let (tasks, host) = (self.parts.iter().map(|part| part.ranks.len()).sum::<usize>(), &self.hosts[part.node]);
        if tasks > 1 {
            let ranks = [
                ("RANK", part.ranks[local].to_string()),
                ("LOCAL_RANK", local.to_string()),
                ("WORLD_SIZE", tasks.to_string()),
                ("LOCAL_WORLD_SIZE", part.ranks.len().to_string()),
                ("NODE_RANK", node.to_string()),
                ("FNODE_NODES", self.hosts.len().to_string()),
            ];
            set(&mut all, ranks);
        }
        if self.parts[0].node != 0 {
            set(&mut all, [("MASTER_ADDR", self.hosts[self.parts[0].node].clone())]);
        }
        if self.parts.len() > 1 {
            // The rendezvous of torchrun gives rank 0 to the address that sorts first, and that must be the first
            // node, which has the curves of the job. The same address in the form of IPv6 sorts after all others.
            let sorts_later = node > 0 && host.parse::<Ipv4Addr>().is_ok();
            set(&mut all, [("PET_LOCAL_ADDR", if sorts_later { format!("::ffff:{host}") } else { host.clone() })]);
            // It would look for the address among those of the host's name, which often has only one on loopback.
            set(&mut all, (node == 0 && local == 0).then(|| ("PET_RDZV_CONF", "is_host=1".to_owned())));
            let line = self.command.join(" ").replace('=', " ");
            let joins =
                line.split_whitespace().skip_while(|&word| word != "--nnodes").nth(1).is_some_and(|it| it != "1");
            set(&mut all, joins.then(|| ("PET_NODE_RANK", node.to_string())));
        }
        all
    }
}

/// All variables of a task. `base` has those of its node.
pub(crate) fn of_task(base: &VariableMap, order: &StepOrder, task: &TaskOrder, places: &JobPaths) -> VariableMap {
    let mut all = base.clone();
    if let Some(threads) = number(base, "OMP_NUM_THREADS") {
        let share = number(base, "FNODE_JOB_CPUS").unwrap_or(1) / order.tasks.len() as u64;
        let of_step = order.changes.get("SLURM_CPUS_PER_TASK").and_then(|cpus| cpus.as_ref()?.parse().ok());
        let share = of_step.or(number(base, "SLURM_CPUS_PER_TASK")).map_or(share, |cpus| share.min(cpus));
        set(&mut all, [("OMP_NUM_THREADS", threads.min(share).max(1).to_string())]);
    }
    for (name, value) in &order.changes {
        match value {
            Some(value) => all.insert(name.clone(), places.translate(value)),
            None => all.remove(name),
        };
    }
    all.extend(task.variables.clone());
    all.retain(|name, value| name != "SLURM_GPUS_ON_NODE" || value != "0");
    if let Some(positions) = &task.gpus {
        let lists =
            base.iter().filter(|(name, _)| name.ends_with("_VISIBLE_DEVICES") || name.ends_with("ZE_AFFINITY_MASK"));
        // With ROCm's variable, the others count among the GPUs that it shows.
        let has_rocm = !text(base, "ROCR_VISIBLE_DEVICES").is_empty();
        for (name, list) in lists.filter(|(name, list)| !list.is_empty() && !name.starts_with("NVIDIA_")) {
            let cards: Vec<&str> = list.split(',').collect();
            let is_relative = has_rocm && !name.ends_with("ROCR_VISIBLE_DEVICES");
            let card = |(at, &position): (usize, &u64)| cards.get(if is_relative { at } else { position as usize });
            all.insert(
                name.clone(),
                positions.iter().enumerate().filter_map(card).copied().collect::<Vec<_>>().join(","),
            );
        }
    }
    let cards = text(&all, "CUDA_VISIBLE_DEVICES").to_owned();
    set(&mut all, (!cards.is_empty()).then_some(("SLURM_STEP_GPUS", cards)));
    all
}

/// Pairs of a path on the node of `srun` and the same path here, the longest first.
pub(crate) struct JobPaths(Vec<(String, String)>);

impl JobPaths {
    pub(crate) fn new(there: &VariableMap, here: &VariableMap) -> Self {
        let pair = |(name, path): (&String, &String)| Some((path.clone(), here.get(name)?.clone()));
        let mut pairs: Vec<_> = there.iter().filter_map(pair).filter(|(path, _)| path.len() > 1).collect();
        pairs.sort_by_key(|(path, _)| std::cmp::Reverse(path.len()));
        Self(pairs)
    }

    /// Replaces whole paths, and the beginnings of longer ones.
    pub(crate) fn translate(&self, mut rest: &str) -> String {
        let is_in_name = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
        let mut done = String::new();
        while let Some(letter) = rest.chars().next() {
            let fits = |path: &str| rest.strip_prefix(path).is_some_and(|after| !after.starts_with(is_in_name));
            let found = self.0.iter().find(|(path, _)| fits(path) && !done.ends_with(char::is_alphanumeric));
            let len = found.map_or(letter.len_utf8(), |(path, _)| path.len());
            done.push_str(found.map_or(&rest[..len], |(_, here)| here));
            rest = &rest[len..];
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_first_node_become_those_of_this_one() {
        let of = |home: &str, job: &str| [("H".to_owned(), home.to_owned()), ("J".to_owned(), job.to_owned())].into();
        let places = JobPaths::new(&of("/home/al", "/home/al/job"), &of("/root", "/jobs/7"));
        let text = "--to=/home/al/job/é:/home/al /home/alice /mnt/home/al";
        assert_eq!(places.translate(text), "--to=/jobs/7/é:/root /home/alice /mnt/home/al");
    }
}

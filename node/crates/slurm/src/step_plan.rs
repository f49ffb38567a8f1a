//! Reads the options and the input variables of `srun`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::time::Duration;

use client::error::plain;
use client::submit::sbatch::binding::{GpuBinding, take_binding};
use client::submit::sbatch::options::{self, SlurmOptions, take, take_count};
use client::submit::sbatch::table::SlurmCommand::Srun;
use client::submit::sbatch::translation::GPU_TYPE_VARIABLE;
use client::submit::sbatch::values;
use proto::private::machine::is_of_machine;

use crate::placement::{Allocation, StepRequest, place};
use crate::tasks::StepOrder;
use crate::variables::{NAMES, PLACES};
use crate::{VariableMap, number, text};

const INPUT_MAX: u64 = 4 << 20;
const THREADS: &str = "OMP_NUM_THREADS";
const TASKS_MAX: u64 = 1_024;

/// When the remaining tasks are ended.
pub(crate) struct Limits {
    pub(crate) on_failure: bool,
    pub(crate) after_first_exit: Option<Duration>,
    pub(crate) after_start: Option<Duration>,
}

/// Whether the program is linked with MPI, or one of its scripts imports it. Both show at the start of a file.
fn uses_mpi(command: &[String]) -> bool {
    let found = std::env::var_os("PATH").and_then(|path| exec::inventory::command::on_path(&path, command.first()?));
    let named = command.iter().take(4).map(std::path::PathBuf::from);
    found.into_iter().chain(named).filter(|path| path.is_file()).any(|path| {
        let mut bytes = Vec::new();
        let is_read = File::open(path).and_then(|file| file.take(1 << 20).read_to_end(&mut bytes)).is_ok();
        let text = String::from_utf8_lossy(&bytes);
        is_read && ["libmpi.so", "libmpich.so", "from mpi4py", "import mpi4py"].iter().any(|sign| text.contains(sign))
    })
}

/// What `srun` has understood of its words and its variables.
pub(crate) struct StepPlan {
    pub(crate) job: Allocation,
    pub(crate) step: StepRequest,
    pub(crate) limits: Limits,
    pub(crate) binding: GpuBinding,
    pub(crate) overlaps: bool,
    /// Whether the tasks see the size of the job, and not that of the step.
    pub(crate) preserves_sizes: bool,
    pub(crate) order: StepOrder,
}

pub(crate) fn plan(
    words: &[String],
    own: &mut VariableMap,
    base: &VariableMap,
    hosts: &[String],
) -> Result<StepPlan, String> {
    let mut given = options::of_variables(Srun, |name| own.get(name).cloned())?;
    let command = options::parse(Srun, words, &mut given)?;
    if command.is_empty() || command.iter().any(|word| word == ":") {
        return Err("it needs exactly one command; write for example srun python train.py".to_owned());
    }
    let (job, step) = request(&mut given, own, hosts)?;
    let (limits, binding) = (limits(&mut given)?, binding(&mut given, own, &step)?);
    let [overlaps, preserves_sizes] = ["overlap", "preserve-env"].map(|name| given.remove(name).is_some());
    // Without the interface, each process of an MPI program would compute everything alone.
    let remedy = "fnode starts no ranks of MPI, so use mpirun on one node";
    let is_alone = take(&mut given, "mpi", |kind| (kind == "none" || step.tasks == 1).then_some(()), remedy)?.is_some();
    if step.tasks > 1 && !is_alone && uses_mpi(command) {
        return Err(format!("each task would be rank 0 of 1; {remedy}, or add --mpi=none for independent tasks"));
    }
    // Such a step has only the CPUs that it asks for.
    let is_exact = ["exact", "exclusive"].iter().any(|name| given.contains_key(name));
    if let Some(threads) = number(own, THREADS).filter(|_| is_exact && own.get(THREADS) == base.get(THREADS)) {
        own.insert(THREADS.to_owned(), threads.min(step.cpus_per_task).to_string());
    }
    own.extend(given.remove("open-mode").map(|mode| ("SLURM_OPEN_MODE".to_owned(), format!("{mode:.1}"))));
    let order = order(&mut given, command, own.clone(), base)?;
    Ok(StepPlan { job, step, limits, binding, overlaps, preserves_sizes, order })
}

/// `--gpus-per-task` and `--ntasks-per-gpu` imply a binding.
fn binding(given: &mut SlurmOptions, own: &VariableMap, step: &StepRequest) -> Result<GpuBinding, String> {
    if !given.contains_key("gpu-bind") && !given.contains_key("tres-bind") {
        let inherited = [("gpu-bind", "SLURM_GPU_BIND"), ("tres-bind", "SLURM_TRES_BIND")];
        given.extend(inherited.into_iter().filter_map(|(option, name)| Some((option, own.get(name)?.clone()))));
    }
    let per_gpu = number(own, "SLURM_NTASKS_PER_GPU").filter(|&tasks| tasks > 0);
    let implied = step.gpus_per_task.map(GpuBinding::PerTask).or(per_gpu.map(GpuBinding::Single));
    Ok(take_binding(given)?.as_deref().and_then(GpuBinding::read).or(implied).unwrap_or(GpuBinding::All))
}

/// Reads the options about nodes and tasks. Like Slurm's, this `srun` has its defaults from the variables.
fn request(
    given: &mut SlurmOptions,
    own: &mut VariableMap,
    hosts: &[String],
) -> Result<(Allocation, StepRequest), String> {
    let (required, mut excluded) = (nodes(given, "nodelist", own, hosts)?, nodes(given, "exclude", own, hosts)?);
    let first = take(given, "relative", |text| text.parse::<usize>().ok(), "write the number of a node, from 0")?;
    excluded.extend(0..first.unwrap_or(0).min(hosts.len()));
    let usable = (0..hosts.len()).filter(|node| !excluded.contains(node)).count() as u64;
    let asked =
        take(given, "nodes", values::range, "write a number above 0")?.map(|(min, max)| max.min(usable).max(min));
    let (each, cpus_per_task) = (take_count(given, "ntasks-per-node")?, take_count(given, "cpus-per-task")?);
    let nodes = asked.unwrap_or(usable).max(required.len() as u64).max(1);
    // On fewer nodes, a step has the tasks of these nodes, and not all of the job.
    let per_node = each.or(asked.and(number(own, "SLURM_NTASKS_PER_NODE")));
    let tasks = take_count(given, "ntasks")?.or(per_node.map(|each| each * nodes)).or(number(own, "SLURM_NTASKS"));
    let tasks = tasks.filter(|&tasks| tasks > 0).unwrap_or(nodes);
    let nodes = nodes.min(tasks);
    for (name, value) in [("SLURM_NTASKS_PER_NODE", each), ("SLURM_CPUS_PER_TASK", cpus_per_task)] {
        own.extend(value.map(|value| (name.to_owned(), value.to_string())));
    }
    let of_gpus = given.remove("gres").and_then(|list| values::split_gres(&list).0);
    given.extend(of_gpus.map(|it| ("gres", it)));
    let mut gpus = |name: &str| {
        let read = if name == "gres" { values::gres } else { values::gpus };
        let is_of_job = |model: &String| model.eq_ignore_ascii_case(text(own, GPU_TYPE_VARIABLE));
        let count = |value: &str| read(value).filter(|(model, _)| model.iter().all(is_of_job)).map(|(_, count)| count);
        take(given, name, count, "ask only for a number of GPUs, and name their type in a header")
    };
    let gpus_per_node = gpus("gres")?.or(gpus("gpus-per-node")?).or(gpus("gpus")?.map(|all| all.div_ceil(nodes)));
    let gpus_per_task =
        gpus("gpus-per-task")?.or(number(own, "SLURM_GPUS_PER_TASK").filter(|_| gpus_per_node.is_none()));
    // A step that asks for no number has all GPUs of the job, so that steps side by side take turns.
    let gpus_per_node = gpus_per_node.or(number(own, "SLURM_GPUS_ON_NODE").filter(|_| gpus_per_task.is_none()));
    let read = |text: &str| ["block", "*", "cyclic"].iter().position(|&it| text.split(':').next() == Some(it));
    let distribution = take(given, "distribution", read, "write block or cyclic")?;
    let is_cyclic = distribution.or(read(text(own, "SLURM_DISTRIBUTION"))) == Some(2);
    let (cpus_per_task, overcommits) = (
        number(own, "SLURM_CPUS_PER_TASK").unwrap_or(1),
        given.remove("overcommit").is_some() || own.contains_key("SLURM_OVERCOMMIT"),
    );
    let step = StepRequest {
        tasks,
        nodes,
        required,
        excluded,
        cpus_per_task,
        gpus_per_task,
        gpus_per_node,
        is_cyclic,
        overcommits,
    };
    let [cpus, gpus] = ["SLURM_CPUS_ON_NODE", "SLURM_GPUS_ON_NODE"].map(|name| number(own, name).unwrap_or(0));
    Ok((Allocation { nodes: hosts.len(), cpus: cpus.max(1), gpus }, step))
}

/// Slurm refuses such a step too, and lets the script go on.
pub(crate) fn check_fit(job: &Allocation, step: &StepRequest, own: &VariableMap) -> Result<(), String> {
    let StepRequest { tasks, nodes, .. } = *step;
    // `--cpus` may have given the job fewer CPUs than its headers have tasks.
    let of_job = number(own, "SLURM_NTASKS").unwrap_or(1).div_ceil(job.nodes as u64);
    let most = if step.overcommits { TASKS_MAX } else { job.cpus.max(of_job) };
    if nodes <= job.nodes as u64 && tasks.div_ceil(nodes) <= most && place(job, step, &[]).is_some() {
        return Ok(());
    }
    let has = format!("{} nodes with {} CPUs and {} GPUs each", job.nodes, job.cpus, job.gpus);
    Err(format!("{tasks} tasks on {nodes} nodes do not fit into {has}; ask for less, or raise the headers"))
}

/// The ranks of the nodes in a list of addresses or names.
fn nodes(given: &mut SlurmOptions, option: &str, own: &VariableMap, hosts: &[String]) -> Result<Vec<usize>, String> {
    let names: Vec<&str> = text(own, NAMES).split(',').collect();
    let read = |list: &str| {
        let mut ranks = Vec::new();
        for wanted in values::hosts(list)? {
            let is_it = |&rank: &usize| hosts[rank] == wanted || names.get(rank) == Some(&wanted.as_str());
            // Several nodes on one machine have the same address.
            ranks.push((0..hosts.len()).filter(is_it).min_by_key(|rank| ranks.contains(rank))?);
        }
        ranks.sort_unstable();
        ranks.dedup();
        Some(ranks)
    };
    Ok(take(given, option, read, &format!("name some of {}", hosts.join(",")))?.unwrap_or_default())
}

fn limits(given: &mut SlurmOptions) -> Result<Limits, String> {
    let wait = take(given, "wait", |text| text.parse::<u32>().ok().map(u64::from), "write a number of seconds")?;
    let time = take(given, "time", values::minutes, "write 30, 2:00:00 or 1-12")?.map(|minutes| minutes * 60);
    let [after_first_exit, after_start] = [wait, time].map(|it| it.filter(|&it| it > 0).map(Duration::from_secs));
    let on_failure = given.remove("kill-on-bad-exit").is_some_and(|value| value != "0");
    Ok(Limits { on_failure, after_first_exit, after_start })
}

/// The order without its tasks. It takes the last options, and refuses those that remain.
fn order(
    given: &mut SlurmOptions,
    command: &[String],
    mut own: VariableMap,
    base: &VariableMap,
) -> Result<StepOrder, String> {
    if let Some(list) = given.remove("export") {
        let listed: Vec<&str> = list.split(',').collect();
        if !listed.iter().any(|item| item.eq_ignore_ascii_case("ALL")) {
            let stays = |name: &str| name.starts_with("SLURM") || name.starts_with("FNODE_") || listed.contains(&name);
            // The variables of the submitter's shell are in `base`, too.
            let is_of_node = |name: &str| is_of_machine(name) || PLACES.split(' ').any(|place| place == name);
            let of_node = base.clone().into_iter().filter(|(name, _)| is_of_node(name));
            own = of_node.chain(own.into_iter().filter(|(name, _)| stays(name))).collect();
        }
        let assigned = listed.iter().filter_map(|item| item.split_once('='));
        own.extend(assigned.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    take(given, "jobid", |id| (id == text(&own, "SLURM_JOB_ID")).then_some(()), "use fnode exec for other jobs")?;
    let (has_labels, directory) = (given.remove("label").is_some(), given.remove("chdir").unwrap_or_default());
    let output = given.remove("output");
    let files = [output.clone(), given.remove("error").or(output)].map(|it| it.filter(|it| it != "all"));
    let read = |mode: &str| ["all", "none"].contains(&mode).then_some(mode == "all");
    let has_input = take(given, "input", read, "write all or none, or redirect the input of srun")?.unwrap_or(true);
    given.keys().try_for_each(|name| Srun.may_ignore(name).map(drop))?;
    let mut changes: BTreeMap<_, _> =
        base.keys().filter(|name| !own.contains_key(*name)).map(|name| (name.clone(), None)).collect();
    changes.extend(
        own.into_iter().filter(|(name, value)| base.get(name) != Some(value)).map(|(name, value)| (name, Some(value))),
    );
    let places = PLACES.split(' ').filter_map(|name| Some((name.to_owned(), base.get(name)?.clone()))).collect();
    let here =
        std::env::current_dir().map_err(|error| format!("the working directory: {}; change it", plain(&error)))?;
    let directory = here.join(directory).components().collect::<std::path::PathBuf>().display().to_string();
    let (id, command, input) = (rand::random(), command.to_vec(), if has_input { input()? } else { Vec::new() });
    Ok(StepOrder { id, command, directory, changes, places, input, has_labels, files, tasks: Vec::new() })
}

/// The standard input, which every task gets.
fn input() -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    if std::fs::metadata("/proc/self/fd/0").is_ok_and(|meta| meta.is_file() || meta.file_type().is_fifo()) {
        let read = io::stdin().take(INPUT_MAX + 1).read_to_end(&mut bytes);
        read.map_err(|error| format!("cannot read the input: {}; add < /dev/null", plain(&error)))?;
    }
    if bytes.len() as u64 > INPUT_MAX {
        return Err("the input is larger than 4 MiB; let the tasks open the file".to_owned());
    }
    Ok(bytes)
}

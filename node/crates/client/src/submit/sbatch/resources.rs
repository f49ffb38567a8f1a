//! Translates the headers about nodes, tasks, CPUs, GPUs and memory. Slurm counts them for the job, for a node or for
//! a task, and every node of a job here gets the same amount.

use super::options::{SlurmOptions, take, take_count};
use super::translation::{GPU_TYPE_VARIABLE, Translation};
use super::values;
use api::options::Options;
use proto::model::batch;

/// The model of GPUs, and their number.
type Gpus = (Option<String>, u64);

/// How many nodes and tasks the job has.
struct Layout {
    nodes: (u64, u64),
    tasks: Option<u64>,
    tasks_per_node: Option<u64>,
}

impl Layout {
    /// The tasks of the fullest node.
    fn local_tasks(&self) -> u64 {
        self.tasks_per_node.or(self.tasks.map(|tasks| tasks.div_ceil(self.nodes.0))).unwrap_or(1)
    }
}

/// Removes its headers from `headers`. `given` is the command line.
pub(super) fn translate(headers: &mut SlurmOptions, given: &Options, out: &mut Translation) -> Result<(), String> {
    let mut layout = layout(headers, given, out)?;
    let per_gpu = take_count(headers, "ntasks-per-gpu")?;
    if per_gpu.is_some() && (layout.tasks.or(layout.tasks_per_node).is_some() || headers.contains_key("gpus-per-task"))
    {
        return Err("--ntasks-per-gpu cannot be combined with another number of tasks; keep one".to_owned());
    }
    let cause = headers.get("gres").map(|list| format!(", but --gres={list} has none")).unwrap_or_default();
    let gpus = gpus(headers, &layout, given, out)?;
    let for_gpus = |name: &str, each: u64| match gpus {
        0 => Err(format!("--{name} needs GPUs{cause}; add --gres=gpu:1")),
        _ => Ok(each.saturating_mul(gpus)),
    };
    layout.tasks_per_node = per_gpu.map(|each| for_gpus("ntasks-per-gpu", each)).transpose()?.or(layout.tasks_per_node);
    let per_task = take_count(headers, "cpus-per-task")?;
    let (cpus_per_gpu, overcommits) = (take_count(headers, "cpus-per-gpu")?, headers.remove("overcommit").is_some());
    out.variable("SLURM_CPUS_PER_GPU", cpus_per_gpu);
    out.variable("SLURM_NTASKS_PER_GPU", per_gpu);
    out.variable("SLURM_OVERCOMMIT", overcommits.then_some(1));
    let abreast = if overcommits { 1 } else { layout.local_tasks() };
    let cpus = match (per_task, cpus_per_gpu) {
        (Some(_), Some(_)) => return Err("the script has --cpus-per-task and --cpus-per-gpu; keep one".to_owned()),
        (None, Some(each)) => for_gpus("cpus-per-gpu", each)?.max(abreast),
        (each, None) => each.unwrap_or(1).saturating_mul(abreast),
    };
    let mut cpus = cpus.max(take_count(headers, "mincpus")?.unwrap_or(1));
    match given.value("cpus").map(|_| given.request().cpu_milli) {
        Some(milli) => cpus = milli.div_ceil(1_000).into(),
        None => out.option("cpus", cpus),
    }
    let per_task = per_task.map(|each| if given.has("cpus") { (cpus / abreast).max(1) } else { each });
    out.variable("SLURM_CPUS_ON_NODE", Some(cpus));
    out.variable("SLURM_CPUS_PER_TASK", per_task);
    out.variable("SLURM_NTASKS", layout.tasks);
    out.variable("SLURM_NTASKS_PER_NODE", layout.tasks_per_node);

    let kinds = ["mem", "mem-per-cpu", "mem-per-gpu"];
    if given.has("memory") {
        headers.retain(|name, _| !kinds.contains(name));
        out.variable("SLURM_MEM_PER_NODE", Some(given.request().memory_bytes >> 20));
    } else if kinds.iter().filter(|name| headers.contains_key(**name)).count() > 1 {
        return Err(format!("the script has several of --{}; keep one", kinds.join(", --")));
    }
    let remedy = "write a whole number, such as 32G, or give --memory before --sbatch";
    for (name, variable) in kinds.into_iter().zip(["SLURM_MEM_PER_NODE", "SLURM_MEM_PER_CPU", "SLURM_MEM_PER_GPU"]) {
        let Some(each) = take(headers, name, values::mebibytes, remedy)? else { continue };
        if each == 0 {
            out.pass(batch::ALL_MEMORY, 1);
            continue;
        }
        let all = match name {
            "mem" => each,
            "mem-per-cpu" => each.saturating_mul(cpus),
            _ => for_gpus(name, each)?,
        };
        out.option("memory", format!("{all}MiB"));
        out.variable(variable, Some(each));
    }
    Ok(())
}

fn layout(headers: &mut SlurmOptions, given: &Options, out: &mut Translation) -> Result<Layout, String> {
    let on_command_line = given.request().node_count.map(|count| (u64::from(count.min), u64::from(count.max)));
    let mut nodes = on_command_line.or(take(headers, "nodes", values::range, "write 2, or a range such as 2-4")?);
    let (tasks, tasks_per_node) = (take_count(headers, "ntasks")?, take_count(headers, "ntasks-per-node")?);
    if let Some(names) = take(headers, "nodelist", values::hosts, "write names such as alpha,gpu[1-2]")? {
        let count = names.iter().collect::<std::collections::BTreeSet<_>>().len() as u64;
        if nodes.is_some_and(|(min, max)| !(min..=max).contains(&count)) {
            return Err("--nodelist must name all nodes of the job; make it agree with --nodes".to_owned());
        }
        nodes = Some((count, count));
        names.iter().for_each(|name| out.option("node", name));
    }
    let needed = tasks.zip(tasks_per_node).map_or(1, |(tasks, each)| tasks.div_ceil(each));
    if let Some(tasks @ 2..) = tasks.filter(|_| nodes.is_none() && tasks_per_node.is_none()) {
        out.warnings.push(format!("all {tasks} tasks run on one node; add #SBATCH --nodes to spread them"));
    }
    let (min, max) = nodes.unwrap_or((needed, needed));
    if needed > max {
        return Err(format!("the tasks need {needed} nodes; make --ntasks agree with --nodes and --ntasks-per-node"));
    }
    if let Some(tasks) = tasks.filter(|&tasks| tasks < min) {
        out.warnings.push(format!("the job gets {tasks} instead of {min} nodes, as in Slurm, because of --ntasks"));
    }
    let [min, max] = [min.max(needed), max].map(|count| count.min(tasks.unwrap_or(count)));
    if max > 1 {
        out.option("nodes", if min == max { min.to_string() } else { format!("{min}:{max}") });
    }
    Ok(Layout { nodes: (min, max), tasks, tasks_per_node })
}

/// Returns the GPUs of each node.
fn gpus(headers: &mut SlurmOptions, layout: &Layout, given: &Options, out: &mut Translation) -> Result<u64, String> {
    if let Some(list) = headers.remove("gres") {
        let (of_gpus, others) = values::split_gres(&list);
        headers.extend(of_gpus.map(|it| ("gres", it)));
        out.warnings.extend(others.map(|it| format!("ignoring --gres={it}; nodes count only GPUs")));
    }
    let remedy = "write gpu:2 or gpu:a100:2; for a part of a GPU, remove it and give --gpu-share before --sbatch";
    let mut asked: Vec<Gpus> = take(headers, "gres", values::gres, remedy)?.into_iter().collect();
    let mut read = |name| take(headers, name, values::gpus, "write 2 or a100:2");
    asked.extend(read("gpus-per-node")?);
    let (per_task, of_job) = (read("gpus-per-task")?, read("gpus")?);
    if let Some((model, each)) = per_task {
        if of_job.is_some() && layout.tasks.or(layout.tasks_per_node).is_none() {
            return Err("--gpus with --gpus-per-task needs the number of tasks; add --ntasks".to_owned());
        }
        asked.push((model, each.saturating_mul(layout.local_tasks())));
        out.variable("SLURM_GPUS_PER_TASK", Some(each));
    }
    if let Some((model, all)) = of_job {
        let (min, max) = layout.nodes;
        if !given.has("gpus") && (min != max || !all.is_multiple_of(min)) {
            return Err(format!("--gpus={all} cannot be divided evenly among the nodes; use --gpus-per-node"));
        }
        asked.push((model, all / min));
        out.variable("SLURM_GPUS", Some(all));
    }
    let count =
        given.has("gpus").then(|| given.request().gpus.into()).or(asked.first().map(|gpus| gpus.1)).unwrap_or(0);
    let model = asked.iter().find_map(|gpus| gpus.0.as_ref());
    let differs = |(other, number): &Gpus| *number != count || (other.is_some() && other.as_ref() != model);
    if !given.has("gpus") && asked.iter().any(differs) {
        return Err(format!(
            "the headers ask for different GPUs on each node ({}); keep one of them, or add --nodes",
            Vec::from_iter(asked.iter().map(|gpus| gpus.1.to_string())).join(" and ")
        ));
    }
    if count > 0 {
        out.variable(GPU_TYPE_VARIABLE, model);
        if !given.has("gpus") {
            out.option("gpus", count);
        }
        if let Some(model) = model.filter(|_| !given.has("gpu-model")) {
            out.option("gpu-model", model);
        }
        out.variable("SLURM_GPUS_ON_NODE", Some(count));
        out.variable("SLURM_GPUS_PER_NODE", Some(count));
    }
    Ok(count)
}

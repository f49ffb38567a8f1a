//! The `srun` of a batch script. It starts tasks on the nodes of the job, prints their output, and waits for them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::time::Duration;

use api::submit::signal_name;
use cli::output::{say, write_out};
use client::error::{ClientError, plain};
use client::submit::sbatch::binding::{GpuBinding, take_binding};
use client::submit::sbatch::options;
use client::submit::sbatch::options::{SBATCH, SRUN, SlurmOptions, take, take_count};
use client::submit::sbatch::{translation, values};
use exec::protocol::ProcessId;
use exec::session::SessionFrame;
use futures::future::{join_all, select_all, try_join_all};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::link::{self, KeeperRequest};
use crate::placement::{Allocation, Part, StepRequest, place};
use crate::tasks::{StepOrder, TaskOrder};
use crate::variables::{HOSTS, NAMES, PLACES, StepVariables};
use crate::{SIGNAL_VARIABLE, VariableMap, files, number, own_variables, text};

/// Options that change nothing here, beside those that are ignored in headers.
const HARMLESS: &str = "constraint cpu-bind cpu_bind cpus-per-gpu exact exclusive job-name mem mem-per-cpu mem-per-gpu \
    partition preserve-env pty unbuffered whole";
/// The variables from which `srun` takes the options that are not given. The others are read where they count.
const INPUT_VARIABLES: [(&str, &str); 11] = [
    ("SLURM_KILL_BAD_EXIT", "kill-on-bad-exit"),
    ("SLURM_OVERLAP", "overlap"),
    ("SLURM_LABELIO", "label"),
    ("SLURM_WAIT", "wait"),
    ("SLURM_TIMELIMIT", "time"),
    ("SLURM_GRES", "gres"),
    ("SLURM_REMOTE_CWD", "chdir"),
    ("SRUN_CPUS_PER_TASK", "cpus-per-task"),
    ("SRUN_EXPORT_ENV", "export"),
    ("SRUN_OUTPUT", "output"),
    ("SRUN_ERROR", "error"),
];
const INPUT_MAX: u64 = 4 << 20;
const TOO_FEW_GPUS: &str = "the step has too few GPUs for its binding; correct --gpu-bind, or ask for more";
const TASKS_MAX: u64 = 1_024;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time after which a step says that it waits.
const QUIET_WAIT: Duration = Duration::from_secs(10);
/// Time between `SIGTERM` and `SIGKILL` for a step that is ended.
const KILL_WAIT: Duration = Duration::from_secs(30);
const FORWARDED: [Signal; 5] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1, Signal::USR2];

/// When the remaining tasks are ended.
struct Limits {
    on_failure: bool,
    after_first_exit: Option<Duration>,
    after_start: Option<Duration>,
}

/// The steps that run. All `srun` of a node share this in a file.
#[derive(Default, Serialize, Deserialize)]
struct StepLedger {
    next_step: u64,
    running: Vec<(ProcessId, Vec<Part>)>,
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

pub(crate) async fn run(words: &[String]) -> Result<u8, String> {
    let (mut given, mut own) = (SlurmOptions::new(), own_variables());
    let command = options::parse(&[SRUN, SBATCH], words, &mut given)?;
    if command.is_empty() || command.iter().any(|word| word == ":") {
        return Err("it needs exactly one command; write for example srun python train.py".to_owned());
    }
    let hosts = values::hosts(text(&own, HOSTS)).ok_or("it works only in a batch script; use fnode submit --sbatch")?;
    let base = link::variables_of(number(&own, link::RANK).unwrap_or(0), None).await?;
    for (name, option) in INPUT_VARIABLES {
        if let Some(value) = own.get(name).filter(|value| !["", "0", "no"].contains(&value.as_str())) {
            given.entry(option).or_insert_with(|| value.clone());
        }
    }
    let (job, step) = request(&mut given, &mut own, &hosts)?;
    let (limits, overlaps) = (limits(&mut given)?, given.remove("overlap").is_some());
    let binding = binding(&mut given, &own, &step)?;
    // Without the interface, each process of an MPI program would compute everything alone.
    let remedy = "fnode starts no ranks of MPI, so use mpirun on one node";
    let is_alone = take(&mut given, "mpi", |kind| (kind == "none" || step.tasks == 1).then_some(()), remedy)?.is_some();
    if step.tasks > 1 && !is_alone && uses_mpi(command) {
        return Err(format!("each task would be rank 0 of 1; {remedy}, or add --mpi=none for independent tasks"));
    }
    own.extend(given.remove("open-mode").map(|mode| ("SLURM_OPEN_MODE".to_owned(), format!("{mode:.1}"))));
    let mut order = order(&mut given, command, own.clone(), &base)?;
    let (id, parts) = reserve(&job, &step, overlaps, &base).await?;
    let variables = StepVariables { id, hosts: &hosts, parts: &parts, command };
    own.extend(variables.of_slurm(0, 0));
    // Only this process writes a file that all tasks share.
    let shared = order.files.each_mut().map(|it| it.take_if(|pattern| !files::has_symbol(pattern, &['t', 'n', 'N'])));
    let files = shared.map(|pattern| files::open(&pattern?, order.directory.as_ref(), &own, true));
    let mut requests = Vec::new();
    for (node, part) in parts.iter().enumerate() {
        let task = |(local, &rank): (usize, &u64)| {
            let mut all = variables.of_frameworks(node, local);
            // Below another srun, these are the values of its task.
            all.retain(|name, _| !order.changes.contains_key(name) || order.changes.contains_key("SLURM_STEP_ID"));
            all.extend(variables.of_slurm(node, local));
            let gpus = (job.gpus > 0).then(|| binding.of_task(&part.gpus, local as u64).ok_or(TOO_FEW_GPUS));
            Ok(TaskOrder { rank, variables: all, gpus: gpus.transpose()? })
        };
        order.tasks = part.ranks.iter().enumerate().map(task).collect::<Result<_, &str>>()?;
        requests.push(KeeperRequest::Start(Box::new(order.clone())));
    }
    follow(order.id, &parts, &requests, (&limits, &files), text(&base, SIGNAL_VARIABLE)).await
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
        take(given, name, read, "ask only for a number of GPUs").map(|gpus| gpus.map(|gpus| gpus.1))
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
    let job = Allocation { nodes: hosts.len(), cpus: cpus.max(1), gpus };
    // `--cpus` may have given the job fewer CPUs than its headers have tasks.
    let of_job = number(own, "SLURM_NTASKS").unwrap_or(1).div_ceil(hosts.len() as u64);
    let most = if overcommits { TASKS_MAX } else { job.cpus.max(of_job) };
    if nodes > usable || tasks.div_ceil(nodes) > most || place(&job, &step, &[]).is_none() {
        let has = format!("{} nodes with {} CPUs and {gpus} GPUs each", job.nodes, job.cpus);
        return Err(format!(
            "{tasks} tasks on {nodes} nodes do not fit into {has}; ask for less, or raise the headers"
        ));
    }
    Ok((job, step))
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
            own = base.clone().into_iter().chain(own.into_iter().filter(|(name, _)| stays(name))).collect();
        }
        let assigned = listed.iter().filter_map(|item| item.split_once('='));
        own.extend(assigned.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    take(given, "jobid", |id| (id == text(&own, "SLURM_JOB_ID")).then_some(()), "use fnode exec for other jobs")?;
    let (has_labels, directory) = (given.remove("label").is_some(), given.remove("chdir").unwrap_or_default());
    let output = given.remove("output");
    let files = [output.clone(), given.remove("error").or(output)].map(|it| it.filter(|it| it != "all"));
    if let Some(name) =
        given.keys().find(|name| !translation::is_ignored(name) && !HARMLESS.split(' ').any(|it| it == **name))
    {
        return Err(format!("fnode cannot honour --{name}; remove it"));
    }
    let mut changes: BTreeMap<_, _> =
        base.keys().filter(|name| !own.contains_key(*name)).map(|name| (name.clone(), None)).collect();
    changes.extend(
        own.into_iter().filter(|(name, value)| base.get(name) != Some(value)).map(|(name, value)| (name, Some(value))),
    );
    let places = PLACES.split(' ').filter_map(|name| Some((name.to_owned(), base.get(name)?.clone()))).collect();
    let here =
        std::env::current_dir().map_err(|error| format!("the working directory: {}; change it", plain(&error)))?;
    let directory = here.join(directory).components().collect::<std::path::PathBuf>().display().to_string();
    let (id, command, input) = (rand::random(), command.to_vec(), input()?);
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

/// Waits until the step fits beside the others. Returns its number and its parts. They are free when this process ends.
async fn reserve(
    job: &Allocation,
    step: &StepRequest,
    overlaps: bool,
    base: &VariableMap,
) -> Result<(u64, Vec<Part>), String> {
    let attempt = || -> io::Result<Option<(u64, Vec<Part>)>> {
        let path = link::directory(base).join("steps.json");
        let file = std::fs::File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        file.lock()?;
        let mut ledger: StepLedger = serde_json::from_str(&io::read_to_string(&file)?).unwrap_or_default();
        ledger.running.retain(|(process, _)| exec::process::exists(*process));
        let taken: Vec<Part> =
            ledger.running.iter().filter(|_| !overlaps).flat_map(|(_, parts)| parts.clone()).collect();
        let Some(parts) = place(job, step, &taken) else { return Ok(None) };
        if !overlaps {
            ledger.running.push((exec::process::this_process()?, parts.clone()));
        }
        ledger.next_step += 1;
        file.set_len(0)?;
        file.write_all_at(&serde_json::to_vec(&ledger)?, 0)?;
        Ok(Some((ledger.next_step - 1, parts)))
    };
    let mut quiet_until = Some(Instant::now() + QUIET_WAIT);
    loop {
        if let Some(found) =
            attempt().map_err(|error| format!("cannot note the step: {}; check $TMPDIR", plain(&error)))?
        {
            return Ok(found);
        }
        if quiet_until.take_if(|until| *until < Instant::now()).is_some() {
            say("srun: waiting for the CPUs or GPUs of other steps; with --overlap, a step shares them");
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn after(limit: Option<Duration>) {
    sleep(limit.unwrap_or(Duration::MAX)).await;
}

fn write_to(file: Option<&File>, bytes: &[u8]) -> Result<(), ClientError> {
    let Some(mut file) = file else { return write_out(bytes) };
    file.write_all(bytes).map_err(|error| ClientError::Wrong(format!("cannot write the output: {}", plain(&error))))
}

/// Starts the tasks, and returns their highest exit code. The node itself sends the signal `warning` to the tasks.
async fn follow(
    step: u64,
    parts: &[Part],
    requests: &[KeeperRequest],
    (limits, files): (&Limits, &[Option<File>; 2]),
    warning: &str,
) -> Result<u8, String> {
    let (worst, is_ending, first_exit, must_end) = (Cell::new(0), Cell::new(false), Notify::new(), Notify::new());
    let run = |(part, request): (&Part, _)| {
        let (mut left, worst, is_ending, first_exit, must_end) =
            (part.ranks.len(), &worst, &is_ending, &first_exit, &must_end);
        link::call(part.node as u64, request, move |frame| {
            match frame {
                SessionFrame::Output(bytes) => {
                    if let Err(error) = write_to(files[0].as_ref(), &bytes) {
                        // A reader such as `head` may end early. Any other error loses output.
                        if !matches!(error, ClientError::OutputClosed) && worst.replace(worst.get().max(1)) == 0 {
                            say(&format!("srun: {error}"));
                        }
                        must_end.notify_one();
                    }
                }
                SessionFrame::Errors(bytes) if files[1].is_some() => drop(write_to(files[1].as_ref(), &bytes)),
                SessionFrame::Errors(bytes) => drop(io::stderr().write_all(&bytes)),
                SessionFrame::Exit(code) => {
                    left -= 1;
                    // The cause of a failure says more than the signal for the other tasks.
                    if !is_ending.get() || worst.get() == 0 {
                        worst.set(worst.get().max(code));
                    }
                    first_exit.notify_one();
                    (code != 0 && limits.on_failure).then(|| must_end.notify_one());
                }
                _ => {}
            }
            left > 0
        })
    };
    let send = async |signal: Signal| {
        let request = KeeperRequest::Signal { step, number: signal.as_raw() };
        join_all(parts.iter().map(|part| link::ask(part.node as u64, &request))).await;
    };
    let end = async {
        tokio::select! {
            () = must_end.notified() => {}
            () = after(limits.after_start) => say("srun: the step has reached its --time"),
            () = async { first_exit.notified().await; after(limits.after_first_exit).await } => {}
        }
        is_ending.set(true);
        send(Signal::TERM).await;
        sleep(KILL_WAIT).await;
        send(Signal::KILL).await;
        std::future::pending::<()>().await;
    };
    let handlers = FORWARDED.iter().map(|it| signal(SignalKind::from_raw(it.as_raw()))).collect::<io::Result<Vec<_>>>();
    let mut handlers = handlers.map_err(|error| format!("cannot handle signals: {}", plain(&error)))?;
    let forward = async {
        loop {
            let at = select_all(handlers.iter_mut().map(|handler| Box::pin(handler.recv()))).await.1;
            if u8::try_from(FORWARDED[at].as_raw()).is_ok_and(|number| signal_name(number) != warning) {
                send(FORWARDED[at]).await;
            }
        }
    };
    tokio::select! {
        all = try_join_all(parts.iter().zip(requests).map(run)) => all.map(|_| worst.get()),
        () = end => Ok(1),
        () = forward => Ok(1),
    }
}

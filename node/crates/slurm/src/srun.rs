//! The `srun` of a batch script. It starts tasks on the nodes of the job, prints their output, and waits for them.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use api::submit::signal_name;
use cli::output::{say, write_out};
use client::error::{ClientError, plain};
use client::submit::sbatch::values;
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
use crate::step_plan::{Limits, StepPlan, check_fit, plan};
use crate::tasks::TaskOrder;
use crate::variables::{HOSTS, StepVariables};
use crate::{SIGNAL_VARIABLE, VariableMap, files, number, own_variables, text};

const SIZES: [&str; 3] = ["SLURM_NNODES", "SLURM_NTASKS", "SLURM_NPROCS"];
const TOO_FEW_GPUS: &str = "the step has too few GPUs for its binding; correct --gpu-bind, or ask for more";
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time after which a step says that it waits.
const QUIET_WAIT: Duration = Duration::from_secs(10);
/// Time between `SIGTERM` and `SIGKILL` for a step that is ended.
const KILL_WAIT: Duration = Duration::from_secs(30);
const FORWARDED: [Signal; 5] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1, Signal::USR2];

/// The steps that run. All `srun` of a node share this in a file.
#[derive(Default, Serialize, Deserialize)]
struct StepLedger {
    next_step: u64,
    running: Vec<(ProcessId, Vec<Part>)>,
}

pub(crate) async fn run(words: &[String]) -> Result<u8, String> {
    let mut own = own_variables();
    let hosts = values::hosts(text(&own, HOSTS)).ok_or("it works only in a batch script; use fnode submit --sbatch")?;
    let base = link::variables_of(number(&own, link::RANK).unwrap_or(0), None).await?;
    let StepPlan { job, step, limits, binding, overlaps, preserves_sizes, mut order } =
        match plan(words, &mut own, &base, &hosts) {
            Ok(plan) => plan,
            Err(refusal) => return link::fail_job(format!("srun: {refusal}")).await,
        };
    check_fit(&job, &step, &own)?;
    let command = &order.command.clone();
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
            all.retain(|name, _| !preserves_sizes || !SIZES.contains(&name.as_str()));
            let gpus = (job.gpus > 0).then(|| binding.of_task(&part.gpus, local as u64).ok_or(TOO_FEW_GPUS));
            Ok(TaskOrder { rank, variables: all, gpus: gpus.transpose()? })
        };
        order.tasks = part.ranks.iter().enumerate().map(task).collect::<Result<_, &str>>()?;
        requests.push(KeeperRequest::Start(Box::new(order.clone())));
    }
    follow(order.id, &parts, &requests, (&limits, &files), text(&base, SIGNAL_VARIABLE)).await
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

//! Makes the order with which the runner starts a prepared attempt.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use exec::inventory::command::is_open_to_all;
use exec::protocol::{JobOrder, Output, Rights, StartOrder};
use exec::runner::ClosedDevices;
use proto::GroupSpec;
use proto::model::job::{ExternalProcess, StartFailure};

use super::variables::variables;
use super::{JobVariables, place};
use crate::jobs::attempt::layout::{attempt_dir, work_dir};
use crate::jobs::attempt::{layout, trials};
use crate::jobs::checkpoints::restore;
use crate::jobs::results::script_directory;
use crate::jobs::rounds::{meeting, sharing};
use crate::jobs::{Jobs, LocalAttempt, containers};

/// Slurm gives a job without a time limit an end that is a year ahead.
const UNLIMITED_BATCH_S: u64 = 365 * 86_400;

/// For a job in a container, this also loads its image.
pub(crate) async fn order(jobs: &Arc<Jobs>, run: &LocalAttempt, env: JobVariables) -> Result<JobOrder, StartFailure> {
    let run = &match run.spec.options.resume_args.clone().filter(|_| env.contains_key(restore::RESTORED_VARIABLE)) {
        Some(arguments) => run.with_spec(|spec| spec.command.extend(arguments)),
        None => run.clone(),
    };
    if run.spec.external_process.is_some() {
        let (jobs, run) = (jobs.clone(), run.clone());
        if let Ok(Err(error)) = crate::spawn::blocking(move || script_directory::offer_known(&jobs, &run)).await {
            tracing::debug!(%error, "all files of a script will be copied");
        }
    }
    let mut order = on_host(jobs, run, env);
    if let Some(partitions) = order.start.env.get_mut("SLURM_JOB_PARTITION").filter(|list| list.contains(',')) {
        *partitions = own_partition(jobs, partitions).await?;
    }
    run.fetching("its image", containers::wrap(jobs, run, order)).await
}

/// The first of the partitions that a batch script allows for which this node has a label.
async fn own_partition(jobs: &Jobs, allowed: &str) -> Result<String, StartFailure> {
    let view = jobs.context.event_loop.view().await.map_err(|_| super::steps::NOT_YET)?;
    let has_label = |name: &&str| view.nodes.get(&view.me).is_some_and(|own| own.capacity.labels.contains_key(*name));
    Ok(allowed.split(',').find(has_label).unwrap_or(allowed).to_owned())
}

/// The order for an attempt whose directory is complete. `extra` are the variables of its secrets and its environment.
fn on_host(jobs: &Jobs, run: &LocalAttempt, extra: BTreeMap<String, String>) -> JobOrder {
    let spec = &run.spec;
    let dir = attempt_dir(&run.context.home, run.attempt);
    let output = if spec.capture { Output::File(dir.join("log")) } else { Output::Null };
    let user = jobs.accounts.of(&spec.user);
    let cwd = work_dir(&run.context.home, run);
    let mut env = variables(jobs, run, user.as_ref(), &cwd, extra);
    if let Some(grace_s) = spec.options.grace_s {
        // `torchrun` would kill its workers after 30 s.
        env.entry("TORCH_ELASTIC_SHUTDOWN_TIMEOUT".to_owned()).or_insert_with(|| grace_s.to_string());
    }
    if proto::model::sharing::is_batch(&spec.command) {
        let start = crate::context::unix_ms() / 1_000;
        let end = start.saturating_add(if spec.timeout_s == 0 { UNLIMITED_BATCH_S } else { spec.timeout_s });
        let times = [("SLURM_JOB_START_TIME", start), ("SLURM_JOB_END_TIME", end)];
        env.extend(times.map(|(name, seconds)| (name.to_owned(), seconds.to_string())));
    }
    if api::job::session::is_shell(&spec.command) {
        env.insert(exec::session::SHELL_KEY_VARIABLE.to_owned(), jobs.shell_key(run.attempt.job));
        let is_run = api::submit::Choices::of(&spec.env).is_run;
        env.extend(is_run.then(|| (exec::session::SHELL_LOG_VARIABLE.to_owned(), "1".to_owned())));
    }
    if let Some(sdk) = &jobs.programs.sdk {
        sdk.note_job(&spec.command);
    }
    let command = command(jobs, spec, &env, user.is_some());
    // The process that waits for an external process must be allowed to pass signals on to it.
    let rights = Rights { account: user.map(|user| user.account), may_signal: spec.external_process.is_some() };
    let mut command = meeting::launched(jobs, spec, trials::with_params_path(command, spec, &cwd));
    // The supervisor of a container opens the file itself.
    if let Some(input) = layout::input_path(&run.context.home, run).filter(|_| !proto::image::has_image(spec)) {
        let (exe, input) = (jobs.programs.exe.display().to_string(), input.display().to_string());
        command.splice(..0, [exe, exec::session::COMMAND.into(), exec::session::input::WITH_INPUT.into(), input]);
    }
    let mut start = StartOrder {
        attempt: run.attempt,
        command,
        cwd: if layout::has_wrapper(spec) { cwd } else { layout::start_dir(spec, &cwd) },
        env,
        stdout: output.clone(),
        stderr: output,
        memory_limit_bytes: spec.requirement.memory.0,
        cpu_milli: match spec.requirement.gpus {
            0 => spec.requirement.cpu_milli,
            _ => jobs.machine.capacity().cpu_weight(&run.reservation),
        },
        timeout_s: spec.timeout_s,
        grace_ms: u64::try_from(spec.options.grace().as_millis()).unwrap_or(u64::MAX),
        cleanup_dir: None,
        after: None,
    };
    place::apply(jobs, run, &mut start);
    sharing::apply(jobs, run, &mut start);
    super::private::list_origins(run, &mut start.env);
    close_other_cards(jobs, run, &mut start.env);
    JobOrder { start, rights }
}

/// The engine of a container gives it only its own cards anyway.
fn close_other_cards(jobs: &Jobs, run: &LocalAttempt, env: &mut BTreeMap<String, String>) {
    // The runner mounts with the rights of the node, so no job may order that itself.
    env.remove(ClosedDevices::VARIABLE);
    let closed = jobs.machine.card_devices().closed_for(&run.reservation.cards(), env);
    if let Some(closed) = closed.filter(|_| !proto::image::has_image(&run.spec)) {
        env.insert(ClosedDevices::VARIABLE.to_owned(), proto::version::to_text(&closed));
    }
}

/// The command that the runner starts. For an external process, which runs already, it is a process that waits for it.
fn command(jobs: &Jobs, spec: &GroupSpec, env: &BTreeMap<String, String>, is_for_others: bool) -> Vec<String> {
    let lacks_python = || !env.get("PATH").is_some_and(|path| has_python(jobs, path, is_for_others));
    match &spec.external_process {
        // Debian and Ubuntu have no program `python`, but many projects and all of Foundations use this name.
        None if spec.command.first().is_some_and(|program| program == "python") && lacks_python() => {
            [&["python3".to_owned()], &spec.command[1..]].concat()
        }
        None if api::job::session::is_shell(&spec.command)
            && spec.command.get(3).is_some_and(|it| it == "python")
            && lacks_python() =>
        {
            [
                &[jobs.programs.exe.display().to_string()],
                &spec.command[1..3],
                &["python3".to_owned()],
                &spec.command[4..],
            ]
            .concat()
        }
        None if spec.command == api::replica::COMMAND || api::job::session::is_shell(&spec.command) => {
            [&[jobs.programs.exe.display().to_string()], &spec.command[1..]].concat()
        }
        None => spec.command.clone(),
        Some(ExternalProcess { pid, start_time, directory }) => {
            let exe = jobs.programs.exe.display().to_string();
            vec![exe, "wait-for-process".to_owned(), pid.to_string(), start_time.to_string(), directory.clone()]
        }
    }
}

/// Whether a job with this `PATH` can start `python`. Another account may not reach the directories of the node's `PATH`.
fn has_python(jobs: &Jobs, path: &str, is_for_others: bool) -> bool {
    let is_of_node = |dir: &Path| std::env::split_paths(&jobs.programs.variables["PATH"]).any(|own| own == dir);
    std::env::split_paths(path).any(|dir| {
        let python = dir.join("python");
        if is_for_others && is_of_node(&dir) { is_open_to_all(&python) } else { python.exists() }
    })
}

//! Sends a job the signal that it has asked for before its timeout (`--signal`).
//!
//! Most signals end a process that does not expect them, such as a shell or `torchrun` around the training. So only the
//! processes that handle the signal get it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use exec::process::{ProcessRow, ProcessTable, signal};
use exec::protocol::Started;
use job_files::processes::stat;
use procfs_core::process::StatFlags;
use proto::ending::StopCause;
use proto::model::job_options::TimeoutWarning;
use rustix::process::Signal;

use crate::context::unix_ms;
use crate::jobs::attempt::layout::{is_mounted, note_in_log};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn;

/// While no process handles the signal, the job may still be starting.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A user may change the timeout while the job runs.
const READ_TIMEOUT_EVERY: Duration = Duration::from_secs(2);

/// Waits for the time of the warning, and sends it.
pub(crate) async fn warn_before_timeout(jobs: Arc<Jobs>, run: LocalAttempt) {
    let started = run.state.started.get().copied();
    let (Some(warning), Some(started)) = (run.spec.options.warning, started) else { return };
    loop {
        let (jobs, run) = (jobs.clone(), run.clone());
        let Ok(timeout_s) = spawn::blocking(move || jobs.timeout_s(&run)).await else { return };
        let after_ms = timeout_s.saturating_sub(warning.before_s).saturating_mul(1_000);
        let left = Duration::from_millis(started.started_unix_ms.saturating_add(after_ms).saturating_sub(unix_ms()));
        match timeout_s {
            0 => tokio::time::sleep(READ_TIMEOUT_EVERY).await,
            _ if left.is_zero() => break,
            _ => tokio::time::sleep(left.min(READ_TIMEOUT_EVERY)).await,
        }
    }
    let mut is_first = true;
    while !jobs.has_end_request(run.attempt, |it| it.cause == StopCause::TimeoutWarning) {
        let (jobs, run, explains) = (jobs.clone(), run.clone(), std::mem::take(&mut is_first));
        if spawn::blocking(move || warn(&jobs, &run, (warning, started), explains)).await.unwrap_or(true) {
            return;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// Returns whether a process has got the signal. Blocks.
fn warn(jobs: &Jobs, run: &LocalAttempt, (warning, started): (TimeoutWarning, Started), explains: bool) -> bool {
    let name = api::submit::signal_name(warning.signal);
    let Some(number) = Signal::from_named_raw(warning.signal.into()) else { return true };
    let mut processes = of_program(run, started);
    processes.retain(|row| handles(row, warning.signal));
    let handlers: BTreeSet<u32> = processes.iter().map(|row| row.id.pid).collect();
    // The workers of a data loader have inherited the handler of the training.
    processes.retain(|row| !(handlers.contains(&row.parent) && is_only_forked(row)));
    if processes.is_empty() {
        if explains {
            note_in_log(run, &format!("SIG{name} was not sent, because no process of the job handles it"));
        }
        return false;
    }
    // The cause is recorded first, so that exit code 0 cannot complete the job.
    if jobs.store_end_request(run.attempt, StopCause::TimeoutWarning, Some(warning.signal)).is_err() {
        return false;
    }
    note_in_log(run, &format!("sending SIG{name}, because the timeout is near"));
    for row in &processes {
        signal(row.id, number);
    }
    true
}

/// The processes of an attempt, without those that only wrap its command. Blocks.
pub(super) fn of_program(run: &LocalAttempt, started: Started) -> Vec<ProcessRow> {
    let home = &run.context.home;
    let inside = exec::container::first_process(home.dir(), run.attempt).filter(|_| proto::image::has_image(&run.spec));
    let first = inside.unwrap_or(started.process).pid;
    let mut processes = ProcessTable::read().unwrap_or_default().below(&[first].into());
    // The first process of a container passes signals on to its child. That of a mount is not the program.
    if (inside.is_some() && processes.len() > 1 && is_init(first)) || is_mounted(home, run) {
        processes.retain(|row| row.id.pid != first);
    }
    processes
}

/// Whether the process has a handler for the signal, or waits for it.
fn handles(row: &ProcessRow, signal: u8) -> bool {
    stat(row.id.pid).is_ok_and(|stat| (stat.sigcatch | stat.blocked) >> (signal - 1) & 1 == 1)
}

fn is_only_forked(row: &ProcessRow) -> bool {
    stat(row.id.pid).is_ok_and(|stat| stat.flags & StatFlags::PF_FORKNOEXEC.bits() != 0)
}

fn is_init(pid: u32) -> bool {
    stat(pid).is_ok_and(|stat| stat.comm.contains("init") || stat.comm.starts_with("tini"))
}

//! Passes the Ctrl-C of `fnode run` on to its job. Python then raises `KeyboardInterrupt`, and closes its files.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use exec::client::RunnerHandle;
use exec::process::signal;
use exec::protocol::LOG_MODE;
use proto::core_io::Run;
use proto::fields::INTERRUPTED;
use rustix::process::Signal;

use super::warning::of_program;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::attempt_dir;
use crate::spawn;

/// The order to stop can arrive before the log entry with its cause.
const CAUSE_WAIT: Duration = Duration::from_secs(1);

fn mark(jobs: &Jobs, run: &Run) -> PathBuf {
    attempt_dir(&jobs.context.home, run.attempt).join(".fnode-interrupted")
}

/// The attempt then counts as stopped, whatever its exit code says.
pub(crate) fn was_interrupted(jobs: &Jobs, run: &Run) -> bool {
    mark(jobs, run).exists()
}

/// Stops an attempt. After Ctrl-C, it first has its grace period to react to SIGINT.
pub(crate) async fn stop(jobs: Arc<Jobs>, runner: RunnerHandle, run: Arc<Run>) {
    let _ = tokio::time::timeout(CAUSE_WAIT, jobs.replication.catch_up()).await;
    let shared = (jobs.clone(), run.clone());
    if matches!(spawn::blocking(move || send(&shared.0, &shared.1)).await, Ok(Some(()))) {
        tokio::time::sleep(run.spec.options.grace()).await;
    }
    if attempt_dir(&jobs.context.home, run.attempt).exists() {
        jobs.stop_processes(&runner, &run);
    }
}

/// Like a terminal, it signals only the process group of the command. Blocks.
fn send(jobs: &Jobs, run: &Run) -> Option<()> {
    jobs.context.job(run.attempt.job).ok()??.fields.get(&INTERRUPTED).ok()??;
    if !was_interrupted(jobs, run) {
        job_files::append_to(&mark(jobs, run), LOG_MODE).ok()?;
        let storing = jobs.storing.of(run.attempt);
        let all = of_program(jobs, run, *storing.started.get()?);
        let group = all.iter().min_by_key(|row| (row.id.start_time, row.id.pid))?.group;
        storing.note_signal();
        for row in all.iter().filter(|row| row.group == group) {
            signal(row.id, Signal::INT);
        }
    }
    Some(())
}

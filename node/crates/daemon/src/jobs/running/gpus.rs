//! Watches the GPUs of running attempts, and stops an attempt that holds more memory than its share.

use std::sync::Arc;
use std::time::Duration;

use exec::client::RunnerHandle;
use exec::inventory::gpu::GpuUsage;
use exec::protocol::LOG_MODE;
use proto::ByteSize;
use proto::core_io::Run;
use proto::event::Event;
use proto::fields::{STOP_REASON, TaggedFields};
use proto::job_options::GRACE_DEFAULT;

use crate::home::Home;
use crate::jobs::Jobs;
use crate::jobs::prepare::attempt_dir;
use crate::jobs::results::collect::note_in_log;
use crate::spawn;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A file in the attempt's directory. It survives a restart of the daemon.
const EXCEEDED_FILE: &str = "gpu-share-exceeded";

/// Whether the attempt was stopped because it held more memory than its share.
pub(crate) fn has_exceeded_share(home: &Home, run: &Run) -> bool {
    run.spec.requirement.gpu_share().is_some() && attempt_dir(home, run.attempt).join(EXCEEDED_FILE).exists()
}

/// Runs as long as the daemon.
pub(crate) async fn watch(jobs: Arc<Jobs>, runner: RunnerHandle) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let mut runs = jobs.running();
        runs.retain(|run| !run.reservation.gpus.is_empty());
        if runs.is_empty() {
            continue;
        }
        let (shared, runner) = (jobs.clone(), runner.clone());
        let look = move || {
            let usage = shared.machine.gpu_usage();
            runs.iter().filter_map(|run| enforce_share(&shared, &runner, run, &usage)).collect::<Vec<_>>()
        };
        let Ok(events) = spawn::blocking(look).await else { return };
        write(&jobs, events).await;
    }
}

async fn write(jobs: &Jobs, events: Vec<Event>) {
    if !events.is_empty()
        && let Err(error) = jobs.context.event_loop.write_all(events).await
    {
        tracing::warn!(%error, "cannot record what a job does with its GPUs");
    }
}

/// Stops `run` if its own processes hold more of a card than its share. Returns the event that says why. Blocks.
fn enforce_share(jobs: &Jobs, runner: &RunnerHandle, run: &Run, usage: &[GpuUsage]) -> Option<Event> {
    let (share, cards, home) = (run.spec.requirement.gpu_share()?, run.reservation.cards(), &jobs.context.home);
    let is_own = |pid: u32| jobs.processes.attempt_of(pid, home.dir()) == Some(run.attempt);
    let held = |gpu: &GpuUsage| gpu.holders.iter().filter(|(pid, _)| is_own(*pid)).map(|(_, bytes)| bytes).sum::<u64>();
    let held = ByteSize(usage.iter().filter(|gpu| cards.contains(&gpu.uuid)).map(held).max()?);
    // A job that saves its work after SIGTERM keeps its ending.
    if held <= share || jobs.storing.of(run.attempt).signalled_unix_ms().is_some() {
        return None;
    }
    let is_news = !has_exceeded_share(home, run);
    job_files::append_to(&attempt_dir(home, run.attempt).join(EXCEEDED_FILE), LOG_MODE).ok()?;
    // Its neighbours need the memory, so it gets no long grace period. After an error, the next look tries again.
    let _ = runner.stop(run.attempt, run.spec.options.grace().min(GRACE_DEFAULT));
    is_news.then(|| explain_stop(jobs, run, format!("it held {held} of a GPU, more than its --gpu-share of {share}")))
}

fn explain_stop(jobs: &Jobs, run: &Run, reason: String) -> Event {
    note_in_log(jobs, run, &format!("the job is stopped, because {reason}"));
    Event::JobFields { job: run.attempt.job, fields: TaggedFields::of(&STOP_REASON, &(run.attempt, reason)) }
}

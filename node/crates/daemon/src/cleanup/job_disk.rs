//! Stops jobs whose files take more space than the setting `job_disk_max` allows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::event::Event;
use proto::fields::{STOP_REASON, TaggedFields};
use proto::{ByteSize, JobId};

use super::disk_usage::bytes_below;
use crate::cleanup::Cleanup;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir, note_in_log};
use crate::spawn;

/// Minimum time between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// Measuring many files is slow. The pause is at least this many times as long as the last measurement.
const PAUSE_FACTOR: u32 = 50;

/// Measures the directories of running jobs until the node shuts down.
pub(crate) async fn enforce(cleanup: Arc<Cleanup>, max: ByteSize) {
    let mut stopped = BTreeSet::new();
    loop {
        let (started, shared, known) = (Instant::now(), cleanup.clone(), stopped.clone());
        let Ok((too_large, reasons)) = spawn::blocking(move || too_large(&shared, max, &known)).await else { return };
        let pause = INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
        stopped.retain(|job| too_large.contains(job));
        for reason in reasons {
            let _ = cleanup.context.event_loop.write(reason).await;
        }
        for job in too_large {
            if !stopped.contains(&job) && cleanup.context.event_loop.write(Event::StopRequested { job }).await.is_ok() {
                stopped.insert(job);
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// The jobs above the limit. Those that were not `stopped` before get the reason in their logs, and an event with it.
fn too_large(cleanup: &Cleanup, max: ByteSize, stopped: &BTreeSet<JobId>) -> (BTreeSet<JobId>, Vec<Event>) {
    let (mut jobs, mut reasons) = (BTreeSet::new(), Vec::new());
    for run in cleanup.jobs.running() {
        let dirs = [attempt_dir(&cleanup.context.home, run.attempt), checkpoint_dir(&cleanup.context.home, &run)];
        let separate = dirs.iter().filter(|dir| **dir == dirs[0] || !dir.starts_with(&dirs[0]));
        let used = ByteSize(separate.map(|dir| bytes_below(dir, None, &mut BTreeSet::new())).sum());
        if used > max && jobs.insert(run.attempt.job) && !stopped.contains(&run.attempt.job) {
            let text = format!("its files take {used}, but this node allows {max} (job_disk_max)");
            note_in_log(&cleanup.jobs, &run, &format!("stopping the job: {text}"));
            let fields = TaggedFields::of(&STOP_REASON, &(run.attempt, text));
            reasons.push(Event::JobFields { job: run.attempt.job, fields });
        }
    }
    (jobs, reasons)
}

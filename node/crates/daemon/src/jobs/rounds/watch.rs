//! Finds a round that hangs, and one whose nodes each train alone. Frameworks wait for half an hour for a rank that
//! has frozen, and say nothing about one that never joins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use exec::client::RunnerHandle;
use exec::process::TICKS_PER_SECOND;
use futures::future::join_all;
use proto::AttemptId;
use proto::cluster::edits::warning_event;
use proto::ending::StopCause;
use proto::history::event::Event;
use proto::model::fields::{HANG_REASON, TaggedFields};
use proto::model::round::HANG_DEFAULT;

use crate::jobs::attempt::layout::{log_len, log_path, note_in_log};
use crate::jobs::attempt::ranks::{ask, processes};
use crate::jobs::{Jobs, LocalAttempt};
use crate::peer_messages::payloads::RankQuestion;
use crate::spawn;
use crate::spawn::lock;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The CPU time is compared over this interval. A rank computes if it uses more than this part of one CPU.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
const BUSY_SHARE: f64 = 0.03;
/// A rank with a process that is suspended for this time counts as lost.
const FROZEN_MAX: Duration = Duration::from_secs(30);
/// Time within which the ranks of a framework have usually met.
const MEETING_MAX: Duration = Duration::from_secs(180);
const ALONE: &str = "no rank has used MASTER_PORT, so each node works alone; start the script with torchrun, or submit \
                     it with --processes";

#[derive(Default)]
pub(super) struct RankActivity {
    /// When it last computed or wrote to its log.
    busy_at: Option<Instant>,
    /// The last comparison: its time, the CPU time in ticks, and the length of the log.
    compared: Option<(Instant, u64, u64)>,
    frozen_since: Option<Instant>,
    uses_framework: bool,
    /// Whether the port of the meeting was used, or a warning has said that it was not.
    is_meeting_settled: bool,
}

/// For how long a rank on this node has done nothing. One without a process does nothing any more.
pub(super) fn still_for(jobs: &Jobs, attempt: AttemptId) -> Duration {
    let runs = jobs.running().iter().any(|run| run.attempt == attempt);
    let busy_at = lock(&jobs.storing.of(attempt).rank.activity).busy_at;
    if runs { busy_at.map_or(Duration::ZERO, |at| at.elapsed()) } else { Duration::MAX }
}

/// Runs until the task is aborted, or until it has stopped the rank.
pub(crate) async fn watch(jobs: Arc<Jobs>, run: LocalAttempt, runner: RunnerHandle) {
    let (limit, began) = (run.spec.options.hang_s.map_or(HANG_DEFAULT, Duration::from_secs), Instant::now());
    while run.spec.round().len() > 1 {
        tokio::time::sleep(LOOK_EVERY).await;
        let shared = (jobs.clone(), run.clone());
        let Ok(frozen_for) = spawn::blocking(move || look(&shared.1)).await else { return };
        if began.elapsed() > MEETING_MAX && warn_if_alone(&run) {
            let _ = run.context.event_loop.write(warning_event(run.attempt, Some(ALONE))).await;
        }
        let (cause, reason) = if limit.is_zero() {
            continue;
        } else if frozen_for >= limit.min(FROZEN_MAX) {
            (StopCause::Frozen, format!("a process was suspended for {} s", frozen_for.as_secs()))
        } else if still_for(&jobs, run.attempt) >= limit && are_others_still(&run, limit).await {
            let time = humantime::format_duration(limit);
            (StopCause::Hang, format!("no rank has computed or written for {time}; --hang-timeout changes this limit"))
        } else {
            continue;
        };
        note_in_log(&run, &format!("the job hangs: {reason}"));
        record_hang(&run, reason).await;
        return jobs.stop_processes(&runner, &run, cause);
    }
}

/// Rank 0 gets this event before the end of this rank, and explains the end of the round with it.
async fn record_hang(run: &LocalAttempt, reason: String) {
    let attempt = run.attempt;
    let fields = TaggedFields::of(&HANG_REASON, &(attempt.of_rank(0), attempt.node_rank() as u32, reason));
    if let Err(error) = run.context.event_loop.write(Event::JobFields { job: attempt.job, fields }).await {
        tracing::warn!(%attempt, %error, "cannot record why a rank is stopped");
    }
}

/// Only the lowest rank that still has a process decides this.
async fn are_others_still(run: &LocalAttempt, limit: Duration) -> bool {
    let own = run.attempt.node_rank();
    let is_still = async |rank| {
        let seconds = ask::<u64>(run, rank, RankQuestion::StillFor).await;
        seconds.is_some_and(|seconds| seconds >= if rank < own { u64::MAX } else { limit.as_secs() })
    };
    join_all((0..run.spec.round().len()).filter(|&rank| rank != own).map(is_still)).await.into_iter().all(|it| it)
}

/// Reads the processes of the rank. Returns for how long one of them has been suspended. Blocks.
fn look(run: &LocalAttempt) -> Duration {
    let (storing, home, now) = (&run.state, &run.context.home, Instant::now());
    let processes = processes(run);
    let is_frozen =
        processes.iter().flat_map(|row| job_files::processes::stat(row.id.pid)).any(|stat| stat.state == 'T');
    let (ticks, len) = (processes.iter().map(|row| row.cpu_ticks).sum(), log_len(&log_path(home, run.attempt)));
    let mut activity = lock(&storing.rank.activity);
    let (at, ticks_before, len_before) = *activity.compared.get_or_insert((now, ticks, u64::MAX));
    let share = ticks.abs_diff(ticks_before) as f64 / TICKS_PER_SECOND as f64 / COMPARE_EVERY.as_secs_f64();
    if share > BUSY_SHARE || len != len_before {
        activity.busy_at = Some(now);
    }
    if activity.busy_at == Some(now) || at + COMPARE_EVERY <= now {
        activity.compared = Some((now, ticks, len));
    }
    if let Some(meeting) = storing.rank.meeting.get().filter(|_| !activity.is_meeting_settled) {
        activity.is_meeting_settled = is_port_used(meeting.port);
        activity.uses_framework = activity.uses_framework || processes.iter().any(|row| has_framework(row.id.pid));
    }
    activity.frozen_since = is_frozen.then(|| activity.frozen_since.unwrap_or(now));
    activity.frozen_since.map_or(Duration::ZERO, |since| now - since)
}

fn has_framework(pid: u32) -> bool {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    maps.contains("libtorch") || maps.contains("jaxlib")
}

/// Also true for a minute after the last connection was closed.
fn is_port_used(port: u16) -> bool {
    let port = format!(":{port:04X} ");
    ["tcp", "tcp6"]
        .iter()
        .any(|file| std::fs::read_to_string(format!("/proc/net/{file}")).is_ok_and(|all| all.contains(&port)))
}

/// Warns once in the log of rank 0 if it trains, but no other rank has come. Returns whether it has warned.
pub(super) fn warn_if_alone(run: &LocalAttempt) -> bool {
    let storing = &run.state;
    let mut activity = lock(&storing.rank.activity);
    let is_open = activity.uses_framework && !std::mem::replace(&mut activity.is_meeting_settled, true);
    let is_alone = is_open && storing.rank.meeting.get().is_some_and(|meeting| !is_port_used(meeting.port));
    if is_alone {
        note_in_log(run, &format!("warning: {ALONE}"));
    }
    is_alone
}

//! The end of a round at rank 0: it waits for all ranks, finds the one that caused a failure, and takes their outputs.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ending::EndingInfo;
use proto::ending::StopCause;
use proto::history::event::{AttemptFinished, Event};
use proto::history::record::AttemptKey;
use proto::model::fields::{HANG_REASON, ROUND_CAUSE, TaggedFields};
use proto::model::job::LostReason;
use proto::model::round::{deciding_ranks, last_end_unix_ms, last_exception, rank_endings, round_ending};
use proto::{Ending, JobState, Manifest};
use rules::cluster::view::ADOPTION_GRACE;
use rules::ending::Observations;
use tokio::sync::oneshot;

use super::watch::warn_if_alone;
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::attempt::layout::{log_len, log_path, note_in_log};
use crate::jobs::attempt::masks;
use crate::jobs::attempt::ranks::finished;
use crate::jobs::checkpoints::store::keep_looking;
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;

/// The part of a log in which its exception is searched, in bytes, and the lines that rank 0 repeats in its own.
const TAIL_BYTES: u64 = 64 << 10;
const TAIL_LINES: usize = 40;
/// Maximum length of the cause in the record of the job, in characters.
const CAUSE_MAX: usize = 300;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Whether rank 0 was stopped because of another rank, and the endings of the others.
pub(crate) type RoundEnd = (bool, Vec<Ending>);

/// The rank whose ending stands for its round.
pub(crate) struct DecidingRank {
    rank: usize,
    ending: Ending,
    log_tail: String,
}

/// Adds the ending of its round to what rank 0 has `seen`, and fetches what the others have left. `own` is the ending of
/// rank 0. `None` if the node shuts down.
pub(crate) async fn observe(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    seen: &mut Observations,
    own: &Ending,
    end: oneshot::Receiver<RoundEnd>,
) -> Option<DecidingRank> {
    let (is_cancelled, others) = tokio::select! {
        end = end => end.ok()?,
        never = watch_other_ranks(jobs, run, seen) => match never {},
    };
    let times_of = |rank| finished(run, rank).map(|end| (end.started_unix_ms, end.ended_unix_ms));
    let times: Vec<_> = (1..run.spec.round().len()).map(times_of).collect();
    seen.last_rank_ended_unix_ms = last_end_unix_ms((seen.started_unix_ms, seen.ended_unix_ms), &times, unix_ms());
    let mut endings = rank_endings(own, is_cancelled, others);
    let must_be_whole = endings.iter().all(|ending| ending.state() == JobState::Completed);
    let mut outputs = Vec::new();
    for (rank, ending) in endings.iter_mut().enumerate().skip(1) {
        let fetched = fetch_outputs(run, rank, must_be_whole).await;
        if fetched.is_none() && must_be_whole {
            *ending = Ending::Lost(LostReason::NodeDown);
        }
        outputs.push(fetched);
    }
    lock(&run.state.saving).parts.outputs = outputs;
    let ranks = deciding_ranks(&endings);
    let (rank, log_tail) = first_failure(jobs, run, &ranks, &endings).await;
    seen.round = Some(round_ending(&endings[rank]));
    Some(DecidingRank { rank, ending: endings.swap_remove(rank), log_tail })
}

/// Tells users why the processes of a round have this `ending`.
pub(crate) async fn report(run: &LocalAttempt, seen: &Observations, ending: &Ending, deciding: &DecidingRank) {
    if ending.state() == JobState::Completed {
        if !seen.has(StopCause::SweepPause) && !seen.has(StopCause::SweepStop) {
            warn_if_alone(run);
        }
    } else if run.spec.round().len() > 1 && (deciding.rank > 0 || *ending != Ending::Stopped) {
        explain(run, (deciding.rank, &deciding.ending), &deciding.log_tail).await;
    }
}

/// Follows the files that the other ranks have open during their grace period. Their death closes these files, so a
/// later look would take half a shard for a whole one.
async fn watch_other_ranks(jobs: &Arc<Jobs>, run: &LocalAttempt, seen: &Observations) -> Infallible {
    let signals = seen.requests().filter(|it| it.signal.is_some() && it.cause != StopCause::TimeoutWarning);
    let signalled_unix_ms = signals.map(|request| request.unix_ms).min().unwrap_or(seen.ended_unix_ms);
    let waited = Duration::from_millis(unix_ms().saturating_sub(signalled_unix_ms));
    if seen.is_watched {
        // The watch is meant to end with this time.
        let _ = tokio::time::timeout(run.spec.options.grace().saturating_sub(waited), keep_looking(jobs, run)).await;
    }
    std::future::pending().await
}

/// The outputs of another rank, which are then on this node. `None` if it has not ended, has crashed, or has taken them away.
async fn fetch_outputs(run: &LocalAttempt, rank: usize, is_patient: bool) -> Option<Manifest> {
    let end = finished(run, rank).filter(|end| !end.has_vanished())?;
    let Some(outputs) = end.outputs else { return Some(Manifest::default()) };
    let (worker, mut since, storing) = (run.spec.round()[rank], Instant::now(), run.state.clone());
    loop {
        match run.context.blob_link.fetch_bundle(outputs.manifest, &[worker]).await {
            Ok(files) => return Some(files),
            Err(NodeError::Blob(error)) if is_patient && error.is_disk_full() => {
                let text = format!("it lacks the files of rank {rank}, which wait on their node: {error}");
                if std::mem::replace(&mut lock(&storing.notices).outputs, text.clone()).is_empty() {
                    note_in_log(run, &format!("the job has ended, but {text}"));
                }
                since = Instant::now();
            }
            Err(NodeError::Closing) => return None,
            Err(_) if is_patient && since.elapsed() < ADOPTION_GRACE => {}
            Err(_) => break,
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    // Its node then keeps them.
    let lost = Event::AttemptLost { attempt: run.attempt.of_rank(rank), worker, reason: LostReason::NodeDown };
    let _ = run.context.event_loop.write(lost).await;
    None
}

/// Of the `ranks` that have failed, the earliest whose error is not about another rank, with the end of its log.
async fn first_failure(jobs: &Arc<Jobs>, run: &LocalAttempt, ranks: &[usize], endings: &[Ending]) -> (usize, String) {
    let mut failures = Vec::new();
    for &rank in ranks.iter().filter(|&&rank| !matches!(endings[rank], Ending::Exited { code: 0 } | Ending::Stopped)) {
        let end = finished(run, rank);
        let tail = log_tail(jobs, run, rank, end.as_ref()).await;
        let follows = last_exception(&tail).is_some_and(|(_, follows)| follows);
        failures.push(((follows, end.map_or(0, |end| end.ended_unix_ms)), rank, tail));
    }
    failures.into_iter().min().map_or((ranks[0], String::new()), |(_, rank, tail)| (rank, tail))
}

async fn log_tail(jobs: &Arc<Jobs>, run: &LocalAttempt, rank: usize, end: Option<&AttemptFinished>) -> String {
    let own = || (rank == 0).then(|| log_len(&log_path(&run.context.home, run.attempt)));
    let Some(size) = own().or(end.and_then(|end| Some(end.log.as_ref()?.size))) else { return String::new() };
    let offset = size.saturating_sub(TAIL_BYTES);
    let bytes = if rank == 0 {
        masks::read_log(&run.context.home, run.attempt, offset, TAIL_BYTES as usize, true).ok()
    } else {
        let key = AttemptKey::of(run.attempt.of_rank(rank), run.spec.round()[rank]);
        let chunk = jobs.log_chunk(run.attempt.job, Some(key), offset, TAIL_BYTES as usize, Duration::ZERO).await;
        chunk.ok().map(|chunk| chunk.bytes)
    };
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

/// Why the node of a rank has stopped it, if it hung.
fn hang_reason(run: &LocalAttempt, rank: usize) -> Option<String> {
    let (round, hanging, reason) = run.context.job(run.attempt.job).ok()??.fields.get(&HANG_REASON).ok()??;
    (round == run.attempt && hanging as usize == rank).then_some(reason)
}

/// Writes the cause into the log of rank 0, which users read first, and into the record of the job.
async fn explain(run: &LocalAttempt, (rank, ending): (usize, &Ending), tail: &str) {
    let node = run.context.event_loop.name_of(run.spec.round()[rank]).await.map(|(name, _)| name).unwrap_or_default();
    let error = last_exception(tail).map(|(line, _)| format!(": {line}")).unwrap_or_default();
    let what = hang_reason(run, rank).unwrap_or_else(|| match ending {
        Ending::Stopped => "its node has stopped it, for example to give way to another job".to_owned(),
        _ => EndingInfo::from(ending).text + &error,
    });
    let cause: String =
        format!("rank {rank} on {node}: {what}").chars().filter(|it| !it.is_control()).take(CAUSE_MAX).collect();
    if rank > 0 && !tail.is_empty() {
        let lines: Vec<&str> = tail.lines().collect();
        // A launcher prints many lines after the exception of its process.
        let last = last_exception(tail).and_then(|(error, _)| lines.iter().rposition(|line| *line == error));
        let shown = &lines[..last.map_or(lines.len(), |at| at + 1)];
        let shown = shown[shown.len().saturating_sub(TAIL_LINES)..].join("\n");
        note_in_log(run, &format!("from the log of rank {rank} (fnode logs --rank {rank}):\n{shown}"));
    }
    note_in_log(run, &format!("all ranks have ended because of {cause}"));
    if round_ending(ending) != Ending::Stopped {
        let fields = TaggedFields::of(&ROUND_CAUSE, &(run.attempt, cause));
        let _ = run.context.event_loop.write(Event::JobFields { job: run.attempt.job, fields }).await;
    }
}

//! Gathers the facts about an attempt whose processes have ended, and tells users what [`rules::ending`] concludes from
//! them. Nothing here decides an ending.

use std::sync::Arc;

use blobs::PackError;
use exec::end_facts;
use exec::protocol::Ended;
use proto::Ending;
use proto::checkpoint::saves::ProcessEnd;
use proto::ending::{EndFact, EndRequest, SIGTERM, SUCCESS, StopCause, has_vanished};
use proto::history::event::{AttemptFinished, Event};
use proto::model::fields::{INTERRUPTION_CAUSE, TaggedFields};
use proto::model::job::Usage;
use rules::ending::{ContainerEnd, EndingCause, Inquiry, Need, Observations, may_blame_gpu};
use tokio::sync::oneshot;

use crate::jobs::attempt::layout::{attempt_dir, note_in_log, track_path, warn_of_result};
use crate::jobs::attempt::retries::until_stored;
use crate::jobs::attempt::{gpu_use, trials};
use crate::jobs::checkpoints::ending::{self, LastSave};
use crate::jobs::results::{edge, traceback};
use crate::jobs::reuse::recording;
use crate::jobs::rounds::ending::RoundEnd;
use crate::jobs::running::{leftovers, shared_memory};
use crate::jobs::tracks::imports;
use crate::jobs::{Jobs, LocalAttempt, rounds};
use crate::spawn::{self, lock};
use crate::temporary::leaving_since;

/// The end of an attempt, before its files are stored.
pub(super) struct ObservedEnd {
    pub(super) result: AttemptFinished,
    pub(super) last_save: LastSave,
}

/// Observes what the [`Inquiry`] needs, until it has a conclusion. `on_success` is called as soon as the processes are
/// known to have succeeded, before the files are read. Blocks. `None` if the node shuts down.
pub(super) async fn end(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    ended: &Ended,
    mut round_end: Option<oneshot::Receiver<RoundEnd>>,
    on_success: impl Fn() -> Option<()>,
) -> Option<ObservedEnd> {
    let mut seen = of_runner(jobs, run, ended, round_end.is_some()).await;
    let mut inquiry = Inquiry::new(!run.reservation.gpus.is_empty(), round_end.is_some());
    let (mut untold_fault, mut deciding_rank, mut last_save) = (None, None, None);
    let concluded = loop {
        match inquiry.next(&run.spec, &seen) {
            Need::Container => container(jobs, run, &mut seen).await,
            Need::Gpus(ending) => untold_fault = gpus(jobs, run, &mut seen, &ending).await,
            Need::Round(own) => {
                deciding_rank = Some(rounds::ending::observe(jobs, run, &mut seen, &own, round_end.take()?).await?);
            }
            Need::Workspace => seen.is_replaced = crate::workspaces::finish(&jobs.workspaces, run).await,
            Need::Tracer => seen.is_untraceable = recording::was_ended_by_tracer(run).await,
            Need::Files(ending, counted) => {
                if ending == SUCCESS {
                    on_success()?;
                }
                if let Some(deciding) = &deciding_rank {
                    rounds::ending::report(run, &seen, &ending, deciding).await;
                }
                let result = bare_result(run, &seen, ending);
                let save = until_stored(run, ended, || files(jobs, run, &result, counted)).await;
                seen.has_older_checkpoint = matches!(save, LastSave::Suspect(fallback) if fallback.is_older);
                seen.missing_path = edge::missing_declared_path(run);
                seen.unused_parameter = trials::unused_parameter(run);
                last_save = Some(save);
            }
            Need::Nothing(concluded) => break concluded,
        }
    };
    note_cause(run, concluded.cause.as_ref(), untold_fault);
    record_cause(run, concluded.cause);
    Some(ObservedEnd { result: bare_result(run, &seen, concluded.ending), last_save: last_save? })
}

/// What the runner has reported and stored.
async fn of_runner(jobs: &Arc<Jobs>, run: &LocalAttempt, ended: &Ended, leads_round: bool) -> Observations {
    // The signal of an engine may have reached the job or the runner first.
    if run.context.is_temporary && !matches!(ended.ending, Ending::Exited { code: 0 } | Ending::Stopped) {
        tokio::time::sleep(proto::ending::SIGNAL_SPREAD).await;
    }
    let mut seen = Observations::new(ended.ending.clone(), ended.usage, ended.started_unix_ms, ended.ended_unix_ms);
    let storing = run.state.clone();
    seen.is_watched = storing.started.get().is_some();
    seen.facts.clone_from(&lock(&storing.end_facts));
    // A runner stores nothing about a process that has exited by itself.
    if !matches!(ended.ending, Ending::Exited { .. }) || run.spec.external_process.is_some() || leads_round {
        seen = with_stored_facts(jobs, run, seen);
    }
    if has_vanished(&seen.reported, seen.usage) {
        repair_log(jobs, run).await;
    }
    seen
}

async fn container(jobs: &Arc<Jobs>, run: &LocalAttempt, seen: &mut Observations) {
    let report = jobs.end_container(run.attempt).await.filter(|_| !has_vanished(&seen.reported, seen.usage));
    seen.usage = report.as_ref().map_or(seen.usage, |report| report.usage);
    seen.container = Some(report.map_or(ContainerEnd::Unreported, |report| ContainerEnd::Reported(report.ending)));
}

/// Blocks.
fn with_stored_facts(jobs: &Jobs, run: &LocalAttempt, mut seen: Observations) -> Observations {
    let home = &run.context.home;
    let request = |cause, unix_ms| EndFact::Requested(EndRequest { cause, signal: Some(SIGTERM), unix_ms });
    seen.facts.extend(end_facts::read(&attempt_dir(home, run.attempt)));
    seen.facts.extend(leaving_since(home).map(|since| request(StopCause::Shutdown, since)));
    // The disk may be full, or another rank may have timed out first.
    let timeout_s = jobs.timeout_s(run);
    if timeout_s > 0
        && !seen.has(StopCause::Timeout)
        && (seen.reported == Ending::TimedOut || run.spec.round().len() > 1)
    {
        let due = seen.started_unix_ms.saturating_add(timeout_s.saturating_mul(1_000));
        seen.facts.push(EndFact::Requested(EndRequest { cause: StopCause::Timeout, signal: None, unix_ms: due }));
    }
    seen.is_exit_code_unknown = run.spec.external_process.is_some()
        && !matches!(metrics::last_exit(&track_path(home, run.attempt)), Ok(Some(_)));
    seen
}

async fn repair_log(jobs: &Arc<Jobs>, run: &LocalAttempt) {
    let attempt = run.attempt;
    let repair = async {
        let saved = jobs.log_in_checkpoint(attempt, &run.context.job(attempt.job)?.unwrap_or_default()).await;
        leftovers::repair_log(jobs, attempt, saved).map_err(|error| crate::error::NodeError::Invalid(error.to_string()))
    };
    if let Err(error) = repair.await {
        tracing::warn!(%attempt, %error, "cannot repair the log of an attempt after a crash");
    }
}

/// Reads the GPUs of an attempt once, before the next job gets them. Returns why one does not work. Blocks.
pub(super) fn gpu_fault(jobs: &Jobs, run: &LocalAttempt, ending: &Ending) -> Option<String> {
    let own = &run.reservation;
    let read = || {
        if may_blame_gpu(ending) {
            jobs.machine.try_cuda(&own.cards());
        } else if *ending == SUCCESS {
            // Most programs choose the CPU if CUDA cannot start.
            jobs.machine.try_cuda(&gpu_use::unused(run));
        }
        jobs.machine.check_gpus(&own.gpus).fault(&own.cards())
    };
    run.state.gpu_fault.get_or_init(read).clone()
}

/// Returns the fault of a GPU if no warning has named it.
async fn gpus(jobs: &Jobs, run: &LocalAttempt, seen: &mut Observations, ending: &Ending) -> Option<String> {
    let fault = gpu_fault(jobs, run, ending);
    seen.has_gpu_failed |= fault.is_some();
    if *ending == SUCCESS
        && let Some(text) = gpu_use::warning(jobs, run, fault.as_deref())
    {
        warn_of_result(run, text).await;
        return None;
    }
    fault
}

fn bare_result(run: &LocalAttempt, seen: &Observations, ending: Ending) -> AttemptFinished {
    AttemptFinished {
        // The process that waited for an external one used almost nothing. The real usage is in the metrics.
        usage: if run.spec.external_process.is_some() { Usage::default() } else { seen.usage },
        ..AttemptFinished::bare(run.attempt, ending, seen.started_unix_ms, seen.ended_unix_ms)
    }
}

/// Reads the files of the attempt, and tells users what they show. Blocks.
///
/// # Errors
/// The disk is full. A later call can succeed.
fn files(
    jobs: &Jobs,
    run: &LocalAttempt,
    result: &AttemptFinished,
    counted: ProcessEnd,
) -> Result<LastSave, PackError> {
    if counted != ProcessEnd::Vanished {
        imports::at_end(run, result.started_unix_ms, &result.ending)?;
    }
    edge::warn_of_files_on_machine(run, result.started_unix_ms);
    if result.started_unix_ms > 0 {
        edge::keep_files_beside(run);
        crate::jobs::attempt::home_writes::keep(jobs, run)?;
    }
    let last_save = ending::examine(run, result, counted);
    traceback::note(jobs, run.attempt, &result.ending);
    traceback::note_remedy(jobs, run, &result.ending);
    shared_memory::note_leftovers(run, result);
    if jobs.archives.ignores_named_place(run, run.user().is_some()) {
        note_in_log(run, "--archive was ignored: only the node's own user can name a directory; use a bucket");
    }
    Ok(last_save)
}

/// The log has got the other causes when they arose.
fn note_cause(run: &LocalAttempt, cause: Option<&EndingCause>, gpu_fault: Option<String>) {
    use EndingCause::{BadCheckpoint, GpuFailure, MissingPath, Request, UnusedParameter};
    if let Some(fault) = gpu_fault {
        let consequence = if cause == Some(&GpuFailure) { "; the job runs again, and this uses no retry" } else { "" };
        note_in_log(run, &format!("{fault}{consequence}"));
    }
    if let Some(cause @ (BadCheckpoint(_) | MissingPath(_) | UnusedParameter(_) | Request(StopCause::TimeoutWarning))) =
        cause
    {
        note_in_log(run, &cause.to_string());
    }
}

/// Records why an attempt was interrupted, where its ending alone would mislead. It does not wait for the disk.
fn record_cause(run: &LocalAttempt, cause: Option<EndingCause>) {
    use EndingCause::{BadCheckpoint, GpuFailure, Replaced, Request, Untraceable};
    use StopCause::{Owner, Preemption, Shutdown};
    let attempt = run.attempt;
    let Some(cause @ (GpuFailure | Untraceable | Replaced | BadCheckpoint(_) | Request(Preemption | Owner | Shutdown))) =
        cause.filter(|_| attempt.node_rank() == 0)
    else {
        return;
    };
    let context = run.context.clone();
    let fields = TaggedFields::of(&INTERRUPTION_CAUSE, &(attempt, cause.to_string()));
    spawn::task(async move {
        if let Err(error) = context.event_loop.write(Event::JobFields { job: attempt.job, fields }).await {
            tracing::info!(%attempt, %error, %cause, "cannot record why an attempt was interrupted");
        }
    });
}

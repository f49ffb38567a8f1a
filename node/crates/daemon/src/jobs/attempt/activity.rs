//! What the log of the daemon says about attempts. It has ids and reasons, but no command, name or variable, because
//! these may be secret or be erased later.

use api::ending::EndingInfo;
use proto::{AttemptId, Ending, Input};
use tracing::Span;

use crate::log_targets::JOBS_LOG_TARGET;

/// All lines of work in this span name the job and the attempt.
pub(crate) fn span(AttemptId { job, epoch, number }: AttemptId) -> Span {
    tracing::info_span!(target: JOBS_LOG_TARGET, "attempt", %job, attempt = %format_args!("{epoch}.{number}"))
}

/// Logs the input of the core if it is the start or the end of an attempt.
pub(crate) fn log(input: &Input) {
    let reason = |ending: &Ending| proto::version::to_text(&EndingInfo::from(ending).reason).replace('"', "");
    match input {
        Input::Started { attempt, .. } => {
            span(*attempt).in_scope(|| tracing::info!(target: JOBS_LOG_TARGET, "started"))
        }
        Input::Ended { finished, .. } => span(finished.attempt).in_scope(|| {
            let started = Some(finished.started_unix_ms).filter(|&started| started > 0);
            let ran_ms = started.map(|started| finished.ended_unix_ms.saturating_sub(started));
            let exit_code = finished.ending.exit_code();
            tracing::info!(target: JOBS_LOG_TARGET, reason = %reason(&finished.ending), exit_code, ran_ms, "ended");
        }),
        Input::Unprepared { attempt, why } => span(*attempt).in_scope(|| {
            let reason = reason(&Ending::NotStarted((**why).clone()));
            tracing::info!(target: JOBS_LOG_TARGET, %reason, "cannot be prepared on this node, and is queued again");
        }),
        _ => {}
    }
}

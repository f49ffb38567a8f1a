//! Handlers that put a waiting job first, and that requeue a running one.

use std::collections::BTreeMap;

use api::Done;
use api::job::session::is_shell;
use api::levers::{RequeueQuery, StopUserQuery, StoppedWork};
use api::options::values::seconds_text;
use axum::http::Method;
use daemon::NodeHandle;
use proto::cluster::edits::{JobEdit, requeue_events};
use proto::model::job::OnLost;
use proto::{AttemptId, JobId, Member};
use rules::cluster::occupants::Occupant;

use super::edit::EditedJob;
use super::stop_user;
use crate::auth::rights::note_lever;
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::route::Right::{Admin, AnyUser, JobUser};
use crate::route::Route;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(Method::PUT, "/jobs/{id}/first", Admin, "Put a waiting job before the jobs of all users", put_first).gives::<Done>(),
        Route::new(Method::DELETE, "/jobs/{id}/first", Admin, "Give a job its usual place in the queue again", undo_first).gives::<Done>(),
        Route::new(Method::POST, "/jobs/{id}/requeue", JobUser, "Let a running job save, wait again, and continue from its checkpoint", requeue).asks::<RequeueQuery>().gives::<Done>(),
        Route::new(Method::POST, "/users/{name}/stop", AnyUser, "Stop all jobs of a user", stop_user::stop).asks::<StopUserQuery>().gives::<StoppedWork>(),
    ]
}

async fn put_first(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    set_first(&node, &id, JobEdit::First(true)).await
}

async fn undo_first(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    set_first(&node, &id, JobEdit::First(false)).await
}

async fn set_first(node: &NodeHandle, id: &str, edit: JobEdit) -> ApiResult<Done> {
    let job = EditedJob::find(node, id).await?;
    job.check_kind()?;
    job.check(edit)?;
    node.write_all(job.events(edit)).await?;
    let text = format!("job {} {}", job.id, job.describe(edit));
    note_lever(&text);
    Ok(done("first", To::Job(job.id), text))
}

async fn requeue(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(RequeueQuery { hold }): ValidQuery<RequeueQuery>,
) -> ApiResult<Done> {
    let job = EditedJob::find(&node, &id).await?;
    job.check_kind()?;
    let mut running = node.occupants().await?;
    running.retain(|it| {
        let is_meant =
            |id: &JobId| *id == it.attempt.job || (id.member == Member::Only && id.group == it.attempt.job.group);
        it.attempt.node_rank() == 0 && job.rounds.iter().any(is_meant)
    });
    check_requeue(&job, &running, hold)?;
    let mut attempts: BTreeMap<JobId, Vec<AttemptId>> = BTreeMap::new();
    for occupant in &running {
        attempts.entry(occupant.attempt.job).or_default().push(occupant.attempt);
    }
    // The hold comes first, or the job could start again before it.
    let mut events = if hold { job.events(JobEdit::Hold(true)) } else { Vec::new() };
    events.extend(attempts.iter().flat_map(|(&job, attempts)| requeue_events(job, attempts)));
    node.write_all(events).await?;
    let text = describe_requeue(&job, attempts.len(), hold);
    note_lever(&text);
    Ok(done("requeue", To::Job(job.id), text))
}

fn check_requeue(job: &EditedJob, running: &[Occupant], hold: bool) -> Result<(), ApiError> {
    let id = job.id;
    let stop = format!("to end it: fnode stop {id}");
    if is_shell(&job.spec.command) {
        job.refuse("is a shell, which cannot continue later", &stop)?;
    }
    if job.spec.on_lost == OnLost::Fail {
        job.refuse("has --on-lost fail, so it must not start twice", &stop)?;
    }
    if job.group.stop.is_some() || job.record.as_ref().is_some_and(|record| record.stop.is_some()) {
        job.refuse("is being stopped", format!("to continue it afterwards: fnode job rerun --resume {id}"))?;
    }
    if hold && proto::sweep::is_sweep(&job.spec) {
        job.check(JobEdit::Hold(true))?;
    }
    if running.is_empty() && job.has_started {
        job.refuse("is being prepared, or is just ending", "try again when it runs")?;
    }
    if running.is_empty() {
        job.refuse("does not run", format!("to keep it from starting: fnode job hold {id}"))?;
    }
    Ok(())
}

fn describe_requeue(job: &EditedJob, count: usize, hold: bool) -> String {
    let id = job.id;
    let grace = seconds_text(&job.spec.options.grace().as_secs().max(1));
    let has_checkpoint = job.record.as_ref().is_some_and(|record| !record.checkpoints.is_empty());
    let how = match (job.spec.contains(id.member), has_checkpoint) {
        (false, _) => {
            format!("each running job ({count}) has {grace} to save, and continues from its checkpoint if it has one")
        }
        (true, true) => format!("it has {grace} to save, and continues from its checkpoint"),
        (true, false) => format!("it has no checkpoint so far, and begins anew unless it saves one within {grace}"),
    };
    format!("job {id} is requeued{}; {how}", if hold { " and on hold" } else { "" })
}

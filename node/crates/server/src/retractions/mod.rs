//! The routes that retract results. `fault.rs` says which jobs have a fault themselves, and `spread.rs` follows it to
//! later ones. A retraction is a mark of each job (`proto::experiment::marks`).

mod fault;
mod spread;

use api::Done;
use api::error::ErrorBody;
use api::retraction::{FaultQuery, RetractRequest, SpoiledWork};
use axum::Json;
use axum::http::Method;
use daemon::NodeHandle;
use proto::experiment::marks::{Retraction, retraction_event};

use crate::auth::acting_user;
use crate::auth::guard::Caller;
use crate::auth::rights::{self, Level};
use crate::error::{ApiResult, ValidJson};
use crate::lookup::{job_records, no_job};
use crate::route::{Right, Route};
use crate::writers::WriterIndex;

/// Maximum size of a reason, in bytes.
const WHY_MAX: usize = 500;
/// Number of marks in one log entry.
const MARKS_AT_ONCE: usize = 200;

pub(crate) fn routes() -> [Route; 2] {
    let of_preview = "Find the jobs, versions and services that a faulty file, job or dataset has spoiled";
    [
        Route::new(Method::POST, "/retractions/preview", Right::Reader, of_preview, preview)
            .takes::<FaultQuery>()
            .gives::<SpoiledWork>(),
        Route::new(Method::POST, "/retractions", Right::AnyUser, "Retract the results of jobs, or undo that", retract)
            .takes::<RetractRequest>()
            .gives::<Done>(),
    ]
}

async fn preview(
    node: NodeHandle,
    writers: WriterIndex,
    ValidJson(query): ValidJson<FaultQuery>,
) -> ApiResult<SpoiledWork> {
    node.replication().catch_up().await?;
    let fault = fault::FaultSource::of(&node, query).await?;
    spread::follow(&node, &writers, fault).await.map(Json)
}

async fn retract(node: NodeHandle, caller: Caller, ValidJson(request): ValidJson<RetractRequest>) -> ApiResult<Done> {
    if request
        .why
        .as_ref()
        .is_some_and(|why| why.trim().is_empty() || why.len() > WHY_MAX || why.contains(char::is_control))
    {
        let message = format!("the reason must be one line of 1 to {WHY_MAX} bytes");
        return Err(ErrorBody::bad_input(message, "say briefly what is wrong").into());
    }
    let (user, mut events) = (acting_user::of_request(&caller).await?, Vec::new());
    for job in &request.jobs {
        let id = job.id.parse().map_err(|_| no_job(&job.id))?;
        let (group, _) = job_records(&node, id).await?;
        rights::require(group.project().unwrap_or_default(), Level::Write)?;
        let mark = |why| Retraction { why, user: user.clone(), has_spoiled_input: job.has_spoiled_input };
        events.push(retraction_event(id, request.why.clone().map(mark).as_ref()));
        events.extend(crate::evaluations::reopening(&node, [id])?);
    }
    for events in events.chunks(MARKS_AT_ONCE) {
        node.write_all(events.to_vec()).await?;
    }
    let done = format!(
        "{} jobs are {}",
        request.jobs.len(),
        if request.why.is_some() { "retracted" } else { "results again" }
    );
    rights::note_target(&done);
    Ok(Json(Done { action: "retract".to_owned(), done, ..Done::default() }))
}

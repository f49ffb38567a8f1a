//! The routes about sweeps. `rounds.rs` finds the arrays of a sweep, `trials.rs` reads their trials, `describe.rs`
//! converts both to the types of the API, and `control.rs` starts and changes sweeps.

pub(crate) mod control;
mod describe;
mod rounds;
mod trials;

use axum::Json;
use proto::sweep::Report;

use crate::auth::blocking::blocking;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::lookup::{job_id, view};
use crate::state::RouterState;
use api::error::ErrorBody;
use api::sweep::{
    Decision, PreviewRequest, ReportRequest, ReportResponse, SweepDetails, SweepPreview, SweepQuery, Sweeps,
    TRIALS_PAGE_MAX, TrialPage, TrialQuery,
};
use daemon::{NodeHandle, ReportDecision, TrialReport};
use describe::Described;
pub(crate) use describe::{held_back_reason, mark_pauses};
use rounds::Sweep;
pub(crate) use rounds::deleted_with;
pub(crate) use trials::TrialCache;

const LISTED_DEFAULT: u32 = 50;
const LISTED_MAX: u32 = 500;
const TRIALS_DEFAULT: u32 = 100;

pub(crate) async fn list(shared: RouterState, ValidQuery(query): ValidQuery<SweepQuery>) -> ApiResult<Sweeps> {
    let limit = limit(query.limit, LISTED_DEFAULT, LISTED_MAX)?;
    let (_, names) = view(&shared.api.node).await?;
    blocking(move || {
        let line = |sweep: Sweep| Ok(Described::read(&shared, &sweep, &names)?.line());
        let sweeps = Sweep::newest(&shared.api.node, &query.project, &query.user, limit)?.into_iter().map(line);
        Ok::<_, ApiError>(Json(Sweeps { sweeps: sweeps.collect::<Result<_, ApiError>>()? }))
    })
    .await
}

pub(crate) async fn show(shared: RouterState, Path(id): Path<String>) -> ApiResult<SweepDetails> {
    let sweep = Sweep::find(&shared.api.node, &id).await?;
    let (_, names) = view(&shared.api.node).await?;
    blocking(move || Described::read(&shared, &sweep, &names).map(|described| Json(described.details()))).await
}

pub(crate) async fn trials(
    shared: RouterState,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<TrialQuery>,
) -> ApiResult<TrialPage> {
    let limit = limit(query.limit, TRIALS_DEFAULT, TRIALS_PAGE_MAX)?;
    let sweep = Sweep::find(&shared.api.node, &id).await?;
    let (_, names) = view(&shared.api.node).await?;
    blocking(move || Described::read(&shared, &sweep, &names).map(|described| Json(described.page(&query, limit))))
        .await
}

fn limit(given: Option<u32>, default: u32, max: u32) -> Result<usize, ErrorBody> {
    match given.unwrap_or(default) {
        limit if limit <= max => Ok(limit as usize),
        limit => Err(ErrorBody::bad_input(format!("the limit {limit} is too high"), format!("ask for at most {max}"))),
    }
}

pub(crate) async fn preview(ValidJson(request): ValidJson<PreviewRequest>) -> ApiResult<SweepPreview> {
    blocking(move || api::sweep_definition::preview(&request).map(Json).map_err(ErrorBody::from)).await
}

pub(crate) async fn report(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidJson(request): ValidJson<ReportRequest>,
) -> ApiResult<ReportResponse> {
    // A trial may report before the submission of its sweep has reached this node.
    let job = match id.parse() {
        Ok(job) => job,
        Err(_) => job_id(&node, &id).await?,
    };
    let value = request.value.unwrap_or(f64::NAN);
    let (best, mean) = (request.best.unwrap_or(value), request.mean.unwrap_or(value));
    let values = Report { value: value.into(), best: best.into(), mean: mean.into() };
    let answer = node.sweeps().report(job, TrialReport { step: request.step, values, log: request.log }).await?;
    let (decision, next_step) = match answer {
        ReportDecision::Continue(next_step) => (Decision::Continue, next_step),
        ReportDecision::Pause => (Decision::Pause, None),
        ReportDecision::Stop | ReportDecision::Finish => (Decision::Stop, None),
    };
    Ok(Json(ReportResponse { decision, next_step, is_complete: answer == ReportDecision::Finish }))
}

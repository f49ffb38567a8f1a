//! The handler of dry runs. It checks work like a submission, and says which jobs would reuse a result.

use api::error::ErrorBody;
use api::forecast::{ForecastRequest, Forecasts};
use axum::Json;
use daemon::{NodeHandle, unix_ms};
use proto::GroupId;

use crate::auth::guard::Caller;
use crate::error::{ApiResult, ValidJson};
use crate::route::{Right, Route};
use crate::submission::{checked_spec, shells};

pub(crate) fn route() -> Route {
    let summary = "Say which jobs would reuse a result, and why the others would run, without submitting them";
    Route::new(axum::http::Method::POST, "/forecasts", Right::AnyUser, summary, answer)
        .internal()
        .takes::<ForecastRequest>()
        .gives::<Forecasts>()
}

async fn answer(
    node: NodeHandle,
    caller: Caller,
    ValidJson(request): ValidJson<ForecastRequest>,
) -> ApiResult<Forecasts> {
    let id = GroupId::v7(unix_ms(), rand::random());
    let groups = match (request.job, request.sweep, request.pipeline) {
        (None, None, Some(pipeline)) => crate::pipelines::submit::planned(&node, &caller, id, &pipeline).await?,
        (Some(job), sweep, None) => {
            let (view, names) = crate::lookup::view(&node).await?;
            let (_, mut spec) = checked_spec(&node, &caller, &job, &view, &names).await?;
            shells::settle(&node, &mut spec).await?;
            if let Some(definition) = sweep {
                crate::sweeps::control::make_sweep(&node, (id, &job), &mut spec, definition).await?;
            }
            vec![(job.name, id, spec)]
        }
        _ => return Err(ErrorBody::bad_input("a forecast needs either a job or a pipeline", "give one").into()),
    };
    Ok(Json(Forecasts { forecast: node.jobs().forecast(&groups).await? }))
}

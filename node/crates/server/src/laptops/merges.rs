//! Plans where the results of a job go on a laptop. `merge::laptop` explains the exchange.

use api::blob::Outputs;
use api::error::ErrorBody;
use api::job::JobDetails;
use axum::Json;
use daemon::NodeHandle;
use merge::laptop::{MergeRequest, MergeResponse};
use serde::Deserialize;

use crate::auth::blocking::blocking;
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::handlers::blobs::bundle_files;

#[derive(Deserialize)]
pub(super) struct JobMergeRequest {
    /// The answer of `GET /jobs/{id}`.
    job: JobDetails,
    /// The outputs of the jobs that it continues, the newest first.
    resumed: Vec<Outputs>,
    merge: MergeRequest,
}

pub(super) async fn plan(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidJson(request): ValidJson<JobMergeRequest>,
) -> ApiResult<MergeResponse> {
    let JobMergeRequest { job, resumed, merge } = request;
    let given = match job.bundle {
        Some(_) => merge::manifest_of(&bundle_files(node, Path(id)).await?.0),
        None => proto::Manifest::default(),
    };
    blocking(move || {
        let planned = merge::laptop::plan(merge, &job, given, &resumed).map_err(|error| {
            ErrorBody::bad_input(format!("the outputs of the job are invalid: {error}"), "copy them with --to NEW")
        })?;
        Ok::<_, ApiError>(Json(planned))
    })
    .await
}

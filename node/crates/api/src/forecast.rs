//! The dry run of work that uses the cache: what would run, and why.

use proto::dependency::DependencyStatus;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::pipeline::PipelineRequest;
use crate::submit::SubmitRequest;

/// Either a job or a pipeline.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ForecastRequest {
    pub job: Option<SubmitRequest>,
    /// The definition of a sweep, as in `POST /sweeps`. With it, `job` describes the trials.
    #[schema(value_type = Option<Object>)]
    pub sweep: Option<serde_json::Value>,
    pub pipeline: Option<PipelineRequest>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Forecasts {
    /// One for a job or a sweep, and one for each step of a pipeline.
    pub forecast: Vec<Forecast>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Forecast {
    /// The name of the step or of the job.
    pub name: String,
    pub action: ForecastAction,
    /// For people. An array or a sweep has the reason of its first job without a result.
    pub reason: String,
    /// Number of its jobs.
    pub jobs: u64,
    /// The id of an equal job for each job that would reuse one.
    pub reused_from: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ForecastAction {
    /// At least one of its jobs would run.
    #[default]
    Run,
    Reuse,
    /// It would wait for an equal job.
    Wait,
    Skip,
    /// It depends on results that do not exist yet.
    Unknown,
}

impl ForecastAction {
    /// How later steps see it if nothing fails.
    #[must_use]
    pub fn expected_status(self) -> DependencyStatus {
        let failed = u64::from(self == Self::Skip);
        DependencyStatus { total: 1, succeeded: 1 - failed, failed }
    }
}

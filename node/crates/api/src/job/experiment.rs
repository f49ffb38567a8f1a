//! Experiments: what a user has tried once. That is a job with the jobs that it resumes, or a pipeline with its steps.
//! An experiment has the row of a job, with the id of its newest job or of its pipeline.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::compare::CompareRow;

/// Maximum number of experiments in one request.
pub const REQUESTED_MAX: usize = 200;

/// What an experiment with several jobs consists of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentInfo {
    /// The id of the pipeline, or of the first job. It stays the same when the experiment is resumed.
    pub origin: String,
    pub is_pipeline: bool,
    /// The jobs of the steps, or the resumed jobs and then the newest one. A sweep is there with its best trial.
    pub jobs: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ExperimentQuery {
    /// Full ids of up to 200 jobs and pipelines, separated by commas. Those that the caller cannot read are left out.
    pub ids: String,
    /// Whether a step stands for its pipeline.
    pub whole: bool,
}

/// What differs from the previous experiment of the same user in the same project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentChange {
    /// The experiment itself. For a step, this is its pipeline.
    pub current: ExperimentResult,
    /// The newest earlier experiment that has the main metric, or else the newest of all. `null` for the first one.
    pub previous: Option<ExperimentResult>,
    /// The name of the main metric. Empty without metrics.
    pub metric: String,
    /// 1 if high values of it are better, -1 for low ones, and 0 without a declared goal.
    pub direction: i8,
    /// What the two got, the most telling first. Each row has the previous value and then the current one.
    pub differences: Vec<CompareRow>,
    /// Number of further differences. `GET /comparison` has all.
    pub more: u32,
}

/// An experiment with the value of a metric.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExperimentResult {
    pub id: String,
    /// May be empty.
    pub name: String,
    pub is_pipeline: bool,
    /// `null` if it does not have the metric.
    pub value: Value,
}

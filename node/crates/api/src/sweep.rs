//! Requests and responses about sweeps. `sweep_definition` reads the definition that users write.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::submit::SubmitRequest;

/// Maximum number of trials in one page.
pub const TRIALS_PAGE_MAX: u32 = 10_000;

/// `POST /sweeps`. The response is that of a submission, and its id is the id of the sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SweepRequest {
    /// What each trial runs and needs. `array` and `params` must be empty. Arguments of the command can contain
    /// `${args}` and `${NAME}`.
    pub job: SubmitRequest,
    /// The content of a sweep file, without the keys that describe the job.
    #[schema(value_type = Object)]
    pub definition: Value,
}

/// `POST /sweep-previews`: checks a definition and shows its first trials. Nothing is submitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PreviewRequest {
    #[schema(value_type = Object)]
    pub definition: Value,
    pub command: Vec<String>,
    /// Number of trials to show; at most 1,000. The default is 10.
    pub samples: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SweepPreview {
    /// Number of trials that the sweep would have.
    pub trials: u32,
    pub samples: Vec<TrialSample>,
    /// What is valid, but probably not meant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TrialSample {
    pub number: u32,
    #[schema(value_type = Object)]
    pub params: BTreeMap<String, Value>,
    pub command: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SweepQuery {
    /// Only sweeps of this project. Empty: all.
    pub project: String,
    /// Only those of this user. Empty: all.
    pub user: String,
    /// Maximum number of sweeps. The default is 50, and the maximum is 500.
    pub limit: Option<u32>,
}

/// Sweeps, the newest first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Sweeps {
    pub sweeps: Vec<SweepLine>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SweepLine {
    pub id: String,
    pub name: String,
    pub project: String,
    pub user: String,
    pub state: SweepStatus,
    /// Why the sweep ended early, for people. Empty if it did not.
    pub reason: String,
    /// `grid`, `random`, `sobol` or `tpe`.
    pub search: String,
    /// `asha`, `hyperband`, `median` or `pbt`. Empty if every trial runs to its end.
    pub scheduler: String,
    pub objective: Option<ObjectiveInfo>,
    pub trials: TrialCounts,
    /// The best trial. With a scheduler, only trials that were not pruned count, as soon as one of them has completed.
    pub best: Option<TrialInfo>,
    pub submitted_unix_ms: u64,
    pub ended_unix_ms: Option<u64>,
    /// Expected time until the end, from the speed so far.
    pub remaining_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SweepStatus {
    Running,
    /// Running trials continue, but no further trial starts.
    Paused,
    /// All trials have ended, or the target or the time limit was reached.
    Completed,
    /// Too many trials have failed, or all of them.
    Failed,
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ObjectiveInfo {
    pub metric: String,
    /// `minimize` or `maximize`.
    pub goal: String,
    pub target: Option<f64>,
    /// Which value of each trial is compared: `last`, `min`, `max`, `mean` or `first`.
    #[serde(default)]
    pub summary: String,
}

/// Number of trials in each state. `total` is their sum and the budget of the sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TrialCounts {
    pub total: u32,
    pub waiting: u32,
    pub running: u32,
    pub paused: u32,
    pub completed: u32,
    pub pruned: u32,
    pub failed: u32,
    pub stopped: u32,
}

/// `GET /sweeps/{id}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SweepDetails {
    #[serde(flatten)]
    pub line: SweepLine,
    /// The command, before the parameters are filled in.
    pub command: Vec<String>,
    pub seed: u64,
    pub max_concurrent: Option<u32>,
    pub parameters: Vec<ParameterInfo>,
    pub constraints: Vec<String>,
    /// Ids of the arrays that contain the trials. Extending or resuming an ended sweep adds one.
    pub rounds: Vec<String>,
    /// Each completed trial that was better than all that completed before it. At most the last 200.
    pub improvements: Vec<Improvement>,
    /// Number of trials that have reached each milestone of the scheduler.
    pub rungs: Vec<RungInfo>,
    /// Time for which trials have run, in total.
    pub compute_ms: u64,
    /// A probable mistake, such as an objective that no trial reports. Empty if there is none.
    pub warning: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ParameterInfo {
    pub name: String,
    /// The distribution for people, such as `log-uniform 0.0001 to 0.1`.
    pub range: String,
    /// Whether a chart should use a logarithmic axis.
    pub is_log: bool,
    /// The values of a choice. Empty for ranges.
    #[schema(value_type = Vec<Value>)]
    pub values: Vec<Value>,
    /// The condition under which the parameter exists. Empty: always.
    pub when: String,
    /// Its share in what makes trials good, from 0 to 1. Absent until enough trials have finished.
    pub importance: Option<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Improvement {
    pub number: u32,
    pub value: f64,
    pub ended_unix_ms: u64,
    /// Number of trials that had finished at that time, including this one.
    pub finished: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RungInfo {
    pub step: u64,
    pub trials: u32,
    pub best: Option<f64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TrialQuery {
    pub sort: TrialSort,
    /// Only trials in this state.
    pub state: Option<TrialStatus>,
    /// Number of trials to skip.
    pub offset: u32,
    /// Maximum number of trials. The default is 100, and the maximum is 10,000.
    pub limit: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrialSort {
    #[default]
    Number,
    /// The best first. Trials without a value are left out.
    Best,
    /// Trials with a value, by number. If they are more than the limit, evenly spread ones are chosen. For charts.
    Sample,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TrialPage {
    pub trials: Vec<TrialInfo>,
    /// Number of trials that match the query.
    pub total: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TrialInfo {
    /// The first trial has the number 0.
    pub number: u32,
    /// Id of its job.
    pub job: String,
    pub state: TrialStatus,
    /// The names of nested parameters are joined with dots. Empty if the parameters are not chosen yet.
    #[schema(value_type = Object)]
    pub params: BTreeMap<String, Value>,
    /// The value of the objective that its `summary` names. Absent if there is none, or if it is not finite.
    pub value: Option<f64>,
    /// `nan`, `inf` or `-inf`, if that is the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_finite: Option<String>,
    /// The mean value of the completed trials that differ from this one only in their seeds. Trials are ranked by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean: Option<f64>,
    /// The number of trials in that mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<u32>,
    /// The step of its own value.
    pub step: Option<i64>,
    /// The value at each milestone of the scheduler.
    pub reports: Vec<ReportInfo>,
    /// The trial whose checkpoint this one has copied last, in population-based training.
    pub copied_from: Option<u32>,
    /// Name of the node of its last attempt. Empty if there was none.
    pub node: String,
    pub attempts: u32,
    pub started_unix_ms: Option<u64>,
    pub ended_unix_ms: Option<u64>,
    /// Time for which its ended attempts have run.
    pub compute_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ReportInfo {
    pub step: u64,
    /// Absent if it is not finite.
    pub value: Option<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum TrialStatus {
    Waiting,
    Running,
    /// It waits for a promotion, without a process.
    Paused,
    Completed,
    /// The scheduler has ended it early.
    Pruned,
    Failed,
    /// A user has stopped it, or the sweep has ended early.
    Stopped,
}

/// `POST /sweeps/{id}/resume`. It continues a paused sweep, or runs the stopped trials of an ended one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ResumeRequest {
    /// Also run the failed trials again, with the same parameters.
    pub failed: bool,
    /// Start the trials from the beginning, and not from their checkpoints.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restart: bool,
    /// New files for these trials: the content id of a manifest that the node has. Empty: the same files.
    pub bundle: String,
    /// Python environment that belongs to `bundle`.
    pub environment: Option<super::submit::EnvironmentInfo>,
    /// Git checkout that belongs to `bundle`.
    pub checkout: Option<super::record::CheckoutInfo>,
    /// Options of `fnode submit` that change, such as `--gpus=2`, `--timeout=none` or `--warm=false`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
}

/// `POST /sweeps/{id}/extend`. The new trials start when the present ones have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ExtendRequest {
    /// Number of trials to add. The default is the length of `params`.
    pub trials: Option<u32>,
    /// Parameters of the first new trials. The search chooses values that are missing.
    #[schema(value_type = Vec<Object>)]
    pub params: Vec<BTreeMap<String, Value>>,
    /// The number of trials that the sweep must have now. If it has more, nothing is added, and this is no error. So
    /// the request can be repeated.
    pub first: Option<u32>,
    /// Options of `fnode submit` that change, such as `--gpus=2`, `--timeout=none` or `--warm=false`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
}

/// `POST /jobs/{id}/reports`: a trial has reached a milestone and asks whether it may go on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportRequest {
    /// Number of steps that the trial has completed.
    pub step: u64,
    /// The objective. `null` stands for NaN.
    pub value: Option<f64>,
    /// The best and the mean of all values so far. The default is `value`.
    #[serde(default)]
    pub best: Option<f64>,
    #[serde(default)]
    pub mean: Option<f64>,
    /// Whether the node also logs the value as a metric of the job. The Python package does that itself.
    #[serde(default)]
    pub log: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportResponse {
    pub decision: Decision,
    /// The trial need not ask again before this step. Absent: never again.
    pub next_step: Option<u64>,
    /// Whether the decision is `stop` because the trial has had all its steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    Continue,
    /// Save a checkpoint and exit with code 0. The trial may be started again.
    Pause,
    /// Exit with code 0.
    Stop,
}

//! Requests and responses about pipelines. The rules are in `proto::pipeline`.

use std::collections::{BTreeMap, BTreeSet};

use proto::pipeline::{Condition, INPUT_JOBS_MAX, Step, StepError, StepInput, sorted};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ErrorBody;
use super::job::JobLine;
use super::submit::{NAME_MAX, SubmitRequest, TriggerOption, check_project, parse_array};

/// Runs a pipeline once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PipelineRequest {
    /// Id of the new pipeline, a UUID of version 7. With an id, it is safe to repeat the request: it then submits the
    /// steps that are still missing. Empty: the node creates an id.
    pub id: String,
    pub name: String,
    /// The project of all steps.
    pub project: String,
    /// Only the owner of the node may name another user. Empty: the calling user.
    pub user: String,
    pub definition: PipelineDefinition,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PipelineDefinition {
    /// The steps, in any order.
    pub steps: Vec<StepRequest>,
    /// Path of the file that the steps were read from. Empty: none.
    pub file: String,
    /// The values of the parameters, for people. The steps already contain them.
    pub params: BTreeMap<String, String>,
    /// The parameters whose values do not come from the file.
    pub chosen: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StepRequest {
    /// Letters, digits, `_` and `-`.
    pub name: String,
    /// Steps that this one waits for, in addition to those in `inputs` and `condition`.
    pub needs: Vec<String>,
    /// How those steps must end.
    pub when: TriggerOption,
    /// Outputs of other steps, each as `[PATH=]STEP[:PATTERN]`. The default path is `inputs/STEP`.
    pub inputs: Vec<String>,
    /// `true`, `false`, or a comparison such as `evaluate.accuracy >= 0.9`. Empty: none.
    pub condition: String,
    /// The job. Its `id`, `user` and `project` are ignored. Its default name is `PIPELINE.STEP`.
    pub job: SubmitRequest,
    /// The definition of a sweep, as in `POST /sweeps`. With it, `job` describes the trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub sweep: Option<serde_json::Value>,
}

/// Runs the steps again that have not succeeded, and all steps after them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RetryRequest {
    /// Steps that run again even if they have succeeded.
    pub from: Vec<String>,
    /// A new definition. A step runs again if anything but its files has changed.
    pub definition: Option<PipelineDefinition>,
    /// Options of `fnode submit` that change for the steps that run again, such as `--gpus=2`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Start steps and trials from the beginning, and not from their checkpoints.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restart: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PipelineQuery {
    /// Empty: all projects.
    pub project: String,
    /// Only those of this user. Empty: all.
    pub user: String,
    /// Maximum number of pipelines. The default is 50, the maximum 200.
    pub limit: Option<u32>,
    /// Only pipelines that are older than the one with this id.
    pub before: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PipelineStatus {
    /// Some steps have not ended.
    Running,
    /// All steps have succeeded or were skipped.
    Completed,
    Failed,
    Stopped,
    /// The submission was interrupted, so some steps have no job. A retry submits them.
    Incomplete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepStatus {
    /// It waits for other steps.
    Waiting,
    /// It waits for a node.
    Queued,
    Running,
    Completed,
    Failed,
    Stopped,
    /// It does not run, because of its condition or because of how other steps ended.
    Skipped,
    /// Its job has not been submitted.
    Missing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PipelineLine {
    pub id: String,
    pub name: String,
    pub project: String,
    pub user: String,
    pub state: PipelineStatus,
    /// Number of steps in each state. States without steps are left out.
    pub counts: BTreeMap<String, u32>,
    /// Number of steps.
    pub total: u32,
    /// Number of retries so far.
    pub retries: u32,
    /// The first step that has failed, and why. Empty if none has.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
    pub submitted_unix_ms: u64,
    /// When the last step ended. Absent while the pipeline runs.
    pub ended_unix_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Pipelines {
    /// The newest first.
    pub pipelines: Vec<PipelineLine>,
    /// Whether there are older ones.
    pub more: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PipelineDetails {
    #[serde(flatten)]
    pub line: PipelineLine,
    pub file: String,
    pub params: BTreeMap<String, String>,
    /// The parameters whose values do not come from the file.
    pub chosen: BTreeSet<String>,
    /// Each step comes after those that it needs.
    pub steps: Vec<StepInfo>,
    /// Warnings about the steps that the request has submitted, or about a name that several pipelines have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StepInfo {
    pub name: String,
    /// The column in a drawing: 0 without needs, else one more than the deepest need.
    pub depth: u32,
    /// All steps that it waits for. These are the edges of the graph.
    pub needs: Vec<String>,
    pub when: TriggerOption,
    /// The edges that carry files.
    pub inputs: Vec<StepInputInfo>,
    /// Empty: none.
    pub condition: String,
    pub state: StepStatus,
    /// Why it waits, was skipped or has failed, or the best trial of its sweep, for people. May be empty.
    pub reason: String,
    /// Absent if the step is missing, or was skipped at the submission.
    pub job: Option<JobLine>,
    /// Whether the last retry kept the job of an earlier try.
    pub is_reused: bool,
    /// Whether its job continues from the checkpoints of an earlier try.
    #[serde(default)]
    pub is_continued: bool,
    /// The id of its sweep, if the step is one. `job` is then the last round of that sweep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep: Option<String>,
    /// Ids of the jobs that retries have replaced, the oldest first.
    pub earlier_jobs: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepInputInfo {
    pub step: String,
    /// Path in the directory of the job.
    pub path: String,
    /// Empty: all outputs.
    pub pattern: String,
}

impl PipelineDefinition {
    /// Checks the names, needs, inputs and conditions. Returns the steps, each after those that it needs.
    ///
    /// # Errors
    /// The first mistake.
    pub fn graph(&self) -> Result<Vec<Step>, StepError> {
        proto::pipeline::check_count(self.steps.len())?;
        let steps = sorted(self.steps.iter().map(StepRequest::to_step).collect::<Result<_, _>>()?)?;
        for step in &steps {
            let measured = Condition::parse(&step.condition).ok();
            for earlier in self.steps.iter().filter(|earlier| step.needs.contains(&earlier.name)) {
                let (name, jobs) = (&earlier.name, parse_array(&earlier.job.array).map_or(0, |(array, _)| array.len()));
                let refuse = |key, text: String| Err(StepError::new(&step.name, key, text));
                let is_input = step.inputs.iter().any(|input| input.step == *name);
                if is_input && !earlier.job.keep_outputs {
                    return refuse("inputs", format!("step {name} does not store its outputs; remove its no_outputs"));
                }
                if is_input && jobs > INPUT_JOBS_MAX as u64 {
                    return refuse("inputs", format!("step {name} has {jobs} jobs; use at most {INPUT_JOBS_MAX}"));
                }
                if jobs > 0 && measured.as_ref().and_then(Condition::step) == Some(name.as_str()) {
                    return refuse("if", format!("step {name} is an array; add a step that combines its results"));
                }
            }
        }
        Ok(steps)
    }
}

impl StepRequest {
    fn to_step(&self) -> Result<Step, StepError> {
        let inputs: Result<_, String> = self.inputs.iter().map(|text| StepInput::parse(text)).collect();
        Ok(Step {
            name: self.name.clone(),
            needs: self.needs.clone(),
            when: self.when.into(),
            inputs: inputs.map_err(|text| StepError::new(&self.name, "inputs", text))?,
            condition: self.condition.trim().to_owned(),
            is_sweep: self.sweep.is_some(),
            ..Step::default()
        })
    }
}

impl PipelineRequest {
    /// # Errors
    /// The name or the project is invalid.
    pub fn check_names(&self) -> Result<(), ErrorBody> {
        check_project(&self.project)?;
        if self.name.is_empty() || self.name.len() > NAME_MAX || self.name.contains(char::is_control) {
            let message = format!("the name of a pipeline must be printable and have 1 to {NAME_MAX} bytes");
            return Err(ErrorBody::bad_input(message, "choose another name"));
        }
        Ok(())
    }
}

impl StepStatus {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Skipped => "skipped",
            Self::Missing => "missing",
        }
    }

    /// Whether the step has a job that has not ended.
    #[must_use]
    pub fn is_active(self) -> bool {
        matches!(self, Self::Waiting | Self::Queued | Self::Running)
    }
}

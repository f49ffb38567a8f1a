//! Pipelines: named steps that are ordinary jobs with dependencies. This file has their documents, and decides which
//! step gets which job. `graph.rs` checks the steps, and `docs/design/pipelines.md` explains the design.

mod condition;
mod graph;
pub mod needs;
pub mod paths;
pub mod placing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::dependency::{DependencyStatus, Gate, gate};
use crate::history::collection::Collection;
use crate::history::record::JobRecord;
pub use crate::model::input::{Plan, StepInput};
use crate::model::job::{Dependency, Ending, StartFailure, Trigger};
use crate::model::role::{JobRole, JsonText};
use crate::version::{from_text, to_text};
use crate::{ContentId, GroupId, GroupSpec, JobId};
pub use condition::{Comparison, Condition};
pub use graph::{STEPS_MAX, Step, StepError, check_count, sorted};

/// The collection with a [`Pipeline`] for each id.
pub const PIPELINES: Collection<Pipeline> = Collection::json("pipelines");
/// Maximum number of jobs of an array whose outputs are an input.
pub const INPUT_JOBS_MAX: usize = 1_000;

/// What never changes about a pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pipeline {
    pub name: String,
    pub project: String,
    pub user: String,
}

/// The steps and their jobs after the submission or after a retry. It is written before any of its jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Round {
    /// 0 for the submission.
    pub number: u32,
    pub unix_ms: u64,
    pub file: String,
    pub params: BTreeMap<String, String>,
    pub chosen: BTreeSet<String>,
    /// In the order of [`sorted`].
    pub steps: Vec<Step>,
}

/// The collection with the rounds of a pipeline and the requests of its steps.
#[must_use]
pub fn collection(id: GroupId) -> Collection<String> {
    Collection::plain("pipelines").of(id)
}

/// The name of the document with the request of a step.
#[must_use]
pub fn request_document(step: &str, is_sweep: bool) -> String {
    format!("{}/{step}", if is_sweep { "sweep" } else { "request" })
}

impl Round {
    /// The rounds among the documents of a [`collection`]. The last one is valid, also if both sides of a partition
    /// have retried the pipeline.
    #[must_use]
    pub fn all(documents: &[(String, String)]) -> Vec<Self> {
        let parts: BTreeSet<_> = documents.iter().filter(|(name, _)| name.starts_with("round/")).collect();
        let mut texts = BTreeMap::<_, String>::new();
        for (name, text) in parts {
            texts.entry(name.split('+').next()).or_default().push_str(text);
        }
        let mut rounds: Vec<Self> = texts.values().filter_map(|text| from_text(text)).collect();
        rounds.sort_by_key(|round| (round.number, round.unix_ms));
        rounds
    }

    /// The names and the texts of its documents. A large round has several.
    #[must_use]
    pub fn documents(&self) -> Vec<(String, String)> {
        let (mut text, mut parts) = (to_text(self), Vec::new());
        while !text.is_empty() {
            let rest = text.split_off(text.floor_char_boundary(crate::DOCUMENT_MAX));
            let part = if parts.is_empty() { String::new() } else { format!("+{:04}", parts.len()) };
            parts.push((format!("round/{}-{}{part}", self.number, self.unix_ms), std::mem::replace(&mut text, rest)));
        }
        parts
    }

    #[must_use]
    pub fn job_of(&self, step: &str) -> Option<GroupId> {
        self.steps.iter().find(|other| other.name == step)?.job
    }

    /// Whether a step is the same as in the `earlier` round, and waits for the same jobs.
    #[must_use]
    pub fn repeats(&self, step: &Step, earlier: &Self) -> bool {
        earlier.steps.iter().any(|old| *old == Step { job: old.job, depth: old.depth, ..step.clone() })
            && step.needs.iter().all(|need| self.job_of(need) == earlier.job_of(need))
    }

    /// Gives a job to each step that may run. A step that [`Self::repeats`] gets its job in `reusable`, if it has one
    /// there. New ids follow from the round, so a repeated submission has the same ones.
    pub fn assign(&mut self, pipeline: GroupId, earlier: &Self, reusable: &BTreeMap<String, GroupId>) {
        for at in 0..self.steps.len() {
            let step = &self.steps[at];
            let kept = reusable.get(&step.name).copied().filter(|_| self.repeats(step, earlier));
            let is_off = Condition::parse(&step.condition) == Ok(Condition::Constant(false));
            let may_run = !is_off && !matches!(self.first_gate(step), Gate::Never(_));
            self.steps[at].job = may_run.then(|| kept.unwrap_or_else(|| self.new_id(pipeline, at)));
        }
    }

    /// The id does not depend on the time of the retry, so the same retry on two nodes has the same jobs. Retries that
    /// begin at different steps share only jobs with the same needs. The position comes first, so lists of jobs show
    /// the steps in their order.
    fn new_id(&self, pipeline: GroupId, at: usize) -> GroupId {
        let step = &self.steps[at];
        let needs: Vec<String> = step.needs.iter().filter_map(|need| Some(self.job_of(need)?.to_string())).collect();
        let hash = ContentId::of(format!("{pipeline}/{}/{}/{}", self.number, step.name, needs.join(",")).as_bytes());
        let mut random: [u8; 10] = hash.0.first_chunk().copied().unwrap_or_default();
        random[..2].copy_from_slice(&u16::try_from(at).unwrap_or(u16::MAX).to_be_bytes());
        GroupId::v7(pipeline.unix_ms() + u64::from(self.number), random)
    }

    /// The gate of a step before any job has ended. A step without a job has ended without success.
    fn first_gate(&self, step: &Step) -> Gate {
        let status = |need: &String| {
            let job = self.job_of(need);
            let on = JobId::only(job.unwrap_or(GroupId([0; 16])));
            let status = DependencyStatus { total: 1, succeeded: 0, failed: u64::from(job.is_none()) };
            (Dependency { on, trigger: step.when }, status)
        };
        gate(&step.needs.iter().map(status).collect::<Vec<_>>())
    }

    /// Makes `spec` the job of a step.
    pub fn connect(&self, pipeline: GroupId, step: &Step, spec: &mut GroupSpec) {
        if self.first_gate(step) == Gate::Waiting {
            let jobs = step.needs.iter().filter_map(|need| self.job_of(need));
            spec.after.extend(jobs.map(|job| Dependency { on: JobId::only(job), trigger: step.when }));
        }
        let inputs = step.inputs.iter().filter_map(|input| Some((self.job_of(&input.step)?, input.clone())));
        let measured = Condition::parse(&step.condition).ok().and_then(|condition| self.job_of(condition.step()?));
        let plan = Plan {
            inputs: inputs.collect(),
            condition: measured.map(|job| (job, step.condition.clone())),
            follows_all: follows_all(step.when),
        };
        let reads_sweep = plan.jobs().any(|job| self.steps.iter().any(|it| it.is_sweep && it.job == Some(job)));
        if !step.is_sweep {
            let plan = (!reads_sweep && plan.jobs().next().is_some()).then(|| JsonText::new(&plan));
            spec.role = JobRole::Step { pipeline, name: step.name.clone(), plan };
        }
        spec.edit_options(|options| options.step = (step.is_sweep || reads_sweep).then_some(plan));
    }
}

impl Plan {
    /// The plan of a job. It is empty for most jobs.
    #[must_use]
    pub fn of(spec: &GroupSpec) -> Self {
        let JobRole::Step { plan: Some(plan), .. } = &spec.role else {
            return spec.options.step.clone().unwrap_or_default();
        };
        plan.value().unwrap_or_default()
    }

    /// The jobs whose records the worker reads.
    pub fn jobs(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.inputs.iter().map(|(job, _)| *job).chain(self.condition.iter().map(|(job, _)| *job))
    }
}

/// The jobs whose outputs a job gets, as a step or with `--input`.
#[must_use]
pub fn job_inputs(spec: &GroupSpec) -> Vec<(JobId, StepInput)> {
    let of_steps = Plan::of(spec).inputs.into_iter().map(|(group, input)| (JobId::only(group), input));
    of_steps.chain(spec.options.job_inputs.iter().flatten().cloned()).collect()
}

/// Whether the job is a step that did not run because of its condition, or because of how an earlier step ended. In the
/// counts of the log and for dependencies, it has failed.
#[must_use]
pub fn is_skipped(spec: &GroupSpec, job: &JobRecord) -> bool {
    let ending = job.outcome.as_ref().map(|outcome| &outcome.ending);
    (matches!(spec.role, JobRole::Step { .. }) || spec.options.step.is_some())
        && matches!(ending, Some(Ending::NotStarted(StartFailure::Dependency(_))))
}

fn follows_all(trigger: Trigger) -> bool {
    matches!(trigger, Trigger::AllSucceeded | Trigger::AllFailed | Trigger::AllDone)
}

/// The directory of each input of a job.
pub fn input_paths(spec: &GroupSpec) -> impl Iterator<Item = String> {
    let outputs = job_inputs(spec).into_iter().map(|(_, input)| input.directory().to_owned());
    crate::version::inputs(spec).into_iter().map(|input| input.path).chain(outputs)
}

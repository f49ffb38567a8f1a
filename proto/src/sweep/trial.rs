//! One trial of a sweep: the specification with which it runs, and its result. The worker uses the first, and the
//! coordinator and the API use the second.

use std::cmp::Reverse;

use super::command;
use crate::history::record::{AttemptRecord, JobRecord};
use crate::history::sweep_record::TrialRecord;
use crate::model::id::{GroupId, NodeId};
use crate::model::job::{BundleRef, GroupSpec, JobState};
use crate::model::role::{JobRole, JsonText, TrialRole};
use crate::model::statistic::Statistic;
use crate::model::sweep::definition::Definition;
use crate::model::sweep::plan::{TrialOrder, TrialPlan};
use crate::model::sweep::space::Params;
use crate::model::track::{Float, Summary};

/// The tag of a trial that has lost its progress, because it had no checkpoint.
pub const FROM_ZERO_TAG: &str = "restarted_from_zero";
pub const FROM_ZERO_HINT: &str =
    "save and load a checkpoint in $FNODE_CHECKPOINT_DIR, or name its path with the option checkpoint";

/// What the record of its job says about a trial.
#[derive(Clone, Debug, PartialEq)]
pub struct TrialResult {
    pub state: JobState,
    /// The value of the objective, and its step. A mean has the last step.
    pub objective: Option<(f64, i64)>,
    /// Which value of its curve that is.
    pub statistic: Statistic,
    /// The parameters with which it ran. `None` until an attempt has recorded them.
    pub params: Option<Params>,
    /// Its newest checkpoint, and the node that saved it.
    pub checkpoint: Option<(NodeId, BundleRef)>,
    /// The highest number of its attempts.
    pub last_attempt: u32,
}

impl TrialResult {
    #[must_use]
    pub fn of(definition: &Definition, record: &JobRecord) -> Self {
        // An attempt that resumed a trial may have had nothing left to do, so earlier attempts are read as well.
        let counted = record.counted().map(|(_, attempt)| attempt);
        let summaries = || {
            counted.into_iter().chain(record.valid_rounds().rev().map(|(_, attempt)| attempt)).filter_map(summary_of)
        };
        let objective = |summary: &Summary| {
            let objective = definition.objective.as_ref()?.resolve(summary);
            let metric = summary.view(&objective.metric)?;
            let found = metric.get(objective.summary);
            Some(((found.number()?, found.step.unwrap_or(metric.summary.step)), found.statistic))
        };
        let (objective, statistic) = summaries().find_map(objective).unzip();
        let params = |summary: &Summary| serde_json::from_str(&summary.input_params).ok();
        let checkpoint = record.checkpoints.last_key_value();
        Self {
            state: record.state(),
            objective,
            statistic: statistic.unwrap_or_default(),
            params: summaries().find_map(params).map(|nested| definition.space.flatten(&nested)),
            checkpoint: checkpoint.map(|((attempt, _), checkpoint)| (attempt.worker, checkpoint.bundle)),
            last_attempt: record.last_number(),
        }
    }
}

fn summary_of(attempt: &AttemptRecord) -> Option<&Summary> {
    attempt.tracked.as_ref().map(|tracked| &tracked.summary)
}

impl TrialPlan {
    /// The plan that came with the offer of a trial.
    #[must_use]
    pub fn of(spec: &GroupSpec) -> Option<Self> {
        plan_text(spec)?.value()
    }

    pub fn write_to(&self, spec: &mut GroupSpec) {
        if let JobRole::Sweep { plan, .. } = &mut spec.role {
            *plan = Some(JsonText::new(self));
        }
    }

    pub fn chosen_params(&self) -> Option<Params> {
        serde_json::from_str(self.params.as_deref()?).ok()
    }
}

impl TrialRecord {
    /// Whether the scheduler has held the trial back. If its job has completed, it was pruned.
    #[must_use]
    pub fn is_held_back(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| matches!(plan.order, TrialOrder::Pause | TrialOrder::Stop))
    }
}

impl Definition {
    /// A key by which better trials come first: completed ones, then those that came furthest, then failed ones.
    #[must_use]
    pub fn rank(&self, state: JobState, record: &TrialRecord, value: f64) -> Option<(u8, Reverse<u64>, Float)> {
        let reached = record.last_report().map_or(0, |(step, _)| step);
        let (class, reached) = match state {
            JobState::Completed if !record.is_held_back() => (0, 0),
            JobState::Failed => (2, reached),
            _ => (1, reached),
        };
        value.is_finite().then(|| (class, Reverse(reached), self.loss(value).into()))
    }

    /// The parameters of a trial with this plan.
    #[must_use]
    pub fn params(&self, trial: u32, plan: Option<&TrialPlan>) -> Params {
        plan.and_then(TrialPlan::chosen_params).unwrap_or_else(|| self.generate(trial))
    }

    /// Turns the specification of a round into that of one trial.
    pub fn specialize(&self, group: GroupId, trial: u32, spec: &mut GroupSpec) {
        let plan = TrialPlan::of(spec);
        let params = self.params(trial, plan.as_ref());
        let is_exact = spec.requirement.flags.has_exact_values;
        spec.command = command::fill(&spec.command, &self.space, &params, is_exact);
        spec.params_json = self.space.nest(&params).to_string();
        let seed =
            blake3::Hasher::new().update(&self.seed.to_le_bytes()).update(spec.params_json.as_bytes()).finalize();
        let seed = u32::from_le_bytes(*seed.as_bytes().first_chunk().expect("a hash has 32 bytes"));
        let until = plan.and_then(|plan| match plan.order {
            TrialOrder::Run { until } => until,
            TrialOrder::Finish => self.max_step(),
            TrialOrder::Pause | TrialOrder::Stop => None,
        });
        let objective = self.objective.as_ref().map(|objective| (objective.metric.clone(), objective.goal));
        let (sweep, plan) = (self.sweep(group), plan_text(spec).cloned());
        spec.role = JobRole::Trial(Box::new(TrialRole { sweep, number: trial, seed, objective, plan, until }));
    }
}

fn plan_text(spec: &GroupSpec) -> Option<&JsonText<TrialPlan>> {
    match &spec.role {
        JobRole::Sweep { plan, .. } => plan.as_ref(),
        JobRole::Trial(trial) => trial.plan.as_ref(),
        _ => None,
    }
}

/// Whether `spec` is that of a trial, as the worker runs it.
#[must_use]
pub fn is_trial(spec: &GroupSpec) -> bool {
    matches!(spec.role, JobRole::Trial(_))
}

/// Turns a round or a trial of a sweep into an ordinary job, which continues no earlier one.
pub fn detach(spec: &mut GroupSpec) {
    spec.edit_options(|options| options.continues = None);
    match &spec.role {
        JobRole::Trial(trial) => spec.env.extend(trial.variables_for_repetition()),
        JobRole::Sweep { .. } => {}
        _ => return,
    }
    spec.role = JobRole::Plain;
}

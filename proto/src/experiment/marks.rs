//! What users have declared about results: the goals of metrics, and retractions. Both are tags that only nodes write.
//! A script declares which run it resumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::JobId;
use crate::history::event::{Event, Mark};
use crate::history::record::{GroupRecord, JobRecord, Marks};
use crate::model::codec::{from_text, to_text};
use crate::model::statistic::Statistic;
use crate::text::matches_glob;

const GOALS_TAG: &str = "fnode=goals";
const RETRACTED_TAG: &str = "fnode=retracted";
/// The Python package sets these two: the id of a run of W&B, and the job that had this run before.
const WANDB_ID_TAG: &str = "wandb.id";
const WANDB_RESUMES_TAG: &str = "wandb.resumes";

/// By the name of a metric, or by a glob: 1 if high values are better, and -1 for low ones.
pub type MetricGoals = BTreeMap<String, i8>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retraction {
    pub why: String,
    pub user: String,
    /// Whether a dataset, a model or a declared input was the cause. A rerun would get it again.
    pub has_spoiled_input: bool,
}

/// The goal of a metric for which the job has chosen to show this statistic. 0 if nobody has declared one.
#[must_use]
pub fn goal(goals: &MetricGoals, name: &str, chosen: Statistic) -> i8 {
    let by_glob = || goals.iter().filter(|(glob, _)| matches_glob(glob, name)).max_by_key(|(glob, _)| glob.len());
    match (goals.get_key_value(name).or_else(by_glob), chosen) {
        (Some((_, &sign)), _) => sign,
        (None, Statistic::Max) => 1,
        (None, Statistic::Min) => -1,
        (None, _) => 0,
    }
}

#[must_use]
pub fn goals_event(job: JobId, goals: &MetricGoals) -> Option<Event> {
    let mark = || Mark::Tagged { key: GOALS_TAG.to_owned(), value: to_text(goals) };
    (!goals.is_empty()).then(|| Event::Marked { job, mark: mark() })
}

/// `None` undoes a retraction.
#[must_use]
pub fn retraction_event(job: JobId, retraction: Option<&Retraction>) -> Event {
    let key = RETRACTED_TAG.to_owned();
    let mark = match retraction {
        Some(retraction) => Mark::Tagged { key, value: to_text(retraction) },
        None => Mark::Untagged { key },
    };
    Event::Marked { job, mark }
}

impl Marks {
    #[must_use]
    pub fn retraction(&self) -> Option<Retraction> {
        Some(from_text(self.tags.get(RETRACTED_TAG)?.1.as_ref()?).unwrap_or_default())
    }
}

impl GroupRecord {
    /// The job that this one continues, from a checkpoint or as the same run of W&B.
    #[must_use]
    pub fn resumed_job(&self) -> Option<JobId> {
        let by_run = || self.marks.tags.get(WANDB_RESUMES_TAG)?.1.as_ref()?.parse().ok();
        self.submitted.as_ref()?.spec.options.resume.as_ref().map(|resume| resume.job).or_else(by_run)
    }

    #[must_use]
    pub fn has_wandb_run(&self) -> bool {
        self.marks.tags.contains_key(WANDB_ID_TAG)
    }

    /// Those of the project's file and of a sweep's objective, at the submission.
    #[must_use]
    pub fn goals(&self) -> MetricGoals {
        let text = self.marks.tags.get(GOALS_TAG).and_then(|(_, text)| text.as_deref());
        text.and_then(from_text).unwrap_or_default()
    }

    /// The retraction of its job with the record `job`.
    #[must_use]
    pub fn retraction(&self, job: &JobRecord) -> Option<Retraction> {
        job.marks.retraction().or_else(|| self.marks.retraction())
    }
}

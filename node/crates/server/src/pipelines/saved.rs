//! The stored request of a step, and how a retry changes it.

use std::collections::BTreeMap;

use api::options::Options;
use api::submit::SubmitRequest;
use api::version::InputRequest;
use serde::{Deserialize, Serialize};

/// The document from which the job of a step can be submitted again.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedRequest {
    pub(super) job: SubmitRequest,
    /// The datasets and models of `job` by their hashes. A retry must see the same versions as the steps that it keeps.
    pub(super) versions: Vec<InputRequest>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sweep: Option<serde_json::Value>,
    /// The job as the definition has it, if `job` has the options of a retry or the ids of its inputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) defined: Option<SubmitRequest>,
}

impl SavedRequest {
    pub(super) fn as_defined(&self) -> &SubmitRequest {
        self.defined.as_ref().unwrap_or(&self.job)
    }

    /// The saved request of a step that is defined as `job` now. Also returns whether only its files have changed.
    pub(super) fn redefined(&self, job: SubmitRequest, sweep: Option<serde_json::Value>) -> (Self, bool) {
        let without_files = |job: &SubmitRequest| SubmitRequest {
            bundle: String::new(),
            checkout: None,
            environment: None,
            env: user_variables(job),
            ..job.clone()
        };
        let old = self.as_defined();
        let is_unchanged = without_files(old) == without_files(&job) && self.sweep == sweep;
        let versions = if is_unchanged || self.job.inputs == job.inputs { self.versions.clone() } else { Vec::new() };
        let mut new = Self { job: job.clone(), versions, sweep, defined: None };
        if is_unchanged && self.defined.is_some() {
            new.defined = Some(std::mem::replace(&mut new.job, self.job.clone()));
            new.job.set_files(job.bundle, job.environment, job.checkout);
            if (old.packages(), old.rule(), &old.python) != (self.job.packages(), self.job.rule(), &self.job.python) {
                new.job.choose_packages(self.job.packages());
                new.job.set_rule(self.job.rule());
            }
        }
        (new, is_unchanged)
    }

    /// If this differs after a change of the definition, earlier checkpoints and trials are those of other work.
    pub(super) fn work(&self) -> impl PartialEq {
        let job = self.as_defined();
        let saves = (&job.checkpoint, &job.more_checkpoints);
        (&job.command, &job.params, user_variables(job), &job.shell, &job.inputs, &job.job_inputs, saves, &self.sweep)
    }

    pub(super) fn change(&mut self, options: &Options) {
        self.defined.get_or_insert_with(|| self.job.clone());
        options.apply(&mut self.job);
        if !self.versions.is_empty() {
            let mut pinned = SubmitRequest { inputs: std::mem::take(&mut self.versions), ..SubmitRequest::default() };
            options.apply(&mut pinned);
            self.versions = pinned.inputs;
        }
    }
}

/// Earlier releases have not stored the choices of a job.
fn user_variables(job: &SubmitRequest) -> BTreeMap<String, String> {
    job.env.clone().into_iter().filter(|(name, _)| name != api::submit::CHOICES).collect()
}

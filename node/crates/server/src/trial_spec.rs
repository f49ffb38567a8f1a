//! The specification of one trial of a sweep. It is needed to show or repeat a trial like any other job.

use std::collections::BTreeMap;

use daemon::{NodeError, NodeHandle};
use proto::feature::Feature;
use proto::sweep::{Definition, trial};
use proto::{GroupSpec, JobId, Member};
use serde_json::Value;

/// The specification with which `job` runs as an ordinary job. It is that of its group, unless the job is a trial.
pub(crate) fn spec_of_trial(node: &NodeHandle, job: JobId, spec: &GroupSpec) -> Result<GroupSpec, NodeError> {
    let mut spec = spec.clone();
    if let (Some(mut definition), Member::Index(number)) = (Definition::of(&spec), job.member) {
        let recorded = node.job(job)?.and_then(|record| trial::TrialResult::of(&definition, &record).params);
        let params = recorded
            .map_or_else(|| node.sweeps().trial(job).map(|it| definition.params(number, it.plan.as_ref())), Ok)?;
        definition.pinned = BTreeMap::from([(number, params)]);
        definition.specialize(job.group, number, &mut spec);
        trial::detach(&mut spec);
    }
    Ok(spec)
}

/// The command that a trial of the sweep `spec` has with these parameters. `None` if `spec` is not a sweep, or if
/// `params_json` is not JSON.
pub(crate) fn command_of_trial(spec: &GroupSpec, params_json: &str) -> Option<Vec<String>> {
    let (space, params) = (Definition::of(spec)?.space, serde_json::from_str::<Value>(params_json).ok()?);
    let is_exact = Feature::ExactValues.is_required(&spec.requirement);
    Some(proto::sweep::command::fill(&spec.command, &space, &space.flatten(&params), is_exact))
}

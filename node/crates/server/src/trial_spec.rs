//! The specification of one trial of a sweep. It is needed to show or repeat a trial like any other job.

use std::collections::BTreeMap;

use daemon::{NodeError, NodeHandle};
use proto::history::record::{GroupRecord, JobRecord};
use proto::model::job::IndexRanges;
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

/// The specification of a job of its own that repeats `id`, with the edits that it has got.
pub(crate) fn spec_to_repeat(
    node: &NodeHandle,
    id: JobId,
    (submitted, group): (&GroupSpec, &GroupRecord),
    job: Option<&JobRecord>,
) -> Result<GroupSpec, NodeError> {
    let mut spec = spec_of_trial(node, id, submitted)?;
    if let Member::Index(index) = id.member {
        spec.array = IndexRanges::from_indices([index]);
        // With the name of the sweep, the new job would hide the trial.
        if proto::sweep::is_sweep(submitted) && !spec.name.is_empty() {
            (spec.name, spec.array) = (format!("{}-trial-{index}", spec.name), IndexRanges::default());
        }
    }
    spec.timeout_s = group.edited_timeout_s(job).unwrap_or(spec.timeout_s);
    spec.edit_options(|options| options.array_limit = group.array_limit().filter(|_| id.member == Member::Only));
    Ok(spec)
}

/// The command that a trial of the sweep `spec` has with these parameters. `None` if `spec` is not a sweep.
pub(crate) fn command_of_trial(spec: &GroupSpec, params: &Value) -> Option<Vec<String>> {
    let space = Definition::of(spec)?.space;
    let is_exact = spec.requirement.flags.has_exact_values;
    Some(proto::sweep::command::fill(&spec.command, &space, &space.flatten(params), is_exact))
}

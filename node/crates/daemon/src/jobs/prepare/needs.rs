//! Finds the steps before a step, and reads their outputs. `proto::pipeline::needs` decides what the step gets of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::submit::Choices;
use proto::model::job::Trigger;
use proto::pipeline::Plan;
use proto::pipeline::needs::{EarlierOutput, WantedPaths, changes};
use proto::sweep::Definition;
use proto::{GroupId, GroupSpec, Manifest};

use crate::error::NodeError;

/// A step that another one waits for, directly or not.
pub(crate) struct EarlierStep {
    pub(crate) group: GroupId,
    pub(crate) spec: Arc<GroupSpec>,
    /// Its outputs are still missing.
    pub(crate) output: EarlierOutput,
    /// False if it runs in a directory of its own, so that its paths mean nothing to the later step.
    pub(crate) shares_paths: bool,
}

impl EarlierStep {
    /// A sweep gives its best trial. Without an objective, it is like an array.
    pub(crate) fn gives_all_trials(&self) -> bool {
        Definition::of(&self.spec).is_some_and(|sweep| sweep.objective.is_none())
    }
}

/// The steps that `spec` names as its needs.
pub(crate) fn of(spec: &GroupSpec) -> Vec<GroupId> {
    Choices::of(&spec.env).needs.iter().filter_map(|id| id.parse().ok()).collect()
}

/// Whether all needs of a step have ended when it starts.
pub(super) fn follows_all(spec: &GroupSpec) -> bool {
    let awaits_all = |trigger| matches!(trigger, Trigger::AllSucceeded | Trigger::AllDone | Trigger::AllFailed);
    !spec.after.is_empty() && spec.after.iter().all(|dependency| awaits_all(dependency.trigger))
}

/// The steps before `spec`, each after those that it needs. The inner error is a step for which `spec_of` has nothing.
pub(crate) fn earlier_steps(
    spec: &GroupSpec,
    spec_of: impl Fn(GroupId) -> Result<Option<Arc<GroupSpec>>, NodeError>,
) -> Result<Result<Vec<EarlierStep>, GroupId>, NodeError> {
    let directory = Choices::of(&spec.env).step_directory;
    let (mut steps, mut positions) = (Vec::<EarlierStep>::new(), BTreeMap::new());
    let mut entered = BTreeSet::new();
    let mut open = of(spec);
    while let Some(group) = open.pop() {
        if positions.contains_key(&group) {
            continue;
        }
        // Whoever may submit to a project may read its jobs, but no others.
        let Some(earlier) = spec_of(group)?.filter(|earlier| earlier.project == spec.project) else {
            return Ok(Err(group));
        };
        if entered.insert(group) {
            open.push(group);
            open.extend(of(&earlier));
            continue;
        }
        let mut before = BTreeSet::new();
        for &at in of(&earlier).iter().filter_map(|need| positions.get(need)) {
            let need: &EarlierStep = &steps[at];
            before.extend(need.output.before.iter().copied().chain([at]));
        }
        let shares_paths = Choices::of(&earlier.env).step_directory == directory;
        let output = EarlierOutput { name: earlier.name.clone(), before, ..EarlierOutput::default() };
        positions.insert(group, steps.len());
        steps.push(EarlierStep { group, spec: earlier, output, shares_paths });
    }
    mark_adding(spec, &mut steps);
    Ok(Ok(steps))
}

/// A step adds its files unless it has declared them, or they have become an input on each way to `spec`.
fn mark_adding(spec: &GroupSpec, steps: &mut [EarlierStep]) {
    let inputs: BTreeSet<GroupId> = Plan::of(spec).inputs.into_iter().map(|(group, _)| group).collect();
    let mut reached = needs_without_directory(spec);
    for step in steps.iter_mut().rev() {
        if reached.contains(&step.group) {
            reached.extend(needs_without_directory(&step.spec));
            step.output.adds_files = step.spec.options.writes.is_none() && !inputs.contains(&step.group);
        }
    }
}

/// The needs whose outputs a step does not read in a directory such as `inputs/prepare`.
fn needs_without_directory(spec: &GroupSpec) -> BTreeSet<GroupId> {
    let mut needs = BTreeSet::from_iter(of(spec));
    for (group, _) in Plan::of(spec).inputs.iter().filter(|(_, input)| !input.is_in_place()) {
        needs.remove(group);
    }
    needs
}

/// What the `steps`, which have their outputs now, change in the `submitted` files of `spec`.
///
/// # Errors
/// Why the step must not start.
pub(crate) fn combine(spec: &GroupSpec, submitted: &Manifest, steps: Vec<EarlierStep>) -> Result<Manifest, String> {
    let mut declared = spec.options.writes.clone().unwrap_or_default();
    for step in steps.iter().filter(|step| step.shares_paths) {
        declared.extend(step.spec.options.writes.iter().flatten().cloned());
    }
    let wanted = WantedPaths::new(&spec.options.files.clone().unwrap_or_default(), declared);
    let changes = changes(submitted, &Vec::from_iter(steps.into_iter().map(|step| step.output)), &wanted)?;
    match wanted.unmatched(submitted, &changes).filter(|_| Choices::of(&spec.env).awaits_files) {
        Some(pattern) => {
            Err(format!("{pattern} in `files` matches no submitted file and no output of an earlier step"))
        }
        None => Ok(changes),
    }
}

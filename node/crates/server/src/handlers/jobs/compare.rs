//! The handler that compares experiments as wholes. `api::job::compare` has the rules. This file collects what the jobs
//! of each experiment got, and `compared_files.rs` adds their submitted files.

use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorBody;
use api::job::JobDetails;
use api::job::compare::{COMPARED_MAX, CompareKind, CompareQuery, JobComparison, JobProperties, properties};
use axum::Json;
use daemon::{NodeError, NodeHandle};
use proto::{JobId, Member};

use super::compared_files::{FileDifferences, SubmittedBy, by_step};
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, ValidQuery};
use crate::experiments::Experiment;
use crate::route::{Right, Route};
use crate::writers::WriterIndex;

/// Maximum number of steps of a pipeline whose files and options are compared.
const STEPS_MAX: usize = 100;
/// The options whose values have the ids of other jobs.
const WITH_IDS: [&str; 3] = ["--input=", "--after=", "--resume="];
/// Number of characters of an id that tell it from those of other jobs.
const ID_SHOWN: usize = 18;

/// An experiment with the details of its jobs.
pub(super) struct ComparedExperiment {
    pub(super) whole: Experiment,
    /// By the names of their steps. A job has one entry with an empty name.
    jobs: Vec<(String, JobDetails)>,
}

pub(crate) fn route() -> Route {
    let summary =
        "Compare jobs and pipelines: code, data, variables, options, packages, parameters, metrics and machines";
    Route::new(axum::http::Method::GET, "/comparison", Right::Reader, summary, compare)
        .asks::<CompareQuery>()
        .gives::<JobComparison>()
}

async fn compare(
    node: NodeHandle,
    index: WriterIndex,
    ValidQuery(query): ValidQuery<CompareQuery>,
) -> ApiResult<JobComparison> {
    let ids: Vec<&str> = query.jobs.split(',').filter(|id| !id.is_empty()).collect();
    if !(1..=COMPARED_MAX).contains(&ids.len()) {
        let message = format!("a comparison has 1 to {COMPARED_MAX} jobs");
        return Err(ErrorBody::bad_input(message, "give their ids in jobs, separated by commas").into());
    }
    let mut experiments = Vec::new();
    for id in ids {
        experiments.push(ComparedExperiment::read(&node, super::experiments::find(&node, id, false).await?).await?);
    }
    comparison(&node, &index, experiments, query.all).await.map(Json)
}

pub(super) async fn comparison(
    node: &NodeHandle,
    index: &WriterIndex,
    mut experiments: Vec<ComparedExperiment>,
    has_equal: bool,
) -> Result<JobComparison, ApiError> {
    name_other_jobs(node, &mut experiments)?;
    let jobs = Vec::from_iter(experiments.iter().flat_map(|it| &it.jobs).map(|(_, job)| job));
    let variables = crate::compared_variables::properties(node, &jobs, has_equal).await?;
    let mut all = by_step(experiments.iter().map(|it| it.properties(&variables)).collect(), PartialEq::eq);
    let submitted: Vec<SubmittedBy<'_>> = experiments.iter().map(|it| it.jobs.as_slice()).collect();
    let differences = FileDifferences::read(node, index, &submitted, has_equal).await?;
    let with_keys = differences.add_properties(node, &mut all).await;
    let ids = experiments.iter().map(|it| it.whole.line.id.clone()).collect();
    let mut comparison = JobComparison::new(ids, &all, &differences.earlier_results);
    comparison.rows.retain(|row| has_equal || row.differs);
    for row in &mut comparison.rows {
        let file =
            row.name.strip_prefix("file ").or_else(|| Some(row.name.strip_prefix("key ")?.rsplit_once(" in ")?.1));
        row.is_unused = file.is_some_and(|name| differences.unused.contains(name));
        let Some(name) = row.name.strip_prefix("file ") else { continue };
        row.has_keys |= with_keys.contains(name);
        row.is_input = differences.inputs.contains(name);
    }
    comparison.names = experiments.iter().map(|it| it.whole.line.name.clone()).collect();
    comparison.files = differences.into_code();
    Ok(comparison)
}

impl ComparedExperiment {
    pub(super) async fn read(node: &NodeHandle, mut whole: Experiment) -> Result<Self, ApiError> {
        if whole.steps.len() > STEPS_MAX {
            rights::tell_caller(format!("files and options are compared only for the first {STEPS_MAX} steps"));
        }
        let mut jobs = Vec::new();
        for (step, id) in whole.steps.iter().take(STEPS_MAX) {
            jobs.push((step.clone(), super::recorded_details(node, *id, false).await?.0));
        }
        if !whole.is_pipeline()
            && let Some((_, job)) = jobs.first_mut()
        {
            // The details have the latest values of a running job, and the experiment has those of resumed jobs.
            let tracking = &mut whole.line.tracking;
            tracking.metrics.append(&mut job.line.tracking.metrics);
            tracking.params.append(&mut job.line.tracking.params);
            job.line.tracking.metrics.clone_from(&tracking.metrics);
            job.line.tracking.params.clone_from(&tracking.params);
            job.options.extend(job.resumes.iter().map(|earlier| format!("--resume={earlier}")));
        }
        Ok(Self { whole, jobs })
    }

    /// A pipeline has its own parameters and metrics, and what each of its steps got.
    fn properties(&self, private_variables: &BTreeMap<String, JobProperties>) -> Vec<(String, JobProperties)> {
        let mut all = Vec::new();
        for (step, job) in &self.jobs {
            let mut values = private_variables.get(&job.line.id).cloned().unwrap_or_default();
            values.retain(|name, _| job.secrets.iter().all(|secret| name.strip_prefix("env ") != Some(secret)));
            values.extend(properties(job));
            all.push((step.clone(), values));
        }
        if self.whole.is_pipeline() {
            let is_of_step = |name: &str| CompareKind::of(name) <= CompareKind::Package;
            for (_, values) in &mut all {
                values.retain(|name, _| is_of_step(name));
            }
            let mut own = properties(&JobDetails { line: self.whole.line.clone(), ..JobDetails::default() });
            own.retain(|name, _| !is_of_step(name));
            all.push((String::new(), own));
        }
        all
    }
}

/// The ids of jobs in an option, such as `--input=data=ID:/rows.csv`.
fn ids_in(option: &str) -> Vec<JobId> {
    let value = WITH_IDS.iter().find_map(|start| option.strip_prefix(start)).unwrap_or_default();
    value.split(['=', ':', ',']).filter_map(|part| part.parse().ok()).collect()
}

/// Replaces the ids in options by names. Options that only connect the jobs of one experiment are removed.
fn name_other_jobs(node: &NodeHandle, experiments: &mut [ComparedExperiment]) -> Result<(), NodeError> {
    let mut names = BTreeMap::new();
    for ComparedExperiment { whole, jobs } in experiments.iter_mut() {
        let own = whole.steps.iter().map(|(_, job)| job).chain(&whole.earlier_jobs);
        let own: BTreeSet<_> = own.map(|job| job.group).collect();
        for (_, job) in jobs {
            job.options.retain(|option| !ids_in(option).iter().any(|id| own.contains(&id.group)));
            for id in job.options.iter().flat_map(|option| ids_in(option)) {
                names.extend(readable_name(node, id)?.map(|name| (id, name)));
            }
        }
    }
    let jobs = experiments.iter_mut().flat_map(|experiment| &mut experiment.jobs);
    for option in jobs.flat_map(|(_, job)| &mut job.options) {
        for id in ids_in(option) {
            let Some(name) = names.get(&id) else { continue };
            // Two jobs with one name are still a difference.
            let has_namesake = names.iter().any(|(other, theirs)| *other != id && theirs == name);
            let id = id.to_string();
            let shown = if has_namesake { format!("{name} ({id:.ID_SHOWN$})") } else { name.clone() };
            *option = option.replacen(&id, &shown, 1);
        }
    }
    Ok(())
}

/// `None` if the job has no name, is deleted, or is in a project that the caller cannot read.
fn readable_name(node: &NodeHandle, id: JobId) -> Result<Option<String>, NodeError> {
    let group = node.group(id.group)?.filter(|it| !it.marks.deleted && rights::visible().allows_group(it));
    let name = group.and_then(|it| it.submitted).map(|it| it.spec.name.clone()).filter(|name| !name.is_empty());
    Ok(name.map(|name| match id.member {
        Member::Only => name,
        Member::Index(index) => format!("{name}/{index}"),
    }))
}

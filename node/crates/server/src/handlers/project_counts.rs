//! Counts what a project contains, for its home on the page. No record of a job is read: jobs and experiments are
//! counted in the search index, and the rest are documents.

use api::project::ProjectCounts;
use daemon::{NodeError, NodeHandle};
use proto::pipeline::PIPELINES;
use proto::version::AssetKind;
use rules::schedule::SCHEDULES;
use rules::service::SERVICES;

use crate::auth::blocking::blocking;
use crate::error::ApiError;
use crate::state::RouterState;

/// `submitted` is the number of jobs in the project, with the archived ones.
pub(super) async fn counts(shared: &RouterState, project: &str, submitted: u64) -> Result<ProjectCounts, ApiError> {
    let (found, experiments) = match submitted {
        0 => (None, 0),
        _ => crate::search::jobs_and_experiments(shared.part(), project.to_owned()).await?,
    };
    let jobs = found.unwrap_or(submitted);
    let (node, project) = (shared.api.node.clone(), project.to_owned());
    Ok(ProjectCounts { jobs, experiments, ..blocking(move || without_jobs(&node, &project)).await? })
}

/// Counts everything except jobs and experiments. Blocks.
pub(super) fn without_jobs(node: &NodeHandle, project: &str) -> Result<ProjectCounts, NodeError> {
    Ok(ProjectCounts {
        datasets: assets(node, AssetKind::Dataset, project)?,
        models: assets(node, AssetKind::Model, project)? + crate::versions::count_registered(node, project),
        services: SERVICES.values(node)?.iter().filter(|it| it.project == project).count() as u64,
        schedules: SCHEDULES.values(node)?.iter().filter(|it| it.project == project).count() as u64,
        pipelines: PIPELINES.values(node)?.iter().filter(|it| it.project == project).count() as u64,
        workspaces: crate::workspaces::count(node, project)? as u64,
        ..ProjectCounts::default()
    })
}

/// A name whose versions were all removed does not count.
fn assets(node: &NodeHandle, kind: AssetKind, project: &str) -> Result<u64, NodeError> {
    let mut count = 0;
    for (name, _) in node.versions().assets(kind)?.iter().filter(|(_, asset)| asset.project == project) {
        count += u64::from(!node.versions().history(kind, name)?.versions().is_empty());
    }
    Ok(count)
}

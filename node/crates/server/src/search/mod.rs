//! Searches all jobs by their fields, metrics, parameters and tags. Reading 100,000 records from the store takes
//! seconds, so `index.rs` keeps a compact row for each job in memory. `row.rs` defines rows and columns, `filter.rs`
//! the filter language, and `query.rs` sorts and counts. `groups.rs` computes the means of groups, and `joined.rs`
//! has the rows of experiments with several jobs.

mod filter;
mod groups;
mod index;
mod joined;
mod query;
mod row;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::cache::ReusedJob;
use api::job::JobStatus;
use api::search::{SearchRequest, SearchResponse};
use axum::Json;
use daemon::NodeHandle;
use proto::{GroupId, JobId};

use crate::describe::cached_run::{EXPERIMENT_TAG, MlflowRun, ReadRun};
use crate::error::{ApiError, ApiResult, ValidJson};
use crate::state::RouterState;
pub use index::JobIndex;

pub(crate) async fn search(
    shared: RouterState,
    ValidJson(request): ValidJson<SearchRequest>,
) -> ApiResult<SearchResponse> {
    let mut labels = BTreeMap::new();
    if request.group_by.iter().any(|column| column == row::CONFIGURATION) {
        let ids = selected(shared.part(), request.clone()).await?;
        labels = crate::configurations::of(&shared.api.node, ids, Vec::new(), &[]).await?.labels();
    }
    shared
        .part::<JobIndex>()
        .read_labelled(request.experiments, labels, move |table| query::run(table, &request))
        .await
        .map(Json)
}

/// The ids of all rows that a search finds, the newest first.
pub(crate) async fn selected(index: &JobIndex, request: SearchRequest) -> Result<Vec<JobId>, ApiError> {
    let has_experiments = request.experiments;
    let read = move |table: &index::Table| {
        if table.is_partial {
            crate::auth::rights::tell_caller(
                "the oldest jobs were not searched, because there are too many".to_owned(),
            );
        }
        Ok(query::select(table, &request)?.into_iter().map(|row| row.id).collect())
    };
    index.read_with(has_experiments, read).await
}

/// The MLflow runs of some projects, the newest first.
pub async fn runs(
    index: &JobIndex,
    node: NodeHandle,
    projects: BTreeSet<String>,
    read_run: ReadRun,
) -> Result<Vec<Arc<MlflowRun>>, ApiError> {
    let read = move |table: &index::Table| {
        let experiment = table.keys.column(&format!("tag:{EXPERIMENT_TAG}"))?;
        let rows = table.newest_first(|row| match row.get(experiment) {
            Some(crate::columns::cell::Cell::Text(project)) => projects.contains(&*project),
            _ => projects.contains(&*row.project),
        });
        let visible = crate::auth::rights::visible();
        let rows = rows.into_iter().filter(|row| visible.allows(&row.project));
        Ok(rows.filter_map(|row| row.run.get(&node, row.id, read_run).transpose()).collect::<Result<_, _>>()?)
    };
    index.read(read).await
}

/// The number of jobs that a search in a project finds, and how many of them have parameters or metrics. The first is
/// `None` if old jobs are missing in the index.
pub(crate) async fn jobs_and_experiments(index: &JobIndex, project: String) -> Result<(Option<u64>, u64), ApiError> {
    let count = move |table: &index::Table| {
        let rows = query::select(table, &SearchRequest { project, ..SearchRequest::default() })?;
        let is_tag: Vec<bool> = table.keys.names.iter().map(|name| name.starts_with("tag:")).collect();
        let experiments =
            rows.iter().filter(|row| row.waiting.is_none() && row.logged.iter().any(|(key, _)| !is_tag[*key as usize]));
        let jobs: u64 = rows.iter().map(|row| row.waiting.unwrap_or(1)).sum();
        Ok(((!table.is_partial).then_some(jobs), experiments.count() as u64))
    };
    index.read(count).await
}

/// A job or an array that has ended.
pub(crate) struct EndedGroup {
    pub(crate) group: GroupId,
    pub(crate) ended_unix_ms: u64,
    /// Whether it belongs to the given user, and one of its jobs has failed.
    pub(crate) has_own_failure: bool,
}

/// The groups that have ended, the latest end first. Archived jobs and parts of other jobs are left out.
pub(crate) async fn ended_groups(index: &JobIndex, user: String) -> Result<Vec<EndedGroup>, ApiError> {
    let read = move |table: &index::Table| {
        let rows = query::select(table, &SearchRequest::default())?;
        let groups = rows.chunk_by(|one, other| one.id.group == other.id.group);
        let mut ended: Vec<_> = groups
            .filter(|rows| rows.iter().all(|row| row.state.is_final() && !row.is_part))
            .map(|rows| EndedGroup {
                group: rows[0].id.group,
                ended_unix_ms: rows.iter().filter_map(|row| row.ended_unix_ms).max().unwrap_or_default(),
                has_own_failure: rows.iter().any(|row| row.state == JobStatus::Failed && *row.user == user),
            })
            .collect();
        ended.sort_by_key(|it| std::cmp::Reverse(it.ended_unix_ms));
        Ok(ended)
    };
    index.read(read).await
}

/// The ids of all jobs that match a filter, or whose experiments do. An empty `project` means all.
pub async fn matching(
    index: &JobIndex,
    project: String,
    filter: String,
    experiments: bool,
) -> Result<BTreeSet<JobId>, ApiError> {
    let request = SearchRequest { project, filter, experiments, archived: true, ..SearchRequest::default() };
    let read = move |table: &index::Table| {
        let ids = query::select(table, &request)?.into_iter().map(|row| row.id);
        Ok(if experiments { ids.flat_map(|id| table.joined.listed_jobs(id)).collect() } else { ids.collect() })
    };
    index.read_with(experiments, read).await
}

/// The jobs that have reused a result and that the caller can read, the newest first.
pub(crate) async fn reused_jobs(index: &JobIndex) -> Result<Vec<ReusedJob>, ApiError> {
    let read = |table: &index::Table| {
        let (visible, mut jobs) = (crate::auth::rights::visible(), Vec::new());
        for (id, &saved_ms) in table.reused.iter().rev() {
            let Some(row) = table.rows.get(id).filter(|row| visible.allows(&row.project)) else { continue };
            jobs.push(ReusedJob {
                id: id.to_string(),
                name: row.title().to_owned(),
                project: row.project.to_string(),
                user: row.user.to_string(),
                submitted_unix_ms: id.group.unix_ms(),
                saved_ms,
            });
        }
        Ok(jobs)
    };
    index.read(read).await
}

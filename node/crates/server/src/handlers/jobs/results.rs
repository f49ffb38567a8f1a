//! The handler for the table of results.

use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorBody;
use api::job::relevance::{MetricKind, metric_kind};
use api::job::{columns, value_of};
use api::results::{ResultsRequest, ResultsRow, ResultsTable};
use api::search::{ColumnSummary, SearchRequest};
use axum::Json;
use daemon::{NodeError, NodeHandle};
use futures::{StreamExt as _, TryStreamExt as _};
use metrics::{PointRange, Reduction};
use proto::model::statistic::Statistic;
use serde_json::Value;

use crate::Api;
use crate::configurations::{self, ConfigurationRuns, Configurations, CountedRun};
use crate::error::{ApiResult, ValidJson};
use crate::route::{Right, Route};
use crate::search::JobIndex;

/// Number of curves that are read at the same time.
const CURVES_AT_ONCE: usize = 8;
/// A step may have several points, and a range also has those beside it.
const POINTS_OF_STEP: u32 = 100;

pub(super) fn route() -> Route {
    let summary = "Get one row for each configuration, with the means of its metrics over the seeds";
    Route::new(axum::http::Method::POST, "/results", Right::Reader, summary, results)
        .takes::<ResultsRequest>()
        .gives::<ResultsTable>()
}

async fn results(api: Api, index: JobIndex, ValidJson(request): ValidJson<ResultsRequest>) -> ApiResult<ResultsTable> {
    let ResultsRequest { project, filter, mut metrics, at, over } = request;
    let at = match Statistic::split(&at) {
        (None, "") => None,
        (Some(extreme), name) if metrics.iter().all(|it| Statistic::split(it).0.is_none()) => Some((extreme, name)),
        _ => {
            let hint = "write for example max:val_acc or min:val_loss, and name the metrics without such a prefix";
            return Err(ErrorBody::bad_input(format!("{at:?} does not choose one step for all metrics"), hint).into());
        }
    };
    api.node.replication().catch_up().await?;
    let search = SearchRequest { project, filter, experiments: true, ..SearchRequest::default() };
    let names = Vec::from_iter(metrics.iter().map(|name| Statistic::split(name).1.to_owned()));
    let ids = crate::search::selected(&index, search).await?;
    let Configurations { settings, groups, over, mut left_out } =
        configurations::of(&api.node, ids, names.clone(), &over).await?;
    let all = || groups.iter().flat_map(|group| &group.runs);
    let is_logged = |name: &&str| all().any(|run| run.metric(name).is_some());
    if let Some(name) = names.iter().map(String::as_str).chain(at.map(|it| it.1)).find(|name| !is_logged(name)) {
        let message = format!("no matching experiment has completed with the metric {name:?}");
        return Err(ErrorBody::not_found(message, "fnode jobs --metrics shows the names").into());
    }
    if metrics.is_empty() {
        let numeric = all().flat_map(|run| &run.metrics).filter(|(_, it)| columns::number(&it.value()).is_some());
        let names = BTreeSet::from_iter(numeric.map(|(name, _)| name.as_str()));
        let mut ranked = Vec::from_iter(names.into_iter().map(|name| (metric_kind(name), name)));
        ranked.sort_unstable();
        let has_results = ranked.first().is_some_and(|(kind, _)| *kind < MetricKind::Speed);
        ranked.retain(|(kind, _)| *kind < MetricKind::Speed || !has_results);
        metrics = ranked.into_iter().map(|(_, name)| name.to_owned()).collect();
    }
    for name in &metrics {
        let values = all().filter_map(|run| columns::number(&run.metric(name)?.value()));
        let count = values.filter(|value| !value.is_finite()).count() as u64;
        left_out.extend((count > 0 && at.is_none()).then(|| (format!("whose {name} is NaN or infinite"), count)));
    }
    let goal =
        |name: &String| Some((name.clone(), all().map(|it| it.goal(Statistic::split(name).1)).rfind(|it| *it != 0)?));
    let goals = metrics.iter().filter_map(goal).collect();
    let mut rows = Vec::new();
    for group in &groups {
        rows.push(row(&api.node, group, &metrics, at).await?);
    }
    configurations::drop_later(groups);
    Ok(Json(ResultsTable { settings, metrics, goals, rows, over, left_out }))
}

async fn row(
    node: &NodeHandle,
    group: &ConfigurationRuns,
    metrics: &[String],
    at: Option<(Statistic, &str)>,
) -> Result<ResultsRow, NodeError> {
    // A text such as 007 stays one.
    let typed = |text: &String| {
        Some(value_of(text)).filter(|it| columns::text(it) == *text).unwrap_or_else(|| text.clone().into())
    };
    let mut row = ResultsRow {
        settings: group.values.iter().map(|value| value.as_ref().map_or(Value::Null, typed)).collect(),
        jobs: group.runs.iter().map(|run| run.id.to_string()).collect(),
        metrics: BTreeMap::new(),
    };
    for name in metrics {
        let numbers: Vec<Option<f64>> = if let Some(at) = at {
            let reads = Vec::from_iter(group.runs.iter().map(|run| at_step(node, run, name, at)));
            futures::stream::iter(reads).buffered(CURVES_AT_ONCE).try_collect().await?
        } else {
            let (statistic, name) = Statistic::split(name);
            let found = group.runs.iter().filter_map(|run| run.metric(name));
            found
                .map(|metric| columns::number(&statistic.map_or_else(|| metric.value(), |it| metric.get(it).0)))
                .collect()
        };
        row.metrics.extend(ColumnSummary::of(numbers.into_iter().flatten()).map(|summary| (name.clone(), summary)));
    }
    Ok(row)
}

/// The value of the metric `name` at the step where another one has its extreme. `None` if it has none there.
async fn at_step(
    node: &NodeHandle,
    run: &CountedRun,
    name: &str,
    (extreme, other): (Statistic, &str),
) -> Result<Option<f64>, NodeError> {
    let Some(step) = run.metric(other).and_then(|metric| metric.get(extreme).1) else {
        return Ok(None);
    };
    let (job, name) = run.curves.get(name).map_or((run.id, name), |(job, name)| (*job, name));
    if run.is_pipeline && job == run.id {
        return Ok(None);
    }
    let range = PointRange { by_time: false, from: step, to: step, points: POINTS_OF_STEP };
    let resumed = run.earlier_jobs.iter().rev().filter(|_| !run.is_pipeline);
    for job in [job].into_iter().chain(resumed.copied()) {
        let page = node.jobs().reduced_range((job, 0), name, range, Reduction::Peaks).await?;
        if let Some(point) = page.iter().flat_map(|page| &page.points).rfind(|point| point.step == step) {
            return Ok(Some(point.value));
        }
    }
    Ok(None)
}

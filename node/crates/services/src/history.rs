//! The traffic and the production metrics of a service over time. Replicas and monitors write them as metrics of their
//! jobs, so the history reaches back as far as the replicas that the service remembers.

use std::collections::BTreeMap;

use api::replica::{
    SERIES_ERRORS, SERIES_INTERVAL_S, SERIES_MEDIAN_MS, SERIES_P99_MS, SERIES_PREDICTION, SERIES_REQUESTS,
};
use api::service::{HistoryQuery, ProductionPoint, RevisionHistory, ServiceHistory, TrafficInfo};
use axum::Json;
use daemon::jobs::results::reported;
use daemon::jobs::results::reported::POINTS_MAX;
use daemon::{NodeHandle, unix_ms};
use futures::StreamExt as _;
use metrics::{Page, PointRange, PointSelection};
use proto::JobId;
use proto::model::track::Scalar;

use crate::describe::combine;
use crate::find;
use crate::request::check_range;
use server::error::{ApiResult, Path, ValidQuery};
use server::state::RouterState;

const INTERVALS_MAX: u64 = 500;
/// Number of the newest jobs with the tag `monitors` whose metrics are read.
const MONITORS_MAX: usize = 50;
const METRICS_MAX: usize = 50;
const JOBS_AT_ONCE: usize = 8;
/// The start of the names of production metrics, and of the series that have their columns at the same steps.
const VALUES_PREFIX: &str = "production/";
const COLUMNS_PREFIX: &str = "production_column/";

/// Intervals of equal length, of which the last one contains the present.
#[derive(Clone, Copy)]
struct Intervals {
    first_ms: u64,
    length_ms: u64,
    count: u64,
}

/// The sum and the number of the values in each interval that has any.
type Sums = BTreeMap<u64, (f64, f64)>;
/// For each name and time, when the point was recorded, and the point.
type Production = BTreeMap<(String, u64), (u64, ProductionPoint)>;

#[derive(Default)]
struct JobHistory {
    revision: Option<u32>,
    traffic: BTreeMap<u64, TrafficInfo>,
    predictions: Sums,
    production: Production,
}

impl Intervals {
    fn until(now_ms: u64, seconds: u64) -> Self {
        let length_s = seconds.div_ceil(INTERVALS_MAX * SERIES_INTERVAL_S) * SERIES_INTERVAL_S;
        let (length_ms, count) = (length_s * 1_000, seconds.div_ceil(length_s));
        Self { first_ms: (now_ms / length_ms + 1).saturating_sub(count) * length_ms, length_ms, count }
    }

    fn start_ms(self, at: u64) -> u64 {
        self.first_ms + at * self.length_ms
    }

    /// Also returns whether the points are only a selection. A series that cannot be reached is empty.
    async fn sums(self, node: &NodeHandle, job: JobId, key: &str) -> (Sums, bool) {
        let (from, to) = (self.first_ms.cast_signed(), self.start_ms(self.count).cast_signed() - 1);
        let range = PointRange { by_time: true, from, to, points: POINTS_MAX as u32 };
        let page = node.jobs().series_range(job, key, range).await.ok().flatten();
        let points = page.as_ref().map_or(&[][..], |page| &page.points);
        let mut sums = Sums::new();
        for point in points.iter().filter(|point| point.value.is_finite()) {
            if let Some(offset) = point.at_unix_ms.checked_sub(self.first_ms) {
                let sum = sums.entry(offset / self.length_ms).or_default();
                *sum = (sum.0 + point.value, sum.1 + 1.0);
            }
        }
        let is_long = self.count * self.length_ms > POINTS_MAX as u64 * SERIES_INTERVAL_S * 1_000;
        (sums, is_long && page.is_some_and(|page| page.count > POINTS_MAX as u64))
    }
}

pub(crate) async fn show(
    shared: RouterState,
    Path(name): Path<String>,
    ValidQuery(query): ValidQuery<HistoryQuery>,
) -> ApiResult<ServiceHistory> {
    check_range("the period in seconds", query.seconds, 1..=30 * 86_400)?;
    let node = &shared.api.node;
    let state = find(node, &name).await?.state;
    let intervals = Intervals::until(unix_ms(), query.seconds.unwrap_or(3_600).into());
    let ended = state.ended.iter().map(|ended| (JobId::only(ended.job), Some(ended.revision)));
    let live = state.replicas.iter().map(|replica| (JobId::only(replica.job), Some(replica.revision)));
    let monitors =
        server::search::matching(shared.part(), String::new(), format!("tag:monitors = \"{name}\""), false).await?;
    let jobs = ended.chain(live).chain(monitors.into_iter().rev().take(MONITORS_MAX).map(|job| (job, None)));
    let reads: Vec<_> = jobs.map(|(job, revision)| read_job(node, job, revision, intervals)).collect();
    let jobs: Vec<JobHistory> = futures::stream::iter(reads).buffered(JOBS_AT_ONCE).collect().await;
    Ok(Json(merge(jobs, intervals)))
}

async fn read_job(node: &NodeHandle, job: JobId, revision: Option<u32>, intervals: Intervals) -> JobHistory {
    let mut history = JobHistory { revision, ..JobHistory::default() };
    let Ok(names) = reported::names(node.jobs(), job, "production").await else { return history };
    for name in names.series.iter().filter_map(|(key, _)| key.strip_prefix(VALUES_PREFIX)).take(METRICS_MAX) {
        read_production(node, job, name, &mut history.production).await;
    }
    if revision.is_none() {
        return history;
    }
    let (requests, is_selection) = intervals.sums(node, job, SERIES_REQUESTS).await;
    if requests.is_empty() {
        return history;
    }
    let (errors, _) = intervals.sums(node, job, SERIES_ERRORS).await;
    let (medians, _) = intervals.sums(node, job, SERIES_MEDIAN_MS).await;
    let (slowest, _) = intervals.sums(node, job, SERIES_P99_MS).await;
    (history.predictions, _) = intervals.sums(node, job, SERIES_PREDICTION).await;
    for at in requests.keys() {
        let mean = |sums: &Sums| sums.get(at).map(|(sum, count)| sum / count);
        let per_s = |sums: &Sums| match sums.get(at) {
            Some((sum, count)) if is_selection => sum / count / SERIES_INTERVAL_S as f64,
            Some((sum, _)) => sum * 1_000.0 / intervals.length_ms as f64,
            None => 0.0,
        };
        let (median_ms, p99_ms) = (mean(&medians), mean(&slowest));
        let traffic = TrafficInfo { requests_per_s: per_s(&requests), errors_per_s: per_s(&errors), median_ms, p99_ms };
        history.traffic.insert(*at, traffic);
    }
    history
}

/// The step of a point is the time that its column names. The period does not apply, because that time is often long ago.
async fn read_production(node: &NodeHandle, job: JobId, name: &str, production: &mut Production) {
    let all = PointRange { by_time: false, from: 0, to: i64::MAX, points: POINTS_MAX as u32 };
    let Ok(Some(values)) = node.jobs().series_range(job, &format!("{VALUES_PREFIX}{name}"), all).await else { return };
    // A range has no texts. Of a long series, only the newest points get their column.
    let newest = PointSelection {
        after: values.count.saturating_sub(POINTS_MAX as u64),
        points: POINTS_MAX as u32,
        every: true,
    };
    let columns = node.jobs().series(job, &format!("{COLUMNS_PREFIX}{name}"), newest).await.ok().flatten();
    let columns = columns.map(texts_by_step).unwrap_or_default();
    for point in values.points.iter().filter(|point| point.value.is_finite()) {
        let (column, unix_ms) = (columns.get(&point.step).cloned().unwrap_or_default(), point.step.unsigned_abs());
        let found = ProductionPoint { column, unix_ms, value: point.value };
        production.insert((name.to_owned(), unix_ms), (point.at_unix_ms, found));
    }
}

fn texts_by_step(page: Page) -> BTreeMap<i64, String> {
    let text = |(at, scalar): (u32, Scalar)| match scalar {
        Scalar::Text(text) => Some((page.points.get(at as usize)?.step, text)),
        Scalar::Number(_) | Scalar::Bool(_) => None,
    };
    page.texts.into_iter().filter_map(text).collect()
}

fn merge(jobs: Vec<JobHistory>, intervals: Intervals) -> ServiceHistory {
    let mut revisions: BTreeMap<u32, Vec<TrafficInfo>> = BTreeMap::new();
    let (mut predictions, mut production) = (Sums::new(), Production::new());
    for job in jobs {
        for (at, traffic) in job.traffic {
            let empty = || vec![TrafficInfo::default(); intervals.count as usize];
            let all = revisions.entry(job.revision.unwrap_or_default()).or_insert_with(empty);
            if let Some(sum) = all.get_mut(at as usize) {
                *sum = combine(*sum, traffic);
            }
        }
        for (at, (sum, count)) in job.predictions {
            let all = predictions.entry(at).or_default();
            *all = (all.0 + sum, all.1 + count);
        }
        for (key, recorded) in job.production {
            if production.get(&key).is_none_or(|other| other.0 <= recorded.0) {
                production.insert(key, recorded);
            }
        }
    }
    let mut production_metrics: BTreeMap<String, Vec<ProductionPoint>> = BTreeMap::new();
    for (at, (sum, count)) in predictions {
        let point = ProductionPoint { column: String::new(), unix_ms: intervals.start_ms(at), value: sum / count };
        production_metrics.entry("prediction".to_owned()).or_default().push(point);
    }
    for ((name, _), (_, point)) in production {
        production_metrics.entry(name).or_default().push(point);
    }
    for points in production_metrics.values_mut() {
        points.drain(..points.len().saturating_sub(INTERVALS_MAX as usize));
    }
    ServiceHistory {
        unix_ms: (0..intervals.count).map(|at| intervals.start_ms(at)).collect(),
        revisions: revisions.into_iter().map(|(revision, traffic)| RevisionHistory { revision, traffic }).collect(),
        production_metrics,
    }
}

//! Handler for charts: a range of several metrics of several jobs in one request.

use api::error::{ErrorBody, ErrorCode};
use api::search::{Curve, CurveMeans, Curves, CurvesRequest};
use axum::Json;
use daemon::NodeHandle;
use daemon::jobs::results::reported::POINTS_MAX;
use futures::StreamExt as _;
use metrics::{Page, PointRange, Reduction};
use proto::GroupId;

use crate::describe::{self, Names};
use crate::error::{ApiError, ApiResult, ValidJson};
use crate::lookup::{job_records, no_job};

const POINTS_DEFAULT: u32 = 500;
const CURVES_MAX: usize = 1_000;
const ALL_POINTS_MAX: usize = 500_000;
/// Number of jobs that are read at the same time.
const JOBS_AT_ONCE: usize = 8;

pub(crate) async fn read(node: NodeHandle, ValidJson(mut request): ValidJson<CurvesRequest>) -> ApiResult<Curves> {
    if request.points == 0 {
        request.points = POINTS_DEFAULT;
    }
    let (count, points) = (request.jobs.len() * request.keys.len().max(1), request.points as usize);
    if count > CURVES_MAX || points > POINTS_MAX || count * points > ALL_POINTS_MAX {
        let hint =
            format!("request at most {CURVES_MAX} curves, {POINTS_MAX} points each and {ALL_POINTS_MAX} in total");
        return Err(ErrorBody::bad_input(format!("{count} curves with {points} points are too much"), hint).into());
    }
    let reads: Vec<_> = request.jobs.iter().map(|job| of_experiment(&node, job, &request)).collect();
    let results: Vec<_> = futures::stream::iter(reads).buffered(JOBS_AT_ONCE).collect().await;
    let mut response = Curves::default();
    for (job, result) in request.jobs.iter().zip(results) {
        match result {
            Ok(curves) => response.curves.extend(curves),
            Err(error) => drop(response.errors.insert(job.clone(), error.0.message)),
        }
    }
    Ok(Json(response))
}

/// A pipeline has the curves of its steps.
async fn of_experiment(node: &NodeHandle, id: &str, request: &CurvesRequest) -> Result<Vec<Curve>, ApiError> {
    let of_job = curves_of(node, id, request).await;
    if !of_job.as_ref().is_err_and(|ApiError(error)| error.code == ErrorCode::NotFound)
        || id.parse::<GroupId>().is_err()
    {
        return of_job;
    }
    let pipeline = super::experiments::find(node, id, false).await?;
    let mut curves = Vec::new();
    for key in &request.keys {
        let Some((job, name)) = pipeline.curves.get(key) else { continue };
        let one = CurvesRequest { jobs: Vec::new(), keys: vec![name.clone()], ..*request };
        let found = curves_of(node, &job.to_string(), &one).await?;
        let source = || Some([job.to_string(), name.clone()]);
        curves.extend(found.into_iter().map(|curve| Curve {
            job: id.to_owned(),
            key: key.clone(),
            source: source(),
            ..curve
        }));
    }
    Ok(curves)
}

async fn curves_of(node: &NodeHandle, job: &str, request: &CurvesRequest) -> Result<Vec<Curve>, ApiError> {
    let id = job.parse().map_err(|_| no_job(job))?;
    let (group, record) = job_records(node, id).await?;
    let line = describe::bare_line(id, &group, record.as_ref(), 0, &Names::default()).unwrap_or_default();
    let start_ms = line.started_unix_ms.unwrap_or(line.submitted_unix_ms) as f64;
    let position = |value: f64| if request.by_time { start_ms + value * 1_000.0 } else { value };
    let range = PointRange {
        by_time: request.by_time,
        from: request.from.map_or(i64::MIN, |from| position(from).ceil() as i64),
        to: request.to.map_or(i64::MAX, |to| position(to).floor() as i64),
        points: request.points,
    };
    let columns = |page: Page| CurveMeans {
        count: page.count,
        steps: page.points.iter().map(|point| point.step).collect(),
        seconds: page.points.iter().map(|point| (point.at_unix_ms as f64 - start_ms) / 1_000.0).collect(),
        values: page.points.iter().map(|point| Some(point.value).filter(|value| value.is_finite())).collect(),
    };
    let starts = record.iter().flat_map(|job| job.valid_rounds()).filter_map(|(_, attempt)| describe::started(attempt));
    let attempt_seconds = starts.skip(1).map(|at| (at as f64 - start_ms) / 1_000.0).collect();
    let empty = Curve { job: job.to_owned(), attempt_seconds, ..Curve::default() };
    let (mut curves, ranked) = (Vec::new(), (id, request.rank as usize));
    for key in &request.keys {
        if request.only_means
            && let Ok(Some(page)) = node.jobs().reduced_range(ranked, key, range, Reduction::Means).await
        {
            let (count, means) = (page.count, Some(columns(page)));
            curves.push(Curve { key: key.clone(), count, means, ..empty.clone() });
            continue;
        }
        let Some(page) = node.jobs().reduced_range(ranked, key, range, Reduction::Peaks).await? else { continue };
        let means = match request.means {
            false => None,
            true if page.points.len() as u64 == page.count => Some(page.clone()),
            // If the node does not answer this, its peaks are still worth showing.
            true => node.jobs().reduced_range(ranked, key, range, Reduction::Means).await.unwrap_or_default(),
        };
        let (CurveMeans { count, steps, seconds, values }, means) = (columns(page), means.map(columns));
        curves.push(Curve { key: key.clone(), count, steps, seconds, values, means, ..empty.clone() });
    }
    Ok(curves)
}

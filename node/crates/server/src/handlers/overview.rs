//! Handler for the overview of the cluster: what runs where, and what waits and why.

use std::sync::Arc;
use std::time::Duration;

use api::job::JobStatus;
use api::overview::{ActiveJob, ActiveRank, JobBrief, Overview, WaitingJob};
use axum::Json;
use daemon::jobs::results::reported;
use daemon::{NodeHandle, unix_ms};
use futures::StreamExt as _;
use metrics::{PointRange, Reduction};
use proto::{GroupSpec, JobId};
use rules::scheduling::queue::{QueueScan, QueuedGroup};
use tokio::time::{Instant, timeout_at};

use crate::describe::{self, Names, brief};
use crate::error::{ApiError, ApiResult};
use crate::lookup::view;
use crate::queue;

/// Maximum time to wait for the latest values of all running jobs. After that, the values in the log are shown.
const LATEST_TIMEOUT: Duration = Duration::from_millis(200);
const LATEST_REQUESTS: usize = 32;
const WAITING_MAX: usize = 30;

pub(crate) async fn show(handle: NodeHandle) -> ApiResult<Overview> {
    let (node, (mut view, names)) = (&handle, view(&handle).await?);
    let unfinished = node.jobs().unfinished().await?;
    if unfinished.waiting_count > 0 {
        node.jobs().add_preparing(&mut view).await;
    }
    let deadline = Instant::now() + LATEST_TIMEOUT;
    let running =
        futures::stream::iter(unfinished.running).map(|(id, spec)| running_job(node, id, spec, &names, deadline));
    let preparing = view.preparing.len() as u64;
    let mut overview = Overview {
        now_unix_ms: unix_ms(),
        nodes: describe::nodes(&view, &names),
        running_count: unfinished.running_count + preparing,
        waiting_count: unfinished.waiting_count.saturating_sub(preparing),
        running: running.buffered(LATEST_REQUESTS).filter_map(std::future::ready).collect().await,
        waiting: Vec::new(),
    };
    let mut fetches = if preparing > 0 { node.jobs().fetching(&view).await } else { Default::default() };
    for (&id, worker) in &view.preparing {
        let Some(submitted) = node.group(id.group)?.and_then(|group| group.submitted) else { continue };
        let (job, node, fetching) = (brief(id, &submitted.spec), worker.to_string(), fetches.remove(&id));
        overview.running.push(ActiveJob { job, state: JobStatus::Preparing, node, fetching, ..ActiveJob::default() });
    }
    if overview.waiting_count > 0 {
        let left_ms = |job: &ActiveJob| Some((job.job.id.parse::<JobId>().ok()?, job.progress?.left_ms?));
        let left_ms = overview.running.iter().filter_map(left_ms).collect();
        let (queue, _) =
            queue::read(node, &view, QueueScan::new(WAITING_MAX, Box::new(|_| true)), Some(left_ms)).await?;
        for queued in &queue.waiting {
            overview.waiting.extend(waiting_job(node, queued, &names).await?);
        }
    }
    // The forecast and the counts include the jobs of closed projects.
    let visible = crate::auth::rights::visible();
    let running = overview.running.iter_mut().filter(|it| !visible.allows(&it.job.project));
    for (at, it) in running.enumerate() {
        hide(&mut it.job, at);
        (it.progress, it.fetching) = (None, None);
    }
    for (at, it) in overview.waiting.iter_mut().filter(|it| !visible.allows(&it.job.project)).enumerate() {
        hide(&mut it.job, at);
        (it.reason, it.help) = Default::default();
    }
    Ok(Json(overview))
}

/// Leaves only what a job of a closed project takes from others.
fn hide(job: &mut JobBrief, number: usize) {
    (job.id, job.name) = (format!("closed-{number}"), "Closed project".to_owned());
    (job.project, job.user) = Default::default();
}

async fn running_job(
    node: &NodeHandle,
    id: JobId,
    spec: Arc<GroupSpec>,
    names: &Names,
    deadline: Instant,
) -> Option<ActiveJob> {
    let logged = node.job(id).ok()??;
    let record = timeout_at(deadline, reported::with_latest(node.jobs(), id, logged.clone())).await.unwrap_or(logged);
    let (key, attempt) = record.counted()?;
    let has_gpus = spec.requirement.gpus > 0;
    let gpu_percent = |rank| async move {
        // A range after all points gives the last one.
        let range = has_gpus.then_some(PointRange { by_time: false, from: i64::MAX, to: i64::MAX, points: 2 })?;
        let last = node.jobs().reduced_range((id, rank), "system/gpu_percent", range, Reduction::Peaks);
        let page = timeout_at(deadline, last).await.ok()?.ok()??;
        page.points.last().map(|point| point.value)
    };
    let others: Vec<_> = record.other_ranks(key).filter(|it| it.1.is_running()).map(|it| *it.0).collect();
    let ranks = futures::future::join_all(others.into_iter().map(|key| async move {
        let rank = key.node_rank();
        ActiveRank { rank: rank as u32, node: key.worker.to_string(), gpu_percent: gpu_percent(rank).await }
    }));
    let (gpu_percent, ranks) = tokio::join!(gpu_percent(0), ranks);
    Some(ActiveJob {
        job: brief(id, &spec),
        state: JobStatus::Running,
        node: key.worker.to_string(),
        started_unix_ms: attempt.started_unix_ms,
        progress: describe::progress(&spec, &record),
        gpu_percent,
        ranks,
        fetching: None,
        paused: names.pause(key.worker, &spec),
    })
}

async fn waiting_job(node: &NodeHandle, queued: &QueuedGroup, names: &Names) -> Result<Option<WaitingJob>, ApiError> {
    let Some(why) = queue::why(node, queued, names).await? else { return Ok(None) };
    let start = why.start.filter(|start| start.in_ms > 0);
    Ok(Some(WaitingJob {
        starts_in_ms: start.map(|start| start.in_ms),
        job: brief(JobId::only(queued.group), &queued.spec),
        count: queued.count,
        reason: why.explanation.summary,
        help: Some(why.explanation.help).filter(|help| help != crate::explain::SEE_QUEUE).unwrap_or_default(),
        fits_somewhere: why.explanation.fits_somewhere,
    }))
}

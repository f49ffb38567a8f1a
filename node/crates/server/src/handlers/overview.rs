//! Handler for the overview of the cluster: what runs where, and what waits and why.

use std::sync::Arc;
use std::time::Duration;

use api::job::JobStatus;
use api::node::{AcceptingState, PresenceState};
use api::overview::{ActiveJob, ActiveRank, JobBrief, Overview, WaitingJob};
use axum::Json;
use daemon::jobs::results::reported;
use daemon::{NodeHandle, unix_ms};
use futures::StreamExt as _;
use metrics::{PointRange, Reduction};
use proto::{GroupSpec, JobId, Member};
use tokio::time::{Instant, timeout_at};

use crate::describe::estimate::{Forecast, Resources};
use crate::describe::{self, Names, brief};
use crate::error::{ApiError, ApiResult};
use crate::explain;
use crate::lookup::view;
use crate::reasons::{explanation_of, held_back_by_user};

/// Maximum time to wait for the latest values of all running jobs. After that, the values in the log are shown.
const LATEST_TIMEOUT: Duration = Duration::from_millis(200);
const LATEST_REQUESTS: usize = 32;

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
    let mut forecast = forecast(&overview);
    for (group, spec, count) in unfinished.waiting {
        let count = count.saturating_sub(view.preparing.keys().filter(|job| job.group == group).count() as u64);
        if count > 0 {
            overview.waiting.extend(waiting_job(node, JobId::only(group), &spec, count, &names, &mut forecast).await?);
        }
    }
    // The forecast and the counts include the jobs of closed projects.
    let visible = crate::auth::rights::visible();
    overview.running.retain(|running| visible.allows(&running.job.project));
    overview.waiting.retain(|waiting| visible.allows(&waiting.job.project));
    Ok(Json(overview))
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

async fn waiting_job(
    node: &NodeHandle,
    id: JobId,
    spec: &GroupSpec,
    count: u64,
    names: &Names,
    forecast: &mut Forecast,
) -> Result<Option<WaitingJob>, ApiError> {
    let group = node.group(id.group)?.unwrap_or_default();
    let member = JobId { group: id.group, member: spec.members().next().unwrap_or(Member::Only) };
    let Some(mut explanation) = explanation_of(node, member, &group).await? else { return Ok(None) };
    // All jobs of an array have the same requirements, so the first one stands for those that still wait.
    explanation.state = proto::JobState::Queued;
    let explanation = explain::explanation(id, &explanation, &group, names);
    let held_back = held_back_by_user(id, &group, None);
    let job = brief(id, spec);
    let needs_only_room =
        explanation.coordinator_up && explanation.waits_for.is_empty() && explanation.files_on.is_empty();
    let needs_only_room = needs_only_room && explanation.quota.is_empty() && held_back.is_none();
    let (reason, help) = held_back.unwrap_or((explanation.summary, explanation.help));
    let nodes = explanation.nodes.iter().filter(|node| needs_only_room && node.is_passing);
    let nodes: Vec<&str> = nodes.map(|node| node.node.id.as_str()).collect();
    Ok(Some(WaitingJob {
        starts_in_ms: forecast.start(&nodes, resources(&job), count),
        job,
        count,
        reason,
        help,
        fits_somewhere: explanation.fits_somewhere,
    }))
}

fn forecast(overview: &Overview) -> Forecast {
    let mut forecast = Forecast::default();
    let nodes = overview.nodes.iter();
    for node in nodes.filter(|node| node.presence == PresenceState::Alive && node.accepting == AcceptingState::Yes) {
        let gpus = node.gpus.iter().filter(|gpu| gpu.is_free()).count() as u64;
        forecast.release(&node.id, 0, [node.cpu_free_milli.into(), node.memory_free_bytes, gpus]);
        let is_here = |job: &&ActiveJob| job.node == node.id || job.ranks.iter().any(|rank| rank.node == node.id);
        for job in overview.running.iter().filter(is_here) {
            if let Some(left_ms) = job.progress.and_then(|progress| progress.left_ms) {
                forecast.release(&node.id, left_ms, resources(&job.job));
            }
        }
    }
    forecast
}

fn resources(job: &JobBrief) -> Resources {
    [job.cpu_milli.into(), job.memory_bytes, job.gpus.into()]
}

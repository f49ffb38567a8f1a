//! Handler for the queue. `rules::scheduling::queue` works out the order and the times, and `explain.rs` has the reasons.

use std::collections::{BTreeMap, BTreeSet};

use api::explain::JobExplanation;
use api::job::queue::{
    ExpectedTime, GpuState, PlannedGpus, QueueEntry, QueueGpu, QueueHolder, QueueQuery, QueueReport,
};
use api::node::{AcceptingState, GpuInfo, NodeStatus, PresenceState};
use axum::Json;
use daemon::jobs::results::reported;
use daemon::{NodeError, NodeHandle, ViewSnapshot};
use proto::sweep::history::TrialSource as _;
use proto::{GroupId, GroupSpec, JobId, JobState, NodeId};
use rules::scheduling::queue::{Basis, HeldRoom, Moment, Queue, QueueInputs, QueuePlace, QueueScan, QueuedGroup};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::describe::{self, Names, queue_job};
use crate::error::{ApiError, ApiResult, ValidQuery};
use crate::explain;
use crate::lookup::view;
use crate::reasons::{explanation_of, held_back};

/// Number of a user's groups among which the place of one is searched. Later ones have no turn.
const SEARCHED_MAX: usize = 200;

/// Why a group waits.
pub(crate) struct WaitReason {
    pub(crate) explanation: JobExplanation,
    /// In a few words.
    short: String,
    /// The start of the forecast, unless the reason is one that the forecast does not know, or it is a mere guess.
    pub(crate) start: Option<Moment>,
}

/// The numbers of the GPUs by their node and their UUID.
type GpuNumbers<'a> = BTreeMap<(&'a str, &'a str), u32>;

pub(crate) async fn show(node: NodeHandle, ValidQuery(query): ValidQuery<QueueQuery>) -> ApiResult<QueueReport> {
    let limit = crate::page_size::limit(query.limit)?;
    let (view, names) = view(&node).await?;
    let visible = rights::visible();
    let is_listed = move |spec: &GroupSpec| {
        (query.project.is_empty() && query.user.is_empty())
            || visible.lists([&query.project, &query.user], &spec.project, &spec.user)
    };
    let (queue, now_unix_ms) = read(&node, &view, QueueScan::new(limit, Box::new(is_listed.clone())), None).await?;
    let mut nodes = describe::nodes(&view, &names);
    nodes.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    let numbers = nodes.iter().flat_map(|node| node.gpus.iter().map(|gpu| ((&*node.id, &*gpu.uuid), gpu.number)));
    let numbers = GpuNumbers::from_iter(numbers);
    let entries = queue.waiting.iter().map(|queued| entry(&node, queued, &view, &names, &numbers));
    let waiting = futures::future::try_join_all(entries).await?.into_iter().flatten().collect();
    let running = queue.running.iter().filter(|held| is_listed(&held.spec));
    let bookings = queue.bookings.iter().map(|(name, booking)| describe::booking(name, booking, &names));
    Ok(Json(QueueReport {
        now_unix_ms,
        gpus: nodes.iter().flat_map(|node| gpus(node, &queue, now_unix_ms, &names)).collect(),
        running_count: queue.running_jobs,
        waiting_count: queue.waiting_jobs,
        running: running.map(|held| holder(held, &names, &numbers)).collect(),
        waiting,
        more: queue.more_groups,
        bookings: bookings.collect(),
    }))
}

/// The queue, and the time from which its times count. The caller may know the times that running jobs have left.
pub(crate) async fn read(
    node: &NodeHandle,
    view: &ViewSnapshot,
    scan: QueueScan,
    left_ms: Option<BTreeMap<JobId, u64>>,
) -> Result<(Queue, u64), ApiError> {
    let scan = node.jobs().scan_queue(scan).await?;
    let running = Vec::from_iter(scan.running().filter(|_| left_ms.is_none()).cloned());
    let sweeps = scan.sweeps.clone();
    let handle = node.clone();
    let stored = blocking(move || {
        let mut with_progress = Vec::new();
        for (id, spec) in running {
            let job = handle.job(id)?.filter(|job| describe::progress(&spec, job).is_some());
            with_progress.extend(job.map(|job| (id, spec, job)));
        }
        let mut paused = BTreeSet::new();
        for sweep in sweeps {
            paused.extend(handle.sweeps().stored().round(sweep)?.is_some_and(|it| it.is_paused()).then_some(sweep));
        }
        Ok::<_, NodeError>((with_progress, paused))
    });
    let (with_progress, paused_sweeps) = stored.await?;
    // The node of a job knows newer values than the log, so all nodes ask it.
    let reported = futures::future::join_all(with_progress.into_iter().map(|(id, spec, job)| async move {
        Some((id, describe::progress(&spec, &reported::with_latest(node.jobs(), id, job).await)?.left_ms?))
    }));
    let (reported, leases) = tokio::join!(reported, node.jobs().leases(view));
    let left_ms = left_ms.unwrap_or_else(|| reported.into_iter().flatten().collect());
    Ok(node.jobs().queue(scan, QueueInputs { leases: leases?, left_ms, paused_sweeps }).await?)
}

/// The turn and the start that the list of the queue has for `group`.
pub(crate) async fn place_of(
    node: &NodeHandle,
    group: GroupId,
    view: &ViewSnapshot,
    names: &Names,
) -> Result<(Option<u32>, Option<ExpectedTime>), ApiError> {
    let Some(submitted) = node.group(group)?.and_then(|record| record.submitted) else { return Ok((None, None)) };
    let is_alike = move |spec: &GroupSpec| spec.user == submitted.spec.user && spec.project == submitted.spec.project;
    let (queue, _) = read(node, view, QueueScan::new(SEARCHED_MAX, Box::new(is_alike)), None).await?;
    let Some(queued) = queue.waiting.iter().find(|queued| queued.group == group) else { return Ok((None, None)) };
    let entry = entry(node, queued, view, names, &GpuNumbers::new()).await?;
    Ok(entry.map_or((None, None), |entry| (entry.turn, entry.start)))
}

/// `None` if the group has ended meanwhile.
pub(crate) async fn why(
    node: &NodeHandle,
    queued: &QueuedGroup,
    names: &Names,
) -> Result<Option<WaitReason>, ApiError> {
    let id = JobId::only(queued.group);
    let group = node.group(id.group)?.unwrap_or_default();
    let Some(mut found) = explanation_of(node, id, &group).await? else { return Ok(None) };
    // Only the coordinator knows of an offer that no node has accepted yet.
    found.state = JobState::Queued;
    let mut explanation = explain::explanation(id, &found, &group, names);
    let mut short = explain::short_reason(&explanation);
    let other_reason = held_back(node, found.job, &group)?;
    let has_room = found.quota.is_none() && found.free_alike() >= queued.spec.node_count().min as usize;
    let may_start_now = other_reason.is_none() && has_room;
    if let Some((reason, help)) = other_reason {
        short.clone_from(&reason);
        (explanation.summary, explanation.help) = (reason, help);
    }
    let is_foreseen = found.coordinator_up && found.unreachable_files.is_none();
    let start =
        queued.start.filter(|start| is_foreseen && start.basis < Basis::Age && (start.in_ms > 0 || may_start_now));
    Ok(Some(WaitReason { explanation, short, start }))
}

async fn entry(
    node: &NodeHandle,
    queued: &QueuedGroup,
    view: &ViewSnapshot,
    names: &Names,
    numbers: &GpuNumbers<'_>,
) -> Result<Option<QueueEntry>, ApiError> {
    let Some(why) = why(node, queued, names).await? else { return Ok(None) };
    let job = queue_job(JobId::only(queued.group), &queued.spec);
    let required = &queued.spec.requirement;
    let plan = queued.runs.iter().filter(|run| why.start.is_some() && !run.gpus.is_empty()).map(|run| PlannedGpus {
        node: run.node.to_string(),
        gpus: numbers_of(run.node, &run.gpus, numbers),
        start_in_ms: run.start_ms,
        end_in_ms: run.end_ms,
    });
    Ok(Some(QueueEntry {
        turn: if let QueuePlace::Turn(turn) = queued.place { Some(turn) } else { None },
        is_ready: queued.place != QueuePlace::Aside,
        count: queued.count,
        nodes: queued.spec.node_count().min,
        gpus: required.gpus,
        cpu_milli: required.cpu_milli,
        memory_bytes: required.memory.0,
        submitted_unix_ms: queued.group.unix_ms(),
        reserved_on: queued.reserved_on.iter().map(|&node| names.of(node)).collect(),
        start: why.start.map(|start| ExpectedTime { in_ms: start.in_ms, is_bound: queued.is_bound }),
        plan: plan.collect(),
        reason: if job.id.is_empty() { String::new() } else { crate::outage::with_deferral(why.short, view) },
        job,
    }))
}

fn holder(held: &HeldRoom, names: &Names, numbers: &GpuNumbers<'_>) -> QueueHolder {
    let required = &held.spec.requirement;
    QueueHolder {
        job: queue_job(held.attempt.job, &held.spec),
        node: names.of(held.node),
        gpus: numbers_of(held.node, &held.gpus, numbers),
        are_gpus_known: held.are_gpus_known,
        gpu_share_bytes: required.gpu_share().map(|share| share.0),
        cpu_milli: required.cpu_milli,
        memory_bytes: required.memory.0,
        is_preemptible: required.is_preemptible(),
        started_unix_ms: held.since_unix_ms,
        end: held
            .end
            .filter(|end| end.basis < Basis::Age)
            .map(|end| ExpectedTime { in_ms: end.in_ms, is_bound: end.basis == Basis::Timeouts }),
        longest_ms: held.longest_ms,
    }
}

fn numbers_of(node: NodeId, uuids: &BTreeSet<String>, numbers: &GpuNumbers<'_>) -> Vec<u32> {
    let node = node.to_string();
    let found = uuids.iter().filter_map(|uuid| numbers.get(&(node.as_str(), uuid.as_str())).copied());
    BTreeSet::from_iter(found).into_iter().collect()
}

fn gpus(node: &NodeStatus, queue: &Queue, now_unix_ms: u64, names: &Names) -> Vec<QueueGpu> {
    let Ok(id) = node.id.parse::<NodeId>() else { return Vec::new() };
    let is_up = matches!(node.presence, PresenceState::Alive | PresenceState::Suspect);
    let takes_jobs = is_up && node.accepting == AcceptingState::Yes && names.present_at(id).is_none();
    let is_booked = queue.bookings.iter().any(|(_, it)| it.from_unix_ms <= now_unix_ms && it.nodes.contains(&id));
    let held = BTreeSet::from_iter(queue.running.iter().filter(|held| held.node == id).flat_map(|held| &held.gpus));
    let described = node.gpus.iter().map(|gpu| {
        let reserved = queue.reserved.get(&(id, gpu.uuid.clone())).filter(|_| !held.contains(&gpu.uuid));
        let state = match reserved {
            Some(_) => GpuState::Reserved,
            None if held.contains(&gpu.uuid) || (is_up && gpu.is_leased) => GpuState::Held,
            None if gpu.is_unavailable || !takes_jobs => GpuState::Unavailable,
            None if is_booked => GpuState::Booked,
            None => GpuState::Free,
        };
        let reserved_for = reserved.map(|(job, spec)| queue_job(*job, spec));
        QueueGpu { node: names.of(id), number: gpu.number, name: gpu.name.clone(), state, reserved_for }
    });
    let mut gpus = Vec::from_iter(described);
    gpus.sort_by_key(|gpu| gpu.number);
    gpus
}

/// Sets [`GpuInfo::jobs`] for the GPUs of the node `id`.
pub(crate) async fn add_gpu_jobs(
    node: &NodeHandle,
    view: &ViewSnapshot,
    id: NodeId,
    gpus: &mut [GpuInfo],
) -> Result<(), ApiError> {
    if !gpus.iter().any(|gpu| gpu.is_leased || gpu.is_reserved) {
        return Ok(());
    }
    let (queue, _) = read(node, view, QueueScan::new(0, Box::new(|_| false)), Some(BTreeMap::new())).await?;
    for gpu in gpus {
        let held = queue.running.iter().filter(|it| it.node == id && it.are_gpus_known && it.gpus.contains(&gpu.uuid));
        let reserved = queue.reserved.get(&(id, gpu.uuid.clone())).filter(|_| gpu.is_reserved);
        let jobs = held.map(|it| (it.attempt.job, &it.spec)).chain(reserved.map(|(job, spec)| (*job, spec)));
        gpu.jobs = jobs.map(|(job, spec)| queue_job(job, spec)).collect();
    }
    Ok(())
}

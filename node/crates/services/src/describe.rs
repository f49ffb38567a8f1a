//! Converts the documents of a service and the status of its replicas to the types of the API.

use api::replica::ReplicaStatus;
use api::service::{
    ReplicaInfo, ReplicaState, RevisionInfo, RevisionRequest, ServiceDetails, ServiceInfo, ServiceStatus, TrafficInfo,
};
use daemon::NodeHandle;
use proto::{GroupId, JobId};
use rules::service::{REVISIONS, Replica, ReplicaPhase, Revision, main_revision};
use serving::{StoredService, replica_status};

use server::describe::Names;
use server::error::ApiError;
use server::explain;
use server::lookup::view;
use server::state::RouterState;
use server::versions::labels::LabelForm;

pub(crate) async fn info(shared: &RouterState, stored: &StoredService, names: &Names) -> Result<ServiceInfo, ApiError> {
    let StoredService { name, service, state, revisions, .. } = stored;
    let main = main_revision(&state.shares).or_else(|| main_revision(&service.traffic));
    Ok(ServiceInfo {
        name: name.clone(),
        conflict: conflict(&shared.api.node, stored)?,
        project: service.project.clone(),
        user: service.user.clone(),
        state: status(stored),
        reason: reason(&shared.api.node, stored, names).await?,
        url: shared.serving.gateway().url(name),
        public_url: service
            .token_hash
            .as_ref()
            .and_then(|_| shared.serving.gateway().public_url(name))
            .unwrap_or_default(),
        openai: stored.abilities(),
        openai_url: shared.serving.gateway().openai_url(),
        source: main.and_then(|main| revisions.get(&main)).map(|revision| revision.source.clone()).unwrap_or_default(),
        ready_replicas: revisions.keys().map(|&revision| state.ready(revision)).sum(),
        min_replicas: service.min_replicas,
        max_replicas: service.max_replicas,
        public: service.token_hash.is_some(),
        created_unix_ms: service.id.unix_ms(),
    })
}

/// The revisions that the other side of a partition has stored for another service with this name, by their documents.
pub(crate) fn rivals(node: &NodeHandle, stored: &StoredService) -> Result<Vec<(String, Revision)>, ApiError> {
    Ok(REVISIONS.of(&stored.name).all(node)?.into_iter().filter(|(_, it)| it.service != stored.service.id).collect())
}

fn conflict(node: &NodeHandle, stored: &StoredService) -> Result<String, ApiError> {
    let text = |(_, rival): (String, Revision)| match server::auth::rights::visible().allows(&rival.spec.project) {
        true => format!("{} by {}", rival.source, rival.user),
        false => "in a closed project".to_owned(),
    };
    Ok(server::outage::name_conflict("service", &Vec::from_iter(rivals(node, stored)?.into_iter().map(text))))
}

fn status(stored: &StoredService) -> ServiceStatus {
    let StoredService { service, state, .. } = stored;
    let shadow = service.current_shadow(state);
    let is_old = |replica: &Replica| !state.target.contains_key(&replica.revision) && shadow != Some(replica.revision);
    let is_updating = !stored.is_current()
        || state.shares != state.target
        || state.replicas.iter().any(is_old)
        || shadow.is_some_and(|shadow| state.ready(shadow) == 0);
    match () {
        () if service.stopped => ServiceStatus::Stopped,
        () if stored.failure().is_some() => ServiceStatus::Failing,
        () if stored.is_asleep() => ServiceStatus::Idle,
        () if state.shares.keys().all(|&revision| state.ready(revision) == 0) => ServiceStatus::Starting,
        () if is_updating => ServiceStatus::Updating,
        () => ServiceStatus::Serving,
    }
}

async fn reason(node: &NodeHandle, stored: &StoredService, names: &Names) -> Result<String, ApiError> {
    let StoredService { service, state, .. } = stored;
    if service.stopped {
        return Ok(String::new());
    }
    if let Some(failure) = stored.failure() {
        return Ok(failure.to_owned());
    }
    if let Some((number, rejection)) = state.rejected.iter().rfind(|(number, _)| service.is_rejected(state, **number)) {
        return Ok(format!("revision {number} was rejected: {}", rejection.reason));
    }
    for replica in state.replicas.iter().filter(|replica| replica.phase == ReplicaPhase::Starting) {
        if let Some(why) = waits_for(node, replica.job, names).await? {
            return Ok(format!("a replica of revision {} waits: {why}", replica.revision));
        }
    }
    let failing = state.target.keys().find_map(|&number| Some((number, state.failure(number)?)));
    Ok(failing.map(|(number, why)| format!("the replicas of revision {number} fail: {why}")).unwrap_or_default())
}

/// Why a replica has no node. `None` if it has one, or if there is room for it.
async fn waits_for(node: &NodeHandle, job: GroupId, names: &Names) -> Result<Option<String>, ApiError> {
    let id = JobId::only(job);
    let Some(found) = node.jobs().explain(id).await?.filter(|found| found.worker.is_none()) else { return Ok(None) };
    if found.quota.is_none() && found.nodes.iter().any(|(_, lacks)| lacks.is_empty()) {
        return Ok(None);
    }
    Ok(Some(explain::explanation(id, &found, &node.group(job)?.unwrap_or_default(), names).summary))
}

pub(crate) async fn details(shared: &RouterState, stored: &StoredService) -> Result<ServiceDetails, ApiError> {
    let (node, StoredService { service, state, .. }) = (&shared.api.node, stored);
    let (_, names) = view(node).await?;
    let asked: Vec<_> = state.replicas.iter().map(|replica| status_of(node, *replica)).collect();
    let statuses = futures::future::join_all(asked).await;
    let mut replicas = Vec::new();
    for (replica, status) in state.replicas.iter().zip(&statuses).rev() {
        let known = replica_info(node, replica.job, replica.revision, &names)?;
        let (state, reason) = match replica.phase {
            ReplicaPhase::Ready => (ReplicaState::Ready, None),
            ReplicaPhase::Draining if status.requests > 0 => {
                let max_s = service.drain_max_s(stored.revisions.get(&replica.revision));
                (ReplicaState::Draining, Some(format!("its requests get {max_s} s to finish (--drain-timeout)")))
            }
            ReplicaPhase::Draining => (ReplicaState::Draining, None),
            ReplicaPhase::Unresponsive => (ReplicaState::Draining, Some("it does not respond".to_owned())),
            ReplicaPhase::Starting => match waits_for(node, replica.job, &names).await? {
                Some(why) => (ReplicaState::Queued, Some(why)),
                None => (ReplicaState::Starting, None),
            },
        };
        let (reason, requests, traffic) = (reason.unwrap_or_default(), status.requests, status.last_minute);
        replicas.push(ReplicaInfo { state, reason, requests, traffic, ..known });
    }
    for ended in state.ended.iter().rev() {
        let state = if ended.failure.is_some() { ReplicaState::Failed } else { ReplicaState::Stopped };
        let cut =
            ended.cut_after_s.map(|max_s| format!("its requests were cut after {max_s} s; raise --drain-timeout"));
        let reason = ended.failure.clone().or(cut).unwrap_or_default();
        replicas.push(ReplicaInfo { state, reason, ..replica_info(node, ended.job, ended.revision, &names)? });
    }
    let main = main_revision(&state.shares);
    let serving =
        state.replicas.iter().zip(statuses).find(|(replica, status)| status.ready && Some(replica.revision) == main);
    let revisions = stored.revisions.iter().rev();
    let revisions = revisions
        .map(|(&number, revision)| revision_info(node, stored, number, revision, &replicas))
        .collect::<Result<_, _>>()?;
    Ok(ServiceDetails {
        service: info(shared, stored, &names).await?,
        target_requests: service.target_requests,
        idle_s: service.idle_s,
        follow: !crate::follow::followed(stored).is_empty(),
        auto_rollback: service.auto_rollback,
        revisions,
        replicas,
        engine: serving.as_ref().map(|(_, status)| status.engine.clone()).unwrap_or_default(),
        entrypoints: serving.map(|(_, status)| status.entrypoints).unwrap_or_default(),
        token: String::new(),
    })
}

async fn status_of(node: &NodeHandle, replica: Replica) -> ReplicaStatus {
    match replica.phase {
        ReplicaPhase::Ready | ReplicaPhase::Draining => replica_status(node, replica.job).await.unwrap_or_default(),
        ReplicaPhase::Starting | ReplicaPhase::Unresponsive => ReplicaStatus::default(),
    }
}

fn replica_info(node: &NodeHandle, job: GroupId, revision: u32, names: &Names) -> Result<ReplicaInfo, ApiError> {
    let record = node.job(JobId::only(job))?.unwrap_or_default();
    let attempt = record.counted();
    Ok(ReplicaInfo {
        job: job.to_string(),
        revision,
        node: attempt.map(|(key, _)| names.name(key.worker)).unwrap_or_default(),
        started_unix_ms: attempt.and_then(|(_, attempt)| attempt.started_unix_ms),
        ..ReplicaInfo::default()
    })
}

fn revision_info(
    node: &NodeHandle,
    stored: &StoredService,
    number: u32,
    revision: &Revision,
    replicas: &[ReplicaInfo],
) -> Result<RevisionInfo, ApiError> {
    let StoredService { service, state, .. } = stored;
    // Until the controller has seen a change, the revisions that it names count as not rejected.
    let is_forgiven = !stored.is_current() && (service.traffic.contains_key(&number) || service.shadow == Some(number));
    let rejection = state.rejected.get(&number).filter(|_| !is_forgiven);
    let is_served = state.ready(number) > 0 || stored.is_asleep();
    let mut request: Option<RevisionRequest> = proto::version::from_text(&revision.request);
    request.iter_mut().try_for_each(|request| LabelForm::Shown.apply_to_revision(node, &service.project, request))?;
    let references =
        request.iter().flat_map(|it| &it.models).map(|it| server::auth::rights::foreign::shorten_hashes(it)).collect();
    Ok(RevisionInfo {
        number,
        source: revision.source.clone(),
        options: request
            .iter()
            .flat_map(crate::request::options_of)
            .map(|word| server::auth::rights::foreign::shorten_hashes(&word))
            .collect(),
        job: revision.job.map(|job| job.to_string()).unwrap_or_default(),
        image: proto::image::of(&revision.spec).map(|image| image.reference()),
        models: revision.models.iter().map(|model| format!("{}@{}", model.name, model.label)).collect(),
        references,
        user: revision.user.clone(),
        created_unix_ms: revision.created_unix_ms,
        percent: service.target(state).get(&number).copied().unwrap_or(0),
        current_percent: state.shares.get(&number).copied().filter(|_| is_served).unwrap_or(0),
        is_shadow: service.current_shadow(state) == Some(number),
        rejected: rejection.map(|rejection| rejection.reason.clone()).unwrap_or_default(),
        traffic: replicas
            .iter()
            .filter(|one| one.revision == number)
            .map(|one| one.traffic)
            .fold(TrafficInfo::default(), combine),
    })
}

/// The traffic of two replicas together. The median is their weighted mean, and the 99th percentile the higher one.
pub(crate) fn combine(one: TrafficInfo, other: TrafficInfo) -> TrafficInfo {
    let requests_per_s = one.requests_per_s + other.requests_per_s;
    let weight = if requests_per_s > 0.0 { other.requests_per_s / requests_per_s } else { 0.5 };
    let median_ms = one.median_ms.zip(other.median_ms).map(|(first, second)| first + (second - first) * weight);
    TrafficInfo {
        requests_per_s,
        errors_per_s: one.errors_per_s + other.errors_per_s,
        median_ms: median_ms.or(one.median_ms).or(other.median_ms),
        p99_ms: one.p99_ms.into_iter().chain(other.p99_ms).reduce(f64::max),
    }
}

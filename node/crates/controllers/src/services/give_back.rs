//! Finds the idle replica that must give its GPU to a waiting job. The rule is [`proto::service::gives_back`].

use daemon::{NodeError, NodeHandle};
use proto::service::{
    GIVE_BACK_IDLE_MS, Health, Nodes, ProbeResult, ReplicaOrigin, ReplicaPhase, SpareReplica, gives_back,
};
use proto::{GroupId, GroupSpec, JobId};

use serving::StoredService;
use serving::probe::replica_status;

/// Whether a service has a replica with a GPU that it could do without.
pub(super) fn has_spare(stored: &StoredService, report: impl Fn(GroupId) -> Option<ProbeResult>) -> bool {
    let is_idle = |report: ProbeResult| report.health == Health::Ready && report.idle_ms >= GIVE_BACK_IDLE_MS;
    let has_gpu = |number: u32| stored.revisions.get(&number).is_some_and(|one| one.spec.requirement.gpus > 0);
    let mut replicas = stored.state.replicas.iter();
    can_shrink(stored) && replicas.any(|replica| has_gpu(replica.revision) && report(replica.job).is_some_and(is_idle))
}

/// With several revisions, each would get a replica again at once.
fn can_shrink(stored: &StoredService) -> bool {
    let state = &stored.state;
    let is_simple = state.rollout.is_none() && (state.target.len() == 1 || state.scale == 1);
    is_simple && state.scale > stored.service.min_replicas
}

/// The replica of any service that gives its GPU back now. Replicas of `service` do not count as waiting.
pub(super) async fn choose(node: &NodeHandle, service: GroupId) -> Result<Option<GroupId>, NodeError> {
    let mut unfinished = node.jobs().unfinished().await?;
    let is_over = |group: GroupId| node.group(group).ok().flatten().is_some_and(|group| group.is_finished());
    unfinished.waiting.retain(|(_, spec, _)| {
        let is_free_to_start = spec.after.iter().all(|dependency| is_over(dependency.on.group));
        spec.requirement.gpus > 0 && spec.parent != Some(JobId::only(service)) && is_free_to_start
    });
    if unfinished.waiting.is_empty() {
        return Ok(None);
    }
    let mut view = node.view().await?;
    node.jobs().add_preparing(&mut view).await;
    let asked: Vec<_> = unfinished.running.iter().map(|(job, spec)| spare(node, job.group, spec)).collect();
    let spare: Vec<SpareReplica> = futures::future::join_all(asked).await.into_iter().flatten().collect();
    let nodes = Nodes { me: view.me, all: &view.nodes };
    let preparing = |group: GroupId| view.preparing.keys().filter(|job| job.group == group).count() as u64;
    let waiting = unfinished.waiting.iter().filter(|(group, _, count)| preparing(*group) < *count);
    Ok(waiting.map(|(_, spec, _)| &spec.requirement).find_map(|wanted| gives_back(nodes, wanted, &spare)))
}

async fn spare(node: &NodeHandle, job: GroupId, spec: &GroupSpec) -> Option<SpareReplica> {
    let origin = ReplicaOrigin::of(spec).filter(|_| spec.requirement.gpus > 0)?;
    let stored = StoredService::read(node, &origin.name).ok()??;
    let replica = *stored.state.replicas.iter().find(|replica| replica.job == job)?;
    let idle_ms = match replica.phase {
        ReplicaPhase::Draining => 0,
        ReplicaPhase::Ready if can_shrink(&stored) => replica_status(node, job).await?.idle_ms,
        _ => return None,
    };
    let is_leaving = replica.phase == ReplicaPhase::Draining;
    Some(SpareReplica { job, node: replica.node?, requirement: spec.requirement.clone(), idle_ms, is_leaving })
}

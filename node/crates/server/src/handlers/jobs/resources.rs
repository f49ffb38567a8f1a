//! Checks the change of a waiting job's resources. `proto::cluster::edits` says how the nodes follow it.

use api::error::{ErrorBody, ErrorCode};
use api::submit::EditRequest;
use daemon::{NodeHandle, ViewSnapshot, unix_ms};
use proto::history::event::Event;
use proto::model::capacity::{Reservation, UnmetRequirement};
use proto::people::{AccessError, Ledger};
use proto::{GroupSpec, Member, NodeId, Requirement};
use rules::cluster::view::NodeView;

use super::edit::EditedJob;
use crate::auth::rights;
use crate::describe::Names;
use crate::error::ApiError;
use crate::explain::{cpus, unmet_text};
use crate::lookup::view;

/// The events of the change, and its description. `None` if the request leaves the resources as they are.
pub(super) async fn change(
    node: &NodeHandle,
    job: &EditedJob,
    request: &EditRequest,
) -> Result<Option<(Vec<Event>, String)>, ApiError> {
    if !request.changes_resources() {
        return Ok(None);
    }
    check_job(job, request)?;
    let (view, names) = view(node).await?;
    let mut events = Vec::new();
    let mut text = String::new();
    for round in &job.rounds {
        let record = node.group(round.group)?.unwrap_or_default();
        let Some(submitted) = &record.submitted else { continue };
        if record.tally.running > 0 {
            job.refuse("has started, and keeps its resources while it runs", remedy_for_running(job))?;
        }
        let resources = request.to_resources(&submitted.spec)?;
        let mut spec = GroupSpec::clone(&submitted.spec);
        resources.write_to(&mut spec);
        check_nodes(&spec, &view, &names)?;
        let room = node.policy()?.room(&Ledger::default(), &spec.user, &spec.project, &spec.whole_requirement());
        room.map_err(AccessError::Quota)?;
        events.push(resources.event(unix_ms(), round.group, &record));
        text = describe(&spec.requirement);
    }
    Ok(Some((events, text)))
}

fn remedy_for_running(job: &EditedJob) -> String {
    let id = job.id;
    if proto::sweep::is_sweep(&job.spec) {
        format!("first use fnode sweep pause {id}, and then fnode job requeue {id}")
    } else {
        format!("first use fnode job requeue --hold {id}")
    }
}

fn check_job(job: &EditedJob, request: &EditRequest) -> Result<(), ErrorBody> {
    let flags = job.spec.requirement.flags;
    if job.id.member != Member::Only {
        job.refuse("has the resources of its array", format!("change them for {}", job.id.group))
    } else if job.has_started {
        job.refuse("has started, and keeps its resources while it runs", remedy_for_running(job))
    } else if job.group.is_first() && !rights::is_admin() {
        let message = format!("an admin has put job {} first with its present resources", job.id);
        Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask an admin to change them"))
    } else if (flags.takes_all_cpus && request.cpu_milli.is_some())
        || (flags.takes_all_memory && request.memory_bytes.is_some())
    {
        job.refuse("takes all of its node, by a header of its script", "change the header, and submit it again")
    } else {
        Ok(())
    }
}

/// Fails unless enough nodes could run the job when they are idle. A pool may still bring other nodes.
fn check_nodes(spec: &GroupSpec, view: &ViewSnapshot, names: &Names) -> Result<(), ErrorBody> {
    let required = &spec.requirement;
    let is_named = |(id, seen): &(&NodeId, &NodeView)| {
        seen.advert.as_ref().is_some_and(|advert| {
            required.nodes.is_empty() || required.nodes.iter().any(|name| advert.is_called(**id, name))
        })
    };
    let mut all: Vec<(Vec<String>, String)> = Vec::new();
    for (&id, seen) in view.nodes.iter().filter(is_named) {
        let lacks = seen.capacity.lacks(required, &Reservation::default());
        let lasting = lacks.iter().filter(|it| !it.is_passing() && !matches!(it, UnmetRequirement::Data(_)));
        all.push((lasting.map(|unmet| unmet_text(unmet, required)).collect(), names.name(id)));
    }
    let needed = spec.node_count().min as usize;
    let fitting = all.iter().filter(|(lacks, _)| lacks.is_empty()).count();
    if fitting >= needed || (required.allows_outside() && !names.pools.is_empty()) {
        return Ok(());
    }
    all.retain(|(lacks, _)| !lacks.is_empty());
    all.sort_by_key(|(lacks, _)| lacks.len());
    let nearest: String = all.iter().take(3).map(|(lacks, name)| format!("; {name} {}", lacks.join(", "))).collect();
    let message = match needed {
        1 => format!("no node could run the job with these resources{nearest}"),
        _ => format!("{fitting} of the {needed} nodes that the job needs could run it with these resources{nearest}"),
    };
    Err(ErrorBody::new(ErrorCode::Conflict, message, "see fnode node list"))
}

fn describe(required: &Requirement) -> String {
    let mut parts = vec![format!("CPUs: {}", cpus(required.cpu_milli)), format!("GPUs: {}", required.gpus)];
    parts.extend((required.memory.0 > 0).then(|| format!("memory: {}", required.memory)));
    parts.extend((required.gpu_memory.0 > 0).then(|| format!("GPU memory: {}", required.gpu_memory)));
    parts.extend(required.gpu_model().map(|model| format!("GPU model: {model}")));
    format!("has new resources ({})", parts.join(", "))
}

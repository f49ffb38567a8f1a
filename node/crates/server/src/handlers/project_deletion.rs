//! The handler that deletes a project with all that it has. If it is interrupted, the same request does the rest.

use api::Done;
use api::cache::CachePurgeRequest;
use daemon::{NodeError, NodeHandle};
use proto::JobId;
use proto::history::erasure::note_removal;
use proto::history::event::{Event, Mark};
use proto::people::{Key, PEOPLE};
use proto::private::secret::SecretOwner;
use rules::schedule::SCHEDULES;
use rules::service::SERVICES;
use store::{GroupFilter, Parts, ProjectSummary};

use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::features::Features;
use crate::state::RouterState;
use crate::webhooks::WEBHOOKS;
use crate::{mlflow, pipelines, preview, schedules, versions, workspaces};

/// Number of events that are written at a time.
const BATCH: usize = 500;

pub(crate) async fn delete(shared: RouterState, caller: Caller, Path(name): Path<String>) -> ApiResult<Done> {
    let node = &shared.api.node;
    node.replication().catch_up().await?;
    let summary = super::projects::find(node, &name).await?;
    let (handle, project) = (node.clone(), name.clone());
    blocking(move || versions::users::check_unused_elsewhere(&handle, &project)).await?;
    let counts = super::project_counts::counts(&shared, &name, summary.jobs).await?;
    let ended = [(counts.services, "service"), (counts.schedules, "schedule"), (counts.workspaces, "workspace")];
    let stored = [(counts.jobs, "job"), (counts.datasets, "dataset"), (counts.models, "model")];
    for (count, noun) in stored.into_iter().chain(ended).filter(|(count, _)| *count > 0) {
        preview::effect(format!("it loses {}", preview::counted(count as usize, noun)));
    }
    preview::end()?;
    // These come first, because they would start further jobs.
    for (schedule, _) in SCHEDULES.all(node)?.into_iter().filter(|(_, it)| it.project == name) {
        let _ = schedules::control::remove(shared.api.node.clone(), Path(schedule)).await?;
    }
    for (service, _) in SERVICES.all(node)?.into_iter().filter(|(_, it)| it.project == name) {
        shared.part::<Features>().services.remove(shared.clone(), caller.clone(), service).await?;
    }
    for stored in node.versions().workspaces()?.into_iter().filter(|it| it.workspace.project == name) {
        let _ = workspaces::remove(shared.api.node.clone(), Path(stored.name)).await?;
    }
    for (webhook, _) in WEBHOOKS.list(node)?.into_iter().filter(|(_, it)| it.project == name) {
        let _ = WEBHOOKS.remove(node, &webhook).await?;
    }
    super::journals::remove_of_project(node, &name).await?;
    node.private().remove_secrets(|key| key.owner == SecretOwner::Project(name.clone())).await?;
    let cached = CachePurgeRequest { project: name.clone(), ..CachePurgeRequest::default() };
    let _ = super::cache::purge_many(shared.api.node.clone(), ValidJson(cached)).await?;
    let handle = node.clone();
    for batch in blocking(move || deletion(&handle, &summary)).await?.chunks(BATCH) {
        node.write_all(batch.to_vec()).await?;
    }
    let text = format!("project {name} was deleted; it is erased from all disks within an hour, or now with: fnode gc");
    Ok(done("delete", To::Project(&name), text))
}

/// Its members come last, so that a closed project is never open with some of its content. Blocks.
fn deletion(node: &NodeHandle, ProjectSummary { name, record, .. }: &ProjectSummary) -> Result<Vec<Event>, ApiError> {
    let mut events = jobs(node, name)?;
    events.extend(pipelines::removal_of_project(node, name)?);
    events.extend(versions::change::removal_of_project(node, name)?);
    events.extend(mlflow::removal_of_project(node, name)?);
    events.extend(proto::destination::known_marks(name).clear(node)?);
    events.extend(crate::images::removal_of_project(node, name)?);
    events.extend(record.notes.keys().map(|&stamp| note_removal(name, stamp)));
    let undescribed = Event::ProjectDescribed { project: name.clone(), description: String::new() };
    events.extend(record.description.as_ref().map(|_| undescribed));
    let policy = node.policy()?;
    let members = policy.members.get(name).into_iter().flat_map(|members| members.keys());
    let keys = members.map(|user| Key::Member { project: name, user }).chain([Key::Quota(name), Key::Closed(name)]);
    for key in keys.map(|key| key.name()) {
        events.extend(PEOPLE.get(node, &key)?.map(|_| PEOPLE.delete(&key)));
    }
    Ok(events)
}

/// Stops come first, and the newest job first, so that no stop starts a job that depends on it.
fn jobs(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    let project = Some(project.to_owned());
    let filter = GroupFilter { project, hidden: true, parts: Parts::Shown, ..GroupFilter::default() };
    let (mut stops, mut deletions) = (Vec::new(), Vec::new());
    for found in node.all_groups(filter) {
        let (group, record) = found?;
        let job = JobId::only(group);
        stops.extend((!record.is_finished()).then_some(Event::StopRequested { job }));
        deletions.push(Event::Marked { job, mark: Mark::Deleted });
    }
    Ok([stops, deletions].concat())
}

//! The handler that removes a node, and what that means for the work of the cluster.

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::node::RemoveNodeQuery;
use daemon::{NodeError, NodeHandle};
use proto::history::record::AttemptKey;
use proto::model::job::OnLost;
use proto::{JobId, JobRole, NodeId};
use store::{GroupFilter, Parts};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::done::{To, done};
use crate::error::{ApiResult, Path, ValidQuery};
use crate::features::Features;
use crate::lookup::{only_node_id, view};
use crate::preview::{self, effect_on};
use crate::schedules::control::pause_from;

/// The names of the unfinished jobs that a removal affects.
#[derive(Default)]
struct AffectedJobs {
    stopped: Vec<String>,
    failing: Vec<String>,
    restarting: Vec<String>,
}

pub(crate) async fn remove(
    node: NodeHandle,
    features: Features,
    Path(text): Path<String>,
    ValidQuery(RemoveNodeQuery { force, keep_jobs }): ValidQuery<RemoveNodeQuery>,
) -> ApiResult<Done> {
    let (view, names) = view(&node).await?;
    let id = only_node_id(&view, &names, &text)?;
    if id == view.me {
        let hint = "remove it from another node, or stop it with: fnode shutdown";
        return Err(ErrorBody::new(ErrorCode::Conflict, "a node cannot remove itself", hint).into());
    }
    let (name, handle) = (names.name(id), node.clone());
    rights::note_target(&name);
    let removed = (id, name.clone());
    let jobs = blocking(move || affected_jobs(&handle, &removed, keep_jobs)).await?;
    effect_on(&jobs.stopped, "job", ["was submitted on it, and is stopped", "were submitted on it, and are stopped"]);
    effect_on(&jobs.failing, "job", ["can run nowhere else, and fails", "can run nowhere else, and fail"]);
    let again = "again on another node, from a checkpoint or from the start";
    effect_on(
        &jobs.restarting,
        "job",
        [&format!("is interrupted, and runs {again}"), &format!("are interrupted, and run {again}")],
    );
    if !preview::is_asked() {
        if !force && view.nodes[&id].connected {
            super::storage::hand_over(&node, id, &name).await?;
        }
        node.membership().remove_member(id, keep_jobs).await?;
    }
    if !keep_jobs {
        effect_on(&features.services.stop_from(&node, id).await?, "service", ["is stopped", "are stopped"]);
        effect_on(&pause_from(&node, id).await?, "schedule", ["is paused", "are paused"]);
    }
    crate::webhooks::reminder(&node).into_iter().for_each(|reminder| preview::effect(reminder.to_owned()));
    preview::end()?;
    let text = format!("{name} was removed permanently, and the cluster has a new secret{}", preview::effects_text());
    Ok(done("remove", To::Node(id), text))
}

/// Blocks.
fn affected_jobs(node: &NodeHandle, (id, name): &(NodeId, String), keep_jobs: bool) -> Result<AffectedJobs, NodeError> {
    let (mut all, visible) = (AffectedJobs::default(), rights::visible());
    let is_removed = |wanted: &String| wanted == name || (wanted.len() >= 4 && id.to_string().starts_with(wanted));
    for found in
        node.all_groups(GroupFilter { unfinished: true, hidden: true, parts: Parts::Shown, ..GroupFilter::default() })
    {
        let (group, record) = found?;
        let Some(submitted) = &record.submitted else { continue };
        let spec = &submitted.spec;
        let label = |job: JobId| match visible.allows(&spec.project) {
            true if spec.name.is_empty() => format!("{job} of {}", spec.user),
            true => format!("{}{} of {}", spec.name, &job.to_string()[group.to_string().len()..], spec.user),
            false => "one in a closed project".to_owned(),
        };
        let comes_from_it = submitted.position.log.author == *id || spec.origin.submitted_on.contains(id);
        if comes_from_it && !keep_jobs && !matches!(spec.role, JobRole::Replica { .. }) {
            all.stopped.push(label(JobId::only(group)));
        } else if !spec.requirement.nodes.is_empty() && spec.requirement.nodes.iter().all(is_removed) {
            all.failing.push(label(JobId::only(group)));
        } else {
            for found in daemon::in_batches(None, |after, max| node.jobs().jobs_of(group, after, max)) {
                let (member, job) = found?;
                // The attempt of a dead node never ends, but a later one has taken its place.
                let round = |key: &AttemptKey| (key.epoch, key.number);
                let mut newest = job
                    .attempts
                    .iter()
                    .filter(|(key, _)| job.attempts.keys().next_back().map(round) == Some(round(key)));
                if job.outcome.is_none() && newest.any(|(key, attempt)| key.worker == *id && attempt.is_running()) {
                    let list = if spec.on_lost == OnLost::Fail { &mut all.failing } else { &mut all.restarting };
                    list.push(label(JobId { group, member }));
                }
            }
        }
    }
    Ok(all)
}

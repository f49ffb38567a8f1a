//! Decides whether this node leaves a job to others, because of its Python or a failed build. The
//! coordinator then offers the job elsewhere, and shows the reason while it waits.

use std::collections::BTreeSet;
use std::sync::Arc;

use exec::environment::{EnvironmentError, EnvironmentNeeds, allows_python, is_conda_file, platform};
use proto::cluster::environments::{FirstEnvironment, NO_ENVIRONMENTS_FACT, NodeWishes};
use proto::cluster::message::Accepting;
use proto::model::job::{EnvironmentRule, StartFailure};
use proto::{Capacity, NodeId};
use rules::cluster::view::NodeView;

use super::fetch::OtherNodes;
use super::{first, gpu_fit};
use crate::blob_link::progress::FetchMeter;
use crate::event_loop::ViewSnapshot;
use crate::jobs::attempt::layout::note_in_log;
use crate::jobs::{Jobs, LocalAttempt};
use crate::peer_messages::environments::BuildOrder;

/// Maximum number of other nodes that try a build which has failed here.
const TRIES_MAX: usize = 3;
/// Maximum length of an installer's error in the reason of a waiting job, in characters.
const REASON_MAX: usize = 200;

/// Whether the job's Python is left to the node that builds its environment.
fn chooses_python(run: &LocalAttempt) -> bool {
    run.spec.environment.as_ref().is_some_and(|it| {
        it.rule == EnvironmentRule::Exact
            && it.python.is_empty()
            && !is_conda_file(&proto::model::blob::os_path(&it.path))
    })
}

/// A temporary node takes any Python, because its pool would only start more machines of its kind.
pub(super) fn wishes(run: &LocalAttempt, python: &str) -> NodeWishes {
    let python = if chooses_python(run) && !run.context.is_temporary { python } else { "" };
    NodeWishes { python: python.to_owned() }
}

fn is_allowed(run: &LocalAttempt, node: NodeId, seen: &NodeView) -> bool {
    let named = &run.spec.requirement.nodes;
    let is_called = |name: &String| seen.advert.as_ref().is_some_and(|advert| advert.is_called(node, name));
    !seen.record.removed && (named.is_empty() || named.iter().any(is_called))
}

/// The nodes that are up and suit the job.
fn suitable<'a>(
    run: &LocalAttempt,
    view: &'a ViewSnapshot,
    wishes: &NodeWishes,
) -> Result<Vec<(NodeId, &'a Capacity)>, StartFailure> {
    let Some(own) = view.nodes.get(&view.me) else { return Ok(Vec::new()) };
    let is_up =
        |node: NodeId, seen: &NodeView| node == view.me || (seen.connected && seen.accepting() == Accepting::Yes);
    let nodes = view.nodes.iter().filter(|&(&node, seen)| is_up(node, seen) && is_allowed(run, node, seen));
    let nodes = nodes.map(|(&node, seen)| (node, &seen.capacity)).collect();
    let count = run.spec.round().len();
    wishes.suitable(&run.spec.requirement, &own.capacity, nodes, count).map_err(StartFailure::DataMissing)
}

/// The other nodes that are up and could run the job.
pub(super) async fn others(run: &LocalAttempt) -> Vec<(NodeId, Capacity)> {
    let view = run.context.event_loop.view().await;
    let Ok(view) = view.inspect_err(|error| tracing::warn!(%error, "cannot look for other nodes")) else {
        return Vec::new();
    };
    let is_able = |&(&node, seen): &(&NodeId, &NodeView)| {
        let is_up = node != view.me && seen.connected && seen.accepting() == Accepting::Yes;
        is_up && is_allowed(run, node, seen) && seen.capacity.could_run(&run.spec.requirement)
    };
    view.nodes.iter().filter(is_able).map(|(&node, seen)| (node, seen.capacity.clone())).collect()
}

/// The failure of an attempt that would have other versions than the `first`. The job waits for the node that had those,
/// unless it needs several nodes, or a pool would start one machine after the other for it.
pub(super) async fn unlike_first(run: &LocalAttempt, first: &FirstEnvironment, differences: &str) -> StartFailure {
    let view = run.context.event_loop.view().await;
    let may_return = view.is_ok_and(|view| {
        let is_lasting =
            |seen: &NodeView| is_allowed(run, first.node, seen) && (seen.connected || !seen.is_temporary());
        first.node != view.me && view.nodes.get(&first.node).is_some_and(is_lasting)
    });
    if may_return && run.spec.round().len() <= 1 && !run.context.is_temporary {
        return StartFailure::DataMissing(format!(
            "environment like the first of this job: {differences:.REASON_MAX$}"
        ));
    }
    StartFailure::Environment(format!(
        "node {} cannot build the environment that this work had first: {differences}; give --python, pin these \
         packages, or choose equal nodes",
        run.context.name
    ))
}

/// Fails if other nodes meet wishes that this one does not.
pub(super) async fn check(jobs: &Jobs, run: &LocalAttempt, wishes: &NodeWishes) -> Result<(), StartFailure> {
    if wishes.python.is_empty() || wishes.are_met_by(&jobs.machine.capacity(), &run.spec.requirement) {
        return Ok(());
    }
    let view = run.context.event_loop.view().await.map_err(|error| StartFailure::System(error.to_string()))?;
    suitable(run, &view, wishes).map(drop)
}

/// The same for the first environment of the job, before this node fetches any of its files.
pub(crate) async fn check_first(jobs: &Jobs, run: &LocalAttempt) -> Result<(), StartFailure> {
    let is_built = run.spec.environment.is_some() && run.spec.image.is_none();
    let Some(first) = is_built.then(|| first::read(run)).flatten() else { return Ok(()) };
    if run.spec.requirement.gpus > 0 {
        gpu_fit::check(jobs, run, &first::versions(run, &first)).await?;
    }
    check(jobs, run, &wishes(run, &first.python)).await
}

/// The failure for a build that has ended with `error`. It ends the job unless another node has built the environment,
/// or does so now.
pub(super) async fn failure(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    error: EnvironmentError,
    (first, wishes): (Option<&FirstEnvironment>, &NodeWishes),
    order: Option<BuildOrder>,
) -> StartFailure {
    let text = if let EnvironmentError::Build { tail, .. } = &error { tail.clone() } else { error.to_string() };
    let Ok(view) = run.context.event_loop.view().await else { return StartFailure::Environment(text) };
    if let EnvironmentError::OtherPython { allowed, .. } = &error
        && has_python_elsewhere(run, &view, allowed)
    {
        return StartFailure::DataMissing(format!("Python {allowed}"));
    }
    let may_return =
        |node: NodeId| node != view.me && view.nodes.get(&node).is_some_and(|it| is_allowed(run, node, it));
    let is_built_elsewhere = first.is_some_and(|first| may_return(first.node));
    if is_built_elsewhere || builds_elsewhere(jobs, run, &view, (&error, wishes), order).await {
        let why: String = api::ending::installer_error(&text).chars().take(REASON_MAX).collect();
        return StartFailure::DataMissing(format!("Python environment for this job, whose build has failed: {why}"));
    }
    let is_unasked = |(&node, seen): (&NodeId, &NodeView)| may_return(node) && !seen.connected && !seen.is_temporary();
    if view.nodes.iter().any(is_unasked) {
        note_in_log(run, "nodes that are down were not asked whether they can build it; see fnode status");
    }
    StartFailure::Environment(text)
}

/// Nodes announce only the first two numbers of their versions.
fn has_python_elsewhere(run: &LocalAttempt, view: &ViewSnapshot, allowed: &str) -> bool {
    let others = view.nodes.iter().filter(|&(&node, seen)| node != view.me && is_allowed(run, node, seen));
    let mut versions = others.flat_map(|(_, seen)| &seen.capacity.pythons);
    versions.any(|version| [0, 99].iter().any(|patch| allows_python(allowed, &format!("{version}.{patch}"))))
}

/// Asks one node of each kind to build the environment. That includes the kind of this node, because nodes also differ in
/// what they do not announce: their index, their uv and their headers.
async fn builds_elsewhere(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    view: &ViewSnapshot,
    (error, wishes): (&EnvironmentError, &NodeWishes),
    order: Option<BuildOrder>,
) -> bool {
    let Some(order) = order else { return false };
    let Ok(mut nodes) = suitable(run, view, wishes) else { return false };
    let own = jobs.machine.capacity();
    let is_own_fault = error.is_transient() || own.facts.contains_key(NO_ENVIRONMENTS_FACT);
    nodes.retain(|(node, _)| *node != view.me);
    if nodes.len() < run.spec.round().len() || !(is_own_fault || matches!(error, EnvironmentError::Build { .. })) {
        return false;
    }
    let kind = |node: &Capacity| (node.pythons.clone(), node.facts.get("os").cloned());
    let mut tried = BTreeSet::new();
    nodes.retain(|(_, node)| tried.insert(kind(node)));
    nodes.sort_by_key(|(_, node)| kind(node) == kind(&own));
    let others = OtherNodes { jobs: jobs.clone(), order, meter: FetchMeter::current() };
    for (node, capacity) in nodes.into_iter().take(TRIES_MAX) {
        let has_wish = capacity.pythons.contains(&wishes.python);
        let needs = EnvironmentNeeds {
            python: if has_wish { &wishes.python } else { &run.spec.requirement.python }.clone(),
            platform: platform(),
            owner: jobs.owner(&run.spec.user),
            user: run.spec.user.clone(),
            ..EnvironmentNeeds::default()
        };
        note_in_log(run, &format!("asking node {} whether it can build the environment", others.name(node).await));
        if others.builds(node, needs).await {
            return true;
        }
    }
    false
}

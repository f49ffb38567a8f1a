//! Handlers for the nodes of the cluster.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use proto::event::Event;

use crate::describe;
use crate::done::{To, done};
use crate::error::{ApiResult, Path, ValidJson, ValidQuery};
use crate::lookup::{node_id, view};
use crate::services::origin::stop_services_from;
use crate::state::RouterState;
use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::node::{DrainRequest, LabelRequest, NodeStatus, Nodes, RemoveNodeQuery};
use api::submit::check_label;

/// Maximum number of labels of a node. Every message about the capacity of the node contains all of them.
const LABELS_MAX: usize = 64;

pub(crate) async fn list(State(RouterState { api, .. }): State<RouterState>) -> ApiResult<Nodes> {
    let (view, names) = view(&api.node).await?;
    Ok(Json(Nodes { nodes: describe::nodes(&view, &names) }))
}

pub(crate) async fn show(
    State(RouterState { api, .. }): State<RouterState>,
    Path(node): Path<String>,
) -> ApiResult<NodeStatus> {
    let (view, names) = view(&api.node).await?;
    let id = node_id(&view, &names, &node)?;
    Ok(Json(describe::node(id, &view.nodes[&id], &view, &names)))
}

pub(crate) async fn remove(
    State(RouterState { api, .. }): State<RouterState>,
    Path(node): Path<String>,
    ValidQuery(query): ValidQuery<RemoveNodeQuery>,
) -> ApiResult<Done> {
    let (view, names) = view(&api.node).await?;
    let id = node_id(&view, &names, &node)?;
    if id == view.me {
        let hint = "remove it from another node, or stop it with: fnode shutdown";
        return Err(ErrorBody::new(ErrorCode::Conflict, "a node cannot remove itself", hint).into());
    }
    api.node.membership().remove_member(id, query.keep_jobs).await?;
    let stopped = if query.keep_jobs { Vec::new() } else { stop_services_from(&api.node, id).await? };
    let services: String = stopped.iter().map(|name| ["; service ", name.as_str(), " is stopped"].concat()).collect();
    let paused =
        if query.keep_jobs { Vec::new() } else { crate::schedules::control::pause_from(&api.node, id).await? };
    let schedules: String = paused.iter().map(|name| ["; schedule ", name.as_str(), " is paused"].concat()).collect();
    let jobs = if query.keep_jobs { "continue" } else { "are stopped" };
    let text = format!(
        "{} was removed permanently, and the cluster has a new secret; \
         jobs that were submitted on it {jobs}, other jobs that ran on it restart on other nodes{services}{schedules}{}",
        names.name(id),
        crate::webhooks::reminder(&api.node).unwrap_or_default()
    );
    Ok(done("remove", To::Node(id), text))
}

pub(crate) async fn drain(
    State(RouterState { api, .. }): State<RouterState>,
    Path(node): Path<String>,
    ValidJson(request): ValidJson<DrainRequest>,
) -> ApiResult<Done> {
    let (view, names) = view(&api.node).await?;
    let id = node_id(&view, &names, &node)?;
    api.node.write(Event::MemberDrained { node: id, drained: request.drained }).await?;
    let name = names.name(id);
    Ok(match request.drained {
        true => done("drain", To::Node(id), format!("{name} finishes its jobs and accepts no new ones")),
        false => done("undrain", To::Node(id), format!("{name} accepts jobs again")),
    })
}

pub(crate) async fn label(
    State(RouterState { api, .. }): State<RouterState>,
    Path(node): Path<String>,
    ValidJson(request): ValidJson<LabelRequest>,
) -> ApiResult<Done> {
    let (view, names) = view(&api.node).await?;
    let id = node_id(&view, &names, &node)?;
    let seen = &view.nodes[&id];
    let mut labels: BTreeMap<String, String> =
        seen.record.labels.as_ref().map(|(_, labels)| labels.clone()).unwrap_or_default();
    for key in &request.remove {
        if labels.remove(key).is_none() {
            let hint = if seen.capacity.labels.contains_key(key) {
                "the label is set in the configuration of the node: start the node without --label"
            } else {
                "see fnode node show"
            };
            let message = format!("{} has no label {key:?} that can be removed", names.name(id));
            return Err(ErrorBody::not_found(message, hint).into());
        }
    }
    for (key, value) in &request.set {
        check_label(key, value)?;
        labels.insert(key.clone(), value.clone());
    }
    if labels.len() > LABELS_MAX {
        let message = format!("{} labels are too many; a node can have {LABELS_MAX}", labels.len());
        return Err(ErrorBody::bad_input(message, "remove some labels").into());
    }
    let text = labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ");
    api.node.write(Event::MemberLabelled { node: id, labels }).await?;
    let name = names.name(id);
    Ok(done(
        "label",
        To::Node(id),
        if text.is_empty() {
            format!("{name} has no more labels")
        } else {
            format!("{name} now has the labels {text}")
        },
    ))
}

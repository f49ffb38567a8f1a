//! Handlers for the nodes of the cluster.

use std::collections::BTreeMap;

use axum::Json;
use daemon::NodeHandle;
use proto::history::event::Event;
use proto::model::gpus::drained_label;
use proto::model::labels::user_labels;
use rules::cluster::view::NodeView;

use crate::describe;
use crate::done::{To, done};
use crate::error::{ApiResult, Path, ValidJson};
use crate::lookup::{node_id, view};
use api::Done;
use api::error::ErrorBody;
use api::node::{DrainRequest, LabelRequest, NodeStatus, Nodes};
use api::submit::check_label;

/// Maximum number of labels of a node. Every message about the capacity of the node contains all of them.
const LABELS_MAX: usize = 64;

pub(crate) async fn list(node: NodeHandle) -> ApiResult<Nodes> {
    let (view, names) = view(&node).await?;
    Ok(Json(Nodes { nodes: describe::nodes(&view, &names) }))
}

pub(crate) async fn show(handle: NodeHandle, Path(node): Path<String>) -> ApiResult<NodeStatus> {
    let (view, names) = view(&handle).await?;
    let id = node_id(&view, &names, &node)?;
    let mut node = describe::node(id, &view.nodes[&id], &view, &names);
    crate::queue::add_gpu_jobs(&handle, &view, id, &mut node.gpus).await?;
    Ok(Json(node))
}

pub(crate) async fn drain(
    handle: NodeHandle,
    Path(node): Path<String>,
    ValidJson(request): ValidJson<DrainRequest>,
) -> ApiResult<Done> {
    let (view, names) = view(&handle).await?;
    let id = node_id(&view, &names, &node)?;
    let name = names.name(id);
    crate::auth::rights::note_target(&name);
    if !request.gpus.is_empty() {
        let labels = with_drained_gpus(&view.nodes[&id], &name, &request)?;
        handle.write(Event::MemberLabelled { node: id, labels }).await?;
        let gpus = request.gpus.join(", ");
        return Ok(match request.drained {
            true => done("drain", To::Node(id), format!("{name} starts no new jobs on GPU {gpus}")),
            false => done("undrain", To::Node(id), format!("{name} gives GPU {gpus} to jobs again")),
        });
    }
    handle.write(Event::MemberDrained { node: id, drained: request.drained }).await?;
    Ok(match request.drained {
        true => done("drain", To::Node(id), format!("{name} finishes its jobs and accepts no new ones")),
        false if view.nodes[&id].capacity.drained_gpus().next().is_some() => {
            let text = format!("{name} accepts jobs again; its drained GPUs stay so until you name them with --gpu");
            done("undrain", To::Node(id), text)
        }
        false => done("undrain", To::Node(id), format!("{name} accepts jobs again")),
    })
}

/// The labels that users have set for a node, after a request about its GPUs.
fn with_drained_gpus(
    seen: &NodeView,
    name: &str,
    request: &DrainRequest,
) -> Result<BTreeMap<String, String>, ErrorBody> {
    let capacity = &seen.capacity;
    if seen.advert.is_none() {
        let hint = "start fnode there, or drain the whole node";
        return Err(ErrorBody::bad_input(format!("{name} cannot drain single GPUs"), hint));
    }
    let mut labels = seen.record.labels.clone().map(|(_, labels)| labels).unwrap_or_default();
    for given in &request.gpus {
        // nvidia-smi writes a longer domain and capitals, and lspci no domain.
        let is_given = |pci: &str| {
            let short = |address: &str| address.trim_start_matches(['0', ':']).to_lowercase();
            pci == given || (given.contains(':') && short(pci) == short(given))
        };
        let by_number =
            capacity.gpu_numbers().filter(|(number, address)| number.to_string() == *given || is_given(address));
        let by_id =
            capacity.gpus.iter().filter(|gpu| gpu.uuid == *given || is_given(&gpu.pci)).map(proto::Gpu::address);
        let gone = capacity.drained_gpus().filter(|address| is_given(address));
        let keys: Vec<String> =
            by_number.map(|(_, address)| address).chain(by_id).chain(gone).map(drained_label).collect();
        if keys.is_empty() {
            return Err(ErrorBody::not_found(
                format!("{name} has no GPU {given:?}"),
                format!("see fnode node show {name}"),
            ));
        }
        if !request.drained && !keys.iter().any(|key| labels.contains_key(key)) {
            let hint = format!("fnode node show {name} lists the drained ones");
            return Err(ErrorBody::bad_input(format!("GPU {given} of {name} is not drained"), hint));
        }
        for key in keys {
            if request.drained {
                labels.insert(key, String::new())
            } else {
                labels.remove(&key)
            };
        }
    }
    Ok(labels)
}

pub(crate) async fn label(
    handle: NodeHandle,
    Path(node): Path<String>,
    ValidJson(request): ValidJson<LabelRequest>,
) -> ApiResult<Done> {
    let (view, names) = view(&handle).await?;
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
    let text = user_labels(&labels).iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ");
    handle.write(Event::MemberLabelled { node: id, labels }).await?;
    let name = names.name(id);
    crate::auth::rights::note_target(&name);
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

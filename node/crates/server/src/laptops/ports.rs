//! The TLS ports of all nodes. A laptop that trusts one node learns the addresses and certificates of the others from it.

use api::submit::laptop::{LabPort, LabPorts};
use axum::Json;
use axum::extract::State;
use daemon::NodeHandle;
use proto::Collection;

use crate::error::ApiResult;
use crate::page::tls::LabAddress;
use crate::state::RouterState;

/// The collection of documents. Each node writes the one with its id.
const PORTS: Collection<LabPort> = Collection::json("lab-port");

/// Tells the cluster about the port of this node, if that has changed since the last start.
pub(crate) async fn announce(node: NodeHandle, address: Option<LabAddress>) {
    let me = node.me().to_string();
    let port = address.map(|LabAddress { url, fingerprint, .. }| LabPort { node: me.clone(), url, fingerprint });
    if PORTS.get(&node, &me).is_ok_and(|known| known != port)
        && let Err(error) = node.write(PORTS.set(&me, port.as_ref())).await
    {
        tracing::warn!(%error, "cannot tell the cluster about the TLS port; laptops will not find it by themselves");
    }
}

pub(super) async fn list(State(RouterState { api, .. }): State<RouterState>) -> ApiResult<LabPorts> {
    let (node, mut ports) = (&api.node, Vec::new());
    for (id, _) in node.nodes()?.into_iter().filter(|(_, record)| !record.removed) {
        ports.extend(PORTS.get(node, id)?);
    }
    Ok(Json(LabPorts { cluster: node.cluster().0.to_string(), node: node.me().to_string(), ports }))
}

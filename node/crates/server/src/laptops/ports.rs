//! The TLS ports of all nodes. A laptop that trusts one node learns the addresses and certificates of the others from it.

use api::submit::laptop::{LabPort, LabPorts};
use axum::Json;
use axum::extract::State;
use daemon::NodeHandle;

use crate::error::ApiResult;
use crate::page::tls::LabAddress;
use crate::state::RouterState;

/// The collection of documents. Each node writes the one with its id.
const PORTS: &str = "lab-port";

/// Tells the cluster about the port of this node, if that has changed since the last start.
pub(crate) async fn announce(node: NodeHandle, address: Option<LabAddress>) {
    let me = node.me().to_string();
    let port = address.map(|LabAddress { url, fingerprint, .. }| LabPort { node: me.clone(), url, fingerprint });
    let text = port.and_then(|port| serde_json::to_string(&port).ok());
    if node.document(PORTS, &me).is_ok_and(|known| known != text)
        && let Err(error) = node.write_document(PORTS, &me, text).await
    {
        tracing::warn!(%error, "cannot tell the cluster about the TLS port; laptops will not find it by themselves");
    }
}

pub(super) async fn list(State(RouterState { api, .. }): State<RouterState>) -> ApiResult<LabPorts> {
    let (node, mut ports) = (&api.node, Vec::new());
    for (id, _) in node.nodes()?.into_iter().filter(|(_, record)| !record.removed) {
        let text = node.document(PORTS, &id.to_string())?;
        ports.extend(text.and_then(|text| serde_json::from_str::<LabPort>(&text).ok()));
    }
    Ok(Json(LabPorts { cluster: node.cluster().0.to_string(), node: node.me().to_string(), ports }))
}

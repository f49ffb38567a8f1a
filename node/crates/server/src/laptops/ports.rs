//! The TLS ports of all nodes. A laptop that trusts one node learns the addresses and certificates of the others from it.

use api::submit::laptop::LabPorts;
use axum::Json;
use daemon::NodeHandle;

use crate::error::ApiResult;
use crate::page::tls::PORTS;

pub(super) async fn list(node: NodeHandle) -> ApiResult<LabPorts> {
    let (node, mut ports) = (&node, Vec::new());
    for (id, _) in node.nodes()?.into_iter().filter(|(_, record)| !record.removed) {
        ports.extend(PORTS.get(node, id)?);
    }
    Ok(Json(LabPorts { cluster: node.cluster().0.to_string(), node: node.me().to_string(), ports }))
}

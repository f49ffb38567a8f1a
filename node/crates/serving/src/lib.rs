//! Services on a node. `controller/` starts and stops the replicas of the services that this node controls, and
//! `gateway/` forwards requests to the replicas of all services. `directory.rs` connects the two. The rules of both are
//! in `proto::service`, and `docs/design/services.md` explains the design.

mod controller;
pub mod directory;
pub mod gateway;
mod stored;

use daemon::NodeHandle;
use daemon::spawn;
use tokio::task::AbortHandle;

pub use controller::replica_status;
use directory::Directory;
use gateway::{Gateway, GatewayConfig};
pub use stored::StoredService;

/// The controller and the gateway of a node. Cheap to clone.
#[derive(Clone)]
pub struct Serving {
    directory: Directory,
    gateway: Gateway,
    controller: AbortHandle,
}

impl Serving {
    #[must_use]
    pub fn start(node: NodeHandle, config: GatewayConfig) -> Self {
        let directory = Directory::new(node.clone());
        let controller = spawn::task(controller::run(node.clone(), directory.clone())).abort_handle();
        Self { gateway: Gateway::start(node, directory.clone(), config), directory, controller }
    }

    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Stops the controller and closes the gateway. Replicas go on.
    pub async fn close(&self) {
        self.controller.abort();
        self.gateway.close().await;
    }
}

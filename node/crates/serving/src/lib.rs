//! Services on a node. `gateway/` forwards requests to the replicas of all services, which it finds in `directory.rs`.
//! A controller in `server` starts the replicas and keeps the directory current. The rules of both are in
//! `rules::service`, and `docs/design/services.md` explains the design.

pub mod directory;
pub mod gateway;
pub mod probe;
mod stored;

use daemon::NodeHandle;

use directory::Directory;
use gateway::{Gateway, GatewayConfig};
pub use probe::replica_status;
pub use stored::{StoredService, openai_config};

/// The directory and the gateway of a node. Cheap to clone.
#[derive(Clone)]
pub struct Serving {
    directory: Directory,
    gateway: Gateway,
}

impl Serving {
    #[must_use]
    pub fn start(node: NodeHandle, directory: Directory, config: GatewayConfig) -> Self {
        Self { gateway: Gateway::start(node, directory.clone(), config), directory }
    }

    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Whether requests are in the gateway of this node, or in its replicas. Both kinds need the daemon.
    pub async fn has_requests(&self, node: &NodeHandle) -> bool {
        let names = self.directory.all();
        let services = names.keys().filter_map(|name| StoredService::read(node, name).ok()?);
        let local = services.flat_map(|stored| stored.state.replicas).filter(|one| one.node == Some(node.me()));
        let asked: Vec<_> = local.map(|replica| replica_status(node, replica.job)).collect();
        let statuses = futures::future::join_all(asked).await;
        self.gateway.has_requests() || statuses.iter().flatten().any(|status| status.requests > 0)
    }

    /// Closes the gateway. Replicas go on.
    pub async fn close(&self) {
        self.gateway.close().await;
    }
}

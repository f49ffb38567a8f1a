//! The gateway: every node accepts requests for every service, and forwards them to a replica.
//!
//! A request passes `listener.rs`, `entry.rs` (path and caller), `dispatch.rs` (choice and repetition) and
//! `upstream.rs` (connections). It reads no store and does not wait for the event loop of the node.

mod access;
mod dispatch;
mod entry;
mod error;
mod headers;
mod listener;
mod metrics;
mod openai;
mod targets;
mod upload;
mod upstream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use daemon::NodeHandle;
use daemon::spawn;
use futures::future::BoxFuture;
use hyper::{Request, Response};
use proto::NodeId;
use rules::service::routing::ServiceChange;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::directory::Directory;
pub use access::is_loopback;
use error::GatewayError;
pub use listener::{CheckToken, GATEWAY_PORT, GatewayConfig, IsUser, MayRead};
use listener::{Client, Listener};
pub use metrics::Exposition;
use targets::Targets;

/// Memory for the bodies of requests that may have to be repeated.
const KEPT_BYTES_MAX: usize = 128 << 20;
/// Maximum number of requests that wait for a ready replica.
const WAITING_MAX: usize = 1_024;
const TIDY_EVERY: Duration = Duration::from_secs(5);
/// Time for unfinished requests when the node shuts down.
const CLOSING_MAX: Duration = Duration::from_secs(2);

/// A request that starts work or changes a service. The gateway does not forward it, but passes it to [`OnChange`].
pub struct ChangeCall {
    pub change: ServiceChange,
    pub service: String,
    /// The two ends of its connection, the client first.
    pub ends: (SocketAddr, SocketAddr),
    /// Whether it has the token of the public service.
    pub is_public: bool,
    /// The token in its header `Authorization`.
    pub token: Option<String>,
    /// Its path is below the service.
    pub request: Request<Body>,
}

/// Checks the rights for a change, and makes it.
pub type OnChange = dyn Fn(Gateway, ChangeCall) -> BoxFuture<'static, Response<Body>> + Send + Sync;

/// Cheap to clone.
#[derive(Clone)]
pub struct Gateway(Arc<GatewayShared>);

struct GatewayShared {
    me: NodeId,
    targets: Targets,
    on_change: Arc<OnChange>,
    check_token: Arc<CheckToken>,
    listener: Listener,
    kept_bytes: Arc<Semaphore>,
    waiting: Semaphore,
    /// Each request that is in a replica holds a reference.
    running: Arc<()>,
    runtime: Handle,
    tasks: TaskTracker,
    closing: CancellationToken,
}

impl Gateway {
    /// Must be called inside a Tokio runtime.
    #[must_use]
    pub fn start(node: NodeHandle, directory: Directory, config: GatewayConfig) -> Self {
        let shared = Arc::new(GatewayShared {
            me: node.me(),
            targets: Targets::new(node.clone(), directory.clone()),
            on_change: config.on_change.clone(),
            check_token: config.check_token.clone(),
            listener: Listener::new(node, config),
            kept_bytes: Arc::new(Semaphore::new(KEPT_BYTES_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            running: Arc::default(),
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
            closing: CancellationToken::new(),
        });
        spawn::task(shared.closing.clone().run_until_cancelled_owned(follow(shared.clone(), directory)));
        Self(shared)
    }

    /// The address of a service on this node. The port is open afterwards.
    #[must_use]
    pub fn url(&self, name: &str) -> String {
        format!("http://{}/services/{name}", listener::open(&self.0))
    }

    /// The address of a service for other machines. `None` if they cannot reach this node's port.
    #[must_use]
    pub fn public_url(&self, name: &str) -> Option<String> {
        listener::open(&self.0);
        Some(format!("{}/services/{name}", listener::public_origin(&self.0.listener)?))
    }

    /// The `base_url` for clients of OpenAI's protocol on this node. The port is open afterwards.
    #[must_use]
    pub fn openai_url(&self) -> String {
        format!("http://{}/v1", listener::open(&self.0))
    }

    /// What a request whose path is below the service `name` would change.
    #[must_use]
    pub fn change_of(&self, name: &str, request: &Request<Body>) -> Option<ServiceChange> {
        self.0.targets.get(name)?.change_of(request.method(), request.uri().path())
    }

    /// Sends a request whose path is below the service `name`. The caller must have checked who has sent it.
    pub async fn forward(&self, name: &str, request: Request<Body>) -> Response<Body> {
        match self.0.targets.get(name) {
            Some(target) => dispatch::dispatch(&self.0, target, &Client::internal(), None, request).await,
            None => self.0.targets.unknown(GatewayError::UnknownService).response(),
        }
    }

    /// Writes the metrics of the services in the projects for which `is_shown` is true.
    pub async fn write_metrics(&self, page: &mut Exposition, is_shown: impl Fn(&str) -> bool) {
        let mut targets = self.0.targets.all();
        targets.retain(|target| is_shown(target.project()));
        metrics::write(page, &targets, self.0.me).await;
    }

    pub(crate) fn has_requests(&self) -> bool {
        Arc::strong_count(&self.0.running) > 1 || self.0.waiting.available_permits() < WAITING_MAX
    }

    /// Closes the port, and waits a short time for the requests that have begun.
    pub async fn close(&self) {
        self.0.closing.cancel();
        self.0.tasks.close();
        let _ = tokio::time::timeout(CLOSING_MAX, self.0.tasks.wait()).await;
    }
}

/// Keeps the port open while there are services. Without any, this task does not wake up.
async fn follow(shared: Arc<GatewayShared>, directory: Directory) {
    let mut changed = directory.changed();
    loop {
        if shared.targets.tidy() {
            listener::open(&shared);
            let _ = tokio::time::timeout(TIDY_EVERY, changed.changed()).await;
        } else {
            shared.listener.close();
            // This cannot fail, because `directory` is a sender.
            let _ = changed.changed().await;
        }
    }
}

//! What the server needs from the features that are crates above it. The program chooses them when it starts a node.
//!
//! These crates use the server, and the server knows only the traits in this file. So an edit of such a feature
//! compiles its own crate, and not the server.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use axum::http::request::Parts;
use axum::response::Response;
use daemon::{NodeError, NodeHandle};
use futures::future::BoxFuture;
use proto::NodeId;
use rules::service::routing::ServiceChange;
use serving::gateway::Gateway;

use crate::auth::guard::Caller;
use crate::error::ApiError;
use crate::route::Route;
use crate::search::JobIndex;
use crate::state::RouterState;

/// The work of a feature, which may fail like a request.
pub type FeatureFuture<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

#[derive(Clone, Copy)]
pub struct Features {
    pub services: &'static dyn ServicesFeature,
    pub mlflow: fn(NodeHandle, JobIndex) -> Arc<dyn MlflowFeature>,
}

crate::state::handler_argument!(Features);

/// The crate `services`.
pub trait ServicesFeature: Sync {
    fn routes(&self) -> Vec<Route>;

    /// Removes a service, because its project is deleted.
    fn remove(&self, shared: RouterState, caller: Caller, name: String) -> FeatureFuture<'static, ()>;

    /// Stops the services whose code comes from a node that was removed, and returns their names.
    fn stop_from<'a>(&self, node: &'a NodeHandle, removed: NodeId) -> FeatureFuture<'a, Vec<String>>;

    /// The services that have a revision from the token with this id. Blocks.
    fn made_with(&self, node: &NodeHandle, token: &str) -> Result<Vec<String>, NodeError>;

    /// Checks and makes a change that a caller has sent to the gateway, such as a new training.
    fn change<'a>(
        &self,
        through: (&'a NodeHandle, &'a Gateway),
        caller: &'a Caller,
        change: (&'a str, ServiceChange),
        request: Request<Body>,
    ) -> FeatureFuture<'a, Response>;
}

/// The crate `mlflow`. Its protocol has its own paths, errors and rules for callers, so it is not in the table of routes.
pub trait MlflowFeature: Send + Sync {
    /// Whether a path belongs to this protocol.
    fn serves(&self, path: &str) -> bool;

    /// Whether the audit records a request.
    fn is_audited(&self, head: &Parts) -> bool;

    /// Answers a request. `caller` is an error if the server has refused the caller.
    fn respond(
        self: Arc<Self>,
        caller: Result<Caller, ApiError>,
        head: Parts,
        body: Body,
    ) -> BoxFuture<'static, Response>;

    /// The work without a request. It runs until it is dropped.
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

//! Connects services with the server, and starts their controllers.

use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use daemon::{NodeError, NodeHandle};
use futures::{FutureExt as _, TryFutureExt as _};
use proto::NodeId;
use rules::service::routing::ServiceChange;
use server::auth::guard::Caller;
use server::auth::rights::as_node;
use server::error::Path;
use server::features::{self, FeatureFuture};
use server::route::Route;
use server::state::RouterState;
use serving::directory::Directory;
use serving::gateway::Gateway;
use tokio::task::JoinSet;

use crate::{control, controller, entrypoints, follow, origin, routes};

/// The value for [`server::Features`].
pub struct Feature;

/// Starts and stops replicas, lets services follow their models, and keeps `directory` current for the gateway.
/// The controllers run until the result is dropped.
#[must_use]
pub fn start_controllers(node: &NodeHandle, directory: Directory) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(as_node(follow::run(node.clone())));
    tasks.spawn(controller::run(node.clone(), directory));
    tasks
}

impl features::ServicesFeature for Feature {
    fn routes(&self) -> Vec<Route> {
        routes::all()
    }

    fn remove(&self, shared: RouterState, caller: Caller, name: String) -> FeatureFuture<'static, ()> {
        control::remove(shared, caller, Path(name)).map_ok(drop).boxed()
    }

    fn stop_from<'a>(&self, node: &'a NodeHandle, removed: NodeId) -> FeatureFuture<'a, Vec<String>> {
        origin::stop_services_from(node, removed).boxed()
    }

    fn made_with(&self, node: &NodeHandle, token: &str) -> Result<Vec<String>, NodeError> {
        origin::made_with(node, token)
    }

    fn change<'a>(
        &self,
        through: (&'a NodeHandle, &'a Gateway),
        caller: &'a Caller,
        change: (&'a str, ServiceChange),
        request: Request<Body>,
    ) -> FeatureFuture<'a, Response> {
        entrypoints::change(through, caller, change, request).boxed()
    }
}

//! The work that a node does by itself, without a request: it fires schedules, lets services follow their models, and
//! calls webhooks. No handler uses these modules.

mod models;
mod schedules;
mod webhooks;

use daemon::NodeHandle;
use tokio::task::JoinSet;

use crate::auth::rights::as_node;

/// The controllers run until `tasks` is dropped.
pub(crate) fn start(node: &NodeHandle, tasks: &mut JoinSet<()>) {
    tasks.spawn(as_node(models::run(node.clone())));
    tasks.spawn(as_node(schedules::run(node.clone())));
    tasks.spawn(as_node(webhooks::run(node.clone())));
}

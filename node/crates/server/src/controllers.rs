//! Starts the work that a node does without a request: it fires schedules, evaluates checkpoints, saves and stops
//! workspaces, asks for the machines of pools, and calls webhooks. The crate `services` starts its own controllers.
//!
//! Each controller lies beside the routes of its feature. It follows the changes of the log, asks `rules` what to do,
//! and does it with the functions of these routes, so the same checks apply as to a user's request.

mod evaluations;
mod private_files;

use daemon::NodeHandle;
use tokio::task::JoinSet;

use crate::auth::rights::as_node;
use crate::{pipelines, pools, schedules, webhooks, workspaces};

/// The controllers run until the result is dropped.
#[must_use]
pub fn start(node: &NodeHandle) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(as_node(evaluations::run(node.clone())));
    tasks.spawn(as_node(pipelines::pending::complete(node.clone())));
    tasks.spawn(as_node(pools::controller::run(node.clone())));
    tasks.spawn(as_node(schedules::controller::run(node.clone())));
    tasks.spawn(as_node(webhooks::controller::run(node.clone())));
    tasks.spawn(workspaces::controller::run(node.clone()));
    tasks.spawn(as_node(private_files::run(node.clone())));
    tasks
}

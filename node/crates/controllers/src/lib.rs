//! The work that a node does by itself, without a request: it fires schedules, starts and stops the replicas of services,
//! lets services follow their models, saves and stops workspaces, asks for the machines of pools, and calls webhooks.
//!
//! Each controller follows the changes of the log, asks `proto` what to do, and does it. To submit something, it uses
//! [`server::actions`], so the same checks apply as to a user's request.

mod models;
mod pools;
mod schedules;
mod services;
mod storage_risks;
mod webhooks;
mod workspaces;

use daemon::NodeHandle;
use server::actions::as_node;
use serving::directory::Directory;
use tokio::task::JoinSet;

/// The controllers run until the result is dropped. They keep `directory` current for the gateway.
#[must_use]
pub fn start(node: &NodeHandle, directory: Directory) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(as_node(models::run(node.clone())));
    tasks.spawn(as_node(pools::run(node.clone())));
    tasks.spawn(as_node(schedules::run(node.clone())));
    tasks.spawn(services::run(node.clone(), directory));
    tasks.spawn(as_node(webhooks::run(node.clone())));
    tasks.spawn(workspaces::run(node.clone()));
    tasks
}

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        fixtures::golden::check_coverage(&[], &[]);
    }
}

//! Updates the services that follow their models, when an alias moves or a model gets a new version. Only the
//! controller of a service does this.

use std::time::Duration;

use daemon::{Change, NodeHandle};
use proto::service::{Nodes, SERVICES, Service};
use proto::version::{AssetKind, from_text};
use tokio::sync::broadcast::error::RecvError;

use server::actions::{ApiError, find_service, has_moved, update_service};

/// Interval for looking again while a service follows. It repeats failed updates, and finds MLflow's aliases.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Runs until the node shuts down.
pub(crate) async fn run(node: NodeHandle) {
    let mut changes = node.changes();
    loop {
        let documents = node.documents(SERVICES).unwrap_or_default();
        let follows = |text: &str| from_text::<Service>(text).is_some_and(|service| service.follow && !service.stopped);
        let names: Vec<String> =
            documents.into_iter().filter(|(_, text)| follows(text)).map(|(name, _)| name).collect();
        for name in &names {
            if let Err(ApiError(error)) = follow(&node, name).await {
                tracing::debug!(service = name, error = error.message, "cannot follow the models of a service");
            }
        }
        let next = tokio::time::Instant::now() + LOOK_EVERY;
        loop {
            let change = tokio::select! {
                change = changes.recv() => change,
                () = tokio::time::sleep_until(next), if !names.is_empty() => break,
            };
            match change {
                Ok(Change::Document(key)) if key.collection == SERVICES => break,
                Ok(Change::Document(key))
                    if key.collection.starts_with(AssetKind::Model.plural()) && !names.is_empty() =>
                {
                    break;
                }
                Ok(Change::Anything) | Err(RecvError::Lagged(_)) => break,
                Ok(_) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }
}

async fn follow(node: &NodeHandle, name: &str) -> Result<(), ApiError> {
    let view = node.view().await?;
    let is_controller = Nodes { me: view.me, all: &view.nodes }.controller(name) == view.me;
    if !is_controller || !has_moved(node, &find_service(node, name).await?).await? {
        return Ok(());
    }
    // The previous controller may have made the revision.
    node.catch_up().await?;
    let stored = find_service(node, name).await?;
    if let Some(newest) = stored.revisions.values().next_back()
        && has_moved(node, &stored).await?
    {
        update_service(node, &stored, &newest.spec).await?;
    }
    Ok(())
}

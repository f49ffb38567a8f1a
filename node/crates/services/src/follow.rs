//! Updates the services that follow their models, when an alias moves or a model gets a new version. Only the
//! controller of a service does this.

use std::collections::BTreeSet;
use std::time::Duration;

use api::service::UpdateServiceRequest;
use api::version::is_mlflow_reference;
use daemon::NodeHandle;
use proto::GroupSpec;
use proto::version::{AssetKind, Reference, Selector};
use rules::service::{Nodes, SERVICES, ServedModel};
use serving::StoredService;

use server::auth::rights;
use server::error::ApiError;
use server::submission;
use server::versions::labels::LabelForm;

/// Interval for looking again while a service follows. It repeats failed updates, and finds MLflow's aliases.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The references that update the service when they move.
pub(crate) fn followed(stored: &StoredService) -> BTreeSet<String> {
    let moving = |model: &ServedModel| match Reference::parse(AssetKind::Model, &model.reference).map(|it| it.selector)
    {
        _ if is_mlflow_reference(&model.reference) => {
            let last = model.reference.rsplit('/').next().unwrap_or_default();
            (model.reference.starts_with("models:") && last.parse::<u64>().is_err()).then(|| model.reference.clone())
        }
        Ok(Selector::Alias(alias)) => Some(format!("{}@{alias}", model.name)),
        Ok(Selector::Latest) => Some(format!("{}@latest", model.name)),
        Ok(Selector::Label(_) | Selector::Hash(_)) | Err(_) => None,
    };
    let newest = stored.revisions.values().next_back().filter(|_| stored.service.follow);
    newest.into_iter().flat_map(|revision| &revision.models).filter_map(moving).collect()
}

/// Runs until the node shuts down.
pub(crate) async fn run(node: NodeHandle) {
    let mut changes = node.changes();
    loop {
        let mut following = SERVICES.all(&node).unwrap_or_default();
        following.retain(|(_, service)| service.follow && !service.stopped);
        for (name, _) in &following {
            if let Err(ApiError(error)) = follow(&node, name).await {
                tracing::debug!(service = name, error = error.message, "cannot follow the models of a service");
            }
        }
        if following.is_empty() {
            changes.until(|key| SERVICES.covers(key)).await;
        } else {
            let changed =
                changes.until(|key| SERVICES.covers(key) || key.collection.starts_with(AssetKind::Model.plural()));
            let _ = tokio::time::timeout(LOOK_EVERY, changed).await;
        }
    }
}

async fn follow(node: &NodeHandle, name: &str) -> Result<(), ApiError> {
    let view = node.view().await?;
    let is_controller = Nodes { me: view.me, all: &view.nodes }.controller(name) == view.me;
    if !is_controller || !has_moved(node, &crate::find(node, name).await?).await? {
        return Ok(());
    }
    // The previous controller may have made the revision.
    node.replication().catch_up().await?;
    let stored = crate::find(node, name).await?;
    if let Some(newest) = stored.revisions.values().next_back()
        && has_moved(node, &stored).await?
    {
        update_service(node, &stored, &newest.spec).await?;
    }
    Ok(())
}

/// Whether a model of the service is now another version. Compares with the newest revision, and not with the one that
/// serves. So a rollback or a rejection lasts.
async fn has_moved(node: &NodeHandle, stored: &StoredService) -> Result<bool, ApiError> {
    let Some(newest) = stored.revisions.values().next_back() else { return Ok(false) };
    let (user, project) = (stored.service.user.as_str(), stored.service.project.as_str());
    let mut references: Vec<String> = newest.models.iter().map(|model| model.reference.clone()).collect();
    references.iter_mut().try_for_each(|text| LabelForm::Loaded.rewrite(node, AssetKind::Model, project, text))?;
    let kept = proto::version::inputs(&newest.spec);
    let resolved = crate::revision::resolve_models(node, &references, (user, project), &kept).await?;
    Ok(resolved.iter().zip(&newest.models).any(|(now, then)| now.input.manifest != then.manifest))
}

/// Adds a revision with the present versions of the models, with the rights of whoever submitted `spec`.
async fn update_service(node: &NodeHandle, stored: &StoredService, spec: &GroupSpec) -> Result<(), ApiError> {
    let update = crate::control::add_revision(node, None, stored, UpdateServiceRequest::default());
    rights::with_rights(submission::work::rights_of(node, spec)?, update).await.map(drop)
}

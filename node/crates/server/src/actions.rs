//! What the crate `controllers` does on behalf of users, with the checks and the descriptions of the API.

use api::job::JobLine;
use api::page::Webhook;
use api::service::UpdateServiceRequest;
use daemon::NodeHandle;
use proto::{GroupSpec, JobId};
use serving::StoredService;
use std::collections::BTreeMap;

pub use crate::auth::blocking::blocking;
pub use crate::auth::rights::as_node;
pub use crate::error::ApiError;
pub use crate::lookup::pools as all_pools;
pub use crate::pools::engine::{Action as PoolAction, LocalPool};
pub use crate::schedules::clock::{check_clock, is_dated_ahead};
pub use crate::schedules::work::start as start_run;
pub use crate::schedules::{Runs, StoredSchedule};
pub use crate::services::find as find_service;
pub use crate::webhooks::{SendError, body as webhook_body, send as call_webhook};
use crate::{auth::rights, describe, lookup, services, submission};

/// The webhooks of the cluster, by name.
pub fn webhooks(node: &NodeHandle) -> Result<BTreeMap<String, Webhook>, ApiError> {
    crate::webhooks::WEBHOOKS.list(node)
}

/// The name of a job or an array, and its line in lists. The part of another job is only found `with_parts`.
pub async fn submitted_job(
    node: &NodeHandle,
    id: JobId,
    with_parts: bool,
) -> Result<Option<(String, JobLine)>, ApiError> {
    let ((group, record), (_, names)) = (lookup::job_records(node, id).await?, lookup::view(node).await?);
    let submitted = group.submitted.as_ref().filter(|submitted| with_parts || submitted.spec.parent.is_none());
    let line = || describe::job_line(id, &group, record.as_ref(), 0, &names).unwrap_or_default();
    Ok(submitted.map(|submitted| (describe::brief(id, &submitted.spec).name, line())))
}

/// Whether a model of the service is now another version. Compares with the newest revision, and not with the one that
/// serves. So a rollback or a rejection lasts.
pub async fn has_moved(node: &NodeHandle, stored: &StoredService) -> Result<bool, ApiError> {
    let Some(newest) = stored.revisions.values().next_back() else { return Ok(false) };
    let references: Vec<String> = newest.models.iter().map(|model| model.reference.clone()).collect();
    let kept = proto::version::inputs(&newest.spec);
    let resolved = services::revision::resolve_models(node, &references, &stored.service.user, &kept).await?;
    Ok(resolved.iter().zip(&newest.models).any(|(now, then)| now.input.manifest != then.manifest))
}

/// Adds a revision with the present versions of the models, with the rights of whoever submitted `spec`.
pub async fn update_service(node: &NodeHandle, stored: &StoredService, spec: &GroupSpec) -> Result<(), ApiError> {
    let update = services::control::add_revision(node, None, stored, UpdateServiceRequest::default());
    rights::with_rights(submission::work::rights_of(node, spec)?, update).await.map(drop)
}

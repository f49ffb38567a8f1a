//! Removes what MLflow has stored for a project that is deleted.

use daemon::versions::written as raw;
use daemon::{NodeError, NodeHandle};
use proto::event::Event;

use super::experiments::{COLLECTION, id_of_project};
use super::{linked_jobs, logged_models, versions};

/// The events that remove the experiment, its logged models, and the registered versions of these. Blocks.
pub(crate) fn removal_of_project(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    let (id, mut events) = (id_of_project(project), versions::removal_of_project(node, project)?);
    let (models, links) = (logged_models::collection(&id), linked_jobs::collection(project));
    for (model, _) in node.documents(&models)? {
        events.extend([raw(&models, &model, None), raw(logged_models::EXPERIMENTS, &model, None)]);
    }
    events.extend(node.documents(&links)?.iter().map(|(group, _)| raw(&links, group, None)));
    events.extend(node.document(COLLECTION, &id)?.map(|_| raw(COLLECTION, &id, None)));
    Ok(events)
}

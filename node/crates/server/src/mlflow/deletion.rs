//! Removes what MLflow has stored for a project that is deleted.

use std::collections::BTreeSet;

use daemon::{NodeError, NodeHandle};
use proto::history::event::Event;

use super::experiments::{COLLECTION, id_of_project};
use super::{linked_jobs, logged_models, versions};

/// The events that remove the experiments, their logged models, and the registered versions of these. Blocks.
pub(crate) fn removal_of_project(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    let mut events = versions::removal_of_project(node, project)?;
    let mut ids = BTreeSet::from([id_of_project(project)]);
    ids.extend(COLLECTION.values(node)?.into_iter().filter(|it| it.project == project).map(|it| it.id));
    for id in ids {
        let models = logged_models::collection(&id);
        for model in models.names(node)? {
            events.extend([models.delete(&model), logged_models::EXPERIMENTS.delete(&model)]);
        }
        events.extend(COLLECTION.get(node, &id)?.map(|_| COLLECTION.delete(&id)));
    }
    events.extend(linked_jobs::collection(project).clear(node)?);
    Ok(events)
}

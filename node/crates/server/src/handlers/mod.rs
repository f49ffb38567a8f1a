//! The handlers of the API, with a file for each kind of object. A handler gets data from the node and converts it to
//! the types of the API. It makes no decisions.

pub(crate) mod atlas;
pub(crate) mod backups;
pub(crate) mod blobs;
pub(crate) mod cache;
pub(crate) mod cluster;
pub(crate) mod environments;
pub(crate) mod events;
pub(crate) mod forecasts;
pub(crate) mod jobs;
pub(crate) mod journals;
pub(crate) mod node_removal;
pub(crate) mod nodes;
pub(crate) mod overview;
mod project_counts;
pub(crate) mod project_deletion;
pub(crate) mod projects;
pub(crate) mod prometheus;
pub(crate) mod secrets;
pub(crate) mod settings;
pub(crate) mod storage;

//! The handlers of the API, with a file for each kind of object. A handler gets data from the node and converts it to
//! the types of the API. It makes no decisions.

pub(crate) mod atlas;
pub(crate) mod blobs;
pub(crate) mod cache;
pub(crate) mod cluster;
mod current;
pub(crate) mod curves;
pub(crate) mod directory;
pub(crate) mod environments;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod jobs;
pub(crate) mod journals;
pub(crate) mod log_search;
pub(crate) mod logs;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod points;
mod project_counts;
pub(crate) mod projects;
pub(crate) mod prometheus;
pub(crate) mod record;
pub(crate) mod runs;
pub(crate) mod secrets;
pub(crate) mod settings;
mod sorted;
pub(crate) mod submit;
pub(crate) mod track;

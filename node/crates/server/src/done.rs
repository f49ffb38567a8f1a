//! The response of operations that change an object and return no other data.

use api::Done;
use proto::{CacheKey, JobId, NodeId};

/// The object that an operation changed.
pub(crate) enum To<'a> {
    Job(JobId),
    Node(NodeId),
    Project(&'a str),
    /// A secret on a node.
    Secret(&'a str, NodeId),
    CacheEntry(CacheKey),
}

/// The response of an operation without other data. `text` describes the result in one sentence.
pub(crate) fn done(action: &str, to: To<'_>, text: impl Into<String>) -> axum::Json<Done> {
    let done = Done { action: action.to_owned(), done: text.into(), ..Done::default() };
    axum::Json(match to {
        To::Job(id) => Done { job: id.to_string(), ..done },
        To::Node(id) => Done { node: id.to_string(), ..done },
        To::Project(name) => Done { project: name.to_owned(), ..done },
        To::Secret(name, on) => Done { secret: name.to_owned(), node: on.to_string(), ..done },
        To::CacheEntry(key) => Done { cache_entry: key.to_string(), ..done },
    })
}

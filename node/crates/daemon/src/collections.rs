//! Names of the collections of documents that a feature writes and that `changes.rs` must recognize.

pub use proto::erasure::RUN_DOCUMENTS;

/// The names of all collections with batches of a journal begin with this.
pub(crate) const BATCHES_PREFIX: &str = "journal/";

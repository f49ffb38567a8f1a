//! Names of the collections of documents that a feature writes and that `changes.rs` must recognize.

/// The collection of documents with further data of MLflow runs. The name of a document is the id of its job.
pub const RUN_DOCUMENTS: &str = "mlflow-run";

/// The names of all collections with batches of a journal begin with this.
pub(crate) const BATCHES_PREFIX: &str = "journal/";

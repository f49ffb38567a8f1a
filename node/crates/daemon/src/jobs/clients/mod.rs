//! What MLflow clients send: runs without a process, and metrics and artifacts that arrive over HTTP.

pub mod client_runs;
pub(crate) mod drafts;
pub mod receive;
pub(crate) mod tokens;

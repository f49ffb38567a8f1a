//! Which nodes keep which files and cached results, and who computes a missing result.

pub mod chain;
pub(crate) mod holders;
pub mod image;
pub mod lease;
pub mod output_replication;

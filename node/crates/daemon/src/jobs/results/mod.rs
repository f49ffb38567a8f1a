//! What attempts leave: outputs, logs, metrics and runtime information. `../collect.rs` stores them. `logs.rs` and
//! `reported.rs` read them, also from other nodes.

pub(crate) mod early;
pub(crate) mod edge;
pub(crate) mod from_checkpoints;
pub(crate) mod log_times;
pub(crate) mod logs;
pub mod reported;
pub(crate) mod runtime_info;
mod scores;
pub(crate) mod script_directory;
pub mod times;
pub(crate) mod traceback;
pub(crate) mod used;
pub mod written;

pub use crate::jobs::tracks::tracking;

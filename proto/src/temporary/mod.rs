//! Temporary nodes: members whose disk will vanish, such as those in an allocation of Slurm. They run jobs that allow
//! it, never count as a copy, and lead nothing. `docs/design/temporary-nodes.md` has the reasons.
//!
//! `cluster/retirement.rs` says how such a node is recognised, and when it is forgotten.

pub(crate) mod handover;
pub(crate) mod lifetime;

pub use crate::core_io::{Departure, Lifespan, TemporaryInput};
use std::time::Duration;

pub use crate::temporary_labels::{OUTSIDE_LABEL, POOL_LABEL, TIME_LABEL, is_temporary_key};
pub use crate::temporary_message::{Files, TemporaryMessage};
pub use lifetime::usable_time;

pub use crate::entry::FIRST_INCARNATION;

/// A temporary node is retired when it has been silent for this time.
pub const RETIRE_AFTER: Duration = Duration::from_secs(180);
/// An engine sends its signal to all processes. A job may end this long before the daemon has seen it.
pub const SIGNAL_SPREAD: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests;

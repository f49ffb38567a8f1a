//! Attempts from their order to their end, and their processes. Start reading at `attempts/mod.rs`.

pub mod external_process;
pub(crate) mod gpus;
pub(crate) mod leftovers;
pub(crate) mod warning;
pub(crate) mod watch;

pub use crate::jobs::attempt::processes;

//! Attempts from their order to their end, and their processes. Start reading at `attempts/mod.rs`.

pub(crate) mod attempts;
pub mod external_process;
pub(crate) mod gpus;
pub(crate) mod leftovers;
pub mod processes;
pub(crate) mod usage;
pub(crate) mod warning;
pub(crate) mod watch;

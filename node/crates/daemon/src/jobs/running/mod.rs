//! Observes an attempt from the start of its process to its end. Start reading at `watch.rs`.

pub mod external_process;
pub(crate) mod gpus;
pub(crate) mod interrupt;
pub(crate) mod leftovers;
pub(crate) mod shared_memory;
pub(crate) mod warning;
pub(crate) mod watch;

pub use crate::jobs::attempt::processes;

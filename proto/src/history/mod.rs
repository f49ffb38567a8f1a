//! The replicated log: its entries and events, the records that follow from them, snapshots, and how all reach other
//! nodes.

pub mod cache_entry;
pub(crate) mod clock;
pub mod collection;
pub(crate) mod congestion;
pub mod document;
pub mod entry;
pub mod erasure;
pub mod event;
pub mod log;
pub mod newest;
pub(crate) mod pace;
pub mod project;
pub mod record;
pub mod snapshot;
pub(crate) mod sweep_record;
pub(crate) mod vector_digests;

#[cfg(test)]
mod erasure_tests;

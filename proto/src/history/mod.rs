//! The replicated log: its entries and events, the records that follow from them, snapshots, and how all reach other
//! nodes.

pub mod collection;
pub(crate) mod congestion;
pub mod entry;
pub mod erasure;
pub mod event;
pub mod log;
pub mod mending;
pub(crate) mod outbox;
pub(crate) mod pace;
pub mod record;
pub(crate) mod relay;
pub(crate) mod replication;
pub mod snapshot;
pub mod snapshotting;
pub(crate) mod vector_digests;

//! How the log reaches other nodes: new entries, relays, snapshots, and the mending of a damaged copy.

pub mod mending;
pub(crate) mod relay;
pub(crate) mod replication;
pub mod snapshotting;

//! Transfers of blobs between nodes. `fetch.rs` is the client, `serve.rs` the provider, and `wire.rs` has their messages.

mod batch;
pub(crate) mod download;
mod encoding;
pub(crate) mod fetch;
mod forward;
pub(crate) mod partial;
pub(crate) mod plan;
mod receive;
pub(crate) mod seeding;
mod send;
pub(crate) mod serve;
pub(crate) mod session;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

/// Maximum number of requests that are served at the same time. It is enough to use the full network bandwidth, and
/// leaves the disk usable for others.
const SERVE_MAX: usize = 32;

/// What all transfers of a store share.
pub(crate) struct TransferState {
    downloads: download::Downloads,
    seeding: seeding::Seeding,
    serving: tokio::sync::Semaphore,
}

impl Default for TransferState {
    fn default() -> Self {
        Self {
            downloads: Default::default(),
            seeding: Default::default(),
            serving: tokio::sync::Semaphore::new(SERVE_MAX),
        }
    }
}

//! Transfers of blobs between nodes. `fetch.rs` is the client, `serve.rs` the provider, and `wire.rs` has their messages.

pub(crate) mod download;
pub(crate) mod fetch;
mod forward;
pub(crate) mod partial;
pub(crate) mod pipe;
pub(crate) mod plan;
mod receive;
pub(crate) mod serve;
pub(crate) mod session;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

//! Clients for external storage: `s3://`, `gs://`, `az://` and `file://`. Used by `node/crates/daemon/src/archive`.
//!
//! Start with [`proto::model::place::Place`], which describes a storage location. Then read `store.rs` (upload and download). Deliberately
//! absent: what is stored and why, which the callers know. Downloaded data is not trusted: its hash is verified before
//! anyone uses it. Webhooks and downloads share the client in [`http`].

mod batch;
mod client;
mod clouds;
mod credentials;
mod empty_segments;
mod error;
mod foreign;
pub mod http;
mod patience;
mod store;

pub use credentials::Credentials;
pub use credentials::CredentialsError;
pub use error::StorageError;
pub use error::{StoreReport, Why};
pub use foreign::ForeignObject;
pub use patience::{OnWait, Patience};
pub use store::{Objects, key};

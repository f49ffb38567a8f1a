//! The HTTP API of a node: JSON below [`API_PREFIX`], on a Unix socket in the data directory and on loopback TCP. The
//! command line uses only this API.
//!
//! Start with `routes.rs`: the router and the OpenAPI document are both made from its table. `http/` brings a request to
//! its handler, and `auth/` knows its caller. `handlers/` and the folders of the features have the handlers.
//! `describe/` converts records into the JSON types of `api`. `controllers.rs` starts the background tasks.
//! Services and the protocol of MLflow are crates above this one, and `features.rs` connects them.
//!
//! The modules import each other without cycles. Only `state.rs` and `routes.rs` know all features. What several
//! features need is below them: `auth/` checks the caller, `lookup/` finds jobs, and `submission/` submits them.
//!
//! Handlers make no decisions about jobs, members or log entries. They reach the store, the network and the runner
//! only through [`NodeHandle`].

pub mod auth;
mod columns;
mod compared_variables;
mod configurations;
pub mod controllers;
pub mod describe;
pub mod documents;
mod done;
pub mod error;
mod evaluations;
mod experiments;
pub mod explain;
pub mod features;
mod handlers;
mod http;
pub mod images;
mod laptops;
pub mod lookup;
pub mod mlflow;
pub mod outage;
mod page;
mod page_size;
mod params;
mod people;
mod pipeline_state;
mod pipelines;
mod pools;
mod queue;
mod reasons;
mod repeats;
mod retractions;
pub mod routes;
mod scheduled_work;
mod schedules;
pub mod scope;
pub mod search;
mod settings_files;
pub mod state;
pub mod storage_quota;
pub mod submission;
mod sweeps;
pub mod transfer;
mod trial_spec;
pub mod turns;
pub mod versions;
mod webhooks;
mod workspaces;
mod writers;

use std::sync::Arc;

use daemon::NodeHandle;

pub use features::Features;
pub use http::gateway_access::default_gateway;
pub use http::listener::{ApiListener, ListenError, Sharing};
pub use mlflow::backup::find_model_in_backup;
pub use page::assets::WebFiles;
pub use page::tls::{Certificate, LabConfig};
pub use serving::directory::Directory;

pub use api::http::{
    API_PREFIX, ATLAS_PREFIX, ATTEMPT_HEADER, CHALLENGE_HEADER, OFFSET_HEADER, PROOF_HEADER, SHARED_SOCKET,
    VERSION_HEADER, WARNING_HEADER,
};

/// State that every handler can use. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pub node: NodeHandle,
    /// Properties of this daemon that [`NodeHandle`] does not know.
    pub facts: Arc<Facts>,
    pub features: Features,
}

/// Properties of a daemon that do not change after its start.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Addresses at which other nodes reach this node, as multiaddresses.
    pub addrs: Vec<String>,
    /// Address of the API on loopback, `127.0.0.1:PORT`.
    pub api: String,
    /// Path of the API's Unix socket. Empty if there is none.
    pub socket: String,
    /// The settings with which the daemon was started.
    pub settings: Vec<api::node::SettingInfo>,
    /// Whether this start has created the cluster.
    pub is_new_cluster: bool,
    pub web: WebFiles,
}

//! The HTTP API of a node: JSON below [`API_PREFIX`], on a Unix socket in the data directory and on loopback TCP. The
//! command line uses only this API.
//!
//! Start with `routes.rs`: the router and the OpenAPI document are both made from its table. `http/` brings a request to
//! its handler, and `auth/` knows its caller. `handlers/` and the folders of the features have the handlers.
//! `describe/` converts records into the JSON types of `api`. `controllers.rs` starts the background tasks.
//! Services and the protocol of MLflow are crates above this one, and `features.rs` connects them.
//!
//! The modules import each other without cycles. Only `http/`, `routes.rs` and `controllers.rs` know all features.
//! The features depend on a small core: `state.rs`, `route.rs`, `preview.rs`, and `auth/`, which checks the caller.
//! `lookup/` finds jobs for them, and `submission/` submits jobs.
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
mod openapi;
pub mod outage;
mod page;
mod page_size;
mod params;
mod people;
mod pipeline_state;
mod pipelines;
mod pools;
pub mod preview;
mod queue;
mod reasons;
mod repeats;
mod retractions;
pub mod route;
mod routes;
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

pub use features::Features;
pub use http::gateway_access::default_gateway;
pub use http::listener::{ApiListener, ListenError, Sharing};
pub use mlflow::backup::find_model_in_backup;
pub use page::assets::WebFiles;
pub use page::tls::{Certificate, LabConfig};
pub use serving::directory::Directory;
pub use state::{Api, Facts};

pub use api::http::{
    API_PREFIX, ATLAS_PREFIX, ATTEMPT_HEADER, CHALLENGE_HEADER, OFFSET_HEADER, PROOF_HEADER, SHARED_SOCKET,
    VERSION_HEADER, WARNING_HEADER,
};

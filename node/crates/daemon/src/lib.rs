//! A running node: startup, the event loop, and the handle that the HTTP API uses.
//!
//! Start reading at [`start()`], then `actor/` (the event loop) and `jobs/lifecycle/` (a job from its start to its
//! end). Each feature has a folder: `jobs`, `cache`, `replication`, `archive`, `cluster`, `cleanup`, `sweeps`,
//! `journals`, `versions`, `inventory`, `keeper`. A feature is a struct with its own state, the `Context` (`context.rs`) and the few features that it uses.
//! `handle.rs` gives the HTTP server access to all of them.
//!
//! Imports point only downwards. `start.rs`, `actor/`, `peer_server.rs` and `handle.rs` are above the features.
//! `context.rs`, `event_loop.rs` and `peer_requests.rs` are below them. `cluster-tests/tests/tidy.rs` has the order.
//!
//! Decisions about jobs, members and log entries are in `proto`.

mod actor;
pub mod archive;
pub mod backup;
mod blob_link;
mod bundle;
pub mod cache;
mod changes;
pub mod cleanup;
pub(crate) mod cluster;

mod config;
mod context;
mod counters;
mod desktop;
mod error;
mod event_loop;
mod files_disk;
mod handle;
mod inventory;
pub mod jobs;
mod journals;
pub mod keeper;
mod log_targets;
mod machine;
mod migration;
mod peer_messages;
mod peer_requests;
mod peer_server;
mod people;
pub mod private;
pub mod private_files;
mod recent_ends;
mod records;
pub(crate) mod replication;
mod secrets;
pub mod sessions;
mod small_outputs;
pub mod spawn;
mod start;
mod sweeps;
mod task_report;
pub mod temporary;
pub mod tunnels;
mod unfinished;
pub mod versions;
pub mod workspaces;

pub use archive::Places;
pub use blob_link::rate::COPY_RATE_MIN;
pub use cache::trust::CacheTrust;
pub use changes::{Change, ChangeWatch, JobFollower, Transition};
pub use cleanup::Retention;
pub use cluster::exclusion::Membership;
pub use cluster::{Cluster, ClusterError};
pub use config::{API_PORT, Config, P2P_PORT};
pub use context::{NodeNews, unix_ms};
pub use desktop::WhenIdle;
pub use error::NodeError;
pub use event_loop::ViewSnapshot;
pub use handle::NodeHandle;
pub use jobs::accounts::JobUsers;
pub use jobs::requests::Accepted;
pub use jobs::results::logs::LogChunk;
pub use jobs::running::external_process::main as external_process_main;
pub use journals::Journals;
pub use keeper::KeeperConfig;
pub use local::home::Home;
pub use local::private_files::write_private;
pub use log_targets::{CLUSTER_LOG_TARGET, JOBS_LOG_TARGET};
pub use net::AdvertisedAddr;
pub use peer_messages::payloads::{Cursor, JournalAppend, StorageNotices};
pub use records::{add_lent, in_batches};
pub use replication::Replication;
pub use start::{Running, StartError, start};
pub use store::DiskReserve;
pub use store::JournalCheck;
pub use sweeps::{ReportDecision, StoredSweeps, Sweeps, TrialReport};

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        let excused = [
            ("Listed", "a response of the API, made from `Complete`"),
            ("NodeNews", "an event of the API, never stored"),
            ("CheckProgress", "JSON with defaults; without it, a check begins again"),
            ("DiskStatus", "JSON with defaults, never stored"),
            ("FoundTimes", "JSON in the directory of one attempt; without it, the times are read again"),
            ("NodeRules", "JSON with defaults, which each node writes again if it differs"),
        ];
        fixtures::golden::check_coverage(&[], &excused);
    }
}

//! The log targets that `daemon.log` contains at the default log level.

/// Events of the cluster.
pub const CLUSTER_LOG_TARGET: &str = "fnode::cluster";
/// Attempts, transfers and requests to peers, which can be frequent.
pub const JOBS_LOG_TARGET: &str = "daemon::activity";

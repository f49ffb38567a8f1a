//! Where jobs run, and how they end. The coordinator places the jobs of a group, and workers run them.

pub(crate) mod advert;
pub(crate) mod assignment;
pub(crate) mod backlog;
pub(crate) mod coordinator;
pub mod explain;
pub(crate) mod group_state;
pub(crate) mod job_table;
pub(crate) mod order;
pub mod owner;
pub(crate) mod placement;
pub mod plan;
pub(crate) mod pull;
pub mod queue;
mod quota_wait;
pub(crate) mod usage_meter;
pub mod verdict;
pub(crate) mod waiting;
pub(crate) mod worker;

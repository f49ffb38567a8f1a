//! Facts about the user's directory: its repository, its uncommitted changes, and the jobs that have come from it.

pub(crate) mod checkout;
pub mod directories;
pub mod large_diff;
pub(crate) mod repository;
pub mod top;
pub mod user_cache;

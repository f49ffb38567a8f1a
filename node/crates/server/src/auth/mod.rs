//! Who sends a request, and what this caller may do. `guard.rs` authenticates, and `rights/` has the checks that all
//! features use.

pub mod acting_user;
pub mod blocking;
pub mod guard;
pub(crate) mod local_caller;
pub mod rights;
pub(crate) mod sessions;

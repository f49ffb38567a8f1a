//! Who sends a request, and what this caller may do. `guard.rs` authenticates, and `rights/` has the checks that all
//! features use.

pub(crate) mod acting_user;
pub(crate) mod blocking;
pub(crate) mod guard;
pub(crate) mod local_caller;
pub(crate) mod rights;
pub(crate) mod sessions;
pub(crate) mod tcp_holder;

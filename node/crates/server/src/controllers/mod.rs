//! The work that a node does by itself, without a request.

pub(crate) mod clock;
pub(crate) mod follow;

//! The way of a request to its handler: `listener.rs` accepts connections, `responder.rs` serves them, and `access/`
//! checks the right of the route.

pub(crate) mod access;
pub(crate) mod gateway_access;
pub(crate) mod listener;
pub(crate) mod responder;

//! What all phases of an attempt share: its directory, its processes, and the way to its other ranks.

pub(crate) mod activity;
pub(crate) mod collected;
mod end_requests;
pub(crate) mod extensions;
pub(crate) mod frameworks;
pub(crate) mod gpu_use;
pub(crate) mod home_writes;
pub(crate) mod homes;
pub(crate) mod hub;
pub(crate) mod layout;
pub(crate) mod masks;
pub(crate) mod phases;
pub mod processes;
pub(crate) mod ranks;
pub(crate) mod rendezvous;
pub(crate) mod retries;
pub(crate) mod trials;
pub(crate) mod writers;

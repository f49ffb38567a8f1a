//! The messages between nodes, the secrets of a cluster, and what the log says about nodes and edited jobs.

pub mod advert_message;
pub mod clones;
pub mod copy_message;
pub mod edits;
pub mod environments;
pub mod group_kind;
pub mod hold_message;
pub mod keyring;
pub mod live_group;
pub mod mend_message;
pub mod message;
mod node_marks;
pub mod obstacle;
pub mod owner_facts;
pub mod reserved;
pub mod round_message;
pub mod stops;
pub mod temporary_message;
pub mod ticket;
pub mod turns;

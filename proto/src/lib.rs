//! The data types and the decisions that all nodes share.
//!
//! The data types are ids, capacities, job specifications, log entries and messages. Each stored or sent type has a
//! versioned encoding.
//!
//! The decisions are made by state machines. [`core::Core::step`] takes one input and the current time, and returns a
//! list of effects. This crate does no I/O, reads no clock and creates no random seeds. The daemon and the simulator
//! run the same code.

mod advert;
mod assignment;
mod backlog;
pub mod blob;
pub mod cache_entry;
pub mod capacity;
pub mod checkpoint;
pub mod codec;
mod coordinator;
pub mod core;
pub mod core_io;
pub mod dependency;
pub mod document;
pub mod entry;
pub mod event;
pub mod explain;
pub mod feature;
mod group_state;
mod holders;
pub mod id;
pub mod image;
mod indices;
pub mod injected_bug;
pub mod job;
pub mod job_options;
mod job_table;
pub mod keyring;
pub mod lease;
pub mod log;
pub mod members;
pub mod membership;
pub mod message;
mod outbox;
pub mod output_replication;
pub mod owner;
mod pace;
pub mod people;
pub mod pipeline;
mod placement;
pub mod project;
mod pull;
pub mod record;
mod relay;
mod replication;
pub mod schedule;
pub mod service;
pub mod size;
pub mod snapshot;
pub mod snapshotting;
pub mod sweep;
#[cfg(test)]
mod test_support;
pub mod ticket;
pub mod time;
pub mod track;
mod vector_digests;
pub mod verdict;
pub mod version;
pub mod view;
mod waiting;
mod worker;
pub mod workspace;

pub use blob::{ContentId, Manifest, ManifestFile};
pub use cache_entry::{CacheEntry, CacheKey, CacheRecord};
pub use capacity::{Capacity, Gpu, Requirement};
pub use core::Core;
pub use core_io::{Effect, Input, Now};
pub use document::{DOCUMENT_MAX, DOCUMENT_NAME_MAX, DocumentKey, DocumentRecord};
pub use id::{AttemptId, ClusterId, GroupId, JobId, Member, NodeId};
pub use job::{Ending, GroupSpec, JobState};
pub use project::{NOTE_MAX, NOTE_USER_MAX, NOTES_MAX, ProjectNote, ProjectRecord};
pub use size::ByteSize;
pub use time::{Hlc, Timestamp};

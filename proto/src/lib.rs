//! The data types that all nodes share: ids, capacities, job specifications, log entries and messages. Each stored or
//! sent type has a versioned encoding.
//!
//! The pure functions that clients need are here too, such as the key of the cache and the merge of a directory. The
//! decisions that only a node makes are in the crate `rules`, in `proto/rules`. Neither crate does I/O, reads a clock
//! or creates random seeds.

// The tests of `rules` include `test_support.rs` too, so that file names this crate as they do.
#[cfg(test)]
extern crate self as proto;

pub mod chain;
pub mod checkpoint;
pub mod cluster;
pub mod corrections;
pub mod dependency;
pub mod destination;
pub mod directory;
pub mod ending;
pub mod experiment;
pub mod history;
pub mod image;
pub mod injected_bug;
pub mod model;
pub mod names;
pub mod people;
pub mod pipeline;
pub mod private;
pub mod results;
pub mod reuse;
pub mod schedule;
pub mod scope;
pub mod sweep;
#[cfg(test)]
mod test_support;
pub mod text;
pub mod version;
pub mod workspace;

pub use history::cache_entry::{CacheEntry, CacheKey, CacheRecord};
pub use history::collection::{Collection, DocumentQuery, Documents};
pub use history::document::{DOCUMENT_MAX, DOCUMENT_NAME_MAX, DocumentKey, DocumentRecord};
pub use history::project::{NOTE_MAX, NOTE_USER_MAX, NOTES_MAX, ProjectNote, ProjectRecord};
pub use model::blob::{ContentId, Manifest, ManifestFile};
pub use model::capacity::{Capacity, Gpu, Requirement};
pub use model::id::{AttemptId, ClusterId, GroupId, JobId, Member, NodeId};
pub use model::job::{Ending, GroupSpec, JobState};
pub use model::role::{JobOrigin, JobRole};
pub use model::size::ByteSize;
pub use model::time::{Hlc, Now, Timestamp};

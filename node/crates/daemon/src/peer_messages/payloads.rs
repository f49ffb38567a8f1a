//! The values in requests and responses about archives, the cache, jobs, copies and journals. The features create and
//! interpret them. They are defined here so that `peer_requests.rs` needs no feature.

use std::fmt;

use proto::model::job::Ending;
use proto::model::track::Tracked;
use proto::{CacheKey, ContentId};
use serde::{Deserialize, Serialize};

/// Whether the files of a job are in an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Archived {
    /// The job has no archive or has left no files.
    No,
    /// The files are in the archive.
    Done { place: String, unix_ms: u64 },
    /// The files have not been uploaded yet. `why` contains the last error, if there was one.
    Queued { place: String, why: Option<String> },
    /// The archive cannot be checked now.
    Unknown { place: String, why: String },
}

/// The hits of one user in one project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HitRow {
    pub project: String,
    pub user: String,
    /// Number of results that were found.
    pub hits: u64,
    /// Time that the computations of these results had taken, in milliseconds.
    pub saved_ms: u64,
}

/// A renewed lease, as it is sent to the node that manages the key: the key, the number of the program, and whether the
/// program waits for another one.
pub(crate) type Renewal = (CacheKey, u64, bool);

/// What a client adds to a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Addition {
    /// Complete lines of a track file.
    Lines(String),
    /// Opens a client run again.
    Resume,
    /// Ends a client run at this time, in milliseconds since 1970. For other jobs, it only publishes the draft.
    End(Ending, u64),
    /// Writes the draft to the log now.
    Publish,
}

/// The response to an [`Addition`], from the node that writes the data of the job (its host).
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Receipt {
    /// With the summary of the draft, so that the forwarding node shows what its client wrote.
    Stored(Option<Box<Tracked>>),
    Refused(String),
    /// The process is just starting or ending, or the job has another host now.
    NotReady,
}

/// Asks a node whether it has all these files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HeldRequest {
    pub(crate) log: Option<ContentId>,
    pub(crate) bundles: Vec<ContentId>,
}

impl HeldRequest {
    /// A request with a log and a bundle, for golden tests.
    #[cfg(test)]
    pub(crate) fn sample() -> Self {
        Self { log: Some(fixtures::samples::content(0xcc)), bundles: vec![fixtures::samples::content(0xaa)] }
    }
}

/// A place in a journal. It identifies all batches before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Number of batches before this place.
    pub(crate) length: usize,
    /// The id of the last of them, or 0.
    pub(crate) last: u128,
}

impl Cursor {
    /// Reads the text form. The empty text is the beginning.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::default());
        }
        let (length, last) = text.split_once('-')?;
        Some(Self { length: length.parse().ok()?, last: u128::from_str_radix(last, 16).ok()? })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{:x}", self.length, self.last)
    }
}

/// A request to append entries to a journal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JournalAppend {
    pub journal: String,
    /// What the sender has read. Nothing is appended to a journal that does not contain it.
    pub after: Cursor,
    /// Chosen by the client. It is the same when the request is repeated.
    pub id: String,
    pub user: String,
    /// Without entries, the request only finds the end of the journal.
    pub entries: Vec<String>,
}

/// The answer of the node that orders a journal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendOutcome {
    /// The entries are among this number of batches.
    Ordered(usize),
    /// The nodes disagree about the journal or about who orders it. That ends when the log has caught up.
    TryAgain,
    /// Contains the complete message.
    Refused(String),
}

/// Why files of a job are not stored. Each text is empty if there is no such problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageNotices {
    /// The processes have ended, and the job waits until its files are stored.
    pub outputs: String,
    /// The job runs, and its last save is in no checkpoint.
    pub checkpoint: String,
}

/// What one rank of a round asks another. `jobs/rounds` has the answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RankQuestion {
    /// Where the ranks meet, and from which checkpoint they continue. Only rank 0 is asked.
    Meeting,
    /// For how many seconds the rank has neither computed nor written.
    StillFor,
    /// The files that it has written into its checkpoint directory.
    ListPart,
    StorePart,
    /// The checkpoint with its part is stored.
    PartStored,
    /// How it can share a directory. Only nodes with that feature are asked.
    Sharing,
    /// The files that it is writing in the shared directory.
    OpenFiles,
}

/// Asks whether the data that a job has read outside of its directory is still the same.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OutsideCheck {
    /// A list of [`proto::reuse::trace::OutsideFact`].
    pub(crate) facts: proto::reuse::trace::ListRef,
    /// Which Python the job would get that would reuse it.
    pub(crate) python: String,
    /// The user whose job would reuse it.
    pub(crate) user: String,
}

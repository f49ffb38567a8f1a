//! What an ended attempt writes into the log.

use proto::history::event::AttemptFinished;

use crate::task_report::TrackUpdate;

/// The end of an attempt, with the small files that are stored in the same log entry.
pub(crate) struct Collected {
    pub(crate) finished: Box<AttemptFinished>,
    pub(crate) inline: Vec<Vec<u8>>,
    /// The last metrics, parameters and tags that the attempt reported.
    pub(crate) update: Option<Box<TrackUpdate>>,
    /// What a job with the option `cache` has read.
    pub(crate) trace: Option<Box<proto::reuse::trace::TraceSummary>>,
    pub(crate) used: Option<proto::experiment::used::UsedFiles>,
}

impl From<AttemptFinished> for Collected {
    /// For an attempt that has left no files.
    fn from(finished: AttemptFinished) -> Self {
        Self { finished: Box::new(finished), inline: Vec::new(), update: None, trace: None, used: None }
    }
}

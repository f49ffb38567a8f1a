//! All that a daemon knows about the end of an attempt, as the input of the decision.

use proto::ending::{EndFact, EndRequest, StopCause};
use proto::model::job::{Ending, Usage};

/// What the supervisor of a container has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerEnd {
    Reported(Ending),
    Unreported,
}

/// Everything that [`super::conclude`] needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observations {
    /// See [`proto::ending::runner_ending`].
    pub reported: Ending,
    pub usage: Usage,
    pub started_unix_ms: u64,
    pub ended_unix_ms: u64,
    pub facts: Vec<EndFact>,
    /// Whether this daemon has watched the files while the processes ran.
    pub is_watched: bool,
    pub container: Option<ContainerEnd>,
    /// Only the parent of an external process learns its exit code, unless the process reports it.
    pub is_exit_code_unknown: bool,
    pub has_gpu_failed: bool,
    /// Whether its tracer has ended it.
    pub is_untraceable: bool,
    /// For rank 0: the ending of its round.
    pub round: Option<Ending>,
    /// For rank 0: when the last rank has ended. 0 for other attempts.
    pub last_rank_ended_unix_ms: u64,
    /// For a workspace: whether a later session has taken over.
    pub is_replaced: bool,
    /// Whether it has failed right after a restore, and an older checkpoint is left to try.
    pub has_older_checkpoint: bool,
    /// A path of its `writes` that does not exist.
    pub missing_path: Option<String>,
    /// A parameter of a trial that is not in its command, if it has not read the file with them.
    pub unused_parameter: Option<String>,
}

impl Observations {
    /// For an attempt about which nothing else is known yet.
    #[must_use]
    pub fn new(reported: Ending, usage: Usage, started_unix_ms: u64, ended_unix_ms: u64) -> Self {
        Self {
            reported,
            usage,
            started_unix_ms,
            ended_unix_ms,
            facts: Vec::new(),
            is_watched: true,
            container: None,
            is_exit_code_unknown: false,
            has_gpu_failed: false,
            is_untraceable: false,
            round: None,
            last_rank_ended_unix_ms: 0,
            is_replaced: false,
            has_older_checkpoint: false,
            missing_path: None,
            unused_parameter: None,
        }
    }

    pub fn requests(&self) -> impl Iterator<Item = &EndRequest> {
        self.facts.iter().filter_map(|fact| if let EndFact::Requested(request) = fact { Some(request) } else { None })
    }

    #[must_use]
    pub fn has(&self, cause: StopCause) -> bool {
        self.requests().any(|request| request.cause == cause)
    }
}

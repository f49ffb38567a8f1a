//! What a node observes about the end of an attempt. The runner and the daemon store these facts in its directory.

use serde::{Deserialize, Serialize};

use crate::job::{Ending, Usage};

/// Who has asked an attempt to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopCause {
    /// The daemon. The runner does not learn why.
    Daemon,
    /// Ctrl-C in `fnode run`.
    Interrupt,
    Timeout,
    /// The signal that the job has asked for before its timeout.
    TimeoutWarning,
    MemoryLimit,
    GpuShare,
    /// The machine or the node shuts down.
    Shutdown,
    Preemption,
    /// The owner of a desktop needs it.
    Owner,
    /// No rank makes progress.
    Hang,
    /// A process of this rank stays suspended.
    Frozen,
    SweepPause,
    SweepStop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRequest {
    pub cause: StopCause,
    /// `None` if no signal is known, as for a trial that has got the request as the answer to a report.
    pub signal: Option<u8>,
    pub unix_ms: u64,
}

/// An end that a runner has seen, for the time after that runner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredEnd {
    /// See [`super::runner_ending`].
    pub reported: Ending,
    pub usage: Usage,
    pub started_unix_ms: u64,
    pub ended_unix_ms: u64,
    /// The kernel's id of the boot in which it was stored.
    pub boot: String,
    /// Whether the files of the attempt were durable before this was written.
    pub is_synced: bool,
}

/// One line in the file of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EndFact {
    Requested(EndRequest),
    /// How the main process has exited after a request.
    Exited(Ending),
    Ended(StoredEnd),
}

/// What the supervisor of a container has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerEnd {
    Reported(Ending),
    Unreported,
}

/// Everything that [`super::conclude`] needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observations {
    /// See [`super::runner_ending`].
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

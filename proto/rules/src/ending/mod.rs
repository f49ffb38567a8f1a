//! Decides how an attempt has ended, why, and which of its files count. The runner and the daemon only observe.
//! `proto::ending` has the facts that they store, and the rule for what a crash of the machine leaves behind.

mod fresh_start;
mod inquiry;
mod observations;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

pub use fresh_start::{inherited_outputs, outputs_beside};
pub use inquiry::{Inquiry, Need};
pub use observations::{ContainerEnd, Observations};

use proto::checkpoint::saves::ProcessEnd;
use proto::ending::{EndFact, EndRequest, SIGKILL, SUCCESS, StopCause, has_vanished};
use proto::model::job::{Ending, GroupSpec, LostReason, OnLost};

/// Why the ending of an attempt is not simply the exit of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndingCause {
    Request(StopCause),
    Crash,
    GpuFailure,
    Untraceable,
    Replaced,
    /// With the exit code of the failure.
    BadCheckpoint(u8),
    MissingPath(String),
    UnusedParameter(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conclusion {
    /// What the log gets. A stopped attempt leaves its job unfinished, and uses no retry.
    pub ending: Ending,
    pub cause: Option<EndingCause>,
    /// How its processes have ended, before the rules for sweeps, workspaces, checkpoints and declared paths.
    pub of_processes: Ending,
    /// Decides whether its last save counts. With [`ProcessEnd::Vanished`], none of its files does.
    pub files: ProcessEnd,
}

/// The conclusion from what is known so far. An [`Inquiry`] says what a daemon must still observe.
#[must_use]
pub fn conclude(spec: &GroupSpec, seen: &Observations) -> Conclusion {
    if has_vanished(&seen.reported, seen.usage) {
        let ending = seen.reported.clone();
        let cause = Some(EndingCause::Crash);
        return Conclusion { of_processes: ending.clone(), ending, cause, files: ProcessEnd::Vanished };
    }
    let (own, own_cause) = on_this_node(spec, seen);
    // The other ranks fail if only rank 0 has asked whether its trial goes on.
    let has_obeyed = own == SUCCESS && (seen.has(StopCause::SweepPause) || seen.has(StopCause::SweepStop));
    let round = seen.round.clone().filter(|round| !(has_obeyed && matches!(round, Ending::Exited { .. })));
    let own_cause = own_cause.filter(|_| round.as_ref().is_none_or(|round| *round == own));
    let of_processes = round.unwrap_or(own);
    let (ending, cause) = for_the_job(seen, &of_processes).unwrap_or((of_processes.clone(), own_cause));
    let unused = || seen.unused_parameter.clone().map(EndingCause::UnusedParameter);
    let (ending, cause) = match seen.missing_path.clone().map(EndingCause::MissingPath).or_else(unused) {
        Some(flaw) if ending == SUCCESS => (Ending::Exited { code: 1 }, Some(flaw)),
        _ => (ending, cause),
    };
    Conclusion { ending, cause, files: process_end(spec, seen, &of_processes), of_processes }
}

/// Whether a broken GPU could explain this ending.
#[must_use]
pub fn may_blame_gpu(ending: &Ending) -> bool {
    matches!(ending, Ending::Exited { code: 1.. } | Ending::Signalled { .. } | Ending::TimedOut)
}

type Explained = (Ending, Option<EndingCause>);

/// The result of the first of these requests that the attempt has got.
fn requested<const N: usize>(seen: &Observations, results: [(StopCause, Ending); N]) -> Option<Explained> {
    let (cause, ending) = results.into_iter().find(|(cause, _)| seen.has(*cause))?;
    Some((ending, Some(EndingCause::Request(cause))))
}

fn on_this_node(spec: &GroupSpec, seen: &Observations) -> Explained {
    let ending = match (&seen.reported, &seen.container) {
        (Ending::Exited { .. }, _) if seen.is_exit_code_unknown => Ending::Untold,
        (Ending::Exited { .. } | Ending::Signalled { .. }, Some(ContainerEnd::Reported(ending))) => ending.clone(),
        // The job cannot reach its supervisor, so this is not its fault.
        (Ending::Signalled { signal: SIGKILL }, Some(ContainerEnd::Unreported)) => Ending::Lost(LostReason::RunnerDown),
        (reported, _) => reported.clone(),
    };
    let stops = [
        (StopCause::Hang, Ending::TimedOut),
        (StopCause::Frozen, Ending::Lost(LostReason::NotFound)),
        (StopCause::Preemption, Ending::Stopped),
        (StopCause::Owner, Ending::Stopped),
    ];
    let explained = requested(seen, [(StopCause::Interrupt, Ending::Stopped)]).or_else(|| match ending {
        Ending::Stopped => requested(seen, stops),
        Ending::Lost(_) => requested(seen, [(StopCause::Shutdown, ending.clone())]),
        Ending::Exited { code: 1.. } | Ending::Signalled { .. } | Ending::OutOfMemory if seen.is_untraceable => {
            Some((Ending::Stopped, Some(EndingCause::Untraceable)))
        }
        _ if seen.has_gpu_failed && may_blame_gpu(&ending) && spec.on_lost == OnLost::Rerun => {
            Some((Ending::Stopped, Some(EndingCause::GpuFailure)))
        }
        _ => None,
    });
    explained.unwrap_or((ending, None))
}

/// `None` if the `ending` of the processes stands.
fn for_the_job(seen: &Observations, ending: &Ending) -> Option<Explained> {
    match *ending {
        _ if seen.is_replaced => Some((Ending::Stopped, Some(EndingCause::Replaced))),
        Ending::Stopped => {
            requested(seen, [(StopCause::GpuShare, Ending::OutOfMemory), (StopCause::SweepStop, SUCCESS)])
        }
        SUCCESS => {
            requested(seen, [(StopCause::SweepPause, Ending::Stopped), (StopCause::TimeoutWarning, Ending::TimedOut)])
        }
        _ => seen.has_older_checkpoint.then(|| (Ending::Stopped, Some(EndingCause::BadCheckpoint(ending.exit_code())))),
    }
}

fn process_end(spec: &GroupSpec, seen: &Observations, ending: &Ending) -> ProcessEnd {
    let is_signal_to_save = |request: &&EndRequest| match ending {
        Ending::TimedOut => request.cause == StopCause::Timeout,
        _ => request.signal.is_some() && request.cause != StopCause::TimeoutWarning,
    };
    let signalled = match ending {
        Ending::Exited { code: 0 } => return ProcessEnd::Succeeded,
        // A shell reports the signal that has killed its child as a code above 128. In a round, the other ranks were
        // cut off at any point of their work.
        Ending::Exited { code: ..=128 } if spec.round().len() < 2 => return ProcessEnd::Failed,
        Ending::TimedOut | Ending::Stopped | Ending::Lost(LostReason::RunnerDown) if !seen.has(StopCause::GpuShare) => {
            seen.requests().filter(is_signal_to_save).map(|request| request.unix_ms).min()
        }
        _ => None,
    };
    // Rank 0 may have ended at once, while another rank was killed at the end of its grace period.
    let ended_unix_ms = seen.ended_unix_ms.max(seen.last_rank_ended_unix_ms);
    let is_in_time = |at: &u64| Duration::from_millis(ended_unix_ms.saturating_sub(*at)) < spec.options.grace();
    match signalled.filter(is_in_time) {
        None => ProcessEnd::Killed,
        Some(at) if seen.is_watched => ProcessEnd::Interrupted(at),
        Some(signal_unix_ms) => {
            let is_own_exit = |fact: &EndFact| matches!(fact, EndFact::Exited(Ending::Exited { code: ..=128 }));
            ProcessEnd::Unwatched { signal_unix_ms, has_handled: seen.facts.iter().any(is_own_exit) }
        }
    }
}

impl fmt::Display for EndingCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Request(StopCause::Daemon) => "its node has stopped it",
            Self::Request(StopCause::Interrupt) => "stopped by a user",
            Self::Request(StopCause::Timeout) => "it ran longer than its --timeout",
            Self::Request(StopCause::TimeoutWarning) => {
                "the job has ended after the warning about its timeout, so it counts as timed out"
            }
            Self::Request(StopCause::MemoryLimit) => "it used more than its --memory",
            Self::Request(StopCause::GpuShare) => "it used more than its --gpu-share",
            Self::Request(StopCause::Shutdown) => "its node was shut down",
            Self::Request(StopCause::Preemption) => "preempted by another job",
            Self::Request(StopCause::Owner) => "the owner of its machine needed it",
            Self::Request(StopCause::Hang) => "no rank made progress",
            Self::Request(StopCause::Frozen) => "one of its processes was suspended",
            Self::Request(StopCause::SweepPause) => "paused by its sweep",
            Self::Request(StopCause::SweepStop) => "pruned by its sweep",
            Self::Crash => "the node has crashed, so the files of this attempt may be incomplete, and are not used",
            Self::GpuFailure => "its GPU has failed",
            Self::Untraceable => "it cannot be traced, so it began again",
            Self::Replaced => "the workspace went on elsewhere",
            Self::BadCheckpoint(code) => {
                return write!(f, "failed with code {code} right after a restore; trying the checkpoint before");
            }
            Self::UnusedParameter(name) => {
                let remedy = "add ${args} to the command, or call foundations.load_parameters()";
                return write!(f, "the trial fails, because its program has not got the parameter {name}; {remedy}");
            }
            Self::MissingPath(path) => {
                let remedy = "correct the command or `writes`";
                return write!(f, "the job fails, because its command has not written {path}; {remedy}");
            }
        })
    }
}

//! How an attempt or a job ended: a reason for programs and a sentence for people.

use proto::Ending;
use proto::model::job::{LostReason, StartFailure};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How an attempt or a job ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndingInfo {
    /// Reason for programs.
    pub reason: EndReason,
    /// Exit code of `--propagate`: the exit code of the job, 128 + signal number, or 1.
    pub exit_code: u8,
    /// Name of the signal, such as `SIGKILL`. Empty if there was none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub signal: String,
    /// Object of the reason: a command, a path, a job, or the end of a build log. Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// One line for people.
    pub text: String,
}

/// Why an attempt or a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndReason {
    /// The process exited.
    Exited,
    /// The process was killed by a signal that `fnode` did not send.
    Signalled,
    /// The kernel killed the process because it used too much memory.
    OutOfMemory,
    /// The attempt exceeded its timeout.
    TimedOut,
    /// A user stopped the job.
    Stopped,
    /// The program exists neither on the node nor in the bundle.
    CommandNotFound,
    /// The program is not executable.
    NotExecutable,
    /// No reachable node has a file of the bundle.
    BundleMissing,
    /// The disk has no room for the bundle.
    DiskFull,
    /// The Python environment could not be built.
    Environment,
    /// A path from `--data` does not exist on the node.
    DataMissing,
    /// The node does not have a secret that the job needs.
    SecretMissing,
    /// A dependency ended in a way that the job does not accept.
    Dependency,
    /// The operating system could not start the process.
    System,
    /// The node was declared dead.
    NodeDown,
    /// The runner that supervised the process has ended.
    RunnerDown,
    /// The node restarted and no longer has the attempt.
    AttemptGone,
    /// The attempt was lost, or its node crashed, five times.
    CrashLimit,
    /// The exit code is not known. This can happen to a script that was not started by `fnode`.
    Untold,
}

impl EndReason {
    /// Whether the attempt was lost. Nobody knows then how long its process ran.
    #[must_use]
    pub fn is_lost(self) -> bool {
        matches!(self, Self::NodeDown | Self::RunnerDown | Self::AttemptGone | Self::CrashLimit)
    }
}

impl From<&Ending> for EndingInfo {
    fn from(ending: &Ending) -> Self {
        let (reason, detail) = reason(ending);
        let signal = match ending {
            Ending::Signalled { signal } => signal_name(*signal),
            _ => String::new(),
        };
        let text = text(ending, &signal);
        Self { reason, exit_code: ending.exit_code(), signal, detail, text }
    }
}

fn reason(ending: &Ending) -> (EndReason, String) {
    let plain = |reason| (reason, String::new());
    match ending {
        Ending::Exited { .. } => plain(EndReason::Exited),
        Ending::Signalled { .. } => plain(EndReason::Signalled),
        Ending::OutOfMemory => plain(EndReason::OutOfMemory),
        Ending::TimedOut => plain(EndReason::TimedOut),
        Ending::Stopped => plain(EndReason::Stopped),
        Ending::NotStarted(failure) => match failure {
            StartFailure::CommandNotFound(command) => (EndReason::CommandNotFound, command.clone()),
            StartFailure::NotExecutable(path) => (EndReason::NotExecutable, path.clone()),
            StartFailure::BundleMissing(content) => (EndReason::BundleMissing, content.to_string()),
            StartFailure::DiskFull => plain(EndReason::DiskFull),
            StartFailure::Environment(log) => (EndReason::Environment, log.clone()),
            StartFailure::DataMissing(path) => (EndReason::DataMissing, path.clone()),
            StartFailure::SecretMissing(name) => (EndReason::SecretMissing, name.clone()),
            StartFailure::Dependency(job) => (EndReason::Dependency, job.to_string()),
            StartFailure::System(error) => (EndReason::System, error.clone()),
        },
        Ending::Untold => plain(EndReason::Untold),
        Ending::Lost(lost) => plain(match lost {
            LostReason::NodeDown => EndReason::NodeDown,
            LostReason::RunnerDown => EndReason::RunnerDown,
            LostReason::NotFound => EndReason::AttemptGone,
            LostReason::CrashLimit => EndReason::CrashLimit,
        }),
    }
}

fn text(ending: &Ending, signal: &str) -> String {
    match ending {
        Ending::Exited { code: 0 } => "completed".to_owned(),
        Ending::Exited { code } => format!("exit code {code}"),
        Ending::Signalled { .. } => format!("killed by {signal}"),
        Ending::OutOfMemory => "out of memory: the kernel killed it; ask for more with --memory".to_owned(),
        Ending::TimedOut => "ran longer than its --timeout".to_owned(),
        Ending::Stopped => "stopped by a user".to_owned(),
        Ending::NotStarted(failure) => match failure {
            StartFailure::CommandNotFound(command) => {
                format!("command not found: {command:?} is not a program on the node's PATH{}", command_hint(command))
            }
            StartFailure::NotExecutable(path) if path.contains(".ipynb") => {
                format!("not executable: {path:?}{}", command_hint(path))
            }
            StartFailure::NotExecutable(path) if path.starts_with('/') || !path.contains('/') => format!(
                "not executable: {path:?}; the job's account needs the permission x on this program and on its directories"
            ),
            StartFailure::NotExecutable(path) => {
                format!("not executable: {path:?}; run chmod +x on it, or name its interpreter")
            }
            StartFailure::BundleMissing(content) => {
                format!("no reachable node has the file {} of its bundle", content.short())
            }
            StartFailure::DiskFull => "the disk of the node has no room for its bundle".to_owned(),
            StartFailure::Environment(log) => format!(
                "the environment could not be built: {}; if the packages need another Python, use --python, and if the node has them, use --no-env",
                installer_error(log).trim_end_matches('.')
            ),
            StartFailure::DataMissing(what) if what == proto::model::gpus::USABLE_GPU => {
                "its GPU had failed, was in use, or does not fit its packages".to_owned()
            }
            StartFailure::DataMissing(what) if ["Python ", "driver ", "GPU "].iter().any(|it| what.starts_with(it)) => {
                format!("the node has no {what}")
            }
            StartFailure::DataMissing(path) => format!("data path {path:?} does not exist on the node"),
            StartFailure::SecretMissing(name) => {
                format!("no node that can be reached has the private value {name:?}; see fnode status")
            }
            StartFailure::Dependency(job) => format!("job {job}, on which it depends, did not end as required"),
            StartFailure::System(error) => format!("the node could not start it: {error}"),
        },
        Ending::Untold => "the process ended without an exit code; it was probably killed".to_owned(),
        Ending::Lost(lost) => match lost {
            LostReason::NodeDown => "its node went down",
            LostReason::RunnerDown => "its node was shut down, or the process that supervised it has ended",
            LostReason::NotFound => "its node restarted, and its process had ended",
            LostReason::CrashLimit => "crash limit: it was lost five times and is not retried",
        }
        .to_owned(),
    }
}

/// Name of a signal as `kill -l` prints it, with `SIG`. Real-time signals have no name and give `signal N`.
fn signal_name(number: u8) -> String {
    // Numbers of Linux on x86-64 and aarch64 (signal(7)).
    const NAMES: [&str; 31] = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM",
        "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF",
        "WINCH", "IO", "PWR", "SYS",
    ];
    match NAMES.get(usize::from(number).wrapping_sub(1)) {
        Some(name) => format!("SIG{name}"),
        None => format!("signal {number}"),
    }
}

/// What the user probably meant with a first word that is no program.
fn command_hint(command: &str) -> &'static str {
    let first = command.split(' ').next().unwrap_or_default();
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    match first {
        _ if first.ends_with(".ipynb") => "; run a notebook with: jupyter execute --inplace NOTEBOOK",
        _ if command.contains("Windows line ends") => "; convert it with: sed -i 's/\\r$//' SCRIPT",
        _ if command.contains(" (the interpreter") => "",
        _ if first.split_once('=').is_some_and(|(name, _)| is_name(name)) => "; set a variable with --env NAME=VALUE",
        _ if first != command => "; no shell reads the command, so leave out the quotes, or use sh -c 'LINE'",
        "cd" | "source" | "export" => "; it is a command of the shell, so use sh -c 'LINE'",
        _ if first.ends_with(".py") => "; write python3 before the name of a script",
        _ if first.ends_with(".sh") && !first.contains('/') => "; write bash before the name of a script",
        _ => "",
    }
}

/// The error of a compiler can repeat its whole command.
const CAUSE_MAX: usize = 300;

/// The last error in the output of an installer, with its cause, in one line. If there is none, the last line.
#[must_use]
pub fn installer_error(log: &str) -> String {
    match log.split_once('\n').filter(|(first, _)| first.starts_with(proto::cluster::environments::UNBUILT_PACKAGE)) {
        Some((package, rest)) => format!("{package}: {}", crate::text::shortened(&last_error(rest), CAUSE_MAX)),
        None => last_error(log),
    }
}

fn last_error(log: &str) -> String {
    let lines: Vec<&str> = log.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    // pip also prints codes such as `error: metadata-generation-failed`, which say nothing.
    let is_error = |line: &&str| {
        let has_text =
            line.split_whitespace().count() > 2 && !line.contains("build-wheel") && !line.starts_with("× Encountered");
        has_text && ["error:", "error ", "× "].iter().any(|start| line.to_lowercase().starts_with(start))
    };
    let is_exception = |line: &&str| {
        let name = line.split_once(": ").map(|(name, _)| name).filter(|name| !name.contains(' ') && *name != "Error");
        name.is_some_and(|name| name.ends_with("Error") || name.ends_with("Exception"))
    };
    let at = lines.iter().rposition(is_error);
    let below = &lines[at.unwrap_or(0)..];
    // uv and conda list the causes below their error. Often only they name the package.
    let marks = ["cause: ", "Caused by: ", "╰─▶ ", "└─ "];
    let listed = below.iter().enumerate().rev().find_map(|(index, line)| {
        let text = marks.iter().find_map(|mark| line.strip_prefix(mark))?;
        let goes_on = |line: &&&str| !["hint:", "help:", "[std", "critical "].iter().any(|end| line.starts_with(end));
        Some(
            [text]
                .into_iter()
                .chain(below[index + 1..].iter().take_while(goes_on).copied())
                .collect::<Vec<_>>()
                .join(" "),
        )
    });
    // The build of a package ends with an exception of Python, and conda names the packages below its own.
    let raised = lines.iter().rposition(is_exception).map(|index| match lines.get(index + 1) {
        Some(next) if lines[index].ends_with(':') => format!("{} {next}", lines[index]),
        _ => lines[index].to_owned(),
    });
    match (at.map(|at| lines[at]), raised.or(listed)) {
        (Some(error), Some(cause)) => format!("{error}: {cause}"),
        (None, Some(cause)) => cause,
        (error, None) => error.or(lines.last().copied()).unwrap_or("no output").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_codes() {
        let info = EndingInfo::from(&Ending::Signalled { signal: 11 });
        assert_eq!((info.signal.as_str(), info.exit_code), ("SIGSEGV", 139));
        assert_eq!(signal_name(0), "signal 0");
        assert_eq!(signal_name(31), "SIGSYS");
        assert_eq!(signal_name(40), "signal 40");
    }

    #[test]
    fn a_failed_build_shows_the_last_error_in_its_log() {
        let log = "Collecting x\nERROR: No matching distribution found for x\n\n".to_owned();
        let info = EndingInfo::from(&Ending::NotStarted(StartFailure::Environment(log)));
        assert!(
            info.text
                .starts_with("the environment could not be built: ERROR: No matching distribution found for x; if")
        );
        let of_uv = "error: Failed to read `x`\n  cause: Failed to read metadata\n  cause: invalid zip file\nhint: a\n";
        assert_eq!(installer_error(of_uv), "error: Failed to read `x`: invalid zip file");
        let of_build =
            "error: Failed to build `x`\n  cause: Call failed\n  [stderr]\n  Traceback:\n  KeyError: 'A'\nhint: a";
        assert_eq!(installer_error(of_build), "error: Failed to build `x`: KeyError: 'A'");
        let of_conda =
            "error libmamba Could not solve\n  The following\n  └─ x does not exist\ncritical libmamba Could not";
        assert_eq!(installer_error(of_conda), "error libmamba Could not solve: x does not exist");
    }
}

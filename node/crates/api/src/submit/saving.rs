//! The options of a submission that give a job a place and the time to save its work.

use proto::model::job_options::{JobOptions, TimeoutWarning};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{SubmitRequest, parse_array};
use crate::error::ErrorBody;

/// The signals that a job can get as a warning, with their numbers on Linux.
const SIGNALS: [(&str, u8); 8] =
    [("USR1", 10), ("USR2", 12), ("TERM", 15), ("INT", 2), ("HUP", 1), ("QUIT", 3), ("URG", 23), ("XCPU", 24)];
/// Maximum time between SIGTERM and SIGKILL: one day.
const GRACE_MAX_S: u64 = 24 * 3_600;
const PREEMPTIBLE_GRACE_MAX_S: u64 = 600;
/// Maximum length of the path of a checkpoint directory, in bytes.
const PATH_MAX: usize = 1_024;

/// A signal that warns a job before its timeout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalInfo {
    /// Name of the signal, such as `USR1`.
    pub name: String,
    /// Time before the timeout, in seconds.
    pub before_s: u64,
}

/// The name of a signal without `SIG`, or else its number.
#[must_use]
pub fn signal_name(number: u8) -> String {
    SIGNALS.iter().find(|signal| signal.1 == number).map_or_else(|| number.to_string(), |signal| signal.0.to_owned())
}

impl From<TimeoutWarning> for SignalInfo {
    fn from(warning: TimeoutWarning) -> Self {
        Self { name: signal_name(warning.signal), before_s: warning.before_s }
    }
}

impl SignalInfo {
    /// # Errors
    /// The signal is unknown, or its time is not within the timeout.
    pub fn to_warning(&self, timeout_s: u64) -> Result<TimeoutWarning, ErrorBody> {
        let given = self.name.to_uppercase();
        let name = given.strip_prefix("SIG").unwrap_or(&given);
        let Some(&(_, signal)) = SIGNALS.iter().find(|(known, number)| *known == name || number.to_string() == name)
        else {
            let hint = format!("use one of {}", SIGNALS.map(|signal| signal.0).join(", "));
            return Err(ErrorBody::bad_input(format!("{:?} is no signal that can warn a job", self.name), hint));
        };
        if timeout_s == 0 {
            return Err(ErrorBody::bad_input(
                "--signal warns before the timeout, but the job has none",
                "add --timeout",
            ));
        }
        if !(1..timeout_s).contains(&self.before_s) {
            let message = format!("a warning {} s before a timeout of {timeout_s} s is not possible", self.before_s);
            return Err(ErrorBody::bad_input(message, "give --signal a time that is shorter than --timeout"));
        }
        Ok(TimeoutWarning { signal, before_s: self.before_s })
    }
}

impl SubmitRequest {
    /// # Errors
    /// The first invalid option, with a hint.
    pub fn options(&self) -> Result<JobOptions, ErrorBody> {
        if self.grace_s.is_some_and(|grace_s| grace_s > GRACE_MAX_S) {
            return Err(ErrorBody::bad_input("the grace period is longer than a day", "give --grace at most 24h"));
        }
        if self.preemptible && self.on_lost == super::OnLostOption::Fail {
            return Err(ErrorBody::bad_input("a preemptible job may run more than once", "leave out --on-lost fail"));
        }
        if self.preemptible && self.grace_s > Some(PREEMPTIBLE_GRACE_MAX_S) {
            return Err(ErrorBody::bad_input(
                "other jobs wait while a preemptible one saves",
                "give --grace at most 10m",
            ));
        }
        self.check_build()?;
        if !self.resume_args.is_empty() {
            check_takes_arguments(&self.command, "move the line into a script, or test $FNODE_RESTORED in it")?;
        }
        let chdir = self.chdir.as_deref().map(crate::options::values::subdirectory).transpose();
        let writes = self.writes.iter().map(|path| crate::options::values::written_path(path));
        let writes =
            writes.collect::<Result<_, _>>().map_err(|why| ErrorBody::bad_input(format!("--writes: {why}"), ""))?;
        for pattern in &self.metrics {
            crate::options::values::log_pattern(pattern)
                .map_err(|why| ErrorBody::bad_input(format!("--metrics: {why}"), ""))?;
        }
        let paths = self.checkpoint.iter().chain(&self.more_checkpoints).map(|given| checkpoint_path(given));
        let paths = paths.collect::<Result<Vec<_>, _>>()?;
        if paths.iter().map(String::len).sum::<usize>() > 4 * PATH_MAX {
            return Err(ErrorBody::bad_input("--checkpoint names too many paths", "name a directory that has them"));
        }
        let mut options = JobOptions {
            cache: self.cache.then_some(true),
            writes: (!self.writes.is_empty()).then_some(writes),
            files: Some(self.files.clone()).filter(|all| !all.is_empty()),
            metrics: Some(self.metrics.clone()).filter(|all| !all.is_empty()),
            grace_s: self.grace_s,
            lost_after_s: self.lost_after_s,
            chdir: chdir.map_err(|why| ErrorBody::bad_input(format!("--chdir: {why}"), ""))?.filter(|path| path != "."),
            resume_args: Some(self.resume_args.clone()).filter(|all| !all.is_empty()),
            warning: self.signal.as_ref().map(|signal| signal.to_warning(self.timeout_s)).transpose()?,
            extras: Some(self.extras.clone()).filter(|all| !all.is_empty()),
            build_env: Some(self.build_env.clone()).filter(|all| !all.is_empty()),
            shell: (!self.shell.is_empty()).then(|| self.shell.iter().map(Into::into).collect()),
            standard_input: super::Choices::of(&self.env).standard_input,
            array_limit: parse_array(&self.array)?.1,
            ..self.node_options()?
        };
        options.set_saved_paths(&paths, &proto::Manifest::default());
        Ok(options)
    }
}

/// # Errors
/// Further arguments would not reach the program. A shell ignores those after its script.
pub fn check_takes_arguments(command: &[String], remedy: &str) -> Result<(), ErrorBody> {
    match command {
        [] => Err(ErrorBody::bad_input("the job runs the command of its image", "write the whole command after --")),
        [shell, .., option, _]
            if shell.ends_with("sh")
                && option.starts_with('-')
                && !option.starts_with("--")
                && option.ends_with('c') =>
        {
            Err(ErrorBody::bad_input(format!("{shell} {option} would ignore further arguments"), remedy))
        }
        _ => Ok(()),
    }
}

/// The paths of `--checkpoint` as a request has them.
pub(super) fn requested_paths(options: &JobOptions) -> impl Iterator<Item = String> {
    options.given_paths().into_iter().map(|path| proto::model::blob::os_path(&path).to_string_lossy().into_owned())
}

/// The path as a manifest has it, or `.`. A `/` at its end stays, because it shows a directory.
fn checkpoint_path(given: &str) -> Result<String, ErrorBody> {
    if given.contains('*') {
        return Err(ErrorBody::bad_input(
            "--checkpoint takes no patterns",
            "name the directory of the saves, or give --checkpoint .",
        ));
    }
    let parts: Vec<&str> = given.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let is_inside = !given.starts_with(['/', '~']) && !given.is_empty() && !parts.contains(&"..");
    if is_inside && given.len() <= PATH_MAX && !given.contains(char::is_control) {
        let end = if parts.is_empty() {
            "."
        } else if given.ends_with('/') {
            "/"
        } else {
            ""
        };
        return Ok(proto::model::blob::path_text(parts.join("/").as_ref()) + end);
    }
    let message = format!("the checkpoint path {given:?} is not below the directory of the job");
    Err(ErrorBody::bad_input(message, "give a relative path, as in --checkpoint outputs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_directory_is_inside_the_project_however_it_is_typed() {
        for given in ["runs/a", "./runs/a", "runs//a/."] {
            assert_eq!(checkpoint_path(given).unwrap(), "runs/a");
        }
        for given in ["", "/tmp/x", "../x", "a/../..", "~/x", "*.pt", "a\0"] {
            assert!(checkpoint_path(given).is_err(), "{given:?}");
        }
    }

    #[test]
    fn a_warning_needs_a_signal_that_can_be_handled_and_a_longer_timeout() {
        let warning = |name: &str, timeout_s| SignalInfo { name: name.to_owned(), before_s: 60 }.to_warning(timeout_s);
        for name in ["USR1", "sigusr1", "10"] {
            assert_eq!(warning(name, 61).unwrap(), TimeoutWarning { signal: 10, before_s: 60 });
        }
        assert!(warning("KILL", 61).is_err() && warning("USR1", 60).is_err() && warning("USR1", 0).is_err());
    }
}

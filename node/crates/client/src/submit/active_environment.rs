//! The Python environment of the user's shell. `fnode submit --active-env` sends the list of its packages with the job,
//! and commands recommend this option when a job has failed because a package is missing.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use api::job::{JobDetails, JobStatus};
use api::submit::ACTIVE_PACKAGES;
use serde::Deserialize;

use crate::error::CliError;
use crate::report;
use crate::{Client, segment};

#[derive(Debug, Deserialize)]
pub(crate) struct ActiveEnvironment {
    /// Version of Python, such as `3.11`.
    pub python: String,
    /// The requirement of each package. `None` if the package was installed from a local file or directory.
    packages: BTreeMap<String, Option<String>>,
}

impl ActiveEnvironment {
    /// Asks `python3` for its packages. Warns about those that other machines cannot install.
    pub(crate) fn read(dir: &Path) -> Result<Self, CliError> {
        let output = Command::new("python3").args(["-c", include_str!("active_environment.py")]).arg(dir).output();
        let environment: Self = output
            .map_err(|error| error.to_string())
            .and_then(|output| {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let last_line = stderr.lines().last().map(str::to_owned);
                serde_json::from_slice(&output.stdout).map_err(|error| last_line.unwrap_or(error.to_string()))
            })
            .map_err(|why| {
                let what = format!("python3 cannot list its packages ({why})");
                CliError::usage(what, "activate an environment with Python 3.8 or newer")
            })?;
        let local = environment.packages.iter().filter(|(_, requirement)| requirement.is_none());
        let local = local.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        if !local.is_empty() {
            report::note(&format!(
                "warning: the job does not get packages that were installed from local files: {local}; \
                 put their code into the submitted directory"
            ));
        }
        let builds = environment.packages.values().flatten().filter(|line| line.contains('+') && line.contains("=="));
        let builds = builds.map(String::as_str).collect::<Vec<_>>().join(", ");
        if !builds.is_empty() {
            report::note(&format!(
                "warning: the public index has no builds such as {builds}; unless the nodes know their index, \
                 name it with --extra-index-url in a requirements.txt"
            ));
        }
        Ok(environment)
    }

    /// The text of a requirements file with the same packages.
    pub(crate) fn requirements(&self) -> String {
        let lines = self.packages.values().flatten().map(String::as_str).collect::<Vec<_>>().join("\n");
        format!("# Packages of the environment from which the job was submitted.\n{lines}\n")
    }
}

/// If the job has failed without a module of Python, prints what to do.
pub async fn explain_missing(client: &mut Client, job: &JobDetails) {
    if job.line.state != JobStatus::Failed || job.line.array.is_some() {
        return;
    }
    let Some(attempt) = job.attempts.iter().find(|attempt| attempt.counts) else { return };
    // This is only a hint. Without the log, the command has still done its work.
    let Some(tail) = last_lines(client, &job.line.id, 5).await else { return };
    let Some(module) = missing_module(&tail) else { return };
    if module == "fnode" {
        return report::note(
            "the Python package of fnode is called foundations, and every job has it; write: import foundations",
        );
    }
    let version = attempt.runtime_info.as_ref().map_or("", |info| &info.python);
    let python = format!("Python {version}");
    let (python, node) = (python.trim_end(), &attempt.node.name);
    report::note(&match job.environment.as_ref().map(|environment| environment.path.as_str()) {
        None => format!(
            "the job used {python} on node {node}, which has no module {module}; submit it with --active-env \
             to use the packages of your active environment, or list them in requirements.txt"
        ),
        Some(ACTIVE_PACKAGES) => format!(
            "the job used {python} with the packages of your environment, which have no module {module}; \
             install it and submit the job again"
        ),
        Some(file) => format!(
            "the job used {python} with the packages of {file}, which have no module {module}; add its \
             package there, or submit the job with --active-env"
        ),
    });
}

pub async fn last_lines(client: &mut Client, job: &str, count: u32) -> Option<String> {
    let path = format!("/jobs/{}/log?tail={count}", segment(job));
    client
        .get_bytes(&path)
        .await
        .ok()
        .map(|log| String::from_utf8_lossy(&exec::log_marks::without_marks(&log)).into_owned())
}

fn missing_module(log: &str) -> Option<&str> {
    let name = log.rsplit_once(": No module named ")?.1.trim_start_matches('\'');
    name.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '.').next().filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_module_is_found_in_both_messages_of_python() {
        assert_eq!(missing_module("  import a\nModuleNotFoundError: No module named 'a_b.c'\n"), Some("a_b.c"));
        assert_eq!(missing_module("/usr/bin/python3: No module named torch\n"), Some("torch"));
        assert_eq!(missing_module("ValueError: no\n"), None);
    }
}

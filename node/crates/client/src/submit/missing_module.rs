//! Says what to do when a job has failed because a package is missing.

use api::job::{JobDetails, JobStatus};
use api::submit::ACTIVE_PACKAGES;

use crate::report;
use crate::{Client, segment};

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
            "the job used {python} on node {node}, which has no module {module}; install it in your active \
             environment, or list it in requirements.txt"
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

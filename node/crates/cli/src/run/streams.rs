//! The standard streams of `fnode run`: with `-i` and `-t` they are a session, and without them a run says when it has
//! needed one.

use std::io::IsTerminal as _;

use api::error::ErrorCode;
use api::job::session::SHELL_COMMAND;
use api::job::{JobDetails, JobStatus};
use api::submit::SubmitRequest;

use crate::jobs::follow;
use crate::output::say;
use crate::session::shell::attach_to_run;
use client::error::CliError;
use client::submit::active_environment::last_lines;
use client::{Client, segment};

/// Without arguments, these read their program from standard input.
const INTERPRETERS: [&str; 8] = ["bash", "sh", "zsh", "python", "python3", "ipython", "R", "julia"];
/// Number of the last lines of a log that have the notes of its node.
const NOTES_MAX: u32 = 20;

/// Makes the command of a job wait for its client, as that of `fnode shell` does.
pub fn make_session(request: &mut SubmitRequest, is_json: bool) -> Result<(), CliError> {
    let has_ranks = request.node_count.is_some_and(|count| count.max > 1) || request.processes.is_some();
    let refused = [
        (is_json, "--json", "the job has standard output"),
        (request.cache, "--cache", "the cache does not know the input"),
        (request.retries > 0, "--retries", "the input cannot be read again"),
        (has_ranks, "--nodes or --processes", "only one process can have the input"),
        (request.command.is_empty(), "the command of an image", "they need one of their own"),
    ];
    if let Some((_, option, why)) = refused.iter().find(|(is_given, ..)| *is_given) {
        return Err(CliError::usage(format!("-i and -t cannot be used with {option}, because {why}"), "leave one out"));
    }
    request.command.splice(..0, SHELL_COMMAND.map(str::to_owned));
    Ok(())
}

/// Connects to the job until its command ends, and stops it if the user leaves. Returns the job after its end.
pub(super) async fn attend(
    client: &mut Client,
    id: &str,
    wants_terminal: bool,
    is_stopped: &mut bool,
) -> Result<JobDetails, CliError> {
    match attach_to_run(client, id, wants_terminal).await {
        Ok(true) => {}
        Ok(false) => {
            *is_stopped = true;
            say("\nfnode: the job is being stopped, and its files follow");
            stop(client, id).await?;
        }
        Err(error) => {
            let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
            if !job.line.state.is_final() {
                stop(client, id).await?;
                return Err(error);
            }
        }
    }
    let job = follow::interruptible(follow::wait(client, id, None)).await.transpose()?.flatten();
    let job = job.ok_or_else(|| CliError::Start("the job has not ended yet".to_owned()))?;
    let log = last_lines(client, id, NOTES_MAX).await.unwrap_or_default();
    let has_started = job.attempts.iter().any(|attempt| attempt.started_unix_ms.is_some());
    log.lines().filter(|line| !has_started || line.starts_with("fnode: warning: ")).for_each(say);
    Ok(job)
}

pub(super) async fn stop(client: &mut Client, id: &str) -> Result<(), CliError> {
    match client.post::<api::Done>(&format!("/jobs/{}/stop", segment(id)), &()).await {
        // It has ended.
        Err(error) if error.has_code(ErrorCode::Conflict) => Ok(()),
        done => done.map(drop),
    }
}

/// Warns if a job without a session will miss its input. Returns whether it did.
pub(super) fn warn_about_input(command: &[String]) -> bool {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() && rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0) {
        say("fnode: warning: the job gets no standard input; pass it with: fnode run -i");
    } else if matches!(command, [program] if INTERPRETERS.contains(&program.as_str())) {
        say(&format!(
            "fnode: warning: {} gets no input, and ends at once; type into it with: fnode run -it",
            command[0]
        ));
    } else {
        return false;
    }
    true
}

/// Names the option that a job without a session has missed.
pub(super) async fn explain_missing_input(client: &mut Client, job: &JobDetails) {
    // The writer of a pipe may have been slower than the submission.
    if warn_about_input(&[]) || job.line.state != JobStatus::Failed {
        return;
    }
    let log = last_lines(client, &job.line.id, NOTES_MAX).await.unwrap_or_default();
    if log.contains("BdbQuit") || log.contains("(Pdb)") {
        say("fnode: the debugger has no terminal; give it one with: fnode run -it");
    } else if log.contains("EOFError: EOF when reading a line") {
        say("fnode: the job has asked for input; pass it with fnode run -i, or type it with fnode run -it");
    }
}

//! The standard streams of `fnode run`. With `-i` and `-t` they are a session. Otherwise, the job gets a copy of the input
//! (`client::submit::input`), and its log has both outputs (`exec::log_marks`).

use api::error::ErrorCode;
use api::job::JobDetails;
use api::job::session::SHELL_COMMAND;
use api::submit::SubmitRequest;

use crate::follow;
use crate::output::say;
use crate::session::shell::attach_to_run;
use client::error::ClientError;
use client::submit::missing_module::last_lines;
use client::{Client, segment};

/// Number of the last lines of a log that have the notes of its node.
const NOTES_MAX: u32 = 20;

/// Makes the command of a job wait for its client, as that of `fnode shell` does.
pub fn make_session(request: &mut SubmitRequest, is_json: bool) -> Result<(), ClientError> {
    let has_ranks = request.node_count.is_some_and(|count| count.max > 1) || request.processes.is_some();
    let refused = [
        (is_json, "--json", "the job has standard output"),
        (request.cache, "--cache", "the cache does not know the input"),
        (request.retries > 0, "--retries", "the input cannot be read again"),
        (has_ranks, "--nodes or --processes", "only one process can have the input"),
        (request.command.is_empty(), "the command of an image", "they need one of their own"),
    ];
    if let Some((_, option, why)) = refused.iter().find(|(is_given, ..)| *is_given) {
        return Err(ClientError::usage(
            format!("-i and -t cannot be used with {option}, because {why}"),
            "leave one out",
        ));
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
) -> Result<JobDetails, ClientError> {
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
    let job = job.ok_or_else(|| ClientError::Start("the job has not ended yet".to_owned()))?;
    let log = last_lines(client, id, NOTES_MAX).await.unwrap_or_default();
    let has_started = job.attempts.iter().any(|attempt| attempt.started_unix_ms.is_some());
    log.lines().filter(|line| !has_started || line.starts_with("fnode: warning: ")).for_each(say);
    Ok(job)
}

pub(super) async fn stop(client: &mut Client, id: &str) -> Result<(), ClientError> {
    match client.post::<api::Done>(&format!("/jobs/{}/stop", segment(id)), &()).await {
        // It has ended.
        Err(error) if error.has_code(ErrorCode::Conflict) => Ok(()),
        done => done.map(drop),
    }
}

/// Whether standard output and standard error are different files. Otherwise, one pipe keeps the order of their lines.
pub(super) fn are_apart() -> bool {
    match (rustix::fs::fstat(std::io::stdout()), rustix::fs::fstat(std::io::stderr())) {
        (Ok(output), Ok(errors)) => (output.st_dev, output.st_ino) != (errors.st_dev, errors.st_ino),
        _ => true,
    }
}

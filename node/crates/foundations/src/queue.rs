//! Commands for submitted jobs: find, stop, clear the queue, delete.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::AtlasError;
use api::Done;
use api::error::ErrorCode;
use api::job::{JobDetails, JobStatus};
use cli::error::message;
use cli::exit::Exit;
use cli::follow;
use cli::output::{Printer, say};
use client::error::ClientError;
use client::{Client, segment};

/// Maximum time to wait until a job has stopped. A job has some seconds before it is killed, and its end must be
/// written to the log.
const STOPPED_MAX: Duration = Duration::from_secs(60);

/// Finds a job. If there is none, the error has the text of Foundations.
pub(crate) async fn find(client: &mut Client, job: &str, env: &str) -> Result<JobDetails, AtlasError> {
    let route = format!("/jobs/{}", segment(job));
    let found = match client.get(&route).await {
        // The job may just have been submitted on another node.
        Err(error) if error.has_code(ErrorCode::NotFound) => client.get(&format!("{route}?current=1")).await,
        found => found,
    };
    match found {
        Err(error) if error.has_code(ErrorCode::NotFound) => {
            Err(AtlasError::Foundations(format!("Error: Job `{job}` does not exist for environment `{env}`")))
        }
        found => Ok(found?),
    }
}

/// `foundations stop`.
pub(crate) async fn stop(mut client: Client, config: &str, job: &str) -> Result<Exit, AtlasError> {
    let details = find(&mut client, job, config).await?;
    let cannot = |state: &str| AtlasError::Foundations(format!("Error: Job `{job}` is {state} and cannot be stopped"));
    match details.line.state {
        JobStatus::Queued => return Err(cannot("queued")),
        // Foundations showed failed jobs as completed.
        state if state.is_final() => return Err(cannot("completed")),
        _ => {}
    }
    let id = &details.line.id;
    match client.post::<Done>(&format!("/jobs/{}/stop", segment(id)), &()).await {
        // The job has ended in the meantime.
        Err(error) if error.has_code(ErrorCode::Conflict) => return Err(cannot("completed")),
        response => drop(response?),
    }
    match follow::wait(&mut client, id, Some(Instant::now() + STOPPED_MAX)).await? {
        Some(ended) if ended.line.state == JobStatus::Completed => Err(cannot("completed")),
        Some(_) => print(&format!("Stopped running job {job}")),
        None => Err(AtlasError::Foundations(format!("Error stopping job {job}"))),
    }
}

/// `foundations clear-queue`: stops all waiting jobs of all projects that the user may stop, and names the others.
pub(crate) async fn clear(mut client: Client) -> Result<Exit, AtlasError> {
    let mut removed = 0;
    let mut refusals = Vec::new();
    for (id, jobs) in queued(&mut client).await? {
        match client.post::<Done>(&format!("/jobs/{}/stop", segment(&id)), &()).await {
            Ok(_) => removed += jobs,
            // The job has ended in the meantime.
            Err(error) if error.has_code(ErrorCode::Conflict) => {}
            Err(error @ ClientError::Refused(_)) => {
                refusals.push(format!("Job {id} stays in the queue: {}", message(&error)))
            }
            Err(error) => return Err(error.into()),
        }
    }
    print(&format!("Removed {removed} job(s) from queue"))?;
    refusals.iter().for_each(|refusal| say(refusal));
    Ok(if refusals.is_empty() { Exit::Done } else { Exit::Failed })
}

/// The ids of all that waits, each with its number of jobs.
async fn queued(client: &mut Client) -> Result<Vec<(String, u64)>, ClientError> {
    let mut queued = Vec::new();
    for line in client.all_jobs("/jobs", &[("state", "queued"), ("all", "true")]).await? {
        match &line.array {
            None if line.state == JobStatus::Queued => queued.push((line.id, 1)),
            // Some jobs of the array wait while others run.
            Some(counts) if counts.queued > 0 && counts.queued < counts.total => {
                let path = format!("/jobs/{}/members", segment(&line.id));
                let members = client.all_jobs(&path, &[("state", "queued")]).await?;
                queued.extend(members.into_iter().map(|member| (member.id, 1)));
            }
            Some(counts) if counts.queued > 0 => queued.push((line.id, counts.total)),
            _ => {}
        }
    }
    Ok(queued)
}

/// `foundations delete job`.
pub(crate) async fn delete(mut client: Client, config: &str, job: &str) -> Result<Exit, AtlasError> {
    let details = find(&mut client, job, config).await?;
    let state = match details.line.state {
        JobStatus::Queued => Some("queued"),
        JobStatus::Preparing => Some("pending"),
        JobStatus::Running => Some("running"),
        _ => None,
    };
    if let Some(state) = state {
        return Err(AtlasError::Foundations(format!("Error: Job `{job}` has status `{state}` and cannot be deleted")));
    }
    let _: Done = client.delete(&format!("/jobs/{}", segment(&details.line.id))).await?;
    print(&format!("Job {job} successfully deleted"))
}

/// Prints a line to standard output.
pub(crate) fn print(line: &str) -> Result<Exit, AtlasError> {
    Printer::new(false).write_text(&format!("{line}\n"))?;
    Ok(Exit::Done)
}

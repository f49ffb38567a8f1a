//! `fnode job wait`, and `fnode wait --any`, which returns with the first of several jobs.

use futures::future::select_all;
use tokio::time::Instant;

use crate::args::WaitArgs;
use crate::exit::Exit;
use crate::follow::{interruptible, wait_quietly, wait_to_end};
use crate::output::{Printer, say};
use api::job::JobDetails;
use client::error::ClientError;
use client::find_job::find_job;
use client::report::clean;
use client::{Client, segment};

pub(crate) async fn wait(mut client: Client, args: &WaitArgs, output: Printer) -> Result<Exit, ClientError> {
    let late = Exit::Job(args.timeout_code);
    if !args.any {
        return wait_to_end(client, &args.jobs, args.timeout.map(|limit| (limit, late)), args.propagate, output).await;
    }
    let deadline = args.timeout.map(|limit| Instant::now() + limit);
    let Some(first) = interruptible(first_to_end(&mut client, &args.jobs, deadline)).await else {
        return Ok(Exit::Interrupted);
    };
    let Some(job) = first? else {
        say("fnode: none of the jobs has ended in time, and they continue");
        return Ok(late);
    };
    if !output.is_json() && !job.line.name.is_empty() {
        say(&format!("fnode: {} has ended first", clean(&job.line.name, &[])));
    }
    wait_to_end(client, &[job.line.id], None, args.propagate, output).await
}

/// `None` if the deadline passes first.
async fn first_to_end(
    client: &mut Client,
    names: &[String],
    deadline: Option<Instant>,
) -> Result<Option<JobDetails>, ClientError> {
    let mut jobs = Vec::new();
    for name in names {
        let id = find_job(client, name).await?;
        jobs.push(client.get::<JobDetails>(&format!("/jobs/{}", segment(&id))).await?);
    }
    if let Some(job) = jobs.iter().filter(|job| job.line.state.is_final()).min_by_key(|job| job.line.ended_unix_ms) {
        return Ok(Some(job.clone()));
    }
    let waits = jobs.iter().map(|job| {
        let mut client = client.another();
        Box::pin(async move { wait_quietly(&mut client, &job.line.id, deadline).await })
    });
    select_all(waits).await.0
}

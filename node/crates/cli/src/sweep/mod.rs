//! `fnode sweep …`. This file has the commands that change a sweep, and the one by which a trial reports.
//!
//! `file.rs` reads the file of a sweep, and `start.rs` submits it. `overview.rs` and `chart.rs` describe a sweep,
//! `watch.rs` follows it to its end, and `trials.rs` lists and exports its trials.

mod chart;
pub(super) mod file;
mod overview;
pub(super) mod start;
mod trials;
mod watch;

use comfy_table::Cell;
use hyper::Method;
use serde::Serialize;

use super::args::{SweepCommand, SweepExtendArgs, SweepListArgs, SweepReportArgs, SweepResumeArgs};
use super::exit::Exit;
use super::output::{Printer, print_done, say, table};
use crate::follow::{is_passing, reconnect};
use crate::output::time::{ago, now_unix_ms};
use api::Done;
use api::job::JobDetails;
use api::levers::SweepChange;
use api::sweep::{
    Decision, ExtendRequest, ReportRequest, ReportResponse, ResumeRequest, SweepDetails, SweepLine, Sweeps,
};
use client::error::ClientError;
use client::submit::changes;
use client::submit::prepare::WorkKind;
use client::{Client, segment};
use overview::Overview;

/// Number of times to repeat a report because the daemon was restarted.
const REPEATS_MAX: u32 = 3;

pub(super) async fn sweep(mut client: Client, command: SweepCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        SweepCommand::Start(args) => start::start(client, &args, output).await,
        SweepCommand::List(args) => list(client, &args, output).await,
        SweepCommand::Show(args) if args.watch => watch::watch(client, &args.name.sweep, output).await,
        SweepCommand::Show(args) => {
            let sweep = details(&mut client, &args.name.sweep).await?;
            let overview = Overview::read(&mut client, sweep).await?;
            output.finish(&overview.sweep, |_| overview.text(output))
        }
        SweepCommand::Trials(args) => trials::list(client, &args, output).await,
        SweepCommand::Best(args) => trials::best(client, &args, output).await,
        SweepCommand::Wait(args) => watch::wait(client, &args.name.sweep, args.timeout, output).await,
        SweepCommand::Edit { sweep, max_concurrent } => {
            let path = format!("/sweeps/{}", segment(&sweep));
            print_done(&client.json(Method::PATCH, &path, Some(&SweepChange { max_concurrent })).await?, output)
        }
        SweepCommand::Pause(args) => print_done(&change(&mut client, &args.sweep, "pause", &()).await?, output),
        SweepCommand::Stop(args) => print_done(&change(&mut client, &args.sweep, "stop", &()).await?, output),
        SweepCommand::Delete(args) => {
            let jobs = vec![details(&mut client, &args.sweep).await?.line.id];
            let args = crate::args::DeleteArgs { jobs, condition: None, files: None, yes: args.yes };
            super::jobs::tidying::delete(client, &args, output).await
        }
        SweepCommand::Resume(args) => resume(client, &args, output).await,
        SweepCommand::Extend(args) => extend(client, &args, output).await,
        SweepCommand::Export(args) => trials::export(client, &args, output).await,
        SweepCommand::Report(args) => report(client, &args, output).await,
    }
}

/// Finds a sweep by its id, a prefix or its name. Later requests of a command use the id, because a newer sweep may get
/// the same name.
async fn details(client: &mut Client, sweep: &str) -> Result<SweepDetails, ClientError> {
    client.get(&format!("/sweeps/{}", segment(sweep))).await
}

async fn change(client: &mut Client, sweep: &str, verb: &str, request: &impl Serialize) -> Result<Done, ClientError> {
    client.post(&format!("/sweeps/{}/{verb}", segment(sweep)), request).await
}

/// The word that the API uses for a state or a decision.
fn word(value: impl Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// The array that ends last.
fn last_round(sweep: &SweepDetails) -> &str {
    sweep.rounds.last().unwrap_or(&sweep.line.id)
}

async fn list(mut client: Client, args: &SweepListArgs, output: Printer) -> Result<Exit, ClientError> {
    let query = args.of.query(&mut client, &[("limit", args.limit.to_string())]).await?;
    let sweeps: Sweeps = client.get(&format!("/sweeps{query}")).await?;
    let row = |sweep: &SweepLine| {
        vec![
            Cell::new(&sweep.id),
            Cell::new(&sweep.name),
            Cell::new(&sweep.project),
            Cell::new(&sweep.user),
            output.cell(&word(sweep.state), overview::state_colour(sweep.state)),
            Cell::new(overview::method(sweep)),
            Cell::new(format!("{}/{}", overview::ended(sweep.trials), sweep.trials.total)),
            Cell::new(sweep.best.as_ref().map(|best| overview::result(sweep, best)).unwrap_or_default()),
            Cell::new(ago(sweep.submitted_unix_ms, now_unix_ms())),
        ]
    };
    let titles = ["sweep", "name", "project", "user", "state", "search", "trials", "best", "age"];
    output.print(&sweeps, |sweeps| match sweeps.sweeps.as_slice() {
        [] => "no sweeps; start one with: fnode sweep start FILE".to_owned(),
        sweeps => table(&titles, sweeps.iter().map(row)),
    })?;
    if sweeps.sweeps.len() == args.limit as usize && !output.is_json() {
        say("fnode: there may be more sweeps; show them with --limit, or choose a --project");
    }
    Ok(Exit::Done)
}

async fn resume(mut client: Client, args: &SweepResumeArgs, output: Printer) -> Result<Exit, ClientError> {
    let sweep = details(&mut client, &args.name.sweep).await?;
    let (options, job) = changed_trials(&mut client, &sweep, &args.options, args.fresh.as_deref(), output).await?;
    let mut request = ResumeRequest { failed: args.failed, restart: args.restart, options, ..ResumeRequest::default() };
    if args.fresh.is_some() {
        (request.bundle, request.environment, request.checkout) = (job.bundle, job.environment, job.checkout);
    }
    let done = change(&mut client, &sweep.line.id, "resume", &request).await?;
    watch::announce(client, &sweep.line.id, (&done, &done.done), args.then, output).await
}

async fn extend(mut client: Client, args: &SweepExtendArgs, output: Printer) -> Result<Exit, ClientError> {
    let sweep = details(&mut client, &args.name.sweep).await?;
    let (options, _) = changed_trials(&mut client, &sweep, &args.options, None, output).await?;
    let (request, sweep) =
        (ExtendRequest { trials: Some(args.trials), options, ..ExtendRequest::default() }, sweep.line);
    let done = change(&mut client, &sweep.id, "extend", &request).await?;
    watch::announce(client, &sweep.id, (&done, &done.done), args.then, output).await
}

/// The options that change for the next round, and the job of its trials.
async fn changed_trials(
    client: &mut Client,
    sweep: &SweepDetails,
    given: &api::options::Options,
    dir: Option<&std::path::Path>,
    output: Printer,
) -> Result<(Vec<String>, api::submit::SubmitRequest), ClientError> {
    let mut job = changes::asked_for(&client.get::<JobDetails>(&format!("/jobs/{}", last_round(sweep))).await?)?;
    Ok((changes::change(client, &mut job, given, dir, WorkKind::Sweep, output.is_json()).await?.words(), job))
}

async fn report(mut client: Client, args: &SweepReportArgs, output: Printer) -> Result<Exit, ClientError> {
    let request = ReportRequest { step: args.step, value: Some(args.value), best: None, mean: None, log: true };
    let response = match std::env::var("FNODE_JOB_ID").ok().filter(|job| !job.is_empty()) {
        Some(job) => send_report(&mut client, &job, &request).await?,
        // The user tries the script by hand.
        None => ReportResponse { decision: Decision::Continue, next_step: None, is_complete: false },
    };
    output.finish(&response, |response| word(response.decision))
}

/// A trial outlives the daemon, so it waits for the next one.
async fn send_report(client: &mut Client, job: &str, request: &ReportRequest) -> Result<ReportResponse, ClientError> {
    let mut repeats = 0;
    loop {
        match client.post(&format!("/jobs/{}/reports", segment(job)), request).await {
            Err(error) if is_passing(&error) && repeats < REPEATS_MAX => reconnect(client, error).await?,
            response => return response,
        }
        repeats += 1;
    }
}

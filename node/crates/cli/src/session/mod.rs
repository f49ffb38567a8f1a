//! `fnode exec`, and what it shares with `shell.rs`, `forward.rs` and `ssh.rs`: waiting for a job and entering it.
//! `relay.rs` connects a session to the standard streams of this process.

pub(crate) mod forward;
mod relay;
pub(crate) mod shell;
pub(crate) mod ssh;

use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::job::session::{PROTOCOL, SessionRequest};
use api::job::{JobDetails, JobStatus};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::args::ExecArgs;
use super::exit::Exit;
use super::output::say;
use crate::follow;
use crate::follow::how;
use crate::follow::waits::FetchLine;
use client::error::{ClientError, plain};
use client::find_job::{find_job, find_work};
use client::{Client, segment};
use relay::{Relay, SessionEnd};

/// A job that was just submitted is queued for a moment, and the end of a job takes a moment to arrive.
const MOMENT: Duration = Duration::from_secs(2);
const LOOK_MIN: Duration = Duration::from_millis(10);
const LOOK_MAX: Duration = Duration::from_millis(500);

type SessionStream = TokioIo<Upgraded>;

pub(crate) async fn exec(mut client: Client, args: ExecArgs) -> Result<Exit, ClientError> {
    let id = find_started(&mut client, &args.job).await?;
    let relay = Relay::new(args.tty || (!args.no_tty && relay::has_terminal()));
    let (command, terminal) = (args.command, relay.terminal());
    let request = SessionRequest { command, terminal, debug: args.debug, rank: args.rank, ..SessionRequest::default() };
    let exit = run(&mut client, &id, &request, relay).await?;
    if args.debug && matches!(exit, Exit::Job(1..)) && may_be_traced(&mut client, &id).await? {
        say(
            "fnode: --cache traces this job, so no debugger can attach to it; use py-spy with --nonblocking, or submit the job with --no-trace",
        );
    }
    Ok(exit)
}

async fn may_be_traced(client: &mut Client, id: &str) -> Result<bool, ClientError> {
    let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
    let has = |option: &str| job.options.iter().any(|word| word == option);
    Ok(has("--cache") && !has("--no-trace"))
}

/// Runs a session that ends with its connection.
async fn run(client: &mut Client, id: &str, request: &SessionRequest, mut relay: Relay) -> Result<Exit, ClientError> {
    let stream = open(client, id, request).await?;
    // The terminal must be restored before this process exits. Without one, `nohup` must keep its effect.
    let mut ends = request.terminal.is_some().then(EndSignals::handle).transpose()?;
    let end = match &mut ends {
        Some(ends) => tokio::select! {
            end = relay.run(stream) => end?,
            exit = ends.next() => return Ok(exit),
        },
        None => relay.run(stream).await?,
    };
    match end {
        SessionEnd::Exited(code) => Ok(Exit::Job(code)),
        SessionEnd::Left => Ok(Exit::Interrupted),
        SessionEnd::Lost => Err(explain_loss(client, id).await),
    }
}

async fn open(client: &Client, id: &str, request: &SessionRequest) -> Result<SessionStream, ClientError> {
    client.switch(PROTOCOL, &format!("/jobs/{}/sessions", segment(id)), request).await
}

/// The id of the job or workspace that the user means. The daemon explains why it cannot be entered, if it is still queued.
async fn find_started(client: &mut Client, given: &str) -> Result<String, ClientError> {
    let mut id = find_job(client, given).await?;
    if id.parse::<proto::JobId>().is_err() {
        // No job has this name.
        id = find_work(client, given, "kind=workspace").await?.jobs.pop().unwrap_or(id);
    }
    Ok(wait_for_start(client, &id, MOMENT).await?.line.id)
}

/// Waits while the job is being prepared, and at most `queued_max` while it is queued.
async fn wait_for_start(client: &mut Client, id: &str, queued_max: Duration) -> Result<JobDetails, ClientError> {
    let (began, mut said) = (Instant::now(), String::new());
    let line = FetchLine;
    loop {
        let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
        let news = match job.line.state {
            JobStatus::Queued if began.elapsed() < queued_max => format!("is queued: {}", job.line.reason),
            JobStatus::Preparing if job.line.array.is_none() => "is getting its files and packages".to_owned(),
            _ => return Ok(job),
        };
        // Reasons may contain times, which change all the time.
        let kind = news.replace(|c: char| c.is_ascii_digit(), "");
        if began.elapsed() >= MOMENT && kind != said {
            FetchLine::clear();
            say(&format!("fnode: job {} {news}", job.line.id));
            said = kind;
        }
        line.show(&job);
        sleep((began.elapsed() / 8).clamp(LOOK_MIN, LOOK_MAX)).await;
    }
}

async fn explain_loss(client: &mut Client, id: &str) -> ClientError {
    match tokio::time::timeout(2 * MOMENT, follow::wait(client, id, Some(Instant::now() + MOMENT))).await {
        Ok(Ok(Some(job))) => ended(&job),
        _ => refusal(format!("the connection to job {id} was lost"), "see fnode job show, and try again"),
    }
}

fn ended(job: &JobDetails) -> ClientError {
    refusal(format!("job {} {}", job.line.id, how(job)), &format!("see fnode logs {}", job.line.id))
}

fn refusal(message: String, hint: &str) -> ClientError {
    ClientError::Refused(ErrorBody::new(ErrorCode::Conflict, message, hint))
}

fn handle(kind: SignalKind) -> Result<Signal, ClientError> {
    signal(kind).map_err(|error| ClientError::Start(format!("cannot handle signals: {}", plain(&error))))
}

/// The signals that come when the terminal is closed, or when this process is asked to exit.
struct EndSignals {
    hangup: Signal,
    terminate: Signal,
}

impl EndSignals {
    fn handle() -> Result<Self, ClientError> {
        Ok(Self { hangup: handle(SignalKind::hangup())?, terminate: handle(SignalKind::terminate())? })
    }

    /// The exit code that shells report for the signal.
    async fn next(&mut self) -> Exit {
        tokio::select! {
            _ = self.hangup.recv() => Exit::Job(129),
            _ = self.terminate.recv() => Exit::Job(143),
        }
    }
}

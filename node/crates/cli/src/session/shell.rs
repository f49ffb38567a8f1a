//! `fnode shell`: submits a job that is a shell, and connects the terminal to it. After a lost connection, it connects
//! again.

use std::time::Duration;

use api::Done;
use api::error::ErrorCode;
use api::job::JobStatus;
use api::job::session::{SHELL_COMMAND, SessionKind, SessionRequest};
use tokio::time::{Instant, sleep};

use super::relay::{self, Relay, SessionEnd};
use super::{EndSignals, LOOK_MAX, MOMENT, SessionStream, ended, explain_loss, open, wait_for_start};
use crate::args::{ShellArgs, SubmitArgs};
use crate::exit::Exit;
use crate::follow::{interruptible, is_passing};
use crate::output::say;
use crate::submit::submit_job;
use client::error::ClientError;
use client::find_job::find_job;
use client::options::of_values;
use client::{Client, segment};

/// A shell waits as long for its client.
const RECONNECT_MAX: Duration = Duration::from_secs(300);

pub(crate) async fn shell(mut client: Client, args: ShellArgs) -> Result<Exit, ClientError> {
    if args.attach.is_some() && !args.options.is_empty() {
        return Err(ClientError::usage("--attach cannot be used with the options of a new shell", "leave them out"));
    }
    let id = match &args.attach {
        Some(job) => find_job(&mut client, job).await?,
        None => submit(&mut client, args).await?,
    };
    let (mut ends, mut stopper) = (EndSignals::handle()?, client.another());
    let end = tokio::select! {
        biased;
        exit = ends.next() => Err(exit),
        end = attach(&mut client, &id) => end.transpose().ok_or(Exit::Interrupted),
    };
    match end {
        Ok(end) => end,
        // Nobody will use the shell, so it must not keep its resources. `--attach` may have named any job.
        Err(exit) => {
            let path = format!("/jobs/{}", segment(&id));
            if api::job::session::is_shell(&stopper.get::<api::job::JobDetails>(&path).await?.line.command) {
                stopper.post::<Done>(&format!("{path}/stop"), &()).await?;
            }
            Ok(exit)
        }
    }
}

async fn submit(client: &mut Client, args: ShellArgs) -> Result<String, ClientError> {
    let mut options = of_values([("name", "shell"), ("on-lost", "fail")])?.then(&args.options);
    if args.dir.is_none() {
        options.request().check_files().map_err(ClientError::Refused)?;
        options = options.then(&of_values([("no-bundle", "true")])?);
    }
    let command = SHELL_COMMAND.map(str::to_owned).into_iter().chain(args.command).collect();
    let args = SubmitArgs { dir: args.dir, command, options, ..SubmitArgs::default() };
    let answer = submit_job(client, &args, false).await?.answer;
    if !answer.warning.is_empty() {
        say(&format!("fnode: warning: {}", answer.warning));
    }
    if let Some(explanation) = answer.explanation.filter(|_| answer.state == JobStatus::Queued) {
        say(&format!("fnode: job {} is queued: {}", answer.id, explanation.summary));
    }
    Ok(answer.id)
}

/// `None` if the user has pressed Ctrl-C while there was no connection.
async fn attach(client: &mut Client, id: &str) -> Result<Option<Exit>, ClientError> {
    let (mut relay, number, mut is_first) = (Relay::new(relay::has_terminal()), rand::random(), true);
    loop {
        let Some(connected) = interruptible(connect(client, id, &relay, number)).await else { return Ok(None) };
        let (stream, node) = connected?;
        if std::mem::take(&mut is_first) && relay::has_terminal() {
            say(&format!("fnode: job {id} runs on {node}; it ends when you exit"));
        }
        match relay.run(stream).await? {
            SessionEnd::Exited(code) => return Ok(Some(Exit::Job(code))),
            SessionEnd::Left if relay::has_terminal() => {
                say(&format!("\nfnode: the shell waits for five minutes; continue it with: fnode shell --attach {id}"));
                return Ok(Some(Exit::Interrupted));
            }
            SessionEnd::Left => return Ok(None),
            SessionEnd::Lost if relay::has_terminal() => say(""),
            SessionEnd::Lost => return Err(explain_loss(client, id).await),
        }
    }
}

/// Connects the standard streams to the job of `fnode run -i`, until its command ends. Returns false if the user has left
/// before.
pub(crate) async fn attach_to_run(client: &mut Client, id: &str, wants_terminal: bool) -> Result<bool, ClientError> {
    let mut relay = Relay::new(wants_terminal);
    let number = rand::random();
    loop {
        let Some(connected) = interruptible(connect(client, id, &relay, number)).await else { return Ok(false) };
        match relay.run(connected?.0).await? {
            SessionEnd::Exited(_) => return Ok(true),
            SessionEnd::Left => return Ok(false),
            SessionEnd::Lost if wants_terminal => say(""),
            SessionEnd::Lost => return Err(explain_loss(client, id).await),
        }
    }
}

/// Returns the connection and the name of the node.
async fn connect(
    client: &mut Client,
    id: &str,
    relay: &Relay,
    number: u32,
) -> Result<(SessionStream, String), ClientError> {
    let (mut failing_since, mut is_explained) = (None, false);
    loop {
        let error = match wait_for_start(client, id, Duration::MAX).await {
            Ok(job) if job.line.state.is_final() => return Err(ended(&job)),
            Ok(job) => {
                let (kind, terminal) = (SessionKind::Shell, relay.terminal());
                let request = SessionRequest { kind, terminal, client: number, ..SessionRequest::default() };
                match open(client, id, &request).await {
                    Ok(stream) => return Ok((stream, job.line.node.map(|node| node.name).unwrap_or_default())),
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        if error.has_code(ErrorCode::Conflict) {
            // The job may have ended just now.
            let job = wait_for_start(client, id, Duration::ZERO).await?;
            return Err(if job.line.state.is_final() { ended(&job) } else { error });
        }
        let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
        // A daemon that shuts down reports its closed store as an internal error.
        let may_pass = error.has_code(ErrorCode::Unreachable) || error.has_code(ErrorCode::Internal);
        if failing_for > RECONNECT_MAX || !(may_pass || is_passing(&error)) {
            return Err(error);
        }
        if failing_for > MOMENT && !std::mem::replace(&mut is_explained, true) {
            say(&format!("fnode: waiting for the shell, Ctrl-C ends it: {error}"));
        }
        sleep((failing_for / 4).clamp(LOOK_MAX / 10, 4 * LOOK_MAX)).await;
    }
}

//! Follows the output of a job, waits for its end, and receives events of the cluster. Ctrl-C ends the command at
//! once, and the job continues. If the daemon restarts, the command reconnects and no output is lost.

pub(crate) mod waits;

use std::collections::BTreeMap;
use std::future::pending;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use exec::log_marks::{JobStream, LogSplitter, without_marks};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::Serialize;
use tokio::time::Instant;

use crate::args::LogsArgs;
use crate::exit::Exit;
use crate::follow::waits::{FetchLine, explain_waits};
use crate::output::notes::NoteFilter;
use crate::output::{Printer, say, write_out};
use api::error::ErrorCode;
use api::http::{ATTEMPT_HEADER, OFFSET_HEADER};
use api::job::{AttemptInfo, JobDetails, JobLine, JobStatus};
use client::error::ClientError;
use client::find_job::find_job;
use client::submit::missing_module::explain_missing;
use client::{Client, query, segment};

/// Maximum time to wait for the daemon. It is enough for an upgrade by hand.
const RECONNECT_MAX: Duration = Duration::from_mins(15);
/// A killed daemon is back within this time, because its runner starts it again. A longer wait is announced.
const RECONNECT_QUIETLY: Duration = Duration::from_secs(5);
/// Interval between two attempts to connect.
const RECONNECT_EVERY: Duration = Duration::from_millis(200);
/// Maximum duration of a request for the end of a job, in seconds. It is then repeated. The answer shows if files
/// wait for room.
const WAIT_S: u64 = 5;

/// Where to start reading a log.
#[derive(Clone, Debug, Default)]
pub struct LogStart {
    pub(crate) tail: u64,
    pub(crate) since_unix_ms: u64,
    pub(crate) attempt: String,
    pub(crate) rank: u32,
    /// Whether the errors of the job and the lines of the node go to standard error.
    pub(crate) separates_notes: bool,
    /// Whether standard output goes to a file or a program, without the errors.
    pub(crate) is_data: bool,
}

/// A part of a log as JSON.
#[derive(Serialize)]
struct LogLine<'a> {
    log: &'a str,
}

/// A function that is called once, before the first output of a job.
pub(crate) type Begun<'a> = &'a mut dyn FnMut() -> Result<(), ClientError>;

/// A job that was followed to its end.
pub struct Followed {
    pub job: JobDetails,
    /// Whether the output ended without a line break.
    pub is_line_open: bool,
}

/// The current position in a log.
#[derive(Default)]
struct LogPosition {
    /// The attempt that is being read. Empty at the start.
    attempt: String,
    offset: u64,
    /// The last attempt that has been read completely.
    read: String,
    /// How far each earlier attempt was read. One that survives an outage is read again from there.
    offsets: BTreeMap<String, u64>,
    /// The first bytes of an incomplete character. Only JSON output needs this.
    carried: Vec<u8>,
    /// Whether the last output had no line break at the end.
    is_line_open: bool,
    notes: Option<NoteFilter>,
    streams: LogSplitter,
}

/// Server-sent events of the cluster. Only their arrival is used.
pub(crate) struct EventLines(Incoming);

impl EventLines {
    pub(crate) async fn open(mut client: Client) -> Result<Self, ClientError> {
        let response = client.open("/events").await?;
        Ok(Self(response.into_body()))
    }

    /// Waits for the next event. Never returns if the connection has failed.
    pub(crate) async fn next(&mut self) {
        loop {
            match self.0.frame().await {
                Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.starts_with(b":")) => {}
                Some(Ok(_)) => return,
                _ => pending().await,
            }
        }
    }
}

pub async fn logs(mut client: Client, args: &LogsArgs, output: Printer) -> Result<Exit, ClientError> {
    let start = LogStart {
        tail: args.tail.unwrap_or(0),
        since_unix_ms: args.since.unwrap_or(0),
        attempt: args.attempt.clone().unwrap_or_default(),
        rank: args.rank,
        ..LogStart::default()
    };
    let id = find_job(&mut client, &args.job).await?;
    let job: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    let awaits_restart = args.attempt.is_none() && is_lost_and_waits(&job);
    if awaits_restart || (args.attempt.is_none() && args.tail.is_none()) {
        print_earlier_logs(&mut client, &job, &start, output).await?;
    }
    if args.follow {
        let watcher = client.another();
        let followed = async {
            let mut begun = || Ok(());
            tokio::select! {
                followed = follow(&mut client, &job.line.id, &start, output, &mut begun) => followed,
                never = explain_waits(watcher, &job.line.id), if job.line.state == JobStatus::Queued => match never {},
            }
        };
        return match interruptible(followed).await {
            Some(followed) => {
                let Followed { job, is_line_open } = followed?;
                say_failure(&mut client, &job, is_line_open, output).await;
                Ok(Exit::Done)
            }
            None => Ok(detached(&job.line.id)),
        };
    }
    let mut position = LogPosition::default();
    let is_there = !awaits_restart && print_log(&mut client, &job.line.id, &start, &mut position, None, output).await?;
    let lost_at = lost_at(&job, &start.attempt).filter(|_| position.offset == 0);
    let why = match (job.line.state, lost_at, start.since_unix_ms) {
        _ if awaits_restart => "waits for its next attempt; see why with: fnode job explain".to_owned(),
        (_, Some(node), _) => format!("was lost together with its node {node}, and so was its output"),
        _ if is_there => {
            if start.attempt.is_empty() {
                say_failure(&mut client, &job, position.is_line_open, output).await;
            }
            return Ok(Exit::Done);
        }
        (JobStatus::Queued, ..) if job.attempts.is_empty() => {
            "has not started; see why with: fnode job explain".to_owned()
        }
        (_, _, 1..) => "has no output in that time".to_owned(),
        _ => "has no output".to_owned(),
    };
    if !output.is_json() {
        say(&format!("fnode: job {} {why}", job.line.id));
    }
    Ok(Exit::Done)
}

/// Whether the last attempt was lost, and the next one has not started. All attempts are then earlier ones.
fn is_lost_and_waits(job: &JobDetails) -> bool {
    let ending = job.attempts.last().and_then(|last| last.ending.as_ref());
    matches!(job.line.state, JobStatus::Queued | JobStatus::Preparing) && ending.is_some_and(|it| it.reason.is_lost())
}

/// Prints the logs of the attempts before the one that counts, so that a resumed job has one history. Standard error
/// gets a line about the end of each.
async fn print_earlier_logs(
    client: &mut Client,
    job: &JobDetails,
    start: &LogStart,
    output: Printer,
) -> Result<(), ClientError> {
    let last = || job.attempts.iter().rposition(|attempt| !attempt.is_superseded);
    let running = || job.attempts.iter().rposition(|it| it.started_unix_ms.is_some() && it.ending.is_none());
    let main = job.attempts.iter().position(|attempt| attempt.counts).or_else(running).or_else(last).unwrap_or(0);
    let earlier = if is_lost_and_waits(job) { job.attempts.len() } else { main };
    for attempt in
        job.attempts[..earlier].iter().filter(|attempt| attempt.started_unix_ms.is_some() && !attempt.is_superseded)
    {
        let (start, mut position) = (LogStart { attempt: attempt.id.clone(), ..start.clone() }, LogPosition::default());
        let rest = match print_log(client, &job.line.id, &start, &mut position, None, output).await {
            Err(ClientError::Refused(body)) => format!("; {}", body.message),
            Ok(false) => continue,
            Ok(true)
                if attempt.log_bytes.is_none()
                    && attempt.ending.iter().any(|it| it.reason == api::ending::EndReason::NodeDown) =>
            {
                "; its output after the last checkpoint comes back with that node".to_owned()
            }
            printed => printed.map(|_| String::new())?,
        };
        if !output.is_json() {
            write_out(if position.is_line_open { b"\n" } else { b"" })?;
            let ending = attempt.ending.as_ref().map_or("still runs", |ending| &ending.text);
            say(&format!("fnode: attempt {} on {}: {ending}{rest}", attempt.id, attempt.node.name));
        }
    }
    Ok(())
}

/// Prints why a job failed. The log often ends without the reason, for example if the kernel killed the process.
async fn say_failure(client: &mut Client, job: &JobDetails, is_line_open: bool, output: Printer) {
    if job.line.state != JobStatus::Failed || output.is_json() {
        return;
    }
    let line_break = if is_line_open && std::io::stdout().is_terminal() { "\n" } else { "" };
    say(&format!("{line_break}fnode: job {} {}", job.line.id, how(job)));
    explain_missing(client, job).await;
}

/// The node of the requested attempt if its log was lost with that node. Without `attempt`, this is the attempt that
/// decided the result.
fn lost_at<'a>(job: &'a JobDetails, attempt: &str) -> Option<&'a str> {
    let is_requested = |info: &&AttemptInfo| if attempt.is_empty() { info.counts } else { info.id == attempt };
    let requested = job.attempts.iter().find(is_requested)?;
    let is_lost = requested.ending.as_ref().is_some_and(|ending| ending.reason.is_lost());
    (is_lost && requested.log_bytes.is_none()).then_some(requested.node.name.as_str())
}

/// Follows a job that was just submitted. The exit code depends on the result of the job.
pub(crate) async fn follow_to_end(
    mut client: Client,
    id: &str,
    start: &LogStart,
    propagate: bool,
    output: Printer,
) -> Result<Exit, ClientError> {
    let Some(followed) = follow_to_record(&mut client, id, start, output, &mut || Ok(())).await? else {
        return Ok(Exit::Interrupted);
    };
    let job = followed.job;
    if output.is_json() {
        output.print_json_line(&job)?;
    } else {
        say(&format!("fnode: job {id} {}", how(&job)));
        explain_missing(&mut client, &job).await;
    }
    Ok(exit_of(&job, propagate))
}

/// Prints the output of a job until it ends, and calls `begun` before the first output. `None` if Ctrl-C was pressed.
/// A message then says that the job continues.
pub async fn follow_to_record(
    client: &mut Client,
    id: &str,
    start: &LogStart,
    output: Printer,
    begun: Begun<'_>,
) -> Result<Option<Followed>, ClientError> {
    match interruptible(follow(client, id, start, output, begun)).await {
        None => {
            detached(id);
            Ok(None)
        }
        // The log may be on an unreachable node, but the result of the job is still known.
        Some(Err(error)) if error.has_code(ErrorCode::Unreachable) => {
            let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
            if !job.line.state.is_final() {
                return Err(error);
            }
            say(&format!("fnode: {}", crate::error::message(&error)));
            Ok(Some(Followed { job, is_line_open: false }))
        }
        Some(followed) => followed.map(Some),
    }
}

/// Waits for jobs and prints the result of each. The exit code depends on their results, or is that of `limit`.
pub(crate) async fn wait_to_end(
    mut client: Client,
    ids: &[String],
    limit: Option<(Duration, Exit)>,
    propagate: bool,
    output: Printer,
) -> Result<Exit, ClientError> {
    let deadline = limit.map(|(limit, _)| Instant::now() + limit);
    let mut exit = Exit::Done;
    for id in ids {
        let (id, waited) = match find_job(&mut client, id).await {
            Ok(id) => match interruptible(wait(&mut client, &id, deadline)).await {
                Some(waited) => (id, waited),
                None => return Ok(detached(&id)),
            },
            Err(error) => (id.clone(), Err(error)),
        };
        if ids.len() > 1
            && let Err(error @ ClientError::Refused(_)) = &waited
        {
            say(&format!("fnode: {}", crate::error::message(error)));
            exit = if exit == Exit::Done { Exit::Failed } else { exit };
            continue;
        }
        let Some(job) = waited? else {
            say(&format!("fnode: job {id} has not ended in time and continues; wait for it with: fnode job wait {id}"));
            return Ok(limit.map_or(Exit::Failed, |(_, exit)| exit));
        };
        if output.is_json() {
            if ids.len() == 1 { output.print_json(&job)? } else { output.print_json_line(&job)? }
        } else {
            output.write_text(&format!("job {} {}\n", job.line.id, how(&job)))?;
            explain_missing(&mut client, &job).await;
        }
        if exit == Exit::Done {
            exit = exit_of(&job, propagate);
        }
    }
    Ok(exit)
}

/// Waits for the end of a job. `None` if the deadline passes first.
pub async fn wait(client: &mut Client, id: &str, deadline: Option<Instant>) -> Result<Option<JobDetails>, ClientError> {
    FetchLine.during(client.another(), id, wait_quietly(client, id, deadline)).await
}

pub(crate) async fn wait_quietly(
    client: &mut Client,
    id: &str,
    deadline: Option<Instant>,
) -> Result<Option<JobDetails>, ClientError> {
    let mut is_explained = false;
    loop {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let seconds = left.map_or(WAIT_S, |left| left.as_secs().clamp(1, WAIT_S));
        // In a job, the client itself waits for a daemon that restarts.
        let limit = left.filter(|_| client.is_in_job()).map_or(Duration::MAX, |left| left + RECONNECT_QUIETLY);
        let route = format!("/jobs/{}/wait?timeout_s={seconds}", segment(id));
        let Ok(response) = tokio::time::timeout(limit, client.get::<JobDetails>(&route)).await else { return Ok(None) };
        match response {
            Ok(job) if job.line.state.is_final() => return Ok(Some(job)),
            Ok(job) if job.line.waits_for_storage && !std::mem::replace(&mut is_explained, true) => {
                say(&format!("fnode: still waiting: {}", job.line.reason));
            }
            Err(error) if !is_passing(&error) => return Err(error),
            _ if left.is_some_and(|left| left.is_zero()) => return Ok(None),
            Ok(_) => {}
            Err(error) => match tokio::time::timeout(left.unwrap_or(Duration::MAX), reconnect(client, error)).await {
                Ok(reconnected) => reconnected?,
                Err(_) => return Ok(None),
            },
        }
    }
}

/// Prints the output of all attempts of a job until it ends. Returns the job.
pub(crate) async fn follow(
    client: &mut Client,
    id: &str,
    start: &LogStart,
    output: Printer,
    begun: Begun<'_>,
) -> Result<Followed, ClientError> {
    let mut is_begun = false;
    let mut begin = || {
        if std::mem::replace(&mut is_begun, true) { Ok(()) } else { begun() }
    };
    FetchLine.during(client.another(), id, print_logs(client, id, start.clone(), output, &mut begin)).await
}

async fn print_logs(
    client: &mut Client,
    id: &str,
    mut start: LogStart,
    output: Printer,
    begin: Begun<'_>,
) -> Result<Followed, ClientError> {
    let mut position =
        LogPosition { notes: start.separates_notes.then(|| NoteFilter::new(start.is_data)), ..LogPosition::default() };
    if start.tail > 0 && print_log(client, id, &start, &mut position, None, output).await? {
        start = LogStart { tail: 0, since_unix_ms: 0, ..start };
    }
    loop {
        match print_log(client, id, &start, &mut position, Some(&mut *begin), output).await {
            // The log of this attempt is complete. Continue with the next attempt, if there is one.
            Ok(true) => {
                position.read = std::mem::take(&mut position.attempt);
                position.offsets.insert(position.read.clone(), std::mem::take(&mut position.offset));
                start = LogStart::default();
            }
            Ok(false) => {
                let job = get_patiently(client, &format!("/jobs/{}", segment(id))).await?;
                if job.line.state.is_final() {
                    // Wait until a second node has stored the end of the job.
                    let job = get_patiently(client, &format!("/jobs/{}/wait", segment(id))).await?;
                    return Ok(Followed { job, is_line_open: position.is_line_open });
                }
            }
            Err(error) if is_passing(&error) => {
                reconnect(client, error).await?;
                // Do not print the same output again.
                start = LogStart::default();
            }
            // A new attempt has no record yet. After a restart, the daemon finds it without its id.
            Err(error) if error.has_code(ErrorCode::NotFound) && !position.attempt.is_empty() => {
                position.attempt.clear();
            }
            Err(error) => return Err(error),
        }
    }
}

/// Prints the log of an attempt from `position` on. If `begun` is given, it is called first, and the function
/// follows the log until the attempt ends. Otherwise, only the existing output is printed. Returns false if there is
/// no attempt.
async fn print_log(
    client: &mut Client,
    id: &str,
    start: &LogStart,
    position: &mut LogPosition,
    begun: Option<Begun<'_>>,
    output: Printer,
) -> Result<bool, ClientError> {
    let number = |value: u64| if value == 0 { String::new() } else { value.to_string() };
    let attempt = if position.attempt.is_empty() { start.attempt.clone() } else { position.attempt.clone() };
    let parameters = query(&[
        ("tail", number(start.tail)),
        ("since_unix_ms", number(start.since_unix_ms)),
        ("attempt", attempt),
        ("rank", number(start.rank.into())),
        ("after_attempt", position.read.clone()),
        ("offset", number(position.offset)),
        ("follow", number(u64::from(begun.is_some()))),
    ]);
    let path = format!("/jobs/{}/log{parameters}", segment(id));
    let response = client.open(&path).await?;
    let Some(attempt) = response.headers().get(ATTEMPT_HEADER).and_then(|name| name.to_str().ok()) else {
        return Ok(false);
    };
    attempt.clone_into(&mut position.attempt);
    let first = response.headers().get(OFFSET_HEADER).and_then(|it| it.to_str().ok()?.parse().ok());
    position.offset = first.unwrap_or(position.offset);
    let printed = position.offsets.get(attempt).copied().unwrap_or(0);
    let mut tail = (start.tail > 0 && begun.is_none()).then(Vec::new);
    if let Some(begun) = begun {
        begun()?;
    }
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| client.broken("closed the connection during a log".to_owned()))?;
        let Ok(data) = frame.into_data() else { continue };
        let known = usize::try_from(printed.saturating_sub(position.offset)).unwrap_or(usize::MAX).min(data.len());
        position.offset += data.len() as u64;
        match &mut tail {
            Some(tail) => tail.extend_from_slice(&data[known..]),
            None => print_data(position, &data[known..], output)?,
        }
    }
    if let Some(tail) = tail {
        print_data(position, &proto::text::progress::last_states(&without_marks(&tail)), output)?;
    }
    let (stream, rest) = position.streams.finish();
    print_stream(position, stream, &rest, output)?;
    position.notes.iter_mut().try_for_each(NoteFilter::finish)?;
    if output.is_json() && !position.carried.is_empty() {
        let rest = std::mem::take(&mut position.carried);
        output.print_json_line(&LogLine { log: &String::from_utf8_lossy(&rest) })?;
    }
    Ok(true)
}

fn print_data(position: &mut LogPosition, data: &[u8], output: Printer) -> Result<(), ClientError> {
    position.streams.split(data).iter().try_for_each(|(stream, data)| print_stream(position, *stream, data, output))
}

fn print_stream(
    position: &mut LogPosition,
    stream: JobStream,
    data: &[u8],
    output: Printer,
) -> Result<(), ClientError> {
    let Some(last) = data.last() else { return Ok(()) };
    FetchLine::clear();
    position.is_line_open = *last != b'\n';
    match &mut position.notes {
        _ if output.is_json() => print_part(position, data, output),
        Some(_) if stream == JobStream::Errors => {
            // The job goes on without a reader of its errors.
            let _ = std::io::stderr().write_all(data);
            Ok(())
        }
        Some(notes) => notes.print(data),
        None => write_out(data),
    }
}

/// Prints the text as JSON. An incomplete character at the end is kept for the next part.
fn print_part(position: &mut LogPosition, data: &[u8], output: Printer) -> Result<(), ClientError> {
    position.carried.extend_from_slice(data);
    let whole = match std::str::from_utf8(&position.carried) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => position.carried.len(),
    };
    let rest = position.carried.split_off(whole);
    let text = std::mem::replace(&mut position.carried, rest);
    if text.is_empty() {
        return Ok(());
    }
    output.print_json_line(&LogLine { log: &String::from_utf8_lossy(&text) })
}

/// Whether the command can continue after the daemon has restarted or was overloaded. A daemon that starts or stops
/// on a fixed port can look like another program. Each new connection checks it again.
pub(crate) fn is_passing(error: &ClientError) -> bool {
    matches!(error, ClientError::Broken { .. } | ClientError::NoDaemon(_) | ClientError::Stranger { .. })
        || error.has_code(ErrorCode::ShuttingDown)
        || error.has_code(ErrorCode::Timeout)
}

async fn get_patiently(client: &mut Client, path: &str) -> Result<JobDetails, ClientError> {
    loop {
        match client.get(path).await {
            Err(error) if is_passing(&error) => reconnect(client, error).await?,
            job => return job,
        }
    }
}

/// Waits until the daemon responds again. After the maximum time, returns the original error.
pub(crate) async fn reconnect(client: &mut Client, error: ClientError) -> Result<(), ClientError> {
    let (began, mut is_said) = (Instant::now(), false);
    loop {
        tokio::time::sleep(RECONNECT_EVERY).await;
        match client.get::<api::node::NodeInfo>("/node").await {
            Ok(_) => return Ok(()),
            Err(slow) if slow.has_code(ErrorCode::Timeout) => return Ok(()),
            Err(_) if began.elapsed() >= RECONNECT_MAX => return Err(error),
            Err(_) if began.elapsed() >= RECONNECT_QUIETLY && !std::mem::replace(&mut is_said, true) => {
                let time = humantime::format_duration(RECONNECT_MAX);
                say(&format!("fnode: the daemon does not answer; waiting for it for up to {time}"));
            }
            Err(_) => {}
        }
    }
}

/// Runs `work`. Returns `None` if Ctrl-C is pressed first.
pub async fn interruptible<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        done = work => Some(done),
        _ = tokio::signal::ctrl_c() => None,
    }
}

pub fn detached(id: &str) -> Exit {
    say(&format!("\nfnode: job {id} continues; follow it with: fnode logs -f {id}, stop it with: fnode stop {id}"));
    Exit::Interrupted
}

/// The result of a job, for the end of a sentence.
pub fn how(job: &JobDetails) -> String {
    let state = job.line.state.as_str();
    let how = match (&job.line.ending, &job.line.array) {
        (Some(ending), _) if ending.text.starts_with(state) => ending.text.clone(),
        (Some(ending), _) => format!("{state}: {}", ending.text),
        (None, Some(counts)) if counts.skipped == counts.total => state.to_owned(),
        (None, Some(counts)) => format!(
            "{state}: {} completed, {} failed, {} stopped of {}",
            counts.completed, counts.failed, counts.stopped, counts.total
        ),
        _ => state.to_owned(),
    };
    let warning = Some(&job.line.warning)
        .filter(|it| !it.is_empty())
        .map(|it| format!(" (warning: {})", client::report::clean(it, &[])));
    format!("{how}{}{}", alone(&job.line), warning.unwrap_or_default())
}

pub(crate) fn exit_of(job: &JobDetails, propagate: bool) -> Exit {
    let code = job.line.ending.as_ref().map_or(1, |ending| ending.exit_code);
    match job.line.state {
        JobStatus::Completed => Exit::Done,
        _ if propagate && code != 0 => Exit::Job(code),
        _ => Exit::Failed,
    }
}

/// A note for a result that only this node has stored. It can still change.
pub(crate) fn alone(job: &JobLine) -> &'static str {
    if job.provisional { " (only stored on this node)" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_node_does_not_end_a_wait() {
        let refusal = |code| ClientError::Refused(api::error::ErrorBody::new(code, "", ""));
        assert!(is_passing(&refusal(ErrorCode::Timeout)));
        assert!(!is_passing(&refusal(ErrorCode::NotFound)));
    }
}

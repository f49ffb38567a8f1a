//! Reads the logs of jobs. The log of a running attempt is read from its file, over a stream if it runs on another
//! node. The log of an ended attempt is in a log entry of the cluster if it is small, else in a blob.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use proto::history::event::LogRef;
use proto::history::record::{AttemptKey, JobRecord};
use proto::{AttemptId, JobId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use crate::error::{NodeError, is_out_of_files};
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::log_path;
use crate::jobs::attempt::{layout, masks};
use crate::jobs::results::log_times;
use crate::peer_messages::{LOG_CHUNK_MAX, read_message, write_message};
use crate::peer_requests::PeerCall;
use crate::spawn;
use net::BulkProtocol;

/// Maximum time that one request waits for more output. Readers send another request afterwards.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Maximum number of bytes that are searched backwards for the start of a line.
const LINE_MAX: usize = 64 << 10;
/// Shortest interval between two checks whether a log has grown. The interval doubles up to [`LOOK_MAX`].
const LOOK_MIN: Duration = Duration::from_millis(1);
const LOOK_MAX: Duration = Duration::from_millis(100);

/// A part of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChunk {
    /// The bytes from the requested offset on.
    pub bytes: Vec<u8>,
    /// The offset for the next request.
    pub next_offset: u64,
    /// Whether the attempt has ended and the log has no more bytes.
    pub eof: bool,
}

/// A request to the node on which an attempt runs.
#[derive(Debug, Serialize, Deserialize)]
enum TailRequest {
    /// Requests a part of the log. The response is a [`LogChunk`], or `None` if there is none.
    Part { attempt: AttemptId, offset: u64, max: u32, wait_ms: u32 },
    /// Requests the length of the log in bytes at a given time, in milliseconds since 1970.
    LengthAt { attempt: AttemptId, unix_ms: u64 },
}

/// Where the log of an attempt is.
enum LogLocation {
    Sealed { log: LogRef, worker: NodeId },
    Live { attempt: AttemptId, worker: NodeId },
    Nothing,
}

impl Jobs {
    /// Reads a part of an attempt's log, starting at `offset`. Without `attempt`, this is the last attempt that
    /// started. Waits up to `wait` for more output while the attempt runs. Works on every node that can reach the log.
    ///
    /// # Errors
    /// [`NodeError::Unknown`] if no attempt of the job has started yet, [`NodeError::Unreachable`].
    pub async fn log_chunk(
        self: &Arc<Self>,
        job: JobId,
        attempt: Option<AttemptKey>,
        offset: u64,
        max: usize,
        wait: Duration,
    ) -> Result<LogChunk, NodeError> {
        let max = max.clamp(1, LOG_CHUNK_MAX);
        let deadline = Instant::now() + wait.min(WAIT_MAX);
        loop {
            match find(self, job, attempt).await? {
                Some(LogLocation::Nothing) => {
                    return Ok(LogChunk { bytes: Vec::new(), next_offset: offset, eof: true });
                }
                Some(LogLocation::Sealed { log, worker }) => {
                    return sealed(self, job, worker, &log, (offset, max)).await;
                }
                Some(LogLocation::Live { attempt, worker }) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    let chunk = live(self, attempt, worker, offset, max, left).await?;
                    // `None` means that the attempt has just ended on that node. Its record will arrive soon.
                    if let Some(chunk) = chunk {
                        return Ok(chunk);
                    }
                }
                None => {}
            }
            if deadline <= Instant::now() {
                return Ok(LogChunk { bytes: Vec::new(), next_offset: offset, eof: false });
            }
            tokio::time::sleep(LOOK_MIN * 5).await;
        }
    }

    /// The current attempt of a job, and its node. Before its start, only the coordinator knows it, so `may_ask` says
    /// whether to ask that node.
    ///
    /// # Errors
    /// [`NodeError::Closing`].
    pub async fn placement(&self, job: JobId, may_ask: bool) -> Result<Option<(AttemptId, NodeId)>, NodeError> {
        let Some(known) = self.explain(job).await? else { return Ok(None) };
        let asks = may_ask && known.attempt.is_none() && known.coordinator_up;
        if let Some(node) = known.coordinator.filter(|&node| asks && node != self.context.me)
            && let Ok(found) = PeerCall::placement(job).send(&self.context, node).await
        {
            return Ok(found);
        }
        Ok(known.attempt.zip(known.worker))
    }

    /// The offset in an attempt's log of the output that was written at `unix_ms` (milliseconds since 1970) or later.
    /// It is the start of a line. The precision is one second, and the result is rather too early than too late.
    ///
    /// # Errors
    /// As [`Self::log_chunk`].
    pub async fn log_offset_at(
        self: &Arc<Self>,
        job: JobId,
        attempt: AttemptKey,
        unix_ms: u64,
    ) -> Result<u64, NodeError> {
        let source = self.job(job)?.and_then(|record| source_of(job, &record, Some(attempt)));
        let len = match source {
            Some(LogLocation::Sealed { log: LogRef { times: Some(times), .. }, .. }) => {
                let jobs = self.clone();
                let read = spawn::blocking(move || jobs.context.store.inline(times));
                let bytes = read.await.map_err(|_| NodeError::Closing)??;
                bytes.map_or(0, |bytes| log_times::offset_in_sealed(&bytes, unix_ms))
            }
            Some(LogLocation::Live { attempt, worker }) => length_at(self, attempt, worker, unix_ms).await,
            _ => 0,
        };
        if len == 0 {
            return Ok(0);
        }
        let from = len.saturating_sub(LINE_MAX as u64);
        let max = usize::try_from(len - from).unwrap_or(LINE_MAX);
        let before = self.log_chunk(job, Some(attempt), from, max, Duration::ZERO).await?.bytes;
        let line = before.iter().rposition(|&byte| byte == b'\n').map(|at| from + at as u64 + 1);
        Ok(line.unwrap_or(if from == 0 { 0 } else { len }))
    }
}

/// `None` if no attempt of the job has started yet.
async fn find(jobs: &Jobs, job: JobId, wanted: Option<AttemptKey>) -> Result<Option<LogLocation>, NodeError> {
    let record = jobs.job(job)?;
    if let Some(record) = &record
        && let Some(saved) = saved_log(jobs, job, record, wanted).await
    {
        return Ok(Some(saved));
    }
    if let Some(record) = &record
        && let Some(source) = source_of(job, record, wanted)
    {
        return Ok(Some(source));
    }
    let placement = jobs.placement(job, wanted.is_some()).await?;
    let has_ended = record.as_ref().is_some_and(|record| record.outcome.is_some());
    // A node that could not prepare the job has passed it on, and has left neither a log nor a record.
    if wanted.is_some_and(|key| has_ended || placement.is_some_and(|(_, worker)| worker != key.worker)) {
        return Ok(Some(LogLocation::Nothing));
    }
    if placement.is_none()
        && record.is_none_or(|record| record.outcome.is_none())
        && jobs.group(job.group)?.is_none()
        && jobs.explain(job).await?.is_none()
    {
        return Err(NodeError::Unknown(format!("this node does not know job {job}")));
    }
    Ok(placement.map(|(attempt, worker)| LogLocation::Live { attempt, worker }))
}

/// What a checkpoint has of the log of a lost attempt, unless its node can give all of it.
async fn saved_log(jobs: &Jobs, job: JobId, record: &JobRecord, wanted: Option<AttemptKey>) -> Option<LogLocation> {
    let key = wanted.or_else(|| Some(record.counted()?.0))?;
    let attempt = record.attempts.get(&key)?;
    let is_away =
        async || jobs.context.event_loop.name_of(key.worker).await.is_ok_and(|(_, is_connected)| !is_connected);
    let is_missing = match &attempt.finished {
        _ if record.checkpoints.is_empty() || key.node_rank() > 0 => false,
        Some(finished) => finished.log.is_none() && matches!(finished.ending, proto::Ending::Lost(_)),
        None => record.is_replaced(key) && (record.outcome.is_some() || is_away().await),
    };
    let log = if is_missing { jobs.log_in_checkpoint(key.id(job), record).await } else { None };
    Some(LogLocation::Sealed { log: log?, worker: key.worker })
}

/// Chooses the attempt whose log is shown: the requested one, else the one that decided the outcome, else the last one.
fn source_of(job: JobId, record: &JobRecord, wanted: Option<AttemptKey>) -> Option<LogLocation> {
    let counted = record
        .outcome
        .as_ref()
        .and_then(|outcome| outcome.attempt)
        .map(|(attempt, worker)| AttemptKey::of(attempt, worker));
    let running = record.running().next_back().copied();
    let last = record.valid_rounds().next_back().map(|(key, _)| *key);
    let key = match wanted.or(counted) {
        Some(key) => key,
        None if record.outcome.is_some() => match last {
            Some(key) => key,
            None => return Some(LogLocation::Nothing),
        },
        // The job has not ended. Take the running attempt, or else the last one, which may become the result of the
        // job.
        None => running.or_else(|| record.last_finished())?,
    };
    let attempt = record.attempts.get(&key)?;
    Some(match &attempt.finished {
        Some(finished) => {
            finished.log.clone().map_or(LogLocation::Nothing, |log| LogLocation::Sealed { log, worker: key.worker })
        }
        None if key.epoch == crate::jobs::clients::client_runs::EPOCH => LogLocation::Nothing,
        None if attempt.lost.is_some() && record.outcome.is_some() => LogLocation::Nothing,
        None => LogLocation::Live { attempt: key.id(job), worker: key.worker },
    })
}

async fn sealed(
    jobs: &Arc<Jobs>,
    job: JobId,
    worker: NodeId,
    log: &LogRef,
    (offset, max): (u64, usize),
) -> Result<LogChunk, NodeError> {
    let is_here = log.is_inline() || jobs.context.blobs.open_blob_async(log.content).await.is_ok();
    if !is_here && jobs.replication.fetch_blob(log.content, log.size).await.is_err() {
        match jobs.archives.restore_log(job, log.content, log.size).await {
            Ok(()) => {}
            Err(NodeError::Unreachable(_)) => return Err(out_of_reach(jobs, job, worker).await),
            Err(error) => return Err(error),
        }
    }
    let (jobs, log, size) = (jobs.clone(), log.clone(), log.size);
    let read = move || -> Result<Vec<u8>, NodeError> {
        if log.is_inline()
            && let Some(bytes) = jobs.context.store.inline(log.content)?
        {
            let rest = bytes.get(usize::try_from(offset).unwrap_or(usize::MAX)..).unwrap_or_default();
            return Ok(rest[..rest.len().min(max)].to_vec());
        }
        let mut file = jobs.context.blobs.open_blob(log.content)?;
        read_from(&mut file, offset, max)
            .map_err(|error| NodeError::Unknown(format!("cannot read the log {}: {error}", log.content)))
    };
    let bytes = spawn::blocking(read).await.map_err(|_| NodeError::Closing)??;
    let next_offset = offset + bytes.len() as u64;
    Ok(LogChunk { bytes, next_offset, eof: next_offset >= size })
}

/// The error for a log that only `worker` has.
async fn out_of_reach(jobs: &Jobs, job: JobId, worker: NodeId) -> NodeError {
    let what = format!("the log of job {job}");
    if jobs.context.event_loop.other_members().await.is_ok_and(|members| !members.contains(&worker)) {
        return NodeError::Unreachable(what);
    }
    match jobs.context.event_loop.name_of(worker).await {
        Ok((_, true)) => NodeError::Unreachable(what),
        Ok((name, false)) => NodeError::OutOfReach { what, node: name },
        Err(error) => error,
    }
}

async fn live(
    jobs: &Jobs,
    attempt: AttemptId,
    worker: NodeId,
    offset: u64,
    max: usize,
    wait: Duration,
) -> Result<Option<LogChunk>, NodeError> {
    if worker == jobs.context.me {
        let chunk = local(jobs, attempt, offset, max, wait).await;
        return chunk.map_err(|error| NodeError::Unreachable(format!("the log of job {} ({error})", attempt.job)));
    }
    let ask = async {
        let stream = jobs.context.net.open_bulk(worker, BulkProtocol::Tail).await;
        let mut stream = stream.map_err(std::io::Error::other)?;
        let request = TailRequest::Part {
            attempt,
            offset,
            max: u32::try_from(max).unwrap_or(u32::MAX),
            wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        };
        write_message(&mut stream, &request).await?;
        tokio::time::timeout(wait + Duration::from_secs(5), read_message::<Option<LogChunk>>(&mut stream)).await?
    };
    match ask.await {
        Ok(chunk) => Ok(chunk),
        Err(_) => Err(out_of_reach(jobs, attempt.job, worker).await),
    }
}

/// The length of a running attempt's log at a given time. Returns 0 if the node does not respond; reading the log will
/// then report the error.
async fn length_at(jobs: &Jobs, attempt: AttemptId, worker: NodeId, unix_ms: u64) -> u64 {
    if worker == jobs.context.me {
        return log_times::offset_in_file(&log_path(&jobs.context.home, attempt), unix_ms);
    }
    let asking = async {
        let stream = jobs.context.net.open_bulk(worker, BulkProtocol::Tail).await;
        let mut stream = stream.map_err(std::io::Error::other)?;
        write_message(&mut stream, &TailRequest::LengthAt { attempt, unix_ms }).await?;
        read_message::<u64>(&mut stream).await
    };
    tokio::time::timeout(Duration::from_secs(5), asking).await.ok().and_then(Result::ok).unwrap_or(0)
}

/// Reads a part of the log of an attempt on this node. `None` if the log is not here, or if the attempt has ended and
/// there are no more bytes. Fails if this node is out of open files.
async fn local(
    jobs: &Jobs,
    attempt: AttemptId,
    offset: u64,
    max: usize,
    wait: Duration,
) -> std::io::Result<Option<LogChunk>> {
    let deadline = Instant::now() + wait;
    let mut look = LOOK_MIN;
    loop {
        // This check comes before the read, so that output from just before the end is not missed.
        let ended = layout::is_recorded(jobs, attempt);
        let bytes = match masks::read_log(&jobs.context.home, attempt, offset, max, ended) {
            Ok(bytes) => bytes,
            Err(error) if is_out_of_files(&error) => return Err(error),
            Err(_) => return Ok(None),
        };
        if ended && bytes.is_empty() {
            return Ok(None);
        }
        if !bytes.is_empty() || deadline <= Instant::now() {
            let next_offset = offset + bytes.len() as u64;
            return Ok(Some(LogChunk { bytes, next_offset, eof: false }));
        }
        tokio::time::sleep(look).await;
        look = (look * 2).min(LOOK_MAX);
    }
}

fn read_from(file: &mut std::fs::File, offset: u64, max: usize) -> std::io::Result<Vec<u8>> {
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    file.take(max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Serves the requests of one peer until it closes the stream.
pub(crate) async fn serve<S>(jobs: Arc<Jobs>, mut stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Ok(request) = read_message::<TailRequest>(&mut stream).await {
        let written = match request {
            TailRequest::Part { attempt, offset, max, wait_ms } => {
                let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
                match local(&jobs, attempt, offset, (max as usize).clamp(1, LOG_CHUNK_MAX), wait).await {
                    Ok(chunk) => write_message(&mut stream, &chunk).await,
                    // The closed stream tells the peer that the log is out of reach.
                    Err(error) => return tracing::debug!(%error, %attempt, "cannot read a log for a peer"),
                }
            }
            TailRequest::LengthAt { attempt, unix_ms } => {
                let len = log_times::offset_in_file(&log_path(&jobs.context.home, attempt), unix_ms);
                write_message(&mut stream, &len).await
            }
        };
        if written.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack;
    use fixtures::golden::{Sample, check};
    use fixtures::samples;

    fn written(message: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        futures::executor::block_on(write_message(&mut bytes, message)).expect("writing to a Vec never fails");
        bytes
    }

    /// Whether `bytes` consist of exactly one valid message.
    fn is_one_message<T: serde::de::DeserializeOwned>(mut bytes: &[u8]) -> bool {
        futures::executor::block_on(read_message::<T>(&mut bytes)).is_ok() && bytes.is_empty()
    }

    fn request() -> TailRequest {
        TailRequest::Part { attempt: samples::attempt(), offset: 70_000, max: 65_536, wait_ms: 500 }
    }

    fn length_at() -> TailRequest {
        TailRequest::LengthAt { attempt: samples::attempt(), unix_ms: 1_700_000_030_000 }
    }

    fn answer() -> Option<LogChunk> {
        Some(LogChunk { bytes: b"epoch 1\n".to_vec(), next_offset: 70_008, eof: true })
    }

    #[test]
    fn golden_tail() {
        let nothing: Option<LogChunk> = None;
        let answers = [
            Sample::new("answer", &answer(), written(&answer())),
            Sample::new("answer: the attempt is not here", &nothing, written(&nothing)),
        ];
        check("node.Tail", &answers);
        let requests = [
            Sample::new("Part", &request(), written(&request())),
            Sample::new("LengthAt", &length_at(), written(&length_at())),
        ];
        check("node.TailRequest", &requests);
    }

    #[test]
    fn invalid_requests_and_responses_do_no_harm() {
        attack("TailRequest", &written(&request()), is_one_message::<TailRequest>);
        attack("LogChunk", &written(&answer()), is_one_message::<Option<LogChunk>>);
    }
}

//! Copies the output of jobs into their logs. A job gets a pipe and not the file, because `>/dev/stderr` would truncate
//! a file, and because a message in a loop must not fill the disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{PipeReader, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use proto::model::capacity::DISK_RESERVE;
use proto::model::job::StartFailure;
use proto::{AttemptId, ByteSize};
use rustix::fs::{OFlags, fcntl_setfl, fstatvfs};
use rustix::process::{Resource, getrlimit};

use super::spawn::outputs;
use crate::log_marks::{self, JobStream};
use crate::protocol::{Account, JobOrder, LOG_MODE, Output};

/// The usual capacity of a pipe. It is also the most output that waits in memory for room.
const CHUNK_BYTES: usize = 64 << 10;
/// A job can enlarge its pipe to this many chunks.
const CHUNKS_MAX: usize = 16;
/// A log up to this size is written as long as the disk takes it.
const SHORT_BYTES: u64 = 1 << 20;
/// A log up to this size only leaves as much for the journal.
const USUAL_BYTES: u64 = 32 << 20;

pub(super) struct JobLogs {
    logs: BTreeMap<AttemptId, JobLog>,
    /// Each log needs two or three descriptors. Further jobs write to their files themselves.
    count_max: u64,
    buffer: Vec<u8>,
}

/// The job's ends of its pipes.
pub(super) struct LogEnds {
    output: OwnedFd,
    /// `None` if `output` takes both streams.
    errors: Option<OwnedFd>,
}

impl LogEnds {
    /// Those for standard output and standard error.
    pub(super) fn both(&self) -> [BorrowedFd<'_>; 2] {
        [self.output.as_fd(), self.errors.as_ref().unwrap_or(&self.output).as_fd()]
    }
}

struct JobLog {
    /// A pipe is removed when all writers have closed it.
    pipes: Vec<(JobStream, PipeReader)>,
    /// The stream of the last bytes. `None` if the job has one pipe for both.
    stream: Option<JobStream>,
    is_line_open: bool,
    file: File,
    path: PathBuf,
    written: u64,
    /// The newest output for which there was no room, and the number of bytes that were dropped before it.
    waiting: Vec<u8>,
    dropped: u64,
}

impl JobLogs {
    pub(super) fn new() -> Self {
        let count_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 4;
        Self { logs: BTreeMap::new(), count_max, buffer: vec![0; CHUNK_BYTES] }
    }

    /// `None` if the job has no log, or a separate one for each stream.
    pub(super) fn open(&mut self, JobOrder { start, rights }: &JobOrder) -> Result<Option<LogEnds>, StartFailure> {
        if start.stdout != start.stderr {
            return Ok(None);
        }
        let (Some(file), _) = outputs(start, rights.account.as_ref())? else { return Ok(None) };
        let Output::File(path) = &start.stdout else { return Ok(None) };
        let (owner, is_apart) = (rights.account.as_ref(), start.env.contains_key(log_marks::VARIABLE));
        let has_room = is_apart || (self.logs.len() as u64) < self.count_max;
        let Some((reader, output)) = has_room.then(|| make_pipe(owner)).flatten() else {
            return Ok(Some(LogEnds { output: file.into(), errors: None }));
        };
        let (of_errors, errors) = is_apart.then(|| make_pipe(owner)).flatten().unzip();
        let mut pipes = vec![(JobStream::Output, reader)];
        pipes.extend(of_errors.map(|reader| (JobStream::Errors, reader)));
        let (stream, path, waiting) = (is_apart.then_some(JobStream::Output), path.clone(), Vec::new());
        let log = JobLog { pipes, stream, is_line_open: false, file, path, written: 0, waiting, dropped: 0 };
        self.logs.insert(start.attempt, log);
        Ok(Some(LogEnds { output, errors }))
    }

    /// The pipes on which the event loop must wait.
    pub(super) fn pipes(&self) -> impl Iterator<Item = (AttemptId, BorrowedFd<'_>)> {
        self.logs.iter().flat_map(|(&attempt, log)| log.pipes.iter().map(move |(_, pipe)| (attempt, pipe.as_fd())))
    }

    /// Copies one chunk of each pipe, so that no job delays the others.
    pub(super) fn copy(&mut self, attempt: AttemptId) {
        if let Some(log) = self.logs.get_mut(&attempt) {
            log.copy(&mut self.buffer);
        }
    }

    /// Adds a line of the node behind what the job has printed.
    pub(super) fn note(&mut self, attempt: AttemptId, text: &str) {
        if let Some(log) = self.logs.get_mut(&attempt) {
            log.copy(&mut self.buffer);
            let start = if log.is_line_open { "\n" } else { "" };
            log.add(JobStream::Errors, format!("{start}fnode: {text}\n").as_bytes());
        }
    }

    /// Completes the log of an attempt that has ended. Its last words are kept even if it is too long.
    pub(super) fn close(&mut self, attempt: AttemptId) {
        let Some(mut log) = self.logs.remove(&attempt) else { return };
        for _ in 0..CHUNKS_MAX {
            if !log.copy(&mut self.buffer) {
                break;
            }
        }
        // A note of the node begins with a line break, which is no part of the job's output.
        if log.is_line_open {
            log.turn_to(JobStream::Errors);
        }
        log.flush();
        if log.written > 0 && log.file.metadata().is_ok_and(|meta| meta.nlink() == 0) {
            // Somebody has removed the file. If its directory is gone too, nothing can be done.
            let restore =
                |mut removed: File| std::io::copy(&mut removed, &mut job_files::append_to(&log.path, LOG_MODE)?);
            let _ = File::open(job_files::path_of(&log.file)).and_then(restore);
        }
    }
}

impl JobLog {
    /// Returns whether there was any output.
    fn copy(&mut self, buffer: &mut [u8]) -> bool {
        let mut has_output = false;
        for (stream, mut pipe) in std::mem::take(&mut self.pipes) {
            match pipe.read(buffer) {
                Ok(0) => continue,
                Ok(len) => {
                    self.add(stream, &buffer[..len]);
                    has_output = true;
                }
                // It is empty.
                Err(_) => {}
            }
            self.pipes.push((stream, pipe));
        }
        has_output
    }

    fn turn_to(&mut self, stream: JobStream) {
        if self.stream.as_mut().is_some_and(|last| std::mem::replace(last, stream) != stream) {
            self.waiting.extend_from_slice(stream.mark());
        }
    }

    fn add(&mut self, stream: JobStream, bytes: &[u8]) {
        let was_flowing = self.waiting.is_empty();
        self.turn_to(stream);
        self.waiting.extend_from_slice(bytes);
        self.is_line_open = !bytes.ends_with(b"\n");
        let free = || fstatvfs(&self.file).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if self.written < SHORT_BYTES || has_room(self.written, free()) {
            self.flush();
        } else if was_flowing {
            let _ = self.file.write_all(b"\nfnode: the log pauses, because it would fill the disk; the job goes on\n");
        }
        self.dropped += self.waiting.drain(..self.waiting.len().saturating_sub(CHUNK_BYTES)).len() as u64;
    }

    fn flush(&mut self) {
        if self.dropped > 0 {
            let text =
                format!("\nfnode: {} of output are missing here, for lack of disk space\n", ByteSize(self.dropped));
            if self.file.write_all(text.as_bytes()).is_err() {
                return;
            }
            self.dropped = 0;
        }
        while !self.waiting.is_empty()
            && let Ok(len @ 1..) = self.file.write(&self.waiting)
        {
            self.waiting.drain(..len);
            self.written += len as u64;
        }
    }
}

fn make_pipe(owner: Option<&Account>) -> Option<(PipeReader, OwnedFd)> {
    let (reader, writer) = std::io::pipe().ok()?;
    fcntl_setfl(&reader, OFlags::NONBLOCK).ok()?;
    if let Some(owner) = owner {
        std::os::unix::fs::fchown(&writer, Some(owner.uid), Some(owner.gid)).ok()?;
    }
    Some((reader, writer.into()))
}

/// Whether a log may grow. A long one leaves room for its copy in the store, and as much for other jobs.
fn has_room(written: u64, free: u64) -> bool {
    free > if written < USUAL_BYTES { USUAL_BYTES } else { DISK_RESERVE.0 + 2 * written }
}

//! Answers requests for the files of an attempt on this node, as a series of replies of bounded size.
//!
//! A file is opened once, so a file that replaces it is never mixed in. The job can also overwrite the open file. Its
//! last bytes are therefore held back until all sent bytes are known to be still in the file.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use proto::AttemptId;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::directory::{LiveDirectory, LiveListing, changed_unix_ms, check_live};
use crate::context::unix_ms;
use crate::jobs::Jobs;
use crate::peer_messages::files::{FileSelection, FilesReply, FilesRequest, LiveFileProblem};
use crate::peer_messages::write_message;
use crate::spawn;

/// Maximum number of bytes of a file in one reply.
pub(super) const CHUNK_BYTES: usize = 512 << 10;
/// Number of bytes that are read again between two signs of life.
const CHECKED_BYTES: u64 = 32 << 20;
/// A file with an older change shows each further write in its times. Writes to a mapped file change them only once
/// until the kernel has written the page to the disk, which it does within about 35 seconds.
const SETTLED_MS: u64 = 60_000;
/// Maximum time to wait for a reader. It holds one of the streams that this node serves.
const STALL_MAX: Duration = Duration::from_secs(120);

/// Why a series of replies ends early.
enum Interruption {
    Problem(LiveFileProblem),
    /// The reader is gone, or this node shuts down.
    Closed,
}

impl From<LiveFileProblem> for Interruption {
    fn from(problem: LiveFileProblem) -> Self {
        Self::Problem(problem)
    }
}

/// Writes all replies to `request`.
pub(crate) async fn respond(jobs: &Arc<Jobs>, request: FilesRequest, stream: &mut (impl AsyncWrite + Unpin)) {
    let jobs = jobs.clone();
    let sent = match request {
        FilesRequest::List { attempt, selection } => list(jobs, attempt, selection, stream).await,
        FilesRequest::Read { attempt, path, offset } => read(jobs, attempt, path, offset, stream).await,
    };
    if let Err(Interruption::Problem(problem)) = sent {
        let _ = send(stream, &FilesReply::Failed(problem), &[]).await;
    }
}

async fn list(
    jobs: Arc<Jobs>,
    attempt: AttemptId,
    selection: FileSelection,
    stream: &mut (impl AsyncWrite + Unpin),
) -> Result<(), Interruption> {
    let mut listing = while_live(&jobs, attempt, move |jobs| LiveListing::new(jobs, attempt, selection)).await?;
    while !listing.is_done() {
        let entries;
        (entries, listing) = while_live(&jobs, attempt, move |_| Ok((listing.next_entries(), listing))).await?;
        send(stream, &FilesReply::Entries(entries), &[]).await?;
    }
    send(stream, &FilesReply::Done, &[]).await
}

async fn read(
    jobs: Arc<Jobs>,
    attempt: AttemptId,
    path: String,
    offset: u64,
    stream: &mut (impl AsyncWrite + Unpin),
) -> Result<(), Interruption> {
    let open = move |jobs: &Jobs| Ok(Snapshot::new(LiveDirectory::open(jobs, attempt)?.read(&path)?, offset)?);
    let mut snapshot = while_live(&jobs, attempt, open).await?;
    send(stream, &FilesReply::Opened { bytes: snapshot.end - snapshot.start }, &[]).await?;
    while !snapshot.is_done() {
        let chunk;
        (chunk, snapshot) = blocking(move || Ok((snapshot.next_chunk()?, snapshot))).await?;
        send(stream, &FilesReply::Data(u32::try_from(chunk.len()).unwrap_or(u32::MAX)), &chunk).await?;
    }
    Ok(())
}

/// Runs `work`, and discards its result if the attempt has ended meanwhile. The node then removes the directory, or
/// gives it to another job.
async fn while_live<T: Send + 'static>(
    jobs: &Arc<Jobs>,
    attempt: AttemptId,
    work: impl FnOnce(&Jobs) -> Result<T, LiveFileProblem> + Send + 'static,
) -> Result<T, Interruption> {
    let jobs = jobs.clone();
    blocking(move || {
        let result = work(&jobs);
        check_live(&jobs, attempt).and(result)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LiveFileProblem> + Send + 'static,
) -> Result<T, Interruption> {
    Ok(spawn::blocking(work).await.map_err(|_| Interruption::Closed)??)
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), reply: &FilesReply, data: &[u8]) -> Result<(), Interruption> {
    let write = async {
        write_message(stream, reply).await?;
        stream.write_all(data).await?;
        stream.flush().await
    };
    timeout(STALL_MAX, write).await.ok().and_then(Result::ok).ok_or(Interruption::Closed)
}

/// Reads the bytes that a file had when it was opened, from `start` to `end`.
struct Snapshot {
    file: File,
    opened: Metadata,
    is_settled: bool,
    start: u64,
    end: u64,
    first: Pass,
    /// Reads the same bytes again, unless the file has certainly not changed.
    second: Pass,
    /// The last chunk, while the second pass runs.
    held_back: Vec<u8>,
}

struct Pass {
    position: u64,
    hasher: blake3::Hasher,
}

impl Pass {
    fn read(&mut self, file: &File, end: u64) -> Result<Vec<u8>, LiveFileProblem> {
        let mut chunk = vec![0; usize::try_from(end - self.position).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES))];
        file.read_exact_at(&mut chunk, self.position).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => LiveFileProblem::Rewritten,
            _ => error.into(),
        })?;
        self.position += chunk.len() as u64;
        self.hasher.update(&chunk);
        Ok(chunk)
    }
}

impl Snapshot {
    fn new(file: File, offset: u64) -> io::Result<Self> {
        let opened = file.metadata()?;
        let (start, end) = (offset.min(opened.len()), opened.len());
        let pass = || Pass { position: start, hasher: blake3::Hasher::new() };
        let is_settled = changed_unix_ms(&opened).saturating_add(SETTLED_MS) < unix_ms();
        Ok(Self { file, opened, is_settled, start, end, first: pass(), second: pass(), held_back: Vec::new() })
    }

    fn is_done(&self) -> bool {
        self.first.position == self.end && self.held_back.is_empty()
    }

    /// The next bytes. They are empty while the file is read again.
    fn next_chunk(&mut self) -> Result<Vec<u8>, LiveFileProblem> {
        if self.first.position < self.end {
            let chunk = self.first.read(&self.file, self.end)?;
            if self.first.position < self.end || self.is_untouched()? {
                return Ok(chunk);
            }
            self.held_back = chunk;
        }
        let pause = self.end.min(self.second.position.saturating_add(CHECKED_BYTES));
        while self.second.position < pause {
            self.second.read(&self.file, self.end)?;
        }
        if self.second.position < self.end {
            return Ok(Vec::new());
        }
        if self.first.hasher.finalize() != self.second.hasher.finalize() {
            return Err(LiveFileProblem::Rewritten);
        }
        Ok(std::mem::take(&mut self.held_back))
    }

    fn is_untouched(&self) -> io::Result<bool> {
        Ok(self.is_settled && job_files::Stamp::of(&self.file.metadata()?) == job_files::Stamp::of(&self.opened))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a file of three chunks, and calls `change` after the first one.
    fn read_while(is_settled: bool, change: impl FnOnce(&File)) -> Result<Vec<u8>, LiveFileProblem> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&vec![1; 3 * CHUNK_BYTES], 0).unwrap();
        let mut snapshot = Snapshot { is_settled, ..Snapshot::new(file.try_clone().unwrap(), 0).unwrap() };
        let mut bytes = snapshot.next_chunk()?;
        change(&file);
        while !snapshot.is_done() {
            bytes.extend(snapshot.next_chunk()?);
        }
        Ok(bytes)
    }

    #[test]
    fn a_file_that_grows_is_read_as_it_was_opened() {
        for is_settled in [false, true] {
            let append = |file: &File| file.write_all_at(b"more", 3 * CHUNK_BYTES as u64).unwrap();
            assert!(read_while(is_settled, append) == Ok(vec![1; 3 * CHUNK_BYTES]));
            assert!(read_while(is_settled, |_| {}) == Ok(vec![1; 3 * CHUNK_BYTES]));
        }
    }

    #[test]
    fn a_file_that_is_overwritten_or_truncated_is_refused() {
        let rewritten = Some(LiveFileProblem::Rewritten);
        assert_eq!(read_while(false, |file| file.write_all_at(&[2], 0).unwrap()).err(), rewritten);
        assert_eq!(read_while(true, |file| file.write_all_at(&vec![2; 4 * CHUNK_BYTES], 0).unwrap()).err(), rewritten);
        assert_eq!(read_while(true, |file| file.set_len(7).unwrap()).err(), rewritten);
    }
}

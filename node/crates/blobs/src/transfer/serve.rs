//! The provider side of the transfer protocol. [`serve()`] responds to the requests of one stream until it closes. The
//! daemon calls it for each incoming stream. It makes no decisions and keeps no state.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::time::Duration;

use bao_tree::io::outboard::PostOrderOutboard;
use bao_tree::io::sync::{ReadAt, encode_ranges};
use proto::ContentId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::pipe::{ChunkReceiver, ChunkWriter, copy_to_stream, keep_freed_frames, outbound};
use super::wire::{LACKED_MAX, REQUEST_MAX, Request, Response, UNSIZED_MAX, WHOLE_IDS_MAX, frame};
use crate::error::BlobError;
use crate::store::BlobStore;
use crate::tree::{self, WHOLE_MAX};
use frames::read_message;

/// A stream without a request for this time is closed. The client opens another one when necessary.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A client that does not accept a chunk within this time counts as disconnected.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// Maximum time that a request waits for a free slot. After that, the response is `Busy`.
const TURN_MAX: Duration = Duration::from_secs(2);
/// Number of bytes of a hash tree that are read at once. They cover 1 MiB of the blob.
const PAGE_BYTES: u64 = 4 << 10;

/// Reasons why a stream was closed. They only concern this one client.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The stream ended in the middle of a message, was blocked for too long, or failed.
    #[error("the stream of a fetching node failed: {0}")]
    Stream(#[from] io::Error),
    /// The client sent an invalid request.
    #[error("a fetching node sent an invalid request")]
    Protocol,
    /// A blob could not be read after its response had started.
    #[error(transparent)]
    Store(#[from] BlobError),
}

/// Responds to requests until the client closes the stream or sends nothing for a minute. Keeps only one request in
/// memory. For all streams of a store together, at most 32 requests read the disk at the same time. Others wait for a
/// short time, and then get the response `Busy`.
///
/// # Errors
/// [`ServeError`]. The stream cannot be used any more in this case. Dropping the future closes it.
pub async fn serve<S>(mut stream: S, store: &BlobStore) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    loop {
        let request = match timeout(IDLE_MAX, read_message::<Request>(&mut stream, REQUEST_MAX)).await {
            Ok(request) => request?,
            Err(_) => return Ok(()),
        };
        let Some(request) = request else { return Ok(()) };
        check(&request)?;
        // A follower mostly waits for data, so it takes no turn from others.
        let turns = u32::from(!matches!(request, Request::Follow { .. }));
        let Ok(Ok(_turn)) = timeout(TURN_MAX, store.inner.serving.acquire_many(turns)).await else {
            refuse(&mut stream, &request).await?;
            continue;
        };
        let (writer, chunks) = outbound();
        let reading = store.clone();
        let disk = tokio::task::spawn_blocking(move || answer(&reading, request, writer));
        send(&mut stream, chunks).await?;
        match disk.await {
            Ok(result) => result?,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }
}

fn check(request: &Request) -> Result<(), ServeError> {
    let is_fine = match request {
        Request::Whole(ids) => !ids.is_empty() && ids.len() <= WHOLE_IDS_MAX,
        &Request::Range { size, start, end, .. } => {
            tree::is_valid_range(&Range { start, end }, size) && size > WHOLE_MAX
        }
        Request::Follow { lacked, .. } => {
            lacked.len() <= LACKED_MAX
                && lacked.iter().all(|it| it.ranges.iter().flatten().all(|range| tree::is_valid_range(range, it.size)))
        }
    };
    if is_fine { Ok(()) } else { Err(ServeError::Protocol) }
}

async fn refuse(stream: &mut (impl AsyncWrite + Unpin), request: &Request) -> io::Result<()> {
    let count = match request {
        Request::Whole(ids) => ids.len(),
        _ => 1,
    };
    let answers = frame(&Response::Busy).repeat(count);
    let written = timeout(WRITE_MAX, async {
        stream.write_all(&answers).await?;
        stream.flush().await
    });
    written.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), chunks: ChunkReceiver) -> io::Result<()> {
    copy_to_stream(chunks, stream, WRITE_MAX).await
}

/// Reads the requested data from the disk into `writer`. Runs on a blocking thread. Stops when the stream is closed.
fn answer(store: &BlobStore, request: Request, mut writer: ChunkWriter) -> Result<(), ServeError> {
    match request {
        Request::Whole(ids) => ids.iter().try_for_each(|&id| answer_whole(store, id, &mut writer))?,
        Request::Range { id, size, start, end } => answer_range(store, id, size, start..end, &mut writer)?,
        Request::Follow { key, lacked } => super::forward::forward(store, key, lacked, &mut writer)?,
    }
    writer.flush()?;
    Ok(())
}

pub(super) fn answer_whole(store: &BlobStore, id: ContentId, writer: &mut ChunkWriter) -> Result<(), ServeError> {
    // The hash is verified again. A damaged blob is therefore reported as missing, and never sent.
    let bytes = match store.read_small(id, UNSIZED_MAX) {
        Ok(bytes) => bytes,
        Err(BlobError::TooLarge { size, .. }) => return Ok(writer.write_all(&frame(&Response::OtherSize { size }))?),
        Err(error) => {
            if !matches!(error, BlobError::Missing(_)) {
                tracing::warn!(%error, "cannot read a requested blob");
            }
            return Ok(writer.write_all(&frame(&Response::NotHere))?);
        }
    };
    writer.write_all(&frame(&Response::Data { size: bytes.len() as u64 }))?;
    Ok(writer.write_all(&bytes)?)
}

pub(super) fn answer_range(
    store: &BlobStore,
    id: ContentId,
    size: u64,
    range: Range<u64>,
    writer: &mut ChunkWriter,
) -> Result<(), ServeError> {
    match store.has(id) {
        Some(have) if have == size => {}
        Some(have) => return Ok(writer.write_all(&frame(&Response::OtherSize { size: have }))?),
        None => return Ok(writer.write_all(&frame(&Response::NotHere))?),
    }
    let opened = store.open_unverified(id).and_then(|data| Ok((data, store.outboard(id, size)?)));
    let (data, outboard) = match opened {
        Ok(files) => files,
        Err(error) => {
            tracing::warn!(%error, "cannot read a requested blob");
            return Ok(writer.write_all(&frame(&Response::NotHere))?);
        }
    };
    keep_freed_frames();
    writer.write_all(&frame(&Response::Data { size }))?;
    let outboard = PostOrderOutboard {
        root: id.0.into(),
        tree: tree::shape(size),
        data: PagedFile { file: outboard, page: RefCell::default() },
    };
    // The data is not verified here. The receiver verifies it, and doing it twice would halve the speed on a fast
    // network.
    encode_ranges(data, outboard, &tree::chunks(&range, size), writer).map_err(io::Error::from)?;
    Ok(())
}

/// A hash tree with its last page and the offset of that page. Otherwise each pair of hashes would need a system call.
struct PagedFile {
    file: File,
    page: RefCell<(Option<u64>, Vec<u8>)>,
}

impl ReadAt for PagedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let ((loaded, page), start) = (&mut *self.page.borrow_mut(), offset - offset % PAGE_BYTES);
        if *loaded != Some(start) {
            page.resize(PAGE_BYTES as usize, 0);
            let count = self.file.read_at(start, page)?;
            page.truncate(count);
            *loaded = Some(start);
        }
        page.read_at(offset - start, buffer)
    }
}

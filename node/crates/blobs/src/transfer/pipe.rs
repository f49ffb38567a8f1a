//! Connects an async stream with blocking disk access through bounded channels of byte chunks. Network transfer,
//! hashing and writing therefore run in parallel, and no side can be more than a few chunks ahead.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::timeout;

use crate::threads::lock;

/// Size of a chunk in bytes. Larger chunks would leave the CPU cache before they are hashed.
const CHUNK: usize = 256 << 10;
/// Maximum number of chunks in a channel. This is 1 MiB per transfer.
const CHUNKS_MAX: usize = 4;
/// Freed memory that each heap of the allocator keeps, once a large blob has passed.
const KEPT_BYTES: usize = 4 << 20;

/// The chunks of one transfer that can be used again. The allocator would return their memory to the system each time.
#[derive(Clone, Default)]
struct SpareChunks(Arc<Mutex<Vec<Vec<u8>>>>);

/// The end of a channel that takes chunks.
pub(crate) struct ChunkSender {
    chunks: Sender<Vec<u8>>,
    spare: SpareChunks,
}

/// The end of a channel that returns chunks.
pub(crate) struct ChunkReceiver {
    chunks: Receiver<Vec<u8>>,
    spare: SpareChunks,
}

/// The blocking reader of an incoming transfer. It returns the end of the data when the sender is dropped.
pub(crate) struct ChunkReader {
    receiver: ChunkReceiver,
    current: io::Cursor<Vec<u8>>,
}

/// The blocking writer of an outgoing transfer. It returns an error when the receiver is dropped.
pub(crate) struct ChunkWriter {
    sender: ChunkSender,
    current: Vec<u8>,
}

impl SpareChunks {
    /// A chunk with any content.
    fn take(&self) -> Vec<u8> {
        lock(&self.0).pop().unwrap_or_default()
    }

    fn put(&self, chunk: Vec<u8>) {
        lock(&self.0).push(chunk);
    }
}

/// The network layer allocates each frame. glibc would return that memory to the system at once, and the page faults
/// would take a tenth of the processor time. It keeps twice the largest block that was freed (`M_MMAP_THRESHOLD` in
/// mallopt(3)).
pub(crate) fn keep_freed_frames() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| drop(std::hint::black_box(Vec::<u8>::with_capacity(KEPT_BYTES / 2))));
}

fn chunk_channel() -> (ChunkSender, ChunkReceiver) {
    let ((sender, receiver), spare) = (channel(CHUNKS_MAX), SpareChunks::default());
    (ChunkSender { chunks: sender, spare: spare.clone() }, ChunkReceiver { chunks: receiver, spare })
}

/// Creates a channel from a stream to the disk.
pub(crate) fn inbound() -> (ChunkSender, ChunkReader) {
    keep_freed_frames();
    let (sender, receiver) = chunk_channel();
    (sender, ChunkReader { receiver, current: io::Cursor::default() })
}

/// Creates a channel from the disk to a stream.
pub(crate) fn outbound() -> (ChunkWriter, ChunkReceiver) {
    let (sender, receiver) = chunk_channel();
    (ChunkWriter { sender, current: Vec::new() }, receiver)
}

/// Fills `buffer` within `patience`. It reports each read, so that a slow link does not look like a silent provider.
pub(crate) async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
    patience: Duration,
    mut arrived: impl FnMut(usize),
) -> io::Result<()> {
    let filling = async {
        let mut count = 0;
        while count < buffer.len() {
            let read = stream.read(&mut buffer[count..]).await?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            count += read;
            arrived(read);
        }
        Ok(())
    };
    timeout(patience, filling).await?
}

/// Reads exactly `len` bytes from `stream` and sends them to `chunks`. Calls `arrived` for each read. If the receiver
/// is dropped, stops without an error, because the receiver knows the reason. Returns `TimedOut` if a chunk takes
/// longer than `patience`.
pub(crate) async fn copy_from_stream(
    stream: &mut (impl AsyncRead + Unpin),
    mut len: u64,
    ChunkSender { chunks, spare }: ChunkSender,
    patience: Duration,
    mut arrived: impl FnMut(u64),
) -> io::Result<()> {
    while len > 0 {
        let size = usize::try_from(len).map_or(CHUNK, |len| len.min(CHUNK));
        // With uninitialised memory, the network layer would clear the rest of the chunk before each read.
        let (mut chunk, mut count) = (spare.take(), 0);
        chunk.resize(size, 0);
        let filled = fill(stream, &mut chunk, patience, |read| {
            count += read;
            arrived(read as u64);
        })
        .await;
        chunk.truncate(count);
        len -= chunk.len() as u64;
        // Data that arrived before an error is used too, because it is verified piece by piece.
        if !chunk.is_empty() && chunks.send(chunk).await.is_err() {
            return Ok(());
        }
        filled?;
    }
    Ok(())
}

/// Writes everything from `chunks` to `stream`. Each chunk may take up to `patience`.
pub(crate) async fn copy_to_stream(
    ChunkReceiver { mut chunks, spare }: ChunkReceiver,
    stream: &mut (impl AsyncWrite + Unpin),
    patience: Duration,
) -> io::Result<()> {
    while let Some(chunk) = chunks.recv().await {
        timeout(patience, stream.write_all(&chunk)).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        spare.put(chunk);
    }
    timeout(patience, stream.flush()).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64 {
            let Some(chunk) = self.receiver.chunks.blocking_recv() else { return Ok(0) };
            self.receiver.spare.put(std::mem::replace(&mut self.current, io::Cursor::new(chunk)).into_inner());
        }
        Read::read(&mut self.current, buffer)
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK - self.current.len());
        self.current.extend_from_slice(&bytes[..count]);
        if self.current.len() == CHUNK {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.current.is_empty() {
            return Ok(());
        }
        let full = std::mem::replace(&mut self.current, self.sender.spare.take());
        self.current.clear();
        self.sender.chunks.blocking_send(full).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

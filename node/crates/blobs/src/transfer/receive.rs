//! The stream to one provider: sends requests, and passes the responses to the blocking threads that verify and write
//! them.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::{ContentId, NodeId};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};

use super::download::Download;
use super::fetch::{OpenStream, Patience, ProviderFailure, Wanted};
use super::partial::Stopped;
use super::pipe::{copy_from_stream, fill, inbound};
use super::plan::Work;
use super::wire::{FORWARDED_MAX, Forwarded, LACKED_MAX, RESPONSE_MAX, Request, Response, UNSIZED_MAX, frame};
use crate::batch::BatchWriter;
use crate::error::BlobError;
use crate::tree::{self, WHOLE_MAX};

/// Memory is allocated in steps of this size while a small blob arrives. A wrong length in a response then costs no
/// memory.
const STEP: u64 = 256 << 10;
/// Size of the read buffer of a stream in bytes. One system call can read many small blobs.
const BUFFER: usize = 64 << 10;
/// Maximum number of requests that are sent together. They fit into the window of a stream, so sending never blocks.
const PIPELINE_MAX: usize = 256;

/// Reasons why a request was not served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StopCause {
    #[error(transparent)]
    Provider(#[from] ProviderFailure),
    #[error(transparent)]
    Local(BlobError),
}

pub(crate) struct ProviderStream<S> {
    stream: BufReader<S>,
    writer: BatchWriter,
    download: Arc<Download>,
    patience: Patience,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ProviderStream<S> {
    pub(crate) async fn open(
        opener: &impl OpenStream<Stream = S>,
        node: NodeId,
        download: Arc<Download>,
        patience: Patience,
    ) -> Result<Self, ProviderFailure> {
        let opened = timeout(patience.open, opener.open(node)).await.map_err(|_| ProviderFailure::Stalled)?;
        Ok(Self {
            stream: BufReader::with_capacity(BUFFER, opened.map_err(ProviderFailure::Open)?),
            writer: BatchWriter::new(download.clone()),
            download,
            patience,
        })
    }

    /// Fetches what the provider has of `work`. Counts the bytes in `arrived`.
    pub(crate) async fn request(&mut self, work: &Work, arrived: &AtomicU64) -> Result<(), StopCause> {
        let received = self.receive_work(work, arrived).await;
        self.finish(received).await
    }

    /// Waits until all received data is written. An error of a writer is the cause of any later one.
    async fn finish(&mut self, received: Result<(), ProviderFailure>) -> Result<(), StopCause> {
        match (self.writer.finish().await, received) {
            (Some((_, Stopped::Disk(error))), _) => Err(StopCause::Local(error)),
            (None | Some((_, Stopped::Short)), Err(failure)) => Err(failure.into()),
            (Some((id, _)), _) => Err(ProviderFailure::WrongBytes(id).into()),
            (None, Ok(())) => Ok(()),
        }
    }

    async fn receive_work(&mut self, work: &Work, arrived: &AtomicU64) -> Result<(), ProviderFailure> {
        match *work {
            Work::Batch(ref batch) => {
                self.send(&[Request::Whole(batch.iter().map(|wanted| wanted.id).collect())]).await?;
                self.receive_batch(batch, arrived).await
            }
            Work::Piece { id, size, ref range } => {
                for gaps in self.download.gaps(id, range).chunks(PIPELINE_MAX) {
                    self.send(&Vec::from_iter(gaps.iter().map(|&Range { start, end }| Request::Range {
                        id,
                        size,
                        start,
                        end,
                    })))
                    .await?;
                    for gap in gaps {
                        self.receive_piece(id, size, gap.clone(), arrived).await?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Takes what the provider has or receives of the first missing blobs, until it expects no more of them.
    pub(crate) async fn follow(&mut self) -> Result<(), StopCause> {
        let received = self.receive_forwarded().await;
        self.finish(received).await
    }

    async fn receive_forwarded(&mut self) -> Result<(), ProviderFailure> {
        let lacked = self.download.lacked(LACKED_MAX);
        let wanted: Vec<Wanted> = lacked.iter().map(|it| Wanted { id: it.id, size: Some(it.size) }).collect();
        self.send(&[Request::Follow { key: self.download.key, lacked }]).await?;
        let at = |place: u32| wanted.get(place as usize).copied();
        let (arrived, mut last) = (AtomicU64::new(0), (self.download.fetched(), Instant::now()));
        while last.1.elapsed() < self.patience.answer {
            match self.read(FORWARDED_MAX).await? {
                Forwarded::Whole(places) => {
                    let small = |place| at(place).filter(|it| it.size <= Some(WHOLE_MAX));
                    let batch: Vec<Wanted> =
                        places.into_iter().map(small).collect::<Option<_>>().ok_or_else(invalid)?;
                    self.receive_batch(&batch, &arrived).await?;
                }
                Forwarded::Piece(place, range) => match at(place) {
                    Some(Wanted { id, size: Some(size) }) if size > WHOLE_MAX && tree::is_valid_range(&range, size) => {
                        self.receive_piece(id, size, range, &arrived).await?;
                    }
                    _ => return Err(invalid()),
                },
                Forwarded::End => return Ok(()),
            }
            if last.0 != self.download.fetched() {
                last = (self.download.fetched(), Instant::now());
            }
        }
        Err(ProviderFailure::Stalled)
    }

    async fn send(&mut self, requests: &[Request]) -> Result<(), ProviderFailure> {
        let sending = async {
            self.stream.write_all(&Vec::from_iter(requests.iter().map(frame)).concat()).await?;
            self.stream.flush().await
        };
        timeout(self.patience.answer, sending).await.map_err(|_| ProviderFailure::Stalled)?.map_err(broken)
    }

    async fn read<T: DeserializeOwned>(&mut self, max: usize) -> Result<T, ProviderFailure> {
        match timeout(self.patience.answer, frames::read_message(&mut self.stream, max)).await {
            Ok(Ok(Some(answer))) => Ok(answer),
            Ok(Ok(None)) => Err(ProviderFailure::Stream(io::ErrorKind::UnexpectedEof.into())),
            Ok(Err(error)) => Err(ProviderFailure::Stream(error)),
            Err(_) => Err(ProviderFailure::Stalled),
        }
    }

    /// Reads the response for one blob. Returns its size if data follows.
    async fn response(&mut self, Wanted { id, size: expected }: Wanted) -> Result<Option<u64>, ProviderFailure> {
        match self.read(RESPONSE_MAX).await? {
            Response::Data { size } if expected.map_or(size <= UNSIZED_MAX, |it| it == size) => Ok(Some(size)),
            Response::Data { size: declared } | Response::OtherSize { size: declared } => {
                Err(ProviderFailure::WrongSize { id, declared, expected })
            }
            Response::NotHere => Ok(None),
            Response::Busy => Err(ProviderFailure::Busy),
        }
    }

    /// Reads from the network in this task, and hashes and writes on a blocking thread.
    async fn receive_piece(
        &mut self,
        id: ContentId,
        size: u64,
        range: Range<u64>,
        arrived: &AtomicU64,
    ) -> Result<(), ProviderFailure> {
        if self.response(Wanted { id, size: Some(size) }).await?.is_none() {
            return Ok(());
        }
        let ((chunks, reader), download, encoded) = (inbound(), self.download.clone(), tree::encoded_len(&range, size));
        self.writer.spawn(move || download.receive(id, size, &range, reader).err().map(|stopped| (id, stopped)));
        let mut copied = 0;
        let count = |bytes: u64| {
            copied += bytes;
            arrived.fetch_add(bytes, Ordering::Relaxed);
        };
        copy_from_stream(&mut self.stream, encoded, chunks, self.patience.chunk, count).await.map_err(broken)?;
        if copied == encoded && self.writer.flush().await { Ok(()) } else { Err(invalid()) }
    }

    async fn receive_batch(&mut self, batch: &[Wanted], arrived: &AtomicU64) -> Result<(), ProviderFailure> {
        for &wanted in batch {
            let Some(size) = self.response(wanted).await? else { continue };
            let bytes = self.read_whole(size, arrived).await?;
            if !self.writer.push(wanted.id, bytes).await {
                return Err(invalid());
            }
        }
        if self.writer.flush().await { Ok(()) } else { Err(invalid()) }
    }

    async fn read_whole(&mut self, size: u64, arrived: &AtomicU64) -> Result<Vec<u8>, ProviderFailure> {
        let mut bytes = Vec::new();
        for Range { start, end } in super::plan::split(0..size, STEP) {
            bytes.resize(end as usize, 0);
            let count = |read| {
                arrived.fetch_add(read as u64, Ordering::Relaxed);
            };
            fill(&mut self.stream, &mut bytes[start as usize..], self.patience.chunk, count).await.map_err(broken)?;
        }
        Ok(bytes)
    }
}

fn invalid() -> ProviderFailure {
    ProviderFailure::Stream(io::ErrorKind::InvalidData.into())
}

fn broken(error: io::Error) -> ProviderFailure {
    if error.kind() == io::ErrorKind::TimedOut { ProviderFailure::Stalled } else { ProviderFailure::Stream(error) }
}

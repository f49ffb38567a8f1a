//! The stream to one provider: sends requests, and verifies and writes the responses. One thread does all work on a
//! piece of a large blob, or on a batch of small ones.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::{ContentId, NodeId};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};

use super::download::Download;
use super::encoding::{RangeVerifier, blocks};
use super::fetch::{OpenStream, Patience, ProviderFailure, StopCause, Wanted};
use super::plan::Work;
use super::wire::{FORWARDED_MAX, Forwarded, LACKED_MAX, RESPONSE_MAX, Request, Response, UNSIZED_MAX, frame};
use crate::store::tree::{self, WHOLE_MAX};
use crate::threads::on_own_thread;
use crate::transfer::batch::BatchWriter;

/// Memory is allocated in steps of this size while a small blob arrives. A wrong length in a response then costs no
/// memory.
const STEP: u64 = 256 << 10;
/// Size of the read buffer of a stream in bytes. Larger reads bypass it.
const BUFFER: usize = 8 << 10;
/// Maximum number of requests that are sent together. They fit into the window of a stream, so sending never blocks.
const PIPELINE_MAX: usize = 256;

pub(crate) struct ProviderStream<S> {
    stream: BufReader<S>,
    writer: BatchWriter,
    /// Room for one block of a large blob.
    block: Vec<u8>,
    download: Arc<Download>,
    patience: Patience,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> ProviderStream<S> {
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
            block: Vec::new(),
            download,
            patience,
        })
    }

    /// Fetches what the provider has of `work`. Counts the bytes in `arrived`.
    pub(crate) async fn request(mut self, work: Work, arrived: Arc<AtomicU64>) -> Result<Self, StopCause> {
        match work {
            Work::Batch(batch) => {
                self.send(&[Request::Whole(batch.iter().map(|wanted| wanted.id).collect())]).await?;
                on_own_thread(async move || {
                    let received = self.receive_batch(&batch, &arrived).await;
                    self.finish(received.map_err(StopCause::from)).await
                })
                .await
            }
            Work::Piece { id, size, range } => {
                on_own_thread(async move || self.receive_gaps(id, size, range, &arrived).await.map(|()| self)).await
            }
        }
    }

    /// Waits until all received data is written. An error of a writer is the cause of any later one.
    async fn finish(mut self, received: Result<(), StopCause>) -> Result<Self, StopCause> {
        self.writer.finish().await.map_or(received, Err).map(|()| self)
    }

    async fn receive_gaps(
        &mut self,
        id: ContentId,
        size: u64,
        range: Range<u64>,
        arrived: &AtomicU64,
    ) -> Result<(), StopCause> {
        for gaps in self.download.gaps(id, &range).chunks(PIPELINE_MAX) {
            let requests = gaps.iter().map(|&Range { start, end }| Request::Range { id, size, start, end });
            self.send(&Vec::from_iter(requests)).await?;
            for gap in gaps {
                self.receive_piece(id, size, gap.clone(), arrived).await?;
            }
        }
        Ok(())
    }

    /// Takes what the provider has or receives of the first missing blobs, until it expects no more of them.
    pub(crate) async fn follow(mut self) -> Result<Self, StopCause> {
        on_own_thread(async move || {
            let received = self.receive_forwarded().await;
            self.finish(received).await
        })
        .await
    }

    async fn receive_forwarded(&mut self) -> Result<(), StopCause> {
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
                    _ => return Err(invalid().into()),
                },
                Forwarded::End => return Ok(()),
            }
            if last.0 != self.download.fetched() {
                last = (self.download.fetched(), Instant::now());
            }
        }
        Err(ProviderFailure::Stalled.into())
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

    /// Blocks on the disk.
    async fn receive_piece(
        &mut self,
        id: ContentId,
        size: u64,
        range: Range<u64>,
        arrived: &AtomicU64,
    ) -> Result<(), StopCause> {
        if self.response(Wanted { id, size: Some(size) }).await?.is_none() {
            return Ok(());
        }
        let (partial, mut verifier) = (self.download.open(id, size).map_err(StopCause::Local)?, RangeVerifier::new(id));
        for block in blocks(&tree::chunks(&range, size), size) {
            self.block.resize(self.block.len().max(block.len), 0);
            let (len, filled) = fill(&mut self.stream, &mut self.block[..block.len], self.patience, arrived).await;
            // What has arrived before an error is kept, too.
            let proven = verifier.verify(&block, &self.block[..len]);
            let ended = if proven.has_mismatch { Err(ProviderFailure::WrongBytes(id)) } else { filled };
            partial
                .as_ref()
                .map_or(Ok(()), |partial| self.download.write(partial, proven))
                .map_err(StopCause::Local)?;
            ended?;
        }
        Ok(())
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
            fill(&mut self.stream, &mut bytes[start as usize..], self.patience, arrived).await.1?;
        }
        Ok(bytes)
    }
}

/// Returns how much of `buffer` was filled. Each read counts at once, so that a slow link does not look like a silent one.
async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
    patience: Patience,
    arrived: &AtomicU64,
) -> (usize, Result<(), ProviderFailure>) {
    let mut len = 0;
    let filling = async {
        while len < buffer.len() {
            let read = stream.read(&mut buffer[len..]).await?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            len += read;
            arrived.fetch_add(read as u64, Ordering::Relaxed);
        }
        Ok(())
    };
    let filled = timeout(patience.chunk, filling).await.unwrap_or_else(|late| Err(late.into()));
    (len, filled.map_err(broken))
}

fn invalid() -> ProviderFailure {
    ProviderFailure::Stream(io::ErrorKind::InvalidData.into())
}

fn broken(error: io::Error) -> ProviderFailure {
    if error.kind() == io::ErrorKind::TimedOut { ProviderFailure::Stalled } else { ProviderFailure::Stream(error) }
}

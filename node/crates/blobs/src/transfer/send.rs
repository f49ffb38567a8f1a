//! Writes the responses of a provider to a stream. The functions that send blobs block on the disk.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::time::Duration;

use proto::ContentId;
use serde::Serialize;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::encoding::blocks;
use super::wire::{Response, UNSIZED_MAX, frame};
use crate::BlobStore;
use crate::error::BlobError;
use crate::store::TOUCH_AFTER;
use crate::store::packs::runs::RUN_BLOBS;
use crate::store::tree::{self, BLOCK_BYTES};

/// A client that does not accept a block within this time counts as disconnected.
const WRITE_MAX: Duration = Duration::from_secs(30);

pub(super) struct BlobSender<'a> {
    pub(super) store: &'a BlobStore,
    stream: &'a mut (dyn AsyncWrite + Unpin + Send),
    /// Only its first `len` bytes wait for the stream. The rest stays, so that it need not be cleared again.
    buffer: Vec<u8>,
    len: usize,
}

impl<'a> BlobSender<'a> {
    pub(super) fn new(store: &'a BlobStore, stream: &'a mut (dyn AsyncWrite + Unpin + Send)) -> Self {
        Self { store, stream, buffer: Vec::new(), len: 0 }
    }

    /// The place of the next `len` bytes.
    async fn room(&mut self, len: usize) -> io::Result<&mut [u8]> {
        if self.len as u64 >= BLOCK_BYTES {
            self.write().await?;
        }
        self.len += len;
        self.buffer.resize(self.buffer.len().max(self.len), 0);
        Ok(&mut self.buffer[self.len - len..self.len])
    }

    async fn write(&mut self) -> io::Result<()> {
        timeout(WRITE_MAX, self.stream.write_all(&self.buffer[..std::mem::take(&mut self.len)])).await?
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.write().await?;
        timeout(WRITE_MAX, self.stream.flush()).await?
    }

    async fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(BLOCK_BYTES as usize) {
            self.room(part.len()).await?.copy_from_slice(part);
        }
        Ok(())
    }

    pub(super) async fn message(&mut self, message: impl Serialize) -> io::Result<()> {
        self.bytes(&frame(&message)).await
    }

    /// The hashes are verified again. A damaged blob is therefore reported as missing, and never sent.
    pub(super) async fn whole(&mut self, ids: &[ContentId]) -> io::Result<()> {
        for ids in ids.chunks(RUN_BLOBS) {
            let packed = self.store.inner.packs.read_runs(ids.iter().copied());
            for &id in ids {
                if let Some(bytes) = packed.get(id) {
                    if !self.store.is_for_copies {
                        self.store.inner.packs.touch(id, TOUCH_AFTER);
                    }
                    self.data(bytes).await?;
                    continue;
                }
                match self.store.read_small(id, UNSIZED_MAX) {
                    Ok(bytes) => self.data(&bytes).await?,
                    Err(BlobError::TooLarge { size, .. }) => self.message(Response::OtherSize { size }).await?,
                    Err(error) => self.not_here(&error).await?,
                }
            }
        }
        Ok(())
    }

    async fn data(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.message(Response::Data { size: bytes.len() as u64 }).await?;
        self.bytes(bytes).await
    }

    pub(super) async fn stored_range(&mut self, id: ContentId, size: u64, range: Range<u64>) -> io::Result<()> {
        if let Some(have) = self.store.has(id).filter(|&have| have != size) {
            return self.message(Response::OtherSize { size: have }).await;
        }
        match self.store.open_unverified(id).and_then(|data| Ok((data, self.store.outboard(id, size)?))) {
            Ok((data, tree)) => self.range((&data, &tree), size, range).await,
            Err(error) => self.not_here(&error).await,
        }
    }

    /// The data is not verified here. The receiver verifies it, and doing it twice would slow a fast network down.
    pub(super) async fn range(&mut self, (data, tree): (&File, &File), size: u64, range: Range<u64>) -> io::Result<()> {
        self.message(Response::Data { size }).await?;
        for block in blocks(&tree::chunks(&range, size), size) {
            block.read(data, tree, self.room(block.len).await?)?;
        }
        Ok(())
    }

    async fn not_here(&mut self, error: &BlobError) -> io::Result<()> {
        if !matches!(error, BlobError::Missing(_)) {
            tracing::warn!(%error, "cannot read a requested blob");
        }
        self.message(Response::NotHere).await
    }
}

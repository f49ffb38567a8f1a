//! Starts the second copy of a large file while it is hashed. Nothing depends on it: the ordinary copy follows, and finds
//! the file or a part of it there.

use std::fs::File;
use std::sync::Arc;

use blobs::send_early;
use net::{BulkProtocol, BulkStream};
use proto::NodeId;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;

use super::BlobLink;
use super::chunks::exchange;
use super::traffic::Role;
use crate::peer_messages::versions::{VersionRequest, VersionResponse};
use crate::peer_messages::write_message;
use crate::spawn;

/// Limit the files that a node sends and receives in this way at once. Each needs up to 10 MiB of memory.
static SENDING: Semaphore = Semaphore::const_new(2);
static RECEIVING: Semaphore = Semaphore::const_new(2);
/// Hashing keeps this many processors busy. Without more, a copy that nobody waits for would delay the end of its job.
const HASHING_CPUS: usize = 4;

impl BlobLink {
    /// For [`blobs::BlobStore::announcing`]. Files go to the node that `choose` expects to make their second copy.
    pub(crate) fn early_sender<C>(&self, is_awaited: bool, choose: C) -> impl Fn(File, u64) + Send + Sync + use<C>
    where
        C: Fn(Vec<NodeId>) -> Option<NodeId> + Send + Sync + 'static,
    {
        let (shared, runtime) = (Arc::new((self.clone(), choose)), tokio::runtime::Handle::current());
        move |file, size| {
            if !is_awaited && std::thread::available_parallelism().map_or(1, usize::from) <= HASHING_CPUS {
                return;
            }
            let (shared, _entered) = (shared.clone(), runtime.enter());
            spawn::task(async move {
                let (_turn, (link, choose)) = (SENDING.try_acquire().ok()?, &*shared);
                let mut nodes = link.event_loop.view().await.ok()?.nodes;
                nodes.retain(|&node, seen| node != link.net.local() && seen.connected && !seen.is_temporary());
                nodes.retain(|_, seen| !seen.record.is_drained() && !seen.capacity.is_disk_full());
                let to = choose(nodes.into_keys().collect())?;
                link.send_early(to, file, size, is_awaited).await
            });
        }
    }

    async fn send_early(&self, to: NodeId, file: File, size: u64, is_awaited: bool) -> Option<()> {
        let mut stream = self.net.open_bulk(to, BulkProtocol::Seeds).await.ok()?;
        exchange(&mut stream, vec![VersionRequest::Early { size, is_awaited }]).await?;
        let mut stream = self.traffic.pace(stream, if is_awaited { Role::Foreground } else { Role::SendsCopy });
        send_early(file, size, &mut stream).await.ok()?;
        // The receiver closes the stream when it has everything.
        stream.read_u8().await.ok().map(drop)
    }

    /// Answers [`VersionRequest::Early`].
    pub(super) async fn receive_early(&self, size: u64, is_awaited: bool, mut stream: BulkStream) -> Option<()> {
        let _turn = RECEIVING.try_acquire().ok()?;
        let in_background = || Role::FetchesCopy(self.traffic.begin_background(std::iter::empty()));
        let role = if is_awaited { Role::Foreground } else { in_background() };
        write_message(&mut stream, &VersionResponse::Held).await.ok()?;
        tracing::info!(size, "receiving a file while it is hashed");
        self.blobs.receive_early(size, is_awaited, &mut self.traffic.pace(stream, role)).await;
        Some(())
    }
}

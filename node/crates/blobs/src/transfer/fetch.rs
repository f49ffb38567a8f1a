//! The client side of the transfer protocol. [`fetch()`] downloads blobs from several providers.
//!
//! Each provider takes work from a common plan (`plan.rs`) at its own speed. If other nodes fetch the same blobs, this
//! one may follow one of them instead (`session.rs`). No data is used or passed on before it is verified.
//! Small blobs are hashed in memory, and large ones are verified piece by piece (`partial.rs`). If another fetch
//! already downloads a blob, this one waits for it. The caller decides which providers to use.

use std::collections::HashSet;
use std::future::Future;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use proto::chain::{Advice, Report};
use proto::{ContentId, NodeId};
use tokio::io::{AsyncRead, AsyncWrite};

use super::download::Download;
use super::session::Session;
use crate::BlobStore;
use crate::error::BlobError;
use crate::store::reserved::DownloadGuard;
use crate::store::tree::WHOLE_MAX;
use crate::threads::joined;

/// Interval between two reports of the progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

/// Opens a stream of the protocol [`crate::PROTOCOL`] to a node. The daemon implements it with the network layer.
pub trait OpenStream: Sync {
    /// The type of the stream. The other end is passed to [`crate::serve()`].
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Opens a stream. The future may be dropped before it is ready.
    fn open(&self, to: NodeId) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Reports to the chain of the nodes whose largest missing blob is `key`, and returns the source to use.
    fn advise(&self, _key: ContentId, _report: Report) -> impl Future<Output = Advice> + Send {
        async { Advice::default() }
    }

    /// Whether `node` is asked only for blobs that the other providers lack.
    fn is_far(&self, _node: NodeId) -> bool {
        false
    }

    /// Maximum number of streams to one fast provider. Each has a thread and a request of its own.
    fn streams_max(&self) -> usize {
        1
    }

    /// Whether the streams pause on purpose. Their rates then say nothing about the providers.
    fn is_paced(&self) -> bool {
        false
    }
}

/// A blob to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub id: ContentId,
    /// The length in bytes, from a manifest. `None` if it is unknown, for example for the blob of a manifest. Such a
    /// blob can have at most 64 MiB.
    pub size: Option<u64>,
}

/// The timeouts of a provider. When one expires, other providers take over the work.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Maximum time to open a stream.
    pub open: Duration,
    /// Maximum time until the response to a request. A provider may have to create a hash tree first.
    pub answer: Duration,
    /// Maximum time for each 256 KiB of data.
    pub chunk: Duration,
    /// Pause before a busy provider is asked again.
    pub busy: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            open: Duration::from_secs(5),
            answer: Duration::from_secs(30),
            chunk: Duration::from_secs(10),
            busy: Duration::from_millis(250),
        }
    }
}

/// The progress of a fetch. Bytes are counted when they are verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchProgress {
    /// Total size of the blobs to fetch in bytes, as far as it is known.
    pub bytes_total: u64,
    /// Number of these bytes that have arrived.
    pub bytes_done: u64,
    /// Number of blobs to fetch.
    pub blobs_total: u64,
    /// Number of these blobs that are complete.
    pub blobs_done: u64,
}

impl FetchProgress {
    pub(crate) fn bytes_left(&self) -> u64 {
        self.bytes_total.saturating_sub(self.bytes_done)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            bytes_total: self.bytes_total + other.bytes_total,
            bytes_done: self.bytes_done + other.bytes_done,
            blobs_total: self.blobs_total + other.blobs_total,
            blobs_done: self.blobs_done + other.blobs_done,
        }
    }
}

/// The result of a fetch. Blobs that were already stored or that came from another fetch are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    /// Number of downloaded blobs.
    pub blobs: u64,
    /// Number of received and verified bytes.
    pub bytes: u64,
}

/// Reasons why a provider is no longer used.
#[derive(Debug, thiserror::Error)]
pub enum ProviderFailure {
    /// A stream could not be opened.
    #[error("cannot open a stream: {0}")]
    Open(io::Error),
    /// The stream failed more than once.
    #[error("its stream failed: {0}")]
    Stream(io::Error),
    /// The provider sent no data, or too little, for too long.
    #[error("it stopped sending data")]
    Stalled,
    /// The provider was busy at every attempt.
    #[error("it is busy")]
    Busy,
    /// The data does not match the hash of the blob.
    #[error("it sent wrong data for blob {0}")]
    WrongBytes(ContentId),
    /// The provider reports another size than the manifest.
    #[error("it reports {declared} bytes for blob {id} instead of {expected:?}")]
    WrongSize {
        id: ContentId,
        /// The reported size in bytes.
        declared: u64,
        /// The expected size in bytes, if it is known.
        expected: Option<u64>,
    },
}

/// Reasons why a request was not served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StopCause {
    #[error(transparent)]
    Provider(#[from] ProviderFailure),
    #[error(transparent)]
    Local(BlobError),
}

/// Reasons why a fetch is incomplete. Everything that was downloaded stays, including parts of large blobs.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No provider has these blobs, or none could deliver them.
    #[error("{} cannot be fetched: {}", list(missing), explain(failures))]
    Unavailable {
        /// The missing blobs.
        missing: Vec<ContentId>,
        /// The providers that failed. Providers that are not in this list do not have the blobs.
        failures: Vec<(NodeId, ProviderFailure)>,
    },
    /// An error of this node's blob store.
    #[error(transparent)]
    Store(#[from] BlobError),
}

/// Fetches the blobs of `wanted` that are not stored here. If there are more `providers` than are used at the same
/// time, they are asked in this order. After success, all blobs are in the store and verified, but not durable until
/// [`crate::BlobFiles::sync`] is called. If the future is dropped, verified data stays and is not fetched again.
///
/// # Errors
/// [`FetchError`].
pub async fn fetch<O: OpenStream>(
    store: &BlobStore,
    wanted: &[Wanted],
    providers: &[NodeId],
    opener: &O,
    progress: impl Fn(FetchProgress) + Send + Sync,
) -> Result<Fetched, FetchError> {
    fetch_with(store, wanted, providers, opener, Patience::default(), progress).await
}

/// Like [`fetch()`], with other timeouts for providers.
///
/// # Errors
/// The same as for [`fetch()`].
pub async fn fetch_with<O: OpenStream>(
    store: &BlobStore,
    wanted: &[Wanted],
    providers: &[NodeId],
    opener: &O,
    patience: Patience,
    progress: impl Fn(FetchProgress) + Send + Sync,
) -> Result<Fetched, FetchError> {
    let mut seen = HashSet::with_capacity(wanted.len());
    let mut rest = Vec::from_iter(wanted.iter().copied().filter(move |it| seen.insert(it.id)));
    let (mut fetched, mut earlier) = (Fetched::default(), FetchProgress::default());
    loop {
        let mut changes = store.inner.fetches.changed.subscribe();
        // The blobs are reserved before the store is checked. Otherwise a blob that another fetch completes in between
        // would be fetched again.
        let guard = DownloadGuard::of(store, rest.iter().map(|it| it.id));
        rest = blocking(store, rest, absent).await;
        if rest.is_empty() {
            return Ok(fetched);
        }
        let mine: Vec<Wanted> = rest.iter().filter(|wanted| guard.ids.contains(&wanted.id)).copied().collect();
        if mine.is_empty() {
            drop(guard);
            while tokio::time::timeout(PROGRESS_EVERY, changes.changed()).await.is_err() {
                let is_awaited = |other: &Download| other.guard.ids.contains(&rest[0].id);
                if let Some(other) = store.transfers.downloads.find(is_awaited) {
                    progress(earlier.plus(other.progress()));
                }
            }
            continue;
        }
        let download = Download::new(store, &mine, guard);
        let session = Session::new(&download, opener, patience, providers);
        let result = complete(&download, session.run(), |now| progress(earlier.plus(now))).await;
        if matches!(&result, Err(FetchError::Store(error)) if error.is_disk_full()) {
            download.discard();
        }
        result?;
        let Fetched { blobs, bytes } = download.fetched();
        fetched = Fetched { blobs: fetched.blobs + blobs, bytes: fetched.bytes + bytes };
        earlier = earlier.plus(download.progress());
        rest.retain(|it| !download.guard.ids.contains(&it.id));
    }
}

/// Reserves disk space for a download, and runs its `session`.
async fn complete(
    download: &Arc<Download>,
    session: impl Future<Output = Result<(), FetchError>>,
    progress: impl Fn(FetchProgress),
) -> Result<(), FetchError> {
    let store = &download.store;
    let held = blocking(store, download.missing(), held_bytes).await;
    let reserved = store.inner.space.reserve(store.dir(), download.progress().bytes_total.saturating_sub(held))?;
    if held > 0 {
        blocking(store, download.clone(), |_, download| download.resume()).await?;
    }
    let (mut session, mut written) = (Box::pin(session), 0);
    loop {
        let ended = tokio::time::timeout(PROGRESS_EVERY, &mut session).await;
        let bytes = download.fetched().bytes;
        reserved.written(bytes - std::mem::replace(&mut written, bytes));
        progress(download.progress());
        if let Ok(result) = ended {
            return result;
        }
    }
}

/// Returns the blobs of `wanted` that are not stored. Updates the access times of the others, so that they are not
/// removed.
fn absent(store: &BlobStore, mut wanted: Vec<Wanted>) -> Vec<Wanted> {
    let is_arriving = |id| store.transfers.downloads.find(|other| other.lacks(id)).is_some();
    let is_absent = |wanted: &Wanted| match (store.touched_size(wanted.id), wanted.size) {
        (Some(have), Some(size)) if have != size => !store.renew(wanted.id, size),
        // Readers verify a blob themselves, and can name the damaged file.
        (have, _) => have.is_none(),
    };
    let may_have = store.may_have(wanted.len());
    wanted.retain(|wanted| !may_have(wanted.id) || is_arriving(wanted.id) || is_absent(wanted));
    wanted
}

/// Disk space in bytes that the partial files of earlier fetches of these blobs already use.
fn held_bytes(store: &BlobStore, wanted: Vec<Wanted>) -> u64 {
    let large = wanted.iter().filter(|wanted| wanted.size.is_some_and(|size| size > WHOLE_MAX));
    // `blocks` always counts units of 512 bytes, independent of the file system.
    large.filter_map(|wanted| std::fs::metadata(store.partial_path(wanted.id)).ok()).map(|m| m.blocks() * 512).sum()
}

async fn blocking<T, R: Send + 'static>(store: &BlobStore, input: T, work: fn(&BlobStore, T) -> R) -> R
where
    T: Send + 'static,
{
    let store = store.clone();
    joined(tokio::task::spawn_blocking(move || work(&store, input))).await
}

fn list(missing: &[ContentId]) -> String {
    match missing {
        [only] => format!("blob {}", only.short()),
        [first, ..] => format!("{} blobs ({} and others)", missing.len(), first.short()),
        [] => "nothing".to_owned(),
    }
}

fn explain(failures: &[(NodeId, ProviderFailure)]) -> String {
    let Some((node, failure)) = failures.first() else {
        return "none of the requested nodes has it; it may become available when the node that created it returns"
            .to_owned();
    };
    let others = match failures.len() {
        1 => String::new(),
        count => format!(" (and {} more nodes failed)", count - 1),
    };
    format!("node {}: {failure}{others}", node.short())
}

//! The execution of one fetch. There is one worker with one stream per provider, and all of them run in one task.
//! Hashing and writing happen on blocking threads. `fetch.rs` starts it with a plan for the blobs that this fetch has
//! reserved.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::{ContentId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::fetch::{
    FetchError, FetchProgress, OpenStream, PROVIDERS_MAX, Patience, ProviderFailure, Tally, Wanted, joined, lock,
};
use super::partial::{Partial, Stopped};
use super::pipe::{copy_from_stream, inbound};
use super::plan::{FetchPlan, Next, Work};
use super::wire::{RESPONSE_MAX, Request, Response, UNSIZED_MAX, frame};
use crate::batch::{BatchWriter, StoredBlobs};
use crate::error::BlobError;
use crate::space::Reservation;
use crate::store::BlobStore;
use crate::tree;
use frames::read_message;

/// Maximum number of times that a failed stream is opened again before its provider is given up.
const REOPEN_MAX: u32 = 3;
/// Maximum number of consecutive `Busy` responses before a provider is given up.
const BUSY_MAX: u32 = 20;
/// Memory is allocated in steps of this size while a small blob arrives. A wrong length in a response then costs no
/// memory.
const STEP: u64 = 256 << 10;
/// Size of the read buffer of a stream in bytes. One system call can read many small blobs.
const BUFFER: usize = 64 << 10;

/// A large blob that is being downloaded.
struct Large {
    partial: Partial,
    left: AtomicU64,
}

/// Reasons why a worker stopped before the work was complete.
enum StopCause {
    Provider(ProviderFailure),
    Local(BlobError),
}

/// The result of one request.
enum RequestOutcome {
    Served,
    Busy,
}

/// The stream to one provider.
type Stream<O> = BufReader<<O as OpenStream>::Stream>;

pub(crate) struct Session<'a, O, P> {
    store: &'a BlobStore,
    opener: &'a O,
    patience: Patience,
    plan: Mutex<FetchPlan>,
    /// Notified when work was returned to the plan, or the last work is complete.
    changed: Notify,
    large: Mutex<BTreeMap<ContentId, Arc<Large>>>,
    reserved: Reservation<'a>,
    tally: &'a Tally,
    progress: &'a P,
}

impl<'a, O: OpenStream, P: Fn(FetchProgress) + Send + Sync> Session<'a, O, P> {
    pub(crate) fn new(
        store: &'a BlobStore,
        opener: &'a O,
        patience: Patience,
        plan: FetchPlan,
        reserved: Reservation<'a>,
        tally: &'a Tally,
        progress: &'a P,
    ) -> Self {
        let (plan, large) = (Mutex::new(plan), Mutex::default());
        Self { store, opener, patience, plan, changed: Notify::new(), large, reserved, tally, progress }
    }

    /// Fetches everything in the plan from `providers`. Stops when it is complete, or when no provider is left.
    pub(crate) async fn run(&self, providers: &[NodeId]) -> Result<(), FetchError> {
        let mut standby = providers.iter().copied();
        let mut failures = Vec::new();
        let mut workers = FuturesUnordered::new();
        let start = |node| async move { (node, self.work(node).await) };
        workers.extend(standby.by_ref().take(PROVIDERS_MAX).map(start));
        while let Some((node, end)) = workers.next().await {
            match end {
                Ok(()) => {}
                Err(StopCause::Provider(failure)) => {
                    tracing::debug!(%node, %failure, "giving up a provider");
                    failures.push((node, failure));
                }
                Err(StopCause::Local(error)) => return Err(self.give_up(error)),
            }
            if !lock(&self.plan).is_finished() {
                workers.extend(standby.next().map(start));
            }
        }
        let missing = lock(&self.plan).missing();
        if missing.is_empty() {
            return Ok(());
        }
        Err(FetchError::Unavailable { missing: missing.into_iter().collect(), failures })
    }

    /// Removes the partial data if the disk is full. Otherwise it is kept for the next attempt.
    fn give_up(&self, error: BlobError) -> FetchError {
        if error.is_disk_full() {
            lock(&self.large).values().for_each(|large| large.partial.discard());
        }
        FetchError::Store(error)
    }

    /// Executes work with one provider until there is no more work for it.
    async fn work(&self, node: NodeId) -> Result<(), StopCause> {
        let (mut stream, mut opened, mut busy) = (None, 0, 0);
        while let Some(work) = self.next(node).await {
            let (left, outcome) = self.perform(node, &mut stream, &mut opened, work).await;
            lock(&self.plan).settle(left);
            self.changed.notify_waiters();
            (self.progress)(self.tally.progress());
            match outcome {
                Ok(RequestOutcome::Served) => busy = 0,
                Ok(RequestOutcome::Busy) if busy < BUSY_MAX => {
                    busy += 1;
                    sleep(self.patience.busy).await;
                }
                Ok(RequestOutcome::Busy) => return Err(StopCause::Provider(ProviderFailure::Busy)),
                Err(StopCause::Provider(ProviderFailure::Stream(_))) if opened <= REOPEN_MAX => stream = None,
                Err(ended) => return Err(ended),
            }
        }
        Ok(())
    }

    async fn next(&self, node: NodeId) -> Option<Work> {
        loop {
            let mut changed = pin!(self.changed.notified());
            // The notification is enabled before the plan is checked, so that no change is missed.
            changed.as_mut().enable();
            match lock(&self.plan).take(node) {
                Next::Work(work) => return Some(work),
                Next::Nothing => return None,
                Next::Wait => {}
            }
            changed.await;
        }
    }

    /// Executes one work item. Always returns the part that is not complete.
    async fn perform(
        &self,
        node: NodeId,
        stream: &mut Option<Stream<O>>,
        opened: &mut u32,
        work: Work,
    ) -> (Vec<Work>, Result<RequestOutcome, StopCause>) {
        if let Work::Blob { id, size } = work {
            return match self.begin_large(id, size).await {
                Ok(pieces) => (pieces, Ok(RequestOutcome::Served)),
                Err(error) => (vec![work], Err(StopCause::Local(error))),
            };
        }
        let stream = match stream {
            Some(stream) => stream,
            None => match self.open(node, opened).await {
                Ok(fresh) => stream.insert(fresh),
                Err(failure) => return (vec![work], Err(StopCause::Provider(failure))),
            },
        };
        match work {
            Work::Batch(batch) => self.fetch_batch(node, stream, batch).await,
            Work::Piece { id, size, range } => self.fetch_piece(node, stream, id, size, range).await,
            Work::Blob { .. } => (Vec::new(), Ok(RequestOutcome::Served)),
        }
    }

    async fn open(&self, node: NodeId, opened: &mut u32) -> Result<Stream<O>, ProviderFailure> {
        *opened += 1;
        match timeout(self.patience.open, self.opener.open(node)).await {
            Ok(Ok(stream)) => Ok(BufReader::with_capacity(BUFFER, stream)),
            Ok(Err(error)) => Err(ProviderFailure::Open(error)),
            Err(_) => Err(ProviderFailure::Stalled),
        }
    }

    /// Opens the partial files of a blob. Returns the pieces to fetch.
    async fn begin_large(&self, id: ContentId, size: u64) -> Result<Vec<Work>, BlobError> {
        let store = self.store.clone();
        let opening = tokio::task::spawn_blocking(move || Partial::open(&store, id, size));
        let (partial, missing) = joined(opening).await?;
        let left: u64 = missing.iter().map(|range| range.end - range.start).sum();
        self.tally.bytes_done.fetch_add(size - left, Ordering::Relaxed);
        let large = Arc::new(Large { partial, left: AtomicU64::new(left) });
        if left == 0 {
            self.finish_large(large).await?;
            return Ok(Vec::new());
        }
        lock(&self.large).insert(id, large);
        Ok(lock(&self.plan).pieces(id, size, &missing))
    }

    async fn finish_large(&self, large: Arc<Large>) -> Result<(), BlobError> {
        lock(&self.large).remove(&large.partial.id);
        joined(tokio::task::spawn_blocking(move || large.partial.finish())).await?;
        self.tally.blobs_done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn ask(&self, stream: &mut Stream<O>, request: &Request) -> Result<(), ProviderFailure> {
        let request = frame(request);
        let sending = async {
            stream.write_all(&request).await?;
            stream.flush().await
        };
        timeout(self.patience.answer, sending)
            .await
            .map_err(|_| ProviderFailure::Stalled)?
            .map_err(ProviderFailure::Stream)
    }

    async fn answer(&self, stream: &mut Stream<O>) -> Result<Response, ProviderFailure> {
        match timeout(self.patience.answer, read_message(stream, RESPONSE_MAX)).await {
            Ok(Ok(Some(answer))) => Ok(answer),
            Ok(Ok(None)) => Err(ProviderFailure::Stream(io::ErrorKind::UnexpectedEof.into())),
            Ok(Err(error)) => Err(ProviderFailure::Stream(error)),
            Err(_) => Err(ProviderFailure::Stalled),
        }
    }

    /// Fetches one range of a large blob, and verifies it while it arrives.
    async fn fetch_piece(
        &self,
        node: NodeId,
        stream: &mut Stream<O>,
        id: ContentId,
        size: u64,
        range: Range<u64>,
    ) -> (Vec<Work>, Result<RequestOutcome, StopCause>) {
        let all = || vec![Work::Piece { id, size, range: range.clone() }];
        let large = lock(&self.large).get(&id).cloned().expect("pieces exist only for blobs that were started");
        let request = Request::Range { id, size, start: range.start, end: range.end };
        let answer = match self.ask(stream, &request).await {
            Ok(()) => self.answer(stream).await,
            Err(failure) => Err(failure),
        };
        match answer {
            Ok(Response::Data { size: declared }) if declared == size => {}
            Ok(Response::Data { size: declared } | Response::OtherSize { size: declared }) => {
                let failure = ProviderFailure::WrongSize { id, declared, expected: Some(size) };
                return (all(), Err(StopCause::Provider(failure)));
            }
            Ok(Response::NotHere) => {
                lock(&self.plan).lacks(node, id);
                return (all(), Ok(RequestOutcome::Served));
            }
            Ok(Response::Busy) => return (all(), Ok(RequestOutcome::Busy)),
            Err(failure) => return (all(), Err(StopCause::Provider(failure))),
        }
        let (end, result) = self.receive(stream, &large, &range).await;
        let verified = end - range.start;
        self.reserved.written(verified);
        let left = large.left.fetch_sub(verified, Ordering::Relaxed) - verified;
        if left == 0
            && let Err(error) = self.finish_large(large).await
        {
            return (Vec::new(), Err(StopCause::Local(error)));
        }
        let rest = if end < range.end { vec![Work::Piece { id, size, range: end..range.end }] } else { Vec::new() };
        (rest, result.map(|()| RequestOutcome::Served))
    }

    /// Reads from the network in this task, and hashes and writes on a blocking thread. Returns the end of the verified
    /// data.
    async fn receive(
        &self,
        stream: &mut Stream<O>,
        large: &Arc<Large>,
        range: &Range<u64>,
    ) -> (u64, Result<(), StopCause>) {
        let id = large.partial.id;
        let (chunks, reader) = inbound();
        let (writing, wanted) = (large.clone(), range.clone());
        let disk = tokio::task::spawn_blocking(move || writing.partial.receive(reader, &wanted));
        let mut arrived = 0;
        let encoded = tree::encoded_len(range, large.partial.size);
        let poured = copy_from_stream(stream, encoded, chunks, self.patience.chunk, |bytes| {
            arrived += bytes;
            self.tally.bytes_done.fetch_add(bytes, Ordering::Relaxed);
            (self.progress)(self.tally.progress());
        })
        .await;
        let (end, stopped) = joined(disk).await;
        // The received bytes include hashes and wrong data. They are replaced by the number of verified bytes.
        self.tally.bytes_done.fetch_sub(arrived, Ordering::Relaxed);
        self.tally.bytes_done.fetch_add(end - range.start, Ordering::Relaxed);
        self.tally.received.fetch_add(end - range.start, Ordering::Relaxed);
        let result = match (stopped, poured) {
            (Ok(()), _) => Ok(()),
            (Err(Stopped::Disk(error)), _) => Err(StopCause::Local(error)),
            (Err(Stopped::HashMismatch), _) => Err(StopCause::Provider(ProviderFailure::WrongBytes(id))),
            (Err(Stopped::Short), Err(error)) => Err(StopCause::Provider(broken(error))),
            (Err(Stopped::Short), Ok(())) => Err(StopCause::Provider(ProviderFailure::WrongBytes(id))),
        };
        (end, result)
    }

    /// Fetches many small blobs with one request.
    async fn fetch_batch(
        &self,
        node: NodeId,
        stream: &mut Stream<O>,
        batch: Vec<Wanted>,
    ) -> (Vec<Work>, Result<RequestOutcome, StopCause>) {
        let mut writer = BatchWriter::new(self.store.clone());
        let sent = self.ask(stream, &Request::Whole(batch.iter().map(|wanted| wanted.id).collect())).await;
        let received = match sent {
            Ok(()) => self.receive_batch(node, stream, &batch, &mut writer).await,
            Err(failure) => Err(failure),
        };
        let StoredBlobs { sizes: stored, failure } = writer.finish().await;
        let bytes: u64 = stored.values().sum();
        self.reserved.written(bytes);
        self.tally.bytes_done.fetch_add(bytes, Ordering::Relaxed);
        self.tally.received.fetch_add(bytes, Ordering::Relaxed);
        self.tally.blobs_done.fetch_add(stored.len() as u64, Ordering::Relaxed);
        let left: Vec<Wanted> = batch.into_iter().filter(|wanted| !stored.contains_key(&wanted.id)).collect();
        let left = if left.is_empty() { Vec::new() } else { vec![Work::Batch(left)] };
        let outcome = match failure {
            Some((_, Stopped::Disk(error))) => Err(StopCause::Local(error)),
            Some((id, _)) => Err(StopCause::Provider(ProviderFailure::WrongBytes(id))),
            None => received.map_err(StopCause::Provider),
        };
        (left, outcome)
    }

    /// Reads the responses for a batch, and passes the blobs on.
    async fn receive_batch(
        &self,
        node: NodeId,
        stream: &mut Stream<O>,
        batch: &[Wanted],
        writer: &mut BatchWriter,
    ) -> Result<RequestOutcome, ProviderFailure> {
        let mut outcome = RequestOutcome::Served;
        for &Wanted { id, size: expected } in batch {
            match self.answer(stream).await? {
                Response::Data { size } if expected.map_or(size <= UNSIZED_MAX, |expected| expected == size) => {
                    let bytes = self.read_whole(stream, size).await?;
                    if !writer.push(id, bytes).await {
                        return Ok(outcome); // The writer reports the reason.
                    }
                }
                Response::Data { size: declared } | Response::OtherSize { size: declared } => {
                    return Err(ProviderFailure::WrongSize { id, declared, expected });
                }
                Response::NotHere => lock(&self.plan).lacks(node, id),
                Response::Busy => outcome = RequestOutcome::Busy,
            }
        }
        Ok(outcome)
    }

    async fn read_whole(&self, stream: &mut Stream<O>, size: u64) -> Result<Vec<u8>, ProviderFailure> {
        let mut bytes = Vec::new();
        let mut left = size;
        while left > 0 {
            let step = left.min(STEP);
            bytes.reserve(usize::try_from(step).unwrap_or(0));
            let mut limited = stream.take(step);
            match timeout(self.patience.chunk, limited.read_to_end(&mut bytes)).await {
                Ok(Ok(count)) if count as u64 == step => left -= step,
                Ok(Ok(_)) => return Err(ProviderFailure::Stream(io::ErrorKind::UnexpectedEof.into())),
                Ok(Err(error)) => return Err(ProviderFailure::Stream(error)),
                Err(_) => return Err(ProviderFailure::Stalled),
            }
        }
        Ok(bytes)
    }
}

fn broken(error: io::Error) -> ProviderFailure {
    if error.kind() == io::ErrorKind::TimedOut { ProviderFailure::Stalled } else { ProviderFailure::Stream(error) }
}

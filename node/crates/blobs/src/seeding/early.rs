//! Sends a large new file while it is hashed. The receiver hashes it too, and stores it under the hash that it finds, so
//! it trusts nothing. If the link is much slower than hashing, the part that has arrived becomes the seed of a fetch.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::select;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Mutex, Notify};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::Seed;
use super::earlier::{SAMPLE_BYTES, read_at};
use crate::gc::YOUNG;
use crate::pack::Copying;
use crate::store::BlobStore;
use crate::threads::lock;
use crate::transfer::pipe::{copy_from_stream, inbound, keep_freed_frames};
use crate::tree;
use crate::writeback::WriteBehind;

/// Smaller files are hashed in a moment.
const EARLY_MIN: u64 = 128 << 20;
const BLOCK_BYTES: u64 = 512 << 10;
/// Maximum time for one block.
const PATIENCE: Duration = Duration::from_secs(10);
/// A fetch waits for a file if more than the reciprocal of this has arrived.
const AWAITED_PART: u64 = 8;
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// Is called with each large new file and its size, before it is hashed.
pub(crate) type OnHashing = Arc<dyn Fn(File, u64) + Send + Sync>;

/// A file whose hash is not known yet.
pub struct Arrival {
    file: File,
    /// Whether it comes at full speed.
    is_awaited: bool,
    size: u64,
    arrived: AtomicU64,
    stop: Notify,
    /// Locked while the file arrives. Afterwards it has what has arrived of an incomplete file.
    part: Mutex<Option<Seed>>,
}

/// Sends `size` bytes of `file` to [`BlobStore::receive_early`].
///
/// # Errors
/// Any I/O error. Also if the receiver wants no more.
pub async fn send_early(file: File, size: u64, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    keep_freed_frames();
    let file = Arc::new(file);
    let read = |mut block: Vec<u8>, offset: u64| {
        let file = file.clone();
        block.resize(size.saturating_sub(offset).min(BLOCK_BYTES) as usize, 0);
        spawn_blocking(move || file.read_exact_at(&mut block, offset).map(|()| block))
    };
    let (mut next, mut block) = (read(Vec::new(), 0), Vec::new());
    for number in 1..=size.div_ceil(BLOCK_BYTES) {
        let sent = std::mem::replace(&mut block, next.await??);
        next = read(sent, number * BLOCK_BYTES);
        timeout(PATIENCE, stream.write_all(&block)).await??;
    }
    timeout(PATIENCE, stream.flush()).await?
}

impl BlobStore {
    /// The same store. It calls `on_hashing` for large files, unless only a part of them needs to travel.
    #[must_use]
    pub fn announcing(&self, on_hashing: impl Fn(File, u64) + Send + Sync + 'static) -> Self {
        let sizes = std::sync::Mutex::new(Vec::<u64>::new());
        // Files of nearly one size may be saves of one model, of which only the first must travel as a whole.
        let once = move |file: File, size: u64| {
            let mut sizes = lock(&sizes);
            if sizes.iter().all(|other| other.abs_diff(size) > size / 16) {
                sizes.push(size);
                on_hashing(file, size);
            }
        };
        Self { on_hashing: Some(Arc::new(once)), ..self.clone() }
    }

    pub(crate) fn announce(&self, file: &File, size: u64, path: &Path) {
        if let Some(on_hashing) = self.on_hashing.as_ref().filter(|_| size >= EARLY_MIN)
            && !self.has_earlier_form(file, size, &proto::blob::path_text(path))
            && let Ok(file) = file.try_clone()
        {
            on_hashing(file, size);
        }
    }

    /// Stores the next `size` bytes of `stream` as a blob. If that fails, an ordinary fetch gets it later.
    pub async fn receive_early(&self, size: u64, is_awaited: bool, stream: &mut (impl AsyncRead + Unpin)) {
        let (Ok(room), EARLY_MIN..) = (self.inner.space.reserve(self.dir(), size), size) else { return };
        let Ok((Ok(file), seed)) = self.seed(size).map(|seed| (seed.data.file.try_clone(), seed)) else { return };
        let arrival = Arc::new(Arrival {
            file,
            is_awaited,
            size,
            arrived: 0.into(),
            stop: Notify::new(),
            part: Mutex::default(),
        });
        let mut part = arrival.part.lock().await;
        lock(&self.inner.seeding.arrivals).retain(|other| other.strong_count() > 0);
        lock(&self.inner.seeding.arrivals).push(Arc::downgrade(&arrival));
        let ((chunks, reader), store) = (inbound(), self.clone());
        let disk = spawn_blocking(move || store.store_early(seed, reader));
        let receive = copy_from_stream(stream, size, chunks, PATIENCE, |bytes| {
            room.written(bytes);
            arrival.arrived.fetch_add(bytes, Ordering::Relaxed);
        });
        drop(select(Box::pin(receive), Box::pin(arrival.stop.notified())).await);
        *part = disk.await.ok().flatten();
        drop(room);
        if part.is_some() {
            let kept = arrival.clone();
            tokio::spawn(async move {
                let _ = timeout(YOUNG, async {
                    while kept.part.lock().await.is_some() {
                        sleep(PROGRESS_EVERY).await;
                    }
                })
                .await;
            });
        }
    }

    /// Returns what has arrived if the data ends too soon.
    fn store_early(&self, seed: Seed, from: impl io::Read) -> Option<Seed> {
        let size = seed.size;
        let (to, mut pairs) = (&seed.data.file, BufWriter::with_capacity(1 << 16, &seed.tree.file));
        let hashed = tree::hash_tree(WriteBehind::evicting(Copying { from, to }, to), size, &mut pairs);
        pairs.flush().ok()?;
        drop(pairs);
        match hashed {
            Ok(id) => self.commit_large(&seed.data.path, &seed.tree.path, id, size).ok().and(None),
            Err(error) => (error.kind() == io::ErrorKind::UnexpectedEof).then_some(seed),
        }
    }

    /// The files of this size that are arriving, or have arrived in part.
    #[must_use]
    pub fn arrivals(&self, size: u64) -> Vec<Arc<Arrival>> {
        lock(&self.inner.seeding.arrivals).iter().filter_map(Weak::upgrade).filter(|it| it.size == size).collect()
    }
}

impl Arrival {
    /// Stops it if it gives way to other traffic, so that a fetch can get the rest at full speed.
    pub fn hurry(&self) {
        if !self.is_awaited {
            self.stop.notify_one();
        }
    }

    /// Waits for its end, or stops it if it has hardly begun. Returns what has arrived of an incomplete file.
    pub async fn settle(&self, progress: impl Fn(u64)) -> Option<Seed> {
        if self.arrived.load(Ordering::Relaxed) < self.size / AWAITED_PART {
            self.stop.notify_one();
        }
        loop {
            match timeout(PROGRESS_EVERY, self.part.lock()).await {
                Ok(mut part) => return part.take(),
                Err(_) => progress(self.arrived.load(Ordering::Relaxed)),
            }
        }
    }

    /// The offset and the content of its last bytes. They tell files of one size apart.
    #[must_use]
    pub fn last_sample(&self) -> Option<(u64, Vec<u8>)> {
        let offset = self.file.metadata().ok()?.len().checked_sub(SAMPLE_BYTES.into())?;
        Some((offset, read_at(&self.file, offset, SAMPLE_BYTES.into())?))
    }
}

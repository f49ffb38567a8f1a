//! Lets only the changed parts of a large file travel: before its fetch, an earlier form becomes its [`Seed`].
//!
//! If parts have moved, both nodes cut their files by content (FastCDC, Xia et al., 2020), and equal chunks show where
//! each part belongs. Nothing is stored about chunks. If anything fails, the file is fetched as a whole.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use blobs::{BlobStore, EarlierForm, FetchProgress, SAMPLE_BYTES, SEEDED_MIN, Seed, Wanted, sample_offsets};
use fastcdc::v2020::StreamCDC;
use futures::{FutureExt as _, StreamExt as _};
use net::{BulkProtocol, BulkStream};
use proto::{ContentId, NodeId};
use tokio::time::timeout;

use super::{BlobLink, Opener};
use crate::peer_messages::versions::{ChunkDigest, VersionRequest, VersionResponse};
use crate::peer_messages::{read_message, write_message};
use crate::spawn;

/// From this size on, a file is always compared with earlier ones. Smaller ones only until it has often been in vain.
pub(crate) const ALWAYS_MIN: u64 = 64 << 20;
const MISSES_MAX: usize = 8;
/// The lists of chunks of two such files need about 300 MB of memory.
const CUT_MAX: u64 = 256 << 30;
/// Minimum, average and maximum size of a chunk. A chunk must fit into one message.
const SIZES: (usize, usize, usize) = (32 << 10, 128 << 10, 256 << 10);
/// Number of chunks in one response.
const PAGE: usize = 256;
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// Maximum time to find a node that has the file, and number of nodes that are asked at once.
const SEARCH_MAX: Duration = Duration::from_secs(5);
const ASKED_AT_ONCE: usize = 8;
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Number of pages that a provider remembers, so that it cuts a file once for all receivers. They take 5 MiB.
const PAGES_MAX: usize = 1_024;

type ChunkPage = Arc<OnceLock<Option<Vec<ChunkDigest>>>>;
static PAGES: Mutex<BTreeMap<(ContentId, u64), ChunkPage>> = Mutex::new(BTreeMap::new());

/// A stream to a node that has the new file.
struct ChunkSource {
    stream: BulkStream,
    content: ContentId,
    size: u64,
}

impl BlobLink {
    /// Makes seeds for the large ones of the `missing` blobs.
    pub(super) async fn seed_all(
        &self,
        missing: &[Wanted],
        providers: &[NodeId],
        opener: &Opener<'_>,
        progress: &(impl Fn(FetchProgress) + Sync),
    ) {
        let sized = || missing.iter().filter_map(|wanted| Some((wanted.id, wanted.size?)));
        let mut large: Vec<_> = sized().filter(|&(_, size)| size >= SEEDED_MIN).collect();
        large.sort_unstable_by_key(|&(id, size)| (Reverse(size), id));
        let bytes_total = sized().fold(0_u64, |sum, (_, size)| sum.saturating_add(size));
        let report = |bytes_done| progress(FetchProgress { bytes_done, bytes_total, ..FetchProgress::default() });
        let (mut misses, mut strangers) = (0, 0);
        for (at, &(id, size)) in large.iter().enumerate() {
            if size < ALWAYS_MIN && misses >= MISSES_MAX {
                return;
            }
            let Some(_turn) = self.blobs.turn_to_seed(id).await else { continue };
            let siblings = if strangers < MISSES_MAX { siblings(&large[at + 1..], size) } else { Vec::new() };
            let (blobs, began) = (self.blobs.clone(), tokio::time::Instant::now());
            let candidates = on_disk(move || blobs.has(id).is_none().then(|| blobs.candidates(id, size))).await;
            let Some(candidates) = candidates.filter(|all| all.len() + siblings.len() > 0) else {
                continue;
            };
            let Some(mut source) = self.find_source(id, size, providers).await else {
                if began.elapsed() >= SEARCH_MAX { return } else { continue }
            };
            if !candidates.is_empty() && reporting(source.seed(&self.blobs, candidates, false).boxed(), report).await {
                misses = 0;
                continue;
            }
            misses += usize::from(size < ALWAYS_MIN);
            if siblings.is_empty() {
                continue;
            }
            if source.resembles(siblings).await.is_some() {
                // This file comes first, so that it is the earlier form of the others. The caller sees any error again.
                let (wanted, site) = ([Wanted { id, size: Some(size) }], self.site().await);
                let first = Opener {
                    link: self,
                    background: opener.background.clone(),
                    bytes: size,
                    site,
                    tracker: Default::default(),
                };
                let _ = blobs::fetch(&self.blobs, &wanted, providers, &first, progress).await;
            } else {
                strangers += 1;
            }
        }
    }

    /// Makes a seed from the file that a version had at the same path. It is cut even if the samples find nothing.
    pub(crate) async fn seed_from(&self, old: ContentId, (id, size): (ContentId, u64), providers: &[NodeId]) {
        if let Some(_turn) = self.blobs.turn_to_seed(id).await
            && let Some(mut source) = self.find_source(id, size, providers).await
        {
            source.seed(&self.blobs, vec![old], true).await;
        }
    }

    /// Answers the requests of a node that makes seeds.
    pub(crate) async fn serve_seeds(&self, mut stream: BulkStream) -> Option<()> {
        loop {
            let (request, blobs) = (read_message(&mut stream).await.ok()?, self.blobs.for_copies());
            write_message(&mut stream, &on_disk(move || answer(&blobs, &request)).await?).await.ok()?;
        }
    }

    async fn find_source(&self, content: ContentId, size: u64, providers: &[NodeId]) -> Option<ChunkSource> {
        let ask = |node| async move {
            let stream = self.net.open_bulk(node, BulkProtocol::Seeds).await.ok()?;
            let mut source = ChunkSource { stream, content, size };

            source.read(vec![VersionRequest::Tree { content, offset: 0, length: 0 }]).await.map(|_| source)
        };
        let asked: Vec<_> = providers.iter().map(|&node| ask(node).boxed()).collect();
        let answers = futures::stream::iter(asked).buffer_unordered(ASKED_AT_ONCE);
        let mut found = answers.filter_map(std::future::ready).boxed();
        timeout(SEARCH_MAX, found.next()).await.ok()?
    }
}

impl ChunkSource {
    /// Sends all requests before it waits for their bytes.
    async fn read(&mut self, requests: Vec<VersionRequest>) -> Option<Vec<Vec<u8>>> {
        let bytes = |response| if let VersionResponse::Bytes(bytes) = response { Some(bytes) } else { None };
        exchange(&mut self.stream, requests).await?.into_iter().map(bytes).collect()
    }

    fn sample(&self, offset: u64) -> VersionRequest {
        VersionRequest::Bytes { content: self.content, offset, length: SAMPLE_BYTES }
    }

    async fn add_tree(&mut self, seed: Seed) -> Option<Arc<Seed>> {
        let seed = Arc::new(seed);
        for offset in (0..seed.tree_len()).step_by(SIZES.2) {
            let length = (seed.tree_len() - offset).min(SIZES.2 as u64) as u32;
            let bytes = self.read(vec![VersionRequest::Tree { content: self.content, offset, length }]).await?.pop()?;
            let seed = seed.clone();
            on_disk(move || seed.write_tree(offset, &bytes).ok()).await?;
        }
        Some(seed)
    }

    /// Succeeds if one of `others` has half of the samples of this file, at nearly the same offsets.
    async fn resembles(&mut self, others: Vec<(ContentId, u64)>) -> Option<()> {
        fn requests(content: ContentId, size: u64, reach: u64) -> Vec<VersionRequest> {
            let length = 256 + 2 * reach as u32;
            sample_offsets(size)
                .map(|at| VersionRequest::Bytes { content, offset: at.saturating_sub(reach), length })
                .collect()
        }
        for (other, size) in others {
            let own = self.read(requests(self.content, size, 0)).await?;
            let near = self.read(requests(other, size, (self.size - size).min(1 << 10))).await?;
            let equal = own
                .iter()
                .zip(&near)
                .filter(|(own, near)| near.windows(own.len().max(1)).any(|it| it == own.as_slice()))
                .count();
            if 2 * equal >= own.len() {
                return Some(());
            }
        }
        None
    }

    async fn seed(&mut self, blobs: &BlobStore, candidates: Vec<ContentId>, must_cut: bool) -> Option<()> {
        let (blobs, content, size) = (blobs.for_copies(), self.content, self.size);
        let requests = sample_offsets(size).map(|offset| self.sample(offset)).collect();
        let samples = self.read(requests).await?;
        let find = move || {
            let first = || blobs.open_unverified(*candidates.first().filter(|_| must_cut)?).ok();
            let found = blobs.earlier_form(&candidates, size, &samples);
            Some((found.or_else(|| Some(EarlierForm { file: first()?, is_in_place: false }))?, blobs.seed(size).ok()?))
        };
        let (EarlierForm { file, is_in_place }, seed) = on_disk(find).await?;
        let (seed, old, mut plan) = (self.add_tree(seed).await?, Arc::new(file), vec![(0, 0)]);
        if !is_in_place && size.max(old.metadata().ok()?.len()) <= CUT_MAX {
            let old = old.clone();
            let (old, new) = tokio::join!(on_disk(move || cut(&old, 0, usize::MAX).ok()), self.list());
            plan = on_disk(move || runs(&old?, &new?)).await?;
        }
        on_disk(move || seed.place_from(content, &old, &plan).ok()).await?;
        tracing::info!(size, is_in_place, "fetching only the changed parts of a file");
        Some(())
    }

    async fn list(&mut self) -> Option<Vec<ChunkDigest>> {
        let (mut chunks, mut offset) = (Vec::new(), 0);
        while offset < self.size {
            let request = vec![VersionRequest::Chunks { content: self.content, offset }];
            let VersionResponse::Chunks(page) = exchange(&mut self.stream, request).await?.pop()? else { return None };
            if page.is_empty() || chunks.len() as u64 > self.size / SIZES.0 as u64 {
                return None;
            }
            offset += page.iter().map(|chunk| u64::from(chunk.0)).sum::<u64>();
            chunks.extend(page);
        }
        (offset == self.size).then_some(chunks)
    }
}

/// The first few of the `smaller` files that have nearly this size, as the saves of one model do.
fn siblings(smaller: &[(ContentId, u64)], size: u64) -> Vec<(ContentId, u64)> {
    smaller.iter().copied().take(4).filter(|other| other.1 >= size - size / 16).collect()
}

/// Whether `seeding` succeeds. A waiting job shows its fetch meanwhile.
async fn reporting(mut seeding: futures::future::BoxFuture<'_, Option<()>>, report: impl Fn(u64)) -> bool {
    loop {
        match timeout(PROGRESS_EVERY, &mut seeding).await {
            Ok(seeded) => return seeded.is_some(),
            Err(_) => report(0),
        }
    }
}

/// The runs for [`Seed::place_from`]. A changed chunk continues the run before it, because most of its bytes are often
/// the same. `None` if too little is equal.
fn runs(old: &[ChunkDigest], new: &[ChunkDigest]) -> Option<Vec<(u64, u64)>> {
    fn placed(chunks: &[ChunkDigest]) -> impl Iterator<Item = (ChunkDigest, u64)> {
        chunks.iter().scan(0, |end, &chunk| Some((chunk, std::mem::replace(end, *end + u64::from(chunk.0)))))
    }
    let index: HashMap<ChunkDigest, u64> = placed(old).collect();
    let equal = placed(new).filter_map(|(chunk, start)| Some((start, *index.get(&chunk)?)));
    let mut runs: Vec<_> = [(0, 0)].into_iter().chain(equal).collect();
    let is_worth_it = runs.len() > new.len() / 8;
    runs.dedup_by_key(|&mut (start, from)| start.wrapping_sub(from));
    is_worth_it.then_some(runs)
}

/// The chunks from `offset` on, which must be the start of one. Blocks.
fn cut(mut file: &File, offset: u64, count: usize) -> io::Result<Vec<ChunkDigest>> {
    file.seek(SeekFrom::Start(offset))?;
    let describe = |data: &[u8]| (data.len() as u32, ContentId::of(data).0.first_chunk().copied().unwrap_or_default());
    StreamCDC::new(file, SIZES.0, SIZES.1, SIZES.2).take(count).map(|chunk| Ok(describe(&chunk?.data))).collect()
}

/// Answers a request about the content of a blob. Blocks.
pub(crate) fn answer(blobs: &BlobStore, request: &VersionRequest) -> Option<VersionResponse> {
    let (file, offset, length) = match *request {
        VersionRequest::Chunks { content, offset } => {
            let (file, mut pages) = (blobs.open_unverified(content).ok()?, spawn::lock(&PAGES));
            if pages.len() >= PAGES_MAX {
                pages.clear();
            }
            let page = pages.entry((content, offset)).or_default().clone();
            drop(pages);
            return page.get_or_init(|| cut(&file, offset, PAGE).ok()).clone().map(VersionResponse::Chunks);
        }
        VersionRequest::Bytes { content, offset, length } => (blobs.open_unverified(content).ok()?, offset, length),
        VersionRequest::Tree { content, offset, length } => (blobs.open_tree(content)?, offset, length),
        _ => return None,
    };
    let mut bytes = vec![0; (length as usize).min(SIZES.2)];
    file.read_exact_at(&mut bytes, offset).ok().map(|()| VersionResponse::Bytes(bytes))
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
    spawn::blocking(work).await.ok()?
}

async fn exchange(stream: &mut BulkStream, requests: Vec<VersionRequest>) -> Option<Vec<VersionResponse>> {
    let asked = async {
        let (count, mut responses) = (requests.len(), Vec::new());
        for request in requests {
            write_message(stream, &request).await.ok()?;
        }
        while responses.len() < count {
            responses.push(read_message(stream).await.ok()?);
        }
        Some(responses)
    };
    timeout(ANSWER_MAX, asked).await.ok()?
}

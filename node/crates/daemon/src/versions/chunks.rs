//! Fetches only the changed parts of a large file. Both nodes cut their files by content (FastCDC, Xia et al., 2020), so
//! an insertion changes only the chunks around it. Nothing is stored about chunks, and the result is an ordinary blob.
//! It is named by its hash, so a wrong chunk does no harm: the file is then fetched as a whole.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use fastcdc::v2020::StreamCDC;
use net::{BulkProtocol, BulkStream};
use proto::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile, NodeId};

use crate::context::Context;
use crate::peer_messages::versions::{ChunkDigest, VersionRequest, VersionResponse};
use crate::peer_messages::{read_message, write_message};
use crate::peer_requests::{PeerRequest, PeerResponse};
use crate::spawn;

/// Smaller files are sent as a whole in about the time that cutting them takes.
pub(super) const FILE_MIN: u64 = 64 << 20;
/// The lists of chunks of two such files need about 300 MB of memory.
const FILE_MAX: u64 = 256 << 30;
/// Minimum, average and maximum size of a chunk. A chunk must fit into one message.
const SIZES: (usize, usize, usize) = (32 << 10, 128 << 10, 256 << 10);
/// Number of chunks in one response.
const PAGE: usize = 256;
const ANSWER_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(super) struct ChangedFile {
    old: ContentId,
    pub(super) new: ContentId,
    pub(super) size: u64,
}

pub(super) fn large(file: &ManifestFile) -> Option<(ContentId, u64)> {
    match file.kind {
        FileKind::File { content, size: size @ FILE_MIN..=FILE_MAX, .. } => Some((content, size)),
        _ => None,
    }
}

/// Pairs each large file with the one at its path in `base`. If `base` has only one, it may have been renamed.
pub(super) fn changes(base: &Manifest, files: &Manifest) -> std::vec::IntoIter<ChangedFile> {
    let change = |file: &ManifestFile| {
        let (new, size) = large(file)?;
        let at = base.files.binary_search_by(|old| old.path.cmp(&file.path)).ok();
        let (old, _) = large(base.files.get(at.or((base.files.len() == 1).then_some(0))?)?)?;
        Some(ChangedFile { old, new, size })
    };
    files.files.iter().filter_map(change).collect::<Vec<_>>().into_iter()
}

/// The chunks from `offset` on, which must be the start of one. Blocks.
fn cut(mut file: &File, offset: u64, count: usize) -> io::Result<Vec<ChunkDigest>> {
    file.seek(SeekFrom::Start(offset))?;
    let describe = |data: &[u8]| (data.len() as u32, ContentId::of(data).0.first_chunk().copied().unwrap_or_default());
    StreamCDC::new(file, SIZES.0, SIZES.1, SIZES.2).take(count).map(|chunk| Ok(describe(&chunk?.data))).collect()
}

pub(super) fn page(context: &Context, content: ContentId, offset: u64) -> Option<Vec<ChunkDigest>> {
    cut(&context.blobs.open_unverified(content).ok()?, offset, PAGE).ok()
}

pub(super) fn bytes(context: &Context, content: ContentId, offset: u64, length: u32) -> Option<Vec<u8>> {
    read(&context.blobs.open_unverified(content).ok()?, offset, length)
}

fn read(file: &File, offset: u64, length: u32) -> Option<Vec<u8>> {
    let mut bytes = vec![0; (length as usize).min(SIZES.2)];
    file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
    spawn::blocking(work).await.ok()?
}

async fn exchange(stream: &mut BulkStream, request: VersionRequest) -> Option<VersionResponse> {
    let asked = async {
        write_message(stream, &PeerRequest::Version(request)).await.ok()?;
        read_message::<PeerResponse>(stream).await.ok()
    };
    match tokio::time::timeout(ANSWER_MAX, asked).await.ok()?? {
        PeerResponse::Version(response) => Some(response),
        _ => None,
    }
}

/// Returns whether the file is here now. If not, the caller fetches it as a whole.
pub(super) async fn fetch(
    context: &Arc<Context>,
    change: ChangedFile,
    providers: &[NodeId],
    report: impl Fn(u64),
) -> bool {
    // The old file is cut first, because the other node closes a stream that is idle.
    let Ok(old) = context.blobs.open_unverified(change.old).map(Arc::new) else { return false };
    let file = old.clone();
    let index = on_disk(move || {
        let (chunks, mut offset) = (cut(&file, 0, usize::MAX).ok()?, 0);
        let place = |chunk: ChunkDigest| {
            offset += u64::from(chunk.0);
            (chunk, offset - u64::from(chunk.0))
        };
        Some(chunks.into_iter().map(place).collect::<HashMap<ChunkDigest, u64>>())
    });
    let Some(index) = index.await else { return false };
    for &node in providers {
        let Ok(mut stream) = context.net.open_bulk(node, BulkProtocol::Ask).await else { continue };
        let Some(chunks) = list(&mut stream, change).await else { continue };
        let sent: u64 = chunks.iter().filter(|chunk| !index.contains_key(chunk)).map(|chunk| u64::from(chunk.0)).sum();
        // An ordinary transfer is faster for each byte, and can be resumed.
        if sent > change.size / 2 {
            return false;
        }
        let plan = chunks.into_iter().map(|chunk| (chunk.0, index.get(&chunk).copied())).collect();
        let is_here = assemble(context, &mut stream, (change, old), plan, report).await == Some(change.new);
        if is_here {
            tracing::info!(size = change.size, sent, "fetched only the changed chunks of a file");
        }
        return is_here;
    }
    false
}

async fn list(stream: &mut BulkStream, change: ChangedFile) -> Option<Vec<ChunkDigest>> {
    let (mut chunks, mut offset) = (Vec::new(), 0);
    while offset < change.size {
        let request = VersionRequest::Chunks { content: change.new, offset };
        let VersionResponse::Chunks(page) = exchange(stream, request).await? else { return None };
        if page.is_empty() || chunks.len() as u64 > change.size / SIZES.0 as u64 {
            return None;
        }
        offset += page.iter().map(|chunk| u64::from(chunk.0)).sum::<u64>();
        chunks.extend(page);
    }
    (offset == change.size).then_some(chunks)
}

/// `plan` has the length of each chunk, and its offset in the old file if it is there.
async fn assemble(
    context: &Arc<Context>,
    stream: &mut BulkStream,
    (change, old): (ChangedFile, Arc<File>),
    plan: Vec<(u32, Option<u64>)>,
    report: impl Fn(u64),
) -> Option<ContentId> {
    let new = Arc::new(tempfile::NamedTempFile::new_in(context.blobs.temp_dir()).ok()?);
    let mut offset = 0;
    for (length, old_offset) in plan {
        let mut received = None;
        if old_offset.is_none() {
            let request = VersionRequest::Bytes { content: change.new, offset, length };
            let VersionResponse::Bytes(bytes) = exchange(stream, request).await? else { return None };
            received = Some(bytes);
        }
        let (old, new) = (old.clone(), new.clone());
        let write =
            move || new.as_file().write_all_at(&received.or_else(|| read(&old, old_offset?, length))?, offset).ok();
        on_disk(write).await?;
        offset += u64::from(length);
        report(offset);
    }
    let blobs = context.blobs.clone();
    on_disk(move || blobs.take_file(new.path()).ok().map(|(id, _)| id)).await
}

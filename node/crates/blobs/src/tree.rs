//! The hash tree inside BLAKE3 (bao). With it, a range of a blob can be verified without the rest.
//!
//! The leaves are groups of 16 KiB. The inner hashes of a blob are called its outboard. They are stored in post-order,
//! and need 0.4 % of the blob's size. Blobs up to [`WHOLE_MAX`] have no outboard, because they are always sent and
//! hashed completely.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, Scope};

use bao_tree::iter::BaoChunk;
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges};
use blake3::hazmat::{ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root};
use proto::ContentId;

use super::threads::in_parallel;

/// Size of the leaves: 2^4 chunks of 1 KiB, as in iroh. The CPU can hash one leaf with one wide SIMD pass.
const GROUP: BlockSize = BlockSize::from_chunk_log(4);
/// Size of the leaves in bytes. Requested ranges must start at a multiple of it.
pub(super) const GROUP_BYTES: u64 = 16 << 10;
/// Maximum size in bytes of blobs that are sent as a whole. Hashing 1 MiB is cheaper than using the tree.
pub(super) const WHOLE_MAX: u64 = 1 << 20;
/// Size of a pair of hashes in bytes.
pub(super) const PAIR_BYTES: u64 = 64;
/// Number of bytes that a thread hashes at a time.
const BLOCK_BYTES: u64 = 32 * GROUP_BYTES;
/// Maximum number of threads that hash one blob. One reader cannot supply more of them.
const HASHERS_MAX: usize = 4;
/// Maximum number of blocks that wait for each of these threads.
const BLOCKS_EACH: usize = 4;
/// Number of bytes that a thread verifies at a time.
const SECTION_BYTES: u64 = 8 << 20;
/// Fewer right bytes between two wrong ones are not worth a second request.
const GAP_MIN: u64 = 3 * GROUP_BYTES;

/// The shape of the tree for a blob of `size` bytes.
pub(super) fn shape(size: u64) -> BaoTree {
    BaoTree::new(size, GROUP)
}

/// Converts a byte range to BLAKE3 chunks. The range must start at a leaf. A range that reaches `size` has no upper
/// end, as the tree requires.
pub(super) fn chunks(bytes: &Range<u64>, size: u64) -> ChunkRanges {
    let start = ChunkNum(bytes.start / 1024);
    if bytes.end >= size { ChunkRanges::from(start..) } else { ChunkRanges::from(start..ChunkNum(bytes.end / 1024)) }
}

/// Whether `bytes` is a valid range for a request, for a blob of `size` bytes.
pub(super) fn is_valid_range(bytes: &Range<u64>, size: u64) -> bool {
    let ends_well = bytes.end == size || bytes.end.is_multiple_of(GROUP_BYTES);
    bytes.start.is_multiple_of(GROUP_BYTES) && ends_well && bytes.start < bytes.end && bytes.end <= size
}

/// The exact number of bytes to send for a range: the data, and the hash pairs to verify it.
pub(super) fn encoded_len(bytes: &Range<u64>, size: u64) -> u64 {
    let ranges = chunks(bytes, size);
    let ranges = bao_tree::io::sync::truncate_ranges(&ranges, size);
    shape(size)
        .ranges_pre_order_chunks_iter_ref(ranges, 0)
        .map(|item| match item {
            BaoChunk::Parent { .. } => PAIR_BYTES,
            BaoChunk::Leaf { size, .. } => size as u64,
        })
        .sum()
}

/// Hashes exactly `size` bytes of `data` and writes the outboard. Needs one pass and constant memory. The caller's thread
/// reads in large blocks, while other threads hash them.
///
/// # Errors
/// `UnexpectedEof` if there are fewer bytes, or any error of the reader or writer.
pub(super) fn hash_tree(data: impl Read, size: u64, mut outboard: impl Write) -> io::Result<ContentId> {
    if size <= BLOCK_BYTES {
        let root = bao_tree::io::sync::outboard_post_order(data, shape(size), outboard)?;
        return Ok(ContentId(*root.as_bytes()));
    }
    thread::scope(|scope| {
        let (mut leaves, mut stack) = (LeafHashes::start(scope, data, size)?, Vec::new());
        for item in shape(size).post_order_chunks_iter() {
            let hash = match item {
                BaoChunk::Leaf { .. } => leaves.next_hash()?,
                BaoChunk::Parent { is_root, .. } => {
                    let (right, left) = stack.pop().zip(stack.pop()).expect("a parent follows its children");
                    outboard.write_all([left, right].as_flattened())?;
                    if is_root {
                        *merge_subtrees_root(&left, &right, Mode::Hash).as_bytes()
                    } else {
                        merge_subtrees_non_root(&left, &right, Mode::Hash)
                    }
                }
            };
            stack.push(hash);
        }
        Ok(ContentId(stack.pop().expect("the root comes last")))
    })
}

/// The ranges of `data` that `outboard` cannot prove to be those of the blob `id`, in order. Neither file is trusted.
pub(super) fn unverified(data: &File, outboard: &File, id: ContentId, size: u64) -> Vec<Range<u64>> {
    let verify = |&start: &u64| {
        let (end, mut leaf, mut wrong) = (size.min(start + SECTION_BYTES), [0; GROUP_BYTES as usize], Vec::new());
        // Each subtree has its bytes, the position of its first pair in the outboard, and its proven hash.
        let mut subtrees = vec![(0..size, 0, id.0)];
        while let Some((bytes, first, hash)) = subtrees.pop() {
            let (leaves, mut pair) = ((bytes.end - bytes.start).div_ceil(GROUP_BYTES), [[0; 32]; 2]);
            let found = if leaves == 1 {
                let leaf = &mut leaf[..(bytes.end - bytes.start) as usize];
                data.read_exact_at(leaf, bytes.start).map(|()| hash_leaves(bytes.start, leaf)[0])
            } else {
                outboard.read_exact_at(pair.as_flattened_mut(), (first + leaves - 2) * PAIR_BYTES).map(|()| match bytes
                    == (0..size)
                {
                    true => *merge_subtrees_root(&pair[0], &pair[1], Mode::Hash).as_bytes(),
                    false => merge_subtrees_non_root(&pair[0], &pair[1], Mode::Hash),
                })
            };
            if found.ok() != Some(hash) {
                join(&mut wrong, bytes.start.max(start)..bytes.end.min(end));
            } else if leaves > 1 {
                let left = leaves.next_power_of_two() / 2;
                let middle = bytes.start + left * GROUP_BYTES;
                subtrees.extend((middle < end).then_some((middle..bytes.end, first + left - 1, pair[1])));
                subtrees.extend((middle > start).then_some((bytes.start..middle, first, pair[0])));
            }
        }
        wrong
    };
    let sections: Vec<u64> = (0..size).step_by(SECTION_BYTES as usize).collect();
    let (mut found, mut all) = (vec![Vec::new(); sections.len()], Vec::new());
    let Ok(()) = in_parallel(&sections, 1, verify, |at, wrong| {
        found[at] = wrong;
        Ok::<_, std::convert::Infallible>(())
    });
    found.into_iter().flatten().for_each(|range| join(&mut all, range));
    all
}

fn join(ranges: &mut Vec<Range<u64>>, next: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if next.start - last.end < GAP_MIN => last.end = next.end,
        _ => ranges.push(next),
    }
}

/// The channels to one thread. It gets a block with its offset, and returns the block with the hashes of its leaves.
struct HashThread {
    blocks: Sender<(u64, Vec<u8>)>,
    results: Receiver<(Vec<u8>, Vec<ChainingValue>)>,
}

/// The hashes of the leaves of a blob, in order. The threads get its blocks in turn, and end when this value is dropped.
struct LeafHashes<R> {
    data: R,
    size: u64,
    threads: Vec<HashThread>,
    /// Numbers of blocks that were read, and that have returned.
    sent: usize,
    received: usize,
    hashes: std::vec::IntoIter<ChainingValue>,
}

impl<R: Read> LeafHashes<R> {
    fn start<'scope>(scope: &'scope Scope<'scope, '_>, data: R, size: u64) -> io::Result<Self> {
        let count = thread::available_parallelism().map_or(1, usize::from).min(HASHERS_MAX);
        let spawn = |_| {
            let ((blocks, inbox), (outbox, results)) = (channel::<(u64, Vec<u8>)>(), channel());
            thread::Builder::new().spawn_scoped(scope, move || {
                for (offset, block) in inbox {
                    let hashes = hash_leaves(offset, &block);
                    // The reader may have stopped after an error.
                    let _ = outbox.send((block, hashes));
                }
            })?;
            Ok(HashThread { blocks, results })
        };
        let threads = (0..count).map(spawn).collect::<io::Result<_>>()?;
        let mut leaves = Self { data, size, threads, sent: 0, received: 0, hashes: Vec::new().into_iter() };
        (0..count * BLOCKS_EACH).try_for_each(|_| leaves.read_block(Vec::new()))?;
        Ok(leaves)
    }

    fn read_block(&mut self, mut block: Vec<u8>) -> io::Result<()> {
        let offset = self.sent as u64 * BLOCK_BYTES;
        if offset < self.size {
            block.resize((self.size - offset).min(BLOCK_BYTES) as usize, 0);
            self.data.read_exact(&mut block)?;
            self.threads[self.sent % self.threads.len()].blocks.send((offset, block)).map_err(io::Error::other)?;
            self.sent += 1;
        }
        Ok(())
    }

    fn next_hash(&mut self) -> io::Result<ChainingValue> {
        loop {
            if let Some(hash) = self.hashes.next() {
                return Ok(hash);
            }
            let thread = &self.threads[self.received % self.threads.len()];
            let (block, hashes) = thread.results.recv().map_err(io::Error::other)?;
            (self.hashes, self.received) = (hashes.into_iter(), self.received + 1);
            self.read_block(block)?;
        }
    }
}

fn hash_leaves(offset: u64, block: &[u8]) -> Vec<ChainingValue> {
    let leaves = block.chunks(GROUP_BYTES as usize).zip((offset..).step_by(GROUP_BYTES as usize));
    leaves.map(|(leaf, at)| blake3::Hasher::new().set_input_offset(at).update(leaf).finalize_non_root()).collect()
}

#[cfg(test)]
mod tests {
    use bao_tree::io::outboard::PostOrderMemOutboard;

    use super::*;

    #[test]
    fn only_what_the_tree_proves_counts_as_verified() {
        for size in [WHOLE_MAX + 1, SECTION_BYTES, 2 * SECTION_BYTES + 5 * GROUP_BYTES + 7] {
            let (data, outboard) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
            data.set_len(size).unwrap();
            let id = hash_tree(&data, size, &outboard).unwrap();
            assert_eq!(unverified(&data, &outboard, id, size), []);
            assert_eq!(unverified(&data, &outboard, ContentId([0; 32]), size), [Range { start: 0, end: size }]);
            outboard.write_all_at(b"wrong", 0).unwrap();
            data.write_all_at(b"ab", 20 * GROUP_BYTES - 1).unwrap();
            data.set_len(size - 1).unwrap();
            let wrong =
                [0..2 * GROUP_BYTES, 19 * GROUP_BYTES..21 * GROUP_BYTES, (size - 1) / GROUP_BYTES * GROUP_BYTES..size];
            assert_eq!(unverified(&data, &outboard, id, size), wrong);
        }
    }

    #[test]
    fn the_root_is_the_normal_hash_and_lengths_are_exact() {
        for size in [WHOLE_MAX + 1, 3 * GROUP_BYTES, GROUP_BYTES, 777, 5 << 20] {
            let data: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            let mut outboard = Vec::new();
            assert_eq!(hash_tree(&data[..], size, &mut outboard).unwrap(), ContentId::of(&data));
            assert_eq!(outboard.len() as u64, shape(size).outboard_size());
            let outboard = PostOrderMemOutboard { root: blake3::hash(&data), tree: shape(size), data: outboard };
            for range in [0..size, 0..GROUP_BYTES.min(size), (size - 1) / GROUP_BYTES * GROUP_BYTES..size] {
                assert!(is_valid_range(&range, size));
                let mut encoded = Vec::new();
                bao_tree::io::sync::encode_ranges(&data[..], &outboard, &chunks(&range, size), &mut encoded).unwrap();
                assert_eq!(encoded.len() as u64, encoded_len(&range, size), "{range:?} of {size}");
            }
        }
    }

    #[test]
    fn threads_write_the_same_outboard_as_the_library() {
        let data: Vec<u8> = (0..40 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect();
        for size in [BLOCK_BYTES + 1, 2 * BLOCK_BYTES, 37 * BLOCK_BYTES + GROUP_BYTES + 5] {
            let (mut ours, mut theirs, mut rest) = (Vec::new(), Vec::new(), &data[..]);
            let id = hash_tree(&mut rest, size, &mut ours).unwrap();
            assert_eq!((data.len() - rest.len()) as u64, size, "nothing is read after the end");
            let root = bao_tree::io::sync::outboard_post_order(&data[..], shape(size), &mut theirs).unwrap();
            assert!(id.0 == *root.as_bytes() && ours == theirs, "{size}");
        }
        let short = hash_tree(&data[..], data.len() as u64 + 1, io::sink()).unwrap_err();
        assert_eq!(short.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn unaligned_ranges_are_invalid() {
        let size = 10 * GROUP_BYTES + 5;
        for range in [1..GROUP_BYTES, 0..5, 0..size + 1, GROUP_BYTES..GROUP_BYTES, 0..11 * GROUP_BYTES] {
            assert!(!is_valid_range(&range, size), "{range:?}");
        }
    }
}

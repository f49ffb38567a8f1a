//! The hash tree inside BLAKE3 (bao). With it, a range of a blob can be verified without the rest.
//!
//! The leaves are groups of 16 KiB. The inner hashes of a blob are called its outboard. They are stored in post-order,
//! and need 0.4 % of the blob's size. Blobs up to [`WHOLE_MAX`] have no outboard, because they are always sent and
//! hashed completely.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;

use bao_tree::iter::BaoChunk;
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges};
use blake3::hazmat::{ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root};
use proto::ContentId;

use crate::threads::{in_parallel, in_threads, lock};

/// Size of the leaves: 2^4 chunks of 1 KiB, as in iroh. The CPU can hash one leaf with one wide SIMD pass.
const GROUP: BlockSize = BlockSize::from_chunk_log(4);
/// Size of the leaves in bytes. Requested ranges must start at a multiple of it.
pub(crate) const GROUP_BYTES: u64 = 16 << 10;
/// Maximum size in bytes of blobs that are sent as a whole. Hashing 1 MiB is cheaper than using the tree.
pub(crate) const WHOLE_MAX: u64 = 1 << 20;
/// Size of a pair of hashes in bytes.
pub(crate) const PAIR_BYTES: u64 = 64;
/// Number of bytes that a thread reads and hashes at a time. They stay in the cache of its processor.
pub(crate) const BLOCK_BYTES: u64 = 16 * GROUP_BYTES;
/// Maximum number of threads that hash one blob. They read in turn, and a reader cannot supply more of them.
const HASHERS_MAX: usize = 4;
/// Number of blocks whose hashes are in memory at a time.
const ROUND_BLOCKS: u64 = if cfg!(test) { 16 } else { 4_096 };
/// Number of bytes that a thread verifies at a time.
const SECTION_BYTES: u64 = 8 << 20;
/// Fewer right bytes between two wrong ones are not worth a second request.
const GAP_MIN: u64 = 3 * GROUP_BYTES;

/// The shape of the tree for a blob of `size` bytes.
pub(crate) fn shape(size: u64) -> BaoTree {
    BaoTree::new(size, GROUP)
}

/// Converts a byte range to BLAKE3 chunks. The range must start at a leaf. A range that reaches `size` has no upper
/// end, as the tree requires.
pub(crate) fn chunks(bytes: &Range<u64>, size: u64) -> ChunkRanges {
    let start = ChunkNum(bytes.start / 1024);
    if bytes.end >= size { ChunkRanges::from(start..) } else { ChunkRanges::from(start..ChunkNum(bytes.end / 1024)) }
}

/// Whether `bytes` is a valid range for a request, for a blob of `size` bytes.
pub(crate) fn is_valid_range(bytes: &Range<u64>, size: u64) -> bool {
    let ends_well = bytes.end == size || bytes.end.is_multiple_of(GROUP_BYTES);
    bytes.start.is_multiple_of(GROUP_BYTES) && ends_well && bytes.start < bytes.end && bytes.end <= size
}

/// Hashes exactly `size` bytes of `data` and writes the outboard. Needs one pass and constant memory.
///
/// # Errors
/// `UnexpectedEof` if there are fewer bytes, or any error of the reader or writer.
pub(crate) fn hash_tree(data: impl Read + Send, size: u64, mut outboard: impl Write) -> io::Result<ContentId> {
    if size <= BLOCK_BYTES {
        let root = bao_tree::io::sync::outboard_post_order(data, shape(size), outboard)?;
        return Ok(ContentId(*root.as_bytes()));
    }
    let (reader, mut leaves, mut stack) = (Mutex::new((data, 0)), VecDeque::new(), Vec::new());
    for item in shape(size).post_order_chunks_iter() {
        let hash = match item {
            BaoChunk::Leaf { start_chunk, .. } => {
                if leaves.is_empty() {
                    leaves = hash_leaves(&reader, size.min(start_chunk.to_bytes() + ROUND_BLOCKS * BLOCK_BYTES))?;
                }
                leaves.pop_front().expect("a round has a leaf")
            }
            BaoChunk::Parent { is_root, .. } => {
                let (right, left) = stack.pop().zip(stack.pop()).expect("a parent follows its children");
                outboard.write_all([left, right].as_flattened())?;
                hash_pair(&[left, right], is_root)
            }
        };
        stack.push(hash);
    }
    Ok(ContentId(stack.pop().expect("the root comes last")))
}

/// The ranges of `data` that `outboard` cannot prove to be those of the blob `id`, in order. Neither file is trusted.
pub(crate) fn unverified(data: &File, outboard: &File, id: ContentId, size: u64) -> Vec<Range<u64>> {
    let verify = |&start: &u64| {
        let (end, mut leaf, mut wrong) = (size.min(start + SECTION_BYTES), [0; GROUP_BYTES as usize], Vec::new());
        // Each subtree has its bytes, the position of its first pair in the outboard, and its proven hash.
        let mut subtrees = vec![(0..size, 0, id.0)];
        while let Some((bytes, first, hash)) = subtrees.pop() {
            let (leaves, mut pair) = ((bytes.end - bytes.start).div_ceil(GROUP_BYTES), [[0; 32]; 2]);
            let found = if leaves == 1 {
                let leaf = &mut leaf[..(bytes.end - bytes.start) as usize];
                data.read_exact_at(leaf, bytes.start).map(|()| hash_leaf(bytes.start, leaf))
            } else {
                outboard
                    .read_exact_at(pair.as_flattened_mut(), (first + leaves - 2) * PAIR_BYTES)
                    .map(|()| hash_pair(&pair, bytes == (0..size)))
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

/// The hashes of the leaves from the offset of `reader` to `end`, in order.
fn hash_leaves(reader: &Mutex<(impl Read + Send, u64)>, end: u64) -> io::Result<VecDeque<ChainingValue>> {
    let hash_blocks = |&(): &()| {
        let (mut block, mut hashes) = (Vec::new(), Vec::new());
        loop {
            let mut turn = lock(reader);
            // After an error, the other threads find nothing left.
            let offset = std::mem::replace(&mut turn.1, end);
            if offset == end {
                return io::Result::Ok(hashes);
            }
            block.resize((end - offset).min(BLOCK_BYTES) as usize, 0);
            turn.0.read_exact(&mut block)?;
            turn.1 = offset + block.len() as u64;
            drop(turn);
            let leaves = (offset..).step_by(GROUP_BYTES as usize).zip(block.chunks(GROUP_BYTES as usize));
            hashes.extend(leaves.map(|(at, leaf)| (at, hash_leaf(at, leaf))));
        }
    };
    let (threads, mut all) = (std::thread::available_parallelism().map_or(1, usize::from).min(HASHERS_MAX), Vec::new());
    in_threads(&vec![(); threads], threads, hash_blocks, |_, hashes| hashes.map(|hashes| all.extend(hashes)))?;
    all.sort_by_key(|&(at, _)| at);
    Ok(all.into_iter().map(|(_, hash)| hash).collect())
}

pub(crate) fn hash_leaf(offset: u64, leaf: &[u8]) -> ChainingValue {
    blake3::Hasher::new().set_input_offset(offset).update(leaf).finalize_non_root()
}

pub(crate) fn hash_pair([left, right]: &[ChainingValue; 2], is_root: bool) -> ChainingValue {
    if is_root {
        *merge_subtrees_root(left, right, Mode::Hash).as_bytes()
    } else {
        merge_subtrees_non_root(left, right, Mode::Hash)
    }
}

#[cfg(test)]
mod tests {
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
    fn the_root_is_the_normal_hash() {
        for size in [WHOLE_MAX + 1, 3 * GROUP_BYTES, GROUP_BYTES, 777, 5 << 20] {
            let data: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            let mut outboard = Vec::new();
            assert_eq!(hash_tree(&data[..], size, &mut outboard).unwrap(), ContentId::of(&data));
            assert_eq!(outboard.len() as u64, shape(size).outboard_size());
        }
    }

    #[test]
    fn threads_write_the_same_outboard_as_the_library() {
        let data: Vec<u8> = (0..40 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect();
        for size in [BLOCK_BYTES + 1, 2 * BLOCK_BYTES, 37 * BLOCK_BYTES + GROUP_BYTES + 5] {
            let (mut ours, mut theirs, mut rest) = (Vec::new(), Vec::new(), &data[..]);
            let id = hash_tree(rest.by_ref(), size, &mut ours).unwrap();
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

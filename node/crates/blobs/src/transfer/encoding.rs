//! The bao encoding of a range of a large blob: its leaves, each after the pairs of hashes that prove it. The library's
//! functions copy each leaf several times. These read and verify a block in the buffer that the stream uses.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt as _;

use bao_tree::ChunkRanges;
use bao_tree::iter::BaoChunk;
use blake3::hazmat::ChainingValue;
use proto::ContentId;
use rustix::fs::{FallocateFlags, fallocate};

use crate::store::export::has_only_zeros;
use crate::store::tree::{BLOCK_BYTES, PAIR_BYTES, hash_leaf, hash_pair, shape};

/// Consecutive parts of an encoded range. The last one is a leaf.
#[derive(Default)]
pub(super) struct EncodedBlock {
    /// Each has its offset in the blob, or for a pair in the hash tree.
    parts: Vec<(u64, BaoChunk)>,
    pub(super) len: usize,
}

/// Checks the blocks of one range, in order. It has the proven hashes of the subtrees that are still to come.
pub(super) struct RangeVerifier(Vec<ChainingValue>);

/// The proven start of a block. Each piece has its offset.
#[derive(Default)]
pub(super) struct Proven<'a> {
    pub(super) pairs: Vec<(u64, &'a [u8])>,
    pub(super) leaves: Vec<(u64, &'a [u8])>,
    /// Whether it ends at a part that does not belong to the blob.
    pub(super) has_mismatch: bool,
}

fn len_of(part: &BaoChunk) -> usize {
    match *part {
        BaoChunk::Parent { .. } => PAIR_BYTES as usize,
        BaoChunk::Leaf { size, .. } => size,
    }
}

/// `chunks` must be those of a valid range, of a blob with more than one leaf.
pub(super) fn blocks(chunks: &ChunkRanges, size: u64) -> impl Iterator<Item = EncodedBlock> {
    let tree = shape(size);
    let mut parts = tree.ranges_pre_order_chunks_iter_ref(bao_tree::io::sync::truncate_ranges(chunks, size), 0);
    std::iter::from_fn(move || {
        let mut block = EncodedBlock::default();
        for part in parts.by_ref().map(|part| part.without_ranges()) {
            let (offset, is_leaf) = match part {
                BaoChunk::Parent { node, .. } => (tree.post_order_offset(node)?.value() * PAIR_BYTES, false),
                BaoChunk::Leaf { start_chunk, .. } => (start_chunk.to_bytes(), true),
            };
            block.len += len_of(&part);
            block.parts.push((offset, part));
            if is_leaf && block.len as u64 >= BLOCK_BYTES {
                break;
            }
        }
        (block.len > 0).then_some(block)
    })
}

impl EncodedBlock {
    /// Fills `buffer`, which has the length of this block, from a blob and its hash tree.
    pub(super) fn read(&self, data: &File, tree: &File, mut buffer: &mut [u8]) -> io::Result<()> {
        let (mut pairs, mut leaves) = (Vec::new(), Vec::new());
        for (offset, part) in &self.parts {
            let place = buffer.split_off_mut(..len_of(part)).ok_or(io::ErrorKind::InvalidInput)?;
            if matches!(part, BaoChunk::Leaf { .. }) { &mut leaves } else { &mut pairs }.push((*offset, place));
        }
        read_pieces(tree, pairs).and_then(|()| read_pieces(data, leaves))
    }
}

/// Neighbours share one system call.
fn read_pieces(file: &File, mut pieces: Vec<(u64, &mut [u8])>) -> io::Result<()> {
    pieces.sort_unstable_by_key(|piece| piece.0);
    for run in pieces.chunk_by_mut(|one, next| one.0 + one.1.len() as u64 == next.0) {
        let (start, len) = (run[0].0, run.iter().map(|piece| piece.1.len()).sum());
        let mut places = Vec::from_iter(run.iter_mut().map(|piece| IoSliceMut::new(piece.1)));
        if rustix::io::preadv(file, &mut places, start) != Ok(len) {
            run.iter_mut().try_for_each(|(offset, place)| file.read_exact_at(place, *offset))?;
        }
    }
    Ok(())
}

/// Neighbours share one system call. Pieces of zeros become holes in `file`, which has its length already.
pub(super) fn write_pieces(file: &File, mut pieces: Vec<(u64, &[u8])>) -> io::Result<()> {
    pieces.sort_unstable_by_key(|piece| piece.0);
    for run in pieces.chunk_by(is_continued_by) {
        // An interrupted transfer may have left other bytes there, so zeros are not only skipped.
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let len: usize = run.iter().map(|piece| piece.1.len()).sum();
        if has_only_zeros(run[0].1) && fallocate(file, punch, run[0].0, len as u64).is_ok() {
            continue;
        }
        let slices = Vec::from_iter(run.iter().map(|piece| io::IoSlice::new(piece.1)));
        if rustix::io::pwritev(file, &slices, run[0].0) != Ok(len) {
            run.iter().try_for_each(|&(offset, bytes)| file.write_all_at(bytes, offset))?;
        }
    }
    Ok(())
}

fn is_continued_by(one: &(u64, &[u8]), next: &(u64, &[u8])) -> bool {
    one.0 + one.1.len() as u64 == next.0 && has_only_zeros(one.1) == has_only_zeros(next.1)
}

impl RangeVerifier {
    pub(super) fn new(id: ContentId) -> Self {
        Self(vec![id.0])
    }

    /// `bytes` are what has arrived of `block`. No block can follow one that is short or wrong.
    pub(super) fn verify<'a>(&mut self, block: &EncodedBlock, mut bytes: &'a [u8]) -> Proven<'a> {
        let mut proven = Proven::default();
        for (offset, part) in &block.parts {
            let (Some(piece), expected) = (bytes.split_off(..len_of(part)), self.0.pop()) else { break };
            let (found, pieces) = match *part {
                BaoChunk::Leaf { .. } => (hash_leaf(*offset, piece), &mut proven.leaves),
                BaoChunk::Parent { is_root, left, right, .. } => {
                    let pair = [0, 1].map(|at| piece.as_chunks().0[at]);
                    self.0.extend(right.then_some(pair[1]).into_iter().chain(left.then_some(pair[0])));
                    (hash_pair(&pair, is_root), &mut proven.pairs)
                }
            };
            if expected != Some(found) {
                proven.has_mismatch = true;
                break;
            }
            pieces.push((*offset, piece));
        }
        proven
    }
}

#[cfg(test)]
mod tests {
    use bao_tree::io::outboard::PostOrderOutboard;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::store::tree::{GROUP_BYTES, WHOLE_MAX, chunks, hash_tree};

    #[test]
    fn any_range_has_the_bytes_of_the_library_and_any_changed_bit_is_found() {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
        for size in [1, 1_025, GROUP_BYTES, GROUP_BYTES + 1, 777_777, WHOLE_MAX].map(|more| WHOLE_MAX + more) {
            let (data, tree) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
            let content = Vec::from_iter((0..size).map(|at| (at % 251) as u8));
            data.write_all_at(&content, 0).unwrap();
            let (id, leaves) = (hash_tree(&data, size, &tree).unwrap(), size.div_ceil(GROUP_BYTES));
            for first in 0..leaves {
                let range = first * GROUP_BYTES..size.min(rng.random_range(first + 1..=leaves) * GROUP_BYTES);
                let (chunks, mut verifier) = (chunks(&range, size), RangeVerifier::new(id));
                let (mut ours, mut theirs, mut proven) = (Vec::new(), Vec::new(), Vec::new());
                for block in blocks(&chunks, size) {
                    let mut bytes = vec![0; block.len];
                    block.read(&data, &tree, &mut bytes).unwrap();
                    let mut wrong = bytes.clone();
                    let reach = if rng.random() { block.len } else { block.len.min(256) };
                    wrong[rng.random_range(0..reach)] ^= 1;
                    assert!(RangeVerifier(verifier.0.clone()).verify(&block, &wrong).has_mismatch);
                    verifier.verify(&block, &bytes).leaves.iter().for_each(|(_, leaf)| proven.extend_from_slice(leaf));
                    ours.append(&mut bytes);
                }
                let outboard = PostOrderOutboard { root: id.0.into(), tree: shape(size), data: &tree };
                bao_tree::io::sync::encode_ranges(&data, outboard, &chunks, &mut theirs).unwrap();
                assert!(ours == theirs && proven == content[range.start as usize..range.end as usize], "{range:?}");
            }
        }
    }
}

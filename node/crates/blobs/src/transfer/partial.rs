//! A large blob that is being downloaded. Its data and hash tree are in `partial/`.
//!
//! There is no list of received ranges. The hashes are stored as they arrive. After a `kill -9`, the data is compared
//! with them: each piece that can be verified up to the blob's id is kept, and the rest is fetched again. This also
//! works if the machine crashed and the disk lost some writes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::{PoisonError, RwLock};

use bao_tree::TreeNode;
use bao_tree::io::outboard::PostOrderOutboard;
use bao_tree::io::sync::{DecodeResponseIter, encode_ranges};
use bao_tree::io::{BaoContentItem, DecodeError};
use proto::ContentId;

use crate::error::{BlobError, at};
use crate::store::BlobStore;
use crate::tree::{self, GROUP_BYTES, PAIR_BYTES};
use crate::writeback::write_and_evict;

/// Size of the pieces that are written together.
const PIECE_BYTES: u64 = 16 * GROUP_BYTES;
/// Number of bytes of a followed blob after which the disk gets new work.
const WRITE_BACK_BYTES: u64 = 4 << 20;

/// A blob that is being downloaded. Only one fetch uses it at a time (`Fetches` in `fetch.rs`).
pub(crate) struct Partial {
    store: BlobStore,
    pub(crate) id: ContentId,
    pub(crate) size: u64,
    data: File,
    tree: File,
    /// Locked for reading during a write. An interrupted transfer must not write to the complete blob.
    is_finished: RwLock<bool>,
}

/// Reasons why a transfer stopped before the end of its range.
#[derive(Debug)]
pub(crate) enum Stopped {
    /// The data ended too early. The sender of the data knows the reason.
    Short,
    /// The data does not belong to the blob.
    HashMismatch,
    /// An error of this node's disk.
    Disk(BlobError),
}

impl Partial {
    /// Opens the partial files, or creates them. Returns the missing ranges in order. Reads existing data once to
    /// verify it.
    pub(crate) fn open(store: &BlobStore, id: ContentId, size: u64) -> Result<(Self, Vec<Range<u64>>), BlobError> {
        let open = |path: std::path::PathBuf| {
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
            file.map_err(at("create", &path))
        };
        let data = open(store.partial_path(id))?;
        let tree = open(store.partial_tree_path(id))?;
        let path = store.partial_path(id);
        let before = data.metadata().map_err(at("read", &path))?.len();
        data.set_len(size).map_err(at("size", &path))?;
        tree.set_len(tree::shape(size).outboard_size()).map_err(at("size", &path))?;
        let partial = Self { store: store.clone(), id, size, data, tree, is_finished: RwLock::new(false) };
        let missing = if before == 0 {
            vec![Range { start: 0, end: size }]
        } else {
            tree::unverified(&partial.data, &partial.tree, id, size)
        };
        Ok((partial, missing))
    }

    fn outboard(&self) -> PostOrderOutboard<&File> {
        PostOrderOutboard { root: self.id.0.into(), tree: tree::shape(self.size), data: &self.tree }
    }

    /// Encodes a range that was written.
    pub(crate) fn encode(&self, range: &Range<u64>, writer: impl Write) -> io::Result<()> {
        Ok(encode_ranges(&self.data, self.outboard(), &tree::chunks(range, self.size), writer)?)
    }

    /// Writes the encoded `range` as long as it can be verified, and calls `written` for each part. Blocks while it reads
    /// from `encoded`.
    pub(crate) fn receive(
        &self,
        encoded: impl Read,
        range: &Range<u64>,
        written: impl Fn(Range<u64>),
    ) -> Result<(), Stopped> {
        let chunks = tree::chunks(range, self.size);
        let mut items = DecodeResponseIter::new(self.id.0.into(), tree::shape(self.size), encoded, &chunks);
        let mut pairs = Pairs { partial: self, held: Vec::new() };
        let (mut end, mut leaves) =
            (range.start, Vec::with_capacity(PIECE_BYTES.min(range.end - range.start) as usize));
        let mut write = |pairs: &mut Pairs<'_>, leaves: &mut Vec<u8>| {
            if !leaves.is_empty() {
                pairs.write()?;
                self.write(&self.data, end, leaves)?;
                written(end..end + leaves.len() as u64);
                end += leaves.len() as u64;
                leaves.clear();
            }
            Ok(())
        };
        let decoded = items.try_for_each(|item| match item {
            Ok(BaoContentItem::Parent(parent)) => {
                pairs.hold(parent.node, parent.pair);
                Ok(())
            }
            Ok(BaoContentItem::Leaf(leaf)) => {
                leaves.extend_from_slice(&leaf.data);
                if (leaves.len() as u64) < PIECE_BYTES { Ok(()) } else { write(&mut pairs, &mut leaves) }
            }
            Err(DecodeError::ParentHashMismatch(_) | DecodeError::LeafHashMismatch(_)) => Err(Stopped::HashMismatch),
            Err(_) => Err(Stopped::Short),
        });
        // After an error, the verified part is kept.
        write(&mut pairs, &mut leaves).and(decoded)
    }

    /// Lets the disk begin its work on a blob that will be synced. Data that a follower reads stays in the page cache.
    pub(crate) fn write_back(&self, written: Range<u64>, is_followed: bool) {
        if self.store.is_for_copies && !is_followed {
            write_and_evict(&self.data, written);
        } else if self.store.is_for_copies && written.start / WRITE_BACK_BYTES != written.end / WRITE_BACK_BYTES {
            let start = written.start - written.start % WRITE_BACK_BYTES;
            let _ =
                rustix::fs::fadvise(&self.data, start, WRITE_BACK_BYTES.try_into().ok(), rustix::fs::Advice::DontNeed);
        }
    }

    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> Result<(), Stopped> {
        let is_finished = self.is_finished.read().unwrap_or_else(PoisonError::into_inner);
        if *is_finished {
            return Ok(());
        }
        file.write_all_at(bytes, offset).map_err(|error| {
            let error = at("write", &self.store.partial_path(self.id))(error);
            Stopped::Disk(self.store.full(error, self.size))
        })
    }

    /// Moves the complete blob to its final place.
    pub(crate) fn finish(&self) -> Result<(), BlobError> {
        use std::os::unix::fs::PermissionsExt;
        let mut is_finished = self.is_finished.write().unwrap_or_else(PoisonError::into_inner);
        if *is_finished {
            return Ok(());
        }
        let (data, tree) = (self.store.partial_path(self.id), self.store.partial_tree_path(self.id));
        for (file, path) in [(&self.tree, &tree), (&self.data, &data)] {
            file.set_permissions(fs::Permissions::from_mode(0o400)).map_err(at("mark", path))?;
        }
        let outboard = self.store.outboard_path(self.id);
        // The hash tree is moved first, because a complete blob must be ready for other nodes.
        fs::rename(&tree, &outboard).map_err(at("name", &outboard))?;
        self.store.commit(&data, self.id).map(|()| *is_finished = true)
    }

    /// Removes the partial files to free disk space.
    pub(crate) fn discard(&self) {
        // The data file is removed last, because a sweep uses it to find incomplete blobs.
        let _ = fs::remove_file(self.store.partial_tree_path(self.id));
        let _ = fs::remove_file(self.store.partial_path(self.id));
    }
}

/// Verified hash pairs, which are written in larger blocks. Otherwise each 16 KiB of the blob would need a system call
/// for only 64 bytes.
struct Pairs<'a> {
    partial: &'a Partial,
    held: Vec<(u64, [u8; PAIR_BYTES as usize])>,
}

impl Pairs<'_> {
    fn hold(&mut self, node: TreeNode, pair: (blake3::Hash, blake3::Hash)) {
        let Some(offset) = tree::shape(self.partial.size).post_order_offset(node) else { return };
        let mut bytes = [0; PAIR_BYTES as usize];
        bytes[..32].copy_from_slice(pair.0.as_bytes());
        bytes[32..].copy_from_slice(pair.1.as_bytes());
        self.held.push((offset.value() * PAIR_BYTES, bytes));
    }

    fn write(&mut self) -> Result<(), Stopped> {
        self.held.sort_unstable_by_key(|&(offset, _)| offset);
        let mut run: Vec<u8> = Vec::with_capacity(self.held.len() * PAIR_BYTES as usize);
        let mut run_start = 0;
        for (offset, bytes) in self.held.drain(..) {
            if offset != run_start + run.len() as u64 && !run.is_empty() {
                self.partial.write(&self.partial.tree, run_start, &run)?;
                run.clear();
            }
            if run.is_empty() {
                run_start = offset;
            }
            run.extend_from_slice(&bytes);
        }
        if run.is_empty() { Ok(()) } else { self.partial.write(&self.partial.tree, run_start, &run) }
    }
}

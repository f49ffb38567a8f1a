//! The files of a directory are uploaded, fetched and unpacked in the order of their paths. They are therefore mostly
//! neighbours in a pack, and share one read.

use std::ops::Range;

use proto::ContentId;

use super::format::HEADER;
use super::{PackPlace, Packs};

/// Number of blobs to read at a time. They need at most 512 KiB.
pub(crate) const RUN_BLOBS: usize = 32;

/// What the packs have of a few blobs.
#[derive(Default)]
pub(crate) struct PackedRuns {
    runs: Vec<Vec<u8>>,
    /// Each blob with its run, and its place in it.
    blobs: Vec<(ContentId, usize, Range<usize>)>,
}

impl PackedRuns {
    /// The verified content. After `None`, reading the blob alone finds it elsewhere, or says what is wrong.
    pub(crate) fn get(&self, id: ContentId) -> Option<&[u8]> {
        let (_, run, range) = self.blobs.iter().find(|blob| blob.0 == id)?;
        self.runs[*run].get(range.clone()).filter(|bytes| ContentId::of(bytes) == id)
    }
}

impl Packs {
    /// This does not count as a use.
    pub(crate) fn read_runs(&self, ids: impl Iterator<Item = ContentId>) -> PackedRuns {
        let places = Vec::from_iter(ids.filter_map(|id| Some((id, self.place(id)?))));
        let mut read = PackedRuns::default();
        for run in places.chunk_by(|(_, one), (_, next)| {
            one.pack == next.pack && one.offset + one.len + HEADER as u32 == next.offset
        }) {
            let (first, mut len) = (run[0].1, 0);
            for &(id, place) in run {
                let start = place.offset - first.offset;
                len = start + place.len;
                read.blobs.push((id, read.runs.len(), start as usize..len as usize));
            }
            read.runs.push(self.read_at(PackPlace { len, ..first }, false).ok().flatten().unwrap_or_default());
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn neighbours_share_a_read_and_a_damaged_one_is_left_out() {
        let tmp = tempfile::tempdir().unwrap();
        let packs = Packs::open(tmp.path(), |_, _| ()).unwrap();
        let blobs = ["damaged", "", "two", "three", "four"].map(|it| (ContentId::of(it.as_bytes()), it.as_bytes()));
        packs.append(&blobs).unwrap();
        let mut bytes = fs::read(packs.path(1)).unwrap();
        bytes[HEADER] ^= 1;
        fs::set_permissions(packs.path(1), fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(packs.path(1), bytes).unwrap();
        for (order, reads) in [([0, 1, 2, 3, 4], 1), ([3, 4, 0, 1, 2], 2), ([4, 2, 2, 0, 3], 5)] {
            let read = packs.read_runs(order.into_iter().map(|at| blobs[at].0).chain([ContentId::of(b"other")]));
            assert_eq!(read.runs.len(), reads);
            assert_eq!(order.map(|at| read.get(blobs[at].0)), order.map(|at| (at > 0).then_some(blobs[at].1)));
        }
    }
}

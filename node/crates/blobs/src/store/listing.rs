//! Answers for a long list of ids which blobs are missing, without a system call for each.

use std::collections::HashSet;
use std::{fs, io};

use proto::ContentId;

use crate::store::BlobFiles;

/// For fewer ids, a `stat` for each is cheaper than opening 256 directories.
const IDS_MIN: usize = 1_000;
/// Reading this number of names takes about as long as one `stat`.
const NAMES_PER_ID: usize = 4;

impl BlobFiles {
    /// A quick test for about `count` ids. If it returns `false`, the blob was missing at the time of this call.
    pub fn may_have(&self, count: usize) -> impl Fn(ContentId) -> bool + '_ {
        let alone = (count >= IDS_MIN).then(|| self.blobs_outside_packs(count * NAMES_PER_ID)).flatten();
        move |id| alone.as_ref().is_none_or(|alone| alone.contains(&id) || self.inner.packs.size(id).is_some())
    }

    /// `None` if they cannot be listed, or seem to be more than `max`. Hashes spread evenly, so that shows early.
    fn blobs_outside_packs(&self, max: usize) -> Option<HashSet<ContentId>> {
        let mut ids = HashSet::new();
        for prefix in 0..256 {
            let entries = match fs::read_dir(self.dir().join(format!("blobs/{prefix:02x}"))) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries.ok()?,
            };
            for entry in entries {
                ids.extend(entry.ok()?.file_name().to_str().and_then(|name| name.parse::<ContentId>().ok()));
                if ids.len() * 256 > max * (prefix + 1) {
                    return None;
                }
            }
        }
        Some(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlobStore;

    #[test]
    fn no_stored_blob_is_called_missing() {
        let tmp = tempfile::tempdir().unwrap();
        let stores = BlobStore::open(tmp.path()).map(|store| [store.clone(), store.without_packs()]).unwrap();
        let ids = Vec::from_iter((0..100).map(|at| stores[at % 2].put_bytes(&at.to_le_bytes()).unwrap()));
        for count in [1, IDS_MIN] {
            assert!(ids.iter().copied().all(stores[0].may_have(count)));
        }
        assert!(!stores[0].may_have(IDS_MIN)(ContentId::of(b"other")));
        assert_eq!(stores[0].blobs_outside_packs(10), None);
    }
}

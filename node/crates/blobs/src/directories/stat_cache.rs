//! Remembers the hash of each file together with its stat. An unchanged directory can then be packed without reading
//! any file. Used for packing, and for the directories of jobs by unpacking and collecting outputs.
//!
//! The cache must never return a wrong hash. An entry is only valid while size, mtime, ctime and inode are unchanged.
//! Very new files are not recorded, because a second write may not change their times (git's "racy" rule). A cache file
//! that cannot be decoded or has a wrong checksum is ignored.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use proto::ContentId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::BlobStore;
use crate::error::{BlobError, at};
use job_files::Stamp;

/// The first byte of a cache file. Another layout needs another number, and files with an old one are ignored.
const VERSION: u8 = 1;
/// Maximum size of a cache file in bytes. It is enough for a dataset with 5,000,000 files.
const CACHE_MAX: usize = 1 << 30;

type HashedFile = (Stamp, ContentId);

/// The files of one directory by their relative path.
#[derive(Clone, Default)]
pub(super) struct StatCache {
    entries: BTreeMap<String, HashedFile>,
}

impl StatCache {
    /// Loads the cache of `dir`. It is empty if there is no valid one.
    pub(super) fn load(store: &BlobStore, dir: &Path) -> Self {
        Self::load_file(&cache_path(store, dir))
    }

    /// Loads the cache from a separate file, for a process without a store.
    pub(super) fn load_file(file: &Path) -> Self {
        Self { entries: fs::read(file).ok().and_then(|bytes| decode(&bytes)).unwrap_or_default() }
    }

    /// Writes the cache atomically to a separate file.
    pub(super) fn save_file(&self, file: &Path) -> Result<(), BlobError> {
        let dir = file.parent().unwrap_or(Path::new("."));
        let mut aside = tempfile::NamedTempFile::new_in(dir).map_err(at("write", dir))?;
        aside.write_all(&encode(&self.entries)).map_err(at("write", file))?;
        aside.persist(file).map(drop).map_err(|error| at("name", file)(error.error))
    }

    /// Returns the hash of `path` if its stat is still `stamp`.
    pub(super) fn get(&self, path: &str, stamp: &Stamp) -> Option<ContentId> {
        self.entries.get(path).filter(|(seen, _)| seen == stamp).map(|&(_, id)| id)
    }

    /// The cache of `dir`, or an empty one if equal stats do not prove equal contents there.
    pub(super) fn trusted_in(&self, dir: &Path) -> &Self {
        static EMPTY: StatCache = StatCache { entries: BTreeMap::new() };
        if self.is_empty() || job_files::times_show_writes(dir) { self } else { &EMPTY }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn forget(&mut self, path: &str) {
        self.entries.remove(path);
    }

    /// A cache of files that were certainly not changed since their stats were read.
    pub(super) fn of_settled(files: impl Iterator<Item = (String, (Stamp, ContentId))>) -> Self {
        Self { entries: files.collect() }
    }

    /// The recorded stat of `path`.
    pub(super) fn stamp(&self, path: &str) -> Option<&Stamp> {
        self.entries.get(path).map(|(stamp, _)| stamp)
    }

    /// All recorded stats, sorted by path.
    pub(super) fn stamps(&self) -> impl Iterator<Item = (&str, &Stamp)> {
        self.entries.iter().map(|(path, (stamp, _))| (path.as_str(), stamp))
    }

    /// Records a file whose stat was read at `taken_ns` or later. Does nothing if the file is too new.
    pub(super) fn note(&mut self, path: &str, stamp: Stamp, id: ContentId, taken_ns: i64) {
        if !stamp.is_racy(taken_ns) {
            self.note_settled(path, stamp, id);
        }
    }

    /// Records a file that was certainly not changed since its stat was read. Unpacking ensures this.
    pub(super) fn note_settled(&mut self, path: &str, stamp: Stamp, id: ContentId) {
        self.entries.insert(path.to_owned(), (stamp, id));
    }

    /// Saves the cache of `dir`. Replaces an earlier one.
    pub(super) fn save(&self, store: &BlobStore, dir: &Path) -> Result<(), BlobError> {
        save(store, dir, &encode(&self.entries))
    }
}

/// Replaces the cache file of `dir`.
pub(super) fn save(store: &BlobStore, dir: &Path, bytes: &[u8]) -> Result<(), BlobError> {
    let mut temp = store.temp_file()?;
    temp.file.write_all(bytes).map_err(at("write", &temp.path))?;
    let path = cache_path(store, dir);
    fs::rename(&temp.path, &path).map(|()| temp.path.clear()).map_err(at("name", &path))
}

pub(super) fn encode<V: Serialize>(entries: &BTreeMap<String, V>) -> Vec<u8> {
    let body = bincode::serde::encode_to_vec(entries, bincode::config::standard())
        .expect("bincode can encode paths, numbers and hashes");
    let mut bytes = Vec::with_capacity(body.len() + 33);
    bytes.push(VERSION);
    bytes.extend_from_slice(blake3::hash(&body).as_bytes());
    bytes.extend_from_slice(&body);
    bytes
}

pub(super) fn cache_path(store: &BlobStore, dir: &Path) -> PathBuf {
    use std::os::unix::ffi::OsStrExt;
    let name = ContentId::of(dir.as_os_str().as_bytes()).to_string();
    store.dir().join("cache").join(&name[..32])
}

pub(super) fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Option<BTreeMap<String, V>> {
    let (&version, rest) = bytes.split_first()?;
    let (checksum, body) = rest.split_at_checked(32)?;
    if version != VERSION || body.len() > CACHE_MAX || blake3::hash(body).as_bytes() != checksum {
        return None;
    }
    let config = bincode::config::standard().with_limit::<CACHE_MAX>();
    // A list has the same bytes as a map, and a map is built much faster from a sorted list.
    let (entries, used): (Vec<_>, _) = bincode::serde::decode_from_slice(body, config).ok()?;
    (used == body.len()).then(|| entries.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack;
    use fixtures::golden::{Sample, check};
    use job_files::now_ns;

    const SECOND: i64 = 1_000_000_000;

    fn stamp(mtime_ns: i64, ctime_ns: i64) -> Stamp {
        Stamp { size: 1, mtime_ns, ctime_ns, inode: 7 }
    }

    #[test]
    fn the_stats_of_very_new_files_are_not_trusted() {
        let now = 1_000 * SECOND + 5;
        assert!(!stamp(now - SECOND, now - SECOND).is_racy(now));
        assert!(stamp(now - 5_000_000, now - SECOND).is_racy(now));
        assert!(stamp(now - SECOND, now - 5_000_000).is_racy(now));
        assert!(stamp(now + SECOND, now - SECOND).is_racy(now), "a time in the future");
        assert!(
            stamp(999 * SECOND, 999 * SECOND).is_racy(now),
            "times in whole seconds need a distance of two seconds"
        );
        assert!(!stamp(997 * SECOND, 997 * SECOND).is_racy(now));
    }

    #[test]
    fn a_damaged_cache_is_ignored() {
        let tmp = tempfile::tempdir().unwrap();
        let store = BlobStore::open(&tmp.path().join("store")).unwrap();
        let mut cache = StatCache::default();
        let id = ContentId::of(b"x");
        cache.note("a", stamp(5, 5), id, now_ns());
        cache.save(&store, tmp.path()).unwrap();
        let path = cache_path(&store, tmp.path());
        assert_eq!(StatCache::load(&store, tmp.path()).get("a", &stamp(5, 5)), Some(id));
        assert_eq!(StatCache::load(&store, tmp.path()).get("a", &stamp(5, 6)), None);
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(decode::<HashedFile>(&bad).is_none(), "byte {at}");
            assert!(decode::<HashedFile>(&good[..at]).is_none(), "cut at {at}");
        }
    }

    #[test]
    fn golden_stat_cache() {
        let mut cache = StatCache::default();
        cache.note_settled("src/train.py", stamp(1_700_000_000 * SECOND, 5), ContentId([0xab; 32]));
        let bytes = encode(&cache.entries);
        check("blobs.StatCache", &[Sample::new("one file", &cache.entries, bytes.clone())]);
        attack("stat cache", &bytes, |bytes| decode::<HashedFile>(bytes).is_some());
    }
}

//! [`survey`] calculates the manifest of a directory without storing anything. It is for the command line, which has no
//! store and sends the daemon only the missing files. It uses the same rules as packing, and returns the same manifest.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use proto::{ByteSize, ContentId, Manifest, codec};
use rustix::fs::OFlags;

use super::error::{BlobError, PackError, at};
use super::links::{OutsideLinks, list};
use super::pack::{FILES_PER_THREAD, PackProgress, READS_MAX, check_names, existing_directory, set_content, skeleton};
use super::stat_cache::{Stamp, StatCache, now_ns};
use super::store::in_parallel;
use super::tree::WHOLE_MAX;
use super::walk::{WalkedEntry, WalkedKind, walk_repositories};

/// The result of [`survey`].
#[derive(Debug)]
pub struct DirSurvey {
    /// The canonical path of the directory.
    pub dir: PathBuf,
    pub manifest: Manifest,
    /// The encoded manifest, as it is stored and sent.
    pub encoded: Vec<u8>,
}

/// Hashes the files that a bundle of `dir` would contain. Files whose stat matches the stat cache in the file `cache`
/// are not read. Updates the cache. If it cannot be written, the next call is only slower.
///
/// Files that are not in the cache will probably be uploaded next. If they are larger than `free` bytes in total, fails
/// without reading them. With `has_repositories`, the directories `.git` are included.
///
/// # Errors
/// [`PackError`], whose message has one line, as for packing.
pub fn survey(
    dir: &Path,
    cache: &Path,
    free: u64,
    has_repositories: bool,
    mut progress: impl FnMut(PackProgress),
) -> Result<DirSurvey, PackError> {
    let dir = existing_directory(dir)?;
    let taken_ns = now_ns();
    let mut found = list(&dir, OutsideLinks::Kept)?;
    if has_repositories {
        found.extend(walk_repositories(&dir, &found)?);
        found.sort_by(|one, other| one.path.cmp(&other.path));
        found.dedup_by(|one, other| one.path == other.path);
    }
    if found.is_empty() {
        return Err(PackError::Empty(dir));
    }
    let mut manifest = skeleton(&found);
    check_names(&dir, &manifest)?;
    let known = StatCache::load_file(cache);
    let mut fresh = StatCache::default();
    let mut to_read = Vec::new();
    let mut so_far = PackProgress { files_total: found.len(), ..PackProgress::default() };
    for (index, entry) in found.iter().enumerate() {
        so_far.bytes_total += entry.size();
        let WalkedKind::File { stamp, .. } = &entry.kind else { continue };
        match known.get(&entry.path, stamp) {
            Some(id) => {
                fresh.note(&entry.path, *stamp, id, taken_ns);
                set_content(&mut manifest.files[index], id, stamp.size);
                so_far.bytes_done += stamp.size;
            }
            None => to_read.push(index),
        }
    }
    so_far.files_done = found.len() - to_read.len();
    let need: u64 = to_read.iter().map(|&index| found[index].size()).sum();
    if need > free {
        return Err(PackError::NoRoom { dir, need: ByteSize(need), free: ByteSize(free) });
    }
    progress(so_far);
    let work = |&index: &usize| (index, hash(&found[index].file(&dir)));
    in_parallel(&to_read, FILES_PER_THREAD, work, |_, (index, hashed)| {
        let (stamp, id) = hashed.map_err(|error| about(error, &dir, &found[index]))?;
        fresh.note(&found[index].path, stamp, id, taken_ns);
        set_content(&mut manifest.files[index], id, stamp.size);
        so_far.files_done += 1;
        so_far.bytes_done += stamp.size;
        progress(so_far);
        Ok::<_, PackError>(())
    })?;
    if !to_read.is_empty() {
        // Errors are ignored. Without the cache, the next call only reads all files again.
        let _ = fresh.save_file(cache);
    }
    let encoded = codec::encode(&manifest);
    Ok(DirSurvey { dir, manifest, encoded })
}

/// Hashes a file that may change meanwhile.
pub(super) fn hash(path: &Path) -> Result<(Stamp, ContentId), BlobError> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    for _ in 0..READS_MAX {
        let mut file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(at("read", path))?;
        let meta = file.metadata().map_err(at("read", path))?;
        if !meta.is_file() {
            return Err(at("read", path)(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")));
        }
        let stamp = Stamp::of(&meta);
        let id = hash_file(&mut file, stamp.size).map_err(at("read", path))?;
        if Stamp::of(&file.metadata().map_err(at("read", path))?) == stamp {
            return Ok((stamp, id));
        }
    }
    Err(BlobError::Changing(path.to_owned()))
}

fn hash_file(file: &mut File, size: u64) -> io::Result<ContentId> {
    if size > WHOLE_MAX {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(io::BufReader::with_capacity(1 << 20, file))?;
        return Ok(ContentId(*hasher.finalize().as_bytes()));
    }
    let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    file.take(size + 1).read_to_end(&mut bytes)?;
    Ok(ContentId::of(&bytes))
}

/// An I/O error here always concerns the user's own file.
fn about(error: BlobError, dir: &Path, found: &WalkedEntry) -> PackError {
    match error {
        BlobError::Io { source, .. } => PackError::Unreadable { path: found.file(dir), source },
        other => PackError::Store(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlobStore;

    #[test]
    fn survey_and_pack_create_the_same_bundle() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("project");
        std::fs::create_dir_all(dir.join("a/.git")).unwrap();
        std::fs::create_dir_all(dir.join("empty")).unwrap();
        std::fs::write(dir.join("a/x.py"), "print(1)").unwrap();
        std::fs::write(dir.join("a/.git/y"), "left out").unwrap();
        std::fs::write(dir.join("big"), vec![7; 3 << 20]).unwrap();
        let cache = tmp.path().join("cache");
        let store = BlobStore::open(&tmp.path().join("store")).unwrap();
        let surveyed = survey(&dir, &cache, u64::MAX, false, |_| {}).unwrap();
        assert_eq!(surveyed.manifest, store.pack(&dir, |_| {}).unwrap().manifest);
        assert_eq!(ContentId::of(&surveyed.encoded), surveyed.manifest.id());
        let again = survey(&dir, &cache, u64::MAX, false, |_| {}).unwrap();
        assert_eq!(again.encoded, surveyed.encoded);
    }
}

//! [`survey`] calculates the manifest of a directory without storing anything. It is for the command line, which has no
//! store and sends the daemon only the missing files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use proto::model::blob::os_path;
use proto::version::Pattern;
use proto::{ByteSize, ContentId, Manifest};

use crate::directories::data::Listing;
use crate::directories::git_ignored::GitVariables;
use crate::directories::links::{OutsideLinks, list};
use crate::directories::manifests::{check_names, existing_directory};
use crate::directories::private_files::{DiskPrivacy, ListedPath};
use crate::directories::scan::PackProgress;
use crate::directories::stat_cache::StatCache;
use crate::directories::walk::{Rules, WalkedEntry, WalkedKind, walk, walk_repositories};
use crate::error::{BlobError, PackError, at};
use crate::store::ingest::{open_listed, read_unchanged};
use crate::store::tree::WHOLE_MAX;
use job_files::{Stamp, now_ns};

/// The result of [`survey`].
#[derive(Debug, Default)]
pub struct DirSurvey {
    /// The canonical path of the directory.
    pub dir: PathBuf,
    pub manifest: Manifest,
    /// For each entry of the manifest that is a regular file, its modification time. See [`Self::modified_ns`].
    pub times: Vec<Option<i64>>,
    /// Empty for a dataset or a model.
    pub privacy: DiskPrivacy,
}

impl DirSurvey {
    /// The modification time of a file, a link or a folder, in nanoseconds. A file has that of its listing, because an
    /// edit during the survey is not in its hash.
    #[must_use]
    pub fn modified_ns(&self, path: &str) -> Option<i64> {
        let at = self.manifest.files.binary_search_by(|file| file.path.as_str().cmp(path));
        let listed = at.ok().and_then(|at| *self.times.get(at)?);
        listed.or_else(|| Some(Stamp::at(&self.dir.join(os_path(path)))?.mtime_ns))
    }
}

/// The files that a bundle of `dir` would contain and that are newer than `unix_ns`, with their times.
///
/// # Errors
/// A file `.fnodeignore` cannot be read.
pub fn modified_after(dir: &Path, unix_ns: i64) -> Result<Vec<(String, i64)>, PackError> {
    // No job can have used what cannot be listed.
    let found = walk(dir, Rules::Bundle, |_| Ok(()))?;
    let dated = found.into_iter().filter_map(|entry| entry.modified_ns().map(|time| (entry.path, time)));
    Ok(dated.filter(|(_, time)| *time > unix_ns).collect())
}

/// Hashes the files that a bundle of `dir` would contain. Files whose stat matches the stat cache in the file `cache`
/// are not read. Updates the cache. If it cannot be written, the next call is only slower.
///
/// Files that are not in the cache will probably be uploaded next. If they are larger than `free` bytes in total, fails
/// without reading them. With `has_repositories`, the directories `.git` are included.
///
/// # Errors
/// [`PackError`], whose message has one line.
pub fn survey(
    dir: &Path,
    cache: &Path,
    free: u64,
    has_repositories: bool,
    progress: impl FnMut(PackProgress),
) -> Result<DirSurvey, PackError> {
    let dir = existing_directory(dir)?;
    let taken_ns = now_ns();
    let mut found = list(&dir, OutsideLinks::Kept, Rules::Bundle)?;
    if has_repositories {
        found.extend(walk_repositories(&dir, &found)?);
        found.sort_by(|one, other| one.path.cmp(&other.path));
        found.dedup_by(|one, other| one.path == other.path);
    }
    let paths = Vec::from_iter(found.iter().map(ListedPath::from));
    let listing = Listing::of(dir.clone(), found, taken_ns)?;
    check_names(&listing.root, &listing.scan.manifest)?;
    std::thread::scope(|scope| {
        let privacy = scope.spawn(move || DiskPrivacy::read(&dir, &GitVariables::of_this_process(), &paths));
        let surveyed = hash_all(listing, hash_start, cache, free, progress)?;
        let privacy = privacy.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok(DirSurvey { privacy, ..surveyed })
    })
}

/// Like [`survey`], for a dataset or a model.
///
/// # Errors
/// [`PackError`].
pub fn survey_data(
    path: &Path,
    pattern: &Pattern,
    cache: &Path,
    free: u64,
    progress: impl FnMut(PackProgress),
) -> Result<DirSurvey, PackError> {
    let listing = Listing::new(path, pattern)?;
    let dir = if listing.is_file { path.parent().unwrap_or(path) } else { &listing.root }.to_owned();
    Ok(DirSurvey { dir, ..hash_all(listing, hash, cache, free, progress)? })
}

fn hash_all(
    mut listing: Listing,
    hash: impl Fn(&Path, &WalkedEntry) -> Result<(Stamp, ContentId), BlobError> + Sync,
    cache: &Path,
    free: u64,
    progress: impl FnMut(PackProgress),
) -> Result<DirSurvey, PackError> {
    let need = listing.scan.recall(StatCache::load_file(cache).trusted_in(&listing.root), |_, _| true);
    if need > free {
        return Err(PackError::NoRoom { dir: listing.root, need: ByteSize(need), free: ByteSize(free) });
    }
    let read = listing.read(hash, progress);
    if !listing.scan.unread.is_empty() {
        // Without the cache, the next call only reads all files again.
        let _ = listing.scan.cache.save_file(cache);
    }
    read?;
    let times = listing.scan.found.iter().map(WalkedEntry::modified_ns).collect();
    Ok(DirSurvey { dir: listing.root, manifest: listing.scan.manifest, times, privacy: DiskPrivacy::default() })
}

/// Like [`hash`], but a file that grows, such as the log of another run, counts with the length at which it was listed.
fn hash_start(path: &Path, listed: &WalkedEntry) -> Result<(Stamp, ContentId), BlobError> {
    if let WalkedKind::File { stamp, .. } = listed.kind
        && let Ok(mut file) = open_listed(path)
        && let Ok(id) = if stamp.size == 0 { Ok(ContentId::of(&[])) } else { hash_file(&mut file, stamp.size) }
        && let Ok(now) = file.metadata().map(|meta| Stamp::of(&meta))
        && (now == stamp || (now.inode == stamp.inode && now.size > stamp.size && has_start(path, stamp.size, id)))
    {
        return Ok((stamp, id));
    }
    hash(path, listed)
}

/// A second read tells a file that grows from one that is being written anew.
fn has_start(path: &Path, size: u64, id: ContentId) -> bool {
    size == 0 || open_listed(path).and_then(|mut file| hash_file(&mut file, size)).is_ok_and(|again| again == id)
}

/// Hashes a file that may change meanwhile.
fn hash(path: &Path, listed: &WalkedEntry) -> Result<(Stamp, ContentId), BlobError> {
    // The stat of the listing serves as the one before the read.
    if let WalkedKind::File { stamp, .. } = listed.kind
        && stamp.size <= WHOLE_MAX
        && let Ok(mut file) = open_listed(path)
        && let Ok(id) = hash_file(&mut file, stamp.size)
        && file.metadata().is_ok_and(|meta| Stamp::of(&meta) == stamp)
    {
        return Ok((stamp, id));
    }

    read_unchanged(path, || open_listed(path), |file, size| hash_file(file, size).map(Some).map_err(at("read", path)))
}

fn hash_file(file: &mut File, size: u64) -> io::Result<ContentId> {
    if size > WHOLE_MAX {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(io::BufReader::with_capacity(1 << 20, file.take(size)))?;
        return Ok(ContentId(*hasher.finalize().as_bytes()));
    }
    let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    // With the exact limit, one system call is enough. The caller sees whether the file has grown.
    file.take(size.max(1)).read_to_end(&mut bytes)?;
    Ok(ContentId::of(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlobStore;

    #[test]
    fn survey_and_import_create_the_same_manifest() {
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
        assert_eq!(
            surveyed.manifest.id(),
            store.import(&dir, &Pattern::parse("").unwrap(), Default::default, |_| {}).unwrap()
        );
        let again = survey(&dir, &cache, u64::MAX, false, |_| {}).unwrap();
        assert_eq!(again.manifest, surveyed.manifest);
    }
}

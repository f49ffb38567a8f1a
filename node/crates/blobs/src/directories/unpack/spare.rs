//! Passes the files that a job has not changed on to the next job of its user and project, because creating a file
//! takes ten times as long as checking it. A directory has one job at a time, so it behaves like any other.
//!
//! As for outputs, the stat cache shows which files are unchanged. Everything else is removed, when the job has ended
//! and again before the next one starts. The list is only in memory, and a new daemon removes the directories.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use proto::blob::{FileKind, path_text};
use proto::{ContentId, Manifest};
use rustix::fs::OFlags;

use crate::BlobStore;
use crate::directories::stat_cache::{StatCache, cache_path};
use crate::directories::times::Checkout;
use crate::store::stamp::Stamp;
use crate::threads::{in_parallel, lock};

/// A directory with fewer files and fewer bytes is made again in a few milliseconds.
const FILES_MIN: usize = 256;
const BYTES_MIN: u64 = 16 << 20;
const SPARE_MAX: usize = 16;
const UNUSED_MAX: Duration = Duration::from_secs(1_800);
/// ext4, XFS, Btrfs, ZFS, F2FS and overlayfs. On tmpfs, a write to a mapped file may change none of its times.
const SHOWS_WRITES: [u32; 6] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x2FC1_2FC1, 0xF2F5_2010, 0x794C_7630];
/// The flags that the file system itself sets as a directory grows: index, extents and inline data.
const LAYOUT_FLAGS: u32 = 0x1000 | 0x8_0000 | 0x1000_0000;
/// The entries of a spare directory: the files, their stat cache, and a directory as a new one is made.
const FILES: &str = "files";
const STAMPS: &str = "stamps";
const MODEL: &str = "model";

#[derive(Default)]
pub(crate) struct SpareFiles {
    /// The directories of jobs that are worth keeping.
    lent: BTreeMap<PathBuf, Checkout>,
    /// From oldest to newest.
    idle: Vec<SpareDirectory>,
}

/// It is removed when this value is dropped.
struct SpareDirectory {
    dir: PathBuf,
    of: Checkout,
    bytes: u64,
    since: Instant,
}

impl Drop for SpareDirectory {
    fn drop(&mut self) {
        let _ = job_files::remove_tree(&self.dir);
    }
}

fn is_worth_keeping(manifest: &Manifest) -> bool {
    manifest.files.len() >= FILES_MIN || manifest.total_bytes() >= BYTES_MIN
}

impl BlobStore {
    pub(super) fn lend(&self, dir: &Path, manifest: &Manifest, checkout: &Checkout) {
        if is_worth_keeping(manifest)
            && rustix::fs::statfs(dir).is_ok_and(|it| SHOWS_WRITES.contains(&(it.f_type as u32)))
            && dir.metadata().is_ok_and(|meta| meta.ctime_nsec() != 0)
        {
            lock(&self.directories.spare).lent.insert(dir.to_owned(), checkout.clone());
        }
    }

    /// Moves the unchanged files of `work` into a new directory in `parent`, if they are worth it. Its job must have ended.
    pub fn keep_spare(&self, work: &Path, parent: &Path) {
        let Some(of) = lock(&self.directories.spare).lent.get(work).cloned() else { return };
        let keep = || {
            if job_files::is_in_use(work) {
                return Err(io::Error::other("a process has outlived it"));
            }
            let dir = parent.join(format!("spare-{:016x}", rand::random::<u64>()));
            fs::DirBuilder::new().mode(job_files::OWN).create(&dir)?;
            let mut spare = SpareDirectory { dir, of, bytes: 0, since: Instant::now() };
            fs::copy(cache_path(self, &fs::canonicalize(work)?), spare.dir.join(STAMPS))?;
            fs::create_dir(spare.dir.join(MODEL))?;
            fs::rename(work, spare.dir.join(FILES))?;
            let known = StatCache::load_file(&spare.dir.join(STAMPS));
            let size = |path: &str, meta: &fs::Metadata| known.get(path, &Stamp::of(meta)).map(|_| meta.blocks() * 512);
            spare.bytes = spare.prune(|dir| known.has_below(dir), size)?.into_iter().sum();
            io::Result::Ok(spare)
        };
        let kept = keep().inspect_err(|error| tracing::debug!(%error, "cannot keep the files of a job for the next"));
        let mut all = lock(&self.directories.spare);
        // An erasure may have come in between.
        if all.lent.remove(work).is_some() {
            all.idle.extend(kept);
        }
    }

    /// Replaces the empty directory `dest` by a spare one. Returns the stamp of each entry that is right already.
    pub(super) fn take_spare(
        &self,
        manifest: &Manifest,
        times: &[SystemTime],
        checkout: &Checkout,
        dest: &Path,
    ) -> Option<Vec<(usize, Stamp)>> {
        let mut all = lock(&self.directories.spare);
        let fits = |it: &SpareDirectory| {
            (&it.of.user, &it.of.project, it.of.owner) == (&checkout.user, &checkout.project, checkout.owner)
        };
        let at = all.idle.iter().rposition(fits).filter(|_| is_worth_keeping(manifest))?;
        let spare = all.idle.remove(at);
        drop(all);
        let known = StatCache::load_file(&spare.dir.join(STAMPS));
        let is_known = |path: &str, id: ContentId| known.stamp(path).is_some_and(|it| known.get(path, it) == Some(id));
        let mut samples = manifest.files.iter().step_by(manifest.files.len().div_ceil(FILES_MIN));
        if !samples.any(|it| matches!(it.kind, FileKind::File { content, .. } if is_known(&it.path, content))) {
            // The job would only wait for the removal of other files.
            lock(&self.directories.spare).idle.insert(0, spare);
            return None;
        }
        let check = |path: &str, meta: &fs::Metadata| {
            let (at, stamp) = (manifest.files.binary_search_by(|it| it.path.as_str().cmp(path)).ok()?, Stamp::of(meta));
            let FileKind::File { content, executable, .. } = manifest.files[at].kind else { return None };
            let is_as_new =
                meta.mode() & 0o7777 == super::mode(executable) && meta.modified().ok()? == *times.get(at)?;
            (is_as_new && meta.nlink() == 1 && known.get(path, &stamp) == Some(content)).then_some((at, stamp))
        };
        let right = spare.prune(|dir| !manifest.below(dir).is_empty(), check).ok()?;
        fs::rename(spare.dir.join(FILES), dest).ok().map(|()| right)
    }

    /// Whether [`Self::limit_spare`] has anything to look at.
    #[must_use]
    pub fn has_spare(&self) -> bool {
        let all = lock(&self.directories.spare);
        !all.idle.is_empty() || all.lent.len() > SPARE_MAX
    }

    /// Removes the spare directories that are old, and the oldest ones beyond `bytes_max`.
    pub fn limit_spare(&self, bytes_max: u64) {
        let mut all = lock(&self.directories.spare);
        let (mut count, mut bytes) = (all.idle.len(), all.idle.iter().map(|it| it.bytes).sum::<u64>());
        let must_go = |it: &mut SpareDirectory| {
            let goes = count > SPARE_MAX || bytes > bytes_max || it.since.elapsed() > UNUSED_MAX;
            if goes {
                (count, bytes) = (count - 1, bytes - it.bytes);
            }
            goes
        };
        let going: Vec<_> = all.idle.extract_if(.., must_go).collect();
        all.lent.retain(|work, _| work.parent().is_some_and(Path::exists));
        drop(all);
        drop(going);
    }

    /// Removes all spare directories. Those of the jobs that run now will not be kept either.
    pub fn remove_spare(&self) {
        let all = std::mem::take(&mut *lock(&self.directories.spare));
        drop(all);
    }
}

impl SpareDirectory {
    /// Removes all but the directories that are needed, and the regular files for which `check` returns something.
    fn prune<T: Send>(
        &self,
        is_needed: impl Fn(&str) -> bool + Sync,
        check: impl Fn(&str, &fs::Metadata) -> Option<T> + Sync,
    ) -> io::Result<Vec<T>> {
        let model = File::open(self.dir.join(MODEL))?;
        let visit = |(dir, prefix): &(PathBuf, String)| {
            renew_directory(dir, &model)?;
            let (mut below, mut kept) = (Vec::new(), Vec::new());
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                let (path, meta) = (prefix.clone() + &path_text(Path::new(&entry.file_name())), entry.metadata()?);
                if meta.is_dir() && is_needed(&path) {
                    below.push((entry.path(), path + "/"));
                } else if let Some(found) = check(&path, &meta).filter(|_| meta.is_file()) {
                    kept.push(found);
                } else {
                    job_files::remove_tree(entry.path())?;
                }
            }
            io::Result::Ok((below, kept))
        };
        let (mut level, mut all) = (vec![(self.dir.join(FILES), String::new())], Vec::new());
        while !level.is_empty() {
            in_parallel(&std::mem::take(&mut level), 8, visit, |_, visited| {
                visited.map(|(below, kept)| {
                    level.extend(below);
                    all.extend(kept);
                })
            })?;
        }
        Ok(all)
    }
}

/// Makes `dir` like the new directory `model`. It then belongs to the node, so no user can replace an entry by a link.
fn renew_directory(dir: &Path, model: &File) -> io::Result<()> {
    let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits().cast_signed();
    let (dir, new) = (File::options().read(true).custom_flags(flags).open(dir)?, model.metadata()?);
    fchown(&dir, Some(new.uid()), Some(new.gid()))?;
    dir.set_permissions(new.permissions())?;
    dir.set_modified(SystemTime::now())?;
    let flags = |file: &File| rustix::fs::ioctl_getflags(file).ok().map(|flags| flags.bits() & !LAYOUT_FLAGS);
    let attributes = |file: &File| (rustix::fs::flistxattr_query(file).ok(), flags(file));
    if attributes(&dir) == attributes(model) { Ok(()) } else { Err(io::Error::other("a job has set attributes")) }
}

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
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use proto::blob::{FileKind, path_text};
use proto::{ContentId, Manifest};
use rustix::fs::OFlags;

use crate::BlobStore;
use crate::directories::stat_cache::{StatCache, cache_path};
use crate::directories::times::Checkout;
use crate::error::{BlobError, at};
use crate::threads::{in_parallel, lock};
use job_files::Stamp;

/// Fewer files and fewer bytes are made again in less time than the search for processes that still use them takes.
const FILES_MIN: usize = 256;
const BYTES_MIN: u64 = 16 << 20;
/// Further directories stay only as long as the short jobs of an array need them.
const SPARE_MAX: usize = 16;
const SURPLUS_KEPT: Duration = Duration::from_secs(5);
const BLOCK_BYTES: u64 = 4 << 10;
/// Fewer files are not worth the start of a thread.
const THREADED_FILES: usize = 2_048;
const UNUSED_MAX: Duration = Duration::from_secs(1_800);
/// ext4, XFS, Btrfs, ZFS, F2FS and overlayfs. On tmpfs, a write to a mapped file may change none of its times.
const SHOWS_WRITES: [u32; 6] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x2FC1_2FC1, 0xF2F5_2010, 0x794C_7630];
/// The flags that the file system itself sets as a directory grows: index, extents and inline data.
const LAYOUT_FLAGS: u32 = 0x1000 | 0x8_0000 | 0x1000_0000;

#[derive(Default)]
pub(crate) struct SpareFiles {
    /// The directories of jobs.
    lent: BTreeMap<PathBuf, UnpackedFiles>,
    /// From oldest to newest.
    idle: Vec<SpareDirectory>,
    root: Weak<SpareRoot>,
}

/// What a job has got.
#[derive(Clone)]
struct UnpackedFiles {
    checkout: Checkout,
    stamps: GivenStamps,
    /// Whether the job was found to have changed none of them.
    is_unchanged: bool,
    /// False after an erasure.
    may_be_kept: bool,
    files: usize,
    bytes: u64,
}

/// Those of a small directory need no file, because the next daemon can hash it again.
#[derive(Clone)]
enum GivenStamps {
    InMemory(Arc<StatCache>),
    InFile(PathBuf),
}

impl GivenStamps {
    fn load(&self) -> Arc<StatCache> {
        match self {
            Self::InMemory(stamps) => stamps.clone(),
            Self::InFile(path) => Arc::new(StatCache::load_file(path)),
        }
    }

    fn owned_file(&self) -> Option<RemovedOnDrop> {
        if let Self::InFile(path) = self { Some(RemovedOnDrop(path.clone())) } else { None }
    }
}

struct SpareDirectory {
    dir: RemovedOnDrop,
    of: UnpackedFiles,
    _stamps: Option<RemovedOnDrop>,
    since: Instant,
    root: Arc<SpareRoot>,
}

/// The parent of all spare directories, which only the node can enter.
struct SpareRoot {
    dir: RemovedOnDrop,
    /// The properties of a new directory in it.
    model: fs::Metadata,
    attributes: (Option<usize>, Option<u32>),
}

struct RemovedOnDrop(PathBuf);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        job_files::remove_or_log(&self.0);
    }
}

impl BlobStore {
    /// Remembers the stamps of an unpacked directory. With a `checkout`, it belongs to a job.
    pub(super) fn remember(
        &self,
        dir: &Path,
        stamps: StatCache,
        manifest: &Manifest,
        checkout: Option<&Checkout>,
    ) -> Result<(), BlobError> {
        let files = manifest.files.len();
        let bytes = manifest.total_bytes();
        let stamps = if checkout.is_some() && files < FILES_MIN && bytes < BYTES_MIN {
            GivenStamps::InMemory(Arc::new(stamps))
        } else {
            let real = fs::canonicalize(dir).map_err(at("find", dir))?;
            stamps.save(self, &real)?;
            GivenStamps::InFile(cache_path(self, &real))
        };
        if let Some(checkout) = checkout.cloned() {
            let given = UnpackedFiles { checkout, stamps, is_unchanged: false, may_be_kept: true, files, bytes };
            lock(&self.directories.spare).lent.insert(dir.to_owned(), given);
        }
        Ok(())
    }

    /// The stamps with which a job has got `dir` from this daemon.
    pub(in crate::directories) fn given_stamps(&self, dir: &Path) -> Option<Arc<StatCache>> {
        let stamps = lock(&self.directories.spare).lent.get(dir)?.stamps.clone();
        Some(stamps.load())
    }

    pub(crate) fn note_unchanged(&self, dir: &Path) {
        if let Some(given) = lock(&self.directories.spare).lent.get_mut(dir) {
            given.is_unchanged = true;
        }
    }

    /// Moves the unchanged files of ended jobs into a directory in `parent`, if they are worth it. Each of `dirs` has
    /// the files of one job in its entry `name`.
    pub fn keep_spare(&self, dirs: &[&PathBuf], name: &str, parent: &Path) {
        let find = |work: PathBuf| lock(&self.directories.spare).lent.get(&work).cloned().map(|of| (work, of));
        let ended = Vec::from_iter(dirs.iter().filter_map(|dir| find(dir.join(name))));
        let is_worth_it = ended.iter().map(|(_, of)| of.files).sum::<usize>() >= FILES_MIN
            || ended.iter().map(|(_, of)| of.bytes).sum::<u64>() >= BYTES_MIN;
        let open = (is_worth_it && shows_writes(parent)).then(|| job_files::OpenPaths::below(name));
        for (work, of) in ended {
            let stat_cache = of.stamps.owned_file();
            let is_free = open.as_ref().is_some_and(|open| !open.lead_into(&work));
            let kept = is_free.then(|| self.set_spare_aside(&work, of, stat_cache, parent)).transpose().unwrap_or_else(
                |error| {
                    tracing::debug!(%error, "cannot keep the files of a job for the next");
                    None
                },
            );
            let mut all = lock(&self.directories.spare);
            // An erasure may have come in between.
            if all.lent.remove(&work).is_some_and(|it| it.may_be_kept) {
                all.idle.extend(kept);
            }
        }
    }

    fn set_spare_aside(
        &self,
        work: &Path,
        of: UnpackedFiles,
        stat_cache: Option<RemovedOnDrop>,
        parent: &Path,
    ) -> io::Result<SpareDirectory> {
        let root = lock(&self.directories.spare).root.upgrade();
        let root = root.map_or_else(|| SpareRoot::create(parent).map(Arc::new), Ok)?;
        lock(&self.directories.spare).root = Arc::downgrade(&root);
        let dir = RemovedOnDrop(root.dir.0.join(format!("{:016x}", rand::random::<u64>())));
        fs::rename(work, &dir.0)?;
        let mut spare = SpareDirectory { dir, of, _stamps: stat_cache, since: Instant::now(), root };
        let known = spare.of.stamps.load();
        let size = |path: &str, entry: &fs::DirEntry| {
            let stamp = known.stamp(path)?;
            (spare.of.is_unchanged || Stamp::of(&entry.metadata().ok()?) == *stamp)
                .then(|| stamp.size.next_multiple_of(BLOCK_BYTES))
        };
        spare.of.bytes = spare.prune(|dir| known.has_below(dir), size)?.into_iter().sum();
        Ok(spare)
    }

    /// Moves a spare directory to `dest`. Returns the stamp of each entry that is right already.
    pub(super) fn take_spare(
        &self,
        manifest: &Manifest,
        times: &[SystemTime],
        checkout: &Checkout,
        dest: &Path,
    ) -> Option<Vec<(usize, Stamp)>> {
        let mut all = lock(&self.directories.spare);
        let fits = |it: &SpareDirectory| {
            let last = &it.of.checkout;
            (&last.user, &last.project, last.owner) == (&checkout.user, &checkout.project, checkout.owner)
                && it.of.files <= 4 * manifest.files.len()
        };
        let of_array = all.idle.iter().rposition(|it| it.of.checkout.submission == checkout.submission && fits(it));
        let at = of_array.or_else(|| all.idle.iter().rposition(fits)).filter(|_| !manifest.files.is_empty())?;
        let spare = all.idle.remove(at);
        drop(all);
        let known = spare.of.stamps.load();
        let is_known = |path: &str, id: ContentId| known.stamp(path).is_some_and(|it| known.get(path, it) == Some(id));
        let mut samples = manifest.files.iter().step_by(manifest.files.len().div_ceil(FILES_MIN));
        if !samples.any(|it| matches!(it.kind, FileKind::File { content, .. } if is_known(&it.path, content))) {
            // The job would only wait for the removal of other files.
            lock(&self.directories.spare).idle.insert(0, spare);
            return None;
        }
        let check = |path: &str, entry: &fs::DirEntry| {
            let meta = &entry.metadata().ok()?;
            let (at, stamp) = (manifest.files.binary_search_by(|it| it.path.as_str().cmp(path)).ok()?, Stamp::of(meta));
            let FileKind::File { content, executable, .. } = manifest.files[at].kind else { return None };
            let is_as_new =
                meta.mode() & 0o7777 == super::mode(executable) && meta.modified().ok()? == *times.get(at)?;
            (is_as_new && meta.nlink() == 1 && known.get(path, &stamp) == Some(content)).then_some((at, stamp))
        };
        let right = spare.prune(|dir| !manifest.below(dir).is_empty(), check).ok()?;
        fs::rename(&spare.dir.0, dest).ok().map(|()| right)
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
        let (mut count, mut bytes) = (all.idle.len(), all.idle.iter().map(|it| it.of.bytes).sum::<u64>());
        let must_go = |it: &mut SpareDirectory| {
            let goes =
                bytes > bytes_max || it.since.elapsed() > if count > SPARE_MAX { SURPLUS_KEPT } else { UNUSED_MAX };
            if goes {
                (count, bytes) = (count - 1, bytes - it.of.bytes);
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
        let mut all = lock(&self.directories.spare);
        all.lent.values_mut().for_each(|it| it.may_be_kept = false);
        let going = std::mem::take(&mut all.idle);
        drop(all);
        drop(going);
    }
}

impl SpareDirectory {
    /// Removes all but the directories that are needed, and the regular files for which `check` returns something.
    fn prune<T: Send>(
        &self,
        is_needed: impl Fn(&str) -> bool + Sync,
        check: impl Fn(&str, &fs::DirEntry) -> Option<T> + Sync,
    ) -> io::Result<Vec<T>> {
        let visit = |(dir, prefix): &(PathBuf, String)| {
            self.root.renew(dir)?;
            let (mut below, mut kept) = (Vec::new(), Vec::new());
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                let path = [prefix.as_str(), &path_text(Path::new(&entry.file_name()))].concat();
                let kind = entry.file_type()?;
                if kind.is_dir() && is_needed(&path) {
                    below.push((entry.path(), path + "/"));
                } else if let Some(found) = check(&path, &entry).filter(|_| kind.is_file()) {
                    kept.push(found);
                } else {
                    job_files::remove_tree(entry.path())?;
                }
            }
            io::Result::Ok((below, kept))
        };
        let (mut level, mut all) = (vec![(self.dir.0.clone(), String::new())], Vec::new());
        let each = if self.of.files < THREADED_FILES { usize::MAX } else { 8 };
        while !level.is_empty() {
            in_parallel(&std::mem::take(&mut level), each, visit, |_, visited| {
                visited.map(|(below, kept)| {
                    level.extend(below);
                    all.extend(kept);
                })
            })?;
        }
        Ok(all)
    }
}

impl SpareRoot {
    fn create(parent: &Path) -> io::Result<Self> {
        let dir = RemovedOnDrop(parent.join(format!("spare-{:016x}", rand::random::<u64>())));
        fs::DirBuilder::new().mode(job_files::OWN).create(&dir.0)?;
        let model = dir.0.join("model");
        let model = fs::create_dir(&model).and_then(|()| File::open(&model))?;
        Ok(Self { dir, attributes: attributes(&model), model: model.metadata()? })
    }

    /// Makes `dir` like a new directory. It then belongs to the node, so no user can replace an entry by a link.
    fn renew(&self, dir: &Path) -> io::Result<()> {
        let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits().cast_signed();
        let dir = File::options().read(true).custom_flags(flags).open(dir)?;
        let rights = |meta: &fs::Metadata| (meta.uid(), meta.gid(), meta.mode());
        if rights(&dir.metadata()?) != rights(&self.model) {
            fchown(&dir, Some(self.model.uid()), Some(self.model.gid()))?;
            dir.set_permissions(self.model.permissions())?;
        }
        dir.set_modified(SystemTime::now())?;
        if attributes(&dir) == self.attributes { Ok(()) } else { Err(io::Error::other("a job has set attributes")) }
    }
}

fn attributes(dir: &File) -> (Option<usize>, Option<u32>) {
    let flags = rustix::fs::ioctl_getflags(dir).ok().map(|flags| flags.bits() & !LAYOUT_FLAGS);
    (rustix::fs::flistxattr_query(dir).ok(), flags)
}

fn shows_writes(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|it| SHOWS_WRITES.contains(&(it.f_type as u32)))
        && dir.metadata().is_ok_and(|meta| meta.ctime_nsec() != 0)
}

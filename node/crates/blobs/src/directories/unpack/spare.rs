//! Passes the directory of an ended job on to the next job of its user and project. A directory has one job at a time,
//! so it behaves like any other. `recycled.rs` removes what the last job has done.
//!
//! The list is only in memory, and a new daemon removes the directories.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::Manifest;

use super::differences::differences;
use super::recycled::{self, DirectoryModel, JobTree};
use crate::BlobStore;
use crate::directories::manifests::size_of;
use crate::directories::stat_cache::{StatCache, cache_path};
use crate::directories::times::{Checkout, JobTimes};
use crate::directories::watch::{TouchedPaths, Watches};
use crate::threads::lock;

/// Estimates for a copy. With them, 256 files take about as long as 12 MiB.
const TIME_PER_FILE: Duration = Duration::from_micros(50);
const BYTES_PER_SECOND: f64 = 1e9;
/// So many files are made in the time that it takes to pass a directory on.
const FREE_FILES: u32 = 8;
/// Directories are passed on if their copies would take twice as long as the search for what still leads into
/// them. These are the bounds of that time.
const WORTH_MIN: Duration = Duration::from_millis(3);
const WORTH_MAX: Duration = Duration::from_millis(12);
/// A job waits for a directory at most as long as this number of copies would take.
const PATIENCE_COPIES_MAX: usize = 3;
/// Further directories, and those beyond the limit of bytes, stay only as long as the short jobs of an array need them.
const SPARE_MAX: usize = 16;
const SURPLUS_KEPT: Duration = Duration::from_secs(5);
const BLOCK_BYTES: u64 = 4 << 10;
/// Number of files by which a directory is recognized as an earlier form of a bundle.
const SAMPLES: usize = 256;
/// With fewer files, it costs no more to look at all of them several times.
const COMPARED_MIN: usize = 32;
const UNUSED_MAX: Duration = Duration::from_secs(1_800);
/// ext4, XFS, Btrfs, ZFS, F2FS and overlayfs. No other machine changes their files, so the kernel reports all changes.
const LOCAL: [u32; 6] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x2FC1_2FC1, 0xF2F5_2010, 0x794C_7630];

#[derive(Default)]
pub(crate) struct SpareDirectories {
    list: Mutex<DirectoryList>,
    /// Wakes the jobs that wait for the directory of an ended one.
    returned: Condvar,
    pub(super) watches: Watches,
}

#[derive(Default)]
struct DirectoryList {
    /// The directories of jobs.
    lent: BTreeMap<PathBuf, LentDirectory>,
    /// From oldest to newest.
    idle: Vec<SpareDirectory>,
    /// It stays between the jobs of an array, when no directory may be idle.
    root: Option<Arc<SpareRoot>>,
    /// The duration of the last search for processes.
    search_time: Duration,
}

struct LentDirectory {
    tree: JobTree,
    checkout: Checkout,
    size: CopySize,
    /// When all results of the job were stored.
    ended: Option<Instant>,
    /// False after an erasure, and if something that the node cannot see may still use the directory.
    may_be_kept: bool,
    /// The stamps for the next daemon, once the job has run for some seconds.
    saved_stamps: Option<RemovedOnDrop>,
    /// What takes the place of the watch in [`BlobStore::with_differences`].
    differences: Option<TouchedPaths>,
}

struct SpareDirectory {
    tree: JobTree,
    dir: RemovedOnDrop,
    checkout: Checkout,
    size: CopySize,
    since: Instant,
    root: Arc<SpareRoot>,
}

/// What a new directory with the same files would cost.
#[derive(Clone, Copy)]
pub(super) struct CopySize {
    time: Duration,
    bytes: u64,
}

/// The parent of all spare directories, which only the node can enter.
struct SpareRoot {
    dir: RemovedOnDrop,
    model: DirectoryModel,
}

struct RemovedOnDrop(PathBuf);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        job_files::remove_or_log(&self.0);
    }
}

impl CopySize {
    pub(super) fn of(files: &Manifest) -> Self {
        let count = u32::try_from(files.files.len()).unwrap_or(u32::MAX).saturating_sub(FREE_FILES);
        let bytes = files.files.iter().map(|file| size_of(file).next_multiple_of(BLOCK_BYTES)).sum();
        Self { time: TIME_PER_FILE * count + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND), bytes }
    }
}

impl DirectoryList {
    fn is_worth_keeping(&self, copy_time: Duration) -> bool {
        copy_time >= (2 * self.search_time).clamp(WORTH_MIN, WORTH_MAX)
    }

    /// How long from now a job may wait for a directory. `None` if none is about to return.
    ///
    /// The limit is the time that copies of the lent directories would take. With each further one, a slow disk has more to
    /// write, and so delays the ends of jobs even more.
    fn patience(&self, checkout: &Checkout) -> Option<Duration> {
        let returns = |it: &&LentDirectory| {
            it.may_be_kept && it.checkout.is_of_same_work(checkout) && self.is_worth_keeping(it.size.time)
        };
        let lent = || self.lent.values().filter(returns);
        let limit: Duration = lent().map(|it| it.size.time).take(PATIENCE_COPIES_MAX).sum();
        lent().filter_map(|it| limit.checked_sub(it.ended?.elapsed())).max()
    }

    fn copy_time(&self, works: &[PathBuf]) -> Duration {
        works.iter().filter_map(|work| self.lent.get(work)).filter(|it| it.may_be_kept).map(|it| it.size.time).sum()
    }
}

impl BlobStore {
    /// Remembers what a job has got in `dir`.
    pub(super) fn lend(&self, dir: &Path, tree: JobTree, size: CopySize, checkout: Checkout) {
        // The kernel may not report what is written through a mount.
        let (may_be_kept, watch) = (!checkout.has_mounts, tree.watch.filter(|_| !checkout.has_mounts));
        let tree = JobTree { watch, ..tree };
        let lent =
            LentDirectory { tree, checkout, size, ended: None, may_be_kept, saved_stamps: None, differences: None };
        let earlier = lock(&self.directories.spare.list).lent.insert(dir.to_owned(), lent);
        drop(earlier);
    }

    /// The stamps with which a job has got `dir` from this daemon.
    pub(in crate::directories) fn given_stamps(&self, dir: &Path) -> Option<Arc<StatCache>> {
        Some(Arc::clone(&lock(&self.directories.spare.list).lent.get(dir)?.tree.stamps))
    }

    /// The paths in `dir` that may differ from what its job has got.
    #[must_use]
    pub fn touched_paths(&self, dir: &Path) -> TouchedPaths {
        let list = lock(&self.directories.spare.list);
        let (watch, differences) = list.lent.get(dir).map(|it| (it.tree.watch.clone(), it.differences.clone())).unzip();
        drop(list);
        let touched = differences.flatten().or_else(|| watch??.touched(dir));
        touched.unwrap_or_else(TouchedPaths::everything)
    }

    /// Calls `store`, which looks at the changes in the directory of an ended job several times, and adds nothing to it.
    /// Without a watch, they are searched once before.
    pub fn with_differences<T>(&self, dir: &Path, store: impl FnOnce() -> T) -> T {
        let list = &self.directories.spare.list;
        let given = lock(list).lent.get(dir).map(|it| (Arc::clone(&it.tree.files), Arc::clone(&it.tree.stamps)));
        let is_worth = |(files, _): &(Arc<Manifest>, _)| files.files.len() >= COMPARED_MIN;
        let Some((files, stamps)) = given.filter(is_worth).filter(|_| self.touched_paths(dir).is_replaced("")) else {
            return store();
        };
        let set = |found| lock(list).lent.get_mut(dir).map(|lent| lent.differences = found);
        set(Some(differences(dir, &files, &stamps, |_, _| true)));
        let stored = store();
        set(None);
        stored
    }

    /// Gives `dir` to the user of its job, if an earlier job of that user has had it. Returns whether that is so.
    ///
    /// # Errors
    /// An owner cannot be changed.
    pub fn give_recycled(&self, dir: &Path) -> io::Result<bool> {
        let touched = self.touched_paths(dir);
        let list = lock(&self.directories.spare.list);
        let lent = list.lent.get(dir).filter(|_| !touched.is_replaced(""));
        let found = lent.and_then(|lent| Some((Arc::clone(&lent.tree.files), lent.checkout.owner?)));
        drop(list);
        let Some((files, owner)) = found else { return Ok(false) };
        fs::set_permissions(dir, fs::Permissions::from_mode(job_files::OWN))?;
        recycled::give(dir, &files, &touched, owner).map(|()| true)
    }

    /// Notes that the job in `dir` has ended, and that its results are stored. The next job may wait for `dir` now,
    /// unless this one `may_have_remains`, such as a container.
    pub fn note_end(&self, dir: &Path, may_have_remains: bool) {
        self.note_last_write(self.checkout_of(dir).as_ref());
        if let Some(lent) = lock(&self.directories.spare.list).lent.get_mut(dir) {
            lent.ended = Some(Instant::now());
            lent.may_be_kept &= !may_have_remains;
        }
    }

    /// Whose files a job has got in `dir` from this daemon.
    pub(in crate::directories) fn checkout_of(&self, dir: &Path) -> Option<Checkout> {
        Some(lock(&self.directories.spare.list).lent.get(dir)?.checkout.clone())
    }

    /// The same for all jobs that have not ended.
    pub(in crate::directories) fn running_checkouts(&self) -> Vec<Checkout> {
        let list = lock(&self.directories.spare.list);
        list.lent.values().filter(|lent| lent.ended.is_none()).map(|lent| lent.checkout.clone()).collect()
    }

    /// Whether [`Self::keep_spare`] would keep these directories, and the next job may wait for that. Otherwise further
    /// ones can share its search for processes.
    #[must_use]
    pub fn is_awaited(&self, works: &[PathBuf]) -> bool {
        let list = lock(&self.directories.spare.list);
        let has_twin = |lent: &LentDirectory| {
            list.idle
                .iter()
                .any(|it| Arc::ptr_eq(&it.tree.files, &lent.tree.files) && it.checkout.is_of_same_work(&lent.checkout))
        };
        list.is_worth_keeping(list.copy_time(works))
            && !works.iter().filter_map(|work| list.lent.get(work)).all(has_twin)
    }

    /// Whether a copy of `work` takes so long that the next job should rather get this directory at once.
    #[must_use]
    pub fn is_costly(&self, work: &Path) -> bool {
        lock(&self.directories.spare.list).copy_time(&[work.to_owned()]) >= WORTH_MAX
    }

    /// Moves the directories of ended jobs into a directory in `parent`, if they are worth it. All have the same name.
    pub fn keep_spare(&self, works: &[PathBuf], parent: &Path) {
        let all = &self.directories.spare;
        let began = Instant::now();
        let name = works.first().and_then(|work| work.file_name()?.to_str());
        let list = lock(&all.list);
        let is_worth_keeping = list.is_worth_keeping(list.copy_time(works));
        drop(list);
        let open = name.filter(|_| is_worth_keeping && shows_changes(parent)).map(job_files::WaysIn::below);
        let mut list = lock(&all.list);
        // Without a new measurement, one slow search would count for ever.
        list.search_time = if open.is_some() { began.elapsed() } else { list.search_time / 2 };
        drop(list);
        for work in works {
            let mut list = lock(&all.list);
            let Some(lent) = list.lent.get_mut(work) else { continue };
            let (tree, checkout, size) = (std::mem::take(&mut lent.tree), lent.checkout.clone(), lent.size);
            let is_wanted = lent.may_be_kept && lent.ended.is_some() && size.bytes > 0;
            drop(list);
            let mut kept = None;
            if is_wanted && open.as_ref().is_some_and(|open| !open.lead_into(work)) {
                kept = self
                    .set_aside(work, tree, checkout, size, parent)
                    .inspect_err(|error| tracing::debug!(%error, "cannot keep the files of a job for the next"))
                    .ok();
            }
            let mut list = lock(&all.list);
            let lent = list.lent.remove(work);
            // An erasure may have come in between.
            list.idle.extend(kept.take_if(|_| lent.as_ref().is_some_and(|it| it.may_be_kept)));
            drop(list);
            all.returned.notify_all();
        }
    }

    fn set_aside(
        &self,
        work: &Path,
        mut tree: JobTree,
        checkout: Checkout,
        size: CopySize,
        parent: &Path,
    ) -> io::Result<SpareDirectory> {
        let all = &self.directories.spare;
        let root = lock(&all.list).root.clone();
        let root = root.map_or_else(|| SpareRoot::create(parent).map(Arc::new), Ok)?;
        lock(&all.list).root = Some(Arc::clone(&root));
        let dir = RemovedOnDrop(root.dir.0.join(format!("{:016x}", rand::random::<u64>())));
        fs::rename(work, &dir.0)?;
        tree.restore(&dir.0, &root.model, &all.watches)?;
        Ok(SpareDirectory { tree, dir, checkout, size, since: Instant::now(), root })
    }

    /// Moves a spare directory to `dest`. It then has only entries of `files`, with their `times`.
    pub(super) fn take_spare(
        &self,
        (files, times): (&Arc<Manifest>, &Arc<JobTimes>),
        checkout: &Checkout,
        dest: &Path,
    ) -> Option<(JobTree, CopySize)> {
        let SpareDirectory { mut tree, dir, size, root, .. } = self.wait_for_spare(files, checkout)?;
        let size = if Arc::ptr_eq(&tree.files, files) { size } else { CopySize::of(files) };
        // Something may have reached the files while they waited.
        tree.restore_again(&dir.0, &root.model, &self.directories.spare.watches)
            .and_then(|()| tree.change_to(&dir.0, Arc::clone(files), Arc::clone(times)))
            .and_then(|()| fs::rename(&dir.0, dest))
            .inspect_err(|error| tracing::debug!(%error, "cannot give the files of a job to the next"))
            .ok()?;
        Some((tree, size))
    }

    /// The directory of a job becomes spare when the end of that job is durable, which is a moment after its slot has
    /// become free. So this waits for such a directory, but not longer than a few copies would take.
    fn wait_for_spare(&self, files: &Arc<Manifest>, checkout: &Checkout) -> Option<SpareDirectory> {
        let all = &self.directories.spare;
        let mut list = lock(&all.list);
        loop {
            let fits = |it: &SpareDirectory| it.checkout.is_of_same_work(checkout) && is_alike(&it.tree.files, files);
            let same = list.idle.iter().rposition(|it| Arc::ptr_eq(&it.tree.files, files) && fits(it));
            if let Some(at) = same.or_else(|| list.idle.iter().rposition(fits)) {
                return Some(list.idle.remove(at));
            }
            let wait = list.patience(checkout)?;
            list = all.returned.wait_timeout(list, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Whether [`Self::limit_spare`] has anything to look at.
    #[must_use]
    pub fn has_spare(&self) -> bool {
        let list = lock(&self.directories.spare.list);
        list.root.is_some() || !list.idle.is_empty() || !list.lent.is_empty()
    }

    /// Removes the spare directories that are old, the oldest ones beyond `bytes_max`, and the cheapest ones beyond their
    /// number. Call it every few seconds.
    pub fn limit_spare(&self, bytes_max: u64) {
        let mut list = lock(&self.directories.spare.list);
        let (mut count, mut bytes) = (list.idle.len(), list.idle.iter().map(|it| it.size.bytes).sum::<u64>());
        let mut times = Vec::from_iter(list.idle.iter().map(|it| it.size.time));
        times.sort_unstable();
        let cheap = times.into_iter().nth_back(SPARE_MAX).unwrap_or_default();
        let must_go = |it: &mut SpareDirectory| {
            let is_surplus = bytes > bytes_max || (count > SPARE_MAX && it.size.time <= cheap);
            let goes = it.since.elapsed() > if is_surplus { SURPLUS_KEPT } else { UNUSED_MAX };
            if goes {
                (count, bytes) = (count - 1, bytes - it.size.bytes);
            }
            goes
        };
        let going: Vec<_> = list.idle.extract_if(.., must_go).collect();
        let gone: Vec<_> = list.lent.extract_if(.., |work, _| !work.parent().is_some_and(Path::exists)).collect();
        let is_unused = list.idle.is_empty();
        let root = list.root.take_if(|_| is_unused);
        drop(list);
        drop((going, gone, root));
        self.directories.spare.watches.read_events();
        self.directories.reads.read_events();
        self.save_stamps();
    }

    /// After a restart of the daemon, a job's files would all be read again. Short jobs take that risk.
    fn save_stamps(&self) {
        let list = lock(&self.directories.spare.list);
        let is_due = |it: &LentDirectory| it.saved_stamps.is_none() && it.ended.is_none() && it.size.time >= WORTH_MAX;
        let due = list.lent.iter().filter(|(_, it)| is_due(it)).map(|(dir, it)| (dir.clone(), it.tree.stamps.clone()));
        let due: Vec<_> = due.collect();
        drop(list);
        for (dir, stamps) in due {
            // The job may have ended meanwhile.
            let Ok(real) = fs::canonicalize(&dir) else { continue };
            if let Err(error) = stamps.save(self, &real) {
                tracing::debug!(%error, "cannot save the stat cache of a job");
            }
            let saved = RemovedOnDrop(cache_path(self, &real));
            if let Some(lent) = lock(&self.directories.spare.list).lent.get_mut(&dir) {
                lent.saved_stamps = Some(saved);
            }
        }
    }

    /// Removes all spare directories. Those of the jobs that run now will not be kept either.
    pub fn remove_spare(&self) {
        let mut list = lock(&self.directories.spare.list);
        list.lent.values_mut().for_each(|it| it.may_be_kept = false);
        let going = (std::mem::take(&mut list.idle), list.root.take());
        drop(list);
        drop(going);
    }
}

/// Whether a directory with the files `old` is a good start for `new`. Otherwise the job would only wait for the removal
/// of other files.
fn is_alike(old: &Manifest, new: &Manifest) -> bool {
    let mut samples = new.files.iter().step_by(new.files.len().div_ceil(SAMPLES).max(1));
    old.files.len() <= 4 * new.files.len() && samples.any(|file| old.get(&file.path) == Some(file))
}

impl SpareRoot {
    fn create(parent: &Path) -> io::Result<Self> {
        let dir = RemovedOnDrop(parent.join(format!("spare-{:016x}", rand::random::<u64>())));
        fs::DirBuilder::new().mode(job_files::OWN).create(&dir.0)?;
        Ok(Self { model: DirectoryModel::create(&dir.0.join("model"))?, dir })
    }
}

fn shows_changes(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|it| LOCAL.contains(&(it.f_type as u32)))
        && job_files::times_show_writes(dir)
        && dir.metadata().is_ok_and(|meta| meta.ctime_nsec() != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_small_directories_do_not_displace_a_large_one() {
        let base = tempfile::tempdir().unwrap();
        let store = BlobStore::open(&base.path().join("store")).unwrap();
        let root = Arc::new(SpareRoot::create(base.path()).unwrap());
        let spare = |seconds| SpareDirectory {
            tree: JobTree::default(),
            dir: RemovedOnDrop(root.dir.0.join("absent")),
            checkout: Checkout::default(),
            size: CopySize { time: Duration::from_secs(seconds), bytes: 1 },
            since: Instant::now() - 2 * SURPLUS_KEPT,
            root: Arc::clone(&root),
        };
        let list = &store.directories.spare.list;
        lock(list).idle = [60].into_iter().chain([1; 2 * SPARE_MAX]).map(spare).collect();
        store.limit_spare(u64::MAX);
        let left = Vec::from_iter(lock(list).idle.iter().map(|it| it.size.time.as_secs()));
        assert_eq!((left.len(), left[0]), (SPARE_MAX, 60));
    }
}

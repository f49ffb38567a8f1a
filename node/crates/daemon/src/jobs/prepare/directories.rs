//! Reuses the directories of array jobs. All jobs of an array start with equal directories, and many only add a small
//! file. Such a directory is renamed for the next job, because removing and creating directories takes much longer.
//! The trials of a sweep differ in three files, which are overwritten.
//! Also finds directories that remain from earlier starts.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::core_io::Run;
use proto::sweep::trial::is_trial;
use proto::{GroupId, Member};
use rustix::fs::{AtFlags, CWD, OFlags, Timespec, Timestamps};

use crate::jobs::attempt::layout;
use crate::jobs::prepare;
use crate::small_outputs::{BYTES_MAX, FILES_MAX};
use exec::protocol::LOG_MODE;
use local::home::{CHECKPOINTS_DIR, HOMES_DIR, Home};

/// Maximum number of unused directories that are kept. Beyond it, the oldest one is removed.
const SPARE_MAX: usize = 512;
/// Maximum number of entries in a directory that is reused. Checking the files of larger ones would block the event
/// loop.
const ENTRIES_MAX: usize = 64;
/// Entries get a modification time this far in the past. The first change is then visible also on file systems that
/// store times in whole seconds.
const DATED_BACK: Duration = Duration::from_secs(10);

/// The initial state of an attempt's directory. It shows later whether the attempt has changed anything.
#[derive(Debug)]
pub(crate) struct AttemptDir {
    group: GroupId,
    dir: PathBuf,
    /// All entries of the attempt's directory except the log, and the directory itself.
    entries: Vec<(EntryLocation, FileStamp)>,
    /// The names in `work` that the last job has written.
    new: Vec<String>,
    /// The small submitted files in `work`. A run by hand may have left the file that each job writes.
    given: BTreeMap<String, (Vec<u8>, Metadata)>,
}

/// The location of an entry.
#[derive(Debug)]
enum EntryLocation {
    Top,
    Below(PathBuf),
    /// A file that is overwritten for the next trial. Its content may change, but it must stay the same file.
    Overwritten(PathBuf),
}

/// Metadata of a file that changes when the file is changed.
#[derive(Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    mode: u32,
    owner: (u32, u32),
    links: u64,
    /// The size and the time of the last modification. `None` for files that are overwritten.
    content: Option<(u64, i64, i64)>,
    /// Time of the last status change. `None` for directories that are renamed for the next job, because that changes
    /// this time.
    changed: Option<(i64, i64)>,
}

impl EntryLocation {
    fn name_in_work(&self) -> Option<String> {
        let Self::Below(path) = self else { return None };
        path.file_name()
            .filter(|_| path.parent() == Some(Path::new("work")))
            .map(|name| proto::blob::path_text(name.as_ref()))
    }
}

impl FileStamp {
    fn of(meta: &Metadata, place: &EntryLocation) -> Self {
        Self {
            inode: meta.ino(),
            mode: meta.mode(),
            owner: (meta.uid(), meta.gid()),
            links: meta.nlink(),
            content: (!matches!(place, EntryLocation::Overwritten(_)))
                .then(|| (meta.len(), meta.mtime(), meta.mtime_nsec())),
            changed: matches!(place, EntryLocation::Below(_)).then(|| (meta.ctime(), meta.ctime_nsec())),
        }
    }
}

impl AttemptDir {
    /// Records the directory of `run`, which is complete and which the job has not used yet. `None` if it cannot be
    /// reused: the job is not part of an array, it has checkpoints, or the directory is too large.
    pub(crate) fn remember(home: &Home, run: &Run) -> Option<Self> {
        if run.attempt.job.member == Member::Only || layout::is_bare(&run.spec) {
            return None;
        }
        if fs::read_dir(layout::checkpoint_dir(home, run)).ok()?.next().is_some() {
            return None;
        }
        let mut remembered = Self {
            group: run.attempt.job.group,
            dir: layout::attempt_dir(home, run.attempt),
            entries: Vec::new(),
            new: Vec::new(),
            given: BTreeMap::new(),
        };
        let overwritten = if is_trial(&run.spec) { prepare::files_of_trial(home, run).to_vec() } else { Vec::new() };
        remembered.read(&layout::log_path(home, run.attempt), run.spec.capture, &overwritten).ok()?;
        Some(remembered)
    }

    fn read(&mut self, log: &Path, has_log: bool, overwritten: &[PathBuf]) -> io::Result<()> {
        if has_log {
            // The log must exist now, because creating it later would change the directory.
            job_files::append_to(log, LOG_MODE)?;
        }
        let mut places = Vec::new();
        let mut unread = vec![PathBuf::new()];
        while let Some(below) = unread.pop() {
            for entry in fs::read_dir(self.dir.join(&below))? {
                let entry = entry?;
                let path = below.join(entry.file_name());
                if entry.path() == log {
                    continue;
                }
                if places.len() >= ENTRIES_MAX {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
                if entry.file_type()?.is_dir() {
                    unread.push(path.clone());
                }
                let is_overwritten = overwritten.contains(&entry.path());
                places.push(if is_overwritten { EntryLocation::Overwritten(path) } else { EntryLocation::Below(path) });
            }
        }
        places.push(EntryLocation::Top);
        for place in places {
            let path = self.path(&place);
            // Submitted files have their own times, which are in the past, too.
            if !(path.starts_with(self.dir.join("work")) && path.is_file()) {
                date_back(&path)?;
            }
            let meta = fs::symlink_metadata(&path)?;
            let stamp = FileStamp::of(&meta, &place);
            if let Some(name) = place.name_in_work().filter(|_| meta.is_file() && meta.len() <= BYTES_MAX) {
                let mut bytes = vec![0; meta.len() as usize];
                job_files::open(&path, OFlags::RDONLY, 0)?.read_exact(&mut bytes)?;
                self.given.insert(name, (bytes, meta));
            }
            self.entries.push((place, stamp));
        }
        Ok(())
    }

    fn path(&self, place: &EntryLocation) -> PathBuf {
        match place {
            EntryLocation::Top => self.dir.clone(),
            EntryLocation::Below(path) | EntryLocation::Overwritten(path) => self.dir.join(path),
        }
    }

    /// The few names that the attempt has written in `work`, sorted. `None` if it has changed anything else, except its
    /// log and the track file of a trial.
    pub(crate) fn only_new_files(&mut self) -> Option<&[String]> {
        for (place, stamp) in &self.entries {
            let path = self.path(place);
            let now = FileStamp::of(&fs::symlink_metadata(&path).ok()?, place);
            if now == *stamp {
                continue;
            }
            if let Some(name) =
                place.name_in_work().filter(|name| self.given.contains_key(name) && now.content != stamp.content)
            {
                self.new.push(name);
                continue;
            }
            (path == self.dir.join("work")
                && *stamp == FileStamp { content: stamp.content, changed: stamp.changed, ..now })
            .then_some(())?;
            for entry in fs::read_dir(&path).ok()? {
                let below = Path::new("work").join(entry.ok()?.file_name());
                let is_given = |(place, _): &(_, _)| matches!(place, EntryLocation::Below(it) | EntryLocation::Overwritten(it) if *it == below);
                if !self.entries.iter().any(is_given) {
                    self.new.push(proto::blob::path_text(below.file_name()?.as_ref()));
                }
                (self.new.len() <= FILES_MAX as usize).then_some(())?;
            }
            // The next job must not inherit attributes, such as a default ACL.
            let attributes = |dir: &Path| rustix::fs::llistxattr_query(dir).ok();
            (!self.new.is_empty() && attributes(&path) == attributes(&self.dir)).then_some(())?;
        }
        self.new.sort_unstable();
        (self.new.len() <= FILES_MAX as usize).then_some(&self.new)
    }

    fn undo_writes(&mut self) -> io::Result<()> {
        let (work, names) = (self.dir.join("work"), std::mem::take(&mut self.new));
        for name in &names {
            let path = work.join(proto::blob::os_path(name));
            fs::remove_file(&path)?;
            if let Some((bytes, meta)) = self.given.get(name) {
                let mut file = fs::File::create_new(path)?;
                file.write_all(bytes)?;
                file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(meta.mode() & 0o777))?;
                std::os::unix::fs::fchown(&file, Some(meta.uid()), Some(meta.gid()))?;
                file.set_modified(meta.modified()?)?;
            }
        }
        for (place, stamp) in self.entries.iter_mut().filter(|_| !names.is_empty()) {
            let EntryLocation::Below(below) = &*place else { continue };
            if below == Path::new("work") {
                date_back(&work)?;
            } else if place.name_in_work().is_none_or(|name| !names.contains(&name)) {
                continue;
            }
            *stamp = FileStamp::of(&fs::symlink_metadata(self.dir.join(below))?, place);
        }
        Ok(())
    }

    /// Renames the directory for `run`.
    fn hand_over(&mut self, home: &Home, run: &Run) -> io::Result<()> {
        let dir = layout::attempt_dir(home, run.attempt);
        fs::rename(&self.dir, &dir)?;
        self.dir = dir;
        if run.spec.capture {
            let log = job_files::open(&layout::log_path(home, run.attempt), OFlags::WRONLY, 0)?;
            if log.metadata()?.len() > 0 {
                log.set_len(0)?;
            }
        }
        Ok(())
    }

    /// Replaces the content of a file that differs between trials.
    pub(crate) fn overwrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut file = job_files::open(path, OFlags::WRONLY, 0)?;
        // A process of the user may have put a link to another file there since the last trial has ended.
        let meta = file.metadata()?;
        if !self.entries.iter().any(|(place, stamp)| *stamp == FileStamp::of(&meta, place) && self.path(place) == path)
        {
            return Err(io::Error::other("the file was replaced"));
        }
        // Truncating first would make ext4 write the file to the disk at once, which is slow.
        file.write_all(bytes)?;
        if meta.len() > bytes.len() as u64 {
            file.set_len(bytes.len() as u64)?;
        }
        if path.ends_with(layout::PARAMS_FILE) { file.set_modified(blobs::time_of_content(bytes)) } else { Ok(()) }
    }

    /// Removes the directory.
    pub(crate) fn remove(&self) {
        let _ = job_files::remove_tree(&self.dir);
    }
}

fn date_back(path: &Path) -> io::Result<()> {
    let ago = SystemTime::now().checked_sub(DATED_BACK).and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let seconds = ago.and_then(|ago| i64::try_from(ago.as_secs()).ok()).unwrap_or(0);
    let ago = Timespec { tv_sec: seconds, tv_nsec: 0 };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &Timestamps { last_access: ago, last_modification: ago },
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

/// Directories that are ready for another job.
#[derive(Debug, Default)]
pub(crate) struct SpareDirs {
    /// From oldest to newest.
    dirs: VecDeque<AttemptDir>,
    /// Whether a directory was added or taken since the last call of [`Self::take_unused`].
    has_changed: bool,
}

impl SpareDirs {
    /// Adds the directory of an attempt whose end is durable. Returns a directory that the caller must remove if there
    /// are too many.
    #[must_use]
    pub(crate) fn keep(&mut self, mut dir: AttemptDir) -> Option<AttemptDir> {
        if dir.undo_writes().is_err() {
            return Some(dir);
        }
        self.has_changed = true;
        self.dirs.push_back(dir);
        if self.dirs.len() > SPARE_MAX { self.dirs.pop_front() } else { None }
    }

    /// Takes an unchanged directory of an earlier job of the same array.
    pub(crate) fn take(&mut self, home: &Home, run: &Run) -> Option<AttemptDir> {
        let place = self.dirs.iter().position(|dir| dir.group == run.attempt.job.group)?;
        let mut dir = self.dirs.remove(place)?;
        self.has_changed = true;
        if let Err(error) = dir.hand_over(home, run) {
            tracing::debug!(attempt = %run.attempt, %error, "cannot reuse the directory of an earlier job");
            dir.remove();
            return None;
        }
        Some(dir)
    }

    /// Takes all directories if none was added or taken since the last call, because then no array uses them any more.
    /// The caller must remove them.
    #[must_use]
    pub(crate) fn take_unused(&mut self) -> Vec<AttemptDir> {
        if std::mem::take(&mut self.has_changed) { Vec::new() } else { std::mem::take(&mut self.dirs).into() }
    }
}

/// Collects the directories of attempts that the runner does not hold in one directory, which the caller removes. They can
/// remain after a crash of the machine. Moving them is fast, also if they contain many files, and frees their names for
/// new attempts.
pub(crate) fn take_unneeded_dirs(jobs: &Path, held: &[String]) -> Option<PathBuf> {
    let is_held =
        |name: &OsStr| name == CHECKPOINTS_DIR || name == HOMES_DIR || held.iter().any(|held| name == held.as_str());
    let entries = fs::read_dir(jobs).into_iter().flatten().flatten();
    let unneeded: Vec<OsString> = entries.map(|entry| entry.file_name()).filter(|name| !is_held(name)).collect();
    if unneeded.is_empty() {
        return None;
    }
    let target = jobs.join(format!("unneeded-{:016x}", rand::random::<u64>()));
    fs::create_dir(&target).ok()?;
    for name in unneeded {
        // If this fails, the next start tries it again.
        let _ = fs::rename(jobs.join(&name), target.join(&name));
    }
    Some(target)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::PermissionsExt as _;

    use proto::job::GroupSpec;
    use proto::{AttemptId, JobId};

    use super::*;
    use fixtures::samples;

    fn run(index: u32) -> Run {
        let job = JobId { group: samples::group(), member: Member::Index(index) };
        Run {
            attempt: AttemptId { job, epoch: 1, number: 1 },
            spec: GroupSpec { keep_outputs: true, capture: true, ..samples::spec() },
            reservation: samples::reservation(),
            position: samples::position(),
            providers: Vec::new(),
            checkpoint: None,
        }
    }

    /// A new directory for `run`, which contains a file in a subdirectory.
    fn made(home: &Home, run: &Run) -> AttemptDir {
        let dir = layout::attempt_dir(home, run.attempt);
        fs::create_dir_all(dir.join("work/data")).unwrap();
        fs::create_dir_all(dir.join("tmp")).unwrap();
        fs::create_dir_all(layout::checkpoint_dir(home, run)).unwrap();
        fs::write(dir.join("work/data/x"), "input").unwrap();
        AttemptDir::remember(home, run).unwrap()
    }

    #[test]
    fn directories_that_the_runner_does_not_hold_are_taken_away() {
        let base = tempfile::tempdir().unwrap();
        let names = || {
            let entries = fs::read_dir(base.path()).unwrap();
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<BTreeSet<String>>()
        };
        for name in [CHECKPOINTS_DIR, "held", "old"] {
            fs::create_dir_all(base.path().join(name).join("work")).unwrap();
        }
        let held = ["held".to_owned()];
        let taken = take_unneeded_dirs(base.path(), &held).unwrap();
        assert!(taken.join("old/work").is_dir());
        job_files::remove_tree(&taken).unwrap();
        assert_eq!(names(), BTreeSet::from([CHECKPOINTS_DIR.to_owned(), "held".to_owned()]));
        assert_eq!(take_unneeded_dirs(base.path(), &held), None);
    }

    #[test]
    fn an_unchanged_directory_is_reused_by_the_next_job() {
        let base = tempfile::tempdir().unwrap();
        let (home, first, next) = (Home::new(base.path()), run(1), run(2));
        let mut dir = made(&home, &first);
        fs::write(layout::log_path(&home, first.attempt), "what the first job printed").unwrap();
        assert_eq!(fs::read(dir.dir.join("work/data/x")).unwrap(), b"input");
        assert!(dir.only_new_files().is_some_and(<[_]>::is_empty), "writing the log and reading files are no changes");
        let mut spare = SpareDirs::default();
        assert!(spare.keep(dir).is_none());
        let mut dir = spare.take(&home, &next).unwrap();
        assert!(spare.take(&home, &run(3)).is_none(), "there was only one directory");
        assert_eq!(dir.dir, layout::attempt_dir(&home, next.attempt));
        assert!(!layout::attempt_dir(&home, first.attempt).exists() && layout::checkpoint_dir(&home, &next).is_dir());
        assert_eq!(
            fs::read(layout::log_path(&home, next.attempt)).unwrap(),
            b"",
            "the new job starts with an empty log"
        );
        assert!(dir.only_new_files().is_some_and(<[_]>::is_empty), "renaming is no change");
        dir.remove();
        assert!(!dir.dir.exists() && !layout::checkpoint_dir(&home, &next).exists());
    }

    #[test]
    fn every_kind_of_change_is_noticed() {
        type Change = fn(&AttemptDir);
        let changes: [(&str, Change); 10] = [
            ("a new file", |dir| fs::write(dir.dir.join("work/made"), "").unwrap()),
            ("a new file below", |dir| fs::write(dir.dir.join("work/data/made"), "").unwrap()),
            ("a new empty directory", |dir| fs::create_dir(dir.dir.join("work/made")).unwrap()),
            ("another content of the same length", |dir| fs::write(dir.dir.join("work/data/x"), "INPUT").unwrap()),
            ("a removed file", |dir| fs::remove_file(dir.dir.join("work/data/x")).unwrap()),
            ("another mode", |dir| {
                fs::set_permissions(dir.dir.join("work/data/x"), fs::Permissions::from_mode(0o600)).unwrap();
            }),
            ("a second name", |dir| fs::hard_link(dir.dir.join("work/data/x"), dir.dir.join("x")).unwrap()),
            ("a temporary file", |dir| fs::write(dir.dir.join("tmp/x"), "").unwrap()),
            ("a checkpoint", |dir| fs::write(dir.dir.join("checkpoints/x"), "").unwrap()),
            ("a metric", |dir| fs::write(dir.dir.join("track"), "").unwrap()),
        ];
        for (index, (what, change)) in (1..).zip(changes) {
            let base = tempfile::tempdir().unwrap();
            let mut dir = made(&Home::new(base.path()), &run(index));
            assert!(dir.only_new_files().is_some_and(<[_]>::is_empty));
            change(&dir);
            assert!(!dir.only_new_files().is_some_and(<[_]>::is_empty), "{what}");
        }
    }

    #[test]
    fn a_trial_may_write_to_its_track_file_but_not_replace_it() {
        let base = tempfile::tempdir().unwrap();
        let (home, mut trial) = (Home::new(base.path()), run(1));
        let (sweep, objective) = (trial.attempt.job.group, None);
        let role = proto::role::TrialRole { sweep, number: 0, seed: 0, objective, plan: None, until: None };
        trial.spec.role = proto::JobRole::Trial(Box::new(role));
        fs::create_dir_all(layout::work_dir(&home, &trial)).unwrap();
        let files = prepare::files_of_trial(&home, &trial);
        files.iter().for_each(|path| fs::write(path, "first").unwrap());
        let (mut dir, track) = (made(&home, &trial), &files[2]);
        fs::write(track, "a metric").unwrap();
        assert!(dir.only_new_files().is_some_and(<[_]>::is_empty));
        dir.overwrite(track, b"next").unwrap();
        assert_eq!(fs::read(track).unwrap(), b"next");
        let other = base.path().join("other");
        fs::hard_link(track, &other).unwrap();
        assert!(!dir.only_new_files().is_some_and(<[_]>::is_empty), "a second name would show the next trial's data");
        assert!(dir.overwrite(track, b"third").is_err());
        fs::remove_file(track).unwrap();
        std::os::unix::fs::symlink(&other, track).unwrap();
        assert!(!dir.only_new_files().is_some_and(<[_]>::is_empty));
    }

    #[test]
    fn directories_that_no_job_needs_are_removed() {
        let base = tempfile::tempdir().unwrap();
        let home = Home::new(base.path());
        let mut spare = SpareDirs::default();
        let replaced = (1..=SPARE_MAX as u32 + 6).filter_map(|index| spare.keep(made(&home, &run(index)))).count();
        assert_eq!(replaced, 6);
        assert!(spare.take_unused().is_empty(), "directories were added since the last call");
        assert_eq!(spare.take_unused().len(), SPARE_MAX);
    }
}

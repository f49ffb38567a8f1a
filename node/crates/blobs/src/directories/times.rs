//! Gives the files of a job the modification times that they were submitted with (`proto::directory::times`).
//!
//! Two things differ from a run by hand. All jobs see their files at one path, and they need not run in the order of the
//! edits. A real time could therefore make a build or a cache outside of the job's directory pass for up to date. So
//! the node remembers which content each path has had, and moves such a time forward. `docs/design/times.md` has the cases.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::directory::times::{FileTimes, STEP_NS, TIMES_FILE, folders};
use proto::model::blob::{FileKind, os_path};
use proto::results::content;
use proto::{ContentId, Manifest, ManifestFile};

use crate::directories::decoded::SharedBundle;
use crate::directories::manifests::{FILES_MAX, size_of};
use crate::threads::lock;
use crate::{BlobError, BlobStore};
use job_files::{Stamp, now_ns, set_modified_ns};

pub(super) const SECOND_NS: i64 = 1_000_000_000;
/// A job starts when its times are this far in the past, so that each write is newer. That is one tick of the kernel.
const PAST_NS: i64 = 11_000_000;
/// The file `times` has records of three little-endian numbers: key, content and time. A later one replaces an earlier.
const RECORD_BYTES: usize = 24;
/// Beyond this number of records, all are forgotten.
const RECORDS_MAX: usize = 1 << 20;
/// Number of bundles whose times the jobs of arrays share.
const SHARED_MAX: usize = 8;
/// Enough for the largest outputs, with a folder for each file.
const TIMES_BYTES_MAX: u64 = 64 << 20;
/// Cython and other tools compile such files into the home, and tell projects apart by their paths. So these files also
/// count as changed if another project has had other content at their path.
const COMPILED: [&str; 10] = [".c", ".cc", ".cpp", ".cxx", ".cu", ".cuh", ".h", ".hpp", ".hip", ".pyx"];

/// Whether a compiler reads files with such a name.
#[must_use]
pub fn is_compiled(path: &str) -> bool {
    COMPILED.iter().any(|ending| path.ends_with(ending))
}

/// Whose files are unpacked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkout {
    pub user: String,
    pub project: String,
    /// When the files were submitted, in nanoseconds.
    pub submitted_ns: i64,
    /// The user and the group that get the files, unless the job runs as the node.
    pub owner: Option<(u32, u32)>,
    /// The path of each input, with its linked directory. A version has the same times in all jobs.
    pub inputs: Vec<(String, PathBuf)>,
    /// Whether inputs will be mounted over the directory.
    pub has_mounts: bool,
}

impl Checkout {
    pub(super) fn is_of_same_work(&self, other: &Self) -> bool {
        (&self.user, &self.project, self.owner) == (&other.user, &other.project, other.owner)
    }

    /// The key of the record with the content that `path` has had last.
    fn key_of(&self, path: &str) -> i64 {
        if is_compiled(path) { digest(&[path]) } else { digest(&[path, &self.user, &self.project]) }
    }

    /// The time of a file of an input in its linked directory.
    fn linked_time(&self, path: &str) -> Option<i64> {
        let (linked, below) =
            self.inputs.iter().find_map(|(top, linked)| Some((linked, path.strip_prefix(top)?.strip_prefix('/')?)))?;
        Some(linked.join(os_path(below)).symlink_metadata().ok()?.mtime().saturating_mul(SECOND_NS))
    }
}

/// The times that a job gets, in nanoseconds.
#[derive(Default, PartialEq, Eq)]
pub(super) struct JobTimes {
    /// One for each entry of the manifest.
    pub(super) entries: Vec<i64>,
    /// Those of folders and links. Making a directory changes them, so they are set last.
    others: Vec<(String, i64)>,
    /// From this time on, each write is newer than these files.
    past_at_ns: i64,
}

impl JobTimes {
    pub(super) fn date_folders_and_links(&self, root: &Path) -> io::Result<()> {
        for (path, time) in &self.others {
            let place = root.join(os_path(path));
            // In a recycled directory, each change would count as a use by the next job.
            if Stamp::at(&place).is_some_and(|stamp| stamp.mtime_ns != *time) {
                set_modified_ns(&place, *time)?;
            }
        }
        Ok(())
    }

    /// Returns at once, unless a file has the time of the current tick.
    pub(super) fn wait_until_past(&self) {
        let wait = self.past_at_ns.saturating_sub(now_ns()).clamp(0, PAST_NS);
        std::thread::sleep(Duration::from_nanos(wait.cast_unsigned()));
    }
}

/// Times after which earlier jobs have written nothing.
#[derive(Clone, Copy)]
struct LastWrites {
    /// Of the jobs of one user and project.
    of_work: i64,
    of_node: i64,
}

struct SharedTimes {
    of: (ContentId, Checkout),
    times: Arc<JobTimes>,
}

#[derive(Default)]
pub(super) struct GivenTimes {
    /// `None` until it has been read.
    file: Option<PathBuf>,
    records: usize,
    known: HashMap<i64, (i64, i64)>,
    unsaved: Vec<u8>,
    /// Empty after each new record.
    shared: VecDeque<SharedTimes>,
    /// When the last job of each user and project has ended.
    ends: HashMap<i64, i64>,
    /// Jobs that are not in `ends`, such as those of an earlier daemon, may have run until then.
    unknown_end_ns: i64,
}

/// A time between 2001 and 2020 that depends only on the content, for files that change from job to job.
#[must_use]
pub fn time_of_content(bytes: &[u8]) -> SystemTime {
    let offset = number_of(ContentId::of(bytes)).rem_euclid(600_000_000 * SECOND_NS);
    time(1_000_000_000 * SECOND_NS + offset)
}

pub(super) fn time(unix_ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(unix_ns.unsigned_abs());
    if unix_ns < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

fn number_of(id: ContentId) -> i64 {
    i64::from_le_bytes(id.0.as_chunks().0[0])
}

fn digest(parts: &[&str]) -> i64 {
    number_of(ContentId::of(parts.join("\0").as_bytes()))
}

/// The times that the node chooses are multiples of [`STEP_NS`]. That tells them from those of writes.
fn rounded(unix_ns: i64) -> i64 {
    unix_ns.saturating_sub(unix_ns.rem_euclid(STEP_NS))
}

/// Whether a file has the time with which it was unpacked. A write sets both times, and rarely to a round number.
pub(super) fn has_unpacked_time(stamp: &Stamp, submitted_ns: Option<i64>) -> bool {
    Some(stamp.mtime_ns) == submitted_ns || (stamp.mtime_ns % STEP_NS == 0 && stamp.mtime_ns != stamp.ctime_ns)
}

/// Takes the real times, each with the earliest one that a file with this time may get. Changes the latter, so that the
/// files keep their order and none is newer than `now`. The submitter's clock may be ahead.
fn keep_order(times: &mut BTreeMap<i64, i64>, now: i64) {
    let mut last = i64::MIN;
    for (&real, time) in times.iter_mut() {
        let in_order = if real > last { real } else { rounded(last).saturating_add(STEP_NS) };
        *time = in_order.max(*time);
        last = *time;
    }
    let mut next = now.saturating_add(1);
    for time in times.values_mut().rev() {
        if *time < next {
            break;
        }
        *time = rounded(next - 1);
        next = *time;
    }
}

impl BlobStore {
    /// The times of a manifest. They are empty if it has none.
    ///
    /// # Errors
    /// Its [`TIMES_FILE`] is not on this node, or cannot be read.
    pub fn times_of(&self, files: &Manifest) -> Result<FileTimes, BlobError> {
        let list = files.get(TIMES_FILE).filter(|file| size_of(file) <= TIMES_BYTES_MAX).and_then(content);
        let Some(list) = list else { return Ok(FileTimes::default()) };
        Ok(FileTimes::decode(&self.read_small(list, TIMES_BYTES_MAX)?).unwrap_or_default())
    }

    /// Stores `times`, and makes them those of `files`.
    ///
    /// # Errors
    /// The disk is full.
    pub fn attach_times(&self, files: &mut Manifest, times: &FileTimes) -> Result<(), BlobError> {
        let bytes = times.encode();
        self.put_bytes(&bytes)?;
        proto::directory::times::attach(files, &bytes);
        Ok(())
    }

    pub(super) fn times_for_job(&self, checkout: &Checkout, bundle: &SharedBundle) -> Result<Arc<JobTimes>, BlobError> {
        let of = (bundle.id, checkout.clone());
        if let Some(shared) = lock(&self.directories.times).shared.iter().find(|shared| shared.of == of) {
            return Ok(Arc::clone(&shared.times));
        }
        let submitted = self.times_of(&bundle.files)?;
        let running = self.running_checkouts();
        Ok(self.with_times(|given| {
            let now = now_ns();
            let writes = given.last_writes(checkout, &running, now);
            let times = Arc::new(given.choose(checkout, &bundle.files, &submitted, writes, now));
            given.shared.push_front(SharedTimes { of, times: Arc::clone(&times) });
            given.shared.truncate(SHARED_MAX);
            times
        }))
    }

    /// Notes that a job has ended. `None` is one whose directory an earlier daemon has made.
    pub(super) fn note_last_write(&self, checkout: Option<&Checkout>) {
        self.with_times(|given| match checkout {
            Some(checkout) => drop(given.ends.insert(digest(&[&checkout.user, &checkout.project]), now_ns())),
            None => given.unknown_end_ns = now_ns(),
        });
    }

    /// Notes that a job has given submitted files other content itself. They keep their times when they come back.
    pub(super) fn note_overwritten<'a>(&self, checkout: &Checkout, files: impl Iterator<Item = &'a ManifestFile>) {
        self.with_times(|given| {
            for file in files {
                let Some(made) = content(file).map(number_of) else { continue };
                given.note(checkout.key_of(&file.path), made, checkout.submitted_ns);
            }
        });
    }

    /// A linked file has the time at which its blob was stored, with nanoseconds from its hash (`seal.rs`). This moves
    /// it to another second if other content has had the same path and second.
    pub(super) fn separate_times(&self, root: &Path, files: &Manifest) {
        let mut found = Vec::new();
        for file in files.files.iter().take(FILES_MAX) {
            let place = root.join(os_path(&file.path));
            if let (Some(id), Ok(meta)) = (content(file), place.symlink_metadata()) {
                found.push((digest(&[&file.path]), id, place, meta));
            }
        }
        self.with_times(|given| {
            for (key, id, place, meta) in found {
                let had = Stamp::of(&meta).mtime_ns;
                let free = given.claim(key, number_of(id), had, SECOND_NS);
                if free != had
                    && let Err(error) = self.date_linked(&place, id, meta.nlink(), free)
                {
                    tracing::warn!(%error, "cannot give {} a time of its own", place.display());
                }
            }
        });
    }

    fn date_linked(&self, file: &Path, id: ContentId, links: u64, unix_ns: i64) -> io::Result<()> {
        if links > 2 {
            // The file keeps its time in the other versions.
            let copy = self.temp_dir().join(format!("dated-{id}"));
            fs::copy(file, &copy)?;
            fs::rename(&copy, file)?;
        }
        set_modified_ns(file, unix_ns)
    }

    fn with_times<T>(&self, work: impl FnOnce(&mut GivenTimes) -> T) -> T {
        let mut given = lock(&self.directories.times);
        if given.file.is_none() || given.records > RECORDS_MAX {
            *given = GivenTimes::load(self.dir());
        }
        let result = work(&mut given);
        given.save();
        result
    }
}

impl GivenTimes {
    fn load(store: &Path) -> Self {
        let file = store.join("times");
        let mut bytes = fs::read(&file).unwrap_or_default();
        if !bytes.len().is_multiple_of(RECORD_BYTES) || bytes.len() > RECORDS_MAX * RECORD_BYTES {
            bytes.clear();
            let _ = fs::remove_file(&file);
        }
        let mut known = HashMap::new();
        for numbers in bytes.as_chunks::<8>().0.as_chunks::<3>().0 {
            let [key, content, time] = numbers.map(i64::from_le_bytes);
            known.insert(key, (content, time));
        }
        let records = bytes.len() / RECORD_BYTES;
        Self { file: Some(file), records, known, unknown_end_ns: now_ns(), ..Self::default() }
    }

    fn save(&mut self) {
        let bytes = std::mem::take(&mut self.unsaved);
        let Some(file) = self.file.as_ref().filter(|_| !bytes.is_empty()) else { return };
        if OpenOptions::new().create(true).append(true).open(file).and_then(|mut it| it.write_all(&bytes)).is_err() {
            // The next daemon must not take an older record for the last one.
            let _ = fs::remove_file(file);
        }
    }

    fn note(&mut self, key: i64, content: i64, time: i64) {
        if self.known.insert(key, (content, time)) != Some((content, time)) {
            self.unsaved.extend([key, content, time].into_iter().flat_map(i64::to_le_bytes));
            self.records += 1;
            self.shared.clear();
        }
    }

    fn last_writes(&self, checkout: &Checkout, running: &[Checkout], now: i64) -> LastWrites {
        let own_end = self.ends.get(&digest(&[&checkout.user, &checkout.project]));
        let of_work = own_end.into_iter().copied().fold(self.unknown_end_ns, i64::max);
        let of_node = self.ends.values().copied().fold(self.unknown_end_ns, i64::max);
        LastWrites {
            of_work: if running.iter().any(|other| other.is_of_same_work(checkout)) { now } else { of_work },
            of_node: if running.is_empty() { of_node } else { now },
        }
    }

    fn choose(
        &mut self,
        checkout: &Checkout,
        files: &Manifest,
        submitted: &FileTimes,
        writes: LastWrites,
        now: i64,
    ) -> JobTimes {
        let real = Vec::from_iter(files.files.iter().map(|file| submitted.get(&file.path, &file.kind)));
        let of_folder = |path| (path, submitted.get(path, &FileKind::EmptyDirectory));
        let folders = Vec::from_iter(folders(files).into_iter().map(of_folder));
        let mut order = BTreeMap::from_iter(folders.iter().filter_map(|(_, real)| Some(((*real)?, i64::MIN))));
        let mut entries = Vec::with_capacity(real.len());
        for (file, &real) in files.files.iter().zip(&real) {
            let linked = if real.is_none() { checkout.linked_time(&file.path) } else { None };
            let earliest = linked.unwrap_or_else(|| self.earliest_time(checkout, file, real, writes, now));
            if let Some(real) = real {
                order.entry(real).and_modify(|known| *known = earliest.max(*known)).or_insert(earliest);
            }
            entries.push(earliest);
        }
        keep_order(&mut order, now);
        let given = |real: Option<i64>| order.get(&real?).copied();
        let mut others = Vec::from_iter(
            folders.into_iter().map(|(path, real)| (path.to_owned(), given(real).unwrap_or(rounded(now)))),
        );
        let mut newest = i64::MIN;
        for ((file, real), time) in files.files.iter().zip(real).zip(&mut entries) {
            *time = given(real).unwrap_or(*time);
            match content(file) {
                // Such a file is never unpacked.
                Some(_) if file.path == TIMES_FILE => {}
                Some(id) => {
                    newest = newest.max(*time);
                    *time = self.own_time(file, number_of(id), *time);
                }
                None => others.push((file.path.clone(), *time)),
            }
        }
        JobTimes { entries, others, past_at_ns: newest.saturating_add(PAST_NS) }
    }

    /// The time that a file must have at least, to be newer than what jobs have made from other content at its path.
    /// For a file without a `real` time, it is when its content came to that path.
    fn earliest_time(
        &mut self,
        checkout: &Checkout,
        file: &ManifestFile,
        real: Option<i64>,
        writes: LastWrites,
        now: i64,
    ) -> i64 {
        // What fnode adds to a directory is no source, and its job should not wait for a tick.
        let unchosen = if real.is_some() { i64::MIN } else { rounded(now - PAST_NS) };
        let Some(content) = content(file).map(number_of).filter(|_| !file.path.starts_with(".fnode.")) else {
            return unchosen;
        };
        let key = checkout.key_of(&file.path);
        let key_of_earliest = key.wrapping_add(if real.is_some() { 1 } else { 2 });
        let last = self.known.get(&key).copied();
        let is_same = last.is_some_and(|(had, _)| had == content);
        if let Some(&(_, earliest)) = self.known.get(&key_of_earliest).filter(|(of, _)| is_same && *of == content)
            && (real.is_some() || earliest <= now)
        {
            return earliest;
        }
        let last_write = if is_compiled(&file.path) { writes.of_node } else { writes.of_work };
        let earliest = match (real, last.filter(|_| !is_same)) {
            (None, _) => rounded(now),
            // A user who brings an old file back after the other job, as with `mv`, has the old time by hand, too.
            (Some(real), Some((_, other_submitted)))
                if real <= last_write
                    && (is_compiled(&file.path) || !(real..=checkout.submitted_ns).contains(&other_submitted)) =>
            {
                rounded(last_write) + STEP_NS
            }
            _ => i64::MIN,
        };
        if !is_same {
            self.note(key, content, checkout.submitted_ns);
        }
        if earliest > i64::MIN || self.known.contains_key(&key_of_earliest) {
            self.note(key_of_earliest, content, earliest);
        }
        earliest
    }

    /// `wanted`, unless other content has had this path and time. A cache that compares both would confuse the two.
    /// Python compares the size and the whole second, and `PYTHONPYCACHEPREFIX` lets its bytecode outlive a job.
    fn own_time(&mut self, file: &ManifestFile, content: i64, wanted: i64) -> i64 {
        let key = digest(&[&file.path]);
        let free = if file.path.ends_with(".py") {
            self.claim(key.wrapping_add(size_of(file).cast_signed()), content, wanted, SECOND_NS)
        } else {
            self.claim(key, content, wanted, STEP_NS)
        };
        if free == wanted { wanted } else { rounded(free) }
    }

    /// The first time from `wanted` on, in steps of `unit`, that no other content has had under `key`.
    fn claim(&mut self, key: i64, content: i64, wanted: i64, unit: i64) -> i64 {
        let mut time = wanted;
        loop {
            // The odd factor spreads neighbouring times over all keys.
            let slot = key ^ time.div_euclid(unit).wrapping_mul(0x2545_F491_4F6C_DD1D);
            if self.known.get(&slot).is_none_or(|(had, _)| *had == content) {
                self.note(slot, content, 0);
                return time;
            }
            let Some(next) = time.checked_add(unit) else { return time };
            time = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600 * SECOND_NS;

    /// A job of `project`. It was submitted at the first of `hours`, the job before it has ended at the second, and it
    /// starts at the third. Each file has a content and the hour of its edit.
    fn times(given: &mut GivenTimes, project: &str, hours: [i64; 3], files: &[(&str, u8, i64)]) -> Vec<i64> {
        let [submitted_ns, last_write, now] = hours.map(|hour| hour * HOUR);
        let entries = files.iter().map(|&(path, content, _)| ManifestFile {
            path: path.to_owned(),
            kind: FileKind::File { content: ContentId::of(&[content]), size: 1, executable: false },
        });
        let manifest = Manifest { files: entries.collect(), removed: Vec::new() };
        let submitted = FileTimes::describe(&manifest, |path| Some(files.iter().find(|it| it.0 == path)?.2 * HOUR));
        let checkout = Checkout { project: project.to_owned(), submitted_ns, ..Checkout::default() };
        let writes = LastWrites { of_work: last_write, of_node: last_write };
        given.choose(&checkout, &manifest, &submitted, writes, now).entries
    }

    #[test]
    fn jobs_that_follow_their_edits_get_the_real_times() {
        let given = &mut GivenTimes::default();
        assert_eq!(times(given, "x", [3, 0, 3], &[("a.c", 1, 1), ("b", 1, 2)]), [HOUR, 2 * HOUR]);
        assert_eq!(times(given, "x", [6, 4, 6], &[("a.c", 2, 5), ("b", 2, 1)]), [5 * HOUR, HOUR]);
        assert_eq!(times(given, "y", [8, 7, 8], &[("b", 3, 3)]), [3 * HOUR]);
    }

    #[test]
    fn an_edit_is_newer_than_a_job_that_has_not_seen_it_and_keeps_its_place_in_the_order() {
        let given = &mut GivenTimes::default();
        times(given, "x", [2, 0, 5], &[("source", 1, 1)]);
        for now in [7, 9] {
            let got = times(given, "x", [5, now - 1, now], &[("data", 1, 1), ("product", 1, 4), ("source", 2, 3)]);
            assert_eq!(got, [HOUR, 6 * HOUR + 2 * STEP_NS, 6 * HOUR + STEP_NS]);
        }
        let rerun = times(given, "x", [2, 10, 11], &[("source", 1, 1)]);
        assert_eq!(rerun, [10 * HOUR + STEP_NS]);
    }

    #[test]
    fn a_compiled_source_is_newer_than_the_last_job_of_another_project() {
        let given = &mut GivenTimes::default();
        times(given, "x", [3, 0, 3], &[("kernel.cu", 1, 2)]);
        assert_eq!(times(given, "y", [5, 4, 5], &[("kernel.cu", 2, 1)]), [4 * HOUR + STEP_NS]);
    }

    #[test]
    fn two_contents_never_share_a_path_and_a_time() {
        let given = &mut GivenTimes::default();
        for _ in 0..2 {
            assert_eq!(times(given, "x", [2, 0, 2], &[("a.py", 1, 1), ("data", 1, 1)]), [HOUR, HOUR]);
            let other = times(given, "y", [3, 2, 3], &[("a.py", 2, 1), ("data", 2, 1)]);
            assert_eq!(other, [HOUR + SECOND_NS, HOUR + STEP_NS]);
        }
    }

    #[test]
    fn files_from_a_clock_that_is_ahead_are_older_than_their_job() {
        let got = times(&mut GivenTimes::default(), "x", [9, 0, 5], &[("a", 1, 1), ("b", 1, 8), ("c", 1, 7)]);
        assert_eq!(got, [HOUR, 5 * HOUR, 5 * HOUR - STEP_NS]);
    }

    #[test]
    fn a_file_without_a_time_keeps_the_one_at_which_its_content_came() {
        let mut given = GivenTimes::default();
        for (content, now, expected) in [(1, 1, 1), (1, 2, 1), (2, 3, 3), (1, 4, 4)] {
            let kind = FileKind::File { content: ContentId::of(&[content]), size: 1, executable: false };
            let files = Manifest { files: vec![ManifestFile { path: "a".to_owned(), kind }], removed: Vec::new() };
            let writes = LastWrites { of_work: 0, of_node: 0 };
            let got = given.choose(&Checkout::default(), &files, &FileTimes::default(), writes, now * HOUR);
            assert_eq!(got.entries, [expected * HOUR]);
        }
    }
}

//! Chooses the modification times of the files that jobs get. All jobs see their files at one path, and libraries cache
//! by path and time, some by whole seconds. Manifests have no times, so the node remembers those that it has given out.
//!
//! The rule is that of a directory in which somebody edits: a file keeps its time until its content changes, and is
//! then newer than all that earlier jobs have made from it. Forgetting a time is safe, because the next one is new.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::blob::{FileKind, os_path};
use proto::directory::ORDER_FILE;
use proto::{ContentId, GroupId, Manifest};

use crate::BlobStore;
use crate::directories::manifests::FILES_MAX;
use crate::threads::lock;
use job_files::{Stamp, now_ns};

const SECOND_NS: i64 = 1_000_000_000;
/// The times of unpacked files are multiples of this. That tells them from files which the job has written.
pub(super) const STEP_NS: i64 = 10_000;
/// A job starts when its times are this far in the past, so that each write is newer. That is one tick of the kernel.
const PAST_NS: i64 = 11_000_000;
/// Maximum wait for a second that a path has not had. After a burst, or if the clock was set back, the hash decides.
const WAIT_MAX_NS: i64 = 3 * SECOND_NS;
/// The file `times` has records of three little-endian numbers: key, content and time. A later one replaces an earlier.
const RECORD_BYTES: usize = 24;
/// Beyond this number of records, all are forgotten.
const RECORDS_MAX: usize = 1 << 20;
const SUBMISSIONS_MAX: usize = 32;
/// Cython and other tools compile such files into the home, and tell projects apart by their paths. So these files also
/// count as changed if another project has had other content at their path.
const COMPILED: [&str; 10] = [".c", ".cc", ".cpp", ".cxx", ".cu", ".cuh", ".h", ".hpp", ".hip", ".pyx"];

/// Whether a compiler reads files with such a name.
#[must_use]
pub fn is_compiled(path: &str) -> bool {
    COMPILED.iter().any(|ending| path.ends_with(ending))
}

/// Whose files are unpacked.
#[derive(Clone, Debug)]
pub struct Checkout {
    pub user: String,
    pub project: String,
    /// The array or sweep. Its jobs keep their times while other versions of the project run between them.
    pub submission: GroupId,
    /// The user and the group that get the files, unless the job runs as the node.
    pub owner: Option<(u32, u32)>,
    /// The path of each input, with its linked directory. A version has the same times in all jobs.
    pub inputs: Vec<(String, PathBuf)>,
}

#[derive(Default)]
pub(super) struct GivenTimes {
    /// `None` until it has been read.
    file: Option<PathBuf>,
    past_ns: i64,
    records: usize,
    known: HashMap<i64, (i64, i64)>,
    unsaved: Vec<u8>,
    submissions: VecDeque<((GroupId, ContentId), Vec<i64>)>,
}

/// A time between 2001 and 2020 that depends only on the content, for files that change from job to job.
#[must_use]
pub fn time_of_content(bytes: &[u8]) -> SystemTime {
    time(hashed_ns(digest(&[bytes])))
}

fn hashed_ns(content: i64) -> i64 {
    1_000_000_000 * SECOND_NS + content.rem_euclid(600_000_000 * SECOND_NS)
}

fn time(unix_ns: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(unix_ns.max(0).cast_unsigned())
}

fn digest(parts: &[&[u8]]) -> i64 {
    i64::from_le_bytes(blake3::hash(&parts.join(&0)).as_bytes().as_chunks().0[0])
}

/// The index, the path and a digest of the content of each regular file.
fn regular(manifest: &Manifest, is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = (usize, &str, i64)> {
    manifest.files.iter().enumerate().filter_map(move |(at, file)| match file.kind {
        FileKind::File { content, .. } if is_wanted(&file.path) => {
            Some((at, file.path.as_str(), digest(&[&content.0])))
        }
        _ => None,
    })
}

/// Moves times forward until the files have the order that they had for the submitter.
fn in_order(mut times: Vec<i64>, order: &[Vec<String>], manifest: &Manifest) -> Vec<i64> {
    let mut last = 0;
    for group in order {
        let files = group.iter().filter_map(|path| manifest.files.binary_search_by(|it| it.path.cmp(path)).ok());
        last = files.clone().map(|at| times[at]).fold(last + STEP_NS, i64::max);
        files.for_each(|at| times[at] = last);
    }
    times
}

impl BlobStore {
    /// The time for each entry of a job's bundle. Waits for the next second if a path has changed twice in this one.
    fn times_in(&self, checkout: &Checkout, manifest: &Manifest) -> Vec<SystemTime> {
        let order = self.submitted_order(manifest).unwrap_or_default();
        let times = self.with_times(|given, now| in_order(given.choose(checkout, manifest, now), &order, manifest));
        times.into_iter().map(|ns| time(ns - ns % STEP_NS)).collect()
    }

    /// Lets the next version of these paths start without a wait. A job has overwritten them, so it has given them a
    /// second version itself, at a time that nobody has chosen.
    pub(super) fn forget_seconds<'a>(&self, paths: impl Iterator<Item = &'a str>) {
        let mut given = lock(&self.directories.times);
        for path in paths {
            given.known.remove(&digest(&[path.as_bytes()]));
        }
    }

    fn submitted_order(&self, manifest: &Manifest) -> Option<Vec<Vec<String>>> {
        let FileKind::File { content, .. } = manifest.get(ORDER_FILE)?.kind else { return None };
        proto::version::from_text(
            std::str::from_utf8(&self.read_small(content, proto::codec::BODY_MAX as u64).ok()?).ok()?,
        )
    }

    /// A linked file has the time at which its blob was stored, with nanoseconds from its hash (`seal.rs`). This moves
    /// it to another second if other content has had the same path and second.
    pub(super) fn separate_times(&self, root: &Path, files: &Manifest) {
        let read = |(_, path, content)| Some((path, content, root.join(os_path(path)).symlink_metadata().ok()?));
        let found: Vec<_> = regular(files, |_| true).take(FILES_MAX).filter_map(read).collect();
        self.with_times(|given, now| {
            let separate = |(path, content, meta): (&str, i64, fs::Metadata)| {
                let second = given.claim(path, content, meta.mtime(), now);
                let moved = (second != meta.mtime()).then_some(second * SECOND_NS + meta.mtime_nsec())?;
                let file = root.join(os_path(path));
                if meta.nlink() > 2 {
                    // The file keeps its time in the other versions.
                    let copy = self.temp_dir().join(format!("dated-{content:x}"));
                    fs::copy(&file, &copy).and_then(|_| fs::rename(&copy, &file)).ok()?;
                }
                File::open(file).ok()?.set_modified(time(moved)).ok().map(|()| moved)
            };
            found.into_iter().filter_map(separate).collect()
        });
    }

    /// Returns the times that `choose` gives out, when they have passed.
    fn with_times(&self, choose: impl FnOnce(&mut GivenTimes, i64) -> Vec<i64>) -> Vec<i64> {
        let mut given = lock(&self.directories.times);
        if given.file.is_none() || given.records > RECORDS_MAX {
            *given = GivenTimes::load(self.dir());
        }
        // No earlier time will do: another job may have ended just now.
        let now = now_ns();
        let times = choose(&mut given, now);
        given.save();
        let past_ns = given.past_ns;
        drop(given);
        if let Some(last) = times.iter().filter(|time| time.saturating_sub(now) <= WAIT_MAX_NS).max() {
            let wait = (last + past_ns - now_ns()).clamp(0, WAIT_MAX_NS + past_ns);
            std::thread::sleep(Duration::from_nanos(wait.cast_unsigned()));
        }
        times
    }
}

impl BlobStore {
    /// Like [`Self::times_in`], but the files of inputs have the seconds of their linked files.
    pub(super) fn times_with_inputs(&self, checkout: &Checkout, manifest: &Manifest) -> Vec<SystemTime> {
        if checkout.inputs.is_empty() {
            return self.times_in(checkout, manifest);
        }
        let mut fixed = HashMap::new();
        for (path, linked) in &checkout.inputs {
            for file in manifest.below(path) {
                let meta = linked.join(os_path(&file.path[path.len() + 1..])).symlink_metadata();
                fixed.extend(meta.map(|meta| (&file.path, time(meta.mtime() * SECOND_NS))));
            }
        }
        let files = manifest.files.iter().filter(|file| !fixed.contains_key(&file.path)).cloned().collect();
        let mut own = self.times_in(checkout, &Manifest { files, removed: Vec::new() }).into_iter();
        manifest.files.iter().map_while(|file| fixed.get(&file.path).copied().or_else(|| own.next())).collect()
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
        let record = |numbers: &[[u8; 8]; 3]| {
            let [key, content, time] = numbers.map(i64::from_le_bytes);
            (key, (content, time))
        };
        let known = bytes.as_chunks::<8>().0.as_chunks::<3>().0.iter().map(record).collect();
        let has_whole_seconds = store.metadata().is_ok_and(|meta| meta.ctime_nsec() == 0);
        let past_ns = PAST_NS + if has_whole_seconds { SECOND_NS } else { 0 };
        Self { file: Some(file), past_ns, records: bytes.len() / RECORD_BYTES, known, ..Self::default() }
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
        }
    }

    /// All changed files get one time, so that no order among them is invented.
    fn choose(&mut self, checkout: &Checkout, manifest: &Manifest, now: i64) -> Vec<i64> {
        let id = (checkout.submission, manifest.id());
        let earlier = self.submissions.iter().position(|(of, _)| *of == id).and_then(|at| self.submissions.remove(at));
        let is_known = earlier.is_some();
        let mut times = earlier.map_or_else(|| vec![0; manifest.files.len()], |(_, times)| times);
        let (mut changed, mut new) = (Vec::new(), now);
        for (at, path, content) in regular(manifest, |path| !is_known || is_compiled(path)) {
            let of_node = digest(&[path.as_bytes()]);
            let names = [path, &checkout.user, &checkout.project].map(str::as_bytes);
            let own = if is_compiled(path) { of_node } else { digest(&names) };
            let last = self.known.get(&of_node).copied();
            if let Some((_, time)) = self.known.get(&own).copied().or(last).filter(|(had, _)| *had == content) {
                times[at] = time;
                self.note(own, content, time);
            } else {
                let taken = last.map_or(0, |(_, time)| time - time % SECOND_NS);
                // Nodes with one home do not know each other's times, so the fraction must differ by chance.
                new = new.max(taken.saturating_add(SECOND_NS + now % (SECOND_NS / 10)));
                changed.push((at, of_node, own, content));
            }
        }
        for (at, of_node, own, content) in changed {
            if new - now <= WAIT_MAX_NS {
                times[at] = new;
                self.note(of_node, content, new);
                self.note(own, content, new);
            } else {
                times[at] = hashed_ns(content);
            }
        }
        self.submissions.push_front((id, times.clone()));
        self.submissions.truncate(SUBMISSIONS_MAX);
        times
    }

    /// The first second from `wanted` on that no other content has had at `path`.
    fn claim(&mut self, path: &str, content: i64, wanted: i64, now: i64) -> i64 {
        let key = |second: i64| digest(&[path.as_bytes(), &second.to_le_bytes()]);
        let is_free = |second: &i64| self.known.get(&key(*second)).is_none_or(|(had, _)| *had == content);
        let last = wanted.max((now + WAIT_MAX_NS) / SECOND_NS - 1);
        let second = (wanted..=last).find(is_free).unwrap_or(hashed_ns(content) / SECOND_NS);
        self.note(key(second), content, 0);
        second
    }
}

/// Whether the modification time was set by unpacking. A write sets both times, and rarely to a round number.
pub(super) fn has_unpacked_time(stamp: &Stamp) -> bool {
    stamp.mtime_ns % STEP_NS == 0 && stamp.mtime_ns != stamp.ctime_ns
}

#[cfg(test)]
mod tests {
    use job_files::JobDirectory;

    use super::*;
    use crate::Collecting;

    #[test]
    fn only_a_file_that_the_last_job_has_left_alone_needs_another_second() {
        let base = tempfile::tempdir().unwrap();
        let store = BlobStore::open(&base.path().join("store")).unwrap();
        let version = |path: &str, byte: u8| {
            let kind = FileKind::File { content: store.put_bytes(&[byte]).unwrap(), size: 1, executable: false };
            proto::ManifestFile { path: path.to_owned(), kind }
        };
        let submission = fixtures::samples::group();
        let checkout =
            Checkout { user: String::new(), project: String::new(), submission, owner: None, inputs: Vec::new() };
        let first = Manifest { files: vec![version("data", 1), version("model", 1)], removed: Vec::new() };
        let path = &base.path().join("work");
        store.unpack_dated(&first, path, Some(&checkout)).unwrap();
        let now = Stamp::at(&path.join("data")).unwrap().mtime_ns + 1;
        fs::write(path.join("model"), [2]).unwrap();
        let dir = &JobDirectory::open(path).unwrap();
        store
            .collect(Collecting { dir, path, original: Some(&first), is_ignored: &|_| false, has_ended: true })
            .unwrap();
        let next = |path| {
            let files = Manifest { files: vec![version(path, 2)], removed: Vec::new() };
            lock(&store.directories.times).choose(&checkout, &files, now)[0]
        };
        assert_eq!(next("model"), now);
        assert_eq!(next("data") / SECOND_NS, now / SECOND_NS + 1);
    }

    #[test]
    fn a_new_file_is_newer_than_the_last_write_of_an_earlier_job_and_older_than_the_first_of_its_own() {
        let base = tempfile::tempdir().unwrap();
        let store = BlobStore::open(&base.path().join("store")).unwrap();
        let kind = FileKind::File { content: store.put_bytes(&[1]).unwrap(), size: 1, executable: false };
        let submission = fixtures::samples::group();
        let checkout =
            Checkout { user: String::new(), project: String::new(), submission, owner: None, inputs: Vec::new() };
        let write = || {
            fs::write(base.path().join("made"), [1]).unwrap();
            base.path().join("made").metadata().unwrap().modified().unwrap()
        };
        for turn in 0..20 {
            let files = vec![proto::ManifestFile { path: format!("source{turn}"), kind: kind.clone() }];
            let earlier = write();
            let given = store.times_in(&checkout, &Manifest { files, removed: Vec::new() })[0];
            assert!(earlier < given + Duration::from_nanos(STEP_NS.cast_unsigned()), "turn {turn}");
            assert!(given < write(), "turn {turn}");
        }
    }
}

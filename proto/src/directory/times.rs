//! The modification times of a directory that travels. A manifest has none, so they are in its entry [`TIMES_FILE`].
//! [`FetchClock`] dates the files that come back. `docs/design/times.md` has the design.
//!
//! All times are nanoseconds since 1970.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::model::blob::{ContentId, FileKind, Manifest, ManifestFile};
use crate::model::job::BundleRef;

/// The entry of a manifest that has its [`FileTimes`]. It is never unpacked or listed.
pub const TIMES_FILE: &str = ".fnode.times";
/// The least distance of two times whose order must show. Python's `getmtime` resolves a quarter of it.
pub const STEP_NS: i64 = 1_000;
/// The first number of the file. Another layout needs another one.
const FORMAT: i64 = 1;

/// The times of the files, links and folders of a manifest.
///
/// A time belongs to a hash of the path and the content. So the list has no names, stays valid for a part of its
/// manifest, and never dates other content that has taken a path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileTimes {
    /// For outputs, when their job has started, by the clock of its node. Otherwise 0.
    pub started_ns: i64,
    /// The same for its end.
    pub ended_ns: i64,
    /// Sorted by their keys.
    entries: Vec<[i64; 2]>,
}

impl FileTimes {
    /// Asks `modified_ns` for the time of each entry of `files`, and of each of their [`folders`].
    pub fn describe(files: &Manifest, mut modified_ns: impl FnMut(&str) -> Option<i64>) -> Self {
        let mut entries = Vec::with_capacity(files.files.len());
        for (path, kind) in entries_of(files) {
            entries.extend(modified_ns(path).map(|time| [key(path, kind), time]));
        }
        entries.sort_unstable();
        Self { entries, ..Self::default() }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The time of an entry. A folder is a [`FileKind::EmptyDirectory`] here, whatever it contains.
    #[must_use]
    pub fn get(&self, path: &str, kind: &FileKind) -> Option<i64> {
        if self.is_empty() {
            return None;
        }
        let wanted = key(path, kind);
        let at = self.entries.binary_search_by_key(&wanted, |[key, _]| *key).ok()?;
        Some(self.entries[at][1])
    }

    /// The time of what `files` has at `path`.
    #[must_use]
    pub fn of_path(&self, files: &Manifest, path: &str) -> Option<i64> {
        self.get(path, files.get(path).map_or(&FileKind::EmptyDirectory, |file| &file.kind))
    }

    /// The known times of the entries and folders of `files`, by path.
    #[must_use]
    pub fn by_path(&self, files: &Manifest) -> BTreeMap<String, i64> {
        entries_of(files).filter_map(|(path, kind)| Some((path.to_owned(), self.get(path, kind)?))).collect()
    }

    #[must_use]
    pub fn newest(&self) -> Option<i64> {
        self.entries.iter().map(|[_, time]| *time).max()
    }

    /// The content of [`TIMES_FILE`]: little-endian numbers, three for the header and two for each entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let header = [FORMAT, self.started_ns, self.ended_ns];
        header.iter().chain(self.entries.as_flattened()).flat_map(|number| number.to_le_bytes()).collect()
    }

    /// `None` if the bytes are no such list. The files then have no times, like those that release 0.6.0 has stored.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, []) = bytes.as_chunks::<8>() else { return None };
        let (header, numbers) = numbers.split_first_chunk::<3>()?;
        let [FORMAT, started_ns, ended_ns] = header.map(i64::from_le_bytes) else { return None };
        let (pairs, []) = numbers.as_chunks::<2>() else { return None };
        let entries = Vec::from_iter(pairs.iter().map(|pair| pair.map(i64::from_le_bytes)));
        entries.is_sorted().then_some(Self { started_ns, ended_ns, entries })
    }
}

impl BundleRef {
    /// `id` is that of `manifest`. Its list of times does not count, because users never see it.
    #[must_use]
    pub fn of(id: ContentId, manifest: &Manifest) -> Self {
        let (lists, bytes) = match manifest.get(TIMES_FILE).map(|file| &file.kind) {
            Some(FileKind::File { size, .. }) => (1, *size),
            _ => (0, 0),
        };
        let files = u32::try_from(manifest.files.len() - lists).unwrap_or(u32::MAX);
        Self { manifest: id, total_bytes: manifest.total_bytes().saturating_sub(bytes), files }
    }
}

/// Makes `content` the [`TIMES_FILE`] of `files`.
pub fn attach(files: &mut Manifest, content: &[u8]) {
    let kind = FileKind::File { content: ContentId::of(content), size: content.len() as u64, executable: false };
    // A job may have made a folder with this name.
    files.files.retain(|file| file.path.split('/').next() != Some(TIMES_FILE));
    files.removed.retain(|path| path != TIMES_FILE);
    let at = files.files.partition_point(|file| file.path.as_str() < TIMES_FILE);
    files.files.insert(at, ManifestFile { path: TIMES_FILE.to_owned(), kind });
}

/// `files` as users know them. Equal directories are equal in this form.
#[must_use]
pub fn without_times(mut files: Manifest) -> Manifest {
    files.files.retain(|file| file.path != TIMES_FILE);
    files
}

/// The folders above the entries and the removed paths of `files`, without the top.
#[must_use]
pub fn folders(files: &Manifest) -> BTreeSet<&str> {
    let mut all = BTreeSet::new();
    let mut last = "";
    for path in files.files.iter().map(|file| &file.path).chain(&files.removed) {
        if let Some((folder, _)) = path.rsplit_once('/')
            && folder != last
        {
            all.extend(path.match_indices('/').map(|(at, _)| &path[..at]));
            last = folder;
        }
    }
    all
}

fn entries_of(files: &Manifest) -> impl Iterator<Item = (&str, &FileKind)> {
    let listed = files.files.iter().filter(|file| file.path != TIMES_FILE).map(|file| (file.path.as_str(), &file.kind));
    let above = folders(files).into_iter().filter(|folder| files.get(folder).is_none());
    listed.chain(above.map(|folder| (folder, &FileKind::EmptyDirectory)))
}

fn key(path: &str, kind: &FileKind) -> i64 {
    let content: &[u8] = match kind {
        FileKind::File { content, .. } => &content.0,
        FileKind::Link(target) => target.as_bytes(),
        FileKind::EmptyDirectory => &[],
    };
    let hash = blake3::hash(&[path.as_bytes(), content].join(&0));
    i64::from_le_bytes(hash.as_bytes().as_chunks().0[0])
}

/// Moves the times at which a job has written during its `run` behind `after_ns`, with their distances. They are
/// earlier if its node's clock is behind, or if the cache has supplied the files. A time that the job has chosen, as
/// `tar` and `cp -p` do, stays. Returns the moved run.
pub fn date_after(times: &mut BTreeMap<String, i64>, run: RangeInclusive<i64>, after_ns: i64) -> RangeInclusive<i64> {
    let oldest = times.values().filter(|time| run.contains(time)).min();
    let shift = oldest.map_or(0, |oldest| after_ns.saturating_add(STEP_NS).saturating_sub(*oldest).max(0));
    for time in times.values_mut().filter(|time| run.contains(time)) {
        *time = time.saturating_add(shift);
    }
    run.start().saturating_add(shift)..=run.end().saturating_add(shift)
}

/// What a fetch knows about the clock of the user's directory.
#[derive(Clone, Copy, Debug)]
pub struct FetchClock {
    /// The newest time among the submitted files. Any later one is of an edit, also if that came during the upload.
    given_ns: i64,
    submitted_ns: i64,
    now_ns: i64,
}

impl FetchClock {
    /// `newest_given_ns` is the [`FileTimes::newest`] of the job's bundle.
    #[must_use]
    pub fn new(submitted_ns: i64, newest_given_ns: Option<i64>, now_ns: i64) -> Self {
        // The time of a submission is that of a node, whose clock may be ahead.
        let submitted_ns = submitted_ns.min(now_ns - STEP_NS);
        let given_ns = newest_given_ns.filter(|&newest| newest < now_ns).unwrap_or(submitted_ns);
        Self { given_ns, submitted_ns: submitted_ns.max(given_ns), now_ns }
    }

    /// No file with this time or an earlier one is an unseen edit.
    #[must_use]
    pub fn seen_until(&self) -> i64 {
        self.given_ns
    }

    /// The time to assume for the first unseen edit, if the directory cannot be searched for it.
    #[must_use]
    pub fn earliest_edit(&self) -> i64 {
        self.submitted_ns.saturating_add(1_000 * STEP_NS)
    }

    /// Whether a file of the user with this time has changed since the job got its files.
    #[must_use]
    pub fn is_unseen_edit(&self, modified_ns: i64, is_given: bool) -> bool {
        modified_ns > if is_given { self.given_ns } else { self.submitted_ns }
    }

    /// Changes the `times` of a job's outputs into those that they get in the user's directory.
    ///
    /// What the job has written is newer than all that it got, and older than the first edit that it has not seen. If
    /// the real times do not fit between these, they are scaled, and keep their order. A job is submitted at 10:00, a
    /// source is edited at 10:05, and the results are fetched at 12:00. A model of 11:00 then gets 10:02:30.
    pub fn date(&self, times: &mut BTreeMap<String, i64>, run: RangeInclusive<i64>, first_edit_ns: Option<i64>) {
        let before = first_edit_ns.unwrap_or(i64::MAX).min(self.now_ns + 1);
        let after = if before > self.submitted_ns { self.submitted_ns } else { self.given_ns };
        let since_submission = after.saturating_add(1)..=*date_after(times, run, after).end();
        let written = BTreeSet::from_iter(times.values().copied().filter(|time| since_submission.contains(time)));
        let Some(&newest) = written.last().filter(|&&newest| newest >= before) else { return };
        let room = i128::from(before) - i128::from(after);
        let length = i128::from(newest.max(self.now_ns)) - i128::from(after);
        let mut scaled = BTreeMap::new();
        let mut next = before;
        for time in written.into_iter().rev() {
            let offset = (i128::from(time) - i128::from(after)).saturating_mul(room) / length;
            next = i64::try_from(i128::from(after) + offset).unwrap_or(next).min(next.saturating_sub(STEP_NS));
            scaled.insert(time, next);
        }
        for time in times.values_mut() {
            *time = scaled.get(time).copied().unwrap_or(*time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000_000_000;

    fn manifest(files: &[(&str, &str)]) -> Manifest {
        let files = files.iter().map(|(path, text)| ManifestFile {
            path: (*path).to_owned(),
            kind: FileKind::File { content: ContentId::of(text.as_bytes()), size: 1, executable: false },
        });
        Manifest { files: files.collect(), removed: Vec::new() }
    }

    /// The times after a fetch at minute 1,120, of a job that was submitted at minute 1,000 with files of minute 990.
    fn fetched(minutes: &[i64], run: RangeInclusive<i64>, first_edit: Option<i64>) -> Vec<i64> {
        let mut times = minutes.iter().enumerate().map(|(at, minute)| (at.to_string(), minute * MINUTE)).collect();
        let clock = FetchClock::new(1_000 * MINUTE, Some(990 * MINUTE), 1_120 * MINUTE);
        clock.date(&mut times, run.start() * MINUTE..=run.end() * MINUTE, first_edit.map(|minute| minute * MINUTE));
        times.into_values().collect()
    }

    #[test]
    fn a_time_belongs_to_a_path_with_its_content() {
        let files = manifest(&[("a/b/c", "1"), ("secret", "2")]);
        let bytes = FileTimes::describe(&files, |path| Some(path.len() as i64)).encode();
        let times = FileTimes::decode(&bytes).unwrap();
        assert_eq!(Vec::from_iter(times.by_path(&files).into_values()), [1, 3, 5, 6]);
        let other = manifest(&[("a/b/c", "2"), ("secret", "2")]);
        assert_eq!(["a/b/c", "secret"].map(|path| times.of_path(&other, path)), [None, Some(6)]);
        assert!(!bytes.windows(6).any(|part| part == b"secret"));
        assert_eq!(FileTimes::decode(&bytes[..bytes.len() - 8]), None);
    }

    #[test]
    fn the_stored_form_stays_readable() {
        let mut times = FileTimes::describe(&manifest(&[("a", "1")]), |_| Some(7));
        (times.started_ns, times.ended_ns) = (2, 3);
        let hash = blake3::hash(&[b"a\0".as_slice(), &ContentId::of(b"1").0].concat());
        let header = [1_i64, 2, 3].map(i64::to_le_bytes).concat();
        assert_eq!(times.encode(), [&header, &hash.as_bytes()[..8], &7_i64.to_le_bytes()].concat());
    }

    #[test]
    fn outputs_keep_their_times_if_these_fit() {
        for first_edit in [None, Some(1_100)] {
            assert_eq!(fetched(&[5, 1_010, 1_060], 1_001..=1_061, first_edit), [5, 1_010, 1_060].map(|it| it * MINUTE));
        }
    }

    #[test]
    fn outputs_are_older_than_an_edit_that_their_job_has_not_seen() {
        assert_eq!(fetched(&[5, 1_060], 1_001..=1_061, Some(1_005)), [5 * MINUTE, 1_002 * MINUTE + MINUTE / 2]);
    }

    #[test]
    fn outputs_lie_between_their_sources_and_the_first_edit_whatever_the_clock_of_their_node_says() {
        for skew in [-900, -3, 0, 3, 200, 500_000] {
            for first_edit in [None, Some(995), Some(1_001), Some(1_030)] {
                let written = [1_002, 1_002, 1_003, 1_060].map(|minute| minute + skew);
                let times = fetched(&written, 1_001 + skew..=1_061 + skew, first_edit);
                let order = [990 * MINUTE, times[1], times[2], times[3], first_edit.unwrap_or(1_121) * MINUTE];
                assert!(order.is_sorted_by(|one, next| one < next) && times[0] == times[1], "{skew} {first_edit:?}");
            }
        }
    }
}

//! Tells logs from the files of saves by how they are written. A log may be open and grow while a checkpoint is stored.
//!
//! A log only grows, and it outlasts saves. In doubt a file belongs to a save: that delays a checkpoint, whereas the
//! opposite error would store half a save.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::files::{COMPLETE_MARKER, REPORTS, STORED_MARKER};
use super::saves::{DirectoryListing, FileVersion, PATIENCE, role};

/// A log grows by less than this between two listings, unless it is opened for appending.
const BURST_BYTES: u64 = 256 << 10;
/// Files that are begun within this time may belong to one save, in nanoseconds.
const TOGETHER_NS: i64 = 900_000_000;

/// What the first and the last bytes of a file show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileContent {
    /// Lines of text, or nothing. Ranks of release 0.2.1 do not say, so their files count as text.
    #[default]
    Lines,
    /// The records of TensorBoard or W&B.
    Events,
    Other,
}

/// How a file is written, as its node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileWriting {
    pub content: FileContent,
    /// Whether a process has it open for appending.
    pub is_appended: bool,
    /// A hash of its first and last bytes, and how often such bytes were replaced.
    pub sample: u64,
    pub rewrites: u32,
    /// Time from its creation to its last change, in nanoseconds. 0 if the file system does not say.
    pub age_ns: i64,
}

impl FileContent {
    #[must_use]
    pub fn of(head: &[u8], tail: &[u8]) -> Self {
        let is_text = |bytes: &[u8]| bytes.iter().all(|byte| !matches!(byte, 0..=6 | 14..=26 | 0xf8..));
        if head.starts_with(b":W&B") || head.windows(12).take(32).any(|it| it == b"brain.Event:") {
            Self::Events
        } else if tail.is_empty() || (is_text(head) && is_text(tail) && tail.iter().any(|it| b"\n\r".contains(it))) {
            Self::Lines
        } else {
            Self::Other
        }
    }
}

/// A file since it was last written from its start.
#[derive(Clone, Copy, Debug)]
struct FollowedFile {
    version: FileVersion,
    writing: FileWriting,
    begun_unix_ns: i64,
    seen_at: Duration,
    is_open: bool,
    was_ever_open: bool,
    /// Number of listings in which it has grown, and whether it was closed before and after the last of them.
    growths: u32,
    is_reopened: bool,
    is_fast: bool,
    /// Whether it replaces a file of a save, or has the role of one.
    is_save: bool,
    /// Number of larger files that were begun and closed meanwhile, and when the last one was begun.
    outlasted: (u32, i64),
}

impl FollowedFile {
    fn new(now: Duration, version: FileVersion, writing: FileWriting, is_save: bool) -> Self {
        let begun_unix_ns = version.changed_unix_ns.saturating_sub(writing.age_ns);
        Self {
            version,
            writing,
            begun_unix_ns,
            seen_at: now,
            is_open: false,
            was_ever_open: false,
            growths: 0,
            is_reopened: false,
            is_fast: version.size > BURST_BYTES,
            is_save,
            outlasted: (0, begun_unix_ns),
        }
    }

    /// `closed` are the other files that are no logs. With `is_marked`, the job has said that its save is complete.
    fn is_log(&mut self, now: Duration, closed: &[Self], is_marked: bool) -> bool {
        let (is_text, is_appended) =
            (self.writing.content == FileContent::Lines, self.writing.is_appended || self.is_reopened);
        if self.writing.content == FileContent::Events || (is_text && is_appended && !self.is_save) {
            return true;
        }
        if !self.is_open && !is_appended {
            return false;
        }
        let FileVersion { size, changed_unix_ns, .. } = self.version;
        let larger = closed.iter().filter(|it| it.version.size > size).map(|it| it.begun_unix_ns).max();
        if let Some(begun) = larger.filter(|&begun| begun.saturating_sub(self.outlasted.1) > TOGETHER_NS) {
            self.outlasted = (self.outlasted.0 + 1, begun);
        }
        let has_waited = self.seen_at + PATIENCE <= now;
        let outlasts_saves = self.outlasted.0 >= 2 && self.growths >= 2;
        if self.is_save || self.is_fast {
            // A job may empty a log that was not known as one yet.
            let is_passed =
                || closed.iter().any(|it| it.begun_unix_ns.saturating_sub(self.begun_unix_ns) > TOGETHER_NS);
            let stays_open = self.is_open && !self.is_fast && (is_marked || (has_waited && is_passed()));
            return is_text && (stays_open || (has_waited && outlasts_saves));
        }
        let outlasts = |other: &Self| {
            let lead_ns = other.begun_unix_ns.saturating_sub(self.begun_unix_ns);
            let is_later = lead_ns > 0 || (lead_ns == 0 && other.version.size > size);
            let goes_on = self.growths > 0 && other.version.changed_unix_ns < changed_unix_ns;
            let is_apart = lead_ns > TOGETHER_NS;
            match is_text {
                true => is_apart || (is_later && (has_waited || (goes_on && !other.was_ever_open))),
                false => is_appended && is_apart && goes_on && other.version.size > size,
            }
        };
        outlasts_saves || closed.iter().any(outlasts) || (is_text && (is_marked || (has_waited && self.growths >= 3)))
    }
}

/// Follows the files of one checkpoint directory.
#[derive(Debug, Default)]
pub(super) struct LogFinder {
    pub(super) logs: BTreeSet<String>,
    files: BTreeMap<String, FollowedFile>,
    /// The roles of the files that were closed and are no logs.
    save_roles: BTreeSet<String>,
}

impl LogFinder {
    /// Takes a listing. Returns the files that have turned out to be logs.
    pub(super) fn look(
        &mut self,
        now: Duration,
        files: &DirectoryListing,
        open: &BTreeSet<String>,
        writing: &BTreeMap<String, FileWriting>,
    ) -> Vec<String> {
        self.files.retain(|path, _| files.contains_key(path));
        self.logs.retain(|path| files.contains_key(path));
        let mut active = Vec::new();
        for (path, &version) in files.iter().filter(|(path, _)| *path != COMPLETE_MARKER && *path != STORED_MARKER) {
            if self.files.get(path).is_none_or(|known| known.version != version || known.is_open) {
                self.follow(now, path, (version, writing.get(path).copied().unwrap_or_default()), open.contains(path));
                active.extend((!self.logs.contains(path)).then_some(path));
            }
        }
        let closed =
            self.files.iter().filter(|(path, it)| !it.is_open && !it.is_reopened && !self.logs.contains(*path));
        let (closed, mut found) = (Vec::from_iter(closed.map(|(_, file)| *file)), Vec::new());
        for path in active {
            let is_log = |file: &mut FollowedFile| file.is_log(now, &closed, files.contains_key(COMPLETE_MARKER));
            if path == REPORTS || self.files.get_mut(path).is_some_and(is_log) {
                self.save_roles.remove(&role(path));
                found.push(path.clone());
            } else if !open.contains(path) {
                self.save_roles.insert(role(path));
            }
        }
        self.logs.extend(found.iter().cloned());
        found
    }

    fn follow(&mut self, now: Duration, path: &str, (version, writing): (FileVersion, FileWriting), is_open: bool) {
        let new = || FollowedFile::new(now, version, writing, self.save_roles.contains(&role(path)));
        let file = self.files.entry(path.to_owned()).or_insert_with(new);
        let (before, is_replaced) = (file.version.size, file.version.inode != version.inode);
        if is_replaced || version.size < before || file.writing.rewrites != writing.rewrites {
            // A table that gets a new column is written again too, but it grows by that.
            let is_save = !self.logs.remove(path) && (file.is_save || is_replaced || version.size <= before);
            *file = FollowedFile::new(now, version, FileWriting { age_ns: 0, ..writing }, is_save);
        } else if version.size > before {
            let is_binary = writing.content == FileContent::Other;
            file.growths += 1;
            file.is_reopened = !file.is_open && !is_open;
            file.is_fast = version.size - before > BURST_BYTES || (file.is_fast && is_binary);
            if file.is_fast || (is_binary && before == 0) {
                self.logs.remove(path);
            }
        }
        (file.version, file.writing, file.is_open) = (version, writing, is_open);
        file.was_ever_open |= is_open;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_NS: i64 = 1_000_000_000;

    /// A closed file that was written at once.
    fn closed(size: u64, changed_unix_ns: i64) -> FollowedFile {
        FollowedFile::new(
            Duration::ZERO,
            FileVersion { size, inode: 1, changed_unix_ns },
            FileWriting::default(),
            false,
        )
    }

    /// An open file of 100 bytes that was begun at 0, and last changed after 10 s.
    fn open(content: FileContent, growths: u32) -> FollowedFile {
        FollowedFile {
            is_open: true,
            growths,
            begun_unix_ns: 0,
            outlasted: (0, 0),
            writing: FileWriting { content, ..FileWriting::default() },
            ..closed(100, 10 * SECOND_NS)
        }
    }

    fn is_log(mut file: FollowedFile, seconds: u64, others: &[FollowedFile]) -> bool {
        file.is_log(Duration::from_secs(seconds), others, false)
    }

    #[test]
    fn the_first_and_last_bytes_show_the_kind_of_a_file() {
        for (head, tail, expected) in [
            ("", "", FileContent::Lines),
            ("step,loss", "1,0.5\n", FileContent::Lines),
            ("{", "}", FileContent::Other),
            ("\0", "\n", FileContent::Other),
            ("a", "\0\n", FileContent::Other),
            (":W&B", "\0", FileContent::Events),
            ("\0\0brain.Event:2", "\0", FileContent::Events),
        ] {
            assert_eq!(FileContent::of(head.as_bytes(), tail.as_bytes()), expected, "{head:?} {tail:?}");
        }
    }

    #[test]
    fn an_open_text_alone_is_a_log_after_a_minute_of_growth_or_at_a_marker() {
        for (growths, seconds, expected) in [(3, 60, true), (2, 60, false), (3, 59, false)] {
            assert_eq!(is_log(open(FileContent::Lines, growths), seconds, &[]), expected);
        }
        assert!(!is_log(open(FileContent::Other, 3), 60, &[]));
        assert!(open(FileContent::Lines, 0).is_log(Duration::ZERO, &[], true));
        assert!(!closed(100, 0).is_log(Duration::ZERO, &[], true));
    }

    #[test]
    fn an_open_text_is_a_log_if_it_outlasts_a_later_file() {
        for (growths, seconds, other, expected) in [
            (0, 0, closed(1, TOGETHER_NS + 1), true),
            (0, 0, closed(1, TOGETHER_NS), false),
            (0, 60, closed(1, 1), true),
            (1, 0, closed(1, 1), true),
            (1, 0, FollowedFile { was_ever_open: true, ..closed(1, 1) }, false),
            (1, 0, FollowedFile { begun_unix_ns: 1, ..closed(1, 10 * SECOND_NS) }, false),
            (1, 0, closed(101, 0), true),
            (1, 0, closed(100, 0), false),
            (1, 60, closed(101, -1), false),
        ] {
            assert_eq!(is_log(open(FileContent::Lines, growths), seconds, &[other]), expected, "{:?}", other.version);
        }
    }

    #[test]
    fn a_binary_log_is_appended_to_after_a_later_and_larger_file() {
        let appended = |growths| FollowedFile { is_reopened: true, ..open(FileContent::Other, growths) };
        assert!(is_log(appended(1), 0, &[closed(101, SECOND_NS)]));
        assert!(!is_log(appended(1), 0, &[closed(100, SECOND_NS)]));
        assert!(!is_log(appended(1), 0, &[closed(101, 1)]));
        assert!(!is_log(appended(0), 0, &[closed(101, SECOND_NS)]));
        assert!(!is_log(open(FileContent::Other, 1), 0, &[closed(101, SECOND_NS)]));
    }

    #[test]
    fn a_growing_file_that_outlasts_two_larger_saves_is_a_log() {
        let fast = FollowedFile { is_fast: true, ..open(FileContent::Lines, 2) };
        for (mut file, seconds, size, gap_ns, expected) in [
            (open(FileContent::Other, 2), 0, 101, SECOND_NS, true),
            (open(FileContent::Other, 1), 0, 101, SECOND_NS, false),
            (open(FileContent::Other, 2), 0, 100, SECOND_NS, false),
            (open(FileContent::Other, 2), 0, 101, TOGETHER_NS, false),
            (fast, 59, 101, SECOND_NS, false),
            (fast, 60, 101, SECOND_NS, true),
        ] {
            assert!(!file.is_log(Duration::from_secs(seconds), &[closed(size, SECOND_NS)], false));
            assert_eq!(is_log(file, seconds, &[closed(size, SECOND_NS + gap_ns)]), expected);
        }
    }

    #[test]
    fn a_text_with_the_name_of_a_save_must_stay_open_for_a_minute_beside_a_later_save() {
        let file = FollowedFile { is_save: true, is_reopened: true, ..open(FileContent::Lines, 0) };
        for (seconds, begun_ns, expected) in [(60, SECOND_NS, true), (59, SECOND_NS, false), (60, TOGETHER_NS, false)] {
            assert_eq!(is_log(file, seconds, &[closed(1, begun_ns)]), expected);
        }
    }

    #[test]
    fn a_closed_text_is_a_log_while_it_only_grows() {
        // Each listing has the size, the inode and the number of rewrites.
        let ends_as_log = |listings: &[(u64, u64, u32)]| {
            let mut finder = LogFinder::default();
            for (changed_unix_ns, &(size, inode, rewrites)) in (0..).zip([(10, 1, 0)].iter().chain(listings)) {
                let files = [("table".to_owned(), FileVersion { size, inode, changed_unix_ns })].into();
                let writing = [("table".to_owned(), FileWriting { rewrites, ..FileWriting::default() })].into();
                finder.look(Duration::ZERO, &files, &BTreeSet::new(), &writing);
            }
            finder.logs.contains("table")
        };
        assert!(ends_as_log(&[(20, 1, 0)]));
        assert!(ends_as_log(&[(20, 1, 0), (20, 1, 0)]));
        assert!(!ends_as_log(&[(10, 1, 0)]));
        for rewritten in [(19, 1, 0), (30, 2, 0), (30, 1, 1)] {
            assert!(!ends_as_log(&[(20, 1, 0), rewritten]), "{rewritten:?}");
        }
        assert!(ends_as_log(&[(20, 1, 0), (5, 1, 0), (9, 1, 0)]), "a known log may be emptied");
        assert!(ends_as_log(&[(20, 1, 1), (30, 1, 1)]), "a table may get a new column");
        assert!(!ends_as_log(&[(20, 2, 0), (30, 2, 0)]), "a replaced file is a save");
        assert!(!ends_as_log(&[(5, 1, 0), (30, 1, 0)]), "a shortened file is a save");
    }
}

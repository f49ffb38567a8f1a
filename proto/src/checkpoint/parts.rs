//! The checkpoint of a job on several nodes. Each rank has a directory of its own, and may write a part of a save.
//!
//! Rank 0 sees all of them as one directory, in which each file is that of the lowest rank that has written it. So
//! `saves.rs` decides when a save is complete, as on a shared file system.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::files::{COMPLETE_MARKER, STORED_MARKER};
use super::saves::{DirectoryListing, FileVersion, data, is_log};

/// A rank whose last write is this much older than that of the others takes no part in frequent saves, in nanoseconds.
const APART_NS: i64 = 30_000_000_000;
/// Time for which the first marker waits for those of the other ranks, in nanoseconds. They may never make one.
const FIRST_MARKS_NS: i64 = 6_500_000_000;

/// The files that one rank has written since its restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartListing {
    pub files: DirectoryListing,
    /// Those of them that are open for writing.
    pub open: BTreeSet<String>,
    /// The time of the listing on the clock of that rank, in nanoseconds since 1970.
    pub at_unix_ns: i64,
}

/// What rank 0 remembers about the parts.
#[derive(Debug, Default)]
pub struct PartJoiner {
    /// For the files of higher ranks: their version, and its time on the clock of rank 0.
    times: BTreeMap<(usize, String), (FileVersion, i64)>,
    /// The top directories that rank 0 has had. If it removes an old save, the other parts of it go too.
    directories: BTreeSet<String>,
    first_marked_unix_ns: Option<i64>,
}

/// The last marker of a rank.
struct RankMark {
    rank: usize,
    /// Its size is the number of the save, or 0 if the job does not count. Its time is on the clock of rank 0.
    marker: FileVersion,
    /// Whether the save is not stored yet.
    is_new: bool,
    is_first: bool,
    /// Whether the rank has changed no file since.
    is_current: bool,
}

impl RankMark {
    /// `files` are those that the rank has written, and `ahead_ns` is the lead of its clock.
    fn of(rank: usize, files: &DirectoryListing, ahead_ns: i64) -> Option<Self> {
        let (new, stored) = (files.get(COMPLETE_MARKER), files.get(STORED_MARKER));
        let marker = *new.or(stored)?;
        let is_current = data(files).all(|(_, file)| file.changed_unix_ns <= marker.changed_unix_ns);
        let marker = FileVersion { changed_unix_ns: marker.changed_unix_ns.saturating_sub(ahead_ns), ..marker };
        Some(Self { rank, marker, is_new: new.is_some(), is_first: stored.is_none(), is_current })
    }
}

/// The directories of all ranks as one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinedListing {
    pub files: DirectoryListing,
    /// The files that come from a higher rank.
    pub ranks: BTreeMap<String, usize>,
    pub open: BTreeSet<String>,
    /// A file that a higher rank has written too, with that rank.
    pub hidden: Option<(String, usize)>,
    /// The ranks that wait for a save to be stored, although another rank has already marked a later one.
    pub behind: Vec<usize>,
    /// Whether ranks may still make their first marker.
    pub awaits_marks: bool,
}

impl PartJoiner {
    /// `own` is the directory of rank 0, and `restored` what it had at the start. Each of the `parts` has its rank,
    /// and a time on the clock of rank 0 that is not after its listing.
    pub fn join(
        &mut self,
        own: DirectoryListing,
        restored: &DirectoryListing,
        parts: &[(usize, i64, PartListing)],
    ) -> JoinedListing {
        let top = |path: &str| path.split_once('/').map(|(top, _)| top.to_owned());
        let present: BTreeSet<String> = own.keys().filter_map(|path| top(path)).collect();
        self.directories.extend(present.iter().cloned());
        let is_removed =
            |path: &str| top(path).is_some_and(|it| self.directories.contains(&it) && !present.contains(&it));
        let mut written = own.clone();
        written.retain(|path, file| restored.get(path) != Some(file));
        let mut marks = Vec::from_iter(RankMark::of(0, &written, 0));
        let (mut joined, mut times) = (JoinedListing { files: own, ..JoinedListing::default() }, BTreeMap::new());
        for (rank, asked_unix_ns, part) in parts {
            // Clocks differ, so only the age of a change is used.
            let ahead_ns = part.at_unix_ns.saturating_sub(*asked_unix_ns);
            marks.extend(RankMark::of(*rank, &part.files, ahead_ns));
            let is_taken = |path: &str| !is_removed(path) && path != COMPLETE_MARKER && path != STORED_MARKER;
            for (path, &file) in part.files.iter().filter(|(path, _)| is_taken(path)) {
                let known = self.times.get(&(*rank, path.clone())).filter(|(version, _)| *version == file);
                let changed_unix_ns = known.map_or(file.changed_unix_ns.saturating_sub(ahead_ns), |&(_, at)| at);
                times.insert((*rank, path.clone()), (file, changed_unix_ns));
                if joined.files.get(path).is_none_or(|there| restored.get(path) == Some(there)) {
                    joined.files.insert(path.clone(), FileVersion { changed_unix_ns, ..file });
                    joined.ranks.insert(path.clone(), *rank);
                    joined.open.extend(part.open.get(path).cloned());
                } else if !is_log(path) {
                    joined.hidden.get_or_insert_with(|| (path.clone(), *rank));
                }
            }
        }
        self.times = times;
        self.join_marks(&marks, parts, &mut joined);
        joined
    }

    /// A save is marked when each rank that uses markers has marked the same one.
    fn join_marks(&mut self, marks: &[RankMark], parts: &[(usize, i64, PartListing)], joined: &mut JoinedListing) {
        let Some(mut last) = marks.iter().map(|it| it.marker).max_by_key(|it| (it.size, it.changed_unix_ns)) else {
            return;
        };
        let first_unix_ns = *self.first_marked_unix_ns.get_or_insert(last.changed_unix_ns);
        let is_early = parts.iter().any(|(_, at, _)| *at < first_unix_ns.saturating_add(FIRST_MARKS_NS));
        joined.awaits_marks = is_early && marks.len() <= parts.len();
        let new = || marks.iter().filter(|it| it.is_new);
        joined.behind = new().filter(|it| it.marker.size < last.size).map(|it| it.rank).collect();
        // A first marker can arrive after the save of the others was stored without it.
        let are_new = new().count() == marks.len() || (new().count() > 0 && new().all(|it| it.is_first));
        joined.files.remove(COMPLETE_MARKER);
        joined.files.entry(STORED_MARKER.to_owned()).or_insert(FileVersion { size: 0, inode: 0, changed_unix_ns: 0 });
        if are_new && marks.iter().all(|it| it.is_current && it.marker.size == last.size) {
            // The files of these ranks are older than their markers, whatever the estimates of their clocks say.
            let is_marking = |path: &str| marks.iter().any(|it| it.rank == joined.ranks.get(path).map_or(0, |it| *it));
            let theirs = data(&joined.files).filter(|(path, _)| is_marking(path));
            last.changed_unix_ns = theirs.map(|(_, it)| it.changed_unix_ns).fold(last.changed_unix_ns, i64::max);
            joined.files.insert(COMPLETE_MARKER.to_owned(), last);
        }
    }
}

impl JoinedListing {
    /// The ranks write their parts of one save closer together than one save follows another. So if the last writes
    /// of the ranks are further apart than nothing has been written since, a rank may still have the save before.
    #[must_use]
    pub fn is_of_one_save(&self, now_unix_ns: i64) -> bool {
        let mut last: BTreeMap<usize, i64> = BTreeMap::new();
        for (path, file) in self.files.iter().filter(|(path, _)| !is_log(path) && *path != STORED_MARKER) {
            let known = last.entry(self.ranks.get(path).copied().unwrap_or(0)).or_insert(i64::MIN);
            *known = file.changed_unix_ns.max(*known);
        }
        let Some(&newest) = last.values().max().filter(|_| !self.files.contains_key(COMPLETE_MARKER)) else {
            return true;
        };
        let spreads = last.values().map(|&at| newest.saturating_sub(at));
        spreads.filter(|&spread| spread < APART_NS).all(|spread| spread <= now_unix_ns.saturating_sub(newest).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn listing(files: &[(&str, i64)]) -> DirectoryListing {
        let version = |at: i64| FileVersion { size: 1, inode: 1, changed_unix_ns: at * SECOND };
        files.iter().map(|&(path, at)| (path.to_owned(), version(at))).collect()
    }

    /// The part of rank 1 at the time `now`. Its clock is an hour ahead.
    fn part(files: &[(&str, i64)], now: i64) -> [(usize, i64, PartListing); 1] {
        let files: Vec<_> = files.iter().map(|&(path, at)| (path, at + 3_600)).collect();
        let at_unix_ns = (now + 3_600) * SECOND;
        [(1, now * SECOND, PartListing { files: listing(&files), open: BTreeSet::new(), at_unix_ns })]
    }

    #[test]
    fn a_file_is_that_of_the_lowest_rank_that_has_written_it() {
        let restored = listing(&[("a", 1), ("b", 1), ("c", 1)]);
        let own = listing(&[("a", 50), ("b", 1), ("c", 1)]);
        let joined = PartJoiner::default().join(own, &restored, &part(&[("a", 51), ("b", 52)], 60));
        assert_eq!(joined.files, listing(&[("a", 50), ("b", 52), ("c", 1)]));
        assert_eq!(joined.ranks, [("b".to_owned(), 1)].into());
        assert_eq!(joined.hidden, Some(("a".to_owned(), 1)));
    }

    #[test]
    fn a_save_that_rank_0_removes_is_gone_as_a_whole() {
        let (mut joiner, none) = (PartJoiner::default(), DirectoryListing::new());
        let theirs = part(&[("step-1/b", 10), ("step-2/b", 20), ("rank-1/b", 20)], 30);
        joiner.join(listing(&[("step-1/a", 10)]), &none, &theirs);
        let joined = joiner.join(listing(&[("step-2/a", 20)]), &none, &theirs);
        assert_eq!(Vec::from_iter(joined.files.keys()), ["rank-1/b", "step-2/a", "step-2/b"]);
    }

    #[test]
    fn parts_of_two_saves_are_not_one() {
        let is_whole = |own, theirs, now| {
            let (own, none) = (listing(&[("a", own)]), DirectoryListing::new());
            PartJoiner::default().join(own, &none, &part(&[("b", theirs)], now)).is_of_one_save(now * SECOND)
        };
        assert!(!is_whole(110, 102, 111), "rank 1 is two seconds slower, and saves come every ten");
        assert!(is_whole(110, 112, 115));
        assert!(is_whole(110, 3, 111), "rank 1 has only written at its start");
    }

    #[test]
    fn every_rank_that_uses_markers_must_have_marked_the_save() {
        let (own, none) = (listing(&[("a", 1), (COMPLETE_MARKER, 2)]), DirectoryListing::new());
        let marker = |theirs: &[_]| {
            let joined = PartJoiner::default().join(own.clone(), &none, &part(theirs, 9));
            joined.files.get(COMPLETE_MARKER).map(|marker| marker.changed_unix_ns / SECOND)
        };
        assert_eq!(marker(&[("b", 1)]), Some(2));
        assert_eq!(marker(&[("b", 3), (STORED_MARKER, 0)]), None);
        assert_eq!(marker(&[("b", 3), (STORED_MARKER, 0), (COMPLETE_MARKER, 4)]), Some(4));
    }

    #[test]
    fn the_first_marker_waits_for_the_others_and_a_late_one_still_counts() {
        let (mut joiner, none) = (PartJoiner::default(), DirectoryListing::new());
        let own = listing(&[("a", 1), (COMPLETE_MARKER, 2)]);
        assert!(joiner.join(own.clone(), &none, &part(&[], 3)).awaits_marks);
        assert!(!joiner.join(own, &none, &part(&[], 9)).awaits_marks);
        let late = part(&[("b", 20), (COMPLETE_MARKER, 21)], 22);
        let mut is_marked =
            |a| joiner.join(listing(&[("a", a), (STORED_MARKER, 9)]), &none, &late).files.contains_key(COMPLETE_MARKER);
        assert!(is_marked(1));
        assert!(!is_marked(15), "rank 0 has begun its next save");
    }

    #[test]
    fn markers_of_two_saves_are_not_one_and_the_slower_rank_goes_on() {
        let mut own = listing(&[("a", 1), (COMPLETE_MARKER, 2)]);
        own.get_mut(COMPLETE_MARKER).unwrap().size = 2;
        let theirs = part(&[("b", 3), (COMPLETE_MARKER, 4)], 9);
        let joined = PartJoiner::default().join(own, &DirectoryListing::new(), &theirs);
        assert_eq!(Vec::from_iter(joined.files.keys()), [STORED_MARKER, "a", "b"]);
        assert_eq!(joined.behind, [1]);
    }
}

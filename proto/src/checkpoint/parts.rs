//! The checkpoint of a job on several nodes. Each rank has a directory of its own, and may write a part of a save.
//!
//! Rank 0 sees all of them as one directory, in which each file is that of the lowest rank that has written it. So
//! `saves.rs` decides when a save is complete, as on a shared file system.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::files::{COMPLETE_MARKER, STORED_MARKER};
use super::saves::{DirectoryListing, FileVersion, is_log};

/// A rank whose last write is this much older than that of the others takes no part in frequent saves, in nanoseconds.
const APART_NS: i64 = 30_000_000_000;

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
}

/// The directories of all ranks as one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinedListing {
    pub files: DirectoryListing,
    /// The files that come from a higher rank.
    pub ranks: BTreeMap<String, usize>,
    pub open: BTreeSet<String>,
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
        let (mut joined, mut times) = (JoinedListing { files: own, ..JoinedListing::default() }, BTreeMap::new());
        for (rank, asked_unix_ns, part) in parts {
            for (path, &file) in part.files.iter().filter(|(path, _)| !is_removed(path) && *path != STORED_MARKER) {
                // Clocks differ, so only the age of a change is used.
                let known = self.times.get(&(*rank, path.clone())).filter(|(version, _)| *version == file);
                let age_ns = part.at_unix_ns.saturating_sub(file.changed_unix_ns);
                let changed_unix_ns = known.map_or(asked_unix_ns.saturating_sub(age_ns), |&(_, at)| at);
                times.insert((*rank, path.clone()), (file, changed_unix_ns));
                let there = joined.files.get_mut(path);
                if path == COMPLETE_MARKER {
                    there.into_iter().for_each(|it| it.changed_unix_ns = it.changed_unix_ns.max(changed_unix_ns));
                } else if there.is_none_or(|there| restored.get(path) == Some(there)) {
                    joined.files.insert(path.clone(), FileVersion { changed_unix_ns, ..file });
                    joined.ranks.insert(path.clone(), *rank);
                    joined.open.extend(part.open.get(path).cloned());
                }
            }
        }
        // Each rank that uses markers must have marked this save.
        let lacks_marker =
            |part: &PartListing| part.files.contains_key(STORED_MARKER) && !part.files.contains_key(COMPLETE_MARKER);
        if parts.iter().any(|(.., part)| lacks_marker(part)) {
            joined.files.remove(COMPLETE_MARKER);
        }
        self.times = times;
        joined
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
}

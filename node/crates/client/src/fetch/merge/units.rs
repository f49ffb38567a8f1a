//! Keeps the directories together that a job has created. `proto::directory::units` has the rule.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use proto::Manifest;
use proto::checkpoint::moves::ancestors;
use proto::directory::units::{Unit, UnitPlace, units};
use proto::directory::{EntryWriter, FETCHED_MARK, LocalEntry, is_in_repository};
use proto::model::blob::{FileKind, path_text};
use proto::version::is_within;

use super::Merge;
use crate::fetch::place::is_directory;

/// The paths whose files do not get their own names, with their other names. `None`: they are not fetched.
#[derive(Default)]
pub(super) struct Detours(BTreeMap<String, Option<String>>);

impl Detours {
    /// Where the job's `path` belongs in the user's directory.
    pub(super) fn path_of(&self, path: &str) -> Option<String> {
        match ancestors(path).chain([path]).find_map(|above| self.0.get_key_value(above)) {
            Some((above, other)) => other.as_ref().map(|other| format!("{other}{}", &path[above.len()..])),
            None => Some(path.to_owned()),
        }
    }

    fn add(&mut self, merge: &mut Merge, path: &str) {
        let other = merge.other_name(path);
        merge.note(path, &format!("has the files of another run and stays; the job's version is {other}"));
        self.0.insert(path.to_owned(), Some(other));
    }

    /// For a declared path that has the result of a later job.
    pub(super) fn add_superseded(&mut self, merge: &mut Merge, path: &str) {
        if merge.is_requested {
            self.add(merge, path);
        } else {
            merge.overlaps.superseded.push(path.to_owned());
            self.0.insert(path.to_owned(), None);
        }
    }
}

impl Merge {
    fn other_name(&self, path: &str) -> String {
        format!("{path}.fnode-{}", self.tag)
    }

    /// The units that go beside their places.
    pub(super) fn detours(&mut self, made: &Manifest) -> Detours {
        self.detours_if(made, |merge, unit| merge.look_at(unit, made).is_taken())
    }

    /// For a part of the job's files. A named file gets its name, unless another run has taken the same number.
    pub(super) fn detours_of_named(&mut self, made: &Manifest) -> Detours {
        // Elsewhere, the first files of this job may have come without a record.
        let is_submitted = self.is_submitted_directory();
        self.detours_if(made, |merge, unit| {
            let is_of_other = |dir: &&str| {
                (is_submitted || merge.results_of_others(dir).next().is_some()) && merge.has_foreign_file(dir, made)
            };
            unit.numbered.iter().any(is_of_other)
        })
    }

    fn detours_if(&mut self, made: &Manifest, is_taken: impl Fn(&Self, &Unit<'_>) -> bool) -> Detours {
        let mut detours = Detours::default();
        for unit in units(&self.given, made) {
            let is_declared = self.declared.iter().any(|it| is_within(unit.path, it) || is_within(it, unit.path));
            if is_declared || is_in_repository(unit.path) || self.obstacle(unit.path).is_some() {
                continue;
            }
            let place = self.place(unit.path);
            let has_begun = is_directory(&self.place(&self.other_name(unit.path)));
            if is_directory(&place) && (has_begun || is_taken(self, &unit)) {
                detours.add(self, unit.path);
            }
        }
        detours
    }

    fn look_at(&self, unit: &Unit<'_>, made: &Manifest) -> UnitPlace {
        let mut place = UnitPlace::default();
        // Once all its files have come, what differs there is an edit of them.
        let has_place = |dir: &str| {
            let mut files = made.below(dir).iter().filter(|file| file.kind != FileKind::EmptyDirectory);
            files.all(|file| self.record.get(&file.path).is_some_and(|it| it.job == self.tag))
        };
        if has_place(unit.path) {
            return place;
        }
        let is_renewed = !self.given.below(unit.path).is_empty();
        // A link such as `latest` belongs to all runs in its directory.
        for file in made.below(unit.path).iter().filter(|file| matches!(file.kind, FileKind::File { .. })) {
            let local = self.local(&file.path, Some(&file.kind));
            place.lacks_files |= local == LocalEntry::Absent;
            let is_rival = !local.equals(Some(&file.kind)) && !local.equals(self.given(&file.path));
            // An edit in a directory that the job got follows the rule for files.
            place
                .rivals
                .extend(local.writer().filter(|writer| is_rival && !(is_renewed && *writer == EntryWriter::User)));
        }
        place.has_other_results = self.results_of_others(unit.path).any(|path| made.get(path).is_none());
        place.is_number_taken = unit.numbered.iter().any(|dir| !has_place(dir) && self.has_foreign_file(dir, made));
        place
    }

    /// The files in a directory that were fetched from other jobs.
    fn results_of_others<'a>(&'a self, dir: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        let others = self.record.below(dir).filter(|(_, file)| file.job != self.tag);
        others.map(|(path, _)| path).filter(|path| self.place(path).is_file())
    }

    /// Whether `path` is or has a file that is not from this job.
    fn has_foreign_file(&self, path: &str, made: &Manifest) -> bool {
        let place = self.place(path);
        if is_directory(&place) && place.join(FETCHED_MARK).is_file() {
            return false;
        }
        if is_directory(&place) {
            let mut names =
                fs::read_dir(place).into_iter().flatten().flatten().map(|it| path_text(Path::new(&it.file_name())));
            return names.any(|name| self.has_foreign_file(&format!("{path}/{name}"), made));
        }
        let own = made.get(path).map(|file| &file.kind);
        let local = self.local(path, own);
        !local.equals(own) && !matches!(local.writer(), None | Some(EntryWriter::SameJob))
    }

    /// Whether `path` is or has a file that was fetched from a later job.
    pub(super) fn has_later_result(&self, path: &str) -> bool {
        let is_later = |path: &str| self.local(path, None).writer() == Some(EntryWriter::LaterJob);
        let mut below = self.record.below(path).filter(|(_, file)| file.order > self.order);
        self.record.get(path).is_some_and(|file| file.order > self.order && is_later(path))
            || below.any(|(path, _)| is_later(path))
    }

    /// Puts the job's file `path` at `other`, in a unit that has another name.
    pub(super) fn put_in_unit(
        &mut self,
        path: &str,
        other: &str,
        made: &FileKind,
        new: &Path,
        all: &Manifest,
    ) -> io::Result<()> {
        self.provide(path, made, new)?;
        self.put(other, made, new, all)
    }
}

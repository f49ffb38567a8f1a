//! Keeps the directories together that a job has created. `proto::directory::units` has the rule.

use std::collections::BTreeMap;

use proto::Manifest;
use proto::checkpoint::moves::ancestors;
use proto::directory::units::{Unit, UnitPlace, units};
use proto::directory::{EntryWriter, FETCHED_MARK, LocalEntry, is_in_repository};
use proto::model::blob::FileKind;
use proto::version::is_within;

use crate::{MergedDirectory, Merger};

/// The paths whose files do not get their own names, with their other names. `None`: they are not fetched.
#[derive(Default)]
pub(crate) struct Detours(BTreeMap<String, Option<String>>);

impl Detours {
    /// Where the job's `path` belongs in the user's directory.
    pub(crate) fn path_of(&self, path: &str) -> Option<String> {
        match ancestors(path).chain([path]).find_map(|above| self.0.get_key_value(above)) {
            Some((above, other)) => other.as_ref().map(|other| format!("{other}{}", &path[above.len()..])),
            None => Some(path.to_owned()),
        }
    }
}

impl<D: MergedDirectory> Merger<D> {
    fn add_detour(&mut self, detours: &mut Detours, path: &str) {
        let other = self.other_name(path);
        self.note_conflict(path, &format!("has the files of another run and stays; the job's version is {other}"));
        detours.0.insert(path.to_owned(), Some(other));
    }

    /// For a declared path that has the result of a later job.
    pub(crate) fn add_superseded(&mut self, detours: &mut Detours, path: &str) {
        if self.is_requested {
            self.add_detour(detours, path);
        } else {
            self.overlaps.superseded.push(path.to_owned());
            detours.0.insert(path.to_owned(), None);
        }
    }

    fn other_name(&self, path: &str) -> String {
        format!("{path}.fnode-{}", self.tag)
    }

    /// The units that go beside their places.
    pub(crate) fn detours(&mut self, made: &Manifest) -> Detours {
        self.detours_if(made, |merge, unit| merge.look_at(unit, made).is_taken())
    }

    /// For a part of the job's files. A named file gets its name, unless another run has taken the same number.
    pub(crate) fn detours_of_named(&mut self, made: &Manifest) -> Detours {
        self.detours_if(made, |merge, unit| {
            unit.numbered.iter().any(|dir| {
                // Elsewhere, the first files of this job may have come without a record.
                merge.has_foreign_file(dir, made)
                    && (merge.results_of_others(dir).next().is_some() || merge.is_submitted_directory())
            })
        })
    }

    fn detours_if(&mut self, made: &Manifest, is_taken: impl Fn(&Self, &Unit<'_>) -> bool) -> Detours {
        let mut detours = Detours::default();
        for unit in units(&self.given, made) {
            let is_declared = self.declared.iter().any(|it| is_within(unit.path, it) || is_within(it, unit.path));
            if is_declared || is_in_repository(unit.path) || self.obstacle(unit.path).is_some() {
                continue;
            }
            if self.is_directory(unit.path) && (self.is_directory(&self.other_name(unit.path)) || is_taken(self, &unit))
            {
                self.add_detour(&mut detours, unit.path);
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
    fn results_of_others<'a>(&'a self, dir: &str) -> impl Iterator<Item = &'a String> + use<'a, D> {
        let others = self.record.below(dir).filter(|(_, file)| file.job != self.tag);
        others.map(|(path, _)| path).filter(|path| self.is_file(path))
    }

    /// Whether `path` is or has a file that is not from this job.
    fn has_foreign_file(&self, path: &str, made: &Manifest) -> bool {
        if self.is_directory(path) {
            let names = self.directory.names(path, usize::MAX).unwrap_or_default();
            return !names.iter().any(|name| name == FETCHED_MARK)
                && names.iter().any(|name| self.has_foreign_file(&format!("{path}/{name}"), made));
        }
        let own = made.get(path).map(|file| &file.kind);
        let local = self.local(path, own);
        !local.equals(own) && !matches!(local.writer(), None | Some(EntryWriter::SameJob))
    }

    /// Whether `path` is or has a file that was fetched from a later job.
    pub(crate) fn has_later_result(&self, path: &str) -> bool {
        let is_later = |path: &str| self.local(path, None).writer() == Some(EntryWriter::LaterJob);
        let mut below = self.record.below(path).filter(|(_, file)| file.order > self.order);
        self.record.get(path).is_some_and(|file| file.order > self.order && is_later(path))
            || below.any(|(path, _)| is_later(path))
    }
}

//! Clears the paths that a job declares with `writes`, because its results replace them whole.

use std::io;

use proto::Manifest;
use proto::directory::{FETCHED_MARK, LocalEntry, is_in_repository};
use proto::model::blob::FileKind;

use crate::units::Detours;
use crate::{Change, DiskEntry, MergedDirectory, Merger, has_path};

/// A wrong declaration must not cost the user a file.
const REPLACED: &str = ".fnode-replaced";

/// What a declared path has lost.
#[derive(Default)]
struct RetiredFiles {
    /// Results of earlier jobs, which still have them.
    removed: Vec<String>,
    has_moved: bool,
}

impl<D: MergedDirectory> Merger<D> {
    pub(crate) fn clear_declared(&mut self, made: &Manifest, detours: &mut Detours) {
        for path in self.declared.clone().iter().filter(|path| has_path(made, path)) {
            if self.has_later_result(path) {
                self.add_superseded(detours, path);
                continue;
            }
            let mut retired = RetiredFiles::default();
            let result = self.retire(path, made, &mut retired);
            self.note_failure(path, result);
            self.name_retired(path, &retired);
        }
    }

    /// Removes the earlier results at a declared path, and moves other old files into [`REPLACED`].
    fn retire(&mut self, path: &str, made: &Manifest, retired: &mut RetiredFiles) -> io::Result<()> {
        if self.obstacle(path).is_some() || is_in_repository(path) {
            return Ok(());
        }
        if self.is_directory(path) {
            for name in self.directory.names(path, usize::MAX)? {
                self.retire(&format!("{path}/{name}"), made, retired)?;
            }
            self.remove_if_empty(path);
            return Ok(());
        }
        let new = made.get(path).map(|file| &file.kind);
        let local = self.local(path, new);
        if local.is_outdated_result() {
            if new.is_none() {
                self.directory.apply(Change::Remove { path: path.to_owned() })?;
                retired.removed.push(path.to_owned());
            }
            return Ok(());
        }
        let is_link = matches!(self.entry(path), Some(DiskEntry::Link { .. }));
        let is_old = matches!(local, LocalEntry::Present { is_older_than_job: true, .. })
            || (is_link && made.below(path).is_empty());
        if !is_old || local.equals(new) {
            return Ok(());
        }
        let to = self.free_name(&format!("{REPLACED}/{}/{path}", self.tag), &FileKind::EmptyDirectory);
        self.directory.apply(Change::Rename { path: path.to_owned(), to })?;
        if !std::mem::replace(&mut retired.has_moved, true) {
            for name in [FETCHED_MARK, ".gitignore"] {
                self.directory.apply(Change::IgnoreAll { path: format!("{REPLACED}/{name}") })?;
            }
        }
        Ok(())
    }

    fn name_retired(&mut self, path: &str, retired: &RetiredFiles) {
        if let Some(first) = retired.removed.iter().min() {
            let others = retired.removed.len() - 1;
            let more = if others > 0 { format!(" and {others} more") } else { String::new() };
            let remedy = "fnode job get brings the results of an earlier job back";
            self.notes.push(format!("removed {first}{more}, because the job replaces {path} whole; {remedy}"));
        }
        if retired.has_moved {
            self.notes.push(format!("the earlier files of {path} are now in {REPLACED}/{}", self.tag));
        }
    }
}

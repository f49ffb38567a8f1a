//! Merges the files that the user has named into a directory that is in use, also while their job runs.

use std::io;

use api::blob::OutputTimes;
use proto::directory::{EntryWriter, FetchAction, LocalEntry, has_same_content, is_in_repository};
use proto::model::blob::FileKind;
use proto::{Manifest, ManifestFile};

use crate::{MergedDirectory, Merger};

impl<D: MergedDirectory> Merger<D> {
    /// Moves the chosen files in, so that none replaces an edit. Returns the others, which may replace what is in their way.
    pub fn apply_named(&mut self, made: &Manifest, times: Option<&OutputTimes>) -> Vec<String> {
        self.plan_times(made, times);
        let detours = self.detours_of_named(made);
        let mut left = Vec::new();
        for ManifestFile { path, kind } in &made.files {
            let other = detours.path_of(path).unwrap_or_else(|| path.clone());
            let is_done = if is_in_repository(path) && self.entry(".git").is_some() {
                Ok(true)
            } else if *kind == FileKind::EmptyDirectory {
                Ok(false)
            } else if other == *path {
                self.put_named(path, kind)
            } else {
                self.put(path, &other, kind, made).map(|()| true)
            };
            match is_done {
                Ok(true) => {}
                Ok(false) => left.push(path.clone()),
                Err(error) => self.failures.push((path.clone(), error)),
            }
        }
        self.date_folders();
        left
    }

    /// Returns false if it has left the file to the caller.
    fn put_named(&mut self, path: &str, made: &FileKind) -> io::Result<bool> {
        let local = self.local(path, Some(made));
        if self.append(path, path, made, &local)? {
            return Ok(true);
        }
        let is_given = self.given(path).is_some();
        // The user may have named a file that the job has not written.
        let is_unchanged = self.given(path).is_some_and(|given| has_same_content(given, made));
        let is_other = is_unchanged && !local.equals(Some(made));
        match if is_other { FetchAction::Skip } else { local.action(self.given(path), made) } {
            FetchAction::Skip | FetchAction::PutBeside if is_given && local != LocalEntry::Absent => {
                return self.put_beside(path, path, made, &local).map(|()| true);
            }
            _ if self.obstacle(path).is_some() || self.is_directory(path) => return Ok(false),
            FetchAction::PutBeside | FetchAction::Displace
                if local.writer() == Some(EntryWriter::User) && self.record.get(path).is_some() =>
            {
                self.displace(path, path, made, "was changed here, and you have asked for the job's version")?;
            }
            _ => self.replace(path, path, made)?,
        }
        if !is_unchanged {
            self.note_fetched(path, made, &local);
        }
        Ok(true)
    }
}

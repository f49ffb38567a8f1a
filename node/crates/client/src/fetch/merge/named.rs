//! Fetches the files that the user has named into a directory that is in use, also while their job runs.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use proto::checkpoint::moves::ancestors;
use proto::directory::{EntryWriter, FetchAction, LocalEntry, has_same_content, is_in_repository};
use proto::model::blob::{FileKind, os_path};
use proto::{Manifest, ManifestFile};

use super::{Merge, read_kind};
use crate::fetch::mover::Mover;
use crate::fetch::place::{Aside, is_directory};

impl Merge {
    /// Moves the chosen files in, so that none replaces an edit. What is left in `aside` may replace what is in its way.
    pub fn protect<'a>(&mut self, paths: impl Iterator<Item = &'a str>, aside: &Aside) -> io::Result<()> {
        let staged = aside.files();
        let read = |path: &str| {
            let kind = read_kind(&staged.join(os_path(path)), |_| true).filter(|it| *it != FileKind::EmptyDirectory)?;
            Some(ManifestFile { path: path.to_owned(), kind })
        };
        let files = BTreeSet::from_iter(paths).into_iter().filter_map(read).collect();
        let made = Manifest { files, removed: Vec::new() };
        self.begin_turn(&made);
        self.mover = Mover::out_of(aside);
        let detours = self.detours_of_named(&made);
        let mut changed = BTreeSet::<PathBuf>::from([self.place(".")]);
        for ManifestFile { path, kind } in &made.files {
            let new = staged.join(os_path(path));
            let other = detours.path_of(path).unwrap_or_else(|| path.clone());
            let is_done = if is_in_repository(path) && self.place(".git").exists() {
                true
            } else if other == *path {
                self.put_named(path, kind, &new)?
            } else {
                self.put(&other, kind, &new, &made).map(|()| true)?
            };
            if is_done && new.symlink_metadata().is_ok() {
                fs::remove_file(new)?;
            }
            // This ends at the first directory that is not empty.
            let _ = ancestors(path).rev().try_for_each(|dir| fs::remove_dir(staged.join(os_path(dir))));
            changed.extend(ancestors(&other).map(|dir| self.place(dir)));
        }
        self.mover = Mover::default();
        job_files::sync_paths(&self.root, &Vec::from_iter(changed))?;
        std::mem::take(&mut self.record).save(&self.root);
        Ok(())
    }

    /// Returns false if it has left the file to the caller.
    fn put_named(&mut self, path: &str, made: &FileKind, new: &Path) -> io::Result<bool> {
        let local = self.local(path, Some(made));
        if self.append(path, made, new, &local)? {
            return Ok(true);
        }
        let is_given = self.given(path).is_some();
        // The user may have named a file that the job has not written.
        let is_unchanged = self.given(path).is_some_and(|given| has_same_content(given, made));
        let is_other = is_unchanged && !local.equals(Some(made));
        match if is_other { FetchAction::Skip } else { local.action(self.given(path), made) } {
            FetchAction::Skip | FetchAction::PutBeside if is_given && local != LocalEntry::Absent => {
                return self.put_beside(path, made, new, &local).map(|()| true);
            }
            _ if self.obstacle(path).is_some() || is_directory(&self.place(path)) => return Ok(false),
            FetchAction::PutBeside | FetchAction::Displace
                if local.writer() == Some(EntryWriter::User) && self.record.get(path).is_some() =>
            {
                self.displace(path, made, new, "was changed here, and you have asked for the job's version")?;
            }
            // The caller tries again, and reports the error without stopping the other files.
            _ if self.replace(path, made, new).is_err() => return Ok(false),
            _ => {}
        }
        if !is_unchanged {
            self.note_fetched(path, made, &local);
        }
        Ok(true)
    }
}

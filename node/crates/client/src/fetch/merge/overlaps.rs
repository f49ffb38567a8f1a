//! Decides between the files of jobs that have run at the same time, and says which of them have their places.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use proto::Manifest;
use proto::directory::units::is_next_file;
use proto::directory::{EntryWriter, FetchAction, LocalEntry, has_same_content};
use proto::model::blob::{FileKind, os_path};

use super::Merge;
use super::appends::extends;
use crate::report;
use crate::report::clean;

#[derive(Default)]
pub(super) struct Overlaps {
    /// The tags of the jobs that have changed a file which this job has changed, too.
    rivals: BTreeSet<String>,
    /// The files that keep the result of a later job.
    pub(super) superseded: Vec<String>,
    /// The files whose earlier results have arrived while this job ran, and are replaced.
    pub(super) overtaken: Vec<String>,
    /// The tags of the jobs of those results.
    pub(super) overtaken_jobs: BTreeSet<String>,
    /// The files with [`FetchAction::Yield`].
    pub(super) yielded: Vec<String>,
    /// The files with [`FetchAction::Prevail`].
    pub(super) prevailed: Vec<String>,
}

fn listed<T: AsRef<str>>(paths: &[T]) -> Option<String> {
    let (first, others) = paths.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(clean(first.as_ref(), &[]) + &more)
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

impl Merge {
    /// Call it before any file is moved. `staged` has the downloaded ones. Rows in a shared table make no rivals.
    pub(super) fn find_rivals(&mut self, made: &Manifest, staged: &Path) {
        let rival_at = |path: &str, own: Option<&FileKind>| {
            let other = self.record.get(path).filter(|it| it.job != self.tag && it.kind.is_some())?;
            let is_no_change = |given| {
                other.is(Some(given))
                    || own.is_some_and(|own| has_same_content(given, own))
                    || extends(&staged.join(os_path(path)), path, given).is_ok_and(|is_appended| is_appended)
            };
            (!self.given(path).is_some_and(is_no_change)).then(|| other.job.clone())
        };
        let written = made.files.iter().filter_map(|file| rival_at(&file.path, Some(&file.kind)));
        self.overlaps.rivals = written.chain(made.removed.iter().filter_map(|path| rival_at(path, None))).collect();
    }

    /// The rule for whole files, with two exceptions. A file with the next free number replaces none of another job. A job
    /// that has written the bytes which it got takes nobody's added rows.
    pub(super) fn action_among_runs(
        &self,
        path: &str,
        made: &FileKind,
        new: &Path,
        local: &LocalEntry,
        all: &Manifest,
    ) -> io::Result<FetchAction> {
        let Some(given) = self.given(path) else {
            let is_of_other = matches!(local.writer(), Some(EntryWriter::EarlierJob | EntryWriter::LaterJob));
            let keeps_both = is_of_other && !local.equals(Some(made)) && is_next_file(&self.given, all, path);
            return Ok(if keeps_both { FetchAction::PutBeside } else { local.action(None, made) });
        };
        let are_rivals = match local {
            LocalEntry::Absent => !self.overlaps.rivals.is_empty(),
            LocalEntry::Present { .. } => {
                self.record.get(path).is_some_and(|it| self.overlaps.rivals.contains(&it.job))
            }
        };
        Ok(match local.action_beside_job(given, made, are_rivals) {
            FetchAction::Replace | FetchAction::Yield
                if has_same_content(given, made) && extends(&self.place(path), path, given)? =>
            {
                FetchAction::Skip
            }
            FetchAction::Superseded | FetchAction::Prevail
                if local.equals(Some(given)) && extends(new, path, given)? =>
            {
                FetchAction::Replace
            }
            action => action,
        })
    }

    pub(super) fn name_overlaps(&self, job: &str) {
        let Overlaps { superseded, overtaken, overtaken_jobs, yielded, prevailed, .. } = &self.overlaps;
        let get = format!("for this job's, use: fnode job get {job}");
        if let Some(paths) = listed(superseded) {
            let own = self.neighbours(superseded, |job| job == self.tag);
            let own = own.map(|own| format!(", beside {own} of this job")).unwrap_or_default();
            report::note(&format!("a later job has written {paths}, and its result stays{own}; {get}"));
        }
        if let Some(paths) = listed(overtaken) {
            let left = self.neighbours(overtaken, |job| overtaken_jobs.contains(job));
            let left = left.map(|left| format!("; {left} here is still from that job")).unwrap_or_default();
            report::note(&format!(
                "an earlier job has also written {paths}; its result is replaced here, but stays with that job{left}"
            ));
        }
        if let Some(paths) = listed(yielded) {
            report::note(&format!(
                "the job has left {paths} with the bytes that it got, so the new result of another job stays; {get}"
            ));
        }
        if let Some(paths) = listed(prevailed) {
            report::note(&format!(
                "a later job has left {paths} with the bytes that it got, so this job's result is here"
            ));
        }
    }

    /// The new results of some jobs in the directories of `paths`.
    fn neighbours(&self, paths: &[String], is_wanted: impl Fn(&str) -> bool) -> Option<String> {
        let directories: BTreeSet<&str> = paths.iter().map(|path| directory_of(path)).collect();
        let found = self.record.all().filter(|(path, file)| {
            is_wanted(&file.job)
                && directories.contains(directory_of(path))
                && file.base.is_some()
                && !file.is(self.given(path))
                && self.place(path).symlink_metadata().is_ok()
        });
        listed(&Vec::from_iter(found.map(|(path, _)| path)))
    }
}

//! Decides between the files of jobs that have run at the same time, and says which of them have their places.

use std::collections::BTreeSet;
use std::io;

use proto::Manifest;
use proto::directory::appending::is_named_like_table;
use proto::directory::units::is_next_file;
use proto::directory::{EntryWriter, FetchAction, LocalEntry, has_same_content};
use proto::model::blob::FileKind;

use crate::{MergedDirectory, Merger, Side};

#[derive(Default)]
pub(crate) struct Overlaps {
    /// The tags of the jobs that have changed a file which this job has changed, too.
    rivals: BTreeSet<String>,
    /// The files that keep the result of a later job.
    pub(crate) superseded: Vec<String>,
    /// The files whose earlier results have arrived while this job ran, and are replaced.
    pub(crate) overtaken: Vec<String>,
    /// The tags of the jobs of those results.
    pub(crate) overtaken_jobs: BTreeSet<String>,
    /// The files with [`FetchAction::Yield`].
    pub(crate) yielded: Vec<String>,
    /// The files with [`FetchAction::Prevail`].
    pub(crate) prevailed: Vec<String>,
}

fn listed<T: AsRef<str>>(paths: &[T]) -> Option<String> {
    let (first, others) = paths.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(first.as_ref().to_owned() + &more)
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

impl<D: MergedDirectory> Merger<D> {
    /// Call it before any file is moved.
    pub(crate) fn find_rivals(&mut self, made: &Manifest) {
        let written = made.files.iter().filter_map(|file| self.rival_at(&file.path, Some(&file.kind)));
        let removed = made.removed.iter().filter_map(|path| self.rival_at(path, None));
        self.overlaps.rivals = written.chain(removed).collect();
    }

    /// The other job that has changed `path`, if this job has changed it to `own`. Two jobs that each append a row to
    /// `results.csv` are no rivals: the file gets both rows.
    fn rival_at(&self, path: &str, own: Option<&FileKind>) -> Option<String> {
        let other = self.record.get(path).filter(|it| it.job != self.tag && it.kind.is_some())?;
        let is_no_change = self.given(path).is_some_and(|given| {
            other.is(Some(given))
                || own.is_some_and(|own| has_same_content(given, own))
                || self.extends(Side::Job, path, given).is_ok_and(|is_appended| is_appended)
        });
        (!is_no_change).then(|| other.job.clone())
    }

    /// The rule for whole files, with two exceptions. A file with the next free number replaces none of another job. A job
    /// that has written the bytes which it got takes nobody's added rows.
    pub(crate) fn action_among_runs(
        &self,
        from: &str,
        path: &str,
        made: &FileKind,
        local: &LocalEntry,
        all: &Manifest,
    ) -> io::Result<FetchAction> {
        let Some(given) = self.given(path) else {
            let is_of_other = matches!(local.writer(), Some(EntryWriter::EarlierJob | EntryWriter::LaterJob));
            let keeps_both = is_of_other && !local.equals(Some(made)) && is_next_file(&self.given, all, path);
            return Ok(if keeps_both { FetchAction::PutBeside } else { local.action(None, made) });
        };
        let are_rivals = match local {
            LocalEntry::Absent if self.follows_jobs => return Ok(FetchAction::Replace),
            LocalEntry::Absent => !self.overlaps.rivals.is_empty(),
            LocalEntry::Present { .. } => {
                self.record.get(path).is_some_and(|it| self.overlaps.rivals.contains(&it.job))
            }
        };
        Ok(match local.action_beside_job(given, made, are_rivals) {
            FetchAction::Replace | FetchAction::Yield
                if has_same_content(given, made) && self.extends(Side::User, path, given)? =>
            {
                FetchAction::Skip
            }
            FetchAction::Superseded | FetchAction::Prevail
                if local.equals(Some(given)) && self.extends(Side::Job, from, given)? =>
            {
                FetchAction::Replace
            }
            action => action,
        })
    }

    /// Whether this job and another one have each begun a table at `path`. Nothing shows whether they have appended to it,
    /// so both versions stay.
    pub(crate) fn is_table_of_two_jobs(&self, path: &str, made: &FileKind, local: &LocalEntry) -> bool {
        let is_unseen = matches!(
            local,
            LocalEntry::Present {
                is_older_than_job: false,
                writer: EntryWriter::EarlierJob | EntryWriter::LaterJob,
                ..
            }
        );
        is_unseen && is_named_like_table(path) && self.given(path).is_none() && !local.equals(Some(made))
    }

    pub(crate) fn name_overlaps(&mut self) {
        let (job, mut notes) = (&self.job, Vec::new());
        let Overlaps { superseded, overtaken, overtaken_jobs, yielded, prevailed, .. } = &self.overlaps;
        let get = format!("for this job's, use: fnode job get {job}");
        if let Some(paths) = listed(superseded) {
            let own = self.neighbours(superseded, |job| job == self.tag);
            let own = own.map(|own| format!(", beside {own} of this job")).unwrap_or_default();
            notes.push(format!("a later job has written {paths}, and its result stays{own}; {get}"));
        }
        if let Some(paths) = listed(overtaken) {
            let left = self.neighbours(overtaken, |job| overtaken_jobs.contains(job));
            let left = left.map(|left| format!("; {left} here is still from that job")).unwrap_or_default();
            notes.push(format!(
                "an earlier job has also written {paths}; its result is replaced here, but stays with that job{left}"
            ));
        }
        if let Some(paths) = listed(yielded) {
            notes.push(format!(
                "the job has left {paths} with the bytes that it got, so the new result of another job stays; {get}"
            ));
        }
        if let Some(paths) = listed(prevailed) {
            notes
                .push(format!("a later job has left {paths} with the bytes that it got, so this job's result is here"));
        }
        self.notes.extend(notes);
    }

    /// The new results of some jobs in the directories of `paths`.
    fn neighbours(&self, paths: &[String], is_wanted: impl Fn(&str) -> bool) -> Option<String> {
        let directories: BTreeSet<&str> = paths.iter().map(|path| directory_of(path)).collect();
        let found = self.record.all().filter(|(path, file)| {
            is_wanted(&file.job)
                && directories.contains(directory_of(path))
                && file.base.is_some()
                && !file.is(self.given(path))
                && self.entry(path).is_some()
        });
        listed(&Vec::from_iter(found.map(|(path, _)| path)))
    }
}

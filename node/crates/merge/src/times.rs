//! Chooses the modification times of fetched files and folders. The rule is `proto::directory::times::FetchClock`.

use std::collections::BTreeMap;

use api::blob::OutputTimes;
use proto::Manifest;
use proto::checkpoint::moves::ancestors;
use proto::directory::times::{FetchClock, folders};
use proto::model::blob::FileKind;

use crate::{Change, MergedDirectory, Merger};

/// The times that the outputs of a job get in a directory in which the user works, in nanoseconds.
#[derive(Default)]
pub(crate) struct FetchTimes {
    files: BTreeMap<String, i64>,
    folders: BTreeMap<String, i64>,
    /// The folders of the user that have changed, each with the time of the job's folder whose files it has got.
    changed: BTreeMap<String, i64>,
}

impl<D: MergedDirectory> Merger<D> {
    /// Call it before the directory is changed. `listed` has the times that the outputs had in their job.
    pub(crate) fn plan_times(&mut self, made: &Manifest, listed: Option<&OutputTimes>) {
        let now = self.directory.now_ns();
        let unknown = OutputTimes { started_unix_ns: now, ended_unix_ns: now, ..OutputTimes::default() };
        let listed = listed.unwrap_or(&unknown);
        let mut times = listed.paths.clone();
        for file in &made.files {
            // Such a file is of an earlier attempt, or of another rank.
            times.entry(file.path.clone()).or_insert(listed.started_unix_ns);
        }
        let clock = FetchClock::new(self.submitted_ns(), listed.newest_submitted_unix_ns, now);
        clock.date(&mut times, listed.started_unix_ns..=listed.ended_unix_ns, self.first_unseen_edit(made, &clock));
        let empty = made.files.iter().filter(|file| file.kind == FileKind::EmptyDirectory).map(|file| &*file.path);
        for folder in folders(made).into_iter().chain(empty) {
            let Some(&time) = times.get(folder) else { continue };
            let edited = self.directory.modified_ns(folder).filter(|&own| clock.is_unseen_edit(own, false));
            self.times.folders.insert(folder.to_owned(), edited.map_or(time, |own| own.max(time)));
        }
        self.times.files = times;
    }

    pub fn submitted_ns(&self) -> i64 {
        i64::try_from(self.submitted_unix_ms).unwrap_or(i64::MAX).saturating_mul(1_000_000)
    }

    /// The results of other jobs are no edits, unless this job got their paths.
    fn first_unseen_edit(&self, made: &Manifest, clock: &FetchClock) -> Option<i64> {
        // Nobody looks for edits in a directory that has no sources of the job.
        if self.declared.is_empty() && !self.is_submitted_directory() {
            return None;
        }
        // If the directory cannot be listed, any file may have been edited. An old time only costs a build.
        let Ok(newer) = self.directory.modified_after(clock.seen_until()) else { return Some(clock.earliest_edit()) };
        let edits = newer.into_iter().filter(|(path, time)| {
            let is_given = self.given(path).is_some();
            let is_result = made.get(path).is_some() || (!is_given && self.record.get(path).is_some());
            clock.is_unseen_edit(*time, is_given) && !is_result
        });
        edits.map(|(_, time)| time).min()
    }

    /// Notes that the job's entry `from` takes the place `path`. Returns its time.
    pub(crate) fn arrive(&mut self, from: &str, path: &str) -> i64 {
        for (of_job, of_user) in ancestors(from).chain([from]).zip(ancestors(path).chain([path])) {
            if let Some(&time) = self.times.folders.get(of_job) {
                self.times.changed.insert(of_user.to_owned(), time);
            }
        }
        self.times.files.get(from).copied().unwrap_or_else(|| self.directory.now_ns())
    }

    /// Call it when the files are in place.
    pub(crate) fn date_folders(&mut self) {
        for (path, modified_ns) in std::mem::take(&mut self.times.changed) {
            if self.obstacle(&path).is_none() && self.is_directory(&path) {
                let dated = self.directory.apply(Change::SetTime { path: path.clone(), modified_ns });
                self.note_failure(&path, dated);
            }
        }
    }
}

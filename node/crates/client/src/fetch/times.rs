//! Gives fetched files and folders their modification times. The rule is `proto::directory::times::FetchClock`.

use std::collections::BTreeMap;
use std::path::Path;

use api::blob::{OutputTimes, Outputs};
use job_files::{Stamp, now_ns, set_modified_ns};
use proto::Manifest;
use proto::checkpoint::moves::ancestors;
use proto::directory::times::{FetchClock, folders};
use proto::model::blob::{FileKind, os_path};

/// The times that the outputs of a job get in a directory in which the user works, in nanoseconds.
#[derive(Default)]
pub(super) struct FetchTimes {
    files: BTreeMap<String, i64>,
    folders: BTreeMap<String, i64>,
    /// The folders of the user that have changed, each with the time of the job's folder whose files it has got.
    changed: BTreeMap<String, i64>,
}

impl FetchTimes {
    /// Call it before `root` is changed. The job has got `given` and has `made` its outputs. Without `given`, nobody
    /// looks for edits. `is_fetched` tells the results of other jobs, which are no edits unless this job got their paths.
    pub(super) fn plan(
        root: &Path,
        (given, made): (Option<&Manifest>, &Manifest),
        listed: Option<&OutputTimes>,
        submitted_unix_ms: u64,
        is_fetched: impl Fn(&str) -> bool,
    ) -> Self {
        let now = now_ns();
        let submitted_ns = nanoseconds(submitted_unix_ms);
        let unknown = OutputTimes { started_unix_ns: now, ended_unix_ns: now, ..OutputTimes::default() };
        let listed = listed.unwrap_or(&unknown);
        let mut times = listed.paths.clone();
        for file in &made.files {
            // Such a file is of an earlier attempt, or of another rank.
            times.entry(file.path.clone()).or_insert(listed.started_unix_ns);
        }
        let clock = FetchClock::new(submitted_ns, listed.newest_submitted_unix_ns, now);
        let is_result = |path: &str, is_given: bool| made.get(path).is_some() || (!is_given && is_fetched(path));
        let first_edit = given.and_then(|given| first_unseen_edit(root, given, &clock, is_result));
        clock.date(&mut times, listed.started_unix_ns..=listed.ended_unix_ns, first_edit);
        let empty = made.files.iter().filter(|file| file.kind == FileKind::EmptyDirectory).map(|file| &*file.path);
        let mut of_folders = BTreeMap::new();
        for folder in folders(made).into_iter().chain(empty) {
            let Some(&time) = times.get(folder) else { continue };
            let own = Stamp::at(&root.join(os_path(folder))).map(|stamp| stamp.mtime_ns);
            let edited = own.filter(|&own| clock.is_unseen_edit(own, false));
            of_folders.insert(folder.to_owned(), edited.map_or(time, |own| own.max(time)));
        }
        Self { files: times, folders: of_folders, changed: BTreeMap::new() }
    }

    /// Notes that the job's entry `from` takes the place `path`. Returns its time.
    pub(super) fn arrive(&mut self, from: &str, path: &str) -> i64 {
        for (of_job, of_user) in ancestors(from).chain([from]).zip(ancestors(path).chain([path])) {
            if let Some(&time) = self.folders.get(of_job) {
                self.changed.insert(of_user.to_owned(), time);
            }
        }
        self.files.get(from).copied().unwrap_or_else(now_ns)
    }

    /// Call it when the files are in place.
    pub(super) fn date_folders(&self, root: &Path) {
        for (path, &time) in &self.changed {
            if is_reached_directly(root, path) && is_directory(root, path) {
                touch(&root.join(os_path(path)), time);
            }
        }
    }
}

fn first_unseen_edit(
    root: &Path,
    given: &Manifest,
    clock: &FetchClock,
    is_result: impl Fn(&str, bool) -> bool,
) -> Option<i64> {
    // If the directory cannot be listed, any file may have been edited. An old time only costs a build.
    let Ok(newer) = blobs::modified_after(root, clock.seen_until()) else { return Some(clock.earliest_edit()) };
    let edits = newer.into_iter().filter(|(path, time)| {
        let is_given = given.get(path).is_some();
        clock.is_unseen_edit(*time, is_given) && !is_result(path, is_given)
    });
    edits.map(|(_, time)| time).min()
}

/// Gives the files in the new directory `root` the times that they had in their job.
pub(super) fn date_copy(root: &Path, outputs: &Outputs) {
    let Some(times) = &outputs.times else { return };
    let mut last_folder = "";
    for file in &outputs.files {
        let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let is_new_folder = folder != last_folder;
        if is_new_folder && !is_reached_directly(root, &file.path) {
            continue;
        }
        last_folder = folder;
        for path in ancestors(&file.path).filter(|_| is_new_folder).chain([file.path.as_str()]) {
            if let Some(&time) = times.paths.get(path) {
                touch(&root.join(os_path(path)), time);
            }
        }
    }
}

/// The times that `files` have in `root`, for a job that may still run.
pub(super) fn of_copy(root: &Path, files: &Manifest, submitted_unix_ms: u64) -> OutputTimes {
    let mut paths = BTreeMap::new();
    for file in &files.files {
        paths.extend(Stamp::at(&root.join(os_path(&file.path))).map(|stamp| (file.path.clone(), stamp.mtime_ns)));
    }
    let started_unix_ns = nanoseconds(submitted_unix_ms);
    OutputTimes { paths, started_unix_ns, ended_unix_ns: i64::MAX, newest_submitted_unix_ns: None }
}

pub(super) fn touch(path: &Path, unix_ns: i64) {
    // Only its owner may set the time of a file.
    let _ = set_modified_ns(path, unix_ns);
}

fn nanoseconds(unix_ms: u64) -> i64 {
    i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_mul(1_000_000)
}

fn is_directory(root: &Path, path: &str) -> bool {
    super::place::is_directory(&root.join(os_path(path)))
}

/// Whether `path` lies in `root`, and no link is on the way.
fn is_reached_directly(root: &Path, path: &str) -> bool {
    path.split('/').all(|name| !["", ".."].contains(&name)) && ancestors(path).all(|above| is_directory(root, above))
}

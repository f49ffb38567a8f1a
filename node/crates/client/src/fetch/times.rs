//! Gives copied files and folders the modification times that they had in their job. A merge changes these times.

use std::collections::BTreeMap;
use std::path::Path;

use api::blob::{OutputTimes, Outputs};
use job_files::{Stamp, set_modified_ns};
use proto::Manifest;
use proto::checkpoint::moves::ancestors;
use proto::model::blob::os_path;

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
pub(super) fn of_copy(root: &Path, files: &Manifest, started_unix_ns: i64) -> OutputTimes {
    let mut paths = BTreeMap::new();
    for file in &files.files {
        paths.extend(Stamp::at(&root.join(os_path(&file.path))).map(|stamp| (file.path.clone(), stamp.mtime_ns)));
    }
    OutputTimes { paths, started_unix_ns, ended_unix_ns: i64::MAX, newest_submitted_unix_ns: None }
}

pub(super) fn touch(path: &Path, unix_ns: i64) {
    // Only its owner may set the time of a file.
    let _ = set_modified_ns(path, unix_ns);
}

fn is_directory(root: &Path, path: &str) -> bool {
    super::place::is_directory(&root.join(os_path(path)))
}

/// Whether `path` lies in `root`, and no link is on the way.
fn is_reached_directly(root: &Path, path: &str) -> bool {
    path.split('/').all(|name| !["", ".."].contains(&name)) && ancestors(path).all(|above| is_directory(root, above))
}

//! Finds the changed entries in the directory of a job that has no watch, with one look at each entry.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use job_files::{JobDirectory, Stamp};
use proto::Manifest;
use proto::model::blob::{FileKind, os_path, path_text};

use crate::directories::stat_cache::StatCache;
use crate::directories::watch::{Touch, TouchedPaths, joined, parent};
use crate::threads::in_parallel;

const DIRECTORIES_PER_THREAD: usize = 32;

/// The paths below `root` that may differ from the `files` with these `stamps`. Unlike a watch, it reports no reads.
pub(super) fn differences(root: &Path, files: &Manifest, stamps: &StatCache) -> TouchedPaths {
    let opened = JobDirectory::open(root).ok().filter(|_| job_files::times_show_writes(root));
    let Some(root) = opened else { return TouchedPaths::everything() };
    let folders = entries_by_folder(files);
    let compare = |&(&folder, expected): &(&&str, &BTreeSet<&str>)| {
        let Ok(entries) = root.entries(&os_path(folder)) else { return vec![(folder.to_owned(), Touch::Replaced)] };
        let (mut touched, mut missing) = (Vec::new(), expected.clone());
        for (name, meta) in entries {
            let path = joined(folder, &path_text(Path::new(&name)));
            match (missing.remove(path.as_str()), meta) {
                (true, Ok(meta)) if meta.is_file() && stamps.stamp(&path) == Some(&Stamp::of(&meta)) => {}
                (true, Ok(meta)) if meta.is_dir() && folders.contains_key(path.as_str()) => {
                    touched.extend((meta.mode() & 0o7777 != 0o755).then_some((path, Touch::Used)));
                }
                _ => touched.push((path, Touch::Replaced)),
            }
        }
        touched.extend(missing.into_iter().map(|path| (path.to_owned(), Touch::Replaced)));
        touched
    };
    let mut all = TouchedPaths::default();
    let Ok(()) = in_parallel(&Vec::from_iter(&folders), DIRECTORIES_PER_THREAD, compare, |_, touched| {
        touched.into_iter().for_each(|(path, touch)| all.add(path, touch));
        Ok::<_, Infallible>(())
    });
    all
}

/// The paths of the files and folders in each folder. The top has the empty path.
fn entries_by_folder(files: &Manifest) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut folders = BTreeMap::from([("", BTreeSet::new())]);
    for file in &files.files {
        let mut path = file.path.as_str();
        if file.kind == FileKind::EmptyDirectory {
            folders.entry(path).or_default();
        }
        while !path.is_empty() && folders.entry(parent(path)).or_default().insert(path) {
            path = parent(path);
        }
    }
    folders
}

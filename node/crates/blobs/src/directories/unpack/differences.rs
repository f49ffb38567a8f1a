//! Finds the changed entries in the directory of a job that has no watch, with one look at each entry.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use job_files::{JobDirectory, Stamp};
use proto::model::blob::{FileKind, os_path, path_text};
use proto::{Manifest, ManifestFile};

use crate::directories::stat_cache::StatCache;
use crate::directories::watch::{Touch, TouchedPaths, joined, parent};
use crate::threads::in_parallel;

const DIRECTORIES_PER_THREAD: usize = 32;

/// What an entry is if nobody has changed it.
#[derive(Clone, Copy)]
enum Expected<'a> {
    Folder,
    File(&'a ManifestFile, &'a Stamp),
    /// A link, or a file without a stamp.
    Other,
}

/// The names and the entries in each folder. The top has the empty path.
type EntriesByFolder<'a> = HashMap<&'a str, Vec<(&'a str, Expected<'a>)>>;

/// The paths below `root` that may differ from the `files` with these `stamps`. Unlike a watch, it reports no reads.
/// A file with the right stamp is also reported unless it passes `check`.
pub(super) fn differences(
    root: &Path,
    files: &Manifest,
    stamps: &StatCache,
    check: impl Fn(&ManifestFile, &Metadata) -> bool + Sync,
) -> TouchedPaths {
    let opened = JobDirectory::open(root).ok().filter(|_| job_files::times_show_writes(root));
    let Some(root) = opened else { return TouchedPaths::everything() };
    let compare = |(folder, expected): &(&str, Vec<(&str, Expected<'_>)>)| {
        let Ok(entries) = root.entries(&os_path(folder)) else { return vec![((*folder).to_owned(), Touch::Replaced)] };
        let (mut touched, mut missing) = (Vec::new(), HashMap::<_, _>::from_iter(expected.iter().copied()));
        for (name, meta) in entries {
            let name = path_text(Path::new(&name));
            match (missing.remove(name.as_str()), meta) {
                (Some(Expected::File(file, stamp)), Ok(meta))
                    if meta.is_file() && *stamp == Stamp::of(&meta) && check(file, &meta) => {}
                (Some(Expected::Folder), Ok(meta)) if meta.is_dir() => {
                    touched.extend((meta.mode() & 0o7777 != 0o755).then(|| (joined(folder, &name), Touch::Used)));
                }
                _ => touched.push((joined(folder, &name), Touch::Replaced)),
            }
        }
        touched.extend(missing.into_keys().map(|name| (joined(folder, name), Touch::Replaced)));
        touched
    };
    let (folders, mut all) = (Vec::from_iter(entries_by_folder(files, stamps)), TouchedPaths::default());
    let Ok(()) = in_parallel(&folders, DIRECTORIES_PER_THREAD, compare, |_, touched| {
        touched.into_iter().for_each(|(path, touch)| all.add(path, touch));
        Ok::<_, Infallible>(())
    });
    all
}

fn entries_by_folder<'a>(files: &'a Manifest, stamps: &'a StatCache) -> EntriesByFolder<'a> {
    let mut folders = HashMap::from([("", Vec::new())]);
    // Both lists are sorted.
    let mut stamps = stamps.stamps().peekable();
    for file in &files.files {
        while stamps.next_if(|(path, _)| *path < file.path.as_str()).is_some() {}
        let expected = match stamps.next_if(|(path, _)| *path == file.path) {
            _ if file.kind == FileKind::EmptyDirectory => {
                folders.insert(&file.path, Vec::new());
                Expected::Folder
            }
            Some((_, stamp)) => Expected::File(file, stamp),
            None => Expected::Other,
        };
        add(&mut folders, &file.path, expected);
    }
    folders
}

/// Also adds the folders above `path` that are new.
fn add<'a>(folders: &mut EntriesByFolder<'a>, path: &'a str, expected: Expected<'a>) {
    let (folder, name) = (parent(path), path.rsplit('/').next().unwrap_or(path));
    if let Some(entries) = folders.get_mut(folder) {
        return entries.push((name, expected));
    }
    folders.insert(folder, vec![(name, expected)]);
    add(folders, folder, Expected::Folder);
}

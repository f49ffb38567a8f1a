//! Uploads many small objects together. In a directory they share their syncs, which take longer than their writes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use proto::model::place::Place;

use super::error::{StorageError, Why};
use super::store::{Objects, key};

/// Number of requests to a cloud at the same time.
const REQUESTS_MAX: usize = 16;
/// Minimum number of files for each thread that writes them.
const FILES_PER_THREAD: usize = 16;
/// `object_store` does not list a file with such an ending, and gives it to its own unfinished uploads.
const UNFINISHED: &str = "#0";

impl Objects {
    /// Like [`Self::put`] for each path with its bytes. Nobody else may write these paths meanwhile.
    ///
    /// # Errors
    /// [`StorageError`]. Some of the objects may exist then, and each of those is complete.
    pub async fn put_all(&self, place: &Place, objects: Vec<(String, Vec<u8>)>) -> Result<(), StorageError> {
        let Some(root) = place.directory() else {
            let puts = stream::iter(objects).map(|(path, bytes)| async move { self.put(place, &path, bytes).await });
            return puts.buffer_unordered(REQUESTS_MAX).try_collect().await;
        };
        let above = objects.iter().map(|(path, _)| path.rsplit_once('/').map_or("", |(folder, _)| folder));
        // This refuses a folder that leads into the data directory of the node.
        BTreeSet::from_iter(above).into_iter().try_for_each(|folder| self.at(place, folder).map(drop))?;
        let written = tokio::task::spawn_blocking(move || write_all(&root, &objects)).await;
        written.unwrap_or_else(|error| Err(error.into())).map_err(|error| StorageError::new(place, Why::Disk(error)))
    }
}

/// A file gets its name only when its content is durable.
fn write_all(root: &Path, objects: &[(String, Vec<u8>)]) -> io::Result<()> {
    let names = Vec::from_iter(objects.iter().map(|(path, _)| root.join(key(path).as_ref())));
    let above = names.iter().flat_map(|name| name.ancestors().skip(1).take_while(|folder| folder.starts_with(root)));
    let folders = Vec::from_iter(BTreeSet::from_iter(above).into_iter().map(Path::to_owned));
    folders.iter().try_for_each(fs::create_dir_all)?;
    let unfinished = Vec::from_iter(names.iter().map(|name| unfinished_name(name)));
    let files = Vec::from_iter(unfinished.iter().zip(objects));
    let finish = || {
        let write = |(name, (_, bytes)): &(&PathBuf, &(String, Vec<u8>))| create(name)?.write_all(bytes);
        job_files::in_parallel(&files, FILES_PER_THREAD, write, |_, written| written)?;
        job_files::sync_paths(root, &unfinished)?;
        unfinished.iter().zip(&names).try_for_each(|(from, to)| fs::rename(from, to))
    };
    finish().inspect_err(|_| unfinished.iter().for_each(|name| job_files::remove_or_log(name)))?;
    job_files::sync_paths(root, &folders)
}

fn unfinished_name(name: &Path) -> PathBuf {
    let mut unfinished = name.as_os_str().to_owned();
    unfinished.push(UNFINISHED);
    unfinished.into()
}

/// Replaces what an interrupted upload has left, and follows no link.
fn create(name: &Path) -> io::Result<File> {
    match File::create_new(name) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(name).and_then(|()| File::create_new(name))
        }
        created => created,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Credentials;

    #[tokio::test]
    async fn a_directory_gets_all_objects_and_keeps_no_unfinished_one() {
        let dir = tempfile::tempdir().unwrap();
        let (root, home) = (dir.path().join("place"), dir.path().canonicalize().unwrap().join("home"));
        let place = Place::parse(&format!("file://{}", root.display())).unwrap();
        let objects = Objects::excluding(Credentials::default(), Some(home.clone()));
        [root.join("files/0"), home.clone()].iter().for_each(|folder| fs::create_dir_all(folder).unwrap());
        fs::write(root.join("files/0/0#0"), "left by a crash").unwrap();
        assert!(objects.list(&place, "files").await.unwrap().is_empty());

        let all = Vec::from_iter((0..100).map(|at| (format!("files/{}/{at}", at % 7), vec![at as u8; at])));
        objects.put_all(&place, all.clone()).await.unwrap();
        assert!(all.iter().all(|(path, bytes)| fs::read(root.join(path)).unwrap() == *bytes));
        assert!(!root.join("files/0/0#0").exists());

        std::os::unix::fs::symlink(&home, root.join("files/link")).unwrap();
        assert!(objects.put_all(&place, vec![("files/link/key".to_owned(), vec![1])]).await.is_err());
        assert!(!home.join("key").exists());
    }
}

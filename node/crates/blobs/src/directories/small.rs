//! A cache of small bundles in memory. The jobs of an array share one directory, which is often a script of a few
//! hundred bytes. Reading and verifying it again for each of thousands of jobs would take longer than the jobs.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::{Arc, Mutex};

use proto::blob::{FileKind, os_path};
use proto::codec;
use proto::{ContentId, Manifest};

use crate::BlobStore;
use crate::directories::unpack::{create_file, make_directories, or_past};
use crate::error::{UnpackError, at};
use crate::threads::lock;

/// Maximum number of files in a cached bundle.
const FILES_MAX: usize = 64;
/// Maximum total size of its files in bytes.
const BYTES_MAX: u64 = 256 << 10;
/// Maximum number of cached bundles. The least recently used one is removed first.
const BUNDLES_MAX: usize = 32;

/// A small bundle whose files were read and verified.
#[derive(Debug)]
pub struct SmallBundle {
    id: ContentId,
    pub manifest: Manifest,
    /// The content of each entry of the manifest. Empty for entries that are not files.
    contents: Vec<Vec<u8>>,
}

/// The cached bundles, from the least to the most recently used.
#[derive(Default)]
pub(super) struct SmallBundles(Mutex<Vec<Arc<SmallBundle>>>);

impl BlobStore {
    /// Returns the bundle `id` with its content, if it is small and completely stored on this node. Blocks on the disk
    /// the first time.
    #[must_use]
    pub fn small_bundle(&self, id: ContentId) -> Option<Arc<SmallBundle>> {
        {
            let mut known = lock(&self.directories.small.0);
            if let Some(place) = known.iter().position(|bundle| bundle.id == id) {
                let bundle = known.remove(place);
                known.push(bundle.clone());
                return Some(bundle);
            }
        }
        let bundle = Arc::new(self.read_bundle(id)?);
        let mut known = lock(&self.directories.small.0);
        // Several jobs that start together may read the same bundle.
        known.retain(|other| other.id != id);
        if known.len() >= BUNDLES_MAX {
            known.remove(0);
        }
        known.push(bundle.clone());
        Some(bundle)
    }

    fn read_bundle(&self, id: ContentId) -> Option<SmallBundle> {
        let manifest: Manifest = codec::decode(&self.read_small(id, BYTES_MAX).ok()?).ok()?;
        if manifest.files.len() > FILES_MAX || manifest.total_bytes() > BYTES_MAX || manifest.check().is_err() {
            return None;
        }
        let read = |kind: &FileKind| match *kind {
            FileKind::File { content, size, .. } => {
                self.read_small(content, BYTES_MAX).ok().filter(|bytes| bytes.len() as u64 == size)
            }
            FileKind::Link(_) | FileKind::EmptyDirectory => Some(Vec::new()),
        };
        let contents = manifest.files.iter().map(|file| read(&file.kind)).collect::<Option<_>>()?;
        Some(SmallBundle { id, manifest, contents })
    }
}

impl SmallBundle {
    /// Creates the directory `dest`, which must not exist, with the files of the bundle. After an error, some files may
    /// be left. This is harmless: the directory belongs to an attempt that does not start, and is removed with it.
    ///
    /// # Errors
    /// [`UnpackError::Store`].
    pub fn unpack(&self, dest: &Path, times: &[std::time::SystemTime]) -> Result<(), UnpackError> {
        fs::create_dir(dest).map_err(at("create", dest))?;
        make_directories(&self.manifest, dest)?;
        for ((file, bytes), time) in self.manifest.files.iter().zip(&self.contents).zip(or_past(times)) {
            let path = dest.join(os_path(&file.path));

            match &file.kind {
                FileKind::EmptyDirectory => {}
                FileKind::Link(target) => symlink(os_path(target), &path).map_err(at("create", &path))?,
                FileKind::File { executable, .. } => {
                    create_file(&path, *executable, time, |mut file| {
                        Ok(file.write_all(bytes).map_err(at("write", &path))?)
                    })?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    fn packed(files: &[(&str, &str)]) -> (tempfile::TempDir, BlobStore, ContentId) {
        let tmp = tempfile::tempdir().unwrap();
        let store = BlobStore::open(&tmp.path().join("store")).unwrap();
        let dir = tmp.path().join("dir");
        for (path, text) in files {
            let path = dir.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        symlink("deep/a.py", dir.join("link")).unwrap();
        fs::create_dir(dir.join("empty")).unwrap();
        fs::set_permissions(dir.join("run.sh"), Permissions::from_mode(0o755)).unwrap();
        let id = store.pack(&dir, |_| {}).unwrap().id;
        (tmp, store, id)
    }

    #[test]
    fn a_small_bundle_is_unpacked_from_memory_without_changes() {
        let (tmp, store, id) = packed(&[("run.sh", "true"), ("deep/a.py", "print()"), ("deep/er/b", "")]);
        for name in ["one", "two"] {
            let dest = tmp.path().join(name);
            store.small_bundle(id).unwrap().unpack(&dest, &[]).unwrap();
            assert_eq!(fs::read_to_string(dest.join("link")).unwrap(), "print()");
            assert!(dest.join("empty").is_dir() && dest.join("deep/er/b").is_file());
            assert_eq!(fs::metadata(dest.join("run.sh")).unwrap().permissions().mode() & 0o777, 0o755);
            let manifest = store.small_bundle(id).unwrap().manifest.clone();
            let outputs = store.collect_outputs(&dest, Some(&manifest)).unwrap();
            assert_eq!(outputs.manifest, Manifest::default(), "nothing was changed");
            // A change counts even if the length and the name stay the same.
            fs::write(dest.join("run.sh"), "fals").unwrap();
            let outputs = store.collect_outputs(&dest, Some(&manifest)).unwrap();
            assert_eq!(outputs.manifest.files.iter().map(|file| file.path.as_str()).collect::<Vec<_>>(), ["run.sh"]);
        }
    }

    #[test]
    fn large_or_damaged_bundles_are_not_cached() {
        let long = "x".repeat(300_000);
        let (_tmp, store, id) = packed(&[("run.sh", &long)]);
        assert!(store.small_bundle(id).is_none());
        assert!(store.small_bundle(ContentId([7; 32])).is_none(), "not here");
    }
}

//! What an archive of a directory has found, so that the next archive need not copy unchanged files.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use job_files::Stamp;
use proto::model::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile};
use serde::{Deserialize, Serialize};

use crate::BlobStore;
use crate::directories::stat_cache::{self, cache_path};
use crate::error::BlobError;

/// A file in the user's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ArchivedFile {
    pub(super) stamp: Stamp,
    pub(super) is_executable: bool,
    /// `None` for a file that was copied, and is not hashed yet.
    pub(super) content: Option<ContentId>,
}

/// The files whose stats would show the next write, by their paths.
#[derive(Debug, Default)]
pub struct ArchivedFiles(pub(super) BTreeMap<String, ArchivedFile>);

impl ArchivedFiles {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        stat_cache::encode(&self.0)
    }

    /// Empty if the bytes are damaged.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        Self(stat_cache::decode(bytes).unwrap_or_default())
    }

    pub fn contents(&self) -> impl Iterator<Item = ContentId> + '_ {
        self.0.values().filter_map(|file| file.content)
    }
}

impl BlobStore {
    /// The files of the last archive with this `name` whose contents are still stored.
    #[must_use]
    pub fn archived_files(&self, name: &Path) -> ArchivedFiles {
        let mut files = ArchivedFiles::decode(&fs::read(cache_path(self, name)).unwrap_or_default());
        files.0.retain(|_, file| file.content.is_some_and(|content| self.renew(content, file.stamp.size)));
        files
    }

    /// Returns the files that an archive has `found` and not copied, and the paths of those that are no longer stored.
    /// Only the `known` files count, because the user's process has written `found`. The next archive with this `name`
    /// knows these files, and the `copied` ones.
    ///
    /// # Errors
    /// The disk is full.
    pub fn complete_archive(
        &self,
        name: &Path,
        known: &ArchivedFiles,
        mut found: ArchivedFiles,
        copied: &Manifest,
    ) -> Result<(Manifest, Vec<String>), BlobError> {
        let (mut unchanged, mut lost, mut has_news) = (Manifest::default(), Vec::new(), false);
        for (path, file) in &mut found.0 {
            let ArchivedFile { stamp: Stamp { size, .. }, is_executable: executable, .. } = *file;
            match file.content {
                None => {
                    file.content = copied.get(path).and_then(proto::results::content);
                    has_news = true;
                }
                Some(content) if known.0.get(path) == Some(file) && self.touched_size(content) == Some(size) => {
                    let kind = FileKind::File { content, size, executable };
                    unchanged.files.push(ManifestFile { path: path.clone(), kind });
                }
                Some(_) => {
                    file.content = None;
                    lost.push(path.clone());
                }
            }
        }
        if has_news {
            stat_cache::save(self, name, &found.encode())?;
        }
        Ok((unchanged, lost))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_files_are_taken_from_the_store() {
        let home = tempfile::tempdir().unwrap();
        let (store, name) = (BlobStore::open(home.path()).unwrap(), Path::new("script"));
        let [own, foreign] = [b"own", b"key"].map(|bytes| store.put_bytes(bytes).unwrap());
        let found = |path: &str, content| {
            let file = ArchivedFile { stamp: Stamp { size: 3, ..Stamp::default() }, is_executable: true, content };
            ArchivedFiles([(path.to_owned(), file)].into())
        };
        let kind = FileKind::File { content: own, size: 3, executable: true };
        let copied = Manifest { files: vec![ManifestFile { path: "a".to_owned(), kind }], removed: Vec::new() };
        store.complete_archive(name, &ArchivedFiles::default(), found("a", None), &copied).unwrap();

        let known = store.archived_files(name);
        let complete = |found| store.complete_archive(name, &known, found, &Manifest::default()).unwrap();
        assert_eq!(complete(found("a", Some(own))), (copied, Vec::new()));
        assert_eq!(complete(found("a", Some(foreign))), (Manifest::default(), vec!["a".to_owned()]));
        assert_eq!(store.archived_files(Path::new("other")).contents().count(), 0);
    }
}

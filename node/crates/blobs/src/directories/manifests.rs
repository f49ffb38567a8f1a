//! Builds the manifests of listed files, and has their limits.

use std::path::Path;
use std::{fs, io};

use proto::model::blob::FileKind;
use proto::model::codec;
use proto::{ContentId, Manifest, ManifestFile};

use crate::directories::walk::{WalkedEntry, WalkedKind};
use crate::error::{BlobError, PackError};

/// Maximum number of entries in a version.
pub const VERSION_FILES_MAX: usize = 5_000_000;
/// The same for the outputs and the checkpoints of a job, which nodes of all releases must be able to copy.
pub const DATA_FILES_MAX: usize = 1_000_000;
/// Maximum number of entries in a bundle. The messages in `proto` are designed for it.
pub(super) const FILES_MAX: usize = 100_000;
/// Upper bound for the size of a manifest entry without its path, in bytes: hash, size, lengths and tags.
const ENTRY_BYTES: usize = 64;

impl WalkedEntry {
    pub(super) fn size(&self) -> u64 {
        match &self.kind {
            WalkedKind::File { stamp, .. } => stamp.size,
            WalkedKind::Link(_) | WalkedKind::EmptyDirectory => 0,
        }
    }
}

/// Returns the canonical path of the directory, so that its cache is found for every spelling of the path.
pub(super) fn existing_directory(dir: &Path) -> Result<std::path::PathBuf, PackError> {
    let meta = fs::metadata(dir).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => PackError::NotFound(dir.to_owned()),
        _ => PackError::Unreadable { path: dir.to_owned(), source },
    })?;
    if !meta.is_dir() {
        return Err(PackError::NotADirectory(dir.to_owned()));
    }
    fs::canonicalize(dir).map_err(|source| PackError::Unreadable { path: dir.to_owned(), source })
}

/// Creates the manifest without the hashes of the files.
pub(super) fn skeleton(found: &[WalkedEntry]) -> Manifest {
    let files = found.iter().map(|entry| ManifestFile {
        path: entry.path.clone(),
        kind: match &entry.kind {
            WalkedKind::File { stamp, mode } => {
                FileKind::File { content: ContentId([0; 32]), size: stamp.size, executable: mode & 0o100 != 0 }
            }
            WalkedKind::Link(target) => FileKind::Link(target.clone()),
            WalkedKind::EmptyDirectory => FileKind::EmptyDirectory,
        },
    });
    Manifest { files: files.collect(), ..Manifest::default() }
}

pub(super) fn set_content(file: &mut ManifestFile, id: ContentId, length: u64) {
    if let FileKind::File { content, size, .. } = &mut file.kind {
        *content = id;
        *size = length;
    }
}

/// Rejects a manifest that no node would unpack, before any file is read.
pub(super) fn check_names(dir: &Path, manifest: &Manifest) -> Result<(), PackError> {
    if manifest.files.len() > FILES_MAX || encoded_len_max(manifest) > codec::BODY_MAX {
        return Err(PackError::TooManyFiles { path: dir.to_owned(), max: FILES_MAX });
    }
    Ok(())
}

/// An upper bound for the length of the encoded manifest in bytes.
pub(super) fn encoded_len_max(manifest: &Manifest) -> usize {
    let texts = manifest.files.iter().map(|file| match &file.kind {
        FileKind::Link(target) => file.path.len() + target.len(),
        _ => file.path.len(),
    });
    texts.chain(manifest.removed.iter().map(String::len)).map(|len| len + ENTRY_BYTES).sum()
}

/// If the error concerns the user's own file, converts it to [`PackError::Unreadable`].
pub(super) fn unreadable(error: BlobError, file: &Path) -> PackError {
    match error {
        BlobError::Io { path, source, .. } if path == file => PackError::Unreadable { path, source },
        other => PackError::Store(other),
    }
}

/// Whether a manifest can hold the files that a job has made.
#[must_use]
pub fn is_small_enough(manifest: &Manifest) -> bool {
    is_within(manifest, DATA_FILES_MAX, codec::BODY_MAX)
}

/// Whether a manifest can be the content of a version.
#[must_use]
pub fn fits_version(manifest: &Manifest) -> bool {
    is_within(manifest, VERSION_FILES_MAX, codec::MANIFEST_MAX)
}

fn is_within(manifest: &Manifest, files_max: usize, bytes_max: usize) -> bool {
    let fits = || {
        let encoded = bincode::serde::encode_to_vec(manifest, bincode::config::standard());
        encoded.is_ok_and(|bytes| bytes.len() <= bytes_max)
    };
    manifest.files.len() <= files_max && (encoded_len_max(manifest) <= bytes_max || fits())
}

pub(super) fn size_of(file: &ManifestFile) -> u64 {
    match file.kind {
        FileKind::File { size, .. } => size,
        FileKind::Link(_) | FileKind::EmptyDirectory => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_imagenet_is_a_version_and_is_read_back() {
        let file = |number: u32| ManifestFile {
            path: format!("train/n{:08}/n{:08}_{number:07}.JPEG", number / 1_300, number / 1_300),
            kind: FileKind::File { content: ContentId([7; 32]), size: 110_000, executable: false },
        };
        let manifest = Manifest { files: (0..1_431_167).map(file).collect(), removed: Vec::new() };
        assert!(fits_version(&manifest) && !is_small_enough(&manifest));
        let read: Manifest = codec::decode(&codec::encode(&manifest)).unwrap();
        assert_eq!(read.files.last(), manifest.files.last());
    }
}

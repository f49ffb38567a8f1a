//! Lets people who share a directory recognize each other's results. Each fetched file has its entry of the record as an
//! extended attribute. On a file system without such attributes, what a colleague has fetched counts as an edit.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use merge::{FetchedFile, size_of};
use proto::ContentId;
use proto::model::codec;
use rustix::fs::{XattrFlags, lremovexattr, lsetxattr};

use super::mover::attribute;

/// Another layout needs another name.
const ATTRIBUTE: &str = "user.fnode.fetched-1";
/// ext4 has one block for all attributes of a file.
const PARTS_MAX: usize = 64;

/// A copy under another name keeps the attribute, but is the user's.
fn key(path: &str) -> [u8; 4] {
    let [a, b, c, d, ..] = ContentId::of(path.as_bytes()).0;
    [a, b, c, d]
}

/// Marks the file at `place`, which the record has as `path`.
pub(super) fn write(place: &Path, path: &str, file: &FetchedFile) {
    let parts = file.parts[file.parts.len().saturating_sub(PARTS_MAX)..].to_vec();
    let value = codec::encode_body(&(key(path), FetchedFile { parts, ..file.clone() }));
    // Links, the files of other owners and many file systems take no attributes.
    let _ = match file.kind {
        Some(_) => lsetxattr(place, ATTRIBUTE, &value, XattrFlags::empty()),
        None => lremovexattr(place, ATTRIBUTE),
    };
}

pub(super) fn read(place: &Path, path: &str) -> Option<FetchedFile> {
    let (of_path, file): ([u8; 4], FetchedFile) = codec::decode_body(&attribute(place, ATTRIBUTE)?).ok()?;
    (of_path == key(path) && place.symlink_metadata().ok()?.size() == size_of(file.kind.as_ref())).then_some(file)
}

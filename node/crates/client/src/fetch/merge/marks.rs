//! Lets people who share a directory recognize each other's results. Each fetched file has its entry of the record as an
//! extended attribute. On a file system without such attributes, what a colleague has fetched counts as an edit.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use proto::directory::units::units;
use proto::model::blob::path_text;
use proto::model::codec;
use proto::{ContentId, Manifest};
use rustix::fs::{XattrFlags, lremovexattr, lsetxattr};

use super::Merge;
use super::record::{FetchRecord, FetchedFile, size_of};
use crate::fetch::mover::attribute;

/// Another layout needs another name.
const ATTRIBUTE: &str = "user.fnode.fetched-1";
/// Maximum number of files that one fetch marks, or searches for marks. A mark may take a block of the disk.
pub(super) const MARKS_MAX: usize = 10_000;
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

impl Merge {
    /// Waits for the user's other fetches, and learns what other people have fetched to the places of `made`.
    pub(super) fn begin_turn(&mut self, made: &Manifest) {
        self.record = FetchRecord::lock(&self.root);
        let whole = units(&self.given, made).into_iter().map(|unit| unit.path);
        let mut open: Vec<String> = whole.map(str::to_owned).chain(self.declared.iter().cloned()).collect();
        open.extend(made.removed.iter().chain(made.files.iter().map(|file| &file.path)).take(MARKS_MAX).cloned());
        for _ in 0..2 * MARKS_MAX {
            let Some(path) = open.pop() else { break };
            let place = self.place(&path);
            if crate::fetch::place::is_directory(&place) {
                let names = fs::read_dir(place).into_iter().flatten().flatten().take(MARKS_MAX);
                open.extend(names.map(|it| format!("{path}/{}", path_text(Path::new(&it.file_name())))));
            } else if let Some(file) = read(&place, &path) {
                self.record.adopt(&path, file);
            }
        }
    }
}

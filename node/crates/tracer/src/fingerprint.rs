//! The fingerprints of paths outside of a job. The tracer takes them, and `check.rs` compares them before a hit.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use proto::model::blob::path_text;
use proto::reuse::python::is_package_name;
use proto::reuse::trace::Fingerprint;

/// The fingerprint of `path` itself, also if it is a link.
pub(crate) fn fingerprint(path: &Path) -> Fingerprint {
    match path.symlink_metadata() {
        Ok(meta) => of_metadata(path, &meta),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Fingerprint::Absent,
        Err(error) if error.raw_os_error() == Some(libc::ENAMETOOLONG) => Fingerprint::Absent,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Fingerprint::Forbidden,
        Err(_) => Fingerprint::Unknown,
    }
}

/// Like [`of_metadata`], but a directory has its modification time.
pub(crate) fn with_time(path: &Path, meta: &Metadata) -> Fingerprint {
    if meta.is_dir() {
        Fingerprint::DirectoryTime(ns(meta.mtime(), meta.mtime_nsec()))
    } else {
        of_metadata(path, meta)
    }
}

fn ns(seconds: i64, ns: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(ns)
}

pub(crate) fn of_metadata(path: &Path, meta: &Metadata) -> Fingerprint {
    if meta.is_file() {
        let modified_ns = ns(meta.mtime(), meta.mtime_nsec());
        let changed_ns = ns(meta.ctime(), meta.ctime_nsec());
        Fingerprint::File { size: meta.len(), modified_ns, changed_ns, inode: meta.ino() }
    } else if meta.is_dir() {
        Fingerprint::Directory
    } else if meta.is_symlink() {
        path.read_link().map_or(Fingerprint::Unknown, |target| Fingerprint::Link(path_text(&target)))
    } else {
        Fingerprint::Special
    }
}

/// The sum of the hashes of the entries, so that a large directory needs no memory for sorting.
pub(crate) fn listing(directory: &Path) -> Fingerprint {
    let has_packages = directory.as_os_str().as_bytes().ends_with(b"-packages");
    let add = |sum: u128, entry: io::Result<fs::DirEntry>| -> io::Result<u128> {
        let entry = entry?;
        let name = entry.file_name();
        let kind = entry.file_type()?;
        if name == "__pycache__" || (has_packages && !is_package_name(&name.to_string_lossy())) {
            return Ok(sum);
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(name.as_bytes()).update(&[u8::from(kind.is_dir()), u8::from(kind.is_symlink())]);
        Ok(sum.wrapping_add(u128::from_le_bytes(hasher.finalize().as_bytes().as_chunks().0[0])))
    };
    let sum = fs::read_dir(directory).and_then(|mut entries| entries.try_fold(0, add));
    sum.map_or(Fingerprint::Unknown, |sum| Fingerprint::Listing(sum.to_le_bytes()))
}

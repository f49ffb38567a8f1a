//! The fingerprints of paths outside of a job. The tracer takes them, and a node compares them before a hit.

use std::collections::HashSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use proto::blob::path_text;
use proto::reuse::trace::Fingerprint;
use rustix::fs::{AtFlags, CWD, StatxFlags};

/// The fingerprint of `path` itself, also if it is a link.
#[must_use]
pub fn fingerprint(path: &Path) -> Fingerprint {
    match path.symlink_metadata() {
        Ok(meta) => of_metadata(path, &meta),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Fingerprint::Absent,
        Err(error) if error.raw_os_error() == Some(libc::ENAMETOOLONG) => Fingerprint::Absent,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Fingerprint::Forbidden,
        Err(_) => Fingerprint::Unknown,
    }
}

/// Compares paths with their earlier fingerprints. NFS answers `stat` from its cache for up to a minute, although it
/// asks its server when a job opens the file. So this check asks the server, too.
#[derive(Default)]
pub struct FingerprintCheck {
    /// The directories whose entries are known to be current.
    refreshed: HashSet<PathBuf>,
}

impl FingerprintCheck {
    /// Whether `path` still has the `earlier` fingerprint.
    pub fn holds(&mut self, path: &Path, earlier: &Fingerprint) -> bool {
        let stale: Vec<&Path> = path.ancestors().skip(1).take_while(|it| !self.refreshed.contains(*it)).collect();
        // A client forgets the names in a directory when it learns that the directory has changed.
        for directory in stale.into_iter().rev() {
            ask_server(directory);
            self.refreshed.insert(directory.to_owned());
        }
        ask_server(path);
        is_unchanged(path, earlier)
    }
}

/// Renews what a network file system has cached about `path`. The next look at the path meets any error again.
fn ask_server(path: &Path) {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC;
    let _ = rustix::fs::statx(CWD, path, flags, StatxFlags::BASIC_STATS);
}

fn is_unchanged(path: &Path, earlier: &Fingerprint) -> bool {
    match earlier {
        Fingerprint::Unknown => false,
        Fingerprint::Listing(_) => listing(path) == *earlier,
        // Programs search many directories, and pass over both kinds alike.
        Fingerprint::Absent | Fingerprint::Forbidden => {
            matches!(fingerprint(path), Fingerprint::Absent | Fingerprint::Forbidden)
        }
        _ => fingerprint(path) == *earlier,
    }
}

pub(crate) fn of_metadata(path: &Path, meta: &Metadata) -> Fingerprint {
    let ns = |seconds: i64, ns| seconds.saturating_mul(1_000_000_000).saturating_add(ns);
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
    let add = |sum: u128, entry: io::Result<fs::DirEntry>| -> io::Result<u128> {
        let entry = entry?;
        let name = entry.file_name();
        let kind = entry.file_type()?;
        if name == "__pycache__" {
            return Ok(sum);
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(name.as_bytes()).update(&[u8::from(kind.is_dir()), u8::from(kind.is_symlink())]);
        Ok(sum.wrapping_add(u128::from_le_bytes(hasher.finalize().as_bytes().as_chunks().0[0])))
    };
    let sum = fs::read_dir(directory).and_then(|mut entries| entries.try_fold(0, add));
    sum.map_or(Fingerprint::Unknown, |sum| Fingerprint::Listing(sum.to_le_bytes()))
}

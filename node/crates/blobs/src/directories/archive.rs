//! Copies a directory with the same rules as a submission. Used to archive the results of scripts that users started
//! themselves.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::directories::git_ignored::GitVariables;
use crate::directories::private_files::{DiskPrivacy, ListedPath};
use crate::directories::walk::{Rules, WalkedKind, walk};
use crate::error::PackError;
use crate::store::space::statvfs_free;

/// The result of [`archive()`].
#[derive(Debug, Default)]
pub struct Archived {
    /// Number of copied files and links.
    pub files: u64,
    /// Size of the copied files in bytes.
    pub bytes: u64,
    /// Number of files that were not copied, because they exceed the limit or are not readable.
    pub left_out: u64,
    /// The path of each entry, with the time of its last write in nanoseconds. It is 0 unless the entry is a file.
    pub entries: Vec<(String, i64)>,
    pub privacy: DiskPrivacy,
}

/// Copies the files that a bundle of `from` would contain to the directory `to`, up to a total of `max` bytes. Shares
/// disk blocks if the file system supports this. Does not follow links out of `from`.
///
/// # Errors
/// [`PackError`] if `from` is not readable.
pub fn archive(from: &Path, to: &Path, max: u64, user: &GitVariables) -> Result<Archived, PackError> {
    let mut archived = Archived::default();
    let mut odd = 0;
    let max = max.min(statvfs_free(to).unwrap_or(u64::MAX) / 2);
    let all = walk(from, Rules::Archive, |_| {
        odd += 1;
        Ok(())
    })?;
    let real = fs::canonicalize(from).map_err(|source| PackError::Unreadable { path: from.to_owned(), source })?;
    archived.privacy = DiskPrivacy::read(&real, user, &Vec::from_iter(all.iter().map(ListedPath::from)));
    for found in all {
        let written_ns = if let WalkedKind::File { stamp, .. } = found.kind { stamp.mtime_ns } else { 0 };
        archived.entries.push((found.path.clone(), written_ns));
        let (source, target) = (found.file(from), found.file(to));
        let copied = match (found.kind, target.parent().map(fs::create_dir_all)) {
            (_, Some(Err(error))) => Err(error),
            (WalkedKind::EmptyDirectory, _) => fs::create_dir_all(&target).map(|()| 0),
            (WalkedKind::Link(to), _) => symlink(proto::model::blob::os_path(&to), &target).map(|()| 0),
            (WalkedKind::File { .. }, _) => copy_within(&source, &target, max - archived.bytes),
        };
        match copied {
            Ok(bytes) => {
                archived.files += 1;
                archived.bytes += bytes;
            }
            Err(_) => archived.left_out += 1,
        }
    }
    archived.left_out += odd;
    Ok(archived)
}

/// Copies a file of at most `left` bytes. Copies only the reported length, because some special files are endless.
fn copy_within(source: &Path, target: &Path, left: u64) -> io::Result<u64> {
    let file = fs::File::open(source)?;
    let meta = file.metadata()?;
    if meta.len() > left {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    // The standard library copies inside the kernel, which shares disk blocks if possible.
    let copied = io::copy(&mut file.take(meta.len()), &mut fs::File::create(target)?)?;
    fs::set_permissions(target, meta.permissions())?;
    Ok(copied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reported_length_of_an_endless_file_is_copied() {
        let to = tempfile::tempdir().unwrap();
        let copied = copy_within(Path::new("/proc/self/maps"), &to.path().join("maps"), 100).unwrap();
        assert_eq!((copied, fs::read(to.path().join("maps")).unwrap().len()), (0, 0));
    }

    #[test]
    fn the_files_of_a_submission_are_copied_up_to_the_limit() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir_all(from.path().join("data")).unwrap();
        fs::create_dir_all(from.path().join(".git")).unwrap();
        for (name, len) in [("data/a", 10), ("b", 20), ("large", 1_000), (".git/head", 1), ("skipped.tmp", 1)] {
            fs::write(from.path().join(name), vec![b'x'; len]).unwrap();
        }
        fs::write(from.path().join(".fnodeignore"), "*.tmp\n").unwrap();
        symlink("b", from.path().join("link")).unwrap();
        let archived = archive(from.path(), to.path(), 100, &GitVariables::default()).unwrap();
        assert_eq!((archived.files, archived.left_out), (4, 1), "{archived:?}");
        assert_eq!(fs::read(to.path().join("data/a")).unwrap().len(), 10);
        assert_eq!(fs::read_link(to.path().join("link")).unwrap(), Path::new("b"));
        for name in ["large", ".git", "skipped.tmp"] {
            assert!(!to.path().join(name).exists(), "{name}");
        }
    }
}

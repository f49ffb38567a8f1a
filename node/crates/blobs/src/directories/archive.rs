//! Copies a directory with the same rules as a submission. Used to archive the results of scripts that users started
//! themselves.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::symlink;
use std::path::Path;

use job_files::{Stamp, now_ns};

use crate::directories::archived_files::{ArchivedFile, ArchivedFiles};
use crate::directories::git_ignored::GitVariables;
use crate::directories::private_files::{DiskPrivacy, ListedPath};
use crate::directories::walk::{Rules, WalkedEntry, WalkedKind, walk};
use crate::error::PackError;
use crate::store::space::statvfs_free;

/// The result of [`archive()`].
#[derive(Debug, Default)]
pub struct Archived {
    /// Number of files and links in the archive.
    pub files: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Number of files that were not copied, because they exceed the limit or are not readable.
    pub left_out: u64,
    /// The path of each entry. That of a file comes with its stat.
    pub entries: Vec<(String, Option<Stamp>)>,
    /// The argument for [`crate::BlobStore::complete_archive`].
    pub found: ArchivedFiles,
    pub privacy: DiskPrivacy,
}

/// Copies the files that a bundle of `from` would contain to the directory `to`, up to a total of `max` bytes. The `known`
/// ones count, but are not copied. Shares disk blocks if the file system supports this. Does not follow links out of `from`.
///
/// # Errors
/// [`PackError`] if `from` is not readable.
pub fn archive(
    from: &Path,
    to: &Path,
    max: u64,
    user: &GitVariables,
    known: &ArchivedFiles,
) -> Result<Archived, PackError> {
    let (mut archived, mut odd, taken_ns) = (Archived::default(), 0, now_ns());
    let max = max.min(statvfs_free(to).unwrap_or(u64::MAX) / 2);
    let all = walk(from, Rules::Archive, |_| {
        odd += 1;
        Ok(())
    })?;
    let real = fs::canonicalize(from).map_err(|source| PackError::Unreadable { path: from.to_owned(), source })?;
    let trusts_stats = job_files::times_show_writes(&real);
    archived.privacy = DiskPrivacy::read(&real, user, &Vec::from_iter(all.iter().map(ListedPath::from)));
    for entry in all {
        let stamp = if let WalkedKind::File { stamp, .. } = entry.kind { Some(stamp) } else { None };
        let left = max - archived.bytes;
        let unchanged = known.0.get(&entry.path).filter(|file| Some(file.stamp) == stamp && file.stamp.size <= left);
        let added = match unchanged.filter(|_| trusts_stats) {
            Some(file) => Ok((file.stamp.size, Some(*file))),
            None => copy_entry(&entry, from, to, left),
        };
        match added {
            Ok((bytes, file)) => {
                archived.files += 1;
                archived.bytes += bytes;
                let is_settled = |file: &ArchivedFile| file.content.is_some() || !file.stamp.is_racy(taken_ns);
                archived.found.0.extend(file.filter(is_settled).map(|file| (entry.path.clone(), file)));
            }
            Err(_) => archived.left_out += 1,
        }
        archived.entries.push((entry.path, stamp));
    }
    archived.left_out += odd;
    Ok(archived)
}

/// Returns the number of bytes, and the file if nobody has written to it meanwhile.
fn copy_entry(entry: &WalkedEntry, from: &Path, to: &Path, left: u64) -> io::Result<(u64, Option<ArchivedFile>)> {
    let target = entry.file(to);
    target.parent().map_or(Ok(()), fs::create_dir_all)?;
    match &entry.kind {
        WalkedKind::EmptyDirectory => fs::create_dir_all(&target).map(|()| (0, None)),
        WalkedKind::Link(to) => symlink(proto::model::blob::os_path(to), &target).map(|()| (0, None)),
        &WalkedKind::File { stamp, mode } => {
            let file = fs::File::open(entry.file(from))?;
            let has_writer = job_files::is_open_for_writing(&file) == Some(true);
            let bytes = copy_within(&file, &target, left)?;
            let is_settled = !has_writer && bytes == stamp.size && Stamp::of(&file.metadata()?) == stamp;
            Ok((bytes, is_settled.then_some(ArchivedFile { stamp, is_executable: mode & 0o100 != 0, content: None })))
        }
    }
}

/// Copies a file of at most `left` bytes. Copies only the reported length, because some special files are endless.
fn copy_within(file: &fs::File, target: &Path, left: u64) -> io::Result<u64> {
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
        let copied = copy_within(&fs::File::open("/proc/self/maps").unwrap(), &to.path().join("maps"), 100).unwrap();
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
        let archived =
            archive(from.path(), to.path(), 100, &GitVariables::default(), &ArchivedFiles::default()).unwrap();
        assert_eq!((archived.files, archived.left_out), (4, 1), "{archived:?}");
        assert_eq!(fs::read(to.path().join("data/a")).unwrap().len(), 10);
        assert_eq!(fs::read_link(to.path().join("link")).unwrap(), Path::new("b"));
        for name in ["large", ".git", "skipped.tmp"] {
            assert!(!to.path().join(name).exists(), "{name}");
        }
    }
}

//! Puts listed files on the user's disk, for all commands that copy files. Names and links are written as they are.
//! Nothing is written through a link, and a file that cannot be written does not stop the others.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use api::blob::{OutputFile, OutputKind};
use api::error::{ErrorBody, ErrorCode};
use proto::directory::{FETCHED_MARK, MODES_FILE};
use proto::model::blob::os_path;

use super::mover::Mover;
use crate::error::{ClientError, plain};
use crate::report;
use crate::report::clean;
use crate::report::counted;

/// Maximum number of files whose failure is printed. On a full disk, all of them fail for the same reason.
const FAILURES_SHOWN: usize = 10;
const ASIDE_PREFIX: &str = ".fnode-get-";
const ASIDE_RANDOM_LEN: usize = 6;

/// Creates the directories above a listed path, and returns its place below `root`.
pub fn make_room(root: &Path, listed: &str) -> io::Result<PathBuf> {
    let mut place = root.to_owned();
    for (depth, part) in os_path(listed).components().enumerate() {
        let Component::Normal(name) = part else { return Err(io::Error::other("it is outside of the directory")) };
        if depth > 0 {
            make_directory(&place)?;
        }
        place.push(name);
    }
    Ok(place)
}

/// Unlike `create_dir_all`, this does not accept a link to a directory.
pub fn make_directory(path: &Path) -> io::Result<()> {
    if is_directory(path) {
        return Ok(());
    }
    // Another thread may make it at the same time.
    fs::create_dir(path).or_else(|error| if is_directory(path) { Ok(()) } else { Err(error) })
}

pub fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|meta| meta.is_dir())
}

/// Creates a file that must not exist. A link in its place is an error, too.
pub fn create(path: &Path, is_executable: bool) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(if is_executable { 0o777 } else { 0o666 }).open(path)
}

/// The files that were not copied.
#[derive(Default)]
pub struct Failures {
    count: usize,
    /// Whether the other files of their folders were left out, too.
    has_withdrawn: bool,
}

impl Failures {
    pub fn add(&mut self, why: &str) {
        self.count += 1;
        if self.count <= FAILURES_SHOWN {
            report::note(&clean(why, &[]));
        }
    }

    pub fn add_unwritable(&mut self, path: &str, error: &io::Error) {
        self.add(&format!("cannot write {path}: {}", plain(error)));
    }

    /// Fails if a file is missing in `dest`.
    pub fn check(&self, dest: &Path) -> Result<(), ClientError> {
        if self.count == 0 {
            return Ok(());
        }
        let (files, dest) = (counted(self.count, "file"), dest.display());
        let message = if self.has_withdrawn {
            format!("{files} could not be copied, so no file of the same folder has changed in {dest}")
        } else {
            format!("{files} could not be copied, and all others are in {dest}")
        };
        Err(ClientError::Refused(ErrorBody::new(
            ErrorCode::Conflict,
            message,
            "remove the cause and repeat the command",
        )))
    }
}

/// A temporary directory on the file system of the destination. Dropping it removes the files that were not moved.
pub struct Aside {
    /// Its lock shows that the command still runs. It is closed first, because NFS cannot remove an open file.
    _mark: File,
    directory: tempfile::TempDir,
    pub failures: Failures,
    /// The listed paths of the files that could not be written here.
    pub missing: Vec<String>,
}

impl Aside {
    pub fn new(dest: &Path) -> Result<Self, ClientError> {
        let is_used = fs::read_dir(dest).is_ok_and(|mut entries| entries.next().is_some());
        let parent = dest.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let beside = || fs::create_dir_all(parent).and_then(|()| Self::inside(parent));
        let made = match is_used {
            true => Self::inside(dest),
            // The user may own an empty directory, but not the one above it.
            false => beside().or_else(|error| if dest.is_dir() { Self::inside(dest) } else { Err(error) }),
        };
        made.map_err(|source| file_error(dest, source))
    }

    pub(super) fn inside(above: &Path) -> io::Result<Self> {
        remove_abandoned(above);
        let directory = tempfile::Builder::new().prefix(ASIDE_PREFIX).rand_bytes(ASIDE_RANDOM_LEN).tempdir_in(above)?;
        let mark = File::create(directory.path().join(FETCHED_MARK))?;
        // On a file system without locks, no such directory counts as abandoned.
        let _ = mark.lock();
        let aside = Self { directory, _mark: mark, failures: Failures::default(), missing: Vec::new() };
        fs::create_dir(aside.files()).map(|()| aside)
    }

    /// The directory with the files.
    pub fn files(&self) -> PathBuf {
        self.directory.path().join("files")
    }

    /// Takes back the files that share their top folder with a missing one. The shards of two runs would otherwise make
    /// up one model. The files at the top count as one folder, too.
    pub(crate) fn withdraw_incomplete_folders(&mut self) -> io::Result<()> {
        let folder_of = |path: &String| path.split_once('/').map(|(folder, _)| os_path(folder));
        let incomplete: Vec<_> = self.missing.iter().map(folder_of).collect();
        if incomplete.is_empty() {
            return Ok(());
        }
        self.failures.has_withdrawn = true;
        for entry in fs::read_dir(self.files())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                if incomplete.iter().flatten().any(|folder| folder.as_os_str() == entry.file_name()) {
                    fs::remove_dir_all(entry.path())?;
                }
            } else if incomplete.contains(&None) && entry.file_name() != MODES_FILE {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Call it before the files replace anything, or anything is removed for them.
    pub fn make_durable(&self, dest: &Path) -> Result<(), ClientError> {
        job_files::sync_tree(&self.files()).map_err(|source| file_error(dest, source))
    }

    /// Removes the temporary directory, and makes the names in the `changed` directories durable. Fails if a file is
    /// missing in `dest`.
    pub fn finish(mut self, dest: &Path, mut changed: Vec<PathBuf>) -> Result<(), ClientError> {
        let failures = std::mem::take(&mut self.failures);
        changed.extend(self.directory.path().parent().map(|above| above.join(".")));
        drop(self);
        job_files::sync_paths(dest, &changed).map_err(|source| file_error(dest, source))?;
        failures.check(dest)
    }

    /// Creates the links and the empty directories of a list. They come after the files, because a file system that
    /// ignores case can hold only one of two names, and a file is worth more.
    pub fn add_others<'a>(&mut self, files: impl IntoIterator<Item = &'a OutputFile>) {
        for file in files.into_iter().filter(|file| file.kind != OutputKind::File) {
            let made = make_room(&self.files(), &file.path).and_then(|place| match file.kind {
                OutputKind::Link => symlink(os_path(&file.target), place),
                _ => make_directory(&place),
            });
            if let Err(error) = made {
                self.failures.add_unwritable(&file.path, &error);
            }
        }
    }

    /// Moves the files to `dest`, where they replace files and links with the same name. Fails afterwards if one is
    /// missing.
    pub fn move_to(mut self, dest: &Path) -> Result<(), ClientError> {
        self.make_durable(dest)?;
        let mut changed = Vec::new();
        let moved = if dest.is_dir() {
            let mut mover = Mover::out_of(&self);
            merge(&self.files(), dest, &mut mover, &mut changed, &mut self.failures)
        } else {
            fs::rename(self.files(), dest)
        };
        moved.map_err(|source| file_error(dest, source))?;
        self.finish(dest, changed)
    }
}

/// Removes what killed commands have left in `dir`.
fn remove_abandoned(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for path in entries.filter(|it| it.file_name().to_string_lossy().starts_with(ASIDE_PREFIX)).map(|it| it.path()) {
        if is_abandoned(&path) {
            let _ = fs::remove_dir_all(path);
        }
    }
}

/// A command creates `files` after it has locked the mark. One that is killed while it removes both can leave empty
/// directories without a mark. `fnode dataset get` has longer names, and resumes its copy.
fn is_abandoned(aside: &Path) -> bool {
    let has_random_name = aside.file_name().is_some_and(|name| name.len() == ASIDE_PREFIX.len() + ASIDE_RANDOM_LEN);
    aside.join("files").is_dir()
        && match File::options().write(true).open(aside.join(FETCHED_MARK)) {
            Ok(mark) => mark.try_lock().is_ok(),
            Err(_) => has_random_name && has_only_directories(aside),
        }
}

fn has_only_directories(path: &Path) -> bool {
    is_directory(path)
        && fs::read_dir(path)
            .is_ok_and(|mut entries| entries.all(|it| it.is_ok_and(|it| has_only_directories(&it.path()))))
}

fn merge(
    from: &Path,
    to: &Path,
    mover: &mut Mover,
    changed: &mut Vec<PathBuf>,
    failures: &mut Failures,
) -> io::Result<()> {
    changed.push(to.join("."));
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        let moved = if is_directory(&from) {
            let freed = if to.is_symlink() { fs::remove_file(&to) } else { Ok(()) };
            freed.and_then(|()| make_directory(&to)).and_then(|()| merge(&from, &to, mover, changed, failures))
        } else if is_directory(&to) {
            Err(io::ErrorKind::IsADirectory.into())
        } else {
            mover.put(&from, &to, &|_| Ok(()))
        };
        if let Err(error) = moved {
            failures.add_unwritable(&to.to_string_lossy(), &error);
        }
    }
    Ok(())
}

pub fn check_free(dest: &Path) -> Result<(), ClientError> {
    let is_free = match fs::read_dir(dest) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    if is_free {
        return Ok(());
    }
    Err(ClientError::usage(format!("{} already exists", dest.display()), "choose another directory with --to DIR"))
}

pub fn file_error(path: &Path, source: io::Error) -> ClientError {
    let remedy = "free some space or choose another directory with --to DIR";
    ClientError::File { verb: "write", path: path.to_owned(), source, remedy }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, listed: &str, text: &str) {
        fs::write(make_room(root, listed).unwrap(), text).unwrap();
    }

    #[test]
    fn a_fetch_removes_what_killed_ones_have_left_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let running = Aside::inside(dir.path()).unwrap();
        write(dir.path(), &format!(".fnode-get-killed/{FETCHED_MARK}"), "");
        write(dir.path(), ".fnode-get-killed/files/model.bin", "half");
        write(dir.path(), ".fnode-get-theirs/files/saves/model.bin", "has no mark");
        for empty in [".fnode-get-ending/files/saves", ".fnode-get-0123456789/files"] {
            fs::create_dir_all(dir.path().join(empty)).unwrap();
        }
        remove_abandoned(dir.path());
        let exists = |name| dir.path().join(format!("{ASIDE_PREFIX}{name}")).exists();
        assert_eq!(["killed", "ending", "theirs", "0123456789"].map(exists), [false, false, true, true]);
        assert!(running.files().is_dir());
    }

    #[test]
    fn no_path_leads_out_of_the_directory_or_through_a_link() {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        symlink(outside.path(), root.path().join("link")).unwrap();
        symlink(outside.path().join("new"), root.path().join("dangling")).unwrap();
        for listed in ["../x", "/x", "a/../../x", "link/x", "link/a/x", "dangling/x"] {
            assert!(make_room(root.path(), listed).is_err(), "{listed}");
        }
        assert!(create(&make_room(root.path(), "dangling").unwrap(), false).is_err());
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn files_are_merged_into_an_existing_directory_and_replace_its_links() {
        let (dest, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for (listed, text) in [("a/same", "old"), ("a/other", "stays"), ("blocked/x", "stays")] {
            write(dest.path(), listed, text);
        }
        symlink(outside.path(), dest.path().join("link")).unwrap();
        let aside = Aside::new(dest.path()).unwrap();
        for listed in ["a/new", "a/same", "blocked", "link/x"] {
            write(&aside.files(), listed, "new");
        }
        let error = aside.move_to(dest.path()).unwrap_err().to_string();
        assert!(error.starts_with("1 file could not be copied"), "{error}");
        let read = |listed: &str| fs::read_to_string(dest.path().join(listed)).unwrap();
        assert_eq!(
            ["a/new", "a/same", "link/x", "a/other", "blocked/x"].map(read),
            ["new", "new", "new", "stays", "stays"]
        );
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}

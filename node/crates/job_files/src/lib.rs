//! Safe access to files that belong to jobs. At any moment, a job can replace its own file with a link, a pipe or
//! another user's file. The node may be allowed to read more than the job. Therefore no function in this crate follows
//! links. Each part of a path is opened relative to the part before it, and the type of the opened file is checked.
//! Used for logs, metrics, outputs, artifacts and checkpoints.

mod durable;
mod remote;
mod remove;
mod rewrites;
mod stamp;
mod threads;
mod trust;
mod ways_in;
mod writers;

pub mod processes;
pub mod sockets;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Dir, Mode, OFlags, ResolveFlags, fchown, openat, openat2, readlinkat};
use rustix::io::Errno;

pub use durable::{sync_paths, sync_tree};
pub use remote::{caches_attributes, refresh_attributes};
pub use remove::{remove_or_log, remove_tree};
pub use rewrites::RewriteWatch;
pub use stamp::{Stamp, now_ns, set_modified_ns};
pub use threads::{in_parallel, in_threads};
pub use trust::times_show_writes;
pub use ways_in::WaysIn;
pub use writers::{is_appended, is_open_for_writing};

/// Number of path components at the end of a path that a job can replace. The directory above them belongs to the node.
const NAMES: usize = 2;
/// Permission bit of files that all users may read. Such a file contains no secrets.
const READABLE_BY_ALL: u32 = 0o004;
/// Permissions of a directory that only the node's user may access.
pub const OWN: u32 = 0o700;
/// Maximum number of bytes that [`read`] returns. A job can make a sparse file of any size.
const READ_MAX: u64 = 64 << 20;
/// Flags for every file that this crate opens.
const SAFE: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

/// A directory that a job can change while it is read.
#[derive(Debug)]
pub struct JobDirectory {
    directory: File,
    /// The user of the job. `None` if the job runs as the node's user.
    user: Option<u32>,
}

/// Opens the regular file at `path`. A job may have replaced it or its directory. `mode` contains the permissions of a
/// newly created file.
///
/// # Errors
/// Any I/O error. Also if `path` is a link or anything else that is not a regular file.
pub fn open(path: &Path, flags: OFlags, mode: u32) -> io::Result<File> {
    regular(open_any(path, flags, mode)?)
}

fn open_any(path: &Path, flags: OFlags, mode: u32) -> io::Result<File> {
    let (above, below) = split(path);
    // Most paths contain no link at all, and then one system call is enough. Old kernels do not have it.
    if below.components().all(|part| matches!(part, Component::Normal(_))) {
        let mode = if flags.contains(OFlags::CREATE) { Mode::from_raw_mode(mode) } else { Mode::empty() };
        match openat2(CWD, path, flags | SAFE | OFlags::NONBLOCK, mode, ResolveFlags::NO_SYMLINKS) {
            Ok(file) => return Ok(file.into()),
            Err(Errno::NOENT) => return Err(Errno::NOENT.into()),
            Err(_) => {}
        }
    }
    open_below(&File::from(openat(CWD, above, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?), below, flags, mode)
}

/// Opens the regular file at `path` for appending. Creates it with the permissions `mode` if it does not exist.
///
/// # Errors
/// The same as for [`open`].
pub fn append_to(path: &Path, mode: u32) -> io::Result<File> {
    open(path, OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE, mode)
}

/// Reads up to 64 MiB of the regular file at `path`, with the same checks as [`open`].
///
/// # Errors
/// The same as for [`open`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    // An empty buffer would grow in many small reads.
    let mut bytes = Vec::with_capacity(8 << 10);
    io::Read::read_to_end(&mut io::Read::take(open(path, OFlags::RDONLY, 0)?, READ_MAX), &mut bytes)?;
    Ok(bytes)
}

/// Makes sure that `dir` is a directory that this node can use. A job of the node's user may have removed it, closed
/// it, or replaced it with a link.
///
/// # Errors
/// Any I/O error.
pub fn repair_directory(dir: &Path) -> io::Result<()> {
    match fs::symlink_metadata(dir) {
        Ok(found) if found.is_dir() && found.mode() & OWN == OWN => return Ok(()),
        Ok(found) if found.is_dir() => return fs::set_permissions(dir, Permissions::from_mode(found.mode() | OWN)),
        Ok(_) => fs::remove_file(dir)?,
        Err(_) => {}
    }
    fs::DirBuilder::new().recursive(true).mode(OWN).create(dir)
}

/// Changes the owner of the directory `dir` and of everything in it. Until this call, no other user may have been able
/// to change the directory. For links, the owner of the link itself changes, not of its target.
///
/// # Errors
/// Any I/O error.
pub fn give(dir: &Path, uid: u32, gid: u32) -> io::Result<()> {
    // That user could change it during the walk.
    if dir.symlink_metadata()?.uid() == uid {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            give(&entry.path(), uid, gid)?;
        } else if entry.metadata().map(|meta| (meta.uid(), meta.gid()))? != (uid, gid) {
            lchown(entry.path(), Some(uid), Some(gid))?;
        }
    }
    // The directory itself is last, because its owner can replace its files with links.
    lchown(dir, Some(uid), Some(gid))
}

/// Makes this node the owner of `dir` and of all directories below it, and sets their permissions to `mode`. Works from
/// the top down: after a directory belongs to the node, no one else can change its entries, even through an open file
/// descriptor. Removes pipes, sockets and devices, because reading them could block forever. Returns the total size of
/// all files in bytes.
///
/// # Errors
/// Any I/O error.
pub fn take_over(dir: &Path, mode: u32) -> io::Result<u64> {
    let (user, group) = (rustix::process::geteuid(), rustix::process::getegid());
    let allow = |mode| Permissions::from_mode(mode);
    let mut bytes = 0;
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let open = || openat(CWD, &path, OFlags::RDONLY | OFlags::DIRECTORY | SAFE, Mode::empty());
        let mut opened = open();
        if matches!(opened, Err(Errno::ACCESS)) {
            // The owner, who is this user, has no permission to open it.
            fs::set_permissions(&path, allow(OWN))?;
            opened = open();
        }
        let directory = File::from(opened?);
        if directory.metadata()?.uid() != user.as_raw() {
            fchown(&directory, Some(user), Some(group))?;
        }
        directory.set_permissions(allow(OWN))?;
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            let found = entry.metadata()?;
            if found.is_dir() {
                pending.push(entry.path());
            } else if found.is_file() {
                bytes += found.len();
            } else if !found.is_symlink() {
                fs::remove_file(entry.path())?;
            }
        }
        directory.set_permissions(allow(mode))?;
    }
    Ok(bytes)
}

/// A path that leads to an open file, whatever a job does to its name.
#[must_use]
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)).into()
}

/// Splits `path` into the part that is safe and the part that a job can change.
fn split(path: &Path) -> (&Path, &Path) {
    let above = path.ancestors().take(NAMES + 1).last().unwrap_or(path);
    let below = path.strip_prefix(above).unwrap_or(path);
    (if above.as_os_str().is_empty() { Path::new(".") } else { above }, below)
}

/// Opens `path` below `directory`, one component at a time.
fn open_below(directory: &File, path: &Path, flags: OFlags, mode: u32) -> io::Result<File> {
    let mut parts = path.components().peekable();
    let mut above = None;
    while let Some(part) = parts.next() {
        let Component::Normal(name) = part else { return Err(io::ErrorKind::InvalidInput.into()) };
        let at = above.as_ref().unwrap_or(directory);
        if parts.peek().is_none() {
            // `NONBLOCK`, because opening a pipe would otherwise wait for its other end.
            return Ok(openat(at, name, flags | SAFE | OFlags::NONBLOCK, Mode::from_raw_mode(mode))?.into());
        }
        above = Some(openat(at, name, SAFE | OFlags::PATH | OFlags::DIRECTORY, Mode::empty())?.into());
    }
    // The path is empty, so open the directory itself.
    Ok(openat(directory, ".", flags | SAFE, Mode::empty())?.into())
}

fn regular(file: File) -> io::Result<File> {
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"))
}

impl JobDirectory {
    /// Opens the directory at `path`, which a job may have replaced.
    ///
    /// # Errors
    /// Any I/O error. Also if `path` is a link.
    pub fn open(path: &Path) -> io::Result<Self> {
        let directory = open_any(path, OFlags::RDONLY | OFlags::DIRECTORY, 0)?;
        let owner = directory.metadata()?.uid();
        let user = (owner != rustix::process::geteuid().as_raw()).then_some(owner);
        Ok(Self { directory, user })
    }

    /// A path that leads to this directory, whatever a job does to its name.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        path_of(&self.directory)
    }

    /// Opens the directory at the relative path `path`.
    ///
    /// # Errors
    /// Any I/O error. Also if a component of the path is a link.
    pub fn below(&self, path: &Path) -> io::Result<Self> {
        Ok(Self {
            directory: open_below(&self.directory, path, OFlags::RDONLY | OFlags::DIRECTORY, 0)?,
            user: self.user,
        })
    }

    /// Renames an entry at the top of this directory.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.directory, from, &self.directory, to)?)
    }

    /// Removes a file, a link or an empty directory.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        use rustix::fs::{AtFlags, unlinkat};
        let (above, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let above = self.below(above)?.directory;
        Ok(unlinkat(&above, name, AtFlags::empty()).or_else(|_| unlinkat(&above, name, AtFlags::REMOVEDIR))?)
    }

    /// Gives the owner of the file or directory `path` the permission to read it, which a job may have removed.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn allow_reading(&self, path: &Path) -> io::Result<()> {
        let entry = open_below(&self.directory, path, OFlags::PATH, 0)?;
        let found = entry.metadata()?;
        let needed = if found.is_dir() { 0o500 } else { 0o400 };
        if found.is_symlink() || found.mode() & needed == needed || self.user.is_some() {
            return Ok(());
        }
        fs::set_permissions(path_of(&entry), Permissions::from_mode(found.mode() & 0o777 | needed))
    }

    /// Opens the regular file at the relative path `path`. Fails if the job's user is not allowed to read it.
    ///
    /// # Errors
    /// Any I/O error. Also if a component of the path is a link.
    pub fn read(&self, path: &Path) -> io::Result<File> {
        self.check(regular(open_below(&self.directory, path, OFlags::RDONLY, 0)?)?)
    }

    /// Creates the file `path`, which must not exist.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn create(&self, path: &Path, mode: u32) -> io::Result<File> {
        open_below(&self.directory, path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, mode)
    }

    /// Returns the metadata of `path`. For a link, this is the metadata of the link itself.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        open_below(&self.directory, path, OFlags::PATH, 0)?.metadata()
    }

    /// Returns a descriptor that names the socket at `path`.
    ///
    /// # Errors
    /// The same as for [`Self::read`]. Also if `path` is not a socket.
    pub fn socket(&self, path: &Path) -> io::Result<File> {
        use std::os::unix::fs::FileTypeExt as _;
        let socket = open_below(&self.directory, path, OFlags::PATH, 0)?;
        if socket.metadata()?.file_type().is_socket() { Ok(socket) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    /// Returns the target of the link at `path`.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn link_target(&self, path: &Path) -> io::Result<PathBuf> {
        let link = open_below(&self.directory, path, OFlags::PATH, 0)?;
        Ok(OsString::from_vec(readlinkat(&link, "", Vec::new())?.into_bytes()).into())
    }

    /// Returns the names in the directory at `path`. An empty path means this directory.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn names(&self, path: &Path) -> io::Result<Vec<OsString>> {
        let directory = open_below(&self.directory, path, OFlags::RDONLY | OFlags::DIRECTORY, 0)?;
        let mut names = Vec::new();
        for entry in Dir::new(self.check(directory)?)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    /// Like [`Self::names`], with the metadata of each entry. This takes one system call for each.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn entries(&self, path: &Path) -> io::Result<impl Iterator<Item = (OsString, io::Result<Metadata>)> + use<>> {
        let directory = self.check(open_below(&self.directory, path, OFlags::RDONLY | OFlags::DIRECTORY, 0)?)?;
        let entries = fs::read_dir(path_of(&directory))?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.into_iter().map(|entry| (entry.file_name(), entry.metadata())))
    }

    /// Like [`Self::entries`], for those with these `names`. A name has no `/`.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    pub fn entries_named(
        &self,
        path: &Path,
        names: impl Iterator<Item = OsString>,
    ) -> io::Result<Vec<(OsString, io::Result<Metadata>)>> {
        let directory = self.check(open_below(&self.directory, path, OFlags::RDONLY | OFlags::DIRECTORY, 0)?)?;
        let opened = path_of(&directory);
        Ok(names.map(|name| (name.clone(), opened.join(name).symlink_metadata())).collect())
    }

    /// Rejects files of other users, except those that everyone may read. A hard link or a renamed file can bring them
    /// here.
    fn check(&self, file: File) -> io::Result<File> {
        let Some(user) = self.user else { return Ok(file) };
        let found = file.metadata()?;
        if found.uid() == user || found.mode() & READABLE_BY_ALL != 0 {
            return Ok(file);
        }
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn only_the_start_of_a_huge_file_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sparse");
        File::create(&path).unwrap().set_len(2 * READ_MAX).unwrap();
        assert_eq!(read(&path).unwrap().len() as u64, READ_MAX);
    }

    #[test]
    fn links_are_not_followed_at_any_place_in_the_path() {
        let base = tempfile::tempdir().unwrap();
        let (secret, job) = (base.path().join("secret"), base.path().join("jobs/1/work"));
        fs::create_dir_all(&secret).unwrap();
        fs::create_dir_all(job.join("made")).unwrap();
        fs::write(secret.join("key"), "private").unwrap();
        fs::write(job.join("made/key"), "its own").unwrap();
        let directory = JobDirectory::open(&job).unwrap();
        let read = |path: &str| directory.read(Path::new(path)).and_then(io::read_to_string);
        assert_eq!(read("made/key").unwrap(), "its own");
        assert_eq!(directory.names(Path::new("")).unwrap(), ["made"]);

        // A link replaces a directory that was just listed.
        fs::rename(job.join("made"), job.join("aside")).unwrap();
        symlink(&secret, job.join("made")).unwrap();
        assert!(read("made/key").is_err() && directory.names(Path::new("made")).is_err());
        assert!(read("../../../secret/key").is_err());
        assert_eq!(directory.link_target(Path::new("made")).unwrap(), secret);
        assert!(directory.metadata(Path::new("made")).unwrap().is_symlink());
        // A link replaces the job's own directory, and then the directory above it.
        for place in [base.path().join("jobs/1/log"), base.path().join("jobs/2")] {
            symlink(&secret, &place).unwrap();
        }
        assert!(JobDirectory::open(&base.path().join("jobs/1/log")).is_err());
        assert!(open(&base.path().join("jobs/1/log/key"), OFlags::RDONLY, 0).is_err());
        assert!(open(&base.path().join("jobs/2/key"), OFlags::RDONLY, 0).is_err());
    }

    #[test]
    fn opening_a_pipe_fails_without_waiting() {
        let base = tempfile::tempdir().unwrap();
        let pipe = base.path().join("log");
        let made = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
        assert!(made.success());
        assert_eq!(read(&pipe).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn files_of_other_users_are_rejected_unless_everyone_may_read_them() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: only root reads the files of other users");
            return;
        }
        let base = tempfile::tempdir().unwrap();
        let (mine, theirs) = (Some(59_001), Some(59_002));
        chown(base.path(), mine, mine).unwrap();
        for (name, owner, mode) in [("own", mine, 0o600), ("closed", theirs, 0o640), ("open", theirs, 0o644)] {
            let path = base.path().join(name);
            fs::write(&path, name).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            chown(&path, owner, owner).unwrap();
        }
        let directory = JobDirectory::open(base.path()).unwrap();
        let is_read = |name: &str| directory.read(Path::new(name)).is_ok();
        assert_eq!(["own", "closed", "open"].map(is_read), [true, false, true]);
    }
}

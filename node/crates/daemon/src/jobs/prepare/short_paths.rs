//! Gives an attempt without the fixed path a short one, for `TMPDIR`. Frameworks put sockets there, and the path
//! of a socket has at most 107 bytes. The short path is a link, so the files stay with the attempt.
//!
//! The links of a node are in one directory, which has a random name and exists only while it is needed. Other users
//! can neither list nor change it. Its name starts with a dot, so that `rm -r /tmp/*` spares it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use exec::protocol::JOBS_DIR;
use proto::AttemptId;
use proto::directory::TEMPORARY_DIR;
use rand::distr::{Alphanumeric, SampleString as _};
use rustix::fs::{Mode, OFlags, symlinkat};
use rustix::process::geteuid;

use crate::jobs::accounts::PEOPLE_MIN;
use crate::spawn::lock;
use local::home::Home;

/// Where the directory of the links is made. A link in memory costs a tenth of one on a disk.
const PARENTS: [&str; 2] = ["/dev/shm", "/tmp"];
/// The Python package knows this prefix (`_home.py`).
const PREFIX: &str = ".fn";
/// Numbers of random characters in the names. With them, `/dev/shm/.fnDIR/LINK` has 26 bytes.
const DIR_CHARS: usize = 5;
const LINK_CHARS: usize = 8;
const DIR_MODE: u32 = 0o711;

pub(crate) struct ShortPaths {
    home: Home,
    dir: Mutex<Option<LinkDir>>,
}

/// A directory of links. They all lead through its link `jobs`, because a short target needs no block on the disk.
struct LinkDir {
    path: PathBuf,
    /// Links are made through this descriptor. If the directory is removed, another user can take its name.
    file: File,
}

impl ShortPaths {
    /// Continues with the links of the last daemon, whose jobs may still run.
    pub(crate) fn new(home: Home) -> Self {
        let last = fs::read_link(home.short_paths()).and_then(LinkDir::open).ok();
        let last = last.filter(|dir| fs::read_link(dir.path.join(JOBS_DIR)).is_ok_and(|jobs| jobs == home.jobs()));
        Self { home, dir: Mutex::new(last) }
    }

    /// A new short path of the attempt's `TMPDIR`, which must exist. `None` if no link can be made.
    pub(crate) fn make(&self, attempt: AttemptId) -> Option<PathBuf> {
        let mut dir = lock(&self.dir);
        if let Some(Ok(path)) = dir.as_ref().map(|dir| dir.link(attempt)) {
            return Some(path);
        }
        // When a person logs out, logind removes their files in `/dev/shm`.
        let parents = &PARENTS[usize::from(geteuid().as_raw() >= PEOPLE_MIN)..];
        let new = parents.iter().find_map(|parent| {
            let new = LinkDir::create(Path::new(parent), &self.home);
            new.inspect_err(|error| tracing::warn!(parent, %error, "cannot make a short TMPDIR for jobs there")).ok()
        })?;
        dir.insert(new).link(attempt).ok()
    }

    /// Removes the links whose directories are gone, and their own directory with the last one. Blocks.
    pub(crate) fn remove_unused(&self) {
        let Some(path) = lock(&self.dir).as_ref().filter(|dir| dir.exists()).map(|dir| dir.path.clone()) else {
            return;
        };
        let links = fs::read_dir(path).into_iter().flatten().flatten().filter(|entry| entry.file_name() != JOBS_DIR);
        for link in links.map(|entry| entry.path()).filter(|link| matches!(link.try_exists(), Ok(false))) {
            let _ = fs::remove_file(link);
        }
        // The lock is held until the directory is gone, so that no job gets a link in it meanwhile.
        let mut dir = lock(&self.dir);
        if let Some(empty) = dir.take_if(|dir| fs::read_dir(&dir.path).is_ok_and(|mut all| all.nth(1).is_none())) {
            let _ = fs::remove_file(empty.path.join(JOBS_DIR)).and_then(|()| fs::remove_dir(&empty.path));
        }
    }
}

impl LinkDir {
    fn create(parent: &Path, home: &Home) -> io::Result<Self> {
        let path = parent.join(format!("{PREFIX}{}", random_name(DIR_CHARS)));
        // This fails if anything has the name already.
        fs::DirBuilder::new().mode(job_files::OWN).create(&path)?;
        let dir = Self::open(path)?;
        dir.file.set_permissions(fs::Permissions::from_mode(DIR_MODE))?;
        symlinkat(home.jobs(), &dir.file, JOBS_DIR)?;
        // Without this note, the next daemon only fails to remove the directory.
        let _ = fs::remove_file(home.short_paths());
        let _ = symlink(&dir.path, home.short_paths());
        Ok(dir)
    }

    fn open(path: PathBuf) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, flags, Mode::empty())?);
        if file.metadata()?.uid() != geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        // systemd-tmpfiles removes old files, but not from a directory that is locked.
        let _ = file.try_lock();
        Ok(Self { path, file })
    }

    /// False if somebody has removed the directory.
    fn exists(&self) -> bool {
        self.file.metadata().is_ok_and(|meta| meta.nlink() > 0)
    }

    fn link(&self, attempt: AttemptId) -> io::Result<PathBuf> {
        let name = random_name(LINK_CHARS);
        symlinkat(format!("{JOBS_DIR}/{}/{TEMPORARY_DIR}", attempt.file_name()), &self.file, name.as_str())?;
        Ok(self.path.join(name))
    }
}

fn random_name(chars: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), chars)
}

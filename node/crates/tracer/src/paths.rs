//! Follows the path of a call as the kernel will, and tells the recorder about each link and directory on the way.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use crate::calls::FileAccess;
use crate::recorder::{FoundPath, Recorder};
use crate::sys::Tid;

/// The kernel gives up after this many links.
const LINKS_MAX: u32 = 40;
const DIRECTORIES_MAX: usize = 20_000;

/// The directories whose way has been recorded, by the path that the job has used for them.
#[derive(Default)]
pub(crate) struct KnownDirectories(HashMap<OsString, FoundPath>);

/// One lookup of a thread.
pub(crate) struct Lookup<'a> {
    tid: Tid,
    recorder: &'a mut Recorder,
    known: &'a mut KnownDirectories,
    links: u32,
    /// Whether it has led through `/proc`, where each process sees something else.
    is_personal: bool,
}

impl KnownDirectories {
    /// Call it when a directory or a link was moved or removed.
    pub(crate) fn forget(&mut self) {
        self.0.clear();
    }
}

/// Makes a path absolute that is relative to a descriptor of a thread, or to its working directory.
pub(crate) fn absolute(tid: Tid, descriptor: i32, path: &[u8]) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(path));
    if path.is_absolute() {
        return Ok(path.to_owned());
    }
    let link =
        if descriptor == libc::AT_FDCWD { format!("/proc/{tid}/cwd") } else { format!("/proc/{tid}/fd/{descriptor}") };
    let start = std::fs::read_link(link)?;
    // A pipe or a socket has no path.
    if start.is_absolute() { Ok(start.join(path)) } else { Err(io::Error::from_raw_os_error(libc::ENOTDIR)) }
}

/// Like `canonicalize`, but the end of the path need not exist yet.
pub(crate) fn without_links(path: &Path) -> Option<PathBuf> {
    path.canonicalize().ok().or_else(|| Some(without_links(path.parent()?)?.join(path.file_name()?)))
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(tid: Tid, recorder: &'a mut Recorder, known: &'a mut KnownDirectories) -> Self {
        Self { tid, recorder, known, links: 0, is_personal: false }
    }

    /// The place that an absolute path names. `None` if the call fails on the way, for a reason that was recorded.
    pub(crate) fn find(&mut self, path: &Path, follows: bool) -> Option<FoundPath> {
        let Some(before) = path.parent() else { return Some(self.place(path.to_owned(), false)) };
        let parent = self.directory(before)?;
        let Some(name) = path.file_name() else {
            // The path ends with `..`, which only an existing directory has.
            self.recorder.note(&parent, FileAccess::Exists);
            let above = parent.path.parent().unwrap_or(&parent.path);
            return parent.is_directory().then(|| self.find(above, true)).flatten();
        };
        let is_in_proc = parent.path.starts_with("/proc");
        self.is_personal |= is_in_proc;
        let is_self = is_in_proc && (name == "self" || name == "thread-self");
        let path = if is_self { parent.path.join(self.tid.to_string()) } else { parent.path.join(name) };
        let place = self.place(path, parent.is_settled);
        if !(follows && place.is_link()) {
            return Some(place);
        }
        self.recorder.note(&place, FileAccess::Exists);
        self.links += 1;
        let target = place.path.read_link().ok().filter(|_| self.links <= LINKS_MAX)?;
        self.find(&parent.path.join(target), true)
    }

    fn directory(&mut self, path: &Path) -> Option<FoundPath> {
        if let Some(known) = self.known.0.get(path.as_os_str()) {
            return Some(known.clone());
        }
        let place = self.find(path, true)?;
        self.recorder.pass(&place);
        if place.is_directory() && !self.is_personal {
            if self.known.0.len() >= DIRECTORIES_MAX {
                self.known.forget();
            }
            self.known.0.insert(path.as_os_str().to_owned(), place.clone());
        }
        Some(place)
    }

    fn place(&self, path: PathBuf, is_below_settled: bool) -> FoundPath {
        let meta = path.symlink_metadata().ok();
        self.recorder.locate(path, meta, is_below_settled)
    }
}

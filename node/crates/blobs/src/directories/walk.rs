//! Lists the entries of a directory for a manifest. Packing and collecting outputs use different rules. They also
//! handle unsupported entries differently, so these are passed to the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};

use proto::directory::{FETCHED_MARK, is_metadata_file};
use proto::model::blob::{os_path, path_text};

use crate::directories::folders::{FolderListing, FolderReader, PendingFolder};
use crate::directories::ignore_files;
use crate::directories::watch::TouchedPaths;
use crate::error::PackError;
use crate::threads::in_parallel;
use job_files::JobDirectory;
use job_files::Stamp;

/// Names of directories that are excluded by default, because other tools create them again. A pattern with `!` in the
/// root's `.fnodeignore` includes them.
pub const LEFT_OUT: [&str; 11] = [
    ".git",
    ".hg",
    ".svn",
    "__pycache__",
    ".venv",
    ".mypy_cache",
    ".pytest_cache",
    ".ipynb_checkpoints",
    "node_modules",
    // The data directory of fnode. Packing it would include the files that packing itself writes.
    ".fnode",
    ".fnode-machines",
];
/// Files with this name are excluded too.
const DEFAULT_FILE: &str = ".DS_Store";
/// Directories that contain this file are excluded too. They are virtual environments (PEP 405).
pub const VENV_MARK: &str = "pyvenv.cfg";
/// Directories that are not outputs, because tools make them again.
const TOOL_CACHES: [&str; 2] = [".mypy_cache", ".pytest_cache"];
/// Directories with longer paths are not visited. This is Linux's `PATH_MAX`, and programs cannot open longer paths.
const PATH_LEN_MAX: usize = 4_096;
/// Minimum number of folders for each thread that lists them.
const FOLDERS_PER_THREAD: usize = 16;

/// Selects the files to exclude.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rules {
    /// Files that match the default patterns or `.fnodeignore`. Used for submitted directories.
    Bundle,
    /// The same, and additionally everything on other file systems. Used for scripts that users started themselves, so
    /// the directory was not chosen for this purpose.
    Archive,
    /// Like `Bundle`, but the listing fails as soon as it has more files than a version may have.
    Version,
}

/// A supported entry.
pub(super) struct WalkedEntry {
    /// Path relative to the root, separated by `/`.
    pub(super) path: String,
    pub(super) kind: WalkedKind,
    /// The file to read, if a link was followed to it.
    pub(super) source: Option<PathBuf>,
}

impl WalkedEntry {
    pub(super) fn new(path: String, kind: WalkedKind) -> Self {
        Self { path, kind, source: None }
    }

    /// The modification time of a regular file, in nanoseconds.
    pub(super) fn modified_ns(&self) -> Option<i64> {
        if let WalkedKind::File { stamp, .. } = self.kind { Some(stamp.mtime_ns) } else { None }
    }

    /// Where the content of an entry of `root` is.
    pub(super) fn file(&self, root: &Path) -> PathBuf {
        self.source.clone().unwrap_or_else(|| root.join(os_path(&self.path)))
    }
}

pub(super) enum WalkedKind {
    File { stamp: Stamp, mode: u32 },
    Link(String),
    EmptyDirectory,
}

/// Visits all entries below `root` and returns them sorted by path. Unsupported entries are passed to `odd`, which
/// skips them by returning `Ok`.
pub(super) fn walk(
    root: &Path,
    rules: Rules,
    mut odd: impl FnMut(PackError) -> Result<(), PackError>,
) -> Result<Vec<WalkedEntry>, PackError> {
    let reader = FolderReader::new(root, rules)?;
    let (mut found, mut level) = (Vec::new(), vec![PendingFolder::top(root)]);
    while !level.is_empty() {
        let mut next = Vec::new();
        let read = |folder: &PendingFolder| reader.read(folder);
        in_parallel(&level, FOLDERS_PER_THREAD, read, |_, listing| {
            let FolderListing { entries, folders, problems } = listing?;
            found.extend(entries);
            next.extend(folders);
            problems.into_iter().try_for_each(&mut odd)
        })?;
        level = next;
    }
    // The entries of each folder are in order, and this sort makes use of that.
    found.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(found)
}

/// The entries of the repositories of git in `root`, and in the directories of `found`. Patterns would damage a
/// repository, so `.fnodeignore` can only leave it out as a whole.
pub(super) fn walk_repositories(root: &Path, found: &[WalkedEntry]) -> Result<Vec<WalkedEntry>, PackError> {
    let patterns = ignore_files::read(root)?;
    let parents = found.iter().flat_map(|entry| entry.path.match_indices('/').map(|(at, _)| &entry.path[..=at]));
    let mut entries = Vec::new();
    for parent in parents.chain([""]).collect::<BTreeSet<&str>>() {
        let repository = format!("{parent}.git");
        let path = root.join(os_path(&repository));
        if !path.symlink_metadata().is_ok_and(|meta| meta.is_dir()) || !patterns.matched(&path, true).is_none() {
            continue;
        }
        let directory = JobDirectory::open(&path).map_err(|source| PackError::Unreadable { path, source })?;
        // Git's file monitor keeps a socket there.
        let odd = |error| if matches!(error, PackError::Special { .. }) { Ok(()) } else { Err(error) };
        for entry in walk_all_of_job(&directory, odd)? {
            let path = format!("{repository}/{}", entry.path);
            if !matches!(&entry.kind, WalkedKind::Link(target) if !proto::model::blob::stays_inside(&path, target)) {
                entries.push(WalkedEntry::new(path, entry.kind));
            }
        }
    }
    Ok(entries)
}

/// Like [`walk`], for the directory of a job, which the job may still be changing. Only virtual environments and the
/// caches of Python's tools are excluded, because a result must not be lost only because its directory is not
/// submitted. With `unlocks`, the permission to read is restored where it is missing. The paths in errors are also
/// relative. Only the `touched` entries are visited.
pub(super) fn walk_job(
    root: &JobDirectory,
    touched: &TouchedPaths,
    unlocks: bool,
    modes: &mut BTreeMap<String, u32>,
    odd: impl FnMut(PackError) -> Result<(), PackError>,
) -> Result<Vec<WalkedEntry>, PackError> {
    walk_inside(root, touched, &TOOL_CACHES, Some(VENV_MARK), unlocks, modes, odd)
}

/// Like [`walk_job`], but excludes only the byte code that Python makes again.
pub(super) fn walk_all_of_job(
    root: &JobDirectory,
    odd: impl FnMut(PackError) -> Result<(), PackError>,
) -> Result<Vec<WalkedEntry>, PackError> {
    walk_inside(root, &TouchedPaths::everything(), &[], None, false, &mut BTreeMap::new(), odd)
}

/// Leaves out byte code, and the directories that have one of the `excluded` names or that contain the file `mark`.
/// `modes` gets the permissions other than 644 and 755.
fn walk_inside(
    root: &JobDirectory,
    touched: &TouchedPaths,
    excluded: &[&str],
    mark: Option<&str>,
    unlocks: bool,
    modes: &mut BTreeMap<String, u32>,
    mut odd: impl FnMut(PackError) -> Result<(), PackError>,
) -> Result<Vec<WalkedEntry>, PackError> {
    let is_cache = |directory: &str| directory.rsplit('/').next() == Some("__pycache__");
    let mut found = Vec::new();
    let mut directories = BTreeSet::new();
    let mut inhabited = BTreeSet::new();
    let mut pending = vec![String::new()];
    while let Some(directory) = pending.pop() {
        if unlocks && (directory.is_empty() || modes.contains_key(&directory)) {
            // If this fails and matters, reading the names reports it.
            let _ = root.allow_reading(&os_path(&directory));
        }
        let (entries, mut has_files) = match touched_entries(root, &directory, touched) {
            Ok(listed) => listed,
            Err(source) => {
                odd(PackError::Unreadable { path: directory.into(), source })?;
                continue;
            }
        };
        if !directory.is_empty() {
            if mark.is_some_and(|mark| root.metadata(&os_path(&directory).join(mark)).is_ok()) {
                continue;
            }
            inhabited.extend(directory.rsplit_once('/').map(|(parent, _)| parent.to_owned()));
            directories.extend((!is_cache(&directory)).then(|| directory.clone()));
        }
        for (name, meta) in entries {
            // An overlay leaves this in the place of a file that the job has removed from an input.
            if meta.as_ref().is_ok_and(|meta| meta.file_type().is_char_device() && meta.rdev() == 0) {
                continue;
            }
            let name = &*path_text(Path::new(&name));
            let path = if directory.is_empty() { name.to_owned() } else { [&directory, "/", name].concat() };
            let mode =
                meta.as_ref().ok().filter(|meta| !meta.is_symlink()).map(|meta| meta.permissions().mode() & 0o777);
            modes.extend(mode.filter(|mode| ![0o644, 0o755].contains(mode)).map(|mode| (path.clone(), mode)));
            match look_inside(root, &path, meta) {
                Ok(None) if excluded.contains(&name) => {}
                Ok(None) if path.len() < PATH_LEN_MAX => pending.push(path),
                Ok(None) => odd(PackError::Special { path: path.into(), kind: "directory with a long path" })?,
                Ok(Some(_)) if is_cache(&directory) && name.ends_with(".pyc") => {}
                Ok(Some(kind)) => {
                    has_files = true;
                    found.push(WalkedEntry::new(path, kind));
                }
                Err(error) => {
                    has_files = true;
                    odd(error)?;
                }
            }
        }
        inhabited.extend(has_files.then_some(directory));
    }
    add_empty(&mut found, directories, &inhabited);
    Ok(found)
}

/// The name of an entry, with its metadata.
type ListedEntry = (OsString, io::Result<Metadata>);

/// The touched entries of `directory`, and whether it has further ones.
fn touched_entries(
    root: &JobDirectory,
    directory: &str,
    touched: &TouchedPaths,
) -> io::Result<(Vec<ListedEntry>, bool)> {
    let path = os_path(directory);
    let Some(names) = touched.names_in(directory) else { return Ok((root.entries(&path)?.collect(), false)) };
    let mut entries = root.entries_named(&path, names.iter().map(|name| os_path(name).as_os_str().to_owned()))?;
    entries.retain(|(_, meta)| !meta.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
    // Only a directory that has lost an entry can have become empty.
    let has_others = entries.len() == names.len() || directory.is_empty() || root.names(&path)?.len() > entries.len();
    Ok((entries, has_others))
}

/// Adds the empty directories, and sorts the entries.
fn add_empty(found: &mut Vec<WalkedEntry>, directories: BTreeSet<String>, inhabited: &BTreeSet<String>) {
    let empty = directories.into_iter().filter(|path| !inhabited.contains(path));
    found.extend(empty.map(|path| WalkedEntry::new(path, WalkedKind::EmptyDirectory)));
    found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
}

pub(super) fn is_left_out_name(name: &str, is_dir: bool) -> bool {
    is_second_version(name) || if is_dir { LEFT_OUT.contains(&name) } else { is_left_out_file(name.as_bytes()) }
}

/// Whether a fetch has put this beside a path that was taken, as `model.pt.fnode-0a1b2c3d` or `.env.before-0a1b2c3d`.
/// The end of the job's id may be followed by its index in an array, and by a number.
fn is_second_version(name: &str) -> bool {
    let tag = name
        .rsplit_once(".fnode-")
        .or_else(|| name.rsplit_once(".before-"))
        .and_then(|(_, tag)| tag.split_at_checked(8));
    tag.is_some_and(|(id, numbers)| {
        id.chars().all(|c| c.is_ascii_hexdigit()) && numbers.chars().all(|c| c.is_ascii_digit() || ".-".contains(c))
    })
}

fn is_left_out_file(name: &[u8]) -> bool {
    str::from_utf8(name).is_ok_and(|name| [DEFAULT_FILE, FETCHED_MARK].contains(&name) || is_metadata_file(name))
        || name.ends_with(b".pyc")
}

/// The type of an entry of a job's directory, or the reason why it is not supported. `None` for a directory.
fn look_inside(root: &JobDirectory, path: &str, meta: io::Result<Metadata>) -> Result<Option<WalkedKind>, PackError> {
    let path = &*os_path(path);
    let meta = meta.map_err(|source| PackError::Unreadable { path: path.to_owned(), source })?;
    if meta.is_dir() { Ok(None) } else { kind_of(path, &meta, || root.link_target(path)).map(Some) }
}

pub(super) fn kind_of(
    path: &Path,
    meta: &Metadata,
    read_link: impl Fn() -> io::Result<PathBuf>,
) -> Result<WalkedKind, PackError> {
    let kind = meta.file_type();
    if kind.is_file() {
        return Ok(WalkedKind::File { stamp: Stamp::of(meta), mode: meta.permissions().mode() & 0o777 });
    }
    if kind.is_symlink() {
        let target = read_link().map_err(|source| PackError::Unreadable { path: path.to_owned(), source })?;
        return Ok(WalkedKind::Link(path_text(&target)));
    }
    let kind = if kind.is_socket() {
        "socket"
    } else if kind.is_fifo() {
        "named pipe"
    } else {
        "device"
    };
    Err(PackError::Special { path: path.to_owned(), kind })
}

//! Lists the entries of a directory for a manifest. Packing and collecting outputs use different rules. They also
//! handle unsupported entries differently, so these are passed to the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt, MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ignore::gitignore::Gitignore;
use ignore::{DirEntry, WalkBuilder};
use proto::directory::{FETCHED_MARK, INPUTS_FILE, is_metadata_file};
use proto::model::blob::{os_path, path_text};

use crate::directories::ignore_files;
use crate::directories::linked::is_linked_directory;
use crate::directories::manifests::VERSION_FILES_MAX;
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
/// Minimum number of files for each thread that looks at them.
const STATS_PER_THREAD: usize = 512;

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
    let (mut files, mut found) = (Vec::new(), Vec::new());
    let mut directories = BTreeSet::new();
    let mut inhabited = BTreeSet::new();
    let (walker, patterns) = walker(root, rules);
    for entry in walker.build() {
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => {
                odd(unreadable(root, error))?;
                continue;
            }
        };
        if entry.depth() == 0 {
            continue;
        }
        let path = relative(root, &entry);
        if let Some((parent, _)) = path.rsplit_once('/') {
            inhabited.insert(parent.to_owned());
        }
        if entry.file_type().is_some_and(|kind| kind.is_dir()) {
            directories.insert(path);
            continue;
        }
        files.push(path);
        if rules == Rules::Version && files.len() > VERSION_FILES_MAX {
            return Err(PackError::TooManyFiles { path: root.to_owned(), max: VERSION_FILES_MAX });
        }
    }
    let is_remote = job_files::caches_attributes(root);
    let look = |path: &String| look_at(&root.join(os_path(path)), is_remote);
    in_parallel(&files, STATS_PER_THREAD, look, |at, kind| {
        kind.map(|kind| found.push(WalkedEntry::new(files[at].clone(), kind))).or_else(&mut odd)
    })?;
    std::mem::replace(&mut *patterns.lock().unwrap_or_else(PoisonError::into_inner), Ok(Vec::new()))?;
    add_empty(&mut found, directories, &inhabited);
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

/// The path of an entry below `root`. `Path::strip_prefix` would take longer than reading the entry.
fn relative(root: &Path, entry: &DirEntry) -> String {
    let below = &entry.path().as_os_str().as_bytes()[root.as_os_str().len()..];
    path_text(Path::new(OsStr::from_bytes(below.strip_prefix(b"/").unwrap_or(below))))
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

/// The patterns of the directories from the root to the current entry, or the error that has ended the walk.
type Patterns = Arc<Mutex<Result<Vec<Gitignore>, PackError>>>;

fn walker(root: &Path, rules: Rules) -> (WalkBuilder, Patterns) {
    let mut builder = WalkBuilder::new(root);
    builder.standard_filters(false).follow_links(false);
    if rules == Rules::Archive {
        builder.same_file_system(true);
    }
    let patterns = Arc::new(Mutex::new(ignore_files::read(root).map(|first| vec![first])));
    let (shared, inputs) = (Arc::clone(&patterns), inputs_of_job(root).unwrap_or_default());
    builder.filter_entry(move |entry| {
        let mut patterns = shared.lock().unwrap_or_else(PoisonError::into_inner);
        let Ok(above) = &mut *patterns else { return false };
        if entry.depth() == 0 {
            return true;
        }
        above.truncate(entry.depth());
        let is_dir = entry.file_type().is_some_and(|kind| kind.is_dir());
        let is_kept = !(ignore_files::excludes(above.iter(), entry.path(), is_dir)
            || is_left_out(entry, &above[0])
            || inputs.contains(entry.path()));
        if is_kept && is_dir {
            match ignore_files::read(entry.path()) {
                Ok(inner) => above.push(inner),
                Err(error) => *patterns = Err(error),
            }
        }
        is_kept
    });
    (builder, patterns)
}

/// If `root` is in the directory of a job, the inputs of that job. They are not part of the work that it submits.
fn inputs_of_job(root: &Path) -> Option<BTreeSet<PathBuf>> {
    let read = |work: &Path| job_files::read(&work.with_file_name(INPUTS_FILE)).ok();
    let (work, bytes) = root.ancestors().filter(|dir| dir.ends_with("work")).find_map(|it| Some((it, read(it)?)))?;
    let inputs: BTreeMap<String, String> = proto::version::from_text(str::from_utf8(&bytes).ok()?)?;
    Some(inputs.keys().filter(|path| !path.starts_with("./")).map(|path| work.join(path)).collect())
}

/// Whether the default patterns exclude an entry and no `!pattern` of the user includes it.
fn is_left_out(entry: &DirEntry, included: &Gitignore) -> bool {
    let is_dir = entry.file_type().is_some_and(|kind| kind.is_dir());
    let is_marked = if is_dir {
        [VENV_MARK, FETCHED_MARK].iter().any(|mark| entry.path().join(mark).is_file())
    } else {
        is_link_to_input(entry)
    };
    (is_marked || is_left_out_name(&entry.file_name().to_string_lossy(), is_dir))
        && !included.matched(entry.path(), is_dir).is_whitelist()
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

/// Whether this is a link that a node has made to a dataset, a model or the outputs of a step.
fn is_link_to_input(entry: &DirEntry) -> bool {
    entry.path_is_symlink() && fs::read_link(entry.path()).is_ok_and(|target| is_linked_directory(&target))
}

fn is_left_out_file(name: &[u8]) -> bool {
    str::from_utf8(name).is_ok_and(|name| [DEFAULT_FILE, FETCHED_MARK].contains(&name) || is_metadata_file(name))
        || name.ends_with(b".pyc")
}

/// Returns the type of an entry, or the reason why it is not supported.
fn look_at(path: &Path, is_remote: bool) -> Result<WalkedKind, PackError> {
    if is_remote {
        job_files::refresh_attributes(path);
    }
    let unreadable = |source| PackError::Unreadable { path: path.to_owned(), source };
    let meta = fs::symlink_metadata(path).map_err(unreadable)?;
    kind_of(path, &meta, || fs::read_link(path))
}

/// The same for an entry of a job's directory. Returns `None` for a directory.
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

/// Converts an error of the walk to a [`PackError`] with the affected path.
fn unreadable(root: &Path, error: ignore::Error) -> PackError {
    fn path_of(error: &ignore::Error) -> Option<PathBuf> {
        match error {
            ignore::Error::WithPath { path, .. } => Some(path.clone()),
            ignore::Error::WithDepth { err, .. } | ignore::Error::WithLineNumber { err, .. } => path_of(err),
            _ => None,
        }
    }
    let path = path_of(&error).unwrap_or_else(|| root.to_owned());
    let other = io::Error::other(error.to_string());
    PackError::Unreadable { path, source: error.into_io_error().unwrap_or(other) }
}

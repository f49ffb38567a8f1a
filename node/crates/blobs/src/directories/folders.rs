//! Lists one folder of a user's directory, without what `.fnodeignore` and the default patterns exclude. `walk.rs` does
//! this for many folders at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry, FileType};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ignore::gitignore::Gitignore;
use proto::directory::{FETCHED_MARK, INPUTS_FILE};
use proto::model::blob::path_text;

use crate::directories::ignore_files;
use crate::directories::linked::is_linked_directory;
use crate::directories::manifests::VERSION_FILES_MAX;
use crate::directories::walk::{Rules, VENV_MARK, WalkedEntry, WalkedKind, is_left_out_name, kind_of};
use crate::directories::watch::joined;
use crate::error::PackError;
use crate::threads::in_parallel;

/// Minimum number of files of one folder for each thread that looks at them.
const STATS_PER_THREAD: usize = 512;

/// A folder that has not been listed yet.
pub(super) struct PendingFolder {
    /// Relative to the root.
    path: String,
    place: PathBuf,
    /// The patterns of the folders above it that have any, the outermost first.
    above: Vec<Arc<Gitignore>>,
}

impl PendingFolder {
    pub(super) fn top(root: &Path) -> Self {
        Self { path: String::new(), place: root.to_owned(), above: Vec::new() }
    }
}

#[derive(Default)]
pub(super) struct FolderListing {
    /// Sorted by path. An empty folder has itself here.
    pub(super) entries: Vec<WalkedEntry>,
    pub(super) folders: Vec<PendingFolder>,
    /// What is not supported, or cannot be read.
    pub(super) problems: Vec<PackError>,
}

/// What the folders of one directory have in common.
pub(super) struct FolderReader<'a> {
    root: &'a Path,
    /// Only these patterns can include what the default ones exclude.
    of_root: Gitignore,
    inputs: BTreeSet<PathBuf>,
    /// If it is set, folders on other devices count as empty.
    device: Option<u64>,
    is_remote: bool,
    files: AtomicUsize,
    files_max: usize,
}

impl<'a> FolderReader<'a> {
    pub(super) fn new(root: &'a Path, rules: Rules) -> Result<Self, PackError> {
        Ok(Self {
            root,
            of_root: ignore_files::read(root)?,
            inputs: inputs_of_job(root).unwrap_or_default(),
            device: if rules == Rules::Archive { device_of(root) } else { None },
            is_remote: job_files::caches_attributes(root),
            files: AtomicUsize::new(0),
            files_max: if rules == Rules::Version { VERSION_FILES_MAX } else { usize::MAX },
        })
    }

    /// Fails if the patterns of the folder cannot be read, or the directory has too many files.
    pub(super) fn read(&self, folder: &PendingFolder) -> Result<FolderListing, PackError> {
        let (own, mut patterns) = (ignore_files::read(&folder.place)?, folder.above.clone());
        patterns.extend((!own.is_empty()).then(|| Arc::new(own)));
        let (mut listing, mut files) = (FolderListing::default(), Vec::new());
        for listed in self.entries(folder) {
            let (kind, entry) = match listed.and_then(|entry| Ok((entry.file_type()?, entry))) {
                Ok(listed) => listed,
                Err(source) => {
                    listing.problems.push(PackError::Unreadable { path: folder.place.clone(), source });
                    continue;
                }
            };
            let (name, place) = (path_text(entry.file_name().as_ref()), entry.path());
            if ignore_files::excludes(patterns.iter().map(Arc::as_ref), &place, kind.is_dir())
                || self.is_left_out(&name, &place, kind)
            {
                continue;
            }
            let path = joined(&folder.path, &name);
            if kind.is_dir() {
                listing.folders.push(PendingFolder { path, place, above: patterns.clone() });
            } else if self.files.fetch_add(1, Ordering::Relaxed) < self.files_max {
                files.push((path, entry));
            } else {
                return Err(PackError::TooManyFiles { path: self.root.to_owned(), max: self.files_max });
            }
        }
        if files.is_empty() && listing.folders.is_empty() && !folder.path.is_empty() {
            listing.entries.push(WalkedEntry::new(folder.path.clone(), WalkedKind::EmptyDirectory));
        }
        let look = |(path, entry): &(String, DirEntry)| Ok(WalkedEntry::new(path.clone(), self.look_at(entry)?));
        in_parallel(&files, STATS_PER_THREAD, look, |_, looked| {
            match looked {
                Ok(entry) => listing.entries.push(entry),
                Err(problem) => listing.problems.push(problem),
            }
            Ok::<_, PackError>(())
        })?;
        listing.entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Ok(listing)
    }

    fn entries(&self, folder: &PendingFolder) -> Box<dyn Iterator<Item = io::Result<DirEntry>>> {
        if self.device.is_some_and(|device| device_of(&folder.place).is_some_and(|other| other != device)) {
            return Box::new(std::iter::empty());
        }
        match fs::read_dir(&folder.place) {
            Ok(entries) => Box::new(entries),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    /// Whether the entry is an input of a job, or the default patterns exclude it and no `!pattern` includes it.
    fn is_left_out(&self, name: &str, place: &Path, kind: FileType) -> bool {
        let is_marked = if kind.is_dir() {
            [VENV_MARK, FETCHED_MARK].iter().any(|mark| place.join(mark).is_file())
        } else {
            // A node makes such links to datasets, models and the outputs of steps.
            kind.is_symlink() && fs::read_link(place).is_ok_and(|target| is_linked_directory(&target))
        };
        let is_excluded = is_marked || is_left_out_name(name, kind.is_dir());
        (is_excluded && !self.of_root.matched(place, kind.is_dir()).is_whitelist()) || self.inputs.contains(place)
    }

    /// The kernel finds the file from its open folder, which is faster than by its whole path.
    fn look_at(&self, entry: &DirEntry) -> Result<WalkedKind, PackError> {
        let place = entry.path();
        if self.is_remote {
            job_files::refresh_attributes(&place);
        }
        let meta = entry.metadata().map_err(|source| PackError::Unreadable { path: place.clone(), source })?;
        kind_of(&place, &meta, || fs::read_link(&place))
    }
}

fn device_of(place: &Path) -> Option<u64> {
    place.metadata().ok().map(|meta| meta.dev())
}

/// If `root` is in the directory of a job, the inputs of that job. They are not part of the work that it submits.
fn inputs_of_job(root: &Path) -> Option<BTreeSet<PathBuf>> {
    let read = |work: &Path| job_files::read(&work.with_file_name(INPUTS_FILE)).ok();
    let (work, bytes) = root.ancestors().filter(|dir| dir.ends_with("work")).find_map(|it| Some((it, read(it)?)))?;
    let inputs: BTreeMap<String, String> = proto::version::from_text(str::from_utf8(&bytes).ok()?)?;
    Some(inputs.keys().filter(|path| !path.starts_with("./")).map(|path| work.join(path)).collect())
}

//! The directory of a running attempt as users see it: the working directory, with the checkpoint directory in it.
//! It shows what can become an output, and the submitted files. No link is followed. All functions block.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blobs::{LEFT_OUT, VENV_MARK};
use job_files::JobDirectory;
use proto::checkpoint::files::{COMPLETE_MARKER, STORED_MARKER};
use proto::history::record::AttemptKey;
use proto::model::blob::{FileKind, os_path, path_text};
use proto::{AttemptId, ContentId, Manifest};
use rules::effects::core_io::Run;

use crate::bundle::read_manifest;
use crate::context::unix_ms;
use crate::jobs::attempt::layout;
use crate::jobs::{Jobs, checkpoints};
use crate::peer_messages::files::{FileSelection, LiveEntry, LiveFileProblem, LiveKind};

/// Linux's `PATH_MAX`. Deeper directories are not visited.
const PATH_BYTES_MAX: usize = 4_096;
/// One reply has entries with about this many bytes of text, and needs at most this many visits.
const REPLY_BYTES: usize = 128 << 10;
const REPLY_VISITS: usize = 1_000;
/// The recorded start of a process is less than this away from the real one.
const START_ERROR_MS: u64 = 500;

impl From<io::Error> for LiveFileProblem {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{InvalidFilename, InvalidInput, NotADirectory, NotFound};
        let is_link = error.raw_os_error() == Some(libc::ELOOP);
        match error.kind() {
            NotFound | NotADirectory | InvalidInput | InvalidFilename => Self::Missing,
            _ if is_link => Self::Missing,
            _ if crate::error::is_out_of_files(&error) => Self::Unreadable(error.to_string()),
            kind => Self::Unreadable(kind.to_string()),
        }
    }
}

/// Fails if the directory of the attempt is gone, or may be removed at any moment.
pub(super) fn check_live(jobs: &Jobs, attempt: AttemptId) -> Result<(), LiveFileProblem> {
    let is_live = layout::attempt_dir(&jobs.context.home, attempt).exists() && !layout::is_recorded(jobs, attempt);
    if is_live { Ok(()) } else { Err(LiveFileProblem::Ended) }
}

/// The time of the last change of a file or its metadata. Unlike the time of the last write, a job cannot set it.
pub(super) fn changed_unix_ms(meta: &Metadata) -> u64 {
    to_unix_ms(meta.ctime(), meta.ctime_nsec())
}

fn to_unix_ms(seconds: i64, nanoseconds: i64) -> u64 {
    u64::try_from(seconds.saturating_mul(1_000).saturating_add(nanoseconds / 1_000_000)).unwrap_or(0)
}

pub(super) struct LiveDirectory {
    run: Run,
    work: JobDirectory,
    /// The paths of its inputs. They are left out, because a reader of the job may lack the right to read them.
    inputs: Vec<String>,
    /// The checkpoint directory with its listed name, if it is outside of the working directory.
    checkpoint: Option<(String, JobDirectory)>,
}

impl LiveDirectory {
    pub(super) fn open(jobs: &Jobs, attempt: AttemptId) -> Result<Self, LiveFileProblem> {
        let run = layout::recall(jobs, attempt).ok_or(LiveFileProblem::Ended)?;
        let home = &jobs.context.home;
        let work = JobDirectory::open(&layout::work_dir(home, &run))?;
        let mut names = std::iter::once("checkpoint".to_owned()).chain((2..100).map(|n| format!("checkpoint-{n}")));
        let name = names.find(|name| work.metadata(Path::new(name)).is_err());
        let name = name.filter(|_| run.spec.options.checkpoint.is_none());
        let checkpoint = name.and_then(|name| Some((name, checkpoints::open(home, &run).ok()?.0)));
        Ok(Self { inputs: proto::pipeline::input_paths(&run.spec).collect(), run, work, checkpoint })
    }

    /// Opens the regular file with this listed path.
    pub(super) fn read(&self, path: &str) -> io::Result<File> {
        let (directory, below) = self.locate(path)?;
        directory.read(&below)
    }

    /// The directory that contains a listed path, and the path in it.
    fn locate(&self, path: &str) -> io::Result<(&JobDirectory, PathBuf)> {
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        if let Some((_, directory)) = self.checkpoint.as_ref().filter(|(name, _)| name == first) {
            return Ok((directory, os_path(rest)));
        }
        let path = os_path(path);
        if self.inputs.iter().any(|input| Path::new("/").join(&path).starts_with(format!("/{input}")) && input != ".")
            || path.parent().is_some_and(|parent| parent.iter().any(is_left_out))
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok((&self.work, path))
    }

    /// The listed paths in the root.
    fn top(&self) -> io::Result<Vec<String>> {
        let own = self.work.names(Path::new(""))?.into_iter().map(|name| path_text(Path::new(&name)));
        let is_used = |directory: &JobDirectory| directory.names(Path::new("")).is_ok_and(|names| !names.is_empty());
        let checkpoint = self.checkpoint.iter().filter(|(_, directory)| is_used(directory));
        Ok(own.chain(checkpoint.map(|(name, _)| name.clone())).collect())
    }
}

/// Directories of tools are not shown. `.git` can contain the credentials with which the job has cloned it.
fn is_left_out(name: &OsStr) -> bool {
    LEFT_OUT.iter().any(|left_out| name == *left_out)
}

/// Visits the selected entries in the order of their paths. It holds only the names in the directories on its way.
pub(super) struct LiveListing {
    directory: LiveDirectory,
    /// Its limit is the number of entries that may still follow.
    selection: FileSelection,
    /// Paths that were found and are not visited yet.
    pending: BTreeSet<String>,
    submitted: Manifest,
    started_unix_ms: u64,
    /// The links to datasets and models lead here. They are left out, because their targets contain a hash with which
    /// anyone could get the files.
    inputs: PathBuf,
}

impl LiveListing {
    pub(super) fn new(jobs: &Jobs, attempt: AttemptId, selection: FileSelection) -> Result<Self, LiveFileProblem> {
        let directory = LiveDirectory::open(jobs, attempt)?;
        let pending = if selection.path.is_empty() {
            directory.top()?
        } else {
            let (parent, below) = directory.locate(&selection.path)?;
            parent.metadata(&below)?;
            vec![selection.path.clone()]
        };
        let submitted = crate::jobs::attempt::layout::start_files(&jobs.context.home, directory.run.attempt)
            .or_else(|| read_manifest(&jobs.context.blobs, directory.run.spec.bundle?.manifest).ok());
        let key = AttemptKey::of(attempt, jobs.context.me);
        let started = jobs.job(attempt.job).ok().flatten().and_then(|job| job.attempts.get(&key)?.started_unix_ms);
        Ok(Self {
            directory,
            selection,
            pending: pending.into_iter().collect(),
            submitted: submitted.unwrap_or_default(),
            started_unix_ms: started.unwrap_or_else(unix_ms),
            inputs: jobs.context.blobs.linked_root(),
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty() || self.selection.limit == 0
    }

    /// The entries for one reply. Entries that the job has removed or closed meanwhile are left out.
    pub(super) fn next_entries(&mut self) -> Vec<LiveEntry> {
        let (mut entries, mut bytes, mut visits) = (Vec::new(), 0, 0);
        while self.selection.limit > 0 && bytes < REPLY_BYTES && visits < REPLY_VISITS {
            let Some(path) = self.pending.pop_first() else { break };
            // Everything below such a path was in an earlier response, too.
            if path <= self.selection.after && !self.selection.after.starts_with(&path) {
                continue;
            }
            visits += 1;
            let Ok(Some(entry)) = self.visit(path) else { continue };
            if entry.is_changed || !self.selection.is_changed_only {
                bytes += entry.path.len() + if let LiveKind::Link(target) = &entry.kind { target.len() } else { 0 };
                self.selection.limit -= 1;
                entries.push(entry);
            }
        }
        entries
    }

    /// Describes a selected entry, or adds the content of a directory to the pending paths.
    fn visit(&mut self, path: String) -> io::Result<Option<LiveEntry>> {
        let (directory, below) = self.directory.locate(&path)?;
        let meta = directory.metadata(&below)?;
        let kind = if below.file_name().is_some_and(|name| name == COMPLETE_MARKER || name == STORED_MARKER) {
            return Ok(None);
        } else if meta.is_file() {
            LiveKind::File { size: meta.len(), executable: meta.mode() & 0o100 != 0 }
        } else if meta.is_symlink() {
            let target = directory.link_target(&below)?;
            if target.starts_with(&self.inputs) {
                return Ok(None);
            }
            LiveKind::Link(path_text(&target))
        } else if meta.is_dir() && path.len() < PATH_BYTES_MAX && !below.file_name().is_some_and(is_left_out) {
            let names = directory.names(&below)?;
            if !names.is_empty() {
                if !names.iter().any(|name| name == VENV_MARK) {
                    self.pending.extend(names.iter().map(|name| format!("{path}/{}", path_text(Path::new(name)))));
                }
                return Ok(None);
            }
            LiveKind::EmptyDirectory
        } else {
            return Ok(None);
        };
        if path <= self.selection.after || !path.contains(&self.selection.contains) {
            return Ok(None);
        }
        let modified_unix_ms = to_unix_ms(meta.mtime(), meta.mtime_nsec());
        let is_changed = !self.is_given(&path, &kind, &meta);
        Ok(Some(LiveEntry { path, kind, modified_unix_ms, is_changed }))
    }

    /// Whether the entry is as the node has made it before the start.
    fn is_given(&self, path: &str, kind: &LiveKind, meta: &Metadata) -> bool {
        match (kind, self.submitted.get(path).map(|file| &file.kind)) {
            (LiveKind::File { size, .. }, Some(FileKind::File { content, size: given, .. })) => {
                size == given && self.has_content(path, meta, *content)
            }
            (LiveKind::Link(target), Some(FileKind::Link(given))) => target == given,
            (LiveKind::EmptyDirectory, Some(FileKind::EmptyDirectory)) => true,
            _ => path.rsplit('/').next() == Some(layout::PARAMS_FILE),
        }
    }

    /// The times of a submitted file decide this, unless they are too close to the start of the job.
    fn has_content(&self, path: &str, meta: &Metadata, content: ContentId) -> bool {
        if changed_unix_ms(meta) > self.started_unix_ms.saturating_add(START_ERROR_MS) {
            return false;
        }
        // A write sets both times. The time that the file was submitted with can be any other.
        let hash = |file: File| blake3::Hasher::new().update_reader(file).map(|it| it.finalize());
        to_unix_ms(meta.mtime(), meta.mtime_nsec()).abs_diff(self.started_unix_ms) > START_ERROR_MS
            || self.directory.read(path).and_then(hash).is_ok_and(|hash| hash == content.0)
    }
}

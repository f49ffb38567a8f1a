//! Applies the changes of a job to the directory that was submitted, where its user may have gone on working.
//! Start with [`Merger::apply`]. `proto::directory` has the rule for each path, and `docs/design/fetching.md` the reasons.
//!
//! The crate touches no disk. The command line gives it a [`MergedDirectory`] of its own, and a node gives it that of a
//! [`laptop`].

mod appends;
mod declared;
mod directory;
pub mod laptop;
mod named;
mod overlaps;
mod record;
mod times;
mod units;

use std::collections::BTreeMap;
use std::io;

use api::blob::{OutputFile, OutputKind, OutputTimes, Outputs};
use api::job::{JobDetails, JobStatus};
use proto::checkpoint::moves::ancestors;
use proto::directory::{EntryWriter, FetchAction, LocalEntry, is_in_repository, is_metadata_file};
use proto::model::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile};

pub use directory::{Change, DiskEntry, MergedDirectory, Side};
use overlaps::Overlaps;
use record::JobOrder;
pub use record::{FetchRecord, FetchedFile, MARKS_MAX, size_of};
use times::FetchTimes;
use units::Detours;

/// Further conflicts are only counted.
const NAMED_MAX: usize = 20;
/// Number of submitted files by which a directory is recognized.
const SAMPLES_MAX: usize = 200;

pub struct Merger<D> {
    pub directory: D,
    job: String,
    given: Manifest,
    /// The `writes` of a completed job. They are replaced whole.
    declared: Vec<String>,
    submitted_unix_ms: u64,
    order: JobOrder,
    /// Whether the job has waited for others, as a step does. They may have removed a submitted file before it began.
    follows_jobs: bool,
    /// Whether the user has asked for this job's files. At the end of a run, what a later job has written gets no second
    /// version.
    pub is_requested: bool,
    /// It is empty until [`Self::begin`].
    pub record: FetchRecord,
    overlaps: Overlaps,
    times: FetchTimes,
    /// The end of the job's id, for the names of second versions.
    tag: String,
    /// The tags of the jobs that this one continues.
    resumed: Vec<String>,
    /// The paths that both sides have changed.
    pub conflicts: Vec<String>,
    /// Lines for the user.
    pub notes: Vec<String>,
    /// The paths that could not be written. They do not stop the others.
    pub failures: Vec<(String, io::Error)>,
}

#[must_use]
pub fn kind_of(file: &OutputFile) -> FileKind {
    match file.kind {
        OutputKind::File => {
            let content = file.content.parse().unwrap_or(ContentId([0; 32]));
            FileKind::File { content, size: file.size_bytes, executable: file.executable }
        }
        OutputKind::Link => FileKind::Link(file.target.clone()),
        OutputKind::EmptyDirectory => FileKind::EmptyDirectory,
    }
}

#[must_use]
pub fn manifest_of(listed: &Outputs) -> Manifest {
    let files = listed.files.iter().map(|file| ManifestFile { path: file.path.clone(), kind: kind_of(file) });
    Manifest { files: files.collect(), removed: listed.removed.clone() }
}

#[must_use]
pub fn declared_paths(job: &JobDetails) -> Vec<String> {
    job.options.iter().filter_map(|word| word.strip_prefix("--writes=")).map(str::to_owned).collect()
}

fn tag_of(id: &str) -> String {
    id.get(28..).unwrap_or(id).replace('/', ".")
}

/// Whether `files` has this entry, or entries below it.
fn has_path(files: &Manifest, path: &str) -> bool {
    files.get(path).is_some() || !files.below(path).is_empty()
}

fn is_for_user(path: &str) -> bool {
    !is_in_repository(path) && !is_metadata_file(path)
}

impl<D: MergedDirectory> Merger<D> {
    /// `given` are the submitted files. Without them, only the `writes` of the job replace anything.
    pub fn new(directory: D, job: &JobDetails, given: Manifest) -> Self {
        let submitted_unix_ms = job.files_unix_ms.unwrap_or(job.line.submitted_unix_ms);
        Self {
            directory,
            job: job.line.id.clone(),
            given,
            declared: if job.line.state == JobStatus::Completed { declared_paths(job) } else { Vec::new() },
            submitted_unix_ms,
            order: (submitted_unix_ms, job.line.submitted_unix_ms),
            follows_jobs: !job.after.is_empty(),
            is_requested: true,
            record: FetchRecord::default(),
            overlaps: Overlaps::default(),
            times: FetchTimes::default(),
            tag: tag_of(&job.line.id),
            resumed: Vec::new(),
            conflicts: Vec::new(),
            notes: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// What was fetched from a job that this one continues is no edit.
    pub fn add_resumed(&mut self, job: &str, mut files: Vec<ManifestFile>) {
        self.resumed.push(tag_of(job));
        files.retain(|file| self.has_content(&file.path, &file.kind));
        self.given = self.given.overlaid(&Manifest { files, removed: Vec::new() });
    }

    /// Whether the directory has any of the submitted files.
    pub fn is_submitted_directory(&self) -> bool {
        // A laptop is asked about each of them, and a bundle can have 100,000.
        let step = self.given.files.len().div_ceil(SAMPLES_MAX).max(1);
        self.given.files.iter().step_by(step).any(|file| self.entry(&file.path).is_some())
    }

    /// Whether the user's `path` has this content.
    pub fn has_content(&self, path: &str, kind: &FileKind) -> bool {
        self.local(path, Some(kind)).equals(Some(kind))
    }

    /// Whether a file system that ignores case takes `path` for another one of `files`.
    fn has_twin(files: &Manifest, path: &str) -> bool {
        let lower = path.to_lowercase();
        files
            .files
            .iter()
            .any(|file| file.path.len() == path.len() && file.path != path && file.path.to_lowercase() == lower)
    }

    /// Whether a file system that ignores case takes `path` for a submitted file with another name.
    pub fn has_given_twin(&self, path: &str) -> bool {
        self.given(path).is_none() && Self::has_twin(&self.given, path)
    }

    /// Moves the downloads in, and removes what the job has removed. A repetition changes nothing.
    ///
    /// Unless all downloads are there (`is_whole`), nothing is removed: a removed file may be the only copy here of what
    /// the job has renamed.
    pub fn apply(
        &mut self,
        made: &Manifest,
        modes: &BTreeMap<String, u32>,
        times: Option<&OutputTimes>,
        is_whole: bool,
    ) {
        self.plan_times(made, times);
        self.find_rivals(made);
        for path in made.removed.iter().filter(|path| is_whole && is_for_user(path)) {
            let removed = self.remove(path, made);
            self.note_failure(path, removed);
        }
        let mut detours = self.detours(made);
        if is_whole {
            self.clear_declared(made, &mut detours);
        }
        for ManifestFile { path, kind } in made.files.iter().filter(|file| is_for_user(&file.path)) {
            let Some(to) = detours.path_of(path) else { continue };
            let provided = if to == *path { Ok(()) } else { self.provide(path, kind) };
            match provided.and_then(|()| self.put(path, &to, kind, made)) {
                Err(error) if !is_whole && error.kind() == io::ErrorKind::NotFound => {}
                put => self.note_failure(path, put),
            }
        }
        self.set_modes(modes, made, &detours);
        self.date_folders();
        self.summarize(made);
    }

    fn summarize(&mut self, made: &Manifest) {
        let mut paths = made.files.iter().map(|file| &file.path);
        if let Some(path) = paths.find(|path| is_in_repository(path) && !path.ends_with(".git/index")) {
            let remedy = format!("for a copy of all files, use: fnode job get {}", self.job);
            self.notes.push(format!("nothing is written into .git, such as {path}; {remedy}"));
        }
        self.name_overlaps();
        if self.conflicts.len() > NAMED_MAX {
            let (count, tag) = (self.conflicts.len(), &self.tag);
            self.notes.push(format!("{count} files have two versions; list them with: find . -name '*-{tag}*'"));
        }
    }

    fn remove(&mut self, path: &str, made: &Manifest) -> io::Result<()> {
        match self.local(path, None) {
            _ if self.given(path).is_none() || self.obstacle(path).is_some() => return Ok(()),
            LocalEntry::Absent => {}
            // A directory with files that the job has not seen stays.
            _ if self.is_directory(path) => drop(self.remove_if_empty(path)),
            local if local.equals(self.given(path)) || local.is_outdated_result() => {
                self.arrive(path, path);
                self.directory.apply(Change::Remove { path: path.to_owned() })?;
            }
            local if local.writer() == Some(EntryWriter::LaterJob) => {}
            _ => self.note_conflict(path, "was changed here, so it stays although the job has removed it"),
        }
        for above in ancestors(path).rev() {
            let is_made = made.get(above).is_some_and(|file| file.kind == FileKind::EmptyDirectory);
            if is_made || !made.below(above).is_empty() || !self.remove_if_empty(above) {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the directory was removed.
    fn remove_if_empty(&mut self, path: &str) -> bool {
        self.is_directory(path) && self.directory.apply(Change::RemoveDirectory { path: path.to_owned() }).is_ok()
    }

    /// Gives the download `from` its place at `path`, or beside it. `all` has the other files of the job, too.
    fn put(&mut self, from: &str, path: &str, made: &FileKind, all: &Manifest) -> io::Result<()> {
        if let Some(above) = self.obstacle(path) {
            let other = self.free_name(&format!("{above}.fnode-{}{}", self.tag, &path[above.len()..]), made);
            self.note_conflict(path, &format!("is behind a link or a file here, so it is now {other}"));
            return self.move_in(from, &other);
        }
        let local = self.local(path, Some(made));
        if (*made == FileKind::EmptyDirectory && self.is_directory(path)) || self.append(from, path, made, &local)? {
            return Ok(());
        }
        let keeps_both = self.is_table_of_two_jobs(path, made, &local);
        match self.action_among_runs(from, path, made, &local, all)? {
            FetchAction::Skip => return Ok(()),
            FetchAction::Yield if !self.is_requested => {
                self.overlaps.yielded.push(path.to_owned());
                return Ok(());
            }
            FetchAction::Prevail => {
                self.replace(from, path, made)?;
                self.overlaps.prevailed.push(path.to_owned());
            }
            FetchAction::Touch => {
                let executable = self.new_executable_bit(path, made);
                let modified_ns = self.arrive(from, path);
                self.directory.apply(Change::Touch { path: path.to_owned(), executable, modified_ns })?;
            }
            FetchAction::Replace if keeps_both => {
                self.displace(from, path, made, "was begun by two jobs at the same time")?;
            }
            FetchAction::Replace => {
                self.replace(from, path, made)?;
                let is_unseen = matches!(
                    local,
                    LocalEntry::Present { is_older_than_job: false, writer: EntryWriter::EarlierJob, .. }
                );
                if is_unseen && matches!(made, FileKind::File { .. }) && !local.equals(self.given(path)) {
                    self.overlaps.overtaken.push(path.to_owned());
                    self.overlaps.overtaken_jobs.extend(self.record.get(path).map(|it| it.job.clone()));
                }
            }
            FetchAction::Superseded if !self.is_requested && !keeps_both => {
                self.overlaps.superseded.push(path.to_owned());
                return Ok(());
            }
            FetchAction::Displace if !self.has_given_twin(path) && !Self::has_twin(all, path) => {
                self.displace(from, path, made, "was not sent, and the job has written its own")?;
            }
            _ => return self.put_beside(from, path, made, &local),
        }
        self.note_fetched(path, made, &local);
        Ok(())
    }

    fn put_beside(&mut self, from: &str, path: &str, made: &FileKind, local: &LocalEntry) -> io::Result<()> {
        let other = self.free_name(&format!("{path}.fnode-{}", self.tag), made);
        let before = self.local(&other, Some(made));
        self.move_in(from, &other)?;
        self.note_fetched(&other, made, &before);
        let why = match local.writer() {
            None => "is gone here and stays away",
            Some(EntryWriter::User) => "was changed here and stays",
            Some(_) => "is the result of another job and stays",
        };
        self.note_conflict(path, &format!("{why}; the job's version is {other}"));
        Ok(())
    }

    fn displace(&mut self, from: &str, path: &str, made: &FileKind, why: &str) -> io::Result<()> {
        let other = self.free_name(&format!("{path}.before-{}", self.tag), &FileKind::EmptyDirectory);
        self.provide(from, made)?;
        self.directory.entry(Side::Job, from).ok_or(io::ErrorKind::NotFound)?;
        self.directory.apply(Change::Rename { path: path.to_owned(), to: other.clone() })?;
        self.note_conflict(path, &format!("{why}; the earlier one is now {other}"));
        self.move_in(from, path)
    }

    /// Makes a download that was left out, because the directory had its content at `path`.
    fn provide(&mut self, path: &str, made: &FileKind) -> io::Result<()> {
        if self.directory.entry(Side::Job, path).is_none() && self.has_content(path, made) {
            self.directory.apply(Change::CopyToJob { path: path.to_owned() })?;
        }
        Ok(())
    }

    /// `wanted`, or that with a number. Nothing is there but `made`, or what this job had written at an earlier time.
    fn free_name(&self, wanted: &str, made: &FileKind) -> String {
        let mut names = std::iter::once(wanted.to_owned()).chain((2_u32..).map(|number| format!("{wanted}-{number}")));
        let found = names.find(|name| {
            let local = self.local(name, Some(made));
            local.equals(Some(made)) || matches!(local.writer(), None | Some(EntryWriter::SameJob))
        });
        found.unwrap_or_default()
    }

    fn move_in(&mut self, from: &str, path: &str) -> io::Result<()> {
        let modified_ns = self.arrive(from, path);
        self.directory.apply(Change::Put { from: from.to_owned(), path: path.to_owned(), modified_ns })
    }

    fn replace(&mut self, from: &str, path: &str, made: &FileKind) -> io::Result<()> {
        let executable = self.new_executable_bit(path, made);
        let modified_ns = self.arrive(from, path);
        self.directory.apply(Change::Replace { from: from.to_owned(), path: path.to_owned(), executable, modified_ns })
    }

    /// `None` unless the job has changed it, so that the user's own permissions stay.
    fn new_executable_bit(&self, path: &str, made: &FileKind) -> Option<bool> {
        let &FileKind::File { executable, .. } = made else { return None };
        let is_kept = matches!(self.given(path), Some(FileKind::File { executable: was, .. }) if *was == executable);
        (!is_kept).then_some(executable)
    }

    fn set_modes(&mut self, modes: &BTreeMap<String, u32>, made: &Manifest, detours: &Detours) {
        for (path, &mode) in modes.iter().rev() {
            let is_known = has_path(made, path) || has_path(&self.given, path);
            let Some(path) = detours.path_of(path).filter(|_| is_known) else { continue };
            if !is_in_repository(&path)
                && !self.conflicts.contains(&path)
                && !self.overlaps.superseded.contains(&path)
                && !self.overlaps.yielded.contains(&path)
                && self.obstacle(&path).is_none()
                && matches!(self.entry(&path), Some(DiskEntry::File { .. } | DiskEntry::Directory))
            {
                let set = self.directory.apply(Change::SetMode { path: path.clone(), mode });
                self.note_failure(&path, set);
            }
        }
    }

    fn given(&self, path: &str) -> Option<&FileKind> {
        self.given.get(path).map(|file| &file.kind)
    }

    fn entry(&self, path: &str) -> Option<DiskEntry> {
        self.directory.entry(Side::User, path)
    }

    fn is_directory(&self, path: &str) -> bool {
        self.entry(path) == Some(DiskEntry::Directory)
    }

    fn is_file(&self, path: &str) -> bool {
        matches!(self.entry(path), Some(DiskEntry::File { .. }))
    }

    /// The first file or link that is where `path` needs a directory.
    fn obstacle<'a>(&self, path: &'a str) -> Option<&'a str> {
        ancestors(path).find(|above| self.entry(above).is_some_and(|entry| entry != DiskEntry::Directory))
    }

    /// What the user has at `path`. A file is hashed only if it has the size of a known version, such as `made`.
    fn local(&self, path: &str, made: Option<&FileKind>) -> LocalEntry {
        self.directory.refresh(path);
        let Some(entry) = self.entry(path).filter(|_| self.obstacle(path).is_none()) else { return LocalEntry::Absent };
        let fetched = self.record.get(path);
        let versions = [made, self.given(path), fetched.and_then(|file| file.kind.as_ref())];
        let is_older_than_job =
            matches!(entry, DiskEntry::File { changed_unix_ms, .. } if changed_unix_ms < self.submitted_unix_ms);
        let kind = match entry {
            DiskEntry::File { size, .. } if !versions.iter().any(|kind| is_file_of(*kind, size)) => None,
            entry => self.read_kind(path, entry),
        };
        // Bytes of the user's that were not sent with this job are not its to replace.
        let fetched = fetched.filter(|it| it.is(kind.as_ref()) && (it.inherited == 0 || self.given(path).is_some()));
        let writer = fetched.map_or(EntryWriter::User, |file| file.writer(&self.tag, self.order));
        LocalEntry::Present { kind, writer, is_older_than_job }
    }

    /// `None` for what no manifest can have, and for what cannot be read. Both count as edits.
    fn read_kind(&self, path: &str, entry: DiskEntry) -> Option<FileKind> {
        match entry {
            DiskEntry::File { size, executable, .. } => {
                Some(FileKind::File { content: self.directory.content(Side::User, path, size).ok()?, size, executable })
            }
            DiskEntry::Directory => self.directory.names(path, 1).ok()?.is_empty().then_some(FileKind::EmptyDirectory),
            DiskEntry::Link { target } => Some(FileKind::Link(target)),
            DiskEntry::Other => None,
        }
    }

    fn note_conflict(&mut self, path: &str, what: &str) {
        self.conflicts.push(path.to_owned());
        if self.conflicts.len() <= NAMED_MAX {
            self.notes.push(format!("{path} {what}"));
        }
    }

    fn note_failure(&mut self, path: &str, result: io::Result<()>) {
        self.failures.extend(result.err().map(|error| (path.to_owned(), error)));
    }
}

fn is_file_of(kind: Option<&FileKind>, bytes: u64) -> bool {
    matches!(kind, Some(FileKind::File { size, .. }) if *size == bytes)
}

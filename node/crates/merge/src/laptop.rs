//! A merge for a laptop, whose disk the node cannot see. The merge runs on the laptop's answers. If it has needed a
//! fact that they lack, the laptop gets questions and sends the request again. Otherwise it gets the changes to make.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use api::blob::Outputs;
use api::job::JobDetails;
use base64::Engine as _;
use proto::checkpoint::moves::ancestors;
use proto::model::blob::FileKind;
use proto::{ContentId, Manifest};
use serde::{Deserialize, Serialize};

use crate::directory::{Change, DiskEntry, MergedDirectory, Side};
use crate::record::{FetchRecord, FetchedFile, JobOrder};
use crate::{Merger, manifest_of};

/// With a longer addition, a file gets two versions. The bytes travel in each further request.
const BYTES_MAX: u64 = 8 << 20;

#[derive(Deserialize)]
pub struct MergeRequest {
    /// What the laptop has downloaded, and what the job has removed.
    outputs: Outputs,
    /// The content of [`proto::directory::MODES_FILE`].
    modes: BTreeMap<String, u32>,
    /// Whether the user has named these files.
    is_named: bool,
    is_after_run: bool,
    now_ns: i64,
    record: BTreeMap<String, RecordedFile>,
    answers: Vec<(Question, Answer)>,
}

/// Only one of `questions` and the other fields has entries.
#[derive(Default, Serialize)]
pub struct MergeResponse {
    questions: BTreeSet<Question>,
    changes: Vec<Change>,
    /// The entries of the record that change.
    record: BTreeMap<String, RecordedFile>,
    /// Named files that replace whatever is in their way.
    left: Vec<String>,
    notes: Vec<String>,
    conflicts: Vec<String>,
    errors: Vec<String>,
}

/// A [`FetchedFile`] as a laptop keeps it.
#[derive(Serialize, Deserialize)]
struct RecordedFile {
    content: Option<String>,
    target: Option<String>,
    size: u64,
    job: String,
    order: JobOrder,
    base: Option<u64>,
    inherited: u64,
    parts: Vec<(String, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "question", rename_all = "snake_case")]
enum Question {
    Entry { path: String },
    Names { path: String },
    Newer { time: i64 },
    Content { side: Side, path: String, size: u64 },
    Bytes { side: Side, path: String, start: u64, end: u64 },
}

/// It lacks its field if the laptop has no such file, or cannot read it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    entry: Option<DiskEntry>,
    /// The inode of the entry. Where names ignore case, two of them can have the same.
    inode: String,
    modified_ns: Option<i64>,
    names: Option<Vec<String>>,
    newer: Option<Vec<(String, i64)>>,
    /// The content id if the laptop has ever sent or downloaded these bytes, and otherwise their SHA-256.
    content: Option<String>,
    base64: Option<String>,
}

/// What a change has put at a path of the user.
#[derive(Clone)]
struct PlannedEntry {
    entry: DiskEntry,
    /// Where the laptop has the content before any change. `None` for a directory, and after an addition.
    origin: Option<(Side, String)>,
}

/// The laptop's directory, as it will be after the changes so far.
#[derive(Default)]
struct AnsweredDirectory {
    downloads: Manifest,
    now_ns: i64,
    answers: BTreeMap<Question, Answer>,
    questions: RefCell<BTreeSet<Question>>,
    /// `None` for what is removed.
    planned: BTreeMap<String, Option<PlannedEntry>>,
    /// The path in lower case and the inode of each removed file.
    removed: BTreeSet<(String, String)>,
    changes: Vec<Change>,
}

/// `given` are the submitted files of `job`. `resumed` has the outputs of the jobs that it continues, the newest first.
///
/// # Errors
/// The list of downloads is invalid.
pub fn plan(
    request: MergeRequest,
    job: &JobDetails,
    given: Manifest,
    resumed: &[Outputs],
) -> Result<MergeResponse, proto::model::blob::ManifestError> {
    let mut made = manifest_of(&request.outputs);
    made.files.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    made.check()?;
    let answers = request.answers.into_iter().collect();
    let directory =
        AnsweredDirectory { downloads: made.clone(), now_ns: request.now_ns, answers, ..AnsweredDirectory::default() };
    let mut merger = Merger::new(directory, job, given);
    merger.is_requested = !request.is_after_run;
    for outputs in resumed {
        merger.add_resumed(&outputs.job, manifest_of(outputs).files);
    }
    merger.record = FetchRecord::of(request.record.into_iter().map(|(path, file)| (path, file.into())).collect());
    let mut left = Vec::new();
    if request.is_named {
        left = merger.apply_named(&made, request.outputs.times.as_ref());
    } else {
        merger.apply(&made, &request.modes, request.outputs.times.as_ref(), true);
    }
    let questions = merger.directory.questions.take();
    if !questions.is_empty() {
        return Ok(MergeResponse { questions, ..MergeResponse::default() });
    }
    Ok(MergeResponse {
        questions,
        changes: merger.directory.changes,
        record: merger.record.changed().map(|(path, file)| (path.clone(), file.clone().into())).collect(),
        left,
        notes: merger.notes,
        conflicts: merger.conflicts,
        errors: merger.failures.iter().map(|(path, error)| format!("cannot write {path}: {error}")).collect(),
    })
}

impl From<RecordedFile> for FetchedFile {
    fn from(file: RecordedFile) -> Self {
        let RecordedFile { content, target, size, job, order, base, inherited, parts } = file;
        let content = content.and_then(|content| content.parse().ok());
        let kind = content.map(|content| FileKind::File { content, size, executable: false });
        Self { kind: kind.or(target.map(FileKind::Link)), job, order, base, inherited, parts }
    }
}

impl From<FetchedFile> for RecordedFile {
    fn from(file: FetchedFile) -> Self {
        let FetchedFile { kind, job, order, base, inherited, parts } = file;
        let (content, size, target) = match kind {
            Some(FileKind::File { content, size, .. }) => (Some(content.to_string()), size, None),
            Some(FileKind::Link(target)) => (None, 0, Some(target)),
            _ => (None, 0, None),
        };
        Self { content, target, size, job, order, base, inherited, parts }
    }
}

fn unreadable() -> io::Error {
    io::Error::other("it cannot be read")
}

impl AnsweredDirectory {
    /// `None` until the laptop has answered. The merge goes on to find further questions, but its result is not used.
    fn ask(&self, question: Question) -> Option<&Answer> {
        let answer = self.answers.get(&question);
        if answer.is_none() {
            self.questions.borrow_mut().insert(question);
        }
        answer
    }

    /// Whether a change has replaced `path` or a directory above it.
    fn is_planned(&self, path: &str) -> bool {
        ancestors(path).chain([path]).any(|part| self.planned.contains_key(part))
    }

    fn origin(&self, side: Side, path: &str) -> Option<(Side, String)> {
        match self.planned.get(path) {
            Some(planned) if side == Side::User => planned.as_ref()?.origin.clone(),
            _ => Some((side, path.to_owned())),
        }
    }

    fn take(&self, side: Side, path: &str) -> io::Result<PlannedEntry> {
        let entry = self.entry(side, path).ok_or(io::ErrorKind::NotFound)?;
        Ok(PlannedEntry { entry, origin: self.origin(side, path) })
    }

    fn put(&mut self, path: &str, new: PlannedEntry) -> io::Result<()> {
        for above in ancestors(path) {
            match self.entry(Side::User, above) {
                Some(DiskEntry::Directory) => {}
                Some(_) => return Err(io::ErrorKind::NotADirectory.into()),
                None => {
                    self.planned
                        .insert(above.to_owned(), Some(PlannedEntry { entry: DiskEntry::Directory, origin: None }));
                }
            }
        }
        if self.entry(Side::User, path) == Some(DiskEntry::Directory) {
            if new.entry == DiskEntry::Directory {
                return Ok(());
            }
            self.check_empty(path)?;
        }
        self.planned.insert(path.to_owned(), Some(new));
        Ok(())
    }

    fn check_empty(&self, path: &str) -> io::Result<()> {
        if self.names(path, 1)?.is_empty() { Ok(()) } else { Err(io::ErrorKind::DirectoryNotEmpty.into()) }
    }

    fn remove(&mut self, path: &str) {
        let answer = self.answers.get(&Question::Entry { path: path.to_owned() });
        self.removed.extend(answer.map(|answer| (path.to_lowercase(), answer.inode.clone())));
        self.planned.insert(path.to_owned(), None);
    }
}

impl MergedDirectory for AnsweredDirectory {
    fn entry(&self, side: Side, path: &str) -> Option<DiskEntry> {
        if side == Side::Job {
            return self.downloads.get(path).map(|file| match &file.kind {
                &FileKind::File { size, executable, .. } => {
                    DiskEntry::File { size, executable, changed_unix_ms: u64::MAX }
                }
                FileKind::Link(target) => DiskEntry::Link { target: target.clone() },
                FileKind::EmptyDirectory => DiskEntry::Directory,
            });
        }
        if self.is_planned(path) {
            return self.planned.get(path)?.as_ref().map(|planned| planned.entry.clone());
        }
        let answer = self.ask(Question::Entry { path: path.to_owned() })?;
        answer.entry.clone().filter(|_| !self.removed.contains(&(path.to_lowercase(), answer.inode.clone())))
    }

    fn names(&self, path: &str, count: usize) -> io::Result<Vec<String>> {
        let mut names = BTreeSet::new();
        if !self.is_planned(path) {
            let answer = self.ask(Question::Names { path: path.to_owned() });
            names.extend(
                answer.and_then(|answer| answer.names.as_ref()).ok_or_else(unreadable)?.iter().map(String::as_str),
            );
        }
        for (below, planned) in self.planned.range(format!("{path}/")..format!("{path}0")) {
            let name = &below[path.len() + 1..];
            if planned.is_none() {
                names.remove(name);
            } else if !name.contains('/') {
                names.insert(name);
            }
        }
        Ok(names.into_iter().take(count).map(str::to_owned).collect())
    }

    fn content(&self, side: Side, path: &str, size: u64) -> io::Result<ContentId> {
        // Nothing has the content of a file that will grow. The laptop hashes it afterwards.
        let Some((side, path)) = self.origin(side, path) else { return Ok(ContentId::of(path.as_bytes())) };
        match self.downloads.get(&path).map(|file| &file.kind) {
            _ if size == 0 => Ok(ContentId::of(&[])),
            Some(&FileKind::File { content, size: whole, .. }) if side == Side::Job && size == whole => Ok(content),
            _ => {
                let answer = self.ask(Question::Content { side, path, size });
                answer.and_then(|answer| answer.content.as_ref()?.parse().ok()).ok_or_else(unreadable)
            }
        }
    }

    fn bytes(&self, side: Side, path: &str, range: Range<u64>) -> io::Result<Option<Vec<u8>>> {
        if range.end.saturating_sub(range.start) > BYTES_MAX {
            return Ok(None);
        }
        let (side, path) = self.origin(side, path).ok_or_else(unreadable)?;
        let answer = self.ask(Question::Bytes { side, path, start: range.start, end: range.end });
        let text = answer.and_then(|answer| answer.base64.as_ref()).ok_or_else(unreadable)?;
        base64::engine::general_purpose::STANDARD.decode(text).map(Some).map_err(io::Error::other)
    }

    fn now_ns(&self) -> i64 {
        self.now_ns
    }

    fn modified_ns(&self, path: &str) -> Option<i64> {
        self.ask(Question::Entry { path: path.to_owned() })?.modified_ns
    }

    fn modified_after(&self, time: i64) -> io::Result<Vec<(String, i64)>> {
        self.ask(Question::Newer { time }).and_then(|answer| answer.newer.clone()).ok_or_else(unreadable)
    }

    fn apply(&mut self, change: Change) -> io::Result<()> {
        match &change {
            Change::Put { from, path, .. } | Change::Replace { from, path, .. } => {
                self.put(path, self.take(Side::Job, from)?)?;
            }
            Change::Append { path, .. } => {
                self.put(path, PlannedEntry { origin: None, ..self.take(Side::User, path)? })?;
            }
            Change::Rename { path, to } => {
                self.put(to, self.take(Side::User, path)?)?;
                self.remove(path);
            }
            Change::Remove { path } => self.remove(path),
            Change::RemoveDirectory { path } => {
                self.check_empty(path)?;
                self.remove(path);
            }
            // A laptop downloads all files.
            Change::CopyToJob { .. } => return Err(io::ErrorKind::NotFound.into()),
            Change::Touch { .. } | Change::IgnoreAll { .. } | Change::SetMode { .. } | Change::SetTime { .. } => {}
        }
        self.changes.push(change);
        Ok(())
    }
}

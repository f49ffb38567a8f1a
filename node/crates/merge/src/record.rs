//! What fetches have put into a directory, so that the next one can tell results from edits. `docs/design/fetching.md`
//! explains it. Without its record, every file counts as the user's, so the loss of one destroys nothing.

use std::collections::{BTreeMap, BTreeSet};

use proto::Manifest;
use proto::directory::units::units;
use proto::directory::{EntryWriter, LocalEntry, has_same_content};
use proto::model::blob::FileKind;
use serde::{Deserialize, Serialize};

use crate::{MergedDirectory, Merger};

/// Maximum number of files that one fetch marks, or searches for marks. A mark may take a block of the disk.
pub const MARKS_MAX: usize = 10_000;
/// Number of jobs whose additions to one file are remembered.
const PARTS_MAX: usize = 256;

/// When the files of a job were sent, and when it was submitted. These differ for a rerun.
pub(crate) type JobOrder = (u64, u64);

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct FetchedFile {
    /// What the last fetch has left. `None` if that has edits.
    pub kind: Option<FileKind>,
    /// The tag of the latest job that has a part in it.
    pub job: String,
    pub order: JobOrder,
    /// If it is the whole version of that job, the size of the file that the job got.
    pub base: Option<u64>,
    /// Number of its first bytes that no known fetch has brought.
    pub inherited: u64,
    /// For each job that has added to it, the size of the version that was fetched.
    pub parts: Vec<(String, u64)>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct FetchRecord {
    files: BTreeMap<String, FetchedFile>,
    /// Number of files after the last search for those that are gone.
    checked: usize,
    /// The paths that this fetch has set.
    #[serde(skip)]
    changed: BTreeSet<String>,
}

pub fn size_of(kind: Option<&FileKind>) -> u64 {
    if let Some(FileKind::File { size, .. }) = kind { *size } else { 0 }
}

impl FetchedFile {
    /// Commands take the start of an id, and the tag is its end. An id starts with the time of its submission.
    pub fn start_of_id(&self) -> String {
        let index = self.job.split_once('.').map(|(_, index)| format!("/{index}")).unwrap_or_default();
        format!("{:08x}-{:04x}{index}", self.order.1 >> 16, self.order.1 & 0xffff)
    }

    /// Whether nobody has changed it, if its place now has `local`.
    pub fn is(&self, local: Option<&FileKind>) -> bool {
        self.kind.as_ref().zip(local).is_some_and(|(fetched, local)| has_same_content(fetched, local))
    }

    pub(crate) fn writer(&self, job: &str, order: JobOrder) -> EntryWriter {
        match self.order > order {
            _ if self.job == job => EntryWriter::SameJob,
            true => EntryWriter::LaterJob,
            false => EntryWriter::EarlierJob,
        }
    }

    pub(crate) fn add_part(&mut self, job: &str, size: u64) {
        self.parts.retain(|(other, _)| other != job);
        self.parts.drain(..self.parts.len().saturating_sub(PARTS_MAX - 1));
        self.parts.push((job.to_owned(), size));
    }
}

impl FetchRecord {
    pub(crate) fn of(files: BTreeMap<String, FetchedFile>) -> Self {
        Self { files, ..Self::default() }
    }

    pub fn get(&self, path: &str) -> Option<&FetchedFile> {
        self.files.get(path)
    }

    pub(crate) fn set(&mut self, path: &str, file: FetchedFile) {
        self.files.insert(path.to_owned(), file);
        self.changed.insert(path.to_owned());
    }

    /// Takes over what the fetch of another person has noted, unless this record knows a later job with that content.
    pub(crate) fn adopt(&mut self, path: &str, mut file: FetchedFile) {
        if let Some(own) = self.files.get(path) {
            if own.is(file.kind.as_ref()) && own.order >= file.order {
                return;
            }
            let missing = own.parts.iter().filter(|(job, _)| file.parts.iter().all(|(other, _)| other != job));
            file.parts = missing.chain(&file.parts).cloned().collect();
        }
        self.files.insert(path.to_owned(), file);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&String, &FetchedFile)> {
        self.files.iter()
    }

    /// The files in the directory `path`.
    pub(crate) fn below(&self, path: &str) -> impl Iterator<Item = (&String, &FetchedFile)> + use<'_> {
        self.files.range(format!("{path}/")..format!("{path}0"))
    }

    /// The entries that this fetch has set.
    pub fn changed(&self) -> impl Iterator<Item = (&String, &FetchedFile)> {
        self.changed.iter().filter_map(|path| self.files.get_key_value(path))
    }

    /// Forgets the files that are gone, whenever the record has doubled.
    pub fn tidy(&mut self, exists: impl Fn(&str) -> bool) {
        if self.files.len() > 2 * self.checked {
            self.files.retain(|path, _| exists(path));
            self.checked = self.files.len();
        }
    }
}

impl<D: MergedDirectory> Merger<D> {
    /// Takes the user's record, and learns what other people have fetched to the places of `made`.
    pub fn begin(&mut self, record: FetchRecord, made: &Manifest) {
        self.record = record;
        let whole = units(&self.given, made).into_iter().map(|unit| unit.path);
        let mut open: Vec<String> = whole.map(str::to_owned).chain(self.declared.iter().cloned()).collect();
        open.extend(made.removed.iter().chain(made.files.iter().map(|file| &file.path)).take(MARKS_MAX).cloned());
        for _ in 0..2 * MARKS_MAX {
            let Some(path) = open.pop() else { break };
            if self.is_directory(&path) {
                let names = self.directory.names(&path, MARKS_MAX).unwrap_or_default();
                open.extend(names.iter().map(|name| format!("{path}/{name}")));
            } else if let Some(file) = self.directory.mark(&path) {
                self.record.adopt(&path, file);
            }
        }
    }

    /// Notes that `path` now has the job's version. It had `before`.
    pub(crate) fn note_fetched(&mut self, path: &str, made: &FileKind, before: &LocalEntry) {
        let given = self.given(path);
        let is_later = before.writer() == Some(EntryWriter::LaterJob) && before.equals(Some(made));
        if is_later || *made == FileKind::EmptyDirectory {
            return;
        }
        let mut file = self.record.get(path).cloned().unwrap_or_default();
        if matches!(before.writer(), None | Some(EntryWriter::User)) {
            file.inherited = size_of(given);
        }
        let size = size_of(Some(made));
        if given.is_none_or(|it| size <= size_of(given) && !has_same_content(it, made)) {
            file.parts.clear();
        }
        file.add_part(&self.tag, size);
        let base = Some(size_of(given));
        self.record.set(
            path,
            FetchedFile { kind: Some(made.clone()), job: self.tag.clone(), order: self.order, base, ..file },
        );
    }
}

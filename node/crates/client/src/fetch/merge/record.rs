//! What fetches have put into a directory, so that the next one can tell results from edits. `docs/design/fetching.md`
//! explains it. Without its record, every file counts as the user's, so the loss of one destroys nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use proto::directory::{EntryWriter, LocalEntry, has_same_content};
use proto::model::blob::{FileKind, os_path, path_text};
use proto::model::codec;
use proto::{ContentId, Manifest};
use serde::{Deserialize, Serialize};

use super::{Merge, marks};
use crate::directory::user_cache::cache_file;
use crate::report;

/// Another layout needs another ending.
const ENDING: &str = "fetched-1";
/// Number of jobs whose additions to one file are remembered.
const PARTS_MAX: usize = 256;

/// When the files of a job were sent, and when it was submitted. These differ for a rerun.
pub(super) type JobOrder = (u64, u64);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FetchedFile {
    /// What the last fetch has left. `None` if that has edits.
    pub(super) kind: Option<FileKind>,
    /// The tag of the latest job that has a part in it.
    pub(super) job: String,
    pub(super) order: JobOrder,
    /// If it is the whole version of that job, the size of the file that the job got.
    pub(super) base: Option<u64>,
    /// Number of its first bytes that no known fetch has brought.
    pub(super) inherited: u64,
    /// For each job that has added to it, the size of the version that was fetched.
    pub(super) parts: Vec<(String, u64)>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct FetchRecord {
    files: BTreeMap<String, FetchedFile>,
    /// Number of files after the last search for those that are gone.
    checked: usize,
    /// Its lock lets the fetches into one directory take turns.
    #[serde(skip)]
    file: Option<File>,
    /// The paths that this fetch has set.
    #[serde(skip)]
    changed: BTreeSet<String>,
}

pub(super) fn size_of(kind: Option<&FileKind>) -> u64 {
    if let Some(FileKind::File { size, .. }) = kind { *size } else { 0 }
}

/// The end of the id of the last job from which a file was fetched.
pub fn fetched_from(file: &Path) -> Option<String> {
    let file = file.canonicalize().ok()?;
    let known = file.ancestors().skip(1).filter_map(|root| {
        let mut record = FetchRecord::of(root)?;
        record.files.remove(&path_text(file.strip_prefix(root).ok()?))
    });
    known.max_by_key(|it| it.order).map(|it| it.job.replace('.', "/"))
}

/// The `files` of `dir` that still are as the user or a colleague has fetched them, each with its job.
///
/// What a colleague has fetched costs a look at the file, so it is found only if its path `is_asked`.
pub(crate) fn fetched_among(dir: &Path, files: &Manifest, is_asked: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let records: Vec<_> =
        dir.ancestors().filter_map(|root| Some((dir.strip_prefix(root).ok()?, FetchRecord::of(root)?))).collect();
    let mut fetched = BTreeMap::new();
    for file in &files.files {
        let path = os_path(&file.path);
        let mark = is_asked(&file.path).then(|| marks::read(&dir.join(&path), &file.path)).flatten();
        let recorded = records.iter().filter_map(|(below, record)| record.get(&path_text(&below.join(&path))));
        let known = recorded.chain(&mark).filter(|known| known.is(Some(&file.kind))).max_by_key(|known| known.order);
        fetched.extend(known.map(|known| (file.path.clone(), known.start_of_id())));
    }
    fetched
}

impl FetchedFile {
    /// Commands take the start of an id, and the tag is its end. An id starts with the time of its submission.
    fn start_of_id(&self) -> String {
        let index = self.job.split_once('.').map(|(_, index)| format!("/{index}")).unwrap_or_default();
        format!("{:08x}-{:04x}{index}", self.order.1 >> 16, self.order.1 & 0xffff)
    }

    /// Whether nobody has changed it, if its place now has `local`.
    pub(super) fn is(&self, local: Option<&FileKind>) -> bool {
        self.kind.as_ref().zip(local).is_some_and(|(fetched, local)| has_same_content(fetched, local))
    }

    pub(super) fn writer(&self, job: &str, order: JobOrder) -> EntryWriter {
        match self.order > order {
            _ if self.job == job => EntryWriter::SameJob,
            true => EntryWriter::LaterJob,
            false => EntryWriter::EarlierJob,
        }
    }

    pub(super) fn add_part(&mut self, job: &str, size: u64) {
        self.parts.retain(|(other, _)| other != job);
        self.parts.drain(..self.parts.len().saturating_sub(PARTS_MAX - 1));
        self.parts.push((job.to_owned(), size));
    }
}

impl FetchRecord {
    /// Waits for other fetches into `root`.
    pub(super) fn lock(root: &Path) -> Self {
        let path = cache_file(root).with_extension(ENDING);
        let opened = File::options().read(true).write(true).create(true).truncate(false).open(path);
        // A home that cannot be written has no record.
        let Ok(mut file) = opened else { return Self::default() };
        // Some file systems have no locks.
        let _ = file.lock();
        let known = Self::read(&mut file);
        Self { file: Some(file), ..known.unwrap_or_default() }
    }

    fn of(root: &Path) -> Option<Self> {
        Self::read(&mut File::open(cache_file(root).with_extension(ENDING)).ok()?)
    }

    fn read(file: &mut File) -> Option<Self> {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        let (hash, body) = bytes.split_first_chunk::<32>()?;
        codec::decode_body::<Self>(body).ok().filter(|_| ContentId::of(body).0 == *hash)
    }

    pub(super) fn get(&self, path: &str) -> Option<&FetchedFile> {
        self.files.get(path)
    }

    pub(super) fn set(&mut self, path: &str, file: FetchedFile) {
        self.files.insert(path.to_owned(), file);
        if self.changed.len() < marks::MARKS_MAX {
            self.changed.insert(path.to_owned());
        }
    }

    /// Takes over what the fetch of another person has noted, unless this record knows a later job with that content.
    pub(super) fn adopt(&mut self, path: &str, mut file: FetchedFile) {
        if let Some(own) = self.files.get(path) {
            if own.is(file.kind.as_ref()) && own.order >= file.order {
                return;
            }
            let missing = own.parts.iter().filter(|(job, _)| file.parts.iter().all(|(other, _)| other != job));
            file.parts = missing.chain(&file.parts).cloned().collect();
        }
        self.files.insert(path.to_owned(), file);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &FetchedFile)> {
        self.files.iter()
    }

    /// The files in the directory `path`.
    pub(super) fn below(&self, path: &str) -> impl Iterator<Item = (&String, &FetchedFile)> + use<'_> {
        self.files.range(format!("{path}/")..format!("{path}0"))
    }

    /// Writes the record, and ends the turn of this fetch.
    pub(super) fn save(mut self, root: &Path) {
        for path in &self.changed {
            marks::write(&root.join(os_path(path)), path, &self.files[path]);
        }
        let Some(file) = self.file.take() else { return };
        if self.files.len() > 2 * self.checked {
            self.files.retain(|path, _| root.join(os_path(path)).symlink_metadata().is_ok());
            self.checked = self.files.len();
        }
        let body = codec::encode_body(&self);
        let bytes = [&ContentId::of(&body).0[..], &body].concat();
        if let Err(error) = file.write_all_at(&bytes, 0).and_then(|()| file.set_len(bytes.len() as u64)) {
            let why = crate::error::plain(&error);
            report::note(&format!(
                "warning: the next fetch may take these files for your edits, because ~/.cache/fnode cannot be written: {why}"
            ));
        }
    }
}

impl Merge {
    /// Notes that `path` now has the job's version. It had `before`.
    pub(super) fn note_fetched(&mut self, path: &str, made: &FileKind, before: &LocalEntry) {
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

//! Adds what a job has appended to a file that has grown here, too. `proto::directory::appending` has the rule.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use proto::directory::appending::{Additions, shows_appending};
use proto::directory::{EntryWriter, LocalEntry};
use proto::model::blob::FileKind;

use super::record::{FetchedFile, size_of};
use super::{Merge, read_kind};
use crate::report;
use crate::report::clean;

/// Additions are compared in memory. With a longer one, the file gets two versions.
const ADDED_MAX: u64 = 256 << 20;

/// Whether a file begins with `given`, and was appended to. `path` is its name in the job.
pub(super) fn extends(file: &Path, path: &str, given: &FileKind) -> io::Result<bool> {
    let &FileKind::File { content, size, .. } = given else { return Ok(false) };
    if !file.symlink_metadata().is_ok_and(|meta| meta.is_file() && meta.len() > size) {
        return Ok(false);
    }
    let file = File::open(file)?;
    let mut last = [0];
    file.read_exact_at(&mut last, size.saturating_sub(1))?;
    Ok(shows_appending(path, size, (size > 0).then_some(last[0]))
        && blake3::Hasher::new().update_reader(file.take(size))?.finalize() == content.0)
}

/// `None` if it is too long.
fn read_from(file: &Path, start: u64) -> io::Result<Option<Vec<u8>>> {
    let mut file = File::open(file)?;
    if file.metadata()?.len() > start + ADDED_MAX {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.read_to_end(&mut bytes).map(|_| Some(bytes))
}

impl Merge {
    /// Returns false if the rule for whole files applies.
    pub(super) fn append(&mut self, path: &str, made: &FileKind, new: &Path, local: &LocalEntry) -> io::Result<bool> {
        let Some(given) = self.given(path).cloned() else { return Ok(false) };
        let start = size_of(Some(&given));
        let known = self.record.get(path).cloned().unwrap_or_default();
        let Some(writer) = local.writer() else { return Ok(false) };
        let is_edited = writer == EntryWriter::User;
        let is_own = writer == EntryWriter::SameJob && known.base.is_some();
        if size_of(Some(made)) <= start || local.equals(Some(&given)) || is_own {
            return Ok(false);
        }
        // A rerun repeats its job, and an empty file shows too little to add to an edit.
        let is_repeated = local.equals(Some(made)) && (is_edited || known.order.0 == self.order.0);
        let is_of_other = matches!(writer, EntryWriter::EarlierJob | EntryWriter::LaterJob);
        if is_repeated && is_of_other && extends(&self.place(path), path, &given)? {
            let path = clean(path, &[]);
            report::note(&format!("{path} has this job's rows from another run already, so they are not added again"));
        }
        if is_repeated || (is_edited && start == 0 && known.parts.is_empty()) {
            return Ok(false);
        }
        self.provide(path, made, new)?;
        if !extends(new, path, &given)? {
            return Ok(false);
        }
        let place = self.place(path);
        let (true, Some(here), Some(of_job)) =
            (extends(&place, path, &given)?, read_from(&place, start)?, read_from(new, start)?)
        else {
            // One version must not cost the rows of the other.
            let has_rows = writer == EntryWriter::LaterJob || (!is_edited && known.base.is_none());
            return if has_rows { self.put_beside(path, made, new, local).map(|()| true) } else { Ok(false) };
        };
        let after_start = |size: u64| usize::try_from(size.saturating_sub(start)).unwrap_or(usize::MAX);
        let own = known.parts.iter().filter(|(job, _)| *job == self.tag || self.resumed.contains(job));
        let additions = Additions {
            local: &here,
            of_job: &of_job,
            fetched: own.map(|(_, size)| after_start(*size)).max(),
            unexplained: if is_edited { usize::MAX } else { after_start(known.inherited) },
            // A table that the user has begun is one to which jobs add.
            is_of_sibling: !is_edited && known.base == Some(start) && known.inherited == 0,
        };
        let Some(missing) = additions.missing() else { return Ok(false) };
        if !missing.is_empty() {
            let kind = self.add(path, made, new, missing, is_edited)?;
            let mut file = FetchedFile { kind, base: None, ..known };
            if self.order >= file.order {
                file.job.clone_from(&self.tag);
                file.order = self.order;
            }
            file.add_part(&self.tag, size_of(Some(made)));
            self.record.set(path, file);
        }
        Ok(true)
    }

    /// Returns what the file is now, unless it has edits.
    fn add(
        &mut self,
        path: &str,
        made: &FileKind,
        new: &Path,
        bytes: &[u8],
        is_edited: bool,
    ) -> io::Result<Option<FileKind>> {
        let place = self.place(path);
        let write = |file: &Path| {
            let mut file = File::options().append(true).open(file)?;
            file.write_all(bytes).and_then(|()| file.sync_all())
        };
        // A program of the user may still write to the file, and would lose what it writes to a replaced one.
        if is_edited {
            return write(&place).map(|()| None);
        }
        fs::copy(&place, new)?;
        write(new)?;
        let kind = read_kind(new, |_| true);
        self.replace(path, made, new).map(|()| kind)
    }
}

//! Adds what a job has appended to a file that has grown here, too. `proto::directory::appending` has the rule.

use std::io;

use proto::directory::appending::{Additions, shows_appending};
use proto::directory::{EntryWriter, LocalEntry};
use proto::model::blob::FileKind;

use crate::record::{FetchedFile, size_of};
use crate::{Change, DiskEntry, MergedDirectory, Merger, Side};

impl<D: MergedDirectory> Merger<D> {
    /// Returns false if the rule for whole files applies.
    pub(crate) fn append(&mut self, from: &str, path: &str, made: &FileKind, local: &LocalEntry) -> io::Result<bool> {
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
        if is_repeated && is_of_other && self.extends(Side::User, path, &given)? {
            self.notes
                .push(format!("{path} has this job's rows from another run already, so they are not added again"));
        }
        if is_repeated || (is_edited && start == 0 && known.parts.is_empty()) {
            return Ok(false);
        }
        self.provide(from, made)?;
        if !self.extends(Side::Job, from, &given)? {
            return Ok(false);
        }
        let (Some(here), Some(of_job)) = (self.added(Side::User, path, &given)?, self.added(Side::Job, from, &given)?)
        else {
            // One version must not cost the rows of the other.
            let has_rows = writer == EntryWriter::LaterJob || (!is_edited && known.base.is_none());
            return if has_rows { self.put_beside(from, path, made, local).map(|()| true) } else { Ok(false) };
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
            let start = start + (of_job.len() - missing.len()) as u64;
            // A program of the user may still write to the file, and would lose what it writes to a replaced one.
            let change = Change::Append { from: from.to_owned(), start, path: path.to_owned(), in_place: is_edited };
            self.directory.apply(change)?;
            let kind = self.entry(path).filter(|_| !is_edited).and_then(|entry| self.read_kind(path, entry));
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

    /// Whether a file begins with `given`, and was appended to.
    pub(crate) fn extends(&self, side: Side, path: &str, given: &FileKind) -> io::Result<bool> {
        let &FileKind::File { content, size, .. } = given else { return Ok(false) };
        if !matches!(self.directory.entry(side, path), Some(DiskEntry::File { size: now, .. }) if now > size)
            || self.directory.content(side, path, size)? != content
        {
            return Ok(false);
        }
        let last = self.directory.bytes(side, path, size.saturating_sub(1)..size)?;
        Ok(shows_appending(path, size, last.unwrap_or_default().pop()))
    }

    /// The bytes after `given`. `None` if the file does not begin with it, or if they are too many.
    fn added(&self, side: Side, path: &str, given: &FileKind) -> io::Result<Option<Vec<u8>>> {
        match self.directory.entry(side, path) {
            Some(DiskEntry::File { size, .. }) if self.extends(side, path, given)? => {
                self.directory.bytes(side, path, size_of(Some(given))..size)
            }
            _ => Ok(None),
        }
    }
}

//! Finds out whether a result belongs to its user. A colleague's job would name another home or another account in it.

use memchr::memmem;

use super::outside::CheckedFacts;
use super::owner::JobOwner;
use super::python::PythonPlace;
use super::trackers::is_log_of_tracker;
use crate::directory::is_metadata_file;
use crate::model::blob::FileKind;
use crate::{ContentId, Manifest};

/// A larger text, such as a vocabulary, has most names by chance.
const NAMED_BYTES_MAX: usize = 64 << 10;

/// What a result may show of its user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PersonalParts {
    pub(super) has_name: bool,
    pub(super) has_path: bool,
}

/// Searches the results of one job.
pub(super) struct PersonalSearch<'a> {
    pub(super) owner: &'a JobOwner,
    pub(super) python: &'a PythonPlace,
    pub(super) facts: &'a CheckedFacts,
    /// Whether the job's own code has asked for the home.
    pub(super) knows_home: bool,
}

impl PersonalSearch<'_> {
    /// `read` returns the content of an output, unless it is too large to search.
    pub(super) fn search(
        &self,
        outputs: &Manifest,
        log: &[u8],
        mut read: impl FnMut(ContentId, u64) -> Option<Vec<u8>>,
    ) -> PersonalParts {
        let mut found = PersonalParts { has_name: self.has_name(log), has_path: self.has_path(log) };
        // A compressed or an encoded file can hide a path.
        let may_hide_path = self.knows_home || self.facts.has_own_data;
        for file in outputs.files.iter().filter(|file| !is_log_of_tracker(&file.path) && !is_metadata_file(&file.path))
        {
            found.has_name |= self.owner.is_named_in(&file.path);
            match &file.kind {
                _ if found.has_path => break,
                FileKind::Link(target) => {
                    found.has_path = target.starts_with('/') && self.owner.root_of(target).is_some()
                }
                &FileKind::File { content, size, .. } => {
                    let bytes = read(content, size);
                    let text = bytes.as_deref().filter(|bytes| !bytes.contains(&0) && str::from_utf8(bytes).is_ok());
                    found.has_name |= text.is_some_and(|text| text.len() <= NAMED_BYTES_MAX && self.has_name(text));
                    found.has_path = (text.is_none() && may_hide_path) || bytes.is_some_and(|it| self.has_path(&it));
                }
                FileKind::EmptyDirectory => {}
            }
        }
        found
    }

    /// Warnings and tracebacks name the files of Python, which say nothing about the result.
    fn has_name(&self, text: &[u8]) -> bool {
        let text = String::from_utf8_lossy(text).into_owned();
        self.owner.is_named_in(&self.python.roots().fold(text, |text, root| text.replace(root, "")))
    }

    fn has_path(&self, bytes: &[u8]) -> bool {
        let is_of_python = |start: usize| self.python.roots().any(|root| bytes[start..].starts_with(root.as_bytes()));
        let mut roots = self.facts.personal_roots.iter().chain([&self.owner.home]).filter(|root| root.len() > 1);
        roots.any(|root| memmem::find_iter(bytes, root).any(|start| !is_of_python(start)))
    }
}

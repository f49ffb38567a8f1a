//! Files that were dropped from an ended job. A smaller bundle takes the place of each bundle that had one.
//!
//! The list of the original stays, because origins and retractions need it. Each node can derive the smaller list from
//! it, so no node mistakes the remaining files for garbage.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::history::event::{Event, Mark};
use crate::history::record::{GroupRecord, JobRecord};
use crate::model::codec::{from_text, to_text};
use crate::model::fields::{DROPPED, TaggedFields, UNREUSABLE};
use crate::model::job::BundleRef;
use crate::{ContentId, GroupId, JobId, Manifest, ManifestFile};

const CODE_TAG: &str = "fnode=dropped";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmallerBundle {
    pub original: ContentId,
    /// Size of the list of the original.
    pub list_bytes: u64,
    /// Positions in that list: the start and the end of each range.
    dropped: Vec<[usize; 2]>,
    pub rest: BundleRef,
}

impl SmallerBundle {
    /// `files` is the list of `original`. `None` if it loses no more files than `earlier` has taken.
    pub fn new(
        (original, list_bytes): (ContentId, u64),
        files: &Manifest,
        earlier: Option<&Self>,
        is_dropped: impl Fn(&ManifestFile) -> bool,
    ) -> Option<Self> {
        let mut dropped: Vec<[usize; 2]> = Vec::new();
        for (at, file) in files.files.iter().enumerate() {
            if earlier.is_some_and(|earlier| earlier.lacks(at)) || is_dropped(file) {
                match dropped.last_mut().filter(|last| last[1] == at) {
                    Some(last) => last[1] += 1,
                    None => dropped.push([at, at + 1]),
                }
            }
        }
        if dropped.is_empty() || earlier.is_some_and(|earlier| earlier.dropped == dropped) {
            return None;
        }
        let whole = Self { original, list_bytes, dropped, rest: BundleRef::of(original, files) };
        let rest = whole.files(files);
        Some(Self { rest: BundleRef::of(rest.id(), &rest), ..whole })
    }

    fn lacks(&self, at: usize) -> bool {
        self.dropped.get(self.dropped.partition_point(|[_, end]| *end <= at)).is_some_and(|[start, _]| *start <= at)
    }

    /// The list of [`Self::rest`].
    #[must_use]
    pub fn files(&self, original: &Manifest) -> Manifest {
        let kept = original.files.iter().enumerate().filter(|(at, _)| !self.lacks(*at));
        Manifest { files: kept.map(|(_, file)| file.clone()).collect(), removed: original.removed.clone() }
    }

    /// Lets it replace the submitted files of a group.
    #[must_use]
    pub fn code_event(&self, group: GroupId) -> Event {
        Event::Marked { job: JobId::only(group), mark: Mark::Tagged { key: CODE_TAG.to_owned(), value: to_text(self) } }
    }
}

/// Lets `all` replace the outputs and the checkpoints of a job. The record with the most dropped files wins.
#[must_use]
pub fn outputs_events(job: JobId, all: &[SmallerBundle]) -> [Event; 2] {
    let count: usize = all.iter().flat_map(|it| &it.dropped).map(|[start, end]| end - start).sum();
    let dropped = TaggedFields::of(&DROPPED, &((count as u64).to_be_bytes(), to_text(&all)));
    let unreusable = TaggedFields::of(&UNREUSABLE, &"has lost outputs that a user has deleted".to_owned());
    [unreusable, dropped].map(|fields| Event::JobFields { job, fields })
}

impl JobRecord {
    #[must_use]
    pub fn smaller_bundles(&self) -> Vec<SmallerBundle> {
        self.fields.get(&DROPPED).ok().flatten().and_then(|(_, text)| from_text(&text)).unwrap_or_default()
    }

    /// The record with the bundles that are still stored.
    #[must_use]
    pub fn without_dropped(&self) -> Cow<'_, Self> {
        let all = self.smaller_bundles();
        if all.is_empty() {
            return Cow::Borrowed(self);
        }
        let mut record = self.clone();
        let outputs = record.attempts.values_mut().filter_map(|it| it.finished.as_mut()?.outputs.as_mut());
        for bundle in outputs.chain(record.checkpoints.values_mut().map(|it| &mut it.bundle)) {
            *bundle = all.iter().find(|it| it.original == bundle.manifest).map_or(*bundle, |it| it.rest);
        }
        Cow::Owned(record)
    }

    /// The record for a reader who needs only lists, and wants all that the job has written.
    #[must_use]
    pub fn with_dropped(mut self) -> Self {
        self.fields.remove(&DROPPED);
        self
    }
}

impl GroupRecord {
    #[must_use]
    pub fn smaller_code(&self) -> Option<SmallerBundle> {
        from_text(self.marks.tags.get(CODE_TAG)?.1.as_ref()?)
    }

    /// The submitted files that are still stored.
    #[must_use]
    pub fn stored_code(&self) -> Option<BundleRef> {
        let submitted = self.submitted.as_ref()?.spec.bundle?;
        Some(self.smaller_code().map_or(submitted, |it| it.rest))
    }

    /// The record with [`Self::stored_code`] as its bundle. The positions of used files do not apply to that.
    #[must_use]
    pub fn without_dropped(mut self) -> Self {
        if let Some((smaller, submitted)) = self.smaller_code().zip(self.submitted.as_mut()) {
            Arc::make_mut(&mut submitted.spec).bundle = Some(smaller.rest);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::blob::FileKind;

    #[test]
    fn drops_add_up_and_the_rest_follows_from_the_original() {
        let file = |path: &str| ManifestFile {
            path: path.to_owned(),
            kind: FileKind::File { content: ContentId::of(path.as_bytes()), size: 10, executable: false },
        };
        let files = Manifest { files: ["a.pt", "b.pt", "c.txt", "d.log"].map(file).to_vec(), removed: Vec::new() };
        let drop = |earlier, end| SmallerBundle::new((files.id(), 1), &files, earlier, |it| it.path.ends_with(end));
        let first = drop(None, ".pt").unwrap();
        assert_eq!((drop(Some(&first), "b.pt"), drop(None, ".npz")), (None, None));
        let both = drop(Some(&first), ".log").unwrap();
        assert_eq!(both.files(&files).files, [file("c.txt")]);
        assert_eq!(both.rest, BundleRef { manifest: both.files(&files).id(), total_bytes: 10, files: 1 });
    }
}

//! The record of the submitted files that a job has used. Without one, all of them count.

use std::cmp::Reverse;

use crate::directory::is_metadata_file;
use crate::history::event::Event;
use crate::history::record::JobRecord;
use crate::model::blob::FileKind;
use crate::model::codec::encode_body;
use crate::model::fields::{TaggedFields, USED};
use crate::reuse::DIFF_FILE;
use crate::{AttemptId, Manifest, ManifestFile};

/// Every node stores the record. Beyond this number of ranges, the files in the smallest gaps count as used.
const RANGES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UsedFiles {
    /// Of the paths and the contents. It is equal for jobs that have used the same files of different bundles.
    pub digest: [u8; 16],
    /// Positions in the manifest of the bundle: the start and the end of each range.
    bounds: Vec<u32>,
}

impl UsedFiles {
    #[must_use]
    pub fn new(submitted: &Manifest, is_used: &[bool]) -> Self {
        let mut ranges: Vec<[u32; 2]> = Vec::new();
        for (at, _) in (0..).zip(is_used).filter(|(_, is_used)| **is_used) {
            match ranges.last_mut().filter(|last| last[1] == at) {
                Some(last) => last[1] += 1,
                None => ranges.push([at, at + 1]),
            }
        }
        let mut gaps = Vec::from_iter(ranges.windows(2).map(|pair| [pair[0][1], pair[1][0]]));
        gaps.sort_by_key(|[start, end]| Reverse(end - start));
        gaps.truncate(RANGES_MAX - 1);
        let ends = ranges.first().zip(ranges.last()).map(|(first, last)| [first[0], last[1]]);
        let mut bounds = Vec::from_iter(gaps.into_iter().chain(ends).flatten());
        bounds.sort_unstable();
        let mut record = Self { digest: [0; 16], bounds };
        let hash = blake3::hash(&encode_body(&used(submitted, Some(&record))));
        record.digest.copy_from_slice(&hash.as_bytes()[..16]);
        record
    }

    /// `None` if another attempt or rank may have used more.
    #[must_use]
    pub fn of(job: &JobRecord) -> Option<Self> {
        let (attempt, digest, bounds) = job.fields.get(&USED).ok()??;
        let mut begun = job.attempts.iter().filter(|(_, it)| it.began_unix_ms().is_some_and(|unix_ms| unix_ms > 0));
        begun.all(|(key, _)| key.id(attempt.job) == attempt).then_some(Self { digest, bounds })
    }

    #[must_use]
    pub fn event(self, attempt: AttemptId) -> Event {
        Event::JobFields { job: attempt.job, fields: TaggedFields::of(&USED, &(attempt, self.digest, self.bounds)) }
    }
}

/// The files and links of a bundle that count for a job with this `record`.
#[must_use]
pub fn used<'a>(submitted: &'a Manifest, record: Option<&UsedFiles>) -> Vec<&'a ManifestFile> {
    let all = [0, u32::try_from(submitted.files.len()).unwrap_or(u32::MAX)];
    let ranges = record.map_or(&all[..], |record| &record.bounds).chunks_exact(2);
    let files = ranges.filter_map(|range| submitted.files.get(range[0] as usize..range[1] as usize)).flatten();
    files
        .filter(|it| it.kind != FileKind::EmptyDirectory && !is_metadata_file(&it.path) && it.path != DIFF_FILE)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle(count: usize, target: impl Fn(usize) -> String) -> Manifest {
        let file = |at| ManifestFile { path: format!("{at:05}"), kind: FileKind::Link(target(at)) };
        Manifest { files: (0..count).map(file).collect(), removed: Vec::new() }
    }

    #[test]
    fn a_record_is_exact_up_to_its_limit_and_never_lacks_a_file() {
        for count in [0, 1, 2, 40, 399, 5_000] {
            let files = bundle(count, |_| String::new());
            let is_used = Vec::from_iter((0..count).map(|at| blake3::hash(&at.to_le_bytes()).as_bytes()[0] < 100));
            let record = UsedFiles::new(&files, &is_used);
            let found = used(&files, Some(&record));
            let wanted = Vec::from_iter(files.files.iter().zip(&is_used).filter(|it| *it.1).map(|it| it.0));
            assert!(wanted.iter().all(|file| found.contains(file)) && record.bounds.len() <= 2 * RANGES_MAX);
            assert_eq!(found == wanted, count < 5_000, "{count}");
        }
    }

    #[test]
    fn only_used_files_change_the_digest() {
        let digest = |changed| UsedFiles::new(&bundle(2, |at| (at == changed).to_string()), &[true, false]).digest;
        assert_eq!((digest(1) == digest(2), digest(0) == digest(2)), (true, false));
    }
}

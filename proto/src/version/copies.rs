//! A job that has run on both sides of a partition may have added a version on each. The name and its aliases then mean
//! the version of the copy that counts. Labels and hashes keep their meaning.

use std::collections::BTreeMap;

use super::History;
use crate::id::{JobId, NodeId};
use crate::job::JobState;
use crate::record::JobRecord;

/// The node of the attempt that counts, if `worker` had a rival copy of the job. Its last version is of `added_unix_ms`.
fn winner_over(record: &JobRecord, worker: NodeId, added_unix_ms: u64) -> Option<NodeId> {
    let (counted, winner) = record.counted().filter(|(key, _)| key.worker != worker)?;
    let (key, attempt) = record.rounds().rfind(|(key, _)| key.worker == worker)?;
    let has_completed = attempt.finished.as_ref().is_some_and(|end| end.ending.state() == JobState::Completed);
    let ran_beside = attempt.lost.is_some() && winner.started_unix_ms.is_some_and(|start| start < added_unix_ms);
    (attempt.is_superseded() || (record.outcome.is_some() && (has_completed || ran_beside || *key > counted)))
        .then_some(counted.worker)
}

impl History {
    /// Reads the `record` of each job that has added versions on several nodes.
    ///
    /// # Errors
    /// Those of `record`.
    pub fn with_copies<E>(mut self, record: impl Fn(JobId) -> Result<Option<JobRecord>, E>) -> Result<Self, E> {
        let mut workers = BTreeMap::<JobId, BTreeMap<NodeId, u64>>::new();
        for version in &self.versions {
            if let Some((job, worker)) = version.job.parse().ok().zip(version.worker) {
                workers.entry(job).or_default().insert(worker, version.added_unix_ms);
            }
        }
        for (job, workers) in workers.into_iter().filter(|(_, workers)| workers.len() > 1) {
            let record = record(job)?.unwrap_or_default();
            for (loser, winner) in workers.into_iter().filter_map(|(it, at)| Some((it, winner_over(&record, it, at)?)))
            {
                self.supersede(&job.to_string(), loser, winner);
            }
        }
        Ok(self)
    }

    fn supersede(&mut self, job: &str, loser: NodeId, winner: NodeId) {
        let Some(at) = self.versions.iter().rposition(|it| it.job == job && it.worker == Some(winner)) else { return };
        let kept = self.versions[at].clone();
        let is_lost = |it: &super::Version| it.job == job && it.worker == Some(loser) && it.manifest != kept.manifest;
        for alias in Vec::from_iter(self.aliases.keys().filter(|it| self.aliased(it).is_some_and(is_lost)).cloned()) {
            self.aliases.insert(alias.clone(), kept.manifest);
            self.alias_versions.insert(alias, kept.key());
        }
        let lost = self.versions.iter().filter(|it| is_lost(it));
        self.superseded.extend(lost.map(|it| (it.label.clone(), kept.label.clone())));
        self.versions[at..].sort_by_key(|it| !is_lost(it));
    }

    /// The labels of the superseded versions, each with the label of the version that counts in its place.
    #[must_use]
    pub fn superseded(&self) -> &BTreeMap<String, String> {
        &self.superseded
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::ContentId;
    use crate::record::{AttemptRecord, SUPERSEDED};
    use crate::test_support::{ME, TWO, job, record};
    use crate::version::{Selector, Version, alias_document};

    #[test]
    fn the_name_and_the_alias_mean_the_version_of_the_copy_that_counts() {
        let made = |byte: u8, worker| Version {
            number: 1,
            manifest: ContentId([byte; 32]),
            added_unix_ms: byte.into(),
            job: job(7).to_string(),
            worker: Some(worker),
            ..Version::default()
        };
        let alias = (alias_document("best"), made(2, TWO).manifest.to_string());
        let history = History::read([made(1, ME).document(), made(2, TWO).document(), alias]);
        let running = AttemptRecord { started_unix_ms: Some(1), ..AttemptRecord::default() };
        for (lost, expected) in [(None, [2, 2, 2]), (Some(SUPERSEDED), [1, 1, 2])] {
            let copies = record([(1, 1, ME, running.clone()), (2, 2, TWO, AttemptRecord { lost, ..running.clone() })]);
            let history = history.clone().with_copies(|_| Ok::<_, ()>(Some(copies.clone()))).unwrap();
            let selectors =
                [Selector::Latest, Selector::Alias("best".to_owned()), Selector::Label("v1-0202".to_owned())];
            assert_eq!(selectors.map(|it| history.resolve(&it).unwrap().manifest.0[0]), expected);
            assert_eq!(history.superseded().len(), usize::from(lost.is_some()));
        }
    }
}

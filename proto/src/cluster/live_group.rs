//! A group with unfinished jobs, as the store loads it and as the view of a node keeps it.

use std::collections::BTreeMap;

use crate::cluster::group_kind::GroupKind;
use crate::history::record::{GroupRecord, JobRecord};
use crate::model::id::Member;
use crate::model::job::JobState;
use crate::model::members::EndedMembers;
use crate::model::sparse::{Sparse, shared_default};

/// A group with unfinished jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LiveGroup {
    /// Its replicated state.
    pub record: GroupRecord,
    /// Unfinished jobs that have a record.
    pub jobs: BTreeMap<Member, JobRecord>,
    /// The results of finished jobs. A job with an outcome stays in `jobs` as long as one of its attempts is running.
    pub ended: Sparse<EndedMembers>,
    /// Whether a job of this array or sweep has started. False for a single job.
    pub has_begun: bool,
    /// The longest run of a completed job of this array or sweep, in milliseconds. 0 if none has completed.
    pub longest_run_ms: u64,
    /// It follows from the record.
    pub kind: GroupKind,
}

shared_default!(EndedMembers);

impl LiveGroup {
    /// Updates the state of a job. For a finished job, only the result is kept.
    pub fn on_job(&mut self, member: Member, record: JobRecord) {
        if member != Member::Only {
            self.has_begun |= record.attempts.values().any(|it| it.began_unix_ms().is_some_and(|at| at > 0));
            let ends = record.attempts.values().filter_map(|attempt| attempt.finished.as_deref());
            let completed = ends.filter(|end| end.started_unix_ms > 0 && end.ending.state() == JobState::Completed);
            let runs = completed.map(|end| end.ended_unix_ms.saturating_sub(end.started_unix_ms));
            self.longest_run_ms = runs.fold(self.longest_run_ms, u64::max);
        }
        match &record.outcome {
            Some(outcome) if record.running().next().is_none() => {
                self.ended.insert(member, outcome.ending.state());
                self.jobs.remove(&member);
            }
            _ => {
                self.ended.remove(member);
                self.jobs.insert(member, record);
            }
        }
    }

    /// Whether the result of `member` is known.
    #[must_use]
    pub fn has_outcome(&self, member: Member) -> bool {
        self.ended.contains(member) || self.jobs.get(&member).is_some_and(|record| record.outcome.is_some())
    }

    /// The state of a job according to its record.
    #[must_use]
    pub fn state(&self, member: Member) -> JobState {
        let by_record = || self.jobs.get(&member).map_or(JobState::Queued, JobRecord::state);
        self.ended.state(member).unwrap_or_else(by_record)
    }

    #[must_use]
    pub fn is_stop_requested(&self, member: Member) -> bool {
        self.record.stop.is_some() || self.jobs.get(&member).is_some_and(|record| record.stop.is_some())
    }
}

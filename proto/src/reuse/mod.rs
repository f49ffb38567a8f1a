//! Jobs that take the results of an equal job instead of running. `key.rs` says what must be equal beside the files, and
//! `observation.rs` which files. This file has what the records say about it, and decides which of several equal jobs
//! runs. See `docs/design/reuse.md`.

pub mod dated;
pub mod doubts;
mod exempt;
mod hub;
mod key;
pub mod observation;
pub mod outside;
pub mod owner;
mod personal;
pub mod python;
pub mod records;
#[cfg(test)]
mod tests;
pub mod trace;
mod trackers;
pub mod untraced;
pub mod variables;
pub mod walks;
pub mod zones;

pub use key::{CACHE_MODE, DIFF_FILE, JobKey, is_source, obstacle};
pub use untraced::leaving_link;

use crate::history::event::{AttemptFinished, Event, LogRef};
use crate::history::record::{AttemptRecord, JobRecord};
use crate::model::fields::{REUSE_NOTE, REUSED, TaggedFields};
use crate::{AttemptId, ContentId, Ending, JobId, JobState};

/// The stored log of an attempt that has reused a job. Readers get the log of that job instead, as long as it exists.
const OWN_LOG: &[u8] =
    b"fnode: this job has reused the outputs of an equal job. The log and the values stay with that job.\n";

/// How far a job is that has found no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReuseStage {
    /// It wants to run, and equal jobs may not know that yet.
    Claims,
    WaitsFor(JobId),
    Runs,
}

impl ReuseStage {
    /// The stage of a job, and the reason for people.
    #[must_use]
    pub fn of(record: &JobRecord) -> Option<(Self, String)> {
        let (_, runs, twin, why) = record.fields.get(&REUSE_NOTE).ok()??;
        Some((if runs { Self::Runs } else { twin.map_or(Self::Claims, Self::WaitsFor) }, why))
    }

    /// The event that replaces the stage in `record`.
    #[must_use]
    pub fn event(self, job: JobId, record: &JobRecord, why: String) -> Event {
        let last = record.fields.get(&REUSE_NOTE).ok().flatten().map_or(0, |note| u32::from_be_bytes(note.0));
        let twin = if let Self::WaitsFor(twin) = self { Some(twin) } else { None };
        let note = (last.saturating_add(1).to_be_bytes(), self == Self::Runs, twin, why);
        Event::JobFields { job, fields: TaggedFields::of(&REUSE_NOTE, &note) }
    }

    /// The next stage of `job`. `twins` are the equal jobs, read after its `own` stage was written. So of two jobs
    /// that claim, at least one sees the other. This is the mutual exclusion of Burns and Lynch.
    #[must_use]
    pub fn next(job: JobId, own: Option<Self>, twins: &[(JobId, Self)]) -> Self {
        let first = |stage| twins.iter().filter(|twin| twin.1 == stage).map(|twin| twin.0).min();
        match (first(Self::Runs), first(Self::Claims)) {
            (Some(twin), _) => Self::WaitsFor(twin),
            (None, Some(twin)) if twin < job => Self::WaitsFor(twin),
            (None, None) if own == Some(Self::Claims) => Self::Runs,
            _ => Self::Claims,
        }
    }
}

/// The events with which `attempt` completes with the outputs of the job `origin`.
#[must_use]
pub fn completion(attempt: AttemptId, (origin, record): (JobId, &JobRecord), unix_ms: u64) -> [Event; 2] {
    let theirs = record.counted().and_then(|(_, attempt)| attempt.finished.as_deref());
    let finished = AttemptFinished {
        outputs: theirs.and_then(|it| it.outputs),
        runtime_info: theirs.and_then(|it| it.runtime_info),
        log: Some(LogRef { content: ContentId::of(OWN_LOG), size: OWN_LOG.len() as u64, times: None }),
        ..AttemptFinished::bare(attempt, Ending::Exited { code: 0 }, unix_ms, unix_ms)
    };
    let ends = record.attempts.values().filter_map(|it| it.finished.as_deref());
    let useful = ends.filter(|it| it.started_unix_ms > 0 && it.ending.state() != JobState::Failed);
    let saved_ms = useful.map(|it| it.ended_unix_ms.saturating_sub(it.started_unix_ms)).sum();
    [
        Event::JobFields { job: attempt.job, fields: TaggedFields::of(&REUSED, &(origin, saved_ms)) },
        Event::AttemptFinished { finished: Box::new(finished), inline: vec![OWN_LOG.to_vec()] },
    ]
}

/// The job whose results this one has, and the milliseconds for which all its ranks have run together.
#[must_use]
pub fn origin(record: &JobRecord) -> Option<(JobId, u64)> {
    let reused = record.fields.get(&REUSED).ok()??;
    // The other side of a partition may have run the job.
    let end = record.counted()?.1.finished.as_ref()?;
    (end.started_unix_ms == end.ended_unix_ms && end.ending.state() == JobState::Completed).then_some(reused)
}

/// Gives `record` the log, the metrics and the artifacts of its `origin`. The result must not be stored, so that the
/// erasure of the origin leaves nothing.
pub fn lend(record: &mut JobRecord, origin: &JobRecord) {
    let own = record.counted().map(|(key, _)| key).and_then(|key| record.attempts.get_mut(&key));
    if let (Some(AttemptRecord { finished: Some(end), tracked, .. }), Some((_, theirs))) = (own, origin.counted()) {
        end.log = theirs.finished.as_ref().and_then(|it| it.log.clone());
        tracked.clone_from(&theirs.tracked);
    }
}

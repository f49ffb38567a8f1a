//! What the daemon does for sweeps: it reads their records, and answers the reports of trials (`reports.rs`).
//! `pruning.rs` reports for trials that only log. The decisions are in `proto::sweep`, and trials run like all other jobs.

pub(crate) mod pruning;
mod reports;

use std::sync::Arc;

use proto::record::{JobRecord, Record, RecordKey};
use proto::sweep::history::{SweepHistory, TrialSource};
use proto::sweep::{Definition, SweepRecord, TrialRecord};
use proto::{GroupId, Input, JobId, Member};
use store::{Store, StoreError};

use crate::context::Context;
use crate::error::NodeError;
use crate::jobs::Jobs;
pub use reports::{ReportDecision, TrialReport};

/// Number of records that are read from the store at a time.
const BATCH: usize = 1_000;

/// The sweeps of the cluster, and the trials that run on this node.
pub struct Sweeps {
    context: Arc<Context>,
    jobs: Arc<Jobs>,
}

/// The records of sweeps in the store of this node. All methods block.
#[derive(Clone)]
pub struct StoredSweeps(Store);

impl TrialSource for StoredSweeps {
    type Error = NodeError;

    fn round(&self, group: GroupId) -> Result<Option<SweepRecord>, NodeError> {
        Ok(match self.0.record(&RecordKey::Sweep(group))? {
            Some(Record::Sweep(record)) => Some(record),
            _ => self.0.record(&RecordKey::Group(group))?.map(|_| SweepRecord::default()),
        })
    }

    fn visit_jobs(&self, group: GroupId, visit: &mut dyn FnMut(Member, JobRecord)) -> Result<(), NodeError> {
        visit_all(|after| self.0.jobs_of(group, after, BATCH), visit)
    }

    fn visit_trials(&self, group: GroupId, visit: &mut dyn FnMut(Member, TrialRecord)) -> Result<(), NodeError> {
        visit_all(|after| self.0.trials_of(group, after, BATCH), visit)
    }
}

fn visit_all<T>(
    read: impl Fn(Option<Member>) -> Result<Vec<(Member, T)>, StoreError>,
    visit: &mut dyn FnMut(Member, T),
) -> Result<(), NodeError> {
    let mut after = None;
    loop {
        let batch = read(after)?;
        after = batch.get(BATCH - 1).map(|(member, _)| *member);
        batch.into_iter().for_each(|(member, record)| visit(member, record));
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Reads the history of a round for the core. `None` if that fails; the core asks again later. Blocks.
pub(crate) fn load(store: Store, group: GroupId, definition: &Definition) -> Option<Input> {
    let history = SweepHistory::read(&StoredSweeps(store), group, definition);
    let history =
        history.inspect_err(|error| tracing::warn!(%group, %error, "cannot read the trials of a sweep")).ok()?;
    Some(Input::SweepLoaded { group, history: Box::new(history) })
}

impl Sweeps {
    pub(crate) fn new(context: Arc<Context>, jobs: Arc<Jobs>) -> Self {
        Self { context, jobs }
    }

    #[must_use]
    pub fn stored(&self) -> StoredSweeps {
        StoredSweeps(self.context.store.clone())
    }

    /// The plan and the reports of a trial. They are empty for other jobs.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn trial(&self, job: JobId) -> Result<TrialRecord, NodeError> {
        match self.context.store.record(&RecordKey::Trial(job))? {
            Some(Record::Trial(record)) => Ok(record),
            _ => Ok(TrialRecord::default()),
        }
    }
}

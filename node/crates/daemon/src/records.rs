//! Reads records exactly as the log has them. `jobs/records.rs` adds what users see in addition: the latest metrics of
//! running jobs, and the state of client runs.

use proto::people::PEOPLE;
use proto::record::{GroupRecord, JobRecord, Record, RecordKey};
use proto::sweep::{self, ROUNDS_MAX};
use proto::{DocumentKey, GroupId, JobId};
use store::{GroupFilter, Parts, Store};

use crate::context::Context;
use crate::error::NodeError;

/// Number of records that are read from the store at a time.
const BATCH: usize = 500;

impl Context {
    /// The documents about people, for the core. It needs the weights and the quotas.
    pub(crate) fn people_records(&self) -> Vec<(RecordKey, Record)> {
        let read = || -> Result<_, NodeError> {
            let mut records = Vec::new();
            for (name, _) in self.documents(PEOPLE)? {
                let key = RecordKey::Document(DocumentKey::new(PEOPLE, name));
                records.extend(self.store.record(&key)?.map(|record| (key, record)));
            }
            Ok(records)
        };
        read().inspect_err(|error| tracing::error!(%error, "cannot read weights and quotas")).unwrap_or_default()
    }

    pub(crate) fn group(&self, group: GroupId) -> Result<Option<GroupRecord>, NodeError> {
        match self.store.record(&RecordKey::Group(group))? {
            Some(Record::Group(record)) => Ok(Some(record)),
            _ => Ok(None),
        }
    }

    /// Sets the state of a round that has ended. The first round has the id of the sweep, so it gets the state of the
    /// whole sweep when that has ended.
    pub(crate) fn add_sweep_state(&self, id: GroupId, group: &mut GroupRecord) -> Result<(), NodeError> {
        if !group.submitted.as_ref().is_some_and(|it| sweep::is_sweep(&it.spec)) || !group.is_finished() {
            return Ok(());
        }
        let later = (1..ROUNDS_MAX).map_while(|round| self.group(sweep::round_group(id, round)).transpose());
        let mut later: Vec<GroupRecord> = later.collect::<Result<_, _>>()?;
        if !later.iter().all(GroupRecord::is_finished) {
            later.clear();
        }
        let end = match self.store.record(&RecordKey::Sweep(sweep::round_group(id, later.len() as u32)))? {
            Some(Record::Sweep(record)) => record.end,
            _ => None,
        };
        let has_generator_failed = self.group(sweep::generator_id(id))?.is_some_and(|it| it.tally.failed > 0);
        let rounds: Vec<&GroupRecord> = std::iter::once(&*group).chain(&later).collect();
        group.sweep_state = Some(sweep::outcome(&rounds, end, has_generator_failed).0);
        Ok(())
    }

    /// `None` if there are no events about the job yet.
    pub(crate) fn job(&self, job: JobId) -> Result<Option<JobRecord>, NodeError> {
        match self.store.record(&RecordKey::Job(job))? {
            Some(Record::Job(record)) => Ok(Some(record)),
            _ => Ok(None),
        }
    }

    /// The name and the text of each document in a collection, sorted by name.
    pub(crate) fn documents(&self, collection: &str) -> Result<Vec<(String, String)>, NodeError> {
        Ok(self.store.documents(collection)?)
    }

    /// The text of a document. `None` if it does not exist.
    pub(crate) fn document(&self, collection: &str, name: &str) -> Result<Option<String>, NodeError> {
        match self.store.record(&RecordKey::Document(DocumentKey::new(collection, name)))? {
            Some(Record::Document(record)) => Ok(record.text().map(ToOwned::to_owned)),
            _ => Ok(None),
        }
    }
}

/// Calls `visit` for each job of a group that has a record.
pub(crate) fn for_each_job(
    store: &Store,
    group: GroupId,
    mut visit: impl FnMut(JobId, &JobRecord),
) -> Result<(), NodeError> {
    let mut after = None;
    loop {
        let page = store.jobs_of(group, after, BATCH)?;
        page.iter().for_each(|&(member, ref record)| visit(JobId { group, member }, record));
        match page.last() {
            Some(&(last, _)) if page.len() == BATCH => after = Some(last),
            _ => return Ok(()),
        }
    }
}

/// Calls `visit` for each group, or for each unfinished one, the newest first. This includes deleted groups and parts.
pub(crate) fn for_each_group(
    store: &Store,
    unfinished: bool,
    mut visit: impl FnMut(GroupId, &GroupRecord) -> Result<(), NodeError>,
) -> Result<(), NodeError> {
    let mut filter = GroupFilter { unfinished, hidden: true, parts: Parts::Shown, ..GroupFilter::default() };
    loop {
        let page = store.groups(&filter, BATCH)?;
        page.iter().try_for_each(|(id, group)| visit(*id, group))?;
        let Some(&(last, _)) = page.last() else { return Ok(()) };
        filter.before = Some(last);
    }
}

//! Keeps the rows of all jobs in memory. They are read at the first search, updated before each further one, and
//! dropped when nobody has searched for a while. A node whose page is not used therefore pays nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::job::JobStatus;
use daemon::jobs::results::reported;
use daemon::spawn;
use daemon::{NodeError, NodeHandle};
use futures::StreamExt as _;
use proto::history::newest::ListPlace;
use proto::history::record::{GroupRecord, JobRecord, Marks};
use proto::{GroupId, JobId, Member};
use store::GroupFilter;
use tokio::sync::Mutex;

use super::joined::JoinedRows;
use super::row::{Keys, SearchRow};
use crate::auth::blocking::blocking;
use crate::describe::{self, Names};
use crate::error::ApiError;
use crate::lookup::view;

/// Maximum memory of all rows in bytes. This is enough for 200,000 jobs with 15 values each. The oldest jobs are left out.
const BYTES_MAX: usize = 256 << 20;
/// Approximate memory of the name of a metric, parameter or tag.
const KEY_BYTES: usize = 160;
/// The rows are dropped after this time without a search.
const IDLE_MAX: Duration = Duration::from_secs(3_600);
/// Minimum time between two requests for the latest metrics of running jobs. The log gets them only rarely.
const LATEST_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time that a search waits for these metrics, and the number of requests at the same time.
const LATEST_TIMEOUT: Duration = Duration::from_millis(100);
const LATEST_REQUESTS: usize = 32;

#[derive(Clone)]
pub struct JobIndex {
    node: NodeHandle,
    table: Arc<Mutex<Option<Table>>>,
}

crate::state::handler_argument!(JobIndex);

#[derive(Default)]
pub(super) struct Table {
    pub(super) rows: BTreeMap<JobId, Box<SearchRow>>,
    pub(super) keys: Keys,
    pub(super) joined: JoinedRows,
    /// The milliseconds that each job has saved which has reused a result.
    pub(super) reused: BTreeMap<JobId, u64>,
    /// Whether old jobs are missing.
    pub(super) is_partial: bool,
    bytes: usize,
    running: BTreeSet<JobId>,
    /// The places of the groups whose ids do not show their age.
    corrected: BTreeMap<GroupId, ListPlace>,
    /// The marks of each array. They apply to all its jobs, whose rows must be read again when they change.
    arrays: BTreeMap<GroupId, Marks>,
    latest_read_at: Option<Instant>,
}

impl JobIndex {
    pub(crate) fn new(node: NodeHandle) -> Self {
        Self { node, table: Arc::default() }
    }

    /// Brings the rows of the jobs up to date, and calls `query` on a thread for blocking work.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Table) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.read_with(false, query).await
    }

    /// Like [`Self::read`], and maybe also for the rows of experiments.
    pub(super) async fn read_with<T: Send + 'static>(
        &self,
        has_experiments: bool,
        query: impl FnOnce(&Table) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.with_table(has_experiments, |table| query(table)).await
    }

    /// Like [`Self::read_with`], while the rows have the names of their configurations.
    pub(super) async fn read_labelled<T: Send + 'static>(
        &self,
        has_experiments: bool,
        labels: BTreeMap<JobId, String>,
        query: impl FnOnce(&Table) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let labelled = move |table: &mut Table| {
            labels.iter().for_each(|(&id, label)| table.label(id, label));
            let result = query(table);
            labels.keys().for_each(|&id| table.label(id, ""));
            result
        };
        self.with_table(has_experiments, labelled).await
    }

    async fn with_table<T: Send + 'static>(
        &self,
        has_experiments: bool,
        query: impl FnOnce(&mut Table) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (node, (_, names)) = (self.node.clone(), view(&self.node).await?);
        let mut slot = self.table.clone().lock_owned().await;
        let latest = match slot.as_mut() {
            Some(table) => table.latest_records(&node).await,
            None => Vec::new(),
        };
        blocking(move || {
            // After an error, the slot is empty. The next search then reads everything again.
            let mut table = match slot.take().zip(node.take_changed_jobs(daemon::JobFollower::Search)) {
                Some((mut table, changed)) => {
                    for (id, job) in latest {
                        table.put(id, &node.group(id.group)?.unwrap_or_default(), Some(&job), &names);
                    }
                    changed.into_iter().try_for_each(|id| table.update(&node, id, &names))?;
                    table
                }
                None => Table::load(&node, &names)?,
            };
            if has_experiments {
                table.joined.update((&node, &names), &mut table.rows, &mut table.keys)?;
            }
            query(slot.insert(table))
        })
        .await
    }

    /// Reads the rows in the background, so that the first search is fast.
    pub(crate) fn warm_up(&self) {
        if self.table.try_lock().is_ok_and(|table| table.is_none()) {
            let index = self.clone();
            spawn::task(crate::auth::rights::as_node(async move { index.read_with(true, |_| Ok(())).await }));
        }
    }

    /// Frees the memory whenever nobody searches. Runs until the node shuts down.
    pub(crate) async fn drop_when_idle(self) {
        loop {
            tokio::time::sleep(IDLE_MAX / 4).await;
            self.table.lock().await.take_if(|table| table.latest_read_at.is_none_or(|at| at.elapsed() > IDLE_MAX));
        }
    }
}

impl Table {
    fn label(&mut self, id: JobId, configuration: &str) {
        for row in self.joined.row_mut(id).into_iter().chain(self.rows.get_mut(&id).map(Box::as_mut)) {
            row.configuration = configuration.into();
        }
    }

    /// The rows that are wanted, the newest first.
    pub(super) fn newest_first(&self, is_wanted: impl FnMut(&&SearchRow) -> bool) -> Vec<&SearchRow> {
        let mut rows: Vec<&SearchRow> = self.rows.values().rev().map(Box::as_ref).filter(is_wanted).collect();
        self.correct_order(&mut rows);
        rows
    }

    /// Whether jobs have values in this column, and all of them are numbers.
    pub(super) fn has_only_numbers(&self, column: super::row::SearchColumn) -> bool {
        let mut cells = self.rows.values().filter_map(|row| row.get(column)).peekable();
        cells.peek().is_some() && cells.all(|cell| matches!(cell, crate::columns::cell::Cell::Number(_)))
    }

    /// Like [`Self::newest_first`], with one row for each experiment. A job that `is_named` has its row in any case.
    pub(super) fn experiments(
        &self,
        is_named: impl Fn(JobId) -> bool,
        is_wanted: impl Fn(&&SearchRow) -> bool,
    ) -> Vec<&SearchRow> {
        let is_own = |row: &&SearchRow| {
            !(row.is_joined || row.is_no_experiment) || (is_named(row.id) && !self.joined.has(row.id))
        };
        let mut rows: Vec<&SearchRow> = self.rows.values().rev().map(Box::as_ref).filter(is_own).collect();
        rows.retain(&is_wanted);
        if !self.reused.is_empty() {
            // Of the rows with one computation, the oldest stays.
            let origins = BTreeSet::from_iter(rows.iter().filter_map(|row| row.origin.as_deref()));
            let mut shown = BTreeSet::from_iter(rows.iter().map(|row| row.id).filter(|id| origins.contains(id)));
            rows.reverse();
            rows.retain(|row| row.origin.as_deref().is_none_or(|&origin| shown.insert(origin)) || is_named(row.id));
            rows.reverse();
        }
        let count = rows.len();
        let joined = self.joined.all().filter(|(row, is_resumed)| !is_resumed || is_named(row.id));
        rows.extend(joined.map(|(row, _)| row).filter(is_wanted));
        if rows.len() > count {
            rows.sort_by_key(|row| std::cmp::Reverse(row.id));
        }
        self.correct_order(&mut rows);
        rows
    }

    fn correct_order(&self, rows: &mut [&SearchRow]) {
        if !self.corrected.is_empty() {
            let place = |group| self.corrected.get(&group).copied().unwrap_or(ListPlace::of_id(group));
            rows.sort_by_cached_key(|row| std::cmp::Reverse(place(row.id.group)));
        }
    }

    fn load(node: &NodeHandle, names: &Names) -> Result<Self, NodeError> {
        let mut table = Self::default();
        for found in node.all_groups(GroupFilter { hidden: true, ..GroupFilter::default() }) {
            let (id, group) = found?;
            table.put_group(node, id, &group, names)?;
            if table.is_partial {
                break;
            }
        }
        Ok(table)
    }

    fn update(&mut self, node: &NodeHandle, id: JobId, names: &Names) -> Result<(), NodeError> {
        let group = node.group(id.group)?.unwrap_or_default();
        match id.member {
            Member::Only => self.put_group(node, id.group, &group, names)?,
            Member::Index(_) => self.put(id, &group, node.job(id)?.as_ref(), names),
        }
        Ok(())
    }

    fn put_group(
        &mut self,
        node: &NodeHandle,
        id: GroupId,
        group: &GroupRecord,
        names: &Names,
    ) -> Result<(), NodeError> {
        self.put(JobId::only(id), group, node.job(JobId::only(id))?.as_ref(), names);
        let is_array = group.submitted.as_ref().is_some_and(|submitted| !submitted.spec.array.is_empty());
        if !is_array || self.arrays.insert(id, (*group.marks).clone()).as_ref() == Some(&group.marks) {
            return Ok(());
        }
        for found in daemon::in_batches(None, |after, max| node.jobs().jobs_of(id, after, max)) {
            let (member, job) = found?;
            self.put(JobId { group: id, member }, group, Some(&job), names);
        }
        Ok(())
    }

    /// Adds, replaces or removes the row of a job.
    fn put(&mut self, id: JobId, group: &GroupRecord, job: Option<&JobRecord>, names: &Names) {
        self.remove(id);
        let (Some(submitted), Some(line)) = (&group.submitted, describe::bare_line(id, group, job, 0, names)) else {
            return;
        };
        let mut marks = job.map(|job| &job.marks).into_iter().chain([&group.marks]);
        let is_deleted = !describe::is_listed(group, job, true);
        if is_deleted || submitted.spec.parent.is_some() || line.array.is_some_and(|counts| counts.queued == 0) {
            return;
        }
        let note = marks.find_map(|marks| marks.note.as_ref()).map_or("", |(_, note)| note);
        let summary = describe::scored_summary(group, job).unwrap_or_default();
        let mut row = SearchRow::new(id, &line, note, &submitted.spec.params_json, &summary, &mut self.keys);
        row.is_no_experiment |= submitted.spec.options.each_checkpoint.is_some();
        if row.state == JobStatus::Running {
            self.running.insert(id);
            row.run.latest = job.cloned().map(Box::new);
        }
        if group.corrected_time().is_some() {
            self.corrected.insert(id.group, group.list_place(id.group));
        }
        self.joined.note_change(id, crate::experiments::joined_id(id, group));
        self.reused.extend(job.and_then(proto::reuse::origin).map(|(_, saved_ms)| (id, saved_ms)));
        self.bytes += row.size();
        self.rows.insert(id, Box::new(row));
        while self.bytes + self.joined.bytes + self.keys.names.len() * KEY_BYTES > BYTES_MAX
            && let Some(&oldest) = self.rows.keys().next()
        {
            self.is_partial = true;
            self.remove(oldest);
        }
    }

    fn remove(&mut self, id: JobId) {
        self.running.remove(&id);
        self.reused.remove(&id);
        self.joined.note_change(id, None);
        self.bytes -= self.rows.remove(&id).map_or(0, |row| row.size());
    }

    /// The records of running jobs with their latest metrics, as far as their nodes respond in time.
    async fn latest_records(&mut self, node: &NodeHandle) -> Vec<(JobId, JobRecord)> {
        if self.latest_read_at.is_some_and(|at| at.elapsed() < LATEST_INTERVAL) {
            return Vec::new();
        }
        self.latest_read_at = Some(Instant::now());
        let mut ids: Vec<JobId> = self.running.iter().copied().collect();
        // If the time is not enough for all jobs, each gets its turn.
        rand::seq::SliceRandom::shuffle(ids.as_mut_slice(), &mut rand::rng());
        let latest = |id| async move { Some((id, reported::with_latest(node.jobs(), id, node.job(id).ok()??).await)) };
        let records = futures::stream::iter(ids).map(latest).buffer_unordered(LATEST_REQUESTS);
        records.take_until(tokio::time::sleep(LATEST_TIMEOUT)).filter_map(std::future::ready).collect().await
    }
}

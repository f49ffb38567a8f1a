//! The rows of the experiments that have several jobs. They are only built for a search that asks for experiments, and
//! again after one of their jobs has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::job::experiment::ExperimentInfo;
use daemon::{NodeError, NodeHandle};
use proto::pipeline::PIPELINES;
use proto::{GroupId, JobId, Member};

use super::row::{Keys, SearchRow};
use crate::describe::Names;
use crate::experiments::ExperimentReader;

/// The removal of a pipeline changes none of its jobs, so the list of pipelines is read at most this often.
const REMOVALS_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_ID: JobId = JobId { group: GroupId([0; 16]), member: Member::Only };

#[derive(Default)]
pub(super) struct JoinedRows {
    rows: BTreeMap<JobId, JoinedRow>,
    /// Pairs of a job, or a sweep as a whole, and an experiment that has its values.
    uses: BTreeSet<(JobId, JobId)>,
    outdated: BTreeSet<JobId>,
    removals_read_at: Option<Instant>,
    /// Approximate memory of the rows.
    pub(super) bytes: usize,
}

struct JoinedRow {
    row: SearchRow,
    origin: JobId,
    is_pipeline: bool,
    jobs: Vec<JobId>,
    replaced: Vec<JobId>,
}

impl JoinedRow {
    fn used(&self) -> impl Iterator<Item = JobId> + '_ {
        self.jobs.iter().chain(&self.replaced).map(|job| JobId::only(job.group))
    }

    fn size(&self) -> usize {
        self.row.size() + 4 * size_of::<JobId>() * self.used().count()
    }
}

impl JoinedRows {
    fn users(&self, job: JobId) -> impl Iterator<Item = JobId> + '_ {
        self.uses.range((job, FIRST_ID)..).take_while(move |(used, _)| *used == job).map(|(_, user)| *user)
    }

    /// Notes that a job has changed or is gone. `joined` is the experiment that it may belong to.
    pub(super) fn note_change(&mut self, job: JobId, joined: Option<JobId>) {
        let users: Vec<JobId> = self.users(JobId::only(job.group)).collect();
        self.outdated.extend(users.into_iter().chain(joined));
    }

    /// Builds the outdated rows, and marks the rows of their jobs.
    pub(super) fn update(
        &mut self,
        (node, names): (&NodeHandle, &Names),
        jobs: &mut BTreeMap<JobId, Box<SearchRow>>,
        keys: &mut Keys,
    ) -> Result<(), NodeError> {
        self.note_removals(node)?;
        while let Some(id) = self.outdated.pop_first() {
            let latest = |job| jobs.get(&job)?.run.latest.as_deref().cloned();
            let experiment = ExperimentReader { latest: &latest, ..ExperimentReader::new(node, names) }.read(id)?;
            let mut affected = Vec::new();
            if let Some(old) = self.rows.remove(&id) {
                self.bytes -= old.size();
                affected.extend(old.used());
                for job in old.used() {
                    self.uses.remove(&(job, id));
                }
            }
            if let Some(experiment) = experiment.filter(|it| it.line.experiment.is_some()) {
                let joined = JoinedRow {
                    row: SearchRow::of_experiment(&experiment, jobs.get(&id).map(Box::as_ref), keys),
                    origin: experiment.origin,
                    is_pipeline: experiment.is_pipeline(),
                    jobs: experiment.steps.iter().map(|(_, job)| *job).collect(),
                    replaced: experiment.earlier_jobs,
                };
                self.bytes += joined.size();
                affected.extend(joined.used());
                self.uses.extend(joined.used().map(|job| (job, id)));
                self.rows.insert(id, joined);
            }
            for job in affected {
                if let Some(row) = jobs.get_mut(&job) {
                    row.is_joined = self.users(job).next().is_some();
                }
            }
        }
        Ok(())
    }

    fn note_removals(&mut self, node: &NodeHandle) -> Result<(), NodeError> {
        if self.rows.is_empty() || self.removals_read_at.is_some_and(|at| at.elapsed() < REMOVALS_INTERVAL) {
            return Ok(());
        }
        self.removals_read_at = Some(Instant::now());
        let existing: BTreeSet<GroupId> = PIPELINES.names(node)?.iter().filter_map(|id| id.parse().ok()).collect();
        let removed = self.rows.iter().filter(|(id, it)| it.is_pipeline && !existing.contains(&id.group));
        self.outdated.extend(removed.map(|(id, _)| *id));
        Ok(())
    }

    pub(super) fn row_mut(&mut self, id: JobId) -> Option<&mut SearchRow> {
        self.rows.get_mut(&id).map(|joined| &mut joined.row)
    }

    pub(super) fn has(&self, id: JobId) -> bool {
        self.rows.contains_key(&id)
    }

    /// All rows, the newest first, each with whether a later job has resumed it.
    pub(super) fn all(&self) -> impl Iterator<Item = (&SearchRow, bool)> {
        self.rows.iter().rev().map(|(&id, joined)| (&joined.row, self.users(id).any(|user| user != id)))
    }

    pub(super) fn info(&self, id: JobId) -> Option<ExperimentInfo> {
        let JoinedRow { origin, is_pipeline, jobs, replaced, .. } = self.rows.get(&id)?;
        let jobs = replaced.iter().filter(|_| !is_pipeline).chain(jobs).map(JobId::to_string).collect();
        Some(ExperimentInfo { origin: origin.to_string(), is_pipeline: *is_pipeline, jobs })
    }

    /// The jobs through which a list finds the experiment with this id.
    pub(super) fn listed_jobs(&self, id: JobId) -> Vec<JobId> {
        match self.rows.get(&id) {
            Some(joined) => joined.jobs.iter().copied().filter(|job| job.member == Member::Only).collect(),
            None => vec![id],
        }
    }
}

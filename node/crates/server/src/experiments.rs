//! Reads an experiment from the records of its jobs. Lists, comparisons and charts all get it from here.
//! `api::job::experiment` says what an experiment is. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::job::experiment::ExperimentInfo;
use api::job::{JobLine, JobStatus};
use api::pipeline::{PipelineStatus, StepInfo};
use api::track::MetricInfo;
use daemon::{NodeError, NodeHandle};
use proto::history::record::{GroupRecord, JobRecord};
use proto::model::statistic::Statistic;
use proto::model::track::{SYSTEM_PREFIX, Summary};
use proto::sweep::Definition;
use proto::{GroupId, GroupSpec, JobId, JobRole, Member};
use serde_json::Value;
use store::GroupFilter;

use crate::describe::{self, Names};
use crate::lookup::recent::RecentRecords;
use crate::pipeline_state;

/// Maximum number of jobs that resume each other.
const CHAIN_MAX: usize = 200;
/// Maximum number of submissions of a project in which a resumption or a previous experiment is searched.
const SCANNED_MAX: usize = 2_000;
const SCANNED_AT_ONCE: usize = 32;
/// Maximum number of earlier experiments that are read to find one with a metric.
const PREVIOUS_MAX: usize = 50;
/// The Python package sets this key in the record of a script that it tracks.
const SUBMITTER_KEY: &str = "submitted_jobs";

pub(crate) struct Experiment {
    pub(crate) id: JobId,
    /// The id of the pipeline, or of the first job.
    pub(crate) origin: JobId,
    pub(crate) line: JobLine,
    /// The parameters of the submission of a job, as JSON text.
    pub(crate) params_json: String,
    /// The steps with their jobs. For a job, this is only the job itself, with an empty name.
    pub(crate) steps: Vec<(String, JobId)>,
    /// The jobs that were resumed, or replaced by a retry.
    pub(crate) earlier_jobs: Vec<JobId>,
    /// For each metric of a pipeline, the job that has its curve, and its name there.
    pub(crate) curves: BTreeMap<String, (JobId, String)>,
}

/// Checks no rights. The jobs of one experiment are always in one project.
pub(crate) struct ExperimentReader<'a> {
    pub(crate) node: &'a NodeHandle,
    pub(crate) records: RecentRecords<'a>,
    pub(crate) names: &'a Names,
    /// The record of a running job, if the caller has a newer one than the log.
    pub(crate) latest: &'a dyn Fn(JobId) -> Option<JobRecord>,
}

/// One job of an experiment.
struct ReadJob {
    id: JobId,
    line: JobLine,
    spec: Arc<GroupSpec>,
    resumed: Option<JobId>,
    /// See [`joined_id`].
    joined: Option<JobId>,
    /// Whether it has only submitted jobs, or has evaluated a checkpoint of another one.
    is_no_experiment: bool,
}

/// Whether a script has submitted jobs and has no metric of its own. It is no result.
pub(crate) fn is_only_submitter(summary: &Summary) -> bool {
    summary.record.contains(SUBMITTER_KEY)
        && summary.metrics.keys().all(|name| name.starts_with(SYSTEM_PREFIX))
        && serde_json::from_str::<Value>(&summary.record).is_ok_and(|record| record[SUBMITTER_KEY] == true)
}

/// The id of the experiment that a job may make together with others. [`ExperimentReader::read`] has the last word.
pub(crate) fn joined_id(id: JobId, group: &GroupRecord) -> Option<JobId> {
    let spec = &group.submitted.as_ref()?.spec;
    match spec.role {
        _ if !spec.array.is_empty() => None,
        JobRole::Step { pipeline, .. } if spec.options.resume.is_none() => Some(JobId::only(pipeline)),
        _ => group.resumed_job().map(|_| id),
    }
}

/// Whether `later` continues the experiment of `earlier`. A colleague who resumes a job begins an experiment of her own,
/// and trials and steps stay with their sweep or pipeline.
fn continues(later: &GroupSpec, earlier: &GroupSpec) -> bool {
    (&later.user, &later.project) == (&earlier.user, &earlier.project)
        && earlier.array.is_empty()
        && later.array.is_empty()
        && earlier.role == JobRole::Plain
}

impl Experiment {
    pub(crate) fn is_pipeline(&self) -> bool {
        self.line.experiment.as_ref().is_some_and(|info| info.is_pipeline)
    }

    /// The jobs that have no row of their own. Trials keep theirs.
    pub(crate) fn own_jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        let all = self.steps.iter().map(|(_, job)| job).chain(&self.earlier_jobs);
        all.copied().filter(|job| job.member == Member::Only)
    }
}

impl<'a> ExperimentReader<'a> {
    pub(crate) fn new(node: &'a NodeHandle, names: &'a Names) -> Self {
        Self { node, records: RecentRecords::new(node), names, latest: &|_| None }
    }

    /// A pipeline, or a job with those that it resumes. `None` if there is no such id.
    pub(crate) fn read(&self, id: JobId) -> Result<Option<Experiment>, NodeError> {
        match self.job(id)? {
            Some(job) => self.with_resumed(job).map(Some),
            None if id.member == Member::Only => self.pipeline(id.group),
            None => Ok(None),
        }
    }

    /// Like [`Self::read`], but a step means its pipeline.
    pub(crate) fn containing(&self, id: JobId) -> Result<Option<Experiment>, NodeError> {
        if let Some(whole) =
            self.node.group(id.group)?.and_then(|group| joined_id(id, &group)).filter(|whole| *whole != id)
            && let Some(pipeline) = self.pipeline(whole.group)?
            && pipeline.own_jobs().any(|job| job == id)
        {
            return Ok(Some(pipeline));
        }
        self.read(id)
    }

    /// The job `id` with all that it resumes, and all that resume it.
    pub(crate) fn resumptions_of(&self, id: JobId) -> Result<BTreeSet<JobId>, NodeError> {
        let last = Resumptions::default().last(self.node, id)?;
        let earlier = self.read(last)?.map(|whole| whole.earlier_jobs).unwrap_or_default();
        Ok(earlier.into_iter().chain([last, id]).collect())
    }

    fn job(&self, id: JobId) -> Result<Option<ReadJob>, NodeError> {
        let Some(group) = self.records.group(id.group)? else { return Ok(None) };
        let record = match (self.latest)(id) {
            None => self.records.job(id)?,
            Some(latest) => Some(Arc::new(latest)),
        };
        let record = record.as_deref();
        let line = describe::job_line(id, &group, record, 0, self.names);
        let line = line.filter(|_| describe::is_listed(&group, record, true));
        let is_only_submitter = record.and_then(describe::summary).is_some_and(is_only_submitter);
        let (resumed, joined) = (group.resumed_job(), joined_id(id, &group));
        let Some((line, spec)) = line.zip(group.submitted.as_ref().map(|it| it.spec.clone())) else { return Ok(None) };
        let is_no_experiment = is_only_submitter || spec.options.each_checkpoint.is_some();
        Ok(Some(ReadJob { id, line, spec, resumed, joined, is_no_experiment }))
    }

    /// A checkpoint has the values so far. So those of an earlier job only count until the later one has its own.
    fn with_resumed(&self, job: ReadJob) -> Result<Experiment, NodeError> {
        let ReadJob { id, mut line, spec, mut resumed, .. } = job;
        let own_params =
            if resumed.is_some() { line.tracking.all_params(&spec.params_json) } else { Default::default() };
        let (mut later, mut earlier_jobs) = (spec.clone(), Vec::new());
        while let Some(earlier) = resumed.filter(|_| earlier_jobs.len() < CHAIN_MAX)
            && let Some(earlier) = self.job(earlier)?.filter(|earlier| continues(&later, &earlier.spec))
        {
            let mut params = earlier.line.tracking.params;
            params.retain(|name, _| !own_params.contains_key(name) && !line.command_params.contains_key(name));
            add_missing(&mut line.tracking.params, params);
            if later.options.resume.is_none() {
                add_missing(&mut line.command_params, earlier.line.command_params);
            }
            for (name, metric) in earlier.line.tracking.metrics {
                line.tracking.metrics.entry(name).and_modify(|later| add_extremes(later, &metric)).or_insert(metric);
            }
            add_missing(&mut line.tags, earlier.line.tags);
            if line.retracted.is_empty() {
                line.retracted = earlier.line.retracted;
            }
            earlier_jobs.insert(0, earlier.id);
            (later, resumed) = (earlier.spec, earlier.resumed);
        }
        let origin = earlier_jobs.first().copied().unwrap_or(id);
        if origin != id {
            let jobs = earlier_jobs.iter().chain([&id]).map(JobId::to_string).collect();
            line.experiment = Some(ExperimentInfo { origin: origin.to_string(), is_pipeline: false, jobs });
        }
        let (params_json, steps) = (spec.params_json.clone(), vec![(String::new(), id)]);
        Ok(Experiment { id, origin, line, params_json, steps, earlier_jobs, curves: BTreeMap::new() })
    }

    /// The job that has the results of a submission: the job itself, or the best trial of a sweep. An array has none.
    fn result_of(&self, group: GroupId, spec: &GroupSpec) -> Result<Option<JobId>, NodeError> {
        let Some(sweep) = Definition::of(spec) else { return Ok(spec.array.is_empty().then(|| JobId::only(group))) };
        let best = proto::sweep::history::best_trial(&self.node.sweeps().stored(), group, &sweep)?;
        Ok(best.map(|(trial, _)| trial))
    }

    fn job_of_step(&self, step: &StepInfo) -> Result<Option<ReadJob>, NodeError> {
        let Some(group) = step.job.as_ref().and_then(|job| job.id.parse().ok()) else { return Ok(None) };
        let Some(submitted) = self.node.group(group)?.and_then(|group| group.submitted) else { return Ok(None) };
        Ok(self.result_of(group, &submitted.spec)?.map(|id| self.job(id)).transpose()?.flatten())
    }

    fn pipeline(&self, id: GroupId) -> Result<Option<Experiment>, NodeError> {
        let Some(pipeline) = pipeline_state::plain_details(self.node, id)? else { return Ok(None) };
        let mut steps = Vec::new();
        for step in &pipeline.steps {
            steps.extend(self.job_of_step(step)?.map(|job| (step.name.as_str(), job)));
        }
        if steps.is_empty() {
            return Ok(None);
        }
        let (mut line, curves) = joined_line(&steps);
        let given = pipeline.params.iter().map(|(name, text)| (name.clone(), api::job::value_of(text)));
        line.tracking.input_params = Some(Value::Object(given.collect()));
        let whole = pipeline.line;
        (line.id, line.name, line.project, line.user) = (whole.id, whole.name, whole.project, whole.user);
        (line.submitted_unix_ms, line.ended_unix_ms) = (whole.submitted_unix_ms, whole.ended_unix_ms);
        line.reason = whole.failure;
        line.state = match whole.state {
            PipelineStatus::Running if line.started_unix_ms.is_none() => JobStatus::Queued,
            PipelineStatus::Running => JobStatus::Running,
            PipelineStatus::Completed => JobStatus::Completed,
            PipelineStatus::Stopped => JobStatus::Stopped,
            PipelineStatus::Failed | PipelineStatus::Incomplete => JobStatus::Failed,
        };
        let jobs = steps.iter().map(|(_, job)| job.id.to_string()).collect();
        line.experiment = Some(ExperimentInfo { origin: id.to_string(), is_pipeline: true, jobs });
        let replaced = pipeline.steps.iter().flat_map(|step| &step.earlier_jobs);
        Ok(Some(Experiment {
            id: JobId::only(id),
            origin: JobId::only(id),
            line,
            params_json: String::new(),
            steps: steps.iter().map(|(name, job)| ((*name).to_owned(), job.id)).collect(),
            earlier_jobs: replaced.filter_map(|job| job.parse().ok()).collect(),
            curves,
        }))
    }

    /// The newest experiment with this `metric` that the same user began earlier in the same project. If none has it,
    /// the newest of all. A crash or a plot in between therefore does not hide what a change has gained.
    pub(crate) fn previous(&self, own: &Experiment, metric: Option<&str>) -> Result<Option<Experiment>, NodeError> {
        let mut scan = ProjectScan::new(&own.line.project, Some(own.origin.group), false);
        let mut resumptions = Resumptions::default();
        let mut seen: BTreeSet<GroupId> = own.steps.iter().map(|(_, job)| job.group).collect();
        let (mut newest, mut count) = (None, 0);
        while count < PREVIOUS_MAX
            && let Some((group, record)) = scan.next(self.node)?
        {
            let Some(spec) = record.submitted.map(|it| it.spec) else { continue };
            let is_tried = matches!(spec.role, JobRole::Plain | JobRole::Step { .. } | JobRole::Sweep { .. });
            if !is_tried || spec.user != own.line.user || seen.contains(&group) {
                continue;
            }
            let Some(id) = self.result_of(group, &spec)? else { continue };
            if self.job(id)?.is_none_or(|job| job.is_no_experiment) {
                continue;
            }
            let Some(found) = self.containing(resumptions.last(self.node, id)?)? else { continue };
            seen.extend(found.steps.iter().map(|(_, job)| job).chain(&found.earlier_jobs).map(|job| job.group));
            count += 1;
            if found.origin == own.origin {
                continue;
            } else if metric.is_none_or(|name| found.line.tracking.metrics.contains_key(name)) {
                return Ok(Some(found));
            }
            newest = newest.or(Some(found));
        }
        Ok(newest)
    }

    /// Turns rows of jobs into rows of experiments, in the same order.
    pub(crate) fn join(&self, lines: Vec<JobLine>, has_all_origins: bool) -> Result<Vec<JobLine>, NodeError> {
        let mut resumptions = Resumptions::default();
        let (mut joined, mut covered) = (Vec::new(), BTreeSet::new());
        for line in lines {
            let Some(id) = line.id.parse::<JobId>().ok().filter(|id| !covered.contains(id)) else { continue };
            let Some(job) = self.job(id)? else { continue };
            if job.is_no_experiment || resumptions.last(self.node, id)? != id {
                continue;
            }
            let whole = job.joined.map(|_| self.containing(id)).transpose()?.flatten();
            match whole.filter(|whole| whole.line.experiment.is_some()) {
                // The values of a replaced step must not decide the place of its pipeline in a sorted list.
                Some(whole) if whole.earlier_jobs.contains(&id) => {}
                Some(whole) => {
                    covered.extend(whole.own_jobs());
                    let recorded = line.recorded.filter(|_| !whole.is_pipeline());
                    joined.push(JobLine { recorded, ..whole.line });
                }
                None if has_all_origins && self.repeats_row(&line)? => {}
                None => joined.push(line),
            }
        }
        Ok(joined)
    }

    /// Whether a job has reused one that has a row in the same project.
    fn repeats_row(&self, line: &JobLine) -> Result<bool, NodeError> {
        let Some(origin) = line.reused_from.as_ref().and_then(|id| id.parse().ok()) else { return Ok(false) };
        Ok(self.job(origin)?.is_some_and(|it| {
            it.line.project == line.project
                && !it.line.archived
                && it.spec.role == JobRole::Plain
                && it.spec.array.is_empty()
        }))
    }
}

/// A job that has continued from outputs, and not from a checkpoint, lacks the earlier points of its curves.
fn add_extremes(later: &mut MetricInfo, earlier: &MetricInfo) {
    if later.first == earlier.first {
        return;
    }
    let number = |metric: &MetricInfo, extreme| api::job::columns::number(&metric.get(extreme).0);
    let pair = |extreme| number(earlier, extreme).zip(number(later, extreme));
    let (has_min, has_max) =
        (pair(Statistic::Min).is_some_and(|it| it.0 <= it.1), pair(Statistic::Max).is_some_and(|it| it.0 >= it.1));
    if has_min {
        (later.min, later.min_step) = (earlier.min.clone(), earlier.min_step);
    }
    if has_max {
        (later.max, later.max_step) = (earlier.max.clone(), earlier.max_step);
    }
    later.first.clone_from(&earlier.first);
    later.count += earlier.count;
}

fn add_missing<V>(values: &mut BTreeMap<String, V>, others: BTreeMap<String, V>) {
    for (name, value) in others {
        values.entry(name).or_insert(value);
    }
}

/// The values of all steps, and where each curve is. If `train` and `test` both log `loss`, the pipeline has
/// `train/loss` and `test/loss`. A parameter gets the name of its step only if the steps disagree about it.
fn joined_line(steps: &[(&str, ReadJob)]) -> (JobLine, BTreeMap<String, (JobId, String)>) {
    let mut line = JobLine { archived: steps.iter().all(|(_, job)| job.line.archived), ..JobLine::default() };
    line.started_unix_ms = steps.iter().filter_map(|(_, job)| job.line.started_unix_ms).min();
    let mut params: BTreeMap<String, Vec<(&str, Value)>> = BTreeMap::new();
    let mut loggers: BTreeMap<&str, usize> = BTreeMap::new();
    for (step, job) in steps {
        let mut all = job.line.command_params.clone();
        all.extend(job.line.tracking.all_params(&job.spec.params_json));
        for (name, value) in all {
            params.entry(name).or_default().push((step, value));
        }
        for name in job.line.tracking.metrics.keys() {
            *loggers.entry(name).or_default() += 1;
        }
        line.tags.extend(job.line.tags.clone());
        line.goals.extend(job.line.goals.clone());
        if line.retracted.is_empty() {
            line.retracted.clone_from(&job.line.retracted);
        }
    }
    for (name, values) in params {
        let is_agreed = values.iter().all(|(_, value)| *value == values[0].1);
        for (step, value) in values {
            line.tracking.params.insert(if is_agreed { name.clone() } else { format!("{step}.{name}") }, value);
        }
    }
    let mut curves = BTreeMap::new();
    for (step, job) in steps {
        for (name, metric) in &job.line.tracking.metrics {
            let shown = if loggers[name.as_str()] > 1 { format!("{step}/{name}") } else { name.clone() };
            line.tracking.metrics.insert(shown.clone(), metric.clone());
            line.goals.extend(Some((shown.clone(), job.line.goal(name))).filter(|(_, goal)| *goal != 0));
            curves.insert(shown, (job.id, name.clone()));
        }
    }
    (line, curves)
}

/// Goes through the submissions of a project, the newest first, and reads only few at a time.
struct ProjectScan {
    filter: GroupFilter,
    waiting: std::vec::IntoIter<(GroupId, GroupRecord)>,
    count: usize,
}

impl ProjectScan {
    fn new(project: &str, before: Option<GroupId>, with_archived: bool) -> Self {
        let project = Some(project.to_owned());
        let filter = GroupFilter { project, before, hidden: with_archived, ..GroupFilter::default() };
        Self { filter, waiting: Vec::new().into_iter(), count: 0 }
    }

    fn next(&mut self, node: &NodeHandle) -> Result<Option<(GroupId, GroupRecord)>, NodeError> {
        if self.waiting.len() == 0 && self.count < SCANNED_MAX {
            self.waiting = node.groups(&self.filter, SCANNED_AT_ONCE)?.into_iter();
            self.count += SCANNED_AT_ONCE;
        }
        Ok(self.waiting.next().inspect(|(group, _)| self.filter.before = Some(*group)))
    }
}

/// Finds the jobs that resume others. A record only names the job before it, so newer submissions are searched.
#[derive(Default)]
struct Resumptions {
    scans: BTreeMap<String, ProjectScan>,
    /// The newest job that resumes each job, for each user.
    later: BTreeMap<(JobId, String), (JobId, Arc<GroupSpec>)>,
}

impl Resumptions {
    /// The newest job of the experiment of `id`.
    fn last(&mut self, node: &NodeHandle, mut id: JobId) -> Result<JobId, NodeError> {
        let Some(group) = node.group(id.group)? else { return Ok(id) };
        let Some(mut spec) = group.submitted.as_ref().map(|it| it.spec.clone()) else { return Ok(id) };
        let may_be_resumed = group.has_wandb_run()
            || spec.options.checkpoint.is_some()
            || spec.options.resume.is_some()
            || node.job(id)?.is_some_and(|job| !job.checkpoints.is_empty());
        if !may_be_resumed {
            return Ok(id);
        }
        let project = spec.project.clone();
        let scan = self.scans.entry(project).or_insert_with_key(|project| ProjectScan::new(project, None, true));
        while scan.filter.before.is_none_or(|reached| reached > id.group)
            && let Some((group, record)) = scan.next(node)?
        {
            if let Some(earlier) = record.resumed_job()
                && let Some(later) = record.submitted.map(|it| it.spec)
            {
                self.later.entry((earlier, later.user.clone())).or_insert((JobId::only(group), later));
            }
        }
        for _ in 0..CHAIN_MAX {
            match self.later.get(&(id, spec.user.clone())).filter(|(_, later)| continues(later, &spec)) {
                Some(next) => (id, spec) = next.clone(),
                None => break,
            }
        }
        Ok(id)
    }
}

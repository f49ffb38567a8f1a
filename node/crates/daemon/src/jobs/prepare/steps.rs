//! What a job gets from earlier jobs: their outputs, their checkpoints, and the metric for the condition of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::submit::Choices;
use proto::history::event::Event;
use proto::history::record::{GroupRecord, JobRecord};
use proto::model::codec;
use proto::model::fields::{SKIP_REASON, TaggedFields};
use proto::model::job::StartFailure;
use proto::model::job_options::Resume;
use proto::pipeline::{Condition, INPUT_JOBS_MAX, Plan, StepInput, job_inputs};
use proto::sweep::history::best_trial;
use proto::sweep::trial::TrialResult;
use proto::sweep::{Definition, round_group};
use proto::version::{Input, Pattern};
use proto::{ContentId, GroupId, JobId, JobState, Manifest, Member};

use super::needs;
use crate::error::{NodeError, blocking};
use crate::jobs::attempt::layout;
use crate::jobs::results::written;
use crate::jobs::{Jobs, LocalAttempt};
use crate::private_files;
use crate::records::StoredSweeps;

/// Maximum time to wait for the records of earlier steps. The offer of a job can arrive before them.
const RECORDS_WAIT: Duration = Duration::from_secs(5);
const RECORDS_CHECK_EVERY: Duration = Duration::from_millis(50);
/// Gives the job back to its coordinator, which offers it again later.
pub(super) const NOT_YET: StartFailure = StartFailure::BundleMissing(ContentId([0; 32]));

#[derive(Default)]
pub(super) struct EarlierOutputs {
    /// Those that are not in place.
    pub(super) inputs: Vec<Input>,
    pub(super) sources: Vec<(JobId, StepInput, Source)>,
    /// The path and the text of the parameters of each trial.
    pub(super) params: Vec<(String, String)>,
    /// What the steps before a step have changed in its directory.
    pub(super) changes: Manifest,
    /// The outputs from which these changes come, in their order.
    pub(super) needed: Vec<Input>,
    /// The times of the changes that come from no outputs, in nanoseconds since 1970.
    pub(super) times: BTreeMap<String, i64>,
}

/// The jobs that an input stands for and that have ended. For a sweep, that is its best trial, or all.
#[derive(Clone, Default)]
pub(crate) struct Source {
    /// Only the jobs of a whole array have an index here.
    pub(crate) jobs: Vec<(Member, JobRecord)>,
    pub(crate) params: Option<String>,
    /// Those of each trial, if all are meant.
    pub(crate) params_of_trials: BTreeMap<u32, String>,
    /// Why its results cannot be used.
    problem: Option<&'static str>,
}

impl Source {
    pub(super) fn has_completed(&self) -> bool {
        self.jobs.iter().all(|(_, job)| job.state() == JobState::Completed)
    }
}

/// Fails if the job is a step that must be skipped.
pub(super) async fn begin(jobs: &Arc<Jobs>, run: &LocalAttempt) -> Result<EarlierOutputs, StartFailure> {
    let (plan, mut earlier) = (Plan::of(&run.spec), EarlierOutputs::default());
    wait_for(jobs, plan.jobs().map(JobId::only).collect(), plan.follows_all).await?;
    wait_for(jobs, run.spec.options.job_inputs.iter().flatten().map(|(job, _)| *job).collect(), true).await?;
    check_optional_steps(jobs, run).await?;
    check(jobs, run, &plan).await?;
    add_needs(jobs, run, &mut earlier).await?;
    for (job, input) in job_inputs(&run.spec) {
        let source = usable(jobs, job, input.has_all_trials()).await?;
        earlier.sources.push((job, input.clone(), source.clone()));
        if input.is_in_place() {
            continue;
        }
        let mut all = Vec::new();
        for (member, record) in &source.jobs {
            let files = outputs_for(jobs, &run.spec.user, job, record).await?;
            let files = super::from_start::outputs(jobs, job, files).await?;
            earlier.inputs.push(linked(jobs, &input, *member, files)?);
            all.extend(files);
        }
        if !input.pattern.is_empty() && !source.jobs.is_empty() && source.has_completed() {
            check_pattern(jobs, &input, &all).await?;
        }
        let path = input.directory();
        earlier.params.extend(source.params.map(|text| (format!("{path}.params.json"), text)));
        earlier
            .params
            .extend(source.params_of_trials.into_iter().map(|(at, text)| (format!("{path}/{at}.params.json"), text)));
    }
    Ok(earlier)
}

/// Fails if the pattern of an input selects nothing of these `outputs`.
async fn check_pattern(jobs: &Jobs, input: &StepInput, outputs: &[ContentId]) -> Result<(), StartFailure> {
    let pattern = Pattern::parse(&input.pattern).map_err(|error| StartFailure::System(error.to_string()))?;
    for &id in outputs {
        if read_outputs(jobs, id).await?.files.iter().any(|file| pattern.matches(&file.path)) {
            return Ok(());
        }
    }
    let StepInput { step, pattern, .. } = input;
    Err(StartFailure::System(format!("{step} has written nothing that matches {pattern:?}; correct the path")))
}

async fn read_outputs(jobs: &Jobs, id: ContentId) -> Result<Manifest, StartFailure> {
    match jobs.replication.fetch_manifest(id).await {
        Ok(files) => Ok(files),
        Err(_) => Err(super::missing::files(jobs, id, "the results of an earlier job").await),
    }
}

/// Adds what a step gets from the steps before it. Fails if that is ambiguous.
async fn add_needs(jobs: &Arc<Jobs>, run: &LocalAttempt, earlier: &mut EarlierOutputs) -> Result<(), StartFailure> {
    let direct = needs::of(&run.spec);
    if direct.is_empty() {
        return Ok(());
    }
    let follows_all = needs::follows_all(&run.spec);
    wait_for(jobs, direct.iter().copied().map(JobId::only).collect(), follows_all).await?;
    let mut steps = earlier_steps(jobs, run).await?;
    let submitted = match run.spec.bundle.map(|bundle| bundle.manifest) {
        Some(id) => match jobs.replication.fetch_manifest(id).await {
            Ok(files) => files,
            Err(_) => return Err(super::missing::files(jobs, id, "the files of its directory").await),
        },
        None => Manifest::default(),
    };
    let mut ended = BTreeSet::from_iter(direct.into_iter().filter(|_| follows_all));
    for step in steps.iter_mut().rev() {
        let job = JobId::only(step.group);
        wait_for(jobs, vec![job], ended.contains(&step.group)).await?;
        if !has_ended(jobs, job) {
            continue;
        }
        let source = usable(jobs, job, step.gives_all_trials()).await?;
        if source.has_completed() && needs::follows_all(&step.spec) {
            ended.extend(needs::of(&step.spec));
        }
        for (_, record) in source.jobs.iter().filter(|_| step.shares_paths) {
            let Some(id) = outputs_for(jobs, &run.spec.user, job, record).await? else { continue };
            let files = read_outputs(jobs, id).await?;
            let is_used = step.output.adds_files || files.files.iter().any(|file| submitted.get(&file.path).is_some());
            step.output.outputs.push(files);
            let input = StepInput { step: step.spec.name.clone(), path: ".".to_owned(), pattern: String::new() };
            earlier.needed.extend(is_used.then(|| input.with_files(id)));
        }
    }
    earlier.needed.reverse();
    earlier.changes = needs::combine(&run.spec, &submitted, steps).map_err(StartFailure::System)?;
    Ok(())
}

/// The offer of a job can arrive before the records of the steps before it.
async fn earlier_steps(jobs: &Jobs, run: &LocalAttempt) -> Result<Vec<needs::EarlierStep>, StartFailure> {
    let read = || needs::earlier_steps(&run.spec, |group| spec_of(jobs, group)).map_err(|_| NOT_YET);
    if let Ok(steps) = read()? {
        return Ok(steps);
    }
    jobs.replication.catch_up().await.map_err(|_| NOT_YET)?;
    match read()? {
        Ok(steps) => Ok(steps),
        Err(group) if jobs.group(group).map_err(|_| NOT_YET)?.is_none() => Err(NOT_YET),
        Err(group) => Err(StartFailure::System(format!(
            "it needs the results of job {group}, which was deleted or is of another project; use fnode pipeline retry"
        ))),
    }
}

pub(crate) fn spec_of(jobs: &Jobs, group: GroupId) -> Result<Option<Arc<proto::GroupSpec>>, NodeError> {
    Ok(jobs.group(group)?.and_then(|record| record.submitted).map(|submitted| submitted.spec))
}

/// Adds the checkpoints of the job that `run` continues.
pub(super) async fn continuing(jobs: &Jobs, run: &LocalAttempt) -> Result<LocalAttempt, StartFailure> {
    wait_for(jobs, run.spec.options.continues.iter().flatten().copied().map(JobId::only).collect(), true).await?;
    for job in run.context.continued(&run.spec, run.attempt.job.member).map_err(|_| NOT_YET)? {
        let record = jobs.job(job).map_err(|_| NOT_YET)?.unwrap_or_default();
        let checkpoints: Vec<_> = rules::checkpoint::kept(&record).copied().collect();
        for checkpoint in &checkpoints {
            if !run.replication.is_lost(rules::keeping::Root::manifest(checkpoint.bundle.manifest)).await {
                return Ok(run.with_spec(|spec| spec.options.resume = Some(Resume { job, checkpoints })));
            }
            layout::note_in_log(run, &format!("a checkpoint of job {job} was removed, so it is not used"));
        }
    }
    Ok(run.clone())
}

pub(crate) fn has_ended(jobs: &Jobs, job: JobId) -> bool {
    match job.member {
        Member::Only => jobs.group(job.group).ok().flatten().is_some_and(|group| group.is_finished()),
        Member::Index(_) => jobs.job(job).ok().flatten().is_some_and(|job| job.outcome.is_some()),
    }
}

/// Waits until this node knows how the `earlier` jobs have ended. Without `must_end`, some may still run.
pub(super) async fn wait_for(jobs: &Jobs, earlier: Vec<JobId>, must_end: bool) -> Result<(), StartFailure> {
    let has_ended = |job: &JobId| has_ended(jobs, *job);
    if !earlier.iter().all(has_ended) {
        jobs.replication.catch_up().await.map_err(|_| NOT_YET)?;
    }
    let deadline = Instant::now() + RECORDS_WAIT;
    while must_end && !earlier.iter().all(has_ended) {
        if Instant::now() >= deadline {
            return Err(NOT_YET);
        }
        tokio::time::sleep(RECORDS_CHECK_EVERY).await;
    }
    Ok(())
}

/// Dependencies cannot tell a skipped step from a failed one, so the worker does.
async fn check_optional_steps(jobs: &Jobs, run: &LocalAttempt) -> Result<(), StartFailure> {
    for &step in run.spec.options.optional_steps.iter().flatten() {
        wait_for(jobs, vec![step], true).await?;
        let group = jobs.group(step.group).ok().flatten().ok_or(NOT_YET)?;
        let is_good = |job: &JobRecord| {
            job.state() == JobState::Completed
                || group.submitted.iter().any(|it| proto::pipeline::is_skipped(&it.spec, job))
        };
        let all = jobs.jobs_of(step.group, None, usize::MAX).map_err(|_| NOT_YET)?;
        if group.sweep_state != Some(JobState::Completed) && !all.iter().all(|(_, job)| is_good(job)) {
            return Err(StartFailure::Dependency(step));
        }
    }
    Ok(())
}

/// Tests the condition of a step.
async fn check(jobs: &Arc<Jobs>, run: &LocalAttempt, plan: &Plan) -> Result<(), StartFailure> {
    let Some((group, text)) = plan.condition.clone() else { return Ok(()) };
    let Ok(Condition::Metric { step, metric, comparison }) = Condition::parse(&text) else {
        return Err(StartFailure::System(format!("this node cannot read the condition {text}")));
    };
    let job = usable(jobs, JobId::only(group), false).await?.jobs.pop().map(|(_, job)| job).unwrap_or_default();
    if jobs.has_lost_origin(&job) {
        let text = format!("step {step} has reused a job that was deleted; use fnode pipeline retry --from {step}");
        return Err(StartFailure::System(text));
    }
    let Some(found) = job.counted().and_then(|(_, attempt)| attempt.tracked.as_ref()?.summary.value(&metric)) else {
        return Err(StartFailure::System(format!("step {step} has not logged the metric {metric:?} of the condition")));
    };
    let (holds, value) = comparison.test(&found.value);
    if holds {
        return Ok(());
    }
    let reason = format!("it needs {text}, but the metric is {value} (its {} value)", found.statistic.name());
    layout::note_in_log(run, &format!("the step is skipped: {reason}"));
    let event = Event::JobFields { job: run.attempt.job, fields: TaggedFields::of(&SKIP_REASON, &reason) };
    run.context.event_loop.write(event).await.map_err(|_| NOT_YET)?;
    Err(StartFailure::Dependency(JobId::only(group)))
}

pub(crate) async fn usable(jobs: &Arc<Jobs>, job: JobId, has_all_trials: bool) -> Result<Source, StartFailure> {
    let (last, jobs) = (last_round(jobs, job).map_err(|_| NOT_YET)?, jobs.clone());
    wait_for(&jobs, Vec::from_iter((last != job).then_some(last)), true).await?;
    let deadline = Instant::now() + RECORDS_WAIT;
    let source = loop {
        let jobs = jobs.clone();
        match blocking(move || source(&jobs, last, has_all_trials)).await.map_err(|_| NOT_YET)? {
            Some(source) => break source,
            None if Instant::now() >= deadline => return Err(NOT_YET),
            None => tokio::time::sleep(RECORDS_CHECK_EVERY).await,
        }
    };
    source
        .problem
        .map_or(Ok(source), |why| Err(StartFailure::System(format!("it needs the results of job {job}, {why}"))))
}

/// Trials that were added to a sweep before it ended count for those who have waited for it. Later ones do not, so every
/// attempt and every rerun gets the same trial.
fn last_round(jobs: &Jobs, mut job: JobId) -> Result<JobId, NodeError> {
    while let Some(sweep) = spec_of(jobs, job.group)?.and_then(|it| Definition::of(&it))
        && let next = round_group(sweep.sweep(job.group), sweep.continues.map_or(1, |it| it.round + 1))
        && spec_of(jobs, next)?.is_some_and(|it| it.after.iter().any(|after| after.on == job))
    {
        job = JobId::only(next);
    }
    Ok(job)
}

/// `None` while results are on their way. Blocks.
fn source(jobs: &Jobs, job: JobId, has_all_trials: bool) -> Result<Option<Source>, NodeError> {
    let (group, mut source) = (jobs.group(job.group)?.unwrap_or_default(), Source::default());
    let mut single = Some(job);
    let any_awaits =
        |all: &[(Member, JobRecord)]| all.iter().any(|(_, job)| job.awaits_results(&group) || awaits_origin(jobs, job));
    match group.submitted.as_ref().and_then(|it| Definition::of(&it.spec)) {
        sweep if job.member != Member::Only => {
            source.params = sweep.zip(jobs.job(job)?).and_then(|(sweep, trial)| params(&sweep, &trial));
        }
        Some(_) if !group.is_finished() => single = None,
        Some(sweep) if has_all_trials => {
            // A later round replaces the trials that it repeats.
            let rounds = sweep.earlier_rounds().chain([job.group]).map(|round| jobs.jobs_of(round, None, usize::MAX));
            let trials: BTreeMap<_, _> = rounds.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
            for (member, trial) in &trials {
                if let Member::Index(number) = *member {
                    source.params_of_trials.extend(params(&sweep, trial).map(|text| (number, text)));
                }
            }
            (single, source.jobs) = (None, trials.into_iter().collect());
        }
        Some(sweep) => {
            let trials = jobs.jobs_of(job.group, None, usize::MAX)?;
            if any_awaits(&trials) {
                return Ok(None);
            }
            if trials.iter().any(|(_, trial)| jobs.has_lost_origin(trial)) {
                source.problem = Some("but one of its trials has reused a job that was deleted; start the sweep again");
            }
            (single, source.params) = best_trial(&StoredSweeps(jobs.context.store.clone()), job.group, &sweep)?.unzip()
        }
        None => {
            (single, source.jobs) = (None, jobs.jobs_of(job.group, None, usize::MAX)?);
            if let Some(submitted) = &group.submitted {
                add_repaired(jobs, &submitted.spec, &mut source)?;
            }
        }
    }
    source.jobs.extend(single.map(|job| jobs.job(job)).transpose()?.flatten().map(|record| (Member::Only, record)));
    source.jobs.retain(|(_, job)| job.outcome.is_some());
    // An erased job would look like one without outputs.
    let has_run = |job: &JobRecord| job.outcome.as_ref().is_some_and(|outcome| outcome.attempt.is_some());
    let is_erased =
        |job: &JobRecord| (group.marks.deleted || job.marks.deleted) && has_run(job) && job.attempts.is_empty();
    if source.jobs.iter().any(|(_, job)| is_erased(job)) || (group.marks.deleted && source.jobs.is_empty()) {
        source.problem = Some("which was deleted; use fnode pipeline retry, or another --input");
    } else if source.jobs.is_empty() && group.sweep_state == Some(JobState::Completed) {
        source.problem.get_or_insert("but no trial has logged the objective of that sweep; see fnode sweep show");
    }
    Ok((!any_awaits(&source.jobs)).then_some(source))
}

/// Adds the other jobs of the arrays of which `repair` repeats some. Blocks.
fn add_repaired(jobs: &Jobs, repair: &proto::GroupSpec, source: &mut Source) -> Result<(), NodeError> {
    let mut repaired = Choices::of(&repair.env).repaired_array();
    while let Some(array) = repaired {
        let record = jobs.group(array)?.filter(|record| !record.marks.deleted);
        let whole = record.and_then(|record| record.submitted).map(|it| it.spec);
        // The owner of the repair decides which private files the reader gets.
        let Some(whole) = whole.filter(|whole| (&whole.user, &whole.project) == (&repair.user, &repair.project)) else {
            source.problem = Some("but the array that it repairs was deleted, or is of another user or project");
            return Ok(());
        };
        let mut all: BTreeMap<_, _> = jobs.jobs_of(array, None, INPUT_JOBS_MAX)?.into_iter().collect();
        all.extend(std::mem::take(&mut source.jobs));
        source.jobs = all.into_iter().collect();
        repaired = Choices::of(&whole.env).repaired_array();
    }
    Ok(())
}

fn params(sweep: &Definition, trial: &JobRecord) -> Option<String> {
    Some(proto::sweep::spelling::json(&sweep.space.nest(&TrialResult::of(sweep, trial).params?)))
}

/// Whether a reused job lacks its values, because the records of its origin are on their way.
fn awaits_origin(jobs: &Jobs, job: &JobRecord) -> bool {
    proto::reuse::origin(job).is_some_and(|(origin, _)| match (jobs.group(origin.group), jobs.job(origin)) {
        (Ok(Some(group)), Ok(Some(theirs))) => theirs.outcome.is_none() || theirs.awaits_results(&group),
        _ => true,
    })
}

/// A job without outputs gives an empty directory, and each job of an array has its own.
fn linked(jobs: &Jobs, input: &StepInput, member: Member, outputs: Option<ContentId>) -> Result<Input, StartFailure> {
    let empty = || jobs.context.blobs.put_bytes(&codec::encode(&Manifest::default()));
    let manifest = outputs.map_or_else(empty, Ok).map_err(|error| match error.is_disk_full() {
        true => StartFailure::DiskFull,
        false => StartFailure::System(error.to_string()),
    })?;
    let mut linked = input.with_files(manifest);
    if let Member::Index(index) = member {
        linked.path = format!("{}/{index}", linked.path);
    }
    Ok(linked)
}

pub(crate) fn outputs(job: &JobRecord) -> Option<ContentId> {
    Some(job.without_dropped().counted()?.1.finished.as_ref()?.intact_outputs()?.manifest)
}

/// The outputs of a job of the group of `source`, without the private files of others than `user`.
pub(super) async fn outputs_for(
    jobs: &Jobs,
    user: &str,
    source: JobId,
    record: &JobRecord,
) -> Result<Option<ContentId>, StartFailure> {
    let Some(id) = outputs(record) else { return Ok(None) };
    let spec = jobs.group(source.group).map_err(|_| NOT_YET)?.and_then(|group| group.submitted).map(|it| it.spec);
    let Some(spec) = spec else { return Ok(Some(id)) };
    if spec.user == user && spec.options.cache.is_none() && spec.external_process.is_none() {
        return Ok(Some(id));
    }
    let visible = async {
        let (files, blobs) = (jobs.replication.fetch_manifest(id).await?, jobs.context.blobs.clone());
        let (private, owner) = private_files::of_outputs(&jobs.replication, &blobs, &spec, &files).await?;
        let hidden = if owner == user { Default::default() } else { private };
        let files = match written::listed(&jobs.replication, &blobs, &files).await? {
            Some(listed) if spec.external_process.is_some() => written::of_script(files, Some(&listed)).1,
            _ if hidden.is_empty() => return Ok(id),
            _ => files,
        };
        blocking(move || Ok(blobs.put_bytes(&codec::encode(&hidden.hide(files)))?)).await
    };
    match visible.await {
        Ok(id) => Ok(Some(id)),
        Err(_) => Err(super::missing::files(jobs, id, "the results of an earlier job").await),
    }
}

/// The outputs of earlier jobs that a group still needs.
pub(crate) fn needed_outputs(jobs: &Jobs, group: &GroupRecord) -> Result<Vec<ContentId>, NodeError> {
    let Some(spec) = group.submitted.as_ref().filter(|_| !group.is_finished()).map(|it| &it.spec) else {
        return Ok(Vec::new());
    };
    let mut sources = Vec::from_iter(job_inputs(spec).into_iter().map(|(job, input)| (job, input.has_all_trials())));
    let steps = needs::earlier_steps(spec, |group| spec_of(jobs, group))?.unwrap_or_default();
    sources.extend(steps.iter().map(|step| (JobId::only(step.group), step.gives_all_trials())));
    let mut needed = Vec::new();
    for (earlier, has_all_trials) in sources {
        let source = source(jobs, last_round(jobs, earlier)?, has_all_trials)?.unwrap_or_default();
        needed.extend(source.jobs.iter().filter_map(|(_, job)| outputs(job)));
    }
    Ok(needed)
}

//! Looks for jobs with the same key, decides whether their results may be used, and says why not.

use std::sync::Arc;
use std::time::Duration;

use api::submit::Choices;
use proto::history::event::Event;
use proto::history::record::{JobRecord, Record, RecordKey};
use proto::model::fields::{INSTALLED, UNREUSABLE};
use proto::private::shell::Shell;
use proto::reuse::trace::{NO_END, TraceSummary};
use proto::reuse::untraced::{named_outside, obstacle_to_tracing};
use proto::reuse::variables::CountedVariables;
use proto::reuse::{JobKey, ReuseStage};
use proto::{Collection, GroupSpec, JobId, JobState};
use rules::storage::output_replication::JobArtifacts;

use super::hub::HubSurvey;
use super::keys::GroupKeys;
use super::misses::{self, ReadableJobs};
use super::outside::OutsideSurvey;
use super::traces::read_list;
use super::{python, shells};
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::environments::installed::{InstalledSurvey, connected};
use crate::jobs::environments::node_variables::VariableSurvey;

/// For each [`JobKey::shelf`], the ids of the jobs that have found no result.
const JOBS: Collection<String> = Collection::plain("reuse/jobs");
/// Maximum time for a node to say whether it has the files of a result.
const HOLDINGS_MAX: Duration = Duration::from_secs(10);
/// Number of results with other files that are enough to explain a miss.
const NEAR_MAX: usize = 16;

pub(super) const USES_VERSIONS: &str = "has added a version, changed one, or used one without --dataset or --model";

pub(super) enum Finding {
    Result(JobId, Box<JobRecord>),
    /// `twins` are the equal jobs that are worth waiting for.
    Nothing {
        twins: Vec<(JobId, ReuseStage)>,
        why: String,
    },
}

/// The events after which others find `job`.
pub(super) fn listing(job: JobId, key: &JobKey) -> [Event; 2] {
    [key.event(job), JOBS.of(key.base().shelf()).put(job, &String::new())]
}

/// The stage of an equal job, unless it has ended, or may not start although a job of `spec` could.
pub(super) async fn stage_of_twin(jobs: &Jobs, spec: &GroupSpec, twin: JobId) -> Result<Option<ReuseStage>, NodeError> {
    let (Some(group), Some(record)) = (jobs.context.group(twin.group)?, jobs.context.job(twin)?) else {
        return Ok(None);
    };
    let Some(theirs) = group.submitted.as_ref().map(|it| &it.spec) else { return Ok(None) };
    if record.outcome.is_some()
        || group.stop.or(record.stop).is_some()
        || record.fields.get(&UNREUSABLE).is_ok_and(|it| it.is_some())
    {
        return Ok(None);
    }
    if rules::scheduling::verdict::visible_state(theirs, twin, &record) == JobState::Queued {
        let sweep = jobs.context.store.record(&RecordKey::Sweep(twin.group))?;
        let is_paused = matches!(sweep, Some(Record::Sweep(sweep)) if sweep.is_paused());
        if is_paused || group.is_on_hold(Some(&record)) || is_slower(jobs, (twin, theirs), spec).await? {
            return Ok(None);
        }
    }
    Ok(ReuseStage::of(&record).map(|it| it.0))
}

/// Whether a queued job waits for something that a job of `spec` would not wait for.
async fn is_slower(jobs: &Jobs, (twin, theirs): (JobId, &GroupSpec), spec: &GroupSpec) -> Result<bool, NodeError> {
    let Some(why) = jobs.explain(twin).await?.filter(|it| it.worker.is_none()) else { return Ok(false) };
    let is_as_urgent = theirs.priority >= spec.priority;
    if (why.quota.is_none() || theirs.user == spec.user)
        && (why.nodes.iter().any(|(_, lacks)| lacks.is_empty())
            || (is_as_urgent && theirs.requirement == spec.requirement))
    {
        return Ok(false);
    }
    let mut view = jobs.context.event_loop.view().await?;
    let has_room = view.nodes.values().any(|it| it.connected && it.capacity.fits(&spec.requirement, &it.used()));
    let fits_later =
        why.nodes.iter().any(|(_, lacks)| lacks.iter().all(proto::model::capacity::UnmetRequirement::is_passing));
    if is_as_urgent && fits_later && why.quota.is_none() && !has_room {
        return Ok(false);
    }
    // It may itself have taken the room that it seems to lack.
    jobs.add_preparing(&mut view).await;
    jobs.replication.catch_up().await?;
    let is_prepared = jobs.context.job(twin)?.is_some_and(|it| matches!(it.fields.get(&INSTALLED), Ok(Some(_))));
    Ok(!is_prepared && !view.preparing.contains_key(&twin))
}

async fn shell_of(jobs: &Jobs, spec: &GroupSpec) -> Option<Shell> {
    let shell = shells::of_job(jobs, spec).await;
    shell.inspect_err(|error| tracing::info!(%error, "cannot compare the variables of a shell")).ok()?
}

/// How a listed job compares with a new one, as far as its record shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Likeness {
    Equal,
    /// Only files that it has observed differ.
    OtherFiles,
    Other,
}

/// A search for the jobs of one group.
pub(super) struct ResultSearch<'a> {
    jobs: &'a Arc<Jobs>,
    keys: &'a GroupKeys<'a>,
    spec: &'a GroupSpec,
    readers: ReadableJobs<'a>,
    installed: InstalledSurvey,
    variables: VariableSurvey,
    outside: OutsideSurvey,
    hub: HubSurvey,
    /// `None` if no reachable node has it.
    shell: Option<Shell>,
}

impl<'a> ResultSearch<'a> {
    /// It sees all that the connected nodes have written until now.
    pub(super) async fn begin(jobs: &'a Arc<Jobs>, keys: &'a GroupKeys<'a>) -> Result<Self, NodeError> {
        jobs.replication.catch_up().await?;
        let readers = ReadableJobs::new(jobs, keys.spec)?;
        let installed = InstalledSurvey::default();
        let variables = VariableSurvey::default();
        let (outside, hub) = (OutsideSurvey::default(), HubSurvey::default());
        let shell = shell_of(jobs, keys.spec).await;
        Ok(Self { jobs, keys, spec: keys.spec, readers, installed, variables, outside, hub, shell })
    }

    async fn compare(&self, key: &JobKey, record: &JobRecord) -> Likeness {
        let Some(theirs) = JobKey::of(record).filter(|_| proto::reuse::origin(record).is_none()) else {
            return Likeness::Other;
        };
        let has_equal_files = || self.keys.whole(key) == self.keys.whole(&theirs);
        let by_whole_key = || if has_equal_files() { Likeness::Equal } else { Likeness::Other };
        let Some(trace) = TraceSummary::of(record).filter(|trace| trace.doubt.is_none()) else { return by_whole_key() };
        if record.outcome.is_some() {
            self.jobs.seen_traces.add(trace.attempt.job, &trace);
        }
        if key.beside(&trace) != theirs.beside(&trace)
            || (Choices::of(&self.spec.env).is_untraced && !has_equal_files())
        {
            return Likeness::Other;
        }
        match self.keys.answers.agree(self.jobs, &self.keys.files, &trace.inside).await {
            Some(true) => Likeness::Equal,
            Some(false) => Likeness::OtherFiles,
            None => by_whole_key(),
        }
    }

    async fn is_known_to_differ(&self, job: JobId) -> bool {
        let Some(trace) = self.jobs.seen_traces.get(job) else { return false };
        self.keys.answers.agree(self.jobs, &self.keys.files, &trace).await == Some(false)
    }

    /// The jobs that may be equal to one with `key`, the newest first.
    fn listed(&self, key: &JobKey) -> Result<Vec<JobId>, NodeError> {
        let store = &self.jobs.context.store;
        let listed = JOBS.of(key.base().shelf()).by_id::<JobId, _>(store)?;
        let jobs: Vec<JobId> = listed.into_keys().collect();
        let mut groups = Vec::new();
        for members in jobs.chunk_by(|one, other| one.group == other.group) {
            groups.push((store.list_place(members[0].group)?, members));
        }
        groups.sort();
        Ok(groups.into_iter().flat_map(|(_, members)| members).rev().copied().collect())
    }

    /// The newest result counts, so a rerun replaces an earlier one.
    pub(super) async fn find(&mut self, job: JobId, key: &JobKey) -> Result<Finding, NodeError> {
        // An equal job that is not traced either leaves no result that this one could take.
        let is_untraced = obstacle_to_tracing(self.spec, false).is_some();
        let (mut twins, mut why, mut is_futile) =
            (Vec::new(), None, is_untraced && !self.keys.declared.allow_untraced());
        if self.spec.options.cache == Some(false) {
            return Ok(Finding::Nothing { twins, why: "it was asked to run again".to_owned() });
        }
        let mut near = Vec::new();
        self.outside.begin_job();
        for other in self.listed(key)?.into_iter().filter(|&other| other != job) {
            if near.len() >= NEAR_MAX && self.is_known_to_differ(other).await {
                continue;
            }
            match self.compare(key, &self.jobs.context.job(other)?.unwrap_or_default()).await {
                Likeness::Equal => {}
                likeness => {
                    near.extend((likeness == Likeness::OtherFiles).then_some(other));
                    continue;
                }
            }
            // This comes first, so that a job which ends meanwhile is either a twin or a result.
            let stage = stage_of_twin(self.jobs, self.spec, other).await?;
            let Some((theirs, record)) = self.readers.get(other)? else { continue };
            if self.compare(key, &record).await != Likeness::Equal {
                continue;
            }
            let trusted = self.spec.options.cache_trust.as_ref();
            let flaw = if theirs.user != self.spec.user && trusted.is_some_and(|users| !users.contains(&theirs.user)) {
                format!("is of {}, whom cache_trust excludes", theirs.user)
            } else if let Some(effect) = self.unseen_effect(other, &theirs, &record)? {
                is_futile = true;
                effect
            } else if record.outcome.is_none() {
                if self.change_of_shell(other, &theirs, &self.keys.all_variables, None).await.is_some() {
                    continue;
                }
                twins.extend(stage.map(|stage| (other, stage)));
                why =
                    why.or(stage.is_none().then(|| format!("the equal job {other} cannot start, or is being stopped")));
                continue;
            } else if let Some(flaw) = self.flaw(other, &record).await? {
                flaw
            } else if let Some(change) = self.change_around(other, &theirs, &record).await? {
                why.get_or_insert(change);
                continue;
            } else {
                return Ok(Finding::Result(other, Box::new(record)));
            };
            why.get_or_insert(format!("the equal job {other} {flaw}"));
        }
        twins.retain(|_| !is_futile);
        let why = if let Some(why) = why { why } else { self.explain(key, &near).await? };
        let why = self.shell.iter().fold(why, shells::without_values);
        Ok(Finding::Nothing { twins, why })
    }

    /// An earlier job has this result already only if its data outside is unchanged, too.
    async fn explain(&mut self, key: &JobKey, near: &[JobId]) -> Result<String, NodeError> {
        let (why, nearest) = misses::explain(&self.readers, self.keys, key, near).await?;
        let Some(job) = nearest.filter(|_| why.contains(misses::HAS_RESULT)) else { return Ok(why) };
        let Some((theirs, record)) = self.readers.get(job)? else { return Ok(why) };
        Ok(self.change_around(job, &theirs, &record).await?.unwrap_or(why))
    }

    async fn change_of_shell(
        &self,
        job: JobId,
        theirs: &GroupSpec,
        counted: &CountedVariables,
        walk: Option<&str>,
    ) -> Option<String> {
        match (&self.shell, &shell_of(self.jobs, theirs).await) {
            (Some(own), Some(theirs)) => shells::difference([own, theirs], counted, (job, walk)),
            _ => Some(format!("no node could compare its variables with those of job {job}")),
        }
    }

    /// Why the new job would find other variables, other data or another Hub than an equal job has found.
    async fn change_around(
        &mut self,
        job: JobId,
        theirs: &GroupSpec,
        record: &JobRecord,
    ) -> Result<Option<String>, NodeError> {
        let trace = TraceSummary::of(record);
        let complete = trace.as_ref().filter(|trace| trace.doubt.is_none());
        let counted = match complete {
            Some(trace) => match read_list(self.jobs, trace.variables).await {
                Ok(list) => CountedVariables::from_list(&list),
                Err(error) => return Ok(Some(format!("the trace of job {job} cannot be read: {error}"))),
            },
            None => self.keys.all_variables.clone(),
        };
        let walk = complete.map_or(Some(NO_END), |trace| trace.walk.as_deref());
        if let Some(change) = self.change_of_shell(job, theirs, &counted, walk).await {
            return Ok(Some(change));
        }
        if let Some(change) = self.change_on_nodes(job, theirs, record, &counted).await? {
            return Ok(Some(change));
        }
        let (Some(trace), Some(shell)) = (trace, &self.shell) else { return Ok(None) };
        Ok(self.hub.change(self.jobs, (self.spec, &shell.values), job, trace.hub).await)
    }

    /// Why no node would give the new job the variables and the data that an equal job had.
    async fn change_on_nodes(
        &mut self,
        job: JobId,
        theirs: &GroupSpec,
        record: &JobRecord,
        counted: &CountedVariables,
    ) -> Result<Option<String>, NodeError> {
        let keys = self.keys;
        Ok(match self.variables.equal_nodes(self.jobs, self.spec, record, counted).await? {
            Ok(mut nodes) => {
                // A node that runs all jobs under one account has the home of the colleague, whoever submits.
                if theirs.user != self.spec.user
                    && connected(self.jobs, Some(self.spec)).await?.contains(&keys.submitter)
                {
                    nodes = vec![keys.submitter];
                }
                let python = python::question(self.spec, self.shell.as_ref().and_then(|shell| shell.python.as_ref()));
                self.outside.change(self.jobs, (self.spec, python, nodes), (job, record)).await
            }
            Err(Some(name)) if name == "USER" => Some(super::outside::of_other_account(job)),
            Err(Some(name)) => Some(format!("the variable {name} of its node or account differs from job {job}")),
            Err(None) => Some(format!("no node could compare its variables with those of job {job}")),
        })
    }

    /// What a job has done that a key does not show, or that a hit would not repeat.
    fn unseen_effect(&self, job: JobId, spec: &GroupSpec, record: &JobRecord) -> Result<Option<String>, NodeError> {
        let (lineage, inputs) = (self.jobs.versions.lineage(job, spec)?, proto::version::inputs(spec));
        let is_declared = lineage.read.iter().all(|read| inputs.iter().any(|it| it.manifest == read.manifest));
        let of_versions = (!is_declared || lineage.has_added).then(|| USES_VERSIONS.to_owned());
        Ok(of_versions.or(record.fields.get(&UNREUSABLE).ok().flatten()))
    }

    /// Why the result of a job that has ended cannot be used.
    async fn flaw(&mut self, job: JobId, record: &JobRecord) -> Result<Option<String>, NodeError> {
        if let Some(retraction) = self.jobs.context.group(job.group)?.and_then(|group| group.retraction(record)) {
            return Ok(Some(format!("was retracted: {}", retraction.why)));
        }
        if let Some(flaw) = self.flaw_of_result(job, record).await? {
            return Ok(Some(flaw.to_owned()));
        }
        let ended_unix_ms = record.counted().and_then(|(_, it)| it.finished.as_ref()).map_or(0, |it| it.ended_unix_ms);
        let outside = named_outside(self.spec, &self.keys.files.manifest);
        Ok(self.keys.declared.doubt_about(record, unix_ms().saturating_sub(ended_unix_ms), outside))
    }

    async fn flaw_of_result(&mut self, job: JobId, record: &JobRecord) -> Result<Option<&'static str>, NodeError> {
        if record.state() != JobState::Completed || record.counted().is_none_or(|(_, it)| it.finished.is_none()) {
            return Ok(Some("has not succeeded"));
        }
        // The record has the key and the packages of only one copy, and the two may have had other inputs.
        let is_of_other_copy =
            |trace: TraceSummary| record.counted().is_some_and(|(key, _)| key.id(job) != trace.attempt);
        if record.rival_success().is_some() || TraceSummary::of(record).is_some_and(is_of_other_copy) {
            return Ok(Some("has completed on both sides of an outage, with different outputs"));
        }
        if !self.installed.agrees(self.jobs, self.spec, record).await? {
            return Ok(Some("had another Python or other packages than the nodes have now"));
        }
        let roots = JobArtifacts::of(job, record).map(|files| files.roots()).unwrap_or_default();
        // A slow node is only awaited if no other one has the files.
        for limit in [HOLDINGS_MAX / 100, HOLDINGS_MAX] {
            let held = self.jobs.replication.all_holdings(&roots, limit).await?;
            if (0..roots.len()).all(|at| held.iter().any(|(_, held)| held.get(at).is_some_and(|it| it.is_complete()))) {
                return Ok(None);
            }
        }
        Ok(Some("has its files on no node that can be reached"))
    }
}

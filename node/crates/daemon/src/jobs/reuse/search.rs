//! Looks for jobs with the same key, decides whether their results may be used, and says why not.

use std::sync::Arc;
use std::time::Duration;

use proto::codec::encode_body;
use proto::event::Event;
use proto::fields::{INSTALLED, UNREUSABLE};
use proto::output_replication::JobArtifacts;
use proto::people::{Actor, Level, PEOPLE, Policy};
use proto::record::{JobRecord, Record, RecordKey};
use proto::reuse::{JobKey, ReuseStage};
use proto::{Collection, ContentId, GroupSpec, JobId, JobState};

use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::environments::installed::InstalledSurvey;

/// For each [`JobKey::shelf`], the ids of the jobs that have found no result.
const JOBS: Collection<String> = Collection::plain("reuse/jobs");
/// The last job that has run with a name or with a command. Explanations compare with it.
const LATEST: Collection<JobId> = Collection::plain("reuse/latest");
/// Maximum time for a node to say whether it has the files of a result.
const HOLDINGS_MAX: Duration = Duration::from_secs(10);
/// Maximum number of parts or files that a reason names.
const NAMED_MAX: usize = 4;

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
    [key.event(job), JOBS.of(key.shelf()).put(job, &String::new())]
}

pub(super) fn as_latest(job: JobId, spec: &GroupSpec) -> [Event; 2] {
    families(spec).map(|family| LATEST.put(family, &job))
}

fn families(spec: &GroupSpec) -> [String; 2] {
    [encode_body(&(&spec.project, &spec.name)), encode_body(&spec.command)].map(|it| ContentId::of(&it).short())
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
    if proto::verdict::visible_state(theirs, twin, &record) == JobState::Queued {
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
    let fits_later = why.nodes.iter().any(|(_, lacks)| lacks.iter().all(proto::capacity::UnmetRequirement::is_passing));
    if is_as_urgent && fits_later && why.quota.is_none() && !has_room {
        return Ok(false);
    }
    // It may itself have taken the room that it seems to lack.
    jobs.add_preparing(&mut view).await;
    jobs.replication.catch_up().await?;
    let is_prepared = jobs.context.job(twin)?.is_some_and(|it| matches!(it.fields.get(&INSTALLED), Ok(Some(_))));
    Ok(!is_prepared && !view.preparing.contains_key(&twin))
}

/// A search for the jobs of one group.
pub(super) struct ResultSearch<'a> {
    jobs: &'a Arc<Jobs>,
    spec: &'a GroupSpec,
    policy: Policy,
    installed: InstalledSurvey,
}

impl<'a> ResultSearch<'a> {
    /// It sees all that the connected nodes have written until now.
    pub(super) async fn begin(jobs: &'a Arc<Jobs>, spec: &'a GroupSpec) -> Result<Self, NodeError> {
        jobs.replication.catch_up().await?;
        let policy = Policy::read(&jobs.context.cluster.0.to_string(), &PEOPLE.all(&jobs.context.store)?);
        Ok(Self { jobs, spec, policy, installed: InstalledSurvey::default() })
    }

    /// `None` if the job was deleted, or the user may not read it. No reason mentions such a job.
    fn readable(&self, job: JobId) -> Result<Option<(Arc<GroupSpec>, JobRecord)>, NodeError> {
        let actor = Actor { project: self.spec.origin.only_project.clone(), ..Actor::user(&self.spec.user) };
        let group = self.jobs.context.group(job.group)?.filter(|it| !it.marks.deleted);
        let spec = group.and_then(|it| it.submitted).map(|it| it.spec);
        let spec = spec.filter(|it| self.policy.check(&actor, &it.project, Level::Read).is_ok());
        Ok(spec.zip(self.jobs.context.job(job)?.filter(|it| !it.marks.deleted)))
    }

    /// The newest result counts, so a rerun replaces an earlier one.
    pub(super) async fn find(&mut self, job: JobId, key: &JobKey) -> Result<Finding, NodeError> {
        let (mut twins, mut why, mut is_futile) = (Vec::new(), None, false);
        if self.spec.options.cache == Some(false) {
            return Ok(Finding::Nothing { twins, why: "it was asked to run again".to_owned() });
        }
        let listed = JOBS.of(key.shelf()).by_id::<JobId, _>(&self.jobs.context.store)?;
        for other in listed.into_keys().rev().filter(|&other| other != job) {
            // This comes first, so that a job which ends meanwhile is either a twin or a result.
            let stage = stage_of_twin(self.jobs, self.spec, other).await?;
            let Some((theirs, record)) = self.readable(other)? else { continue };
            if JobKey::of(&record).as_ref() != Some(key) || proto::reuse::origin(&record).is_some() {
                continue;
            }
            let trusted = self.spec.options.cache_trust.as_ref();
            let flaw = if theirs.user != self.spec.user && trusted.is_some_and(|users| !users.contains(&theirs.user)) {
                format!("is of {}, whom cache_trust excludes", theirs.user)
            } else if let Some(effect) = self.unseen_effect(other, &theirs, &record)? {
                is_futile = true;
                effect
            } else if record.outcome.is_none() {
                twins.extend(stage.map(|stage| (other, stage)));
                why =
                    why.or(stage.is_none().then(|| format!("the equal job {other} cannot start, or is being stopped")));
                continue;
            } else if let Some(flaw) = self.flaw(other, &record).await? {
                flaw.to_owned()
            } else {
                return Ok(Finding::Result(other, Box::new(record)));
            };
            why.get_or_insert(format!("the equal job {other} {flaw}"));
        }
        twins.retain(|_| !is_futile);
        Ok(Finding::Nothing { twins, why: if let Some(why) = why { why } else { self.difference(key).await? } })
    }

    /// What a job has done that a key does not show, or that a hit would not repeat.
    fn unseen_effect(&self, job: JobId, spec: &GroupSpec, record: &JobRecord) -> Result<Option<String>, NodeError> {
        let (lineage, inputs) = (self.jobs.versions.lineage(job, spec)?, proto::version::inputs(spec));
        let is_declared = lineage.read.iter().all(|read| inputs.iter().any(|it| it.manifest == read.manifest));
        let of_versions = (!is_declared || !lineage.made.is_empty()).then(|| USES_VERSIONS.to_owned());
        Ok(of_versions.or(record.fields.get(&UNREUSABLE).ok().flatten()))
    }

    /// Why the result of a job that has ended cannot be used.
    async fn flaw(&mut self, job: JobId, record: &JobRecord) -> Result<Option<&'static str>, NodeError> {
        if record.state() != JobState::Completed || record.counted().is_none_or(|(_, it)| it.finished.is_none()) {
            return Ok(Some("has not succeeded"));
        }
        // The record has the key and the packages of only one copy, and the two may have had other inputs.
        if record.rival_success().is_some() {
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

    /// How `key` differs from that of the most similar job.
    async fn difference(&self, key: &JobKey) -> Result<String, NodeError> {
        let mut similar = Vec::new();
        for family in families(self.spec) {
            if let Some(job) = LATEST.get(&self.jobs.context.store, family)?
                && let Some((spec, record)) = self.readable(job)?
            {
                similar.extend(JobKey::of(&record).filter(|theirs| theirs != key).map(|theirs| (job, spec, theirs)));
            }
        }
        let Some((job, spec, theirs)) = similar.iter().min_by_key(|it| key.differences(&it.2).len()) else {
            return Ok("no equal job has run with the cache".to_owned());
        };
        let mut parts: Vec<String> = key.differences(theirs).into_iter().map(str::to_owned).collect();
        if let Some(part) = parts.iter_mut().find(|part| *part == JobKey::CODE)
            && let Ok(old) = super::keys::code(self.jobs, spec).await
        {
            // Only its own paths are named, because the other job may be erased later.
            let new = super::keys::code(self.jobs, self.spec).await?.files;
            let changed: Vec<String> =
                new.into_iter().filter(|it| old.get(&it.path) != Some(it)).map(|it| it.path).collect();
            *part =
                format!("{part} ({})", if changed.is_empty() { "some are gone".to_owned() } else { listed(&changed) });
        }
        Ok(format!("it differs from job {job} in {}", listed(&parts)))
    }
}

fn listed(names: &[String]) -> String {
    let (first, rest) = names.split_at(names.len().min(NAMED_MAX));
    first.join(", ") + &if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) }
}

//! Finds the results of equal jobs for the coordinator. `keys.rs` computes what must be equal, `search.rs` looks for
//! such jobs, and `forecast.rs` does both for a dry run. On a worker, `recording.rs` stores what a job has read. The
//! rules are in `proto::reuse`.

mod forecast;
mod hub;
mod keys;
mod misses;
pub(crate) mod outside;
mod python;
pub(crate) mod recording;
mod search;
mod shells;
mod traces;

use std::sync::Arc;

use proto::history::event::Event;
use proto::history::record::{Record, RecordKey};
use proto::model::fields::{ASKED_CLUSTER, JOB_WARNING, TaggedFields};
use proto::reuse::doubts::RequestEffect;
use proto::reuse::{ReuseStage, completion};
use proto::sweep::TrialPlan;
use proto::{AttemptId, GroupId, JobId, Member};

use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::Jobs;
use keys::{GroupKeys, NoKey};
use search::{Finding, ResultSearch};
pub(crate) use traces::SeenTraces;

/// Completes the attempts for which there are results, and returns the jobs that must run. The coordinator asks again
/// about all others.
pub(crate) async fn screen(
    jobs: &Arc<Jobs>,
    group: GroupId,
    attempts: Vec<AttemptId>,
) -> Result<Vec<Member>, NodeError> {
    let Some(submitted) = jobs.context.group(group)?.and_then(|it| it.submitted) else { return Ok(Vec::new()) };
    let (spec, stage) = (&submitted.spec, |job| jobs.context.job(job).map(|it| Some(ReuseStage::of(&it?)?.0)));
    let mut open = Vec::new();
    for &attempt in &attempts {
        match stage(attempt.job)? {
            Some(ReuseStage::Runs) => {}
            Some(ReuseStage::WaitsFor(twin))
                if search::stage_of_twin(jobs, spec, twin).await? == Some(ReuseStage::Runs) => {}
            _ => open.push(attempt),
        }
    }
    if !open.is_empty() {
        match GroupKeys::read(jobs, (group, spec), submitted.position.log.author, &Default::default()).await {
            Ok(keys) => {
                // A job that finds nothing claims in the first pass, and learns in the second whether it is alone.
                let claiming = advance(jobs, &keys, open).await?;
                advance(jobs, &keys, claiming).await?;
            }
            Err(NoKey::NotYet) => {}
            Err(NoKey::Never(why) | NoKey::Skipped(why)) => {
                let event = |it: &AttemptId| {
                    Ok(ReuseStage::Runs.event(it.job, &jobs.context.job(it.job)?.unwrap_or_default(), why.clone()))
                };
                jobs.context.event_loop.write_all(open.iter().map(event).collect::<Result<_, NodeError>>()?).await?;
            }
        }
    }
    let must_run = attempts.iter().filter(|it| matches!(stage(it.job), Ok(Some(ReuseStage::Runs))));
    Ok(must_run.map(|it| it.job.member).collect())
}

/// Takes each job one stage further. Returns those that claim.
async fn advance(
    jobs: &Arc<Jobs>,
    keys: &GroupKeys<'_>,
    attempts: Vec<AttemptId>,
) -> Result<Vec<AttemptId>, NodeError> {
    let (mut events, mut claiming) = (Vec::new(), Vec::new());
    if attempts.is_empty() {
        return Ok(claiming);
    }
    let mut search = ResultSearch::begin(jobs, keys).await?;
    for attempt in attempts {
        let (job, record) = (attempt.job, jobs.context.job(attempt.job)?.unwrap_or_default());
        let (key, own) = (keys.of(job.member, plan(jobs, job)?), ReuseStage::of(&record).map(|it| it.0));
        let (twins, why) = match search.find(job, &key).await? {
            Finding::Result(origin, theirs) => {
                let warning = theirs.fields.get(&JOB_WARNING).ok().flatten();
                events.extend(
                    warning.map(|text| Event::JobFields { job, fields: TaggedFields::of(&JOB_WARNING, &text) }),
                );
                events.extend(completion(attempt, (origin, &theirs), unix_ms()));
                continue;
            }
            Finding::Nothing { twins, why } => (twins, why),
        };
        let next = ReuseStage::next(job, own, &twins);
        events.extend(own.is_none().then(|| search::listing(job, &key)).into_iter().flatten());
        events.extend((own != Some(next)).then(|| next.event(job, &record, why)));
        events.extend((next == ReuseStage::Runs).then(|| misses::as_latest(job, keys.spec)).into_iter().flatten());
        claiming.extend((next == ReuseStage::Claims).then_some(attempt));
    }
    jobs.context.event_loop.write_all(events).await.map(|()| claiming)
}

fn plan(jobs: &Jobs, job: JobId) -> Result<Option<TrialPlan>, NodeError> {
    Ok(if let Some(Record::Trial(trial)) = jobs.context.store.record(&RecordKey::Trial(job))? {
        trial.plan
    } else {
        None
    })
}

impl Jobs {
    /// Notes a request of a running job. What it reads beyond its key is a doubt, and after a change it is never reused.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn note_request(&self, job: JobId, method: &str, path: &str) -> Result<(), NodeError> {
        let Some(run) =
            self.running().into_iter().find(|run| run.attempt.job == job && run.spec.options.cache.is_some())
        else {
            return Ok(());
        };
        // Only a hash always means the same version.
        let inputs = proto::version::inputs(&run.spec);
        let is_input = |reference: &str| inputs.iter().any(|it| reference.contains(&it.manifest.short()));
        let what = match RequestEffect::of(method, path, &job.group.to_string(), is_input) {
            RequestEffect::Harmless => return Ok(()),
            RequestEffect::UsesVersions => return self.forbid_reuse(job, search::USES_VERSIONS.to_owned()).await,
            RequestEffect::Changes(area) => {
                return self.forbid_reuse(job, format!("has changed {area:.40} of the cluster")).await;
            }
            RequestEffect::Reads(area) => format!("has read {area:.40} of the cluster"),
        };
        if self.context.job(job)?.is_some_and(|record| matches!(record.fields.get(&ASKED_CLUSTER), Ok(Some(_)))) {
            return Ok(());
        }
        self.context.event_loop.write(Event::JobFields { job, fields: TaggedFields::of(&ASKED_CLUSTER, &what) }).await
    }
}

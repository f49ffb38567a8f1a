//! Reads the trials of a round from the store. Reading 100,000 of them takes about a second, so results are kept.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::history::record::{JobRecord, Tally};
use proto::model::statistic::Statistic;
use proto::sweep::history::TrialSource as _;
use proto::sweep::trial::{FROM_ZERO_TAG, TrialResult};
use proto::sweep::{Definition, Params, Scheduler, Search, TrialOrder, TrialRecord};
use proto::{GroupId, JobState, Member, NodeId};

use super::rounds::Round;
use api::sweep::TrialStatus;
use daemon::{NodeError, NodeHandle};

/// Maximum number of trials and of rounds that are kept. The rounds that were read first are dropped first.
const KEPT_TRIALS_MAX: usize = 200_000;
const KEPT_ROUNDS_MAX: usize = 1_000;
/// A round that reads faster than this is read for every request.
const FAST: Duration = Duration::from_millis(50);
/// A running round is read again after this multiple of the time that it took. So watching costs little.
const KEPT_TIMES: u32 = 10;

/// What the API shows of a trial that has a record. It must stay small, because there is one for each trial.
#[derive(Debug, Default)]
pub(super) struct Trial {
    pub(super) job_state: Option<JobState>,
    /// `None` in sweeps without plans.
    record: Option<Box<TrialRecord>>,
    /// `None` if they follow from its number, or are not chosen yet.
    pub(super) params: Option<Params>,
    pub(super) objective: Option<(f64, i64)>,
    pub(super) statistic: Statistic,
    pub(super) has_restarted_from_zero: bool,
    pub(super) has_lost_origin: bool,
    /// Whether it was archived or deleted. It is then in no list, and never the best.
    pub(super) is_hidden: bool,
    /// It is then listed, but never the best.
    pub(super) is_retracted: bool,
    pub(super) worker: Option<NodeId>,
    pub(super) attempts: u32,
    pub(super) started_unix_ms: Option<u64>,
    pub(super) ended_unix_ms: Option<u64>,
    pub(super) compute_ms: u64,
}

/// The trials are boxed, because a map that is filled in order leaves half of its places empty.
pub(super) type Trials = BTreeMap<u32, Box<Trial>>;

#[derive(Clone, Default)]
pub(crate) struct TrialCache(Arc<Mutex<VecDeque<CachedTrials>>>);

struct CachedTrials {
    round: GroupId,
    tally: Tally,
    /// See [`NodeHandle::hidings`].
    hidings: u64,
    /// `None` if the round had ended.
    until: Option<Instant>,
    trials: Arc<Trials>,
}

impl TrialCache {
    /// The trials of `round`. Those of a large running round may be a few seconds old. Blocks.
    pub(super) fn read(&self, node: &NodeHandle, round: &Round) -> Result<Arc<Trials>, NodeError> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (began, is_finished) = (Instant::now(), round.group.is_finished());
        let hidings = node.hidings();
        let is_current = |kept: &&CachedTrials| match kept.until {
            _ if kept.hidings != hidings => false,
            Some(until) => !is_finished && began < until,
            None => kept.tally == round.group.tally,
        };
        if let Some(kept) = lock().iter().filter(|kept| kept.round == round.id).find(is_current) {
            return Ok(kept.trials.clone());
        }
        // The old trials are dropped first, so that the round is not in memory twice.
        lock().retain(|kept| kept.round != round.id);
        let trials = Arc::new(read(node, round)?);
        let (took, mut all) = (began.elapsed(), lock());
        all.retain(|kept| kept.round != round.id);
        if took > FAST {
            let until = (!is_finished).then(|| Instant::now() + took * KEPT_TIMES);
            all.push_back(CachedTrials {
                round: round.id,
                tally: round.group.tally,
                hidings,
                until,
                trials: trials.clone(),
            });
        }
        let size = |all: &VecDeque<CachedTrials>| all.iter().map(|kept| kept.trials.len()).sum::<usize>();
        while all.len() > KEPT_ROUNDS_MAX || size(&all) > KEPT_TRIALS_MAX {
            all.pop_front();
        }
        Ok(trials)
    }
}

fn read(node: &NodeHandle, round: &Round) -> Result<Trials, NodeError> {
    let (source, mut trials) = (node.sweeps().stored(), Trials::new());
    source.visit_jobs(round.id, &mut |member, record| {
        if let Member::Index(number) = member {
            trials
                .insert(number, Box::new(Trial::of(&round.definition, &record, node.jobs().has_lost_origin(&record))));
        }
    })?;
    source.visit_trials(round.id, &mut |member, record| {
        if let Member::Index(number) = member {
            trials.entry(number).or_default().record = Some(Box::new(record));
        }
    })?;
    Ok(trials)
}

impl Trial {
    fn of(definition: &Definition, job: &JobRecord, has_lost_origin: bool) -> Self {
        let result = TrialResult::of(definition, job);
        let finished = || job.rounds().filter_map(|(_, attempt)| attempt.finished.as_deref());
        let ran = || finished().filter(|finished| finished.started_unix_ms > 0);
        let starts = job.attempts.values().filter_map(|attempt| attempt.started_unix_ms);
        let ended = |outcome: &proto::history::record::Outcome| {
            finished().map(|it| it.ended_unix_ms).max().unwrap_or(outcome.hlc.unix_ms)
        };
        let chooses_params = matches!(definition.search, Search::Tpe { .. })
            || matches!(definition.scheduler, Some(Scheduler::Population { .. }));
        Self {
            job_state: Some(result.state),
            record: None,
            params: result.params.filter(|_| chooses_params && result.state.is_final()),
            objective: result.objective,
            statistic: result.statistic,
            has_restarted_from_zero: job.marks.tags.get(FROM_ZERO_TAG).is_some_and(|(_, value)| value.is_some()),
            has_lost_origin,
            is_hidden: job.marks.is_hidden(),
            is_retracted: job.marks.retraction().is_some(),
            worker: job.counted().map(|(key, _)| key.worker),
            attempts: u32::try_from(job.rounds().count()).unwrap_or(u32::MAX),
            started_unix_ms: starts.chain(ran().map(|finished| finished.started_unix_ms)).min(),
            ended_unix_ms: job.outcome.as_ref().map(ended),
            compute_ms: ran().map(|finished| finished.ended_unix_ms.saturating_sub(finished.started_unix_ms)).sum(),
        }
    }

    pub(super) fn record(&self) -> &TrialRecord {
        static EMPTY: TrialRecord = TrialRecord { plan: None, reports: BTreeMap::new() };
        self.record.as_deref().unwrap_or(&EMPTY)
    }

    pub(super) fn status(&self) -> TrialStatus {
        let is_paused = self.record().plan.as_ref().is_some_and(|plan| plan.order == TrialOrder::Pause);
        match self.job_state {
            Some(JobState::Completed) if self.record().is_held_back() => TrialStatus::Pruned,
            Some(JobState::Completed) => TrialStatus::Completed,
            Some(JobState::Failed) => TrialStatus::Failed,
            Some(JobState::Stopped) => TrialStatus::Stopped,
            Some(JobState::Running | JobState::Preparing) => TrialStatus::Running,
            Some(JobState::Queued) | None if is_paused => TrialStatus::Paused,
            Some(JobState::Queued) | None => TrialStatus::Waiting,
        }
    }

    /// The newest value of the objective and its step. Reports reach the log sooner than the metrics of a running job.
    pub(super) fn value(&self) -> Option<(f64, i64)> {
        let reported = self.record().last_report();
        let reported = reported.map(|(step, report)| (report.value.get(), i64::try_from(step).unwrap_or(i64::MAX)));
        match (self.objective, reported) {
            (Some(logged), _) if self.statistic != Statistic::Last => Some(logged),
            (Some(logged), Some(reported)) if logged.1 < reported.1 && self.ended_unix_ms.is_none() => Some(reported),
            (logged, reported) => logged.or(reported),
        }
    }
}

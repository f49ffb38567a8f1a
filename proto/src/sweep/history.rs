//! Reads what a coordinator must know before it continues a sweep. The daemon and the simulator run this code on their
//! stores, outside of the core.

use std::collections::BTreeMap;

use super::seeds;
use super::trial::TrialResult;
use crate::history::record::JobRecord;
use crate::history::sweep_record::{SweepRecord, TrialRecord};
use crate::model::id::{GroupId, JobId, Member};
use crate::model::job::JobState;
use crate::model::sweep::definition::{Definition, ROUNDS_MAX, round_group};

/// Access to the records of sweeps.
pub trait TrialSource {
    type Error;

    /// The record of a round. `None` if the group is unknown.
    ///
    /// # Errors
    /// If the store cannot be read. The same holds for the other methods.
    fn round(&self, group: GroupId) -> Result<Option<SweepRecord>, Self::Error>;
    /// Calls `visit` for each job record of the group.
    fn visit_jobs(&self, group: GroupId, visit: &mut dyn FnMut(Member, JobRecord)) -> Result<(), Self::Error>;
    /// Calls `visit` for each trial record of the group.
    fn visit_trials(&self, group: GroupId, visit: &mut dyn FnMut(Member, TrialRecord)) -> Result<(), Self::Error>;
}

/// The past of a round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SweepHistory {
    pub record: SweepRecord,
    /// The trials of this round.
    pub own: BTreeMap<u32, PastTrial>,
    /// The trials of earlier rounds. For each number, the newest round in which it ran counts.
    pub earlier: BTreeMap<u32, PastTrial>,
    /// The trials of the sweeps that are named for a warm start.
    pub foreign: Vec<PastTrial>,
    /// When the first trial of this round started. It is only read for a sweep with a time limit.
    pub began_unix_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PastTrial {
    pub record: TrialRecord,
    /// `None` if its job has no record.
    pub result: Option<TrialResult>,
    /// Whether a user has archived, deleted or retracted it. The search still learns from it.
    pub is_hidden: bool,
}

impl SweepHistory {
    /// Reads the history of the round `group`. Trials are left out if no decision depends on them.
    ///
    /// # Errors
    /// Those of `source`.
    pub fn read<S: TrialSource>(source: &S, group: GroupId, definition: &Definition) -> Result<Self, S::Error> {
        let mut history = Self { record: source.round(group)?.unwrap_or_default(), ..Self::default() };
        if definition.max_seconds.is_some() {
            source.visit_jobs(group, &mut |_, job| {
                let starts = job
                    .attempts
                    .values()
                    .filter_map(|it| it.started_unix_ms.or_else(|| Some(it.finished.as_ref()?.ended_unix_ms)));
                history.began_unix_ms = starts.chain(history.began_unix_ms).min();
            })?;
        }
        let has_target = definition.objective.as_ref().is_some_and(|objective| objective.target.is_some());
        if definition.needs_plans() || has_target {
            history.own = read_round(source, group, definition)?;
        }
        if !definition.needs_plans() {
            return Ok(history);
        }
        for round in definition.earlier_rounds() {
            add_round(&mut history.earlier, read_round(source, round, definition)?);
        }
        for &sweep in &definition.warm_start {
            let mut trials = BTreeMap::new();
            for round in (0..ROUNDS_MAX).map(|round| round_group(sweep, round)) {
                if source.round(round)?.is_none() {
                    break;
                }
                add_round(&mut trials, read_round(source, round, definition)?);
            }
            history.foreign.extend(trials.into_values());
        }
        Ok(history)
    }
}

/// The best trial of a sweep at the end of the round `group`, and its parameters as JSON. An archived or deleted trial is
/// never the best. Of the seeds with the best mean, it is the first.
///
/// # Errors
/// Those of `source`.
pub fn best_trial<S: TrialSource>(
    source: &S,
    group: GroupId,
    definition: &Definition,
) -> Result<Option<(JobId, String)>, S::Error> {
    let mut trials = BTreeMap::new();
    for round in definition.earlier_rounds().chain([group]) {
        trials.extend(read_round(source, round, definition)?.into_iter().map(|(number, it)| (number, (round, it))));
    }
    let result = |(number, (group, PastTrial { record, result, is_hidden }))| {
        let result = result.filter(|result| result.state != JobState::Failed && !is_hidden)?;
        let value = result.objective.map(|it| it.0).or_else(|| Some(record.last_report()?.1.value.get()))?;
        let params = result.params.unwrap_or_else(|| definition.params(number, record.plan.as_ref()));
        Some((number, group, (result.state, record), params, value))
    };
    let results = Vec::from_iter(trials.into_iter().filter_map(result));
    let completed =
        results.iter().filter(|(_, _, (state, record), ..)| *state == JobState::Completed && !record.is_held_back());
    let means = seeds::means(completed.map(|(number, _, _, params, value)| (*number, params.clone(), *value)));
    let ranked = results.into_iter().filter_map(|(number, group, (state, record), params, value)| {
        let rank = definition.rank(state, &record, means.get(&number).map_or(value, |mean| mean.value))?;
        Some((rank, JobId { group, member: Member::Index(number) }, params))
    });
    Ok(ranked
        .min_by_key(|it| it.0)
        .map(|(_, job, params)| (job, super::spelling::json(&definition.space.nest(&params)))))
}

fn add_round(trials: &mut BTreeMap<u32, PastTrial>, later: BTreeMap<u32, PastTrial>) {
    let has_begun = |trial: &PastTrial| {
        trial.record.plan.is_some() || trial.result.as_ref().is_some_and(|result| result.last_attempt > 0)
    };
    trials.extend(later.into_iter().filter(|(_, trial)| has_begun(trial)));
}

fn read_round<S: TrialSource>(
    source: &S,
    group: GroupId,
    definition: &Definition,
) -> Result<BTreeMap<u32, PastTrial>, S::Error> {
    let mut trials: BTreeMap<u32, PastTrial> = BTreeMap::new();
    source.visit_jobs(group, &mut |member, record| {
        if let Member::Index(number) = member {
            let trial = trials.entry(number).or_default();
            trial.result = Some(TrialResult::of(definition, &record));
            trial.is_hidden = record.marks.is_hidden() || record.marks.retraction().is_some();
        }
    })?;
    source.visit_trials(group, &mut |member, record| {
        if let Member::Index(number) = member {
            trials.entry(number).or_default().record = record;
        }
    })?;
    Ok(trials)
}

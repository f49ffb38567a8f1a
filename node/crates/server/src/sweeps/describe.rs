//! Converts a sweep and its trials into the types of the API.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::model::statistic::Statistic;
use proto::model::track::Float;
use proto::sweep::importance::importance;
use proto::sweep::seeds::{SeedMean, is_seed_name, means};
use proto::sweep::trial::FROM_ZERO_HINT;
use proto::sweep::{
    Definition, Distribution, EndReason, GENERATOR_FAILED, Goal, Params, Scheduler, Search, TrialOrder, outcome,
};
use proto::{JobId, JobState, Member};

use super::rounds::{Round, Sweep};
use super::trials::{Trial, Trials};
use crate::describe::Names;
use crate::error::ApiError;
use crate::state::RouterState;
use api::job::{JobDetails, JobStatus};
use api::sweep::{
    Improvement, ObjectiveInfo, ParameterInfo, ReportInfo, RungInfo, SweepDetails, SweepLine, SweepStatus, TrialCounts,
    TrialInfo, TrialPage, TrialQuery, TrialSort, TrialStatus,
};
use daemon::{NodeError, NodeHandle, unix_ms};

const IMPROVEMENTS_MAX: usize = 200;
/// Maximum number of trials from which the importance of parameters is computed.
const COMPARED_MAX: usize = 2_000;

/// A sweep with its trials.
pub(super) struct Described<'a> {
    sweep: &'a Sweep,
    /// The trials of each round.
    trials: Vec<Arc<Trials>>,
    /// For each trial, the newest round that contains it.
    round_of: Vec<u16>,
    names: &'a Names,
    /// Stands for the trials that have no record.
    unstarted: Trial,
    /// For the completed trials that repeat others with another seed.
    means: BTreeMap<u32, SeedMean>,
}

impl<'a> Described<'a> {
    /// Blocks.
    pub(super) fn read(shared: &RouterState, sweep: &'a Sweep, names: &'a Names) -> Result<Self, ApiError> {
        let trials = sweep.rounds.iter().map(|round| shared.part::<super::TrialCache>().read(&shared.api.node, round));
        let mut round_of = vec![0; (sweep.len() as usize).min(proto::model::job::ARRAY_MAX as usize)];
        for (place, round) in (0..).zip(&sweep.rounds).skip(1) {
            for number in round.spec.array.iter() {
                round_of.get_mut(number as usize).into_iter().for_each(|slot| *slot = place);
            }
        }
        let (trials, (unstarted, means)) = (trials.collect::<Result<_, _>>()?, Default::default());
        let mut described = Self { sweep, trials, round_of, names, unstarted, means };
        described.means = described.means_over_seeds();
        Ok(described)
    }

    fn means_over_seeds(&self) -> BTreeMap<u32, SeedMean> {
        if !self.definition().space.parameters.iter().any(|parameter| is_seed_name(&parameter.name())) {
            return BTreeMap::new();
        }
        let counts =
            |trial: &Trial| trial.status() == TrialStatus::Completed && !trial.is_hidden && !trial.is_retracted;
        let completed = self.recorded().filter(|(_, trial)| counts(trial));
        means(completed.filter_map(|(number, trial)| Some((number, self.params(number, trial), trial.value()?.0))))
    }

    /// The value by which a trial with this `own` value is compared.
    fn compared(&self, number: u32, own: f64) -> f64 {
        self.means.get(&number).map_or(own, |mean| mean.value)
    }

    fn definition(&self) -> &Definition {
        &self.sweep.first().definition
    }

    fn round(&self, number: u32) -> &Round {
        &self.sweep.rounds[usize::from(self.round_of[number as usize])]
    }

    /// The trials that have a record, round by round. All others wait. So the cost of a request does not depend on the
    /// budget of the sweep.
    pub(super) fn recorded(&self) -> impl Iterator<Item = (u32, &Trial)> {
        (0_u16..).zip(&self.trials).flat_map(move |(place, trials)| {
            let is_newest = move |(number, _): &(u32, &Trial)| self.round_of.get(*number as usize) == Some(&place);
            trials.iter().map(|(&number, trial)| (number, &**trial)).filter(is_newest)
        })
    }

    fn numbered(&self, number: u32) -> (u32, &Trial) {
        let trials = &self.trials[usize::from(self.round_of[number as usize])];
        (number, trials.get(&number).map_or(&self.unstarted, Box::as_ref))
    }

    fn total(&self) -> u32 {
        u32::try_from(self.round_of.len()).unwrap_or(u32::MAX)
    }

    /// A key by which better trials come first. `None` without a value, and for a hidden trial.
    fn rank(&self, number: u32, trial: &Trial) -> Option<(u8, std::cmp::Reverse<u64>, Float, u32)> {
        let state = trial.job_state.unwrap_or(JobState::Queued);
        let (value, _) = trial.value().filter(|_| !trial.is_hidden && !trial.is_retracted)?;
        let (class, reached, loss) = self.definition().rank(state, trial.record(), self.compared(number, value))?;
        Some((class, reached, loss, number))
    }

    fn counts(&self) -> TrialCounts {
        let mut counts = TrialCounts { total: self.total(), waiting: self.total(), ..TrialCounts::default() };
        for (_, trial) in self.recorded() {
            counts.waiting -= 1;
            *match trial.status() {
                TrialStatus::Waiting => &mut counts.waiting,
                TrialStatus::Running => &mut counts.running,
                TrialStatus::Paused => &mut counts.paused,
                TrialStatus::Completed => &mut counts.completed,
                TrialStatus::Pruned => &mut counts.pruned,
                TrialStatus::Failed => &mut counts.failed,
                TrialStatus::Stopped => &mut counts.stopped,
            } += 1;
        }
        counts
    }

    fn status(&self) -> (SweepStatus, String) {
        if let Some(round) = self.sweep.unfinished().next() {
            let is_paused = round.record.is_paused() && round.group.stop.is_none();
            return (if is_paused { SweepStatus::Paused } else { SweepStatus::Running }, String::new());
        }
        let rounds: Vec<_> = self.sweep.rounds.iter().map(|round| &round.group).collect();
        let (state, reason) = outcome(&rounds, self.sweep.last().record.end, self.sweep.failed_generator.is_some());
        let state = match state {
            JobState::Completed => SweepStatus::Completed,
            JobState::Stopped => SweepStatus::Stopped,
            _ => SweepStatus::Failed,
        };
        match self.sweep.failed_generator.filter(|_| reason == GENERATOR_FAILED) {
            Some(job) => (state, format!("{reason} (see fnode logs {job})")),
            None if self.has_ended_without_objective() => {
                (state, "its first trials have not logged the objective".to_owned())
            }
            None => (state, reason.to_owned()),
        }
    }

    /// The log has one reason for this and for failed trials, because earlier releases must read it.
    fn has_ended_without_objective(&self) -> bool {
        let Round { record, group, definition, .. } = self.sweep.last();
        record.end == Some(EndReason::TooManyFailures)
            && definition.objective.is_some()
            && group.tally.completed > 0
            && definition.max_failures.is_none_or(|max| group.tally.failed < max)
            && self.recorded().any(|(_, trial)| trial.status() == TrialStatus::Completed && trial.value().is_none())
    }

    /// Assumes that the unstarted trials go as fast as the earlier ones of the running round.
    fn remaining_ms(&self, counts: TrialCounts) -> Option<u64> {
        let place = self.sweep.rounds.iter().position(|round| !round.group.is_finished())?;
        let trials = || self.trials[place].values().map(Box::as_ref);
        let elapsed = unix_ms().saturating_sub(trials().filter_map(|trial| trial.started_unix_ms).min()?);
        let is_done = |trial: &&Trial| !matches!(trial.status(), TrialStatus::Waiting | TrialStatus::Running);
        let (done, running) = (trials().filter(is_done).count() as u64, u64::from(counts.running));
        let is_predictable = done > 0 && !matches!(self.definition().scheduler, Some(Scheduler::Population { .. }));
        is_predictable.then(|| elapsed.saturating_mul(2 * u64::from(counts.waiting) + running) / (2 * done + running))
    }

    pub(super) fn line(&self) -> SweepLine {
        let (first, definition, counts) = (self.sweep.first(), self.definition(), self.counts());
        let (state, reason) = self.status();
        let has_ended = !matches!(state, SweepStatus::Running | SweepStatus::Paused);
        let candidates = self.recorded().filter(|(_, trial)| trial.status() != TrialStatus::Failed);
        let best = candidates
            .filter_map(|(number, trial)| Some((self.rank(number, trial)?, trial)))
            .min_by_key(|(rank, _)| *rank);
        let chosen = self.recorded().find(|(_, trial)| trial.statistic != Statistic::Last);
        SweepLine {
            id: self.sweep.id.to_string(),
            name: first.spec.name.clone(),
            project: first.spec.project.clone(),
            user: first.spec.user.clone(),
            state,
            reason,
            search: search_name(&definition.search).to_owned(),
            scheduler: definition.scheduler.map_or("", scheduler_name).to_owned(),
            objective: definition.objective.as_ref().map(|objective| ObjectiveInfo {
                metric: Statistic::split_suffix(&objective.metric)
                    .filter(|(suffix, _)| {
                        objective.summary.is_none() && chosen.is_some_and(|(_, trial)| trial.statistic == *suffix)
                    })
                    .map_or(objective.metric.as_str(), |(_, name)| name)
                    .to_owned(),
                goal: if objective.goal == Goal::Minimize { "minimize" } else { "maximize" }.to_owned(),
                target: objective.target,
                summary: objective
                    .summary
                    .or(chosen.map(|(_, trial)| trial.statistic))
                    .unwrap_or_default()
                    .name()
                    .to_owned(),
            }),
            trials: counts,
            best: best.map(|((.., number), trial)| self.trial(number, trial)),
            submitted_unix_ms: first.submitted_unix_ms,
            ended_unix_ms: self.recorded().filter_map(|(_, trial)| trial.ended_unix_ms).max().filter(|_| has_ended),
            remaining_ms: self.remaining_ms(counts).filter(|_| state == SweepStatus::Running),
        }
    }

    pub(super) fn details(&self) -> SweepDetails {
        let (definition, line) = (self.definition(), self.line());
        SweepDetails {
            command: self.sweep.first().spec.command.clone(),
            seed: definition.seed,
            max_concurrent: definition.max_concurrent,
            parameters: self.parameters(),
            constraints: definition.space.constraints.clone(),
            rounds: self.sweep.rounds.iter().map(|round| round.id.to_string()).collect(),
            improvements: self.improvements(),
            rungs: self.rungs(),
            compute_ms: self.trials.iter().flat_map(|trials| trials.values()).map(|trial| trial.compute_ms).sum(),
            warning: self.warning(&line),
            line,
        }
    }

    fn warning(&self, line: &SweepLine) -> String {
        let restarted = || self.recorded().filter(|(_, trial)| trial.has_restarted_from_zero);
        let from_zero = restarted().next().map(|(number, _)| {
            let others = match restarted().count() - 1 {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            format!("trial {number}{others} had to start again from zero; {FROM_ZERO_HINT}")
        });
        let doubt = self.sweep.rounds.iter().find_map(|round| round.group.doubt());
        let doubt = doubt.map(|(number, text)| format!("trial {number}, and maybe others: {text}"));
        let all = from_zero
            .into_iter()
            .chain(doubt)
            .chain(Some(self.objective_warning(line)).filter(|text| !text.is_empty()));
        all.collect::<Vec<_>>().join("; ")
    }

    fn objective_warning(&self, line: &SweepLine) -> String {
        if let Some((number, _)) = self.recorded().find(|(_, trial)| trial.has_lost_origin) {
            return format!(
                "trial {number} has lost its values, because the job that it reused was deleted; start the sweep again"
            );
        }
        let Some(objective) = line.objective.as_ref().filter(|_| line.trials.completed > 0) else {
            return String::new();
        };
        let lacking =
            || self.recorded().filter(|(_, trial)| trial.status() == TrialStatus::Completed && trial.value().is_none());
        let has_diverged = |trial: &Trial| trial.value().is_some_and(|(value, _)| !value.is_finite());
        let diverged =
            || self.recorded().filter(|(_, trial)| trial.status() == TrialStatus::Completed && has_diverged(trial));
        if self.recorded().all(|(_, trial)| trial.value().is_none()) {
            let metric = &objective.metric;
            format!(
                "no trial has logged a number for {metric:?}; log it in the trial, or correct the name of the objective (fnode job show {}/0 lists the metrics)",
                self.sweep.id
            )
        } else if let Some((number, _)) = diverged().next() {
            let others = match diverged().count() - 1 {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            format!(
                "trial {number}{others} ended with NaN or infinity as {:?}, and cannot be the best",
                objective.metric
            )
        } else if let Some((number, _)) = lacking().next() {
            let others = match lacking().count() - 1 {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let logs = format!("fnode logs {}/{number}", self.round(number).id);
            format!(
                "trial {number}{others} completed without {:?}, and cannot be the best; see {logs}",
                objective.metric
            )
        } else if self
            .finished()
            .any(|(_, trial, _)| trial.objective.is_some() && trial.statistic.name() != objective.summary)
        {
            let ObjectiveInfo { summary, metric, .. } = objective;
            format!(
                "only some trials are compared by their {summary} value; name one in the objective, such as min:{metric}"
            )
        } else if !line.scheduler.is_empty() && self.recorded().all(|(_, trial)| trial.record().reports.is_empty()) {
            "no trial has reached a milestone, so none was pruned; call foundations.report after each step".to_owned()
        } else {
            String::new()
        }
    }

    /// The trials whose result is final and comparable.
    fn finished(&self) -> impl Iterator<Item = (u32, &Trial, f64)> {
        let finished =
            self.recorded().filter(|(_, trial)| matches!(trial.status(), TrialStatus::Completed | TrialStatus::Pruned));
        finished.filter_map(with_finite_value)
    }

    fn parameters(&self) -> Vec<ParameterInfo> {
        let definition = self.definition();
        // Under ASHA, most trials are paused until the sweep ends.
        let paused = || self.recorded().filter(|(_, trial)| trial.status() == TrialStatus::Paused);
        let mut compared: Vec<_> = self.finished().chain(paused().filter_map(with_finite_value)).collect();
        thin_out(&mut compared, COMPARED_MAX, |(number, ..)| *number);
        let result = |(number, trial, value)| (self.params(number, trial), definition.loss(value));
        let shares = importance(&definition.space, &compared.into_iter().map(result).collect::<Vec<_>>());
        let describe = |parameter: &proto::sweep::Parameter| {
            let (is_log, values) = match &parameter.distribution {
                Distribution::Choice { values, .. } => (false, values.clone()),
                Distribution::Uniform { log, .. }
                | Distribution::Integer { log, .. }
                | Distribution::Normal { log, .. } => (*log, Vec::new()),
            };
            let (name, range) = (parameter.name(), parameter.distribution.to_string());
            let when = parameter.when.clone().unwrap_or_default();
            ParameterInfo { importance: shares.get(&name).copied(), name, range, is_log, values, when }
        };
        definition.space.parameters.iter().map(describe).collect()
    }

    fn improvements(&self) -> Vec<Improvement> {
        let mut finished: Vec<_> = self.finished().collect();
        finished.sort_by_key(|(number, trial, _)| (trial.ended_unix_ms, *number));
        let mut improvements: Vec<Improvement> = Vec::new();
        for (finished, (number, trial, value)) in (1..).zip(finished) {
            let (value, loss) = (self.compared(number, value), |value| self.definition().loss(value));
            if trial.status() == TrialStatus::Completed
                && value.is_finite()
                && improvements.last().is_none_or(|best| loss(value) < loss(best.value))
            {
                let ended_unix_ms = trial.ended_unix_ms.unwrap_or_default();
                improvements.push(Improvement { number, value, ended_unix_ms, finished });
            }
        }
        improvements.split_off(improvements.len().saturating_sub(IMPROVEMENTS_MAX))
    }

    fn rungs(&self) -> Vec<RungInfo> {
        let mut rungs = BTreeMap::new();
        for (&step, (_, report)) in self.recorded().flat_map(|(_, trial)| &trial.record().reports) {
            let rung = rungs.entry(step).or_insert(RungInfo { step, trials: 0, best: None });
            let (value, loss) = (report.value.get(), |value| self.definition().loss(value));
            rung.trials += 1;
            if value.is_finite() && rung.best.is_none_or(|best| loss(value) < loss(best)) {
                rung.best = Some(value);
            }
        }
        rungs.into_values().collect()
    }

    pub(super) fn page(&self, query: &TrialQuery, limit: usize) -> TrialPage {
        if query.sort == TrialSort::Number && query.state.is_none() && self.recorded().all(|(_, it)| !it.is_hidden) {
            let page = (query.offset..self.total()).take(limit).map(|number| self.numbered(number));
            return TrialPage {
                trials: page.map(|(number, trial)| self.trial(number, trial)).collect(),
                total: self.total(),
            };
        }
        let mut trials: Vec<_> = match query.state {
            Some(TrialStatus::Waiting) => (0..self.total()).map(|number| self.numbered(number)).collect(),
            None if query.sort == TrialSort::Number => (0..self.total()).map(|number| self.numbered(number)).collect(),
            _ => self.recorded().collect(),
        };
        trials.retain(|(_, trial)| !trial.is_hidden && query.state.is_none_or(|state| trial.status() == state));
        trials.sort_by_key(|(number, _)| *number);
        if query.sort != TrialSort::Number {
            trials.retain(|(number, trial)| self.rank(*number, trial).is_some());
        }
        if query.sort == TrialSort::Best {
            trials.sort_by_cached_key(|(number, trial)| self.rank(*number, trial));
        }
        let total = u32::try_from(trials.len()).unwrap_or(u32::MAX);
        if query.sort == TrialSort::Sample {
            thin_out(&mut trials, limit, |(number, _)| *number);
        }
        let page = trials.into_iter().skip(query.offset as usize).take(limit);
        TrialPage { trials: page.map(|(number, trial)| self.trial(number, trial)).collect(), total }
    }

    fn params(&self, number: u32, trial: &Trial) -> Params {
        let (definition, plan) = (&self.round(number).definition, trial.record().plan.as_ref());
        match &trial.params {
            Some(params) => params.clone(),
            None if plan.is_none() && matches!(definition.search, Search::Tpe { .. }) => Params::new(),
            None => definition.params(number, plan),
        }
    }

    fn trial(&self, number: u32, trial: &Trial) -> TrialInfo {
        let finite = |value: f64| Some(value).filter(|value| value.is_finite());
        let reports = trial.record().reports.iter();
        TrialInfo {
            number,
            job: JobId { group: self.round(number).id, member: Member::Index(number) }.to_string(),
            state: trial.status(),
            params: self.params(number, trial),
            value: trial.value().and_then(|(value, _)| finite(value)),
            not_finite: trial
                .value()
                .filter(|(value, _)| !value.is_finite())
                .map(|(value, _)| value.to_string().to_lowercase()),
            mean: self.means.get(&number).and_then(|mean| finite(mean.value)),
            seeds: self.means.get(&number).map(|mean| mean.trials),
            step: trial.value().map(|(_, step)| step),
            reports: reports
                .map(|(&step, (_, report))| ReportInfo { step, value: finite(report.value.get()) })
                .collect(),
            copied_from: trial.record().plan.as_ref().and_then(|plan| plan.inherits).map(|inherits| inherits.trial),
            node: trial.worker.map(|node| self.names.name(node)).unwrap_or_default(),
            attempts: trial.attempts,
            started_unix_ms: trial.started_unix_ms,
            ended_unix_ms: trial.ended_unix_ms,
            compute_ms: trial.compute_ms,
        }
    }
}

fn with_finite_value((number, trial): (u32, &Trial)) -> Option<(u32, &Trial, f64)> {
    let (value, _) = trial.value().filter(|(value, _)| value.is_finite() && !trial.is_hidden && !trial.is_retracted)?;
    Some((number, trial, value))
}

/// Reduces `trials` to an even sample of at most `limit`. Every n-th trial of a grid may have the same value, but
/// multiples of the golden ratio have no such period.
fn thin_out<T>(trials: &mut Vec<T>, limit: usize, number: impl Fn(&T) -> u32) {
    if trials.len() > limit {
        trials.select_nth_unstable_by_key(limit, |trial| number(trial).wrapping_mul(0x9E37_79B9));
        trials.truncate(limit);
        trials.sort_unstable_by_key(number);
    }
}

fn search_name(search: &Search) -> &'static str {
    match search {
        Search::Grid { .. } => "grid",
        Search::Random => "random",
        Search::Sobol => "sobol",
        Search::Tpe { .. } => "tpe",
    }
}

fn scheduler_name(scheduler: Scheduler) -> &'static str {
    match scheduler {
        Scheduler::Halving { brackets: 0 | 1, .. } => "asha",
        Scheduler::Halving { .. } => "hyperband",
        Scheduler::Median { .. } => "median",
        Scheduler::Population { .. } => "pbt",
    }
}

/// Why its sweep does not start a waiting trial, and what would help. `None` if the sweep is not the reason.
pub(crate) fn held_back_reason(node: &NodeHandle, job: JobId) -> Result<Option<(String, String)>, NodeError> {
    let Some(round) = Round::read(node, job.group)? else { return Ok(None) };
    let (sweep, order) = (round.definition.sweep(job.group), node.sweeps().trial(job)?.plan.map(|plan| plan.order));
    let is_full = round.definition.max_concurrent.is_some_and(|max| round.group.tally.running >= max);
    let why = match order {
        _ if round.record.is_paused() => {
            return Ok(Some(("its sweep is paused".to_owned(), format!("continue it: fnode sweep resume {sweep}"))));
        }
        Some(TrialOrder::Pause) => "it is paused until its sweep promotes it",
        None if is_full => "its sweep already runs as many trials as max_concurrent allows",
        _ => return Ok(None),
    };
    Ok(Some((why.to_owned(), format!("see fnode sweep show {sweep}"))))
}

/// Corrects the texts of a trial's attempts. The log records a pause like a stop, but a stop also ends the job.
pub(crate) fn mark_pauses(trial: &mut JobDetails) {
    let stopped_by_user = usize::from(trial.line.state == JobStatus::Stopped);
    let endings = trial.attempts.iter_mut().rev().skip(stopped_by_user).filter_map(|attempt| attempt.ending.as_mut());
    for ending in endings.filter(|ending| ending.reason == api::ending::EndReason::Stopped) {
        "paused by its sweep".clone_into(&mut ending.text);
    }
}

//! Which attempts say something about their nodes, and which of them can be compared.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use proto::history::event::AttemptFinished;
use proto::history::record::JobRecord;
use proto::model::capacity::Requirement;
use proto::model::id::{GroupId, JobId, Member, NodeId};
use proto::model::job::{Ending, GroupSpec, JobState, StartFailure};
use proto::model::role::JobRole;
use proto::model::size::ByteSize;
use proto::model::time::Now;

use super::{AttemptResult, FORGOTTEN_AFTER, NodeFailures, PROJECTS_MAX, ProjectResults};
use crate::cluster::view::View;

/// Submissions within this time come from one loop or pipeline. A user needs longer to correct a mistake.
const TOGETHER_MS: u64 = 5_000;
/// Older endings arrive when a node catches up, or when a user changes an old job.
const RECENT_MS: u64 = 600_000;
/// A running job counts as a success when it has outlived the failed ones twice over, and by this time.
pub(super) const SURVIVED_MS: u64 = 60_000;
/// Time that a node gets after a success to start the next such job. The log does not show jobs that it prepares.
const PREPARATION_MAX: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) type IsAlike = fn(Likeness, Likeness) -> bool;
/// Each is a reason to try another node. The wider one alone would hold a script's old mistakes against all nodes.
pub(super) const COMPARISONS: [IsAlike; 2] = [Likeness::resembles, Likeness::repeats];

/// What a job runs, as hashes, and its size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Likeness {
    code: u64,
    arguments: u64,
    submitted_unix_ms: u64,
    cpu_milli: u32,
    memory: ByteSize,
}

impl Likeness {
    pub(super) fn of(group: GroupId, spec: &GroupSpec) -> Self {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let words = spec.command.iter().flat_map(|word| word.split_whitespace()).count();
        let files = spec.bundle.map(|bundle| bundle.manifest.0);
        let limits = (spec.requirement.memory.0, spec.requirement.gpus, spec.timeout_s);
        let setting = proto::model::codec::encode_body(&(
            &spec.environment,
            &spec.secrets,
            spec.image.as_ref().map(|it| format!("{it:?}")),
        ));
        let inputs =
            Vec::from_iter(spec.inputs.iter().flat_map(|it| it.value()).flatten().map(|input| input.manifest.0));
        Self {
            code: hasher.hash_one((&spec.user, files, spec.command.first(), words, limits, setting)),
            arguments: hasher.hash_one((
                &spec.command,
                &spec.params_json,
                &spec.env,
                spec.shell().map(|shell| &shell.id),
                inputs,
            )),
            submitted_unix_ms: group.unix_ms(),
            cpu_milli: spec.requirement.cpu_milli,
            memory: spec.requirement.memory,
        }
    }

    pub(super) fn has_size_of(self, requirement: &Requirement) -> bool {
        (self.cpu_milli, self.memory) == (requirement.cpu_milli, requirement.memory)
    }

    /// Whether both are right or both are wrong, most probably.
    pub(super) fn resembles(self, other: Self) -> bool {
        let are_together = self.submitted_unix_ms.abs_diff(other.submitted_unix_ms) <= TOGETHER_MS;
        self.code == other.code && (self.arguments == other.arguments || are_together)
    }

    /// Also true for the same command with other files, because `fnode run` sends what the failed run has written. That
    /// is a reason to try another node, but no proof.
    fn repeats(self, other: Self) -> bool {
        self.arguments == other.arguments || self.resembles(other)
    }
}

impl AttemptResult {
    /// The jobs of an array or a sweep share a specification, but each has its own index or parameters.
    pub(super) fn has_arguments_of(&self, other: &Self) -> bool {
        let are_single = [self, other].iter().all(|it| it.attempt.job.member == Member::Only);
        self.attempt.job == other.attempt.job || (are_single && self.likeness.arguments == other.likeness.arguments)
    }
}

/// Any rank can fail a job on several nodes, and a workspace belongs where its files are.
pub(super) fn is_counted(spec: &GroupSpec) -> bool {
    spec.options.nodes.is_none() && spec.external_process.is_none() && !matches!(spec.role, JobRole::Workspace(_))
}

fn is_failure(ending: &Ending) -> bool {
    match ending {
        Ending::Lost(_) | Ending::NotStarted(StartFailure::Dependency(_)) => false,
        Ending::NotStarted(failure) => !failure.is_unmet_requirement(),
        _ => ending.state() == JobState::Failed,
    }
}

impl NodeFailures {
    /// Counts the end of an attempt. It may be called again for the same one.
    pub(crate) fn on_ended(&mut self, now: Now, node: NodeId, end: &AttemptFinished, spec: &GroupSpec) {
        if !is_counted(spec) || now.unix_ms.saturating_sub(end.ended_unix_ms) > RECENT_MS {
            return;
        }
        if is_failure(&end.ending) && self.projects.len() < PROJECTS_MAX {
            self.projects.entry(spec.project.clone()).or_default();
        }
        let Some(project) = self.projects.get_mut(&spec.project) else { return };
        let AttemptFinished { attempt, started_unix_ms, ended_unix_ms, .. } = *end;
        let result = AttemptResult {
            attempt,
            likeness: Likeness::of(attempt.job.group, spec),
            started_unix_ms,
            ended_unix_ms,
            has_succeeded_elsewhere: false,
        };
        if is_failure(&end.ending) {
            project.on_failure(now, node, result);
        } else if end.ending.state() == JobState::Completed && project.on_success(node, result) {
            project.on_try(now.at + PREPARATION_MAX, node, result.likeness);
        }
        project.judge();
    }

    pub(crate) fn on_record(&mut self, now: Now, record: &JobRecord, spec: &GroupSpec) {
        for (key, attempt) in record.valid_rounds() {
            attempt.finished.iter().for_each(|end| self.on_ended(now, key.worker, end, spec));
        }
        // The outcome can overtake the report of the worker, which then finds no group in the view.
        if let Some(outcome) = &record.outcome
            && let Some((attempt, worker)) = outcome.attempt
            && record.counted().is_none_or(|(_, it)| it.finished.is_none())
        {
            let started = record.counted().and_then(|(_, it)| it.started_unix_ms).unwrap_or(outcome.hlc.unix_ms);
            self.on_ended(
                now,
                worker,
                &AttemptFinished::bare(attempt, outcome.ending.clone(), started, outcome.hlc.unix_ms),
                spec,
            );
        }
    }
}

impl ProjectResults {
    fn has_suspect(&self) -> bool {
        self.nodes.values().any(|it| it.suspicion.is_some())
    }

    fn on_running(&mut self, now: Now, job: JobId, record: &JobRecord, spec: &GroupSpec) {
        for key in record.running() {
            let likeness = Likeness::of(job.group, spec);
            self.on_try(now.at, key.worker, likeness);
            let failures = self.nodes.values().filter(|it| it.suspicion.is_some()).flat_map(|it| it.in_a_row());
            let lengths = failures
                .filter(|it| it.started_unix_ms > 0)
                .map(|it| it.ended_unix_ms.saturating_sub(it.started_unix_ms));
            let needed_ms = lengths.max().unwrap_or(0).saturating_mul(2).saturating_add(SURVIVED_MS);
            let started_unix_ms = record.attempts[key].started_unix_ms.unwrap_or(now.unix_ms);
            if now.unix_ms.saturating_sub(started_unix_ms) >= needed_ms {
                self.on_success(
                    key.worker,
                    AttemptResult {
                        attempt: key.id(job),
                        likeness,
                        started_unix_ms,
                        ended_unix_ms: now.unix_ms,
                        has_succeeded_elsewhere: false,
                    },
                );
            }
        }
    }
}

impl View {
    /// Looks at the unfinished jobs while a node is suspected. The log does not show those of `assigned` that are prepared.
    pub(crate) fn watch_suspects(&mut self, now: Now, assigned: impl Iterator<Item = (GroupId, NodeId)>) {
        if now.at < self.failures.looked_at + LOOK_EVERY {
            return;
        }
        self.failures.looked_at = now.at;
        self.failures.projects.retain(|_, it| now.at < it.failed_at + FORGOTTEN_AFTER);
        if !self.failures.projects.values().any(ProjectResults::has_suspect) {
            return;
        }
        let mut projects = std::mem::take(&mut self.failures.projects);
        for (group, node) in assigned {
            if let Some(spec) = self.spec(group)
                && let Some(project) = projects.get_mut(&spec.project)
            {
                project.on_try(now.at, node, Likeness::of(group, spec));
            }
        }
        for (&group, live) in self.groups.iter().filter(|(_, live)| live.record.tally.running > 0) {
            if let Some(spec) = self.spec(group).filter(|spec| is_counted(spec))
                && let Some(project) = projects.get_mut(&spec.project).filter(|it| it.has_suspect())
            {
                live.jobs
                    .iter()
                    .for_each(|(&member, record)| project.on_running(now, JobId { group, member }, record, spec));
            }
        }
        projects.values_mut().for_each(ProjectResults::judge);
        self.failures.projects = projects;
    }
}

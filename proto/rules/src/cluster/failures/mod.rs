//! Finds the nodes that fail jobs which succeed elsewhere. Such a node is always free, so it would get every job.
//!
//! Each node counts for itself, by project, from the endings in its log. A node with three failures in a row is a
//! *suspect*, and similar jobs try the other nodes first. If the same arguments succeed there, it is *set aside*.
//! `evidence.rs` reads the records, and `avoiding.rs` says which jobs a node then gets.

mod avoiding;
mod evidence;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use evidence::Likeness;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::Requirement;
use proto::model::id::{AttemptId, JobId, NodeId};
use proto::model::time::{Now, Timestamp, millis};

const FAILURES_MIN: usize = 3;
/// This many similar jobs must have succeeded on nodes that have failed none.
const SUCCESSES_MIN: usize = 2;
/// The number of failures, and of successes, that are remembered of each node and project.
const REMEMBERED_MAX: usize = 8;
const PROJECTS_MAX: usize = 1_024;
/// The time until the node is tried again. It doubles with each failed try.
const ASIDE_MIN: Duration = Duration::from_mins(10);
const ASIDE_MAX: Duration = Duration::from_hours(1);
const FORGOTTEN_AFTER: Duration = Duration::from_hours(24);
/// The time that other nodes get to take a similar job, before a suspect gets it after all.
const HEAD_START: Duration = Duration::from_secs(3);

/// The recent results of each node, in the projects that had a failure.
#[derive(Debug, Default)]
pub struct NodeFailures {
    projects: BTreeMap<String, ProjectResults>,
    looked_at: Timestamp,
}

/// A node that gets no jobs of a project, unless no other node can run them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAside {
    pub node: NodeId,
    pub project: String,
    pub failed_job: JobId,
    pub until_unix_ms: u64,
}

/// A node whose last jobs have failed, while similar ones succeed elsewhere. Their arguments may be the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspectedNode {
    pub node: NodeId,
    pub project: String,
    pub failed_job: JobId,
}

#[derive(Debug, Default)]
struct ProjectResults {
    nodes: BTreeMap<NodeId, NodeResults>,
    failed_at: Timestamp,
}

#[derive(Debug, Default)]
struct NodeResults {
    failures: VecDeque<AttemptResult>,
    successes: VecDeque<AttemptResult>,
    /// Failures up to this time of the node's clock do not count against it any more.
    cleared_unix_ms: u64,
    suspicion: Option<Suspicion>,
}

#[derive(Clone, Copy, Debug)]
struct AttemptResult {
    attempt: AttemptId,
    likeness: Likeness,
    started_unix_ms: u64,
    ended_unix_ms: u64,
    /// Whether a failed job has completed elsewhere. That node may have forgotten its success by now.
    has_succeeded_elsewhere: bool,
}

#[derive(Clone, Copy, Debug)]
struct Suspicion {
    since: Now,
    length: Duration,
    /// The last time at which another node is known or expected to work on a similar job.
    tried_until: Timestamp,
    is_proven: bool,
}

impl Suspicion {
    /// One failure is enough for a node that has just been set aside.
    fn failures_needed(&self) -> usize {
        if self.length > ASIDE_MIN { 1 } else { FAILURES_MIN }
    }

    fn is_current(&self, now: Timestamp) -> bool {
        now < self.since.at + self.length
    }
}

impl NodeResults {
    fn in_a_row(&self) -> impl Iterator<Item = &AttemptResult> {
        self.failures.iter().filter(|it| it.ended_unix_ms > self.cleared_unix_ms)
    }

    fn has_failed(&self, likeness: Likeness) -> bool {
        self.failures.iter().any(|it| it.likeness.resembles(likeness))
    }

    fn clear(&mut self, unix_ms: u64) {
        self.cleared_unix_ms = self.cleared_unix_ms.max(unix_ms);
        self.suspicion = self.suspicion.filter(|_| self.in_a_row().count() >= FAILURES_MIN);
    }
}

/// Returns false if the result is known.
fn remember(results: &mut VecDeque<AttemptResult>, result: AttemptResult) -> bool {
    if results.iter().any(|known| known.attempt == result.attempt) {
        return false;
    }
    results.truncate(REMEMBERED_MAX - 1);
    results.push_front(result);
    true
}

impl ProjectResults {
    fn on_failure(&mut self, now: Now, node: NodeId, result: AttemptResult) {
        let results = self.nodes.entry(node).or_default();
        if !remember(&mut results.failures, result) {
            return;
        }
        self.failed_at = now.at;
        let before = results.suspicion;
        let similar = evidence::COMPARISONS
            .map(|is_like| results.in_a_row().filter(|it| is_like(it.likeness, result.likeness)).count());
        let is_suspected = match before {
            Some(before) if before.is_current(now.at) => !before.is_proven && similar.contains(&FAILURES_MIN),
            Some(before) if before.is_proven => true,
            _ => similar.iter().any(|&count| count >= FAILURES_MIN),
        };
        if is_suspected {
            let length = before.filter(|it| it.is_proven).map_or(ASIDE_MIN, |it| ASIDE_MAX.min(it.length * 2));
            results.suspicion = Some(Suspicion { since: now, length, tried_until: now.at, is_proven: false });
        }
    }

    /// Returns false if the result is known.
    fn on_success(&mut self, node: NodeId, result: AttemptResult) -> bool {
        let results = self.nodes.entry(node).or_default();
        // A job from before the failures says nothing about what has broken since.
        results.clear(result.started_unix_ms);
        remember(&mut results.successes, result)
    }

    /// Notes that `node` works on such a job until `until`. Its result will say more about the suspects.
    fn on_try(&mut self, until: Timestamp, node: NodeId, likeness: Likeness) {
        if !self.has_failed(node, likeness) {
            let suspects = self.nodes.values_mut().filter(|it| it.suspicion.is_some() && it.has_failed(likeness));
            suspects.flat_map(|it| &mut it.suspicion).for_each(|it| it.tried_until = it.tried_until.max(until));
        }
    }

    fn has_failed(&self, node: NodeId, likeness: Likeness) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.has_failed(likeness))
    }

    fn similar_successes(&self, likeness: Likeness) -> impl Iterator<Item = &AttemptResult> + Clone {
        let others = self.nodes.values().filter(move |it| !it.has_failed(likeness));
        others.flat_map(|it| &it.successes).filter(move |it| it.likeness.resembles(likeness))
    }

    /// Similar jobs alone prove nothing, because a script can fail for only some of its arguments.
    fn succeeds_elsewhere(&self, failure: &AttemptResult) -> bool {
        let mut similar = self.similar_successes(failure.likeness);
        (similar.clone().count() >= SUCCESSES_MIN && similar.any(|it| it.has_arguments_of(failure)))
            || is_injected(InjectedBug::BlameAnyNode)
    }

    /// Sets the suspects aside whose jobs succeed elsewhere.
    fn judge(&mut self) {
        let failures = self.nodes.values().flat_map(|it| &it.failures);
        let found = Vec::from_iter(failures.map(|it| it.has_succeeded_elsewhere || self.succeeds_elsewhere(it)));
        for (failure, has_succeeded) in self.nodes.values_mut().flat_map(|it| &mut it.failures).zip(found) {
            failure.has_succeeded_elsewhere = has_succeeded;
        }
        let broken = self.nodes.iter().filter(|(_, results)| {
            let Some(suspicion) = results.suspicion.filter(|it| !it.is_proven) else { return false };
            results.in_a_row().take(suspicion.failures_needed()).all(|it| it.has_succeeded_elsewhere)
        });
        for node in broken.map(|(&node, _)| node).collect::<Vec<_>>() {
            self.nodes.get_mut(&node).into_iter().flat_map(|it| &mut it.suspicion).for_each(|it| it.is_proven = true);
        }
    }
}

impl NodeFailures {
    pub fn set_aside(&self) -> impl Iterator<Item = SetAside> {
        let all = self.projects.iter().flat_map(|(project, it)| it.nodes.iter().map(move |node| (project, node)));
        all.filter_map(move |(project, (&node, results))| {
            let suspicion = results.suspicion.filter(|it| it.is_proven && it.is_current(self.looked_at))?;
            let until_unix_ms = suspicion.since.unix_ms.saturating_add(millis(suspicion.length));
            Some(SetAside {
                node,
                project: project.clone(),
                failed_job: results.failures.front()?.attempt.job,
                until_unix_ms,
            })
        })
    }

    /// The suspects that are worth a look of the operator, but are not set aside.
    pub fn suspected(&self) -> impl Iterator<Item = SuspectedNode> {
        self.projects.iter().flat_map(move |(project, all)| {
            all.nodes.iter().filter_map(move |(&node, results)| {
                results.suspicion.filter(|it| !it.is_proven && it.is_current(self.looked_at))?;
                let last = results.failures.front()?;
                let suspect = || SuspectedNode { node, project: project.clone(), failed_job: last.attempt.job };
                (all.similar_successes(last.likeness).count() >= SUCCESSES_MIN).then(suspect)
            })
        })
    }

    /// Whether `node` is suspected or set aside because of jobs with these CPUs and this memory.
    pub(crate) fn is_suspect_for(&self, node: NodeId, requirement: &Requirement) -> bool {
        self.projects.values().filter_map(|it| it.nodes.get(&node)).any(|results| {
            results.suspicion.is_some_and(|it| it.is_current(self.looked_at))
                && results.in_a_row().any(|it| it.likeness.has_size_of(requirement))
        })
    }

    /// The daemon of `node` has started again, perhaps after a repair.
    pub(crate) fn on_restart(&mut self, node: NodeId) {
        for results in self.projects.values_mut().filter_map(|it| it.nodes.get_mut(&node)) {
            results.clear(results.failures.iter().map(|it| it.ended_unix_ms).max().unwrap_or(0));
        }
    }
}

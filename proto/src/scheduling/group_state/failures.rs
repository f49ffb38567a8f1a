//! Keeps the jobs of a group away from a node on which they fail. Such a node is always free, so it would otherwise get
//! every job and every retry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::capacity::Reservation;
use crate::core_io::Now;
use crate::event::AttemptFinished;
use crate::id::{Member, NodeId};
use crate::job::JobState;
use crate::message::Accepting;
use crate::time::Timestamp;
use crate::verdict::counts;
use crate::view::View;

/// A node is set aside after this many failures in a row.
const FAILURES_MIN: u32 = 3;
/// Another node must have completed this many jobs, and failed none. A wrong script fails there, too.
const SUCCESSES_MIN: u32 = 2;
/// The time until the node is tried again. It doubles with each try.
const ASIDE_MIN: Duration = Duration::from_mins(1);
const ASIDE_MAX: Duration = Duration::from_hours(1);
/// The node then gets one job at a time, until one has completed or this time has passed without a failure.
const TRIAL_TIME: Duration = Duration::from_mins(2);
/// After a failure within this time, in milliseconds, the retry waits for another node even if that is busy.
const QUICK_MS: u64 = 60_000;
/// Other retries wait just long enough to find a free one.
const PREFERRED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct NodeFailures {
    nodes: BTreeMap<NodeId, NodeResults>,
    /// The nodes on which a job has failed, and until when it waits for another one.
    retries: BTreeMap<Member, (BTreeSet<NodeId>, Timestamp)>,
}

#[derive(Debug, Default)]
struct NodeResults {
    completed: u32,
    has_failed: bool,
    failed_in_a_row: u32,
    aside_for: Duration,
    aside_until: Timestamp,
}

impl NodeFailures {
    pub(super) fn on_ended(&mut self, now: Now, node: NodeId, end: &AttemptFinished, view: &View) {
        let Some(spec) = view.spec(end.attempt.job.group).filter(|spec| spec.options.nodes.is_none()) else { return };
        let results = self.nodes.entry(node).or_default();
        match end.ending.state() {
            JobState::Completed => {
                let (completed, has_failed) = (results.completed + 1, results.has_failed);
                *results = NodeResults { completed, has_failed, ..NodeResults::default() };
            }
            JobState::Failed if counts(&end.ending) => {
                (results.has_failed, results.failed_in_a_row) = (true, results.failed_in_a_row + 1);
                if results.failed_in_a_row >= FAILURES_MIN && results.aside_until <= now.at {
                    results.aside_for = (results.aside_for * 2).clamp(ASIDE_MIN, ASIDE_MAX);
                    results.aside_until = now.at + results.aside_for;
                }
                let (tried, until) = self.retries.entry(end.attempt.job.member).or_default();
                tried.insert(node);
                let fits = |&other: &NodeId| view.lacks(other, &spec.requirement, &Reservation::default()).is_empty();
                let has_choice = spec.retries > 0 && view.nodes.keys().filter(|it| !tried.contains(it)).any(fits);
                let is_quick =
                    end.started_unix_ms == 0 || end.ended_unix_ms.saturating_sub(end.started_unix_ms) < QUICK_MS;
                let wait = if is_quick { view.patience.lost_after } else { PREFERRED_FOR };
                *until = if has_choice { now.at + wait } else { now.at };
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, member: Member) {
        self.retries.remove(&member);
    }

    /// How many further jobs `node` may get, if that is limited. `workers` has the node of each assigned job.
    pub(crate) fn limit(
        &self,
        now: Now,
        node: NodeId,
        mut workers: impl Iterator<Item = NodeId> + Clone,
        view: &View,
    ) -> Option<usize> {
        let results = self
            .nodes
            .get(&node)
            .filter(|it| it.failed_in_a_row >= FAILURES_MIN && now.at < it.aside_until + TRIAL_TIME)?;
        // The node would fail the whole queue before the first job completes elsewhere.
        let is_promising = |other| view.is_up(other) && self.nodes.get(&other).is_none_or(|it| !it.has_failed);
        let is_suspect = self.has_healthy_node(view) || (results.completed == 0 && workers.clone().any(is_promising));
        is_suspect.then(|| usize::from(results.aside_until <= now.at && !workers.any(|worker| worker == node)))
    }

    /// The nodes on which the jobs fail, while a node that still takes them completes them.
    pub(super) fn set_aside(&self, view: &View) -> Vec<NodeId> {
        let failing =
            self.nodes.iter().filter(|(_, it)| it.failed_in_a_row >= FAILURES_MIN && self.has_healthy_node(view));
        failing.map(|(&node, _)| node).collect()
    }

    fn has_healthy_node(&self, view: &View) -> bool {
        self.nodes.iter().any(|(node, results)| {
            let takes_jobs = || view.is_up(*node) && view.nodes[node].accepting() == Accepting::Yes;
            !results.has_failed && results.completed >= SUCCESSES_MIN && takes_jobs()
        })
    }

    /// Whether the retry of `member` waits for another node than `node`.
    pub(crate) fn avoids(&self, now: Now, member: Member, node: NodeId) -> bool {
        self.retries.get(&member).is_some_and(|(tried, until)| now.at < *until && tried.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::AttemptId;
    use crate::job::{Ending, GroupSpec};
    use crate::test_support::{ME, TWO, array, at, finished, group, member, submitted, view};

    /// The state after jobs have ended: each with its index, its node and its exit code.
    fn after(ends: &[(u32, NodeId, u8)]) -> (NodeFailures, View) {
        let (mut failures, mut view) = (NodeFailures::default(), view(&[TWO]));
        submitted(&mut view, group(1), GroupSpec { retries: 3, ..array(9) }, 1, ME);
        for &(index, node, code) in ends {
            let attempt = AttemptId { job: member(1, index), epoch: 1, number: 1 };
            failures.on_ended(at(0), node, &finished(attempt, Ending::Exited { code }), &view);
        }
        (failures, view)
    }

    #[test]
    fn a_retry_waits_for_an_untried_node_for_a_limited_time() {
        let avoids = |ends, ms| [ME, TWO].map(|node| after(ends).0.avoids(at(ms), Member::Index(0), node));
        assert_eq!(avoids(&[(0, TWO, 1)], 299_999), [false, true]);
        assert_eq!(avoids(&[(0, TWO, 1)], 300_000), [false, false]);
        assert_eq!(avoids(&[(0, TWO, 1), (0, ME, 1)], 0), [false, false]);
    }

    #[test]
    fn a_failing_node_waits_for_the_results_of_others_and_then_gets_one_trial_job() {
        let (failures, view) = after(&[(0, TWO, 1), (1, TWO, 1), (2, TWO, 1)]);
        let limit = |ms, workers: &[NodeId]| failures.limit(at(ms), TWO, workers.iter().copied(), &view);
        assert_eq!([limit(0, &[ME]), limit(0, &[TWO])], [Some(0), None]);
        assert_eq!(
            [limit(60_000, &[ME]), limit(60_000, &[ME, TWO]), limit(180_000, &[ME, TWO])],
            [Some(1), Some(0), None]
        );
        assert_eq!(failures.set_aside(&view), [], "nothing is known about the script yet");
    }

    #[test]
    fn a_node_is_set_aside_only_beside_a_healthy_one() {
        let is_aside = |more: &[(u32, NodeId, u8)], ms| {
            let (failures, view) = after(&[&[(0, TWO, 1), (1, TWO, 1), (2, TWO, 1), (3, ME, 0)], more].concat());
            failures.limit(at(ms), TWO, std::iter::empty(), &view) == Some(0)
        };
        assert!(is_aside(&[(4, ME, 0)], 59_999));
        assert!(!is_aside(&[], 0) && !is_aside(&[(4, ME, 0)], 60_000));
        assert!(!is_aside(&[(4, ME, 0), (5, ME, 1)], 0), "the script fails everywhere");
        assert!(!is_aside(&[(4, ME, 0), (5, TWO, 0)], 0), "a success releases it");
    }
}

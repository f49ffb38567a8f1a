//! Decides about a job that nodes could not start because of an error of their own, such as a limit of processes. It
//! goes to the other nodes, and fails only when all that could run it have refused.

use std::collections::{BTreeMap, BTreeSet};

use proto::cluster::message::Accepting;
use proto::history::record::{AttemptKey, AttemptRecord, JobRecord};
use proto::model::capacity::{Reservation, UnmetRequirement};
use proto::model::id::{JobId, NodeId};
use proto::model::job::{Ending, GroupSpec};
use proto::model::round::NodeKind;
use proto::model::time::Now;

use crate::cluster::view::{NodeView, View};
use crate::scheduling::verdict::JobVerdict;

/// The attempts that have ended with an error of their node since the job has last run.
pub(crate) struct Refusals<'a> {
    /// The newest comes first.
    attempts: Vec<(AttemptKey, &'a Ending)>,
    pub(super) nodes: BTreeSet<NodeId>,
}

impl<'a> Refusals<'a> {
    pub(crate) fn of(record: &'a JobRecord) -> Self {
        let mut refusals = Self { attempts: Vec::new(), nodes: BTreeSet::new() };
        for (&key, attempt) in record.valid_rounds().rev() {
            let Some(ending) = node_error(attempt) else {
                if attempt.started_unix_ms.is_some() {
                    break;
                }
                continue;
            };
            refusals.attempts.push((key, ending));
            // Rank 0 has the ending of the whole round, also if another rank has caused it.
            let ranks = record.other_ranks(key).filter(|(_, rank)| node_error(rank).is_some());
            let nodes: Vec<NodeId> = ranks.map(|(rank, _)| rank.worker).collect();
            if nodes.is_empty() {
                refusals.nodes.insert(key.worker);
            }
            refusals.nodes.extend(nodes);
        }
        refusals
    }

    /// The verdict on a job that would otherwise get another attempt.
    pub(crate) fn verdict(&self, now: Now, job: JobId, spec: &GroupSpec, view: &View) -> JobVerdict {
        let has_retries_left = self.attempts.len() <= spec.retries as usize;
        match self.attempts.first() {
            Some(&(key, ending)) if !has_retries_left && !self.leave_a_choice(now, spec, view) => {
                JobVerdict::Done { attempt: Some((key.id(job), key.worker)), ending: ending.clone() }
            }
            _ => JobVerdict::Needed,
        }
    }

    /// Whether enough nodes that could run the job have not refused it. Its ranks need nodes of one kind.
    pub(super) fn leave_a_choice(&self, now: Now, spec: &GroupSpec, view: &View) -> bool {
        let needed = spec.options.nodes.map_or(1, |nodes| nodes.min as usize);
        let others = view.nodes.iter().filter(|(node, _)| !self.nodes.contains(node));
        let mut counts: BTreeMap<NodeKind<'_>, usize> = BTreeMap::new();
        for (_, seen) in others.filter(|&(&node, seen)| could_run(now, spec, (node, seen), view)) {
            *counts.entry(seen.capacity.kind(&spec.requirement)).or_default() += 1;
        }
        counts.values().any(|&count| count >= needed)
    }
}

fn node_error(attempt: &AttemptRecord) -> Option<&Ending> {
    attempt.finished.as_deref().map(|end| &end.ending).filter(|ending| ending.is_node_error())
}

/// Whether a node could run the job when it is idle. One that restarts counts, and a paused or lost one does not.
fn could_run(now: Now, spec: &GroupSpec, (node, seen): (NodeId, &NodeView), view: &View) -> bool {
    let awaited_for = view.patience.lost_after.max(view.patience.least_wait(seen));
    let is_restarting = |unmet: &UnmetRequirement| match unmet {
        UnmetRequirement::NotAlive => view.absent_for(now, node) < awaited_for,
        UnmetRequirement::NotAccepting => seen.accepting() == Accepting::Starting,
        _ => false,
    };
    let is_allowed =
        seen.advert.is_none() || (view.admits(node, &spec.user, &spec.requirement) && !view.needs_upgrade(node, spec));
    is_allowed && view.lacks(node, &spec.requirement, &Reservation::default()).iter().all(is_restarting)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::minority::Absence;
    use crate::scheduling::verdict::judge;
    use crate::test_support::{ME, THREE, TWO, at, attempt, ended, job, record, spec, view};
    use proto::model::job::StartFailure;
    use proto::model::round::NodeCount;

    fn no_process() -> Ending {
        Ending::NotStarted(StartFailure::System("the system cannot create a process".to_owned()))
    }

    fn refused_by(nodes: &[NodeId]) -> JobRecord {
        record((1..).zip(nodes).map(|(number, &node)| (1, number, node, ended(attempt(7, 1, number), no_process()))))
    }

    fn fails(record: &JobRecord, spec: &GroupSpec, view: &View, ms: u64) -> bool {
        assert_eq!(judge(spec, job(7), record, false), JobVerdict::Needed, "the record alone ends no job");
        Refusals::of(record).verdict(at(ms), job(7), spec, view) != JobVerdict::Needed
    }

    #[test]
    fn a_job_fails_only_if_all_nodes_refuse_it_and_it_has_no_retry_left() {
        for (retries, nodes, expected) in [
            (0, vec![], false),
            (0, vec![TWO], false),
            (0, vec![TWO, TWO, TWO], false),
            (0, vec![TWO, ME], true),
            (2, vec![TWO, ME], false),
            (2, vec![TWO, ME, TWO], true),
        ] {
            let spec = GroupSpec { retries, ..spec(1) };
            assert_eq!(fails(&refused_by(&nodes), &spec, &view(&[TWO]), 0), expected, "{retries}, {nodes:?}");
        }
    }

    #[test]
    fn a_node_that_restarts_is_awaited_until_it_is_lost() {
        let mut view = view(&[TWO]);
        let seen = view.nodes.get_mut(&TWO).unwrap();
        seen.refused_at = Some(at(0).at);
        seen.absence = Some(Absence { since: at(0).at, unix_ms: 0 });
        assert!(!fails(&refused_by(&[ME]), &spec(1), &view, 299_999));
        assert!(fails(&refused_by(&[ME]), &spec(1), &view, 300_000));
    }

    #[test]
    fn refusals_are_forgotten_when_the_job_has_run() {
        let mut record = refused_by(&[ME, TWO, TWO]);
        let preempted = AttemptRecord { started_unix_ms: Some(1), ..ended(attempt(7, 1, 2), Ending::Stopped) };
        record.attempts.insert(AttemptKey::of(attempt(7, 1, 2), TWO), preempted);
        assert!(!fails(&record, &spec(1), &view(&[TWO]), 0));
    }

    #[test]
    fn a_round_is_refused_by_the_node_of_the_rank_with_the_error() {
        let (mut record, second) = (refused_by(&[ME]), attempt(7, 1, 1).of_rank(1));
        record.attempts.insert(AttemptKey::of(second, TWO), ended(second, no_process()));
        assert_eq!(Refusals::of(&record).nodes, BTreeSet::from([TWO]));
        let mut pair = spec(1);
        pair.options.nodes = Some(NodeCount { min: 2, max: 2 });
        assert!(fails(&record, &pair, &view(&[TWO]), 0));
    }

    #[test]
    fn nodes_of_different_sites_are_no_choice_for_a_round() {
        let mut pair = spec(1);
        pair.options.nodes = Some(NodeCount { min: 2, max: 2 });
        let mut view = view(&[TWO, THREE]);
        assert!(!fails(&refused_by(&[TWO]), &pair, &view, 0));
        view.nodes.get_mut(&THREE).unwrap().capacity.labels.insert("site".to_owned(), "far".to_owned());
        assert!(fails(&refused_by(&[TWO]), &pair, &view, 0));
    }
}

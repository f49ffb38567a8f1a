//! Collects the evidence for the rules in `rules::cluster::problem`, and logs each change of a node's problem.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::cluster::message::Accepting;
use proto::cluster::obstacle::Obstacle;
use proto::model::job::StartFailure;
use proto::{Ending, NodeId, Timestamp};
use rules::Input;
use rules::cluster::problem::{Cause, PeerEvidence, Problem, ProblemMessage, SHORTAGE_FACT, Shortage, StopReason};

use super::LoopActor;
use crate::cluster::exclusion::Exclusion;
use crate::cluster::shortage;
use crate::log_targets::CLUSTER_LOG_TARGET;
use crate::spawn;
use crate::task_report::TaskReport;

/// Interval between two calls of [`LoopActor::look_for_problems`].
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The shortage that has prevented a start is shown for this time, unless a later job starts.
const FAILED_START_SHOWN_FOR: Duration = Duration::from_secs(60);
/// Number of a node's latest problems that are not logged again.
const REMEMBERED_MAX: usize = 3;

#[derive(Default)]
pub(super) struct ProblemState {
    evidence: BTreeMap<NodeId, PeerEvidence>,
    /// The problems at the last look.
    seen: BTreeMap<NodeId, Problem>,
    /// The problems of each node that are in the log, since it was last well. Two causes can alternate for days, as
    /// behind a firewall that rejects only some packets.
    logged: BTreeMap<NodeId, VecDeque<Problem>>,
    failed_start: Option<(Shortage, Timestamp)>,
    pub(super) runner_pid: Option<u32>,
    /// Whether this node has ended its jobs, because it was removed.
    has_ended_jobs: bool,
    /// Whether the last commit has failed.
    pub(super) is_journal_failing: bool,
}

impl LoopActor {
    pub(super) fn evidence(&mut self, node: NodeId) -> &mut PeerEvidence {
        self.state.problems.evidence.entry(node).or_default()
    }

    /// The nodes that have a problem now, including this one.
    pub(super) fn problems(&self) -> BTreeMap<NodeId, Problem> {
        let (now, view) = (self.now().at, self.core.view());
        let no_evidence = PeerEvidence::default();
        let mut problems = BTreeMap::new();
        for (&node, seen) in view.nodes.iter().filter(|(node, _)| !view.retired.contains(node)) {
            let problem = if node == view.me {
                Problem::reported_by(seen)
            } else {
                self.state.problems.evidence.get(&node).unwrap_or(&no_evidence).problem(now, seen)
            };
            problems.extend(problem.map(|problem| (node, problem)));
        }
        problems
    }

    pub(super) fn look_for_problems(&mut self) {
        self.look_at_commits();
        self.end_jobs_if_removed();
        if !self.state.standstill.is_reported {
            self.test_paths();
            self.log_problems();
        }
    }

    /// The cluster runs the jobs of a removed node elsewhere.
    fn end_jobs_if_removed(&mut self) {
        if self.membership.exclusion() == Some(Exclusion::Removed) {
            self.state.inputs.push(Input::Accepting(Accepting::Paused));
            if !std::mem::replace(&mut self.state.problems.has_ended_jobs, true) {
                self.attempts.interrupt_all();
            }
        }
    }

    fn test_paths(&mut self) {
        let (now, view) = (self.now().at, self.core.view());
        let all = &mut self.state.problems.evidence;
        all.retain(|node, _| view.nodes.contains_key(node));
        for (&node, evidence) in all {
            if self.context.net.is_stuck(node) {
                evidence.on_hint();
            }
            let Some(address) = evidence.take_due_test(now, &view.nodes[&node]) else { continue };
            let reports = self.reports.0.clone();
            spawn::task(async move {
                let result = net::test_path(&address).await;
                let _ = reports.send(TaskReport::PathTested { node, result });
            });
        }
    }

    pub(super) fn on_path_tested(&mut self, node: NodeId, result: Result<(), Obstacle>) {
        tracing::debug!(peer = %node.short(), ?result, "tested the path");
        let now = self.now().at;
        self.evidence(node).on_tested(now, result);
        if result == Err(Obstacle::LargePackets) {
            self.send_to_all(&ProblemMessage::LargePackets(node).into());
        }
    }

    pub(super) fn on_problem_message(&mut self, from: NodeId, message: ProblemMessage) {
        match message {
            ProblemMessage::Stopping(reason) => self.evidence(from).on_stopping(reason),
            ProblemMessage::LargePackets(node) => {
                let peer = if node == self.context.me { from } else { node };
                let evidence = self.evidence(peer);
                if !evidence.loses_large_packets() {
                    evidence.on_hint();
                }
            }
        }
    }

    /// A problem is logged once it has lasted for two looks, so that a passing one leaves no line.
    fn log_problems(&mut self) {
        let problems = self.problems();
        let before = std::mem::replace(&mut self.state.problems.seen, problems.clone());
        let mut logged = std::mem::take(&mut self.state.problems.logged);
        logged.retain(|node, _| self.core.view().nodes.contains_key(node) && !self.core.view().retired.contains(node));
        for (node, _) in logged.extract_if(.., |node, _| !problems.contains_key(node) && !before.contains_key(node)) {
            tracing::info!(target: CLUSTER_LOG_TARGET, peer = %node.short(), "{}: its problem has ended", self.name_of(node));
        }
        for (node, problem) in problems {
            let is_certain = before.get(&node) == Some(&problem) || matches!(problem.cause, Cause::Stopped(_));
            if is_certain && logged.get(&node).is_none_or(|earlier| !earlier.contains(&problem)) {
                self.log_problem(node, &problem);
                let earlier = logged.entry(node).or_default();
                earlier.push_front(problem);
                earlier.truncate(REMEMBERED_MAX);
            }
        }
        self.state.problems.logged = logged;
    }

    fn log_problem(&self, node: NodeId, problem: &Problem) {
        let (text, remedy) = problem.text_and_remedy();
        let line = format!("{}: {text}; {remedy}", self.name_of(node));
        if problem.cause == Cause::Stopped(StopReason::Requested) {
            tracing::info!(target: CLUSTER_LOG_TARGET, peer = %node.short(), kind = problem.kind(), "{line}");
        } else {
            tracing::warn!(target: CLUSTER_LOG_TARGET, peer = %node.short(), kind = problem.kind(), "{line}");
        }
    }

    /// Learns from the start of an attempt whether this node is out of processes or open files.
    pub(super) fn note_start(&mut self, input: &Input) {
        let failure: &StartFailure = match input {
            Input::Started { .. } => return self.state.problems.failed_start = None,
            Input::Unprepared { why, .. } => why,
            Input::Ended { finished, .. } if let Ending::NotStarted(failure) = &finished.ending => failure,
            _ => return,
        };
        if let Some(shortage) = shortage::of_failure(failure) {
            self.state.problems.failed_start = Some((shortage, self.now().at));
            self.machine.set_facts([(SHORTAGE_FACT, Some(shortage.report().to_owned()))]);
        }
    }

    pub(super) fn look_for_shortage(&self) {
        let now = self.now().at;
        let failed_start = self.state.problems.failed_start.filter(|&(_, at)| now < at + FAILED_START_SHOWN_FOR);
        let (machine, runner) = (self.machine.clone(), self.state.problems.runner_pid);
        spawn::task(async move {
            let found = shortage::find(runner).or(failed_start.map(|(shortage, _)| shortage));
            machine.set_facts([(SHORTAGE_FACT, found.map(|shortage| shortage.report().to_owned()))]);
        });
    }
}

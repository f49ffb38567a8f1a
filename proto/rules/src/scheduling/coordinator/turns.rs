//! Remembers the turns that the plan has given to the groups of this coordinator, and writes their changes to the log.

use std::collections::BTreeMap;

use proto::cluster::turns::{HeldTurn, turns_event, use_turn};
use proto::history::record::{AttemptKey, GroupRecord};
use proto::model::id::{AttemptId, GroupId, JobId, NodeId};

use super::Coordinator;
use crate::cluster::view::View;
use crate::effects::outbox::Out;

#[derive(Debug, Default)]
pub(super) struct OwnTurns {
    pub(super) held: Vec<HeldTurn>,
    /// The turns of jobs that were offered to a worker. A job that does not start there gets its turn back.
    offered: Vec<(AttemptId, NodeId, HeldTurn)>,
    /// What the log has, or will have soon.
    written: BTreeMap<GroupId, Vec<HeldTurn>>,
}

impl OwnTurns {
    pub(super) fn take_over(&mut self, group: GroupId, record: &GroupRecord) {
        let turns = record.turns(group);
        if !turns.is_empty() && !self.written.contains_key(&group) {
            self.held.extend(turns.iter().cloned());
            self.written.insert(group, turns);
        }
    }

    /// Returns whether the job has held a turn.
    pub(super) fn on_offered(&mut self, attempt: AttemptId, worker: NodeId) -> bool {
        let turn = use_turn(&mut self.held, attempt.job.group, worker);
        turn.map(|turn| self.offered.push((attempt, worker, turn))).is_some()
    }
}

impl Coordinator {
    /// Returns the turns of refused jobs, and ends those of groups that no longer wait or are on hold.
    pub(super) fn review_turns(&mut self, view: &View) {
        let OwnTurns { held, offered, .. } = &mut self.planning.turns;
        for (attempt, worker, turn) in std::mem::take(offered) {
            let JobId { group, member } = attempt.job;
            let Some((state, live)) = self.groups.get(&group).zip(view.groups.get(&group)) else { continue };
            let record = live.jobs.get(&member).and_then(|job| job.attempts.get(&AttemptKey::of(attempt, worker)));
            if live.has_outcome(member) || record.is_some_and(|it| it.began_unix_ms().is_some_and(|at| at > 0)) {
                continue;
            }
            if state.jobs.assignments().get(&member).is_some_and(|it| it.attempt == attempt) {
                offered.push((attempt, worker, turn));
            } else {
                held.push(turn);
            }
        }
        held.retain(|turn| {
            self.groups.get(&turn.group).is_some_and(|state| !state.rules.is_held && !state.jobs.queued().is_empty())
        });
        held.sort_unstable();
    }

    pub(super) fn write_turns(&mut self, out: &mut Out) {
        let OwnTurns { held, written, .. } = &mut self.planning.turns;
        let mut present: BTreeMap<GroupId, Vec<HeldTurn>> = BTreeMap::new();
        for turn in held.iter() {
            present.entry(turn.group).or_default().push(turn.clone());
        }
        let ended = written.keys().filter(|group| !present.contains_key(group) && self.groups.contains_key(group));
        out.events.extend(ended.map(|&group| turns_event(group, &[])));
        let changed = present.iter().filter(|(group, turns)| written.get(group) != Some(turns));
        out.events.extend(changed.map(|(&group, turns)| turns_event(group, turns)));
        *written = present;
    }
}

//! What a worker and the coordinators exchange in addition to offers: jobs that still run after a restart of the
//! daemon, the list of all jobs of the worker, and jobs that it returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::cluster::message::{Accepting, HELD_MAX, Message, OfferReply};
use proto::history::record::{AttemptKey, CheckpointMap, Claim, GroupRecord, JobRecord};
use proto::model::id::{AttemptId, GroupId, JobId, Member, NodeId};
use proto::model::job::{Ending, GroupSpec, StartFailure};
use proto::model::time::Now;

use super::ranks::Rank;
use super::{Phase, Slot, Worker, ended, of_group, of_job};
use crate::cluster::view::View;
use crate::effects::core_io::{Adopted, Effect};
use crate::effects::outbox::Out;
use crate::scheduling::owner;

/// After a job failed because the disk was full, no jobs are accepted for this time. The free space is measured again
/// soon after.
const DISK_FULL_FOR: Duration = Duration::from_secs(15);
/// A job that was accepted in advance is given back if it has not started after this time. The jobs before it then take
/// much longer than expected, and other nodes may be idle.
const WAIT_MAX: Duration = Duration::from_secs(1);

impl Worker {
    /// The number of accepted attempts that wait for resources.
    pub(crate) fn backlog(&self) -> usize {
        // An announced job cannot start before its entry is written.
        if self.announced.is_empty() { self.waiting.order.len() } else { 0 }
    }

    /// Gives back the jobs that were accepted in advance and are no longer admitted. They would wait behind paused ones.
    pub(crate) fn return_foreign(&mut self, now: Now, out: &mut Out) {
        let is_foreign = |slot: &Slot| !self.admits(slot);
        let waiting = self.waiting.order.iter().chain(&self.preemption.claims).copied();
        let foreign: Vec<AttemptId> = waiting.filter(|id| self.slots.get(id).is_some_and(is_foreign)).collect();
        for attempt in foreign {
            self.halt(now, attempt, out);
        }
        self.waiting.order.retain(|attempt| self.slots.contains_key(attempt));
    }

    fn admits(&self, slot: &Slot) -> bool {
        owner::admits(&self.capacity, &slot.spec.user, &slot.spec.requirement)
    }

    /// Gives back the jobs that have waited here for [`WAIT_MAX`].
    pub(super) fn return_overdue(&mut self, now: Now, out: &mut Out) {
        let is_overdue = |slot: &Slot| slot.accepted_at + WAIT_MAX <= now.at;
        let overdue = self.waiting.order.iter().copied().take_while(|attempt| is_overdue(&self.slots[attempt]));
        self.return_waiting(now, overdue.collect(), out);
    }

    /// Gives back the jobs of `group` that have not started, because its sweep was paused.
    pub(crate) fn return_group(&mut self, now: Now, group: GroupId, out: &mut Out) {
        self.return_where(now, out, |attempt, _| attempt.job.group == group);
    }

    /// Gives back the chosen jobs among those that were accepted in advance.
    pub(super) fn return_where(&mut self, now: Now, out: &mut Out, is_chosen: impl Fn(AttemptId, &Slot) -> bool) {
        let waiting = self
            .waiting
            .order
            .iter()
            .chain(&self.preemption.claims)
            .copied()
            .filter(|attempt| is_chosen(*attempt, &self.slots[attempt]));
        self.return_waiting(now, waiting.collect(), out);
    }

    /// Refuses attempts from the queue after all. This leaves nothing in the log, unless the coordinator has changed.
    pub(super) fn return_waiting(&mut self, now: Now, attempts: Vec<AttemptId>, out: &mut Out) {
        if attempts.is_empty() {
            return;
        }
        let mut refused: BTreeMap<(NodeId, GroupId, u32), Vec<(Member, u32)>> = BTreeMap::new();
        for attempt in attempts {
            let AttemptId { job: JobId { group, member }, epoch, number } = attempt;
            self.pull.forget_pace(group);
            match self.fences.get(&group).filter(|claim| claim.epoch == epoch) {
                Some(claim) => {
                    refused.entry((claim.coordinator, group, epoch)).or_default().push((member, number));
                    self.release(attempt);
                }
                // A reply can name only attempts of the current epoch.
                None => drop(self.halt(now, attempt, out)),
            }
        }
        self.waiting.order.retain(|attempt| self.slots.contains_key(attempt));
        for ((coordinator, group, epoch), refused) in refused {
            let reply = OfferReply { group, epoch, accepted: Vec::new(), refused, lacks: Vec::new() };
            out.send(coordinator, Message::OfferReply(Box::new(reply)));
        }
    }

    /// Takes over the attempts that the runner kept while the daemon was not running. Attempts that should run here
    /// according to the log, but are unknown to the runner, are reported as lost.
    pub(crate) fn on_adopted(&mut self, now: Now, adopted: Vec<Adopted>, view: &View, out: &mut Out) {
        for Adopted { attempt, spec, reservation, started_unix_ms } in adopted {
            self.used.add(&reservation);
            self.share(&spec, 1);
            let spec: Arc<GroupSpec> = Arc::from(spec);
            self.ranks.extend(Rank::new(now, attempt, &spec, true).map(|rank| (attempt, rank)));
            let phase = Phase::Running { reservation, since: now.at, halted: false };
            let checkpoints = CheckpointMap::new();
            self.slots.insert(
                attempt,
                Slot {
                    spec,
                    definition: None,
                    position: None,
                    accepted_at: now.at,
                    checkpoints,
                    timeout_s: None,
                    phase,
                },
            );
            // An attempt that still waits in the runner has no start time. The runner will report it.
            if started_unix_ms > 0 {
                self.begin_work(now, attempt, started_unix_ms);
                self.recall_work(attempt, started_unix_ms, view);
                self.unreported.insert(attempt, started_unix_ms);
                self.due.push_front((now.at, attempt));
                self.follow_timeout(attempt, view, out);
            }
            match view.groups.get(&attempt.job.group) {
                Some(live) => {
                    if let Some(claim) = live.record.claim {
                        self.fence(attempt.job.group, claim, view);
                    }
                    if live.has_outcome(attempt.job.member) || view.is_stop_requested(attempt.job) {
                        self.halt(now, attempt, out);
                    }
                }
                // The group is not in memory. Perhaps it finished without this attempt.
                None => out.effects.push(Effect::LookUp(attempt.job)),
            }
        }
        if self.accepting == Accepting::Starting {
            self.accepting = Accepting::Yes;
            self.keep_for_turns(now, view);
        }
        for (&group, live) in &view.groups {
            for (&member, record) in &live.jobs {
                self.on_record(now, JobId { group, member }, record, view, out);
            }
        }
        for (group, (coordinator, epoch)) in std::mem::take(&mut self.questions) {
            self.on_take_over(coordinator, group, epoch, view, out);
        }
        for (coordinator, id) in std::mem::take(&mut self.recounts) {
            self.on_recount(coordinator, id, out);
        }
    }

    /// Handles the stored records of a job that was running when the daemon started.
    pub(crate) fn on_looked_up(
        &mut self,
        now: Now,
        job: JobId,
        group: Option<&GroupRecord>,
        record: Option<&JobRecord>,
        out: &mut Out,
    ) {
        let over = group.is_some_and(GroupRecord::is_finished) || record.is_some_and(|record| record.outcome.is_some());
        if over {
            self.halt_where(now, out, |_| true, of_job(job));
        }
    }

    /// Returns an attempt to its coordinator because files, disk space or a secret are missing here. This is not
    /// written to the log. The job waits until another node, or this one at a later time, can run it.
    pub(crate) fn on_unprepared(
        &mut self,
        now: Now,
        attempt: AttemptId,
        failure: StartFailure,
        view: &View,
        out: &mut Out,
    ) {
        if failure == StartFailure::DiskFull {
            self.disk_full_until = now.at + DISK_FULL_FOR;
        }
        self.note_useless_claim(now, attempt);
        let ending = Ending::NotStarted(failure);
        let Some(Slot { phase: Phase::Running { halted, .. }, .. }) = self.slots.get(&attempt) else { return };
        let halted = *halted;
        let key = AttemptKey::of(attempt, view.me);
        let record = view.groups.get(&attempt.job.group).and_then(|live| live.jobs.get(&attempt.job.member));
        let is_logged = record.is_some_and(|record| record.attempts.contains_key(&key));
        let coordinator = self.fences.get(&attempt.job.group).map(|claim| claim.coordinator);
        self.release(attempt);
        match (coordinator, ending.unmet_requirement()) {
            (Some(coordinator), Some(why)) if !is_logged && !halted && attempt.node_rank() == 0 => {
                let named = vec![(attempt.job.member, attempt.number)];
                let (group, epoch) = (attempt.job.group, attempt.epoch);
                let reply = OfferReply { group, epoch, accepted: Vec::new(), refused: named, lacks: vec![why] };
                out.send(coordinator, Message::OfferReply(Box::new(reply)));
            }
            // The log already shows the start of the attempt, so it must also show its end.
            _ => {
                let ending = if halted { Ending::Stopped } else { ending };
                self.report(Box::new(ended(attempt, ending, now)), Vec::new(), out);
            }
        }
    }

    /// Reports to the coordinator of a group which of its jobs are here. The reply waits until the runner has reported
    /// its attempts.
    pub(crate) fn on_take_over(&mut self, from: NodeId, group: GroupId, epoch: u32, view: &View, out: &mut Out) {
        if !self.fence(group, Claim { epoch, coordinator: from }, view) {
            return;
        }
        if self.accepting == Accepting::Starting {
            self.questions.insert(group, (from, epoch));
            return;
        }
        let held = self.slots.range(of_group(group)).map(|(&attempt, _)| attempt);
        // Attempts that have just ended are included, because they are not lost. Their ends are being written to the
        // log.
        let holding = held.chain(self.ending.range(of_group(group)).copied()).collect();
        out.send(from, Message::TakeOverReply { group, epoch, holding });
    }

    /// Reports all jobs of this worker to a node that has taken over groups. The reply waits until the runner has
    /// reported its attempts.
    pub(crate) fn on_recount(&mut self, from: NodeId, id: u64, out: &mut Out) {
        if self.accepting == Accepting::Starting {
            self.recounts.insert(from, id);
            return;
        }
        let holding = self.slots.keys().chain(&self.ending).copied().take(HELD_MAX).collect();
        out.send(from, Message::Recounted { id, holding });
    }
}

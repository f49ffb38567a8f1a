//! Which jobs of an offer a worker accepts: those that fit now, and short ones in advance.

use std::sync::Arc;

use proto::cluster::message::{HELD_MAX, Message, Offer, OfferReply};
use proto::history::record::{AttemptKey, Claim};
use proto::model::capacity::{Requirement, Reservation, UnmetRequirement};
use proto::model::id::{AttemptId, GroupId, JobId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::Now;
use proto::sweep::Definition;

use super::{Phase, Slot, WaitingJob, Worker};
use crate::cluster::view::View;
use crate::effects::outbox::Out;

impl Worker {
    pub(crate) fn on_offer(&mut self, now: Now, from: NodeId, offer: Offer, view: &View, out: &mut Out) {
        if offer.spec.options.nodes.is_some() {
            return self.on_offer_of_round(now, from, offer, view, out);
        }
        let Offer { group, epoch, members, mut checkpoints, spec, position } = offer;
        let mut reply = OfferReply { group, epoch, accepted: Vec::new(), refused: Vec::new(), lacks: Vec::new() };
        let welcome = self.fence(group, Claim { epoch, coordinator: from }, view);
        let mut is_wanted_claim = self.pull.has_asked_to_claim(from, &spec);
        let is_asked = self.pull.has_asked_for(from, &spec);
        self.pull.on_reply(from, group);
        let open = welcome && self.is_open_for(now, (group, &spec), is_asked || spec.is_planned(), view);
        let (definition, spec) = (Definition::of(&spec).map(Arc::new), Arc::new(spec));
        // The jobs of this offer that fit now. They are in the queue only until the end of this step.
        let mut starting = 0;
        let waiting = WaitingJob::offered(group, &spec, view).sent_by(from);
        for (member, number) in members {
            let job = JobId { group, member };
            let attempt = AttemptId { job, epoch, number };
            let limit_s = self.time_limit_for(now, waiting, view);
            let is_in_time = |limit_s| spec.longest_s().is_some_and(|longest_s| longest_s <= limit_s);
            let fits_now = self.fits_beside_planned(&spec, view);
            let fills_gap = |limit_s| is_in_time(limit_s) && fits_now;
            let open = open && limit_s.is_none_or(fills_gap) && self.may_start(now, job, &spec, view);
            let is_blocked = self.is_blocked_by_claims(&spec.requirement);
            let fits = fits_now && !is_blocked;
            let claims =
                std::mem::take(&mut is_wanted_claim) && !fits && self.may_claim(&spec.user, &spec.requirement, view);
            if welcome && self.knows(attempt, view) {
                reply.accepted.push((member, number));
            } else if open && (claims || (!is_blocked && self.room(group, &spec.requirement, fits_now, starting))) {
                let slot = Slot {
                    spec: spec.clone(),
                    definition: definition.clone(),
                    position: Some(position),
                    accepted_at: now.at,
                    checkpoints: checkpoints.remove(&member).unwrap_or_default(),
                    timeout_s: None,
                    phase: Phase::Waiting,
                };
                if claims {
                    self.claim(now, attempt, slot, out)
                } else {
                    self.accept(attempt, slot)
                }
                self.note_served(now, waiting);
                // Reserve the GPUs now. Otherwise it is unknown which GPUs are free for the next job.
                if spec.requirement.gpus > 0 {
                    self.run_next(now, view, out);
                } else if fits {
                    starting += 1;
                }
                reply.accepted.push((member, number));
            } else {
                reply.refused.push((member, number));
            }
        }
        if !reply.refused.is_empty() {
            if is_asked && reply.accepted.is_empty() {
                self.pull.on_refused(now, from, &spec);
            }
            reply.lacks = self.lacks_for_reply(now, &spec, view);
        }
        out.send(from, Message::OfferReply(Box::new(reply)));
    }

    fn lacks_for_reply(&self, now: Now, spec: &GroupSpec, view: &View) -> Vec<UnmetRequirement> {
        let mut lacks = view.lacks(view.me, &spec.requirement, &self.planned());
        // Report the missing disk space even if it is not the only reason. Then the coordinator does not repeat this
        // offer at once.
        if !self.has_disk_for(now, spec) && !lacks.contains(&UnmetRequirement::Disk) {
            lacks.push(UnmetRequirement::Disk);
        }
        lacks
    }

    /// Whether this node takes such jobs now if it has room. Unless it or a plan has chosen them, it checks that it
    /// is their turn.
    fn is_open_for(&self, now: Now, (group, spec): (GroupId, &GroupSpec), is_chosen: bool, view: &View) -> bool {
        let is_out_of_turn = || {
            self.pull.has_asked_for_another_user(spec)
                || self.pull.has_more_urgent(now, WaitingJob::offered(group, spec, view), self, view)
        };
        self.accepting_with(view).takes(&spec.requirement)
            && view.lacks(view.me, &spec.requirement, &Reservation::default()).iter().all(UnmetRequirement::is_passing)
            && self.has_disk_for(now, spec)
            && crate::scheduling::owner::admits(&self.capacity, &spec.user, &spec.requirement)
            && !view.is_booked_against(now.unix_ms, view.me, (group, spec))
            && (is_chosen || !is_out_of_turn())
    }

    /// Handles the offer of rank 0, which then invites the other ranks.
    fn on_offer_of_round(&mut self, now: Now, from: NodeId, offer: Offer, view: &View, out: &mut Out) {
        let (group, epoch, named) = (offer.group, offer.epoch, offer.members.clone());
        let &[(member, number)] = named.as_slice() else { return };
        let attempt = AttemptId { job: JobId { group, member }, epoch, number };
        let is_accepted = self.fence(group, Claim { epoch, coordinator: from }, view)
            && self.accept_rank(now, attempt, offer, view, out);
        let (accepted, refused) = if is_accepted { (named, Vec::new()) } else { (Vec::new(), named) };
        out.send(
            from,
            Message::OfferReply(Box::new(OfferReply { group, epoch, accepted, refused, lacks: Vec::new() })),
        );
    }

    fn may_start(&self, now: Now, job: JobId, spec: &GroupSpec, view: &View) -> bool {
        let accepted =
            self.slots.values().filter(|slot| slot.spec.project == spec.project).map(|slot| slot.accepted_at);
        !view.is_on_hold(job)
            && !view.is_outdated(job.group, &spec.requirement)
            && !view.is_stop_requested(job)
            && !self.runs_copy_of(now, job)
            && !view.declines(now, (job.group, spec), accepted)
    }

    pub(crate) fn spec_of(&self, attempt: AttemptId) -> Option<&GroupSpec> {
        self.slots.get(&attempt).map(|slot| &*slot.spec)
    }

    fn accept(&mut self, attempt: AttemptId, slot: Slot) {
        self.waiting.add(attempt, &slot.spec.requirement);
        self.share(&slot.spec, 1);
        self.slots.insert(attempt, slot);
    }

    /// Whether the attempt was accepted before. If it has ended, its end is in the log or will be there soon.
    pub(super) fn knows(&self, attempt: AttemptId, view: &View) -> bool {
        let key = AttemptKey::of(attempt, view.me);
        let live = view.groups.get(&attempt.job.group);
        let record = live.and_then(|live| live.jobs.get(&attempt.job.member));
        self.slots.contains_key(&attempt)
            || self.ending.contains(&attempt)
            || record.is_some_and(|record| record.attempts.contains_key(&key))
            || live.is_some_and(|live| live.ended.contains(attempt.job.member))
    }

    /// Whether one more job can be accepted. Either there are enough free resources, or it may wait here for a short
    /// time. `starting` is the number of its group's queued jobs that will not have to wait.
    fn room(&self, group: GroupId, requirement: &Requirement, fits_now: bool, starting: u64) -> bool {
        if self.is_log_behind || self.slots.len() + self.ending.len() >= HELD_MAX {
            return false;
        }
        let gpus_free = requirement.gpus == 0 || self.waiting.gpu_jobs == 0;
        (gpus_free && fits_now)
            || self.waiting_of(group) < starting + self.pull.ahead(group, requirement, &self.capacity)
    }

    fn fits_beside_planned(&self, spec: &GroupSpec, view: &View) -> bool {
        let requirement = &spec.requirement;
        let cpu = u64::from(self.used.cpu_milli) + self.waiting.cpu_milli + u64::from(requirement.cpu_milli);
        let memory = self.used.memory.0.saturating_add(self.waiting.memory_bytes).saturating_add(requirement.memory.0);
        cpu <= u64::from(self.capacity.cpu_milli)
            && memory <= self.capacity.memory.0
            && self.capacity.fits(requirement, &self.used)
            && (self.capacity.gpus.is_empty()
                || self.crowds_gpus(&spec.user, requirement, &self.planned(), view).is_empty())
    }
}

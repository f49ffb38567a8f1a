//! The part of the core that passes each message to the rule that it concerns.

use proto::cluster::advert_message::AdvertMessage;
use proto::cluster::copy_message::CopyMessage;
use proto::cluster::message::{Message, Offer};
use proto::cluster::round_message::RoundMessage;
use proto::cluster::temporary_message::TemporaryMessage;
use proto::history::entry::Position;
use proto::history::event::Frame;
use proto::history::log::VersionVector;
use proto::model::id::{AttemptId, JobId, NodeId};
use proto::model::time::Now;

use super::Core;
use crate::cluster::doubts::DoubtMessage;
use crate::effects::core_io::Effect;
use crate::effects::outbox::Out;

impl Core {
    pub(super) fn on_message(&mut self, now: Now, from: NodeId, message: Message, out: &mut Out) {
        if self.view.removed.contains(&from) {
            return;
        }
        self.on_heard(now, from);
        match message {
            Message::Membership(packet) => {
                let news = self.membership.on_packet(now.at, &packet);
                self.on_membership(now, news, out);
            }
            Message::Fresh(entries) => self.on_signed(now, from, entries, true, false, out),
            Message::Entries { entries, more } => self.on_signed(now, from, entries, false, more, out),
            Message::Digest(digest) => {
                if self.replication.on_digest(now, from, digest, &self.view, out) {
                    let all = self.own_durable();
                    self.on_held(from, &all);
                    if self.storing.is_empty() {
                        self.snapshotting.on_equal(now, from, self.replication.durable(), &self.view, out);
                    }
                }
            }
            Message::Vector(theirs) => {
                self.on_vector_of(from, &theirs);
                self.replication.on_vector(now, from, &theirs, &self.snapshotting, out);
            }
            Message::VectorPart { first, last, vector } => {
                self.on_vector_of(from, &vector);
                self.replication.on_vector_part(now, from, (first, last, &vector), &self.snapshotting, out);
            }
            Message::VectorDigests(digests) => self.replication.on_vector_digests(from, &digests, out),
            Message::Want(ranges) => self.replication.on_want(from, ranges, &self.snapshotting, out),
            Message::Held(positions) => self.on_held(from, &positions),
            Message::Hold { .. } if self.view.is_temporary(self.view.me) => {}
            Message::Hold { position, bundle } => self.replication.on_store_request(now, from, position, bundle, out),
            Message::HoldDone { position, bundle } => {
                self.replication.on_hold_done(from, position, bundle, &self.view, out);
            }
            Message::Advert(advert) => self.on_advert(from, *advert),
            Message::Offer(offer) => self.on_offer(now, from, *offer, out),
            Message::OfferReply(reply) => self.coordinator.on_offer_reply(now, from, &reply, &self.view, out),
            Message::Demands(demands) => self.worker.pull_mut().on_demands(now, from, demands),
            Message::Pull { group, count } => {
                self.coordinator.on_pull(now, from, group, (count, None), &self.view, out)
            }
            Message::Cancel(attempts) => self.on_cancel(now, from, attempts, out),
            Message::TakeOver { group, epoch } => self.worker.on_take_over(from, group, epoch, &self.view, out),
            Message::TakeOverReply { group, epoch, holding } => {
                self.coordinator.on_take_over_reply(now, from, (group, epoch), &holding, &self.view, out);
            }
            Message::Recount(id) => self.worker.on_recount(from, id, out),
            Message::Recounted { id, holding } => {
                self.coordinator.on_recounted(now, from, id, &holding, &self.view, out);
            }
            // Like a refused connection: the node's jobs may continue, and are lost only after a grace period.
            Message::Leaving => {
                if let Some(seen) = self.view.nodes.get_mut(&from) {
                    seen.refused_at.get_or_insert(now.at);
                    seen.has_announced_shutdown = true;
                    self.members_changed = true;
                }
            }
            Message::Snapshot(snapshot) => {
                let local_state = (self.replication.durable(), self.log.identity(), &self.view);
                self.snapshotting.on_message(now, from, snapshot, local_state, out);
            }
            // The daemon handles secrets and addresses. `Secret::supersedes` decides which of two secrets is valid.
            Message::Secret(_) | Message::SecretChanged(_) | Message::Addrs(_) => {}
            Message::Framed(frame) => self.on_framed(now, from, &frame, out),
        }
    }

    /// The last entry on disk of each log that this node has written, also before earlier restarts.
    fn own_durable(&self) -> Vec<Position> {
        self.replication.durable().of(self.view.me).collect()
    }

    /// Another node has sent its version vector or a part of it. That may come before its advert.
    pub(super) fn on_vector_of(&mut self, from: NodeId, vector: &VersionVector) {
        if !vector.of(from).any(|head| head.log.is_temporary()) {
            self.on_held(from, &vector.of(self.view.me).collect::<Vec<_>>());
        }
    }

    /// Another node reported how much of some logs it has on disk.
    fn on_held(&mut self, from: NodeId, heads: &[Position]) {
        if self.view.is_temporary(from) {
            return;
        }
        let own = self.log.own();
        self.view.on_held(heads.iter().copied());
        if let Some(seen) = self.view.nodes.get_mut(&from) {
            let current = heads.iter().filter(|position| position.log == own).map(|position| position.seq);
            seen.acked_seq = current.fold(seen.acked_seq, u64::max);
            if !seen.holds_earlier_logs {
                let mut theirs = VersionVector::default();
                for &head in heads {
                    theirs.raise(head);
                }
                let mut earlier = self.replication.durable().of(own.author).filter(|head| head.log != own);
                seen.holds_earlier_logs = earlier.all(|head| theirs.covers(head));
            }
        }
        if self.coordinator.has_dependents() {
            self.coordinator.mark_dirty();
        }
    }

    /// Handles an offer of jobs. If the group is not in memory, it is either new, or it ended long ago. A coordinator
    /// that lost its disk offers such old jobs again until it has received the whole log. The store is asked, and jobs
    /// that are already finished are stopped.
    fn on_offer(&mut self, now: Now, from: NodeId, offer: Offer, out: &mut Out) {
        if !self.view.groups.contains_key(&offer.group) {
            let jobs = offer.members.iter().map(|&(member, _)| JobId { group: offer.group, member });
            out.effects.extend(jobs.map(Effect::LookUp));
        }
        self.worker.on_offer(now, from, offer, &self.view, out);
    }

    fn on_cancel(&mut self, now: Now, from: NodeId, mut attempts: Vec<AttemptId>, out: &mut Out) {
        attempts.retain(|&attempt| !self.worker.outlasts_cancel(now, attempt, &self.view));
        self.worker.on_cancel(now, from, &attempts, out);
    }

    fn on_framed(&mut self, now: Now, from: NodeId, frame: &Frame, out: &mut Out) {
        if let Some(message) = DoubtMessage::of(frame) {
            return self.on_doubt_message(from, message, out);
        }
        if let Some(message) = AdvertMessage::of(frame) {
            return self.on_advert_message(now, from, message, out);
        }
        match CopyMessage::of(frame) {
            Some(CopyMessage::Ask(attempt)) => return self.worker.on_copy_question(now, from, attempt, out),
            Some(CopyMessage::Runs(attempt, work)) => return self.coordinator.on_copy_runs(now, from, attempt, work),
            None => {}
        }
        match RoundMessage::of(frame) {
            Some(RoundMessage::Outlook(job, outlook)) => {
                self.coordinator.on_outlook(now, from, job, outlook, &self.view)
            }
            Some(RoundMessage::PullWithin(group, seconds)) => {
                self.coordinator.on_pull(now, from, group, (1, Some(seconds)), &self.view, out);
            }
            Some(message) => self.worker.on_round_message(now, from, message, &self.view, out),
            None => {
                TemporaryMessage::of(frame).into_iter().for_each(|it| self.on_temporary_message(now, from, it, out))
            }
        }
    }
}

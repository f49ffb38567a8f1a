//! The parts of the core that handle other nodes: connections, and which nodes are alive.

use std::collections::BTreeMap;

use proto::cluster::advert_message::AdvertMessage;
use proto::cluster::message::{Advert, Message};
use proto::cluster::reserved::QueueNotes;
use proto::history::congestion::Congestion;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::id::NodeId;
use proto::model::time::Now;
use proto::model::time::Timestamp;
use rand::seq::SliceRandom as _;

use super::{Core, UNHEARD_GRACE};
use crate::cluster::doubts::{DoubtMessage, Hearing, LOOK_EVERY, LifeSign};
use crate::cluster::membership::{self, Liveness};
use crate::effects::core_io::{Effect, News};
use crate::effects::outbox::Out;

/// Number of nodes that are asked in one look whether they hear a machine.
const WITNESSES: usize = 2;
/// Maximum factor by which a congested node looks more rarely.
const LOOK_SLOWDOWN_MAX: u32 = 4;

/// Minimum interval between two [`QueueNotes`].
const NOTES_EVERY: std::time::Duration = std::time::Duration::from_millis(250);

impl Core {
    /// Tells the other nodes that this one shuts down. Events that wait because of congestion are written now.
    pub(super) fn on_leave(&mut self, now: Now, out: &mut Out) {
        self.congestion = Congestion::default();
        self.replication.on_leave(out);
        for node in self.view.peers() {
            out.send(node, Message::Leaving);
        }
        let news = self.membership.leave(now.at);
        self.on_membership(now, news, out);
    }

    /// Handles the first message of a node that counts as dead. When a network partition ends, log entries can arrive
    /// before the membership protocol reports the node as alive. Without this rule, this node would take over the
    /// groups of that node, lose them to it again, and so on.
    pub(super) fn on_heard(&mut self, now: Now, from: NodeId) {
        self.doubts.on_sign(from, LifeSign::Message);
        if let Some(seen) = self.view.nodes.get_mut(&from)
            && seen.liveness == Some(Liveness::Down)
            && seen.spoke_after_death_at.is_none()
        {
            seen.spoke_after_death_at = Some(now.at);
            self.members_changed = true;
        }
    }

    pub(super) fn on_connected(&mut self, now: Now, node: NodeId, out: &mut Out) {
        if self.view.removed.contains(&node) {
            return;
        }
        self.awaited_adverts.insert(node);
        let seen = self.view.nodes.entry(node).or_default();
        seen.connected = true;
        seen.spoke_after_death_at = Some(now.at).filter(|_| seen.liveness == Some(Liveness::Down));
        seen.refused_at = None;
        seen.away_since_unix_ms = None;
        let news = self.membership.announce(now.at, node);
        self.on_membership(now, news, out);
        self.repeat_advert(node, out);
        self.replication.on_connected(now, node, &self.view, out);
        self.coordinator.on_connected(now, node, &self.view, out);
    }

    pub(super) fn on_disconnected(&mut self, node: NodeId) {
        self.awaited_adverts.remove(&node);
        if let Some(seen) = self.view.nodes.get_mut(&node) {
            seen.connected = false;
            seen.reserved.clear();
            seen.notes = QueueNotes::default();
            self.members_changed |= seen.spoke_after_death_at.take().is_some() || self.view.retired.contains(&node);
        }
    }

    pub(super) fn on_advert(&mut self, from: NodeId, advert: Advert) {
        self.is_reserved_unsent |= self.awaited_adverts.contains(&from);
        let was_full = self.view.nodes.get(&from).is_some_and(|seen| seen.is_disk_full());
        self.take_overs.is_unsure |= was_full != advert.capacity.is_disk_full();
        let protocol = self.view.nodes.get(&from).map(|seen| seen.capacity.protocol());
        let is_upgraded = protocol != Some(advert.capacity.protocol());
        let is_first = self.view.nodes.get(&from).is_none_or(|seen| seen.advert.is_none());
        if !is_first && self.view.nodes[&from].version().0 < advert.version.0 {
            self.view.failures.on_restart(from);
        }
        // The daemon on a new connection may have started before the last one, if that was its clone.
        if self.awaited_adverts.remove(&from)
            && let Some(seen) = self.view.nodes.get_mut(&from)
        {
            seen.advert.take_if(|old| old.version.0 > advert.version.0);
        }
        if self.view.on_advert(from, advert) {
            self.coordinator.mark_dirty();
            // The protocol of a node decides which groups it may coordinate.
            self.members_changed |= is_first || is_upgraded;
        }
    }

    pub(super) fn on_advert_message(&mut self, now: Now, from: NodeId, message: AdvertMessage, out: &mut Out) {
        let (since, version, used) = match message {
            AdvertMessage::Used { since, version, used } => (since, version, used),
            AdvertMessage::Repeat => return self.repeat_advert(from, out),
            AdvertMessage::Vacated(attempts) => return self.coordinator.on_vacated(now, from, attempts),
            AdvertMessage::Reserved(rooms) => {
                return self.view.nodes.get_mut(&from).into_iter().for_each(|seen| seen.reserved.clone_from(&rooms));
            }
            AdvertMessage::Notes(notes) => {
                return self.view.nodes.get_mut(&from).into_iter().for_each(|seen| seen.notes.clone_from(&notes));
            }
        };
        let known = self.view.nodes.get_mut(&from).and_then(|seen| seen.advert.as_mut());
        match known.filter(|known| known.version >= (version.0, since) && !self.awaited_adverts.contains(&from)) {
            Some(known) if known.version < version => {
                (known.version, known.used) = (version, used);
                self.coordinator.mark_dirty();
            }
            Some(_) => {}
            None => out.send(from, AdvertMessage::Repeat.into()),
        }
    }

    /// Tells all nodes which room and which quotas this one keeps, after a change or a new connection.
    pub(super) fn send_reserved(&mut self, now: Now, out: &mut Out) {
        let is_unsent = std::mem::take(&mut self.is_reserved_unsent);
        let rooms = self.worker.reserved(now);
        let notes = (is_unsent || self.notes_at <= now.at).then(|| {
            self.notes_at = now.at + NOTES_EVERY;
            QueueNotes { kept_quotas: self.coordinator.kept_quotas(), ..QueueNotes::default() }
        });
        let Some(own) = self.view.nodes.get_mut(&self.view.me) else { return };
        let mut news = Vec::new();
        if own.reserved != rooms || (is_unsent && !rooms.is_empty()) {
            own.reserved.clone_from(&rooms);
            news.push(AdvertMessage::Reserved(rooms));
        }
        if let Some(notes) = notes.filter(|it| own.notes != *it || (is_unsent && *it != QueueNotes::default())) {
            own.notes.clone_from(&notes);
            news.push(AdvertMessage::Notes(notes));
        }
        for message in news {
            for node in self.view.peers() {
                out.send(node, message.clone().into());
            }
        }
    }

    fn repeat_advert(&self, to: NodeId, out: &mut Out) {
        if let Some(advert) = self.advert.last_sent() {
            out.send(to, Message::Advert(Box::new(advert.clone())));
        }
    }

    /// Writes this node's name again if a clone that started later has written another one.
    pub(super) fn reclaim_name(&mut self) {
        if let Some((stamp, ..)) = self.view.nodes.get(&self.view.me).and_then(|own| own.record.joined.as_ref())
            && stamp.position.log.incarnation > self.named_after
            && let Some(advert) = self.advert.last_sent()
        {
            self.named_after = stamp.position.log.incarnation;
            self.join(advert.name.clone(), advert.software.clone());
        }
    }

    pub(super) fn on_refused(&mut self, now: Now, node: NodeId) {
        if let Some(seen) = self.view.nodes.get_mut(&node).filter(|seen| !seen.connected)
            && seen.refused_at.is_none()
        {
            seen.refused_at = Some(now.at);
            seen.away_since_unix_ms.get_or_insert(now.unix_ms);
            self.members_changed = true;
        }
    }

    pub(super) fn on_membership(&mut self, now: Now, news: Vec<membership::News>, out: &mut Out) {
        for item in news {
            match item {
                membership::News::Packet(to, packet) => out.send(to, Message::Membership(packet)),
                membership::News::Up(node) => {
                    self.set_liveness(now, node, Liveness::Alive);
                    out.effects.push(Effect::News(News::NodeUp(node)));
                }
                membership::News::Down(node) => self.on_given_up(now, node, out),
            }
        }
    }

    /// The membership protocol takes `node` for dead. That counts if its daemon has ended, or its machine is quiet.
    fn on_given_up(&mut self, now: Now, node: NodeId, out: &mut Out) {
        let may_live = self.doubts.hearing(node) != Hearing::Gone && !is_injected(InjectedBug::SlowMeansDead);
        match self.view.nodes.get_mut(&node).filter(|seen| may_live && seen.refused_at.is_none()) {
            Some(seen) => (seen.liveness, seen.is_stalled) = (Some(Liveness::Suspect), true),
            None => {
                self.set_liveness(now, node, Liveness::Down);
                out.effects.push(Effect::News(News::NodeDown(node)));
            }
        }
    }

    pub(super) fn set_liveness(&mut self, now: Now, node: NodeId, liveness: Liveness) {
        if node == self.view.me || self.view.removed.contains(&node) {
            return;
        }
        let seen = self.view.nodes.entry(node).or_default();
        seen.liveness = Some(liveness);
        seen.is_stalled = false;
        self.doubts.retain(|doubted| *doubted != node);
        seen.silent_since_start = false;
        seen.spoke_after_death_at = None;
        if liveness == Liveness::Alive {
            seen.refused_at = None;
            seen.away_since_unix_ms = None;
        } else if liveness == Liveness::Down {
            seen.away_since_unix_ms.get_or_insert(now.unix_ms);
        }
        self.members_changed = true;
    }

    /// Nodes that have been silent since the start count as down after a grace period.
    pub(super) fn refresh_liveness(&mut self, now: Now) {
        let grace_over = self.started_at.is_some_and(|started| started + UNHEARD_GRACE <= now.at);
        let is_over = |spoke_after_death_at: &mut Timestamp| *spoke_after_death_at + UNHEARD_GRACE <= now.at;
        for seen in self.view.nodes.values_mut() {
            self.members_changed |= seen.spoke_after_death_at.take_if(is_over).is_some();
            if seen.silent_since_start && grace_over {
                seen.silent_since_start = false;
                seen.liveness = Some(Liveness::Down);
                self.members_changed = true;
            }
        }
    }

    pub(super) fn next_look(&self) -> Timestamp {
        self.suspects_read_at + LOOK_EVERY * self.view.slowdown.min(LOOK_SLOWDOWN_MAX)
    }

    /// Reads the state of each node from the membership protocol, which has no event for suspicion. Looks for signs of
    /// life of those that do not reply.
    pub(super) fn look_at_suspects(&mut self, now: Now, out: &mut Out) {
        if now.at < self.next_look() {
            return;
        }
        let within = now.at - std::mem::replace(&mut self.suspects_read_at, now.at);
        let mut doubted = BTreeMap::new();
        for (node, liveness) in self.membership.nodes() {
            if let Some(seen) = self.view.nodes.get_mut(&node)
                && matches!(seen.liveness, Some(Liveness::Alive | Liveness::Suspect))
                && !seen.silent_since_start
            {
                seen.liveness = Some(liveness.min(Liveness::Suspect));
                doubted.extend((liveness != Liveness::Alive).then_some((node, liveness)));
            }
        }
        // The protocol forgets a node an hour after it has given it up.
        let stalled = self.view.nodes.iter().filter(|(_, seen)| seen.is_stalled);
        doubted.extend(stalled.map(|(&node, _)| (node, Liveness::Down)));
        self.doubts.retain(|node| doubted.contains_key(node));
        for (node, liveness) in doubted {
            let hearing = self.doubts.look(node);
            out.effects.push(Effect::Listen { node, within });
            let witnesses = if hearing >= Hearing::AskOthers { self.witnesses() } else { Vec::new() };
            for to in witnesses.into_iter().chain((hearing >= Hearing::Knock).then_some(node)) {
                out.send(to, DoubtMessage::Ask(node).into());
            }
            if liveness == Liveness::Down {
                self.on_given_up(now, node, out);
            }
        }
    }

    /// Some nodes that reply. Those with an address come first, because they have direct connections to most others.
    fn witnesses(&mut self) -> Vec<NodeId> {
        let nodes = &self.view.nodes;
        let replies = |node: &NodeId| nodes[node].connected && nodes[node].liveness == Some(Liveness::Alive);
        let mut witnesses: Vec<NodeId> = self.view.peers().filter(replies).collect();
        witnesses.shuffle(&mut self.rng);
        witnesses.sort_by_key(|node| nodes[node].advert.as_ref().is_none_or(|advert| advert.addrs.is_empty()));
        witnesses.truncate(WITNESSES);
        witnesses
    }

    pub(super) fn on_doubt_message(&mut self, from: NodeId, message: DoubtMessage, out: &mut Out) {
        match message {
            DoubtMessage::Ask(node) if node == self.view.me || self.doubts.is_witness(node) => {
                out.send(from, DoubtMessage::Heard(node).into());
            }
            DoubtMessage::Ask(_) => {}
            DoubtMessage::Heard(node) => self.doubts.on_sign(node, LifeSign::Witness),
        }
    }
}

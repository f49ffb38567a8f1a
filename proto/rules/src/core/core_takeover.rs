//! The part of the core that takes groups over: from a coordinator that is gone, or for the sake of one plan or of a
//! quota.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::cluster::live_group::LiveGroup;
use proto::cluster::message::Message;
use proto::history::event::Event;
use proto::model::id::GroupId;
use proto::model::time::Now;
use proto::model::time::Timestamp;

use super::Core;
use crate::cluster::view::View;
use crate::effects::outbox::Out;

/// Minimum interval at which groups are taken from coordinators that are alive. Two nodes that disagree about the
/// members would otherwise take them from each other as fast as the log travels.
const MOVE_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of groups of one move whose workers are told at once. Only the front of a queue can start meanwhile.
const FENCED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct TakeOvers {
    /// Groups that this node claims, with the highest epoch that it has written for each.
    pub(super) epochs: BTreeMap<GroupId, u32>,
    /// Whether a group under a quota may have another coordinator than it should.
    pub(super) is_unsure: bool,
    moved_at: Timestamp,
    /// Groups that this node takes from a coordinator that may still offer their jobs.
    unfenced: BTreeSet<GroupId>,
}

impl TakeOvers {
    fn take(&mut self, group: GroupId, live: &LiveGroup, view: &View, out: &mut Out) {
        let Some(claim) = live.record.claim.filter(|_| live.record.submitted.is_some()) else { return };
        // A member may have written the highest possible epoch. Then only the rank decides.
        let least = claim.epoch.saturating_add(1);
        let is_absent = view.nodes.get(&claim.coordinator).is_some_and(|seen| seen.absence.is_some());
        // Do not write a claim twice, and do not repeat a claim that lost against another one.
        if claim.coordinator == view.me
            || (view.side().defers && is_absent && live.record.stop.is_none())
            || self.epochs.get(&group).is_some_and(|&taken| taken >= least)
        {
            return;
        }
        let epoch = view.epoch_after(claim.epoch);
        self.epochs.insert(group, epoch);
        out.events.push(Event::TookOver { group, epoch });
    }

    /// Takes over `group` if its coordinator is gone or needs an upgrade, and this node is the next one in order.
    fn take_orphan(&mut self, group: GroupId, live: &LiveGroup, view: &View, out: &mut Out) {
        let is_orphan = live
            .record
            .claim
            .is_some_and(|claim| claim.coordinator != view.me && !view.can_coordinate(claim.coordinator, group));
        if is_orphan && view.next_coordinator(group) == Some(view.me) {
            self.take(group, live, view, out);
        }
    }

    /// Takes all contested groups if this node is the elected one, and several coordinators have some. A group that it has
    /// taken before is taken again only if it `may_repeat`.
    pub(super) fn take_contested(&mut self, may_repeat: bool, view: &View, out: &mut Out) {
        let coordinators = view.contested.coordinators().filter(|&node| view.is_up(node));
        if coordinators.clone().count() < 2 || view.planner() != Some(view.me) {
            return;
        }
        // A job could not start on a node to which its coordinator has no link.
        if view.peers().map(|node| &view.nodes[&node]).any(|seen| !seen.connected && !seen.silent_since_start) {
            return;
        }
        for node in coordinators.filter(|&node| node != view.me) {
            for group in view.contested.of(node) {
                let is_wanted = (may_repeat || !self.epochs.contains_key(&group))
                    && view.can_coordinate(view.me, group)
                    && view.quota_coordinator(group).is_none_or(|other| other == view.me);
                if let Some(live) = view.groups.get(&group).filter(|_| is_wanted) {
                    self.unfenced.extend((self.unfenced.len() < FENCED_MAX).then_some(group));
                    self.take(group, live, view, out);
                }
            }
        }
    }

    /// Makes the workers refuse the offers of the former coordinators before they answer the recount. A job could
    /// otherwise start after its worker has answered, and then a second time.
    pub(super) fn fence_moved(&mut self, changed: &[GroupId], view: &View, out: &mut Out) {
        for &group in changed {
            let claim = view.groups.get(&group).and_then(|live| live.record.claim);
            let is_decided =
                claim.is_none_or(|claim| self.epochs.get(&group).is_none_or(|&epoch| epoch <= claim.epoch));
            if is_decided
                && self.unfenced.remove(&group)
                && let Some(claim) = claim.filter(|claim| claim.coordinator == view.me)
            {
                view.peers().for_each(|node| out.send(node, Message::TakeOver { group, epoch: claim.epoch }));
            }
        }
    }

    /// Handles a changed record of a group. A new one under a quota is taken at once.
    pub(super) fn on_group(&mut self, group: GroupId, live: &LiveGroup, view: &View, out: &mut Out) {
        self.take_orphan(group, live, view, out);
        let Some(claim) = live.record.claim.filter(|claim| claim.coordinator != view.me) else { return };
        if view.quota_coordinator(group) == Some(view.me) {
            if claim.epoch == 1 { self.take(group, live, view, out) } else { self.is_unsure = true }
        }
    }
}

impl Core {
    /// Takes over groups whose coordinator is gone, if this node is their next coordinator.
    pub(super) fn take_over_orphans(&mut self, out: &mut Out) {
        self.take_overs.epochs.retain(|group, _| self.view.groups.contains_key(group));
        self.take_overs.is_unsure = true;
        for (&group, live) in &self.view.groups {
            self.take_overs.take_orphan(group, live, &self.view, out);
        }
    }

    /// Takes over groups whose coordinator is alive, but cannot give them their turn.
    pub(super) fn take_over_for_queue(&mut self, now: Now, out: &mut Out) {
        if now.at < self.take_overs.moved_at + MOVE_EVERY || self.is_catching_up(now) {
            return;
        }
        self.take_overs.moved_at = now.at;
        let view = &self.view;
        self.take_overs.take_contested(true, view, out);
        let checks_quotas = std::mem::take(&mut self.take_overs.is_unsure) && view.policy.limits_running();
        if !checks_quotas {
            return;
        }
        for (&group, live) in &view.groups {
            let Some(claim) = live.record.claim else { continue };
            if view.quota_coordinator(group) == Some(view.me) {
                // The claim can be refused or lose, and no other node starts the jobs under a quota.
                self.take_overs.is_unsure |= claim.coordinator != view.me;
                self.take_overs.take(group, live, view, out);
            }
        }
    }
}

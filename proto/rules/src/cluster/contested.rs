//! The groups whose waiting jobs only a plan starts, and the node that is elected to plan for all of them.
//!
//! While one coordinator has all these groups, it plans for them itself. When two have some, the elected node takes
//! them over (`core/core_takeover.rs`).

use std::collections::{BTreeMap, BTreeSet};

use proto::cluster::group_kind::not_begun;
use proto::history::record::GroupRecord;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::id::{GroupId, NodeId};

use crate::cluster::duty::{Duty, Nodes};
use crate::cluster::view::View;

/// By their coordinator.
#[derive(Debug, Default)]
pub(crate) struct ContestedGroups(BTreeMap<NodeId, BTreeSet<GroupId>>);

/// `None` unless the group is contested.
fn coordinator_of(record: &GroupRecord) -> Option<NodeId> {
    let spec = &record.submitted.as_ref()?.spec;
    let is_contested = spec.is_planned() && not_begun(record, spec) > 0 && !record.is_on_hold(None);
    record.claim.filter(|_| is_contested).map(|claim| claim.coordinator)
}

impl ContestedGroups {
    pub(crate) fn add(&mut self, group: GroupId, record: &GroupRecord) {
        if let Some(coordinator) = coordinator_of(record) {
            self.0.entry(coordinator).or_default().insert(group);
        }
    }

    pub(crate) fn remove(&mut self, group: GroupId, record: &GroupRecord) {
        if let Some(coordinator) = coordinator_of(record)
            && let Some(groups) = self.0.get_mut(&coordinator)
            && groups.remove(&group)
            && groups.is_empty()
        {
            self.0.remove(&coordinator);
        }
    }

    pub(crate) fn coordinators(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.0.keys().copied()
    }

    pub(crate) fn of(&self, coordinator: NodeId) -> impl Iterator<Item = GroupId> {
        self.0.get(&coordinator).into_iter().flatten().copied()
    }
}

impl View {
    /// The elected node. It also coordinates the groups under quotas.
    #[must_use]
    pub fn planner(&self) -> Option<NodeId> {
        let nodes = Nodes { me: self.me, all: &self.nodes };
        nodes.responsible(b"queue", Duty::Plan).filter(|_| !is_injected(InjectedBug::QuotaPerCoordinator))
    }

    pub(crate) fn is_contested_here(&self, group: GroupId) -> bool {
        self.contested.0.get(&self.me).is_some_and(|groups| groups.contains(&group))
    }

    /// The contested groups of the other coordinators that will move to the elected node.
    pub(crate) fn contested_elsewhere(&self) -> impl Iterator<Item = (NodeId, &BTreeSet<GroupId>)> {
        let others = self.contested.0.iter().map(|(&node, groups)| (node, groups));
        others.filter(|&(node, _)| node != self.me)
    }
}

//! Which node is responsible for something that only one node may do at a time. Nodes with the same view choose the
//! same one, without a message. Nodes of two releases must agree too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::model::id::{GroupId, NodeId};
use proto::model::ranking::rank_for;

use crate::cluster::view::{NodeView, Presence, View};

/// The nodes, as one of them sees them.
#[derive(Clone, Copy, Debug)]
pub struct Nodes<'a> {
    pub me: NodeId,
    pub all: &'a BTreeMap<NodeId, NodeView>,
}

#[derive(Clone, Copy, Debug)]
pub enum Duty<'a> {
    /// Takes over the jobs of a group.
    Group(&'a View, GroupId),
    /// Takes over a group under a quota. Nodes with full disks come last.
    Queue(&'a View, GroupId),
    /// Plans for the contested groups of all coordinators. Nodes with full disks come last.
    Plan,
    /// Controls the replicas of a service. Nodes with full disks come last.
    Service,
    /// Fires the ticks of a schedule. Nodes with full disks come last.
    Schedule,
    /// Deletes documents that removed nodes have left. Nodes with full disks come last.
    Cleanup,
    /// Hands out the numbers of a counter.
    Counter,
    /// Tells the receivers of the same files from whom to fetch.
    Tracker,
    /// Orders the appends to a journal. The writer of the last batch comes first.
    Journal { last_writer: Option<NodeId> },
    /// Says who computes a cached result. `silent` are the nodes that did not answer.
    Lease { silent: &'a BTreeSet<NodeId> },
}

impl Nodes<'_> {
    /// The node that has `duty` for `key`. `None` if no node is able to.
    #[must_use]
    pub fn responsible(&self, key: &[u8], duty: Duty<'_>) -> Option<NodeId> {
        self.succession(key, duty).first().copied()
    }

    /// The nodes that are able to have `duty` for `key`, in the order in which they take it.
    #[must_use]
    pub fn succession(&self, key: &[u8], duty: Duty<'_>) -> Vec<NodeId> {
        let is_up = |node| self.presence(node) == Presence::Up;
        let is_able = |&(&node, seen): &(&NodeId, &NodeView)| match duty {
            Duty::Group(view, group) | Duty::Queue(view, group) => view.can_coordinate(node, group),
            Duty::Plan => is_up(node) && !seen.is_temporary() && seen.advert.is_some(),
            Duty::Service | Duty::Schedule | Duty::Cleanup => is_up(node) && !seen.is_temporary(),
            Duty::Counter | Duty::Tracker => node == self.me || seen.connected,
            Duty::Journal { .. } => is_up(node),
            Duty::Lease { silent } => node == self.me || (is_up(node) && !silent.contains(&node)),
        };
        let mut able: Vec<_> = self.all.iter().filter(is_able).collect();
        // Temporary nodes come last, so they serve their own jobs only while they reach no permanent node.
        able.sort_by_cached_key(|&(&node, seen)| {
            let is_full = seen.is_disk_full();
            let comes_later = match duty {
                Duty::Queue(..) | Duty::Plan | Duty::Service | Duty::Schedule | Duty::Cleanup => is_full,
                Duty::Journal { last_writer } => last_writer != Some(node),
                _ => false,
            };
            (seen.is_temporary(), comes_later, Reverse(rank_for(key, node)))
        });
        able.into_iter().map(|(&node, _)| node).collect()
    }

    #[must_use]
    pub fn presence(&self, node: NodeId) -> Presence {
        if node == self.me { Presence::Up } else { self.all.get(&node).map_or(Presence::Down, NodeView::presence) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Liveness;
    use crate::test_support::{ME, TWO};
    use proto::cluster::message::Advert;
    use proto::model::capacity::Capacity;

    #[test]
    fn a_full_node_controls_no_services() {
        let mut view = View::new(ME);
        for (node, free) in [(ME, 0), (TWO, 1 << 40)] {
            let capacity = Capacity { disk_free: proto::model::size::ByteSize(free), ..Capacity::default() };
            view.on_advert(node, Advert { version: (1, 1), capacity, ..Advert::default() });
            let seen = view.nodes.get_mut(&node).unwrap();
            (seen.connected, seen.liveness) = (true, Some(Liveness::Alive));
        }
        let nodes = Nodes { me: ME, all: &view.nodes };
        assert!((0..32).all(|byte| nodes.responsible(&[byte; 16], Duty::Service) == Some(TWO)));
    }

    #[test]
    fn a_temporary_node_has_no_duties_beside_a_permanent_one() {
        let silent = BTreeSet::new();
        let mut view = View::new(ME);
        for (node, incarnation) in [(ME, 1), (TWO, proto::history::entry::FIRST_INCARNATION)] {
            view.on_advert(node, Advert { version: (incarnation, 1), ..Advert::default() });
            let seen = view.nodes.get_mut(&node).unwrap();
            (seen.connected, seen.liveness) = (true, Some(Liveness::Alive));
        }
        for (me, key) in (0..32).flat_map(|byte| [ME, TWO].map(|me| (me, [byte; 16]))) {
            let chosen = |duty| Nodes { me, all: &view.nodes }.responsible(&key, duty).unwrap();
            let released =
                std::cmp::max_by_key(ME, TWO, |node| *blake3::hash(&[&key[..], &node.0].concat()).as_bytes());
            assert_eq!(
                std::cmp::max_by_key(ME, TWO, |&node| rank_for(&key, node)),
                released,
                "all releases rank alike"
            );
            for duty in [Duty::Counter, Duty::Journal { last_writer: None }, Duty::Lease { silent: &silent }] {
                assert_eq!(chosen(duty), ME, "{duty:?}");
            }
            assert_eq!(chosen(Duty::Journal { last_writer: Some(TWO) }), ME);
            assert_eq!([Duty::Service, Duty::Schedule, Duty::Group(&view, GroupId(key))].map(chosen), [ME; 3]);
        }
    }
}

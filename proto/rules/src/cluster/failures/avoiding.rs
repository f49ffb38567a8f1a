//! Which jobs a node does not get because of its failures. It always gets those that no other node can run.

use std::time::Duration;

use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::Reservation;
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::{Now, Timestamp};

use super::evidence::{COMPARISONS, IsAlike, Likeness, SURVIVED_MS, is_counted};
use super::{AttemptResult, HEAD_START, ProjectResults, Suspicion};
use crate::cluster::view::View;

impl View {
    fn suspicion(&self, node: NodeId, spec: &GroupSpec) -> Option<(&ProjectResults, Suspicion)> {
        let project = self.failures.projects.get(&spec.project)?;
        let suspicion = project.nodes.get(&node)?.suspicion?;
        (is_counted(spec) && !is_injected(InjectedBug::FeedBrokenNode)).then_some((project, suspicion))
    }

    /// The nodes that could run such a job if they were idle, and that are not known to be broken.
    fn alternatives(&self, spec: &GroupSpec) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(move |&node| {
            self.suspicion(node, spec).is_none_or(|(_, it)| !it.is_proven)
                && self.lacks(node, &spec.requirement, &Reservation::default()).is_empty()
                && self.nodes[&node].capacity.has_disk_for(spec)
                && self.admits(node, &spec.user, &spec.requirement)
                && !self.needs_upgrade(node, spec)
        })
    }

    /// Whether the jobs of a group wait for another node than `node`, among those that are usable.
    pub(crate) fn avoids(
        &self,
        now: Now,
        node: NodeId,
        (group, spec): (GroupId, &GroupSpec),
        is_usable: impl Fn(NodeId) -> bool,
    ) -> bool {
        let Some((project, suspicion)) = self.suspicion(node, spec).filter(|(_, it)| it.is_current(now.at)) else {
            return false;
        };
        let mut others = self.alternatives(spec).filter(|&other| is_usable(other));
        if suspicion.is_proven {
            return others.next().is_some();
        }
        let likeness = Likeness::of(group, spec);
        let is_tried = now.at < suspicion.tried_until + HEAD_START;
        let has_room = |other| self.lacks(other, &spec.requirement, &self.nodes[&other].used()).is_empty();
        let is_better = |other, is_like: IsAlike| {
            let is_similar = |it: &AttemptResult| is_like(it.likeness, likeness);
            project.nodes[&node].in_a_row().filter(|it| is_similar(it)).count() >= suspicion.failures_needed()
                && !project.nodes.get(&other).is_some_and(|it| it.failures.iter().any(is_similar))
        };
        others.any(|other| COMPARISONS.into_iter().any(|it| is_better(other, it)) && (is_tried || has_room(other)))
    }

    /// Whether this node refuses a job. It knows of its failures before the coordinators do. When it is tried again, it
    /// takes one job at a time: `accepted` says when it took each that it has of the project.
    pub(crate) fn declines(
        &self,
        now: Now,
        (group, spec): (GroupId, &GroupSpec),
        mut accepted: impl Iterator<Item = Timestamp>,
    ) -> bool {
        let Some((_, suspicion)) = self.suspicion(self.me, spec) else { return false };
        if suspicion.is_current(now.at) {
            return now.at < suspicion.since.at + HEAD_START && self.avoids(now, self.me, (group, spec), |_| true);
        }
        suspicion.is_proven
            && accepted.any(|at| now.at < at + Duration::from_millis(SURVIVED_MS))
            && self.alternatives(spec).next().is_some()
    }
}

//! Which jobs a node can and may take, by its protocol, its GPUs and its owner.

use proto::cluster::owner_facts::ACTIVE_FACT;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::{Capacity, Requirement};
use proto::model::gpus::shares::FRACTION_LABEL;
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::people::{BookedFor, Booking, REPLICA_LEAD};

use crate::cluster::view::View;

impl View {
    /// Whether `node` is known to be of a release before that of `spec`. It must then neither run nor coordinate the job.
    pub(crate) fn needs_upgrade(&self, node: NodeId, spec: &GroupSpec) -> bool {
        let announced = self.nodes.get(&node).filter(|seen| seen.advert.is_some());
        announced.is_some_and(|seen| !seen.capacity.has_protocol(spec.requirement.protocol))
            && !is_injected(InjectedBug::IgnoreProtocol)
    }

    /// Whether a booking keeps a job of `spec` off `node`. Preemptible jobs use a booked node while its holder does not.
    /// During a maintenance, an admin can submit a job that names the node.
    #[must_use]
    pub fn is_booked_against(&self, now_unix_ms: u64, node: NodeId, (group, spec): (GroupId, &GroupSpec)) -> bool {
        let is_against = |booking: &Booking| {
            let is_tolerated = match booking.holder {
                BookedFor::Maintenance => {
                    booking.from_unix_ms <= group.unix_ms()
                        && !spec.requirement.nodes.is_empty()
                        && self.policy.may_test_nodes(&spec.user)
                }
                _ => spec.requirement.is_preemptible(),
            };
            let longest_s = spec.longest_s().unwrap_or(self.wait_ms(booking.lead_for(spec)) / 1_000);
            booking.nodes.contains(&node)
                && !booking.is_for(&spec.user, &spec.project)
                && !is_tolerated
                && booking.begins_within(now_unix_ms, longest_s)
        };
        spec.external_process.is_none() && self.policy.bookings.values().any(is_against)
    }

    /// Whether `node` is booked for the jobs of `spec` now.
    pub(crate) fn is_booked_for(&self, now_unix_ms: u64, node: NodeId, spec: &GroupSpec) -> bool {
        self.policy.bookings.values().any(|booking| {
            booking.nodes.contains(&node)
                && booking.is_for(&spec.user, &spec.project)
                && booking.begins_within(now_unix_ms, 1)
        })
    }

    /// Marks the nodes whose maintenance has begun or is about to.
    pub(crate) fn note_maintenance(&mut self, now_unix_ms: u64) {
        let lead_s = self.wait_ms(REPLICA_LEAD) / 1_000;
        let all = self.policy.bookings.values().filter(|booking| booking.holder == BookedFor::Maintenance);
        let near = all.filter(|booking| booking.begins_within(now_unix_ms, lead_s));
        for (node, seen) in &mut self.nodes {
            seen.is_near_maintenance = near.clone().any(|booking| booking.nodes.contains(node));
        }
    }

    /// Makes a new job require the protocol of this node.
    pub(crate) fn require_protocol(&self, requirement: &mut Requirement) {
        let own = self.nodes.get(&self.me).map_or(0, |own| own.capacity.protocol());
        requirement.protocol = requirement.protocol.max(own);
    }

    /// Fixes what a share counts: its part of the smallest card that it can get now. Without one, it counts as a card.
    pub(crate) fn weigh_gpu_share(&self, requirement: &mut Requirement) {
        let Some(share) = requirement.gpu_share() else { return };
        let cards = self.nodes.values().flat_map(|seen| &seen.capacity.gpus).filter(|gpu| requirement.accepts(gpu));
        let smallest = cards.map(|gpu| gpu.memory.0).min();
        let fraction = smallest.map_or(1_000, |memory| share.0.saturating_mul(1_000) / memory.max(1));
        requirement.labels.insert(FRACTION_LABEL.to_owned(), fraction.to_string());
    }
}

/// Whether a node starts a job of `user` now. A process that is only tracked requires no CPU, and is always admitted.
#[must_use]
pub fn admits(capacity: &Capacity, user: &str, requirement: &Requirement) -> bool {
    capacity.facts.get(ACTIVE_FACT).is_none_or(|owners| !is_foreign(owners, user, requirement))
}

pub(crate) fn is_foreign(owners: &str, user: &str, requirement: &Requirement) -> bool {
    requirement.cpu_milli > 0 && !owners.split(',').any(|owner| owner == user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_work_goes_only_to_upgraded_nodes() {
        use crate::test_support::{ME, TWO, spec};
        use proto::cluster::message::Advert;
        let upgraded = Capacity { labels: proto::model::protocol::node_labels(), ..Capacity::default() };
        let (mut view, mut job) = (View::new(ME), spec(1));
        view.on_advert(ME, Advert { capacity: upgraded, ..Advert::default() });
        view.on_advert(TWO, Advert::default());
        assert!(!view.needs_upgrade(TWO, &job));
        view.require_protocol(&mut job.requirement);
        assert_eq!([ME, TWO].map(|node| view.needs_upgrade(node, &job)), [false, true]);
    }

    #[test]
    fn new_work_leaves_its_quota_to_an_older_coordinator_with_waiting_jobs() {
        use crate::test_support::{ME, TWO, changed, group, spec, submitted, view};
        let mut view = view(&[TWO]);
        view.nodes.get_mut(&ME).unwrap().capacity.labels = proto::model::protocol::node_labels();
        view.policy.apply("quota/vision", Some(r#"{"cpu_milli":2000}"#));
        let new = changed(spec(1_000), |spec| view.require_protocol(&mut spec.requirement));
        submitted(&mut view, group(1), new, 1, ME);
        assert!(!view.is_quota_elsewhere(group(1)));
        submitted(&mut view, group(2), spec(1_000), 1, TWO);
        assert!(view.is_quota_elsewhere(group(1)));
        view.groups.get_mut(&group(2)).unwrap().record.tally.running = 1;
        assert!(!view.is_quota_elsewhere(group(1)), "the log has the jobs that run");
    }

    #[test]
    fn a_share_counts_as_its_part_of_the_smallest_card() {
        use proto::cluster::message::Accepting;
        use proto::{ByteSize, Capacity, Gpu};

        use crate::test_support::real_models::model;
        use crate::test_support::{TWO, advert, view};

        let card = |gib: u64| Gpu { uuid: gib.to_string(), memory: ByteSize(gib << 30), ..model("A100") };
        let cards = Capacity { gpus: vec![card(80), card(40)], ..Capacity::default() };
        let mut view = view(&[TWO]);
        assert!(view.on_advert(TWO, advert(2, &cards, Accepting::Yes)));
        for (gib, expected) in [(10, 250), (60, 750), (100, 1_000)] {
            let mut requirement = Requirement { gpus: 1, ..Requirement::default() };
            requirement.share_gpus(Some(ByteSize(gib << 30)));
            view.weigh_gpu_share(&mut requirement);
            assert_eq!(requirement.gpu_milli(), expected);
        }
    }
}

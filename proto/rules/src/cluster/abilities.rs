//! Which jobs a node can and may take, by its features, its GPUs and its owner.

use proto::cluster::owner_facts::ACTIVE_FACT;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::{Capacity, Requirement};
use proto::model::feature::{Feature, LABEL_PREFIX};
use proto::model::gpus::shares::FRACTION_LABEL;
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::protocol;
use proto::people::{BookedFor, Booking, REPLICA_LEAD};

use crate::cluster::view::{NodeView, View};

impl NodeView {
    /// Whether the software of the node has this feature.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.capacity.labels.contains_key(feature.texts().0)
    }

    /// Whether its software is known to lack this feature.
    pub(crate) fn lacks(&self, feature: Feature) -> bool {
        self.advert.is_some() && !self.has(feature)
    }

    /// Number of features in its advert.
    pub(crate) fn features(&self) -> usize {
        self.capacity.labels.keys().filter(|key| key.starts_with(LABEL_PREFIX)).count()
    }
}

impl View {
    /// The label of a feature that `spec` needs, and that `node` is known to lack. The node must then neither run nor
    /// coordinate the job.
    pub(crate) fn missing_feature<'a>(&self, node: NodeId, spec: &'a GroupSpec) -> Option<&'a str> {
        let seen = self.nodes.get(&node).filter(|_| !is_injected(InjectedBug::IgnoreFeatures))?;
        let is_missing = |key: &&str| {
            key.starts_with(LABEL_PREFIX) && seen.advert.is_some() && !seen.capacity.labels.contains_key(*key)
        };
        spec.requirement.labels.keys().map(String::as_str).find(is_missing)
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

    /// Makes a new job require the protocol of this node, and the labels of its features.
    pub(crate) fn require_features(&self, spec: &mut GroupSpec) {
        let Some(own) = self.nodes.get(&self.me) else { return };
        if own.capacity.labels.contains_key(protocol::PROTOCOL_LABEL) {
            protocol::add_label(&mut spec.requirement.labels);
        }
        for feature in Feature::of_job(spec).filter(|&feature| own.has(feature)) {
            feature.require(&mut spec.requirement, true);
        }
    }
}

impl View {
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
    use proto::model::role::JobRole;

    #[test]
    fn a_step_requires_its_label() {
        use crate::test_support::{ME, TWO, group, spec};
        use proto::cluster::message::Advert;
        let mut step = spec(1);
        step.role = JobRole::Step { pipeline: group(1), name: "publish".to_owned(), plan: None };
        let current = Capacity { labels: Feature::labels().collect(), ..Capacity::default() };
        for (capacity, may_run) in [(Capacity::default(), false), (current.clone(), true)] {
            let mut view = View::new(ME);
            view.on_advert(ME, Advert { capacity: current.clone(), ..Advert::default() });
            view.on_advert(TWO, Advert { capacity, ..Advert::default() });
            view.require_features(&mut step);
            assert!(Feature::Pipelines.is_required(&step.requirement));
            assert_eq!(view.missing_feature(TWO, &step).is_none(), may_run);
        }
    }

    #[test]
    fn new_work_goes_only_to_upgraded_nodes() {
        use crate::test_support::{ME, TWO, spec};
        use proto::cluster::message::Advert;
        let earlier = Capacity { labels: Feature::labels().collect(), ..Capacity::default() };
        let mut upgraded = earlier.clone();
        protocol::add_label(&mut upgraded.labels);
        let (mut view, mut job) = (View::new(ME), spec(1));
        view.on_advert(ME, Advert { capacity: upgraded, ..Advert::default() });
        view.on_advert(TWO, Advert { capacity: earlier, ..Advert::default() });
        assert_eq!(view.missing_feature(TWO, &job), None);
        view.require_features(&mut job);
        assert_eq!([ME, TWO].map(|node| view.missing_feature(node, &job)), [None, Some(protocol::PROTOCOL_LABEL)]);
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

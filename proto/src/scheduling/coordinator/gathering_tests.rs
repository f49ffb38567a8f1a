//! Tests of how a coordinator finds the nodes for a job that needs several.

use super::*;
use crate::feature::Feature;
use crate::job::GroupSpec;
use crate::message::Accepting;
use crate::round::NodeCount;
use crate::round_message::{Outlook, RoundMessage};
use crate::test_support::{ME, advert, at, capacity, did, group, job, spec, submitted, view};
use crate::view::NodeView;
use Sent::{Keep, Release, Round};

/// A message of the coordinator. Nodes are given by their numbers.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sent {
    /// With the seconds until the start.
    Keep(u8, u64),
    Release(u8),
    Round(Vec<u8>),
}

struct Cluster {
    coordinator: Coordinator,
    view: View,
}

impl Cluster {
    /// Job 7 needs one CPU on each node. The workers are numbered from 2, and use these numbers of their four CPUs.
    fn new(min: u32, max: u32, used: &[u32]) -> Self {
        let nodes: Vec<_> = (2..).take(used.len()).map(|number| NodeId([number; 32])).collect();
        let mut view = view(&nodes);
        view.on_advert(ME, advert(2, &capacity(4_000), Accepting::Paused));
        for (node, cpus) in nodes.iter().zip(used) {
            view.nodes.get_mut(node).unwrap().advert.as_mut().unwrap().used.cpu_milli = cpus * 1_000;
        }
        let mut cluster = Self { coordinator: Coordinator::default(), view };
        cluster.submit(7, "ada", NodeCount { min, max });
        cluster
    }

    fn submit(&mut self, number: u8, user: &str, size: NodeCount) {
        let mut spec = GroupSpec { user: user.to_owned(), ..spec(1_000) };
        spec.options.nodes = Some(size);
        submitted(&mut self.view, group(number), spec, 1, ME);
        did(|out| self.coordinator.on_group(at(0), group(number), true, &self.view, out));
    }

    fn node(&mut self, number: u8) -> &mut NodeView {
        self.view.nodes.get_mut(&NodeId([number; 32])).unwrap()
    }

    fn step(&mut self, ms: u64, replies: &[(u8, Outlook)]) -> Vec<Sent> {
        for &(number, outlook) in replies {
            self.coordinator.on_outlook(at(ms), NodeId([number; 32]), job(7), outlook);
        }
        let result = did(|out| self.coordinator.gather(at(ms), Reservation::default, &self.view, out));
        let describe = |(to, message): (NodeId, Message)| match message {
            Message::Offer(offer) if offer.spec.round()[0] == to => {
                Round(offer.spec.round().iter().map(|node| node.0[0]).collect())
            }
            Message::Framed(frame) => match RoundMessage::of(&frame) {
                Some(RoundMessage::Keep(claim)) => Keep(to.0[0], claim.starts_in_s),
                Some(RoundMessage::Release(_)) => Release(to.0[0]),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let mut sent: Vec<_> = result.sends.into_iter().map(describe).collect();
        sent.sort();
        sent
    }
}

fn claims(nodes: impl IntoIterator<Item = u8>) -> Vec<Sent> {
    nodes.into_iter().map(|node| Keep(node, 0)).collect()
}

#[test]
fn a_round_starts_as_soon_as_enough_nodes_are_ready_and_the_others_are_released() {
    let mut cluster = Cluster::new(2, 2, &[2, 1, 0, 4]);
    assert_eq!(cluster.step(0, &[]), claims(2..=4));
    assert_eq!(cluster.step(1, &[(2, Outlook::Free)]), []);
    assert_eq!(cluster.step(2, &[(3, Outlook::Free)]), [Release(4), Round(vec![3, 2])]);
    assert_eq!(cluster.step(3, &[]), []);
}

#[test]
fn twice_the_needed_nodes_are_asked_the_least_loaded_first() {
    assert_eq!(Cluster::new(3, 3, &[3, 0, 1, 2, 2, 1, 0, 3]).step(0, &[]), claims(3..=8));
}

#[test]
fn an_elastic_job_waits_half_a_second_for_further_nodes() {
    let mut cluster = Cluster::new(2, 3, &[0, 1, 2]);
    cluster.step(0, &[]);
    assert_eq!(cluster.step(250, &[(2, Outlook::Yielded), (3, Outlook::Free)]), []);
    assert_eq!(cluster.step(500, &[]), [Release(4), Round(vec![3, 2])]);
}

#[test]
fn a_waiting_job_keeps_the_nodes_that_are_free_first_and_asks_all_every_ten_seconds() {
    let mut cluster = Cluster::new(2, 2, &[4, 4, 4]);
    assert_eq!(cluster.step(0, &[]), claims(2..=4));
    assert_eq!(
        cluster.step(1, &[(2, Outlook::Within(90)), (3, Outlook::Within(60)), (4, Outlook::Free)]),
        [Release(2)]
    );
    assert_eq!(cluster.step(750, &[]), []);
    assert_eq!(cluster.step(1_000, &[]), [Keep(3, 58), Keep(4, 58)]);
    assert_eq!(cluster.step(10_000, &[]), [Keep(2, 58), Keep(3, 58), Keep(4, 58)]);
    assert_eq!(cluster.step(10_001, &[(3, Outlook::Free)]).len(), 2, "the round starts at once");
}

#[test]
fn a_node_that_will_never_have_room_is_replaced_at_the_next_renewal() {
    let mut cluster = Cluster::new(2, 2, &[4, 4, 4]);
    cluster.step(0, &[]);
    cluster.step(1, &[2, 3, 4].map(|node| (node, Outlook::After(0, node.into()))));
    assert_eq!(cluster.step(750, &[(2, Outlook::Never)]), [Release(2)]);
    assert_eq!(cluster.step(1_000, &[]), claims([3, 4]));
}

#[test]
fn nodes_that_cannot_run_a_rank_are_not_asked() {
    let mut cluster = Cluster::new(2, 2, &[4; 6]);
    cluster.node(2).connected = false;
    cluster.node(3).capacity.cpu_milli = 500;
    cluster.node(4).capacity.disk_free.0 = 0;
    cluster.node(5).capacity.labels.insert("site".to_owned(), "annex".to_owned());
    assert_eq!(cluster.step(0, &[]), claims([6, 7]));
}

#[test]
fn all_ranks_run_at_one_site() {
    let mut cluster = Cluster::new(2, 2, &[0, 1, 2, 3]);
    for number in [4, 5] {
        cluster.node(number).capacity.labels.insert("site".to_owned(), "annex".to_owned());
    }
    cluster.step(0, &[]);
    assert_eq!(cluster.step(1, &[(2, Outlook::Free), (4, Outlook::Free)]), []);
    assert_eq!(cluster.step(2, &[(5, Outlook::Free)]), [Release(2), Release(3), Round(vec![4, 5])]);
}

#[test]
fn each_user_has_one_job_that_waits_for_busy_nodes() {
    for (user, expected) in [("ada", claims([2, 3])), ("bob", claims([2, 2, 3, 3]))] {
        let mut cluster = Cluster::new(2, 2, &[0, 4]);
        cluster.submit(8, user, NodeCount { min: 2, max: 2 });
        assert_eq!(cluster.step(0, &[]), expected);
    }
}

#[test]
fn the_claims_of_a_job_that_has_ended_are_released() {
    let mut cluster = Cluster::new(2, 2, &[4, 4]);
    cluster.step(0, &[]);
    cluster.view.groups.clear();
    did(|out| cluster.coordinator.on_group(at(1), group(7), false, &cluster.view, out));
    assert!(!cluster.coordinator.is_idle());
    assert_eq!(cluster.step(250, &[]), [Release(2), Release(3)]);
    assert!(cluster.coordinator.is_idle());
}

/// Job 7 is an array of `jobs` that each need a whole node, and has waited for long. Each node uses three CPUs.
fn waiting_for_whole_nodes(jobs: u32, nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(1, 1, &vec![3; nodes]);
    cluster.coordinator = Coordinator::default();
    cluster.view.nodes.values_mut().for_each(|seen| seen.capacity.labels.extend(Feature::labels()));
    let spec = GroupSpec { requirement: spec(4_000).requirement, ..crate::test_support::array(jobs) };
    submitted(&mut cluster.view, group(7), spec, 2, ME);
    did(|out| cluster.coordinator.on_group(at(0), group(7), true, &cluster.view, out));
    cluster
}

/// The time at which job 7 has waited for 30 seconds.
fn due_ms() -> u64 {
    group(7).unix_ms() - at(0).unix_ms + 30_000
}

#[test]
fn a_job_on_one_node_claims_it_where_room_is_expected_first_and_moves_only_for_a_large_gain() {
    let mut cluster = waiting_for_whole_nodes(1, 3);
    assert_eq!(cluster.step(due_ms(), &[]), []);
    let begin = due_ms() + 250;
    assert_eq!(cluster.step(begin, &[]), claims(2..=4));
    let replies = [(2, Outlook::Within(7 * 86_400)), (3, Outlook::After(0, 400)), (4, Outlook::Never)];
    assert_eq!(cluster.step(begin + 1, &replies), [Release(2), Release(4)]);
    for (after_ms, seconds, released) in [(10_000, 101, 2), (20_000, 99, 3)] {
        assert_eq!(cluster.step(begin + after_ms, &[]), [2, 3, 4].map(|node| Keep(node, 400 / 4 - 2)));
        let replies = [(2, Outlook::After(0, seconds)), (4, Outlook::Never)];
        assert_eq!(cluster.step(begin + after_ms + 1, &replies), [Release(released), Release(4)]);
    }
}

#[test]
fn an_array_claims_several_nodes_but_none_of_an_earlier_release() {
    let mut cluster = waiting_for_whole_nodes(9, 4);
    cluster.node(5).capacity.labels.clear();
    assert_eq!(cluster.step(due_ms() + 1, &[]), claims(2..=4));
    assert_eq!(cluster.step(due_ms() + 2, &[2, 3, 4].map(|it| (it, Outlook::Within(it.into())))), [Release(4)]);
}

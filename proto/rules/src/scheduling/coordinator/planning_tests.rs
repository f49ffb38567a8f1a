//! Tests of how a coordinator executes the plan: its offers, its claims, and what it writes to the log.

use super::*;
use crate::scheduling::quota_wait::QuotaWait;
use crate::test_support::{ME, advert, at, capacity, changed, did, learned, record, spec, submitted, view};
use Sent::{Invite, Keep, Offer, Release, Round, Turn};
use proto::cluster::message::Accepting;
use proto::cluster::round_message::{Outlook, RoundMessage};
use proto::history::event::Event;
use proto::history::record::{AttemptRecord, Record, RecordKey};
use proto::model::capacity::{Capacity, Gpu};
use proto::model::job::IndexRanges;
use proto::model::round::NodeCount;

/// What the coordinator has done. Nodes and groups are given by their numbers, in this order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sent {
    Offer(u8, u8),
    Round(Vec<u8>),
    Keep(u8, u8),
    Release(u8, u8),
    Invite(u8, u8),
    Turn,
}

/// The workers are numbered from 2, and have four CPUs and two GPUs each. This node is paused.
struct PlanLab {
    coordinator: Coordinator,
    view: View,
}

/// Groups are submitted at the time 0, in the order of their numbers.
fn group(number: u8) -> GroupId {
    GroupId::v7(at(0).unix_ms, [number; 10])
}

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn wants(user: &str, gpus: u32) -> GroupSpec {
    changed(GroupSpec { user: user.to_owned(), ..spec(1_000) }, |spec| spec.requirement.gpus = gpus)
}

fn on_nodes(min: u32, max: u32) -> GroupSpec {
    changed(wants("ada", 2), |spec| spec.options.nodes = Some(NodeCount { min, max }))
}

impl PlanLab {
    fn new(workers: u8) -> Self {
        let nodes = Vec::from_iter((2..2 + workers).map(node));
        let mut view = view(&nodes);
        let gpus = (0..2).map(|number: u8| Gpu { uuid: number.to_string(), ..Gpu::default() }).collect();
        let capacity = Capacity { gpus, ..capacity(4_000) };
        view.on_advert(ME, advert(2, &capacity, Accepting::Paused));
        for &node in &nodes {
            view.on_advert(node, advert(2, &capacity, Accepting::Yes));
        }
        Self { coordinator: Coordinator::default(), view }
    }

    fn submit(&mut self, number: u8, spec: GroupSpec) {
        submitted(&mut self.view, group(number), spec, 1, ME);
        did(|out| self.coordinator.on_group(at(0), group(number), true, &self.view, out));
    }

    /// A job of another coordinator runs on the first GPUs of a node.
    fn runs(&mut self, number: u8, spec: GroupSpec, worker: u8) -> AttemptId {
        let seen = self.view.nodes.get_mut(&node(worker)).unwrap();
        let taken = seen.capacity.reserve(&spec.requirement, &seen.used()).unwrap();
        seen.advert.as_mut().unwrap().used.add(&taken);
        submitted(&mut self.view, group(number), spec, 1, node(worker));
        let started = AttemptRecord { started_unix_ms: Some(at(0).unix_ms), ..AttemptRecord::default() };
        let job = JobId::only(group(number));
        learned(&mut self.view, job, &record([(1, 1, node(worker), started)]));
        let counted = changed(self.view.groups[&job.group].record.clone(), |record| record.tally.running = 1);
        self.view.on_record(&RecordKey::Group(job.group), Record::Group(counted));
        AttemptId { job, epoch: 1, number: 1 }
    }

    fn reply(&mut self, ms: u64, worker: u8, number: u8, outlook: Outlook) {
        self.coordinator.on_outlook(at(ms), node(worker), JobId::only(group(number)), outlook, &self.view);
    }

    fn step(&mut self, ms: u64) -> Vec<Sent> {
        let result = did(|out| self.coordinator.work(at(ms), false, Reservation::default, &self.view, out));
        self.coordinator.check_invariants();
        let describe = |(to, message): (NodeId, Message)| match message {
            Message::Offer(offer) if offer.spec.round().is_empty() => Some(Offer(to.0[0], offer.group.0[15])),
            Message::Offer(offer) => {
                Some(Round(BTreeSet::from_iter(offer.spec.round().iter().map(|it| it.0[0])).into_iter().collect()))
            }
            Message::Demands(all) => {
                all.iter().find(|it| it.requirement.gpus > 0).map(|it| Invite(to.0[0], it.group.0[15]))
            }
            Message::Framed(frame) => match RoundMessage::of(&frame)? {
                RoundMessage::Keep(claim) => Some(Keep(to.0[0], claim.job.group.0[15])),
                RoundMessage::Release(job) => Some(Release(to.0[0], job.group.0[15])),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let turns = result.events.iter().filter(|event| matches!(event, Event::Marked { .. })).map(|_| Turn);
        let mut sent = Vec::from_iter(result.sends.into_iter().filter_map(describe).chain(turns));
        sent.sort();
        sent
    }
}

#[test]
fn a_job_gets_its_gpus_as_soon_as_the_worker_has_passed_them_on_and_its_turn_is_written() {
    let mut lab = PlanLab::new(1);
    let running = lab.runs(1, wants("eve", 1), 2);
    lab.submit(2, wants("ada", 2));
    lab.submit(3, wants("bob", 1));
    assert_eq!(lab.step(0), [Keep(2, 2), Turn]);
    assert_eq!(lab.step(999), []);
    assert_eq!(lab.step(31_000), [Keep(2, 2)]);
    lab.view.nodes.get_mut(&node(2)).unwrap().advert.as_mut().unwrap().used = Reservation::default();
    lab.coordinator.on_vacated(at(31_100), node(2), vec![running]);
    assert_eq!(lab.step(31_100), [Offer(2, 2), Keep(2, 3), Turn]);
    let reply = OfferReply { group: group(2), ..crate::test_support::reply(2, 1, &[1], &[]) };
    did(|out| lab.coordinator.on_offer_reply(at(31_200), node(2), &reply, &lab.view, out));
    assert_eq!(lab.step(31_200), [Release(2, 2)]);
}

#[test]
fn a_job_that_a_worker_refuses_gets_its_turn_back() {
    let mut lab = PlanLab::new(1);
    let running = lab.runs(1, wants("eve", 1), 2);
    lab.submit(2, wants("ada", 2));
    lab.step(0);
    let held = lab.coordinator.planning.turns.held.clone();
    lab.view.nodes.get_mut(&node(2)).unwrap().advert.as_mut().unwrap().used = Reservation::default();
    lab.coordinator.on_vacated(at(100), node(2), vec![running]);
    assert_eq!(lab.step(100), [Offer(2, 2), Turn]);
    let reply = OfferReply { group: group(2), ..crate::test_support::reply(2, 1, &[], &[1]) };
    did(|out| lab.coordinator.on_offer_reply(at(200), node(2), &reply, &lab.view, out));
    lab.step(200);
    assert_eq!((held.len(), &lab.coordinator.planning.turns.held), (1, &held));
}

#[test]
fn a_round_starts_on_as_many_nodes_as_it_may_have_when_all_of_them_are_ready() {
    let mut lab = PlanLab::new(3);
    lab.submit(7, on_nodes(2, 4));
    assert_eq!(lab.step(0), [Keep(2, 7), Keep(3, 7), Keep(4, 7)]);
    lab.reply(10, 2, 7, Outlook::Free);
    lab.reply(10, 3, 7, Outlook::Yielded);
    assert_eq!(lab.step(10), []);
    lab.reply(20, 4, 7, Outlook::Free);
    assert_eq!(lab.step(20), [Round(vec![2, 3, 4])]);
}

#[test]
fn a_round_goes_on_without_a_node_that_refuses_or_is_silent() {
    for reply in [Some(Outlook::Never), Some(Outlook::After(0, 0)), None] {
        let mut lab = PlanLab::new(3);
        lab.submit(7, on_nodes(2, 3));
        lab.step(0);
        lab.reply(10, 2, 7, Outlook::Free);
        lab.reply(10, 3, 7, Outlook::Free);
        reply.into_iter().for_each(|outlook| lab.reply(10, 4, 7, outlook));
        let sent = Vec::from_iter([1_000, 1_010].into_iter().flat_map(|ms| lab.step(ms)));
        assert!(sent.ends_with(&[Round(vec![2, 3]), Release(4, 7)]), "{reply:?}: {sent:?}");
    }
}

#[test]
fn all_ranks_run_at_one_site() {
    let mut lab = PlanLab::new(3);
    lab.view.nodes.get_mut(&node(3)).unwrap().capacity.labels.insert("site".to_owned(), "cloud".to_owned());
    lab.submit(7, on_nodes(2, 3));
    assert_eq!(lab.step(0), [Keep(2, 7), Keep(4, 7)]);
}

#[test]
fn a_worker_with_preemptible_jobs_is_invited_to_ask_for_the_job() {
    let mut lab = PlanLab::new(1);
    lab.runs(1, changed(wants("eve", 2), |spec| spec.requirement.flags.is_preemptible = true), 2);
    lab.submit(2, wants("ada", 2));
    assert_eq!(lab.step(0), [Invite(2, 2)]);
    let result = did(|out| lab.coordinator.on_pull(at(5), node(2), group(2), (1, None), &lab.view, out));
    assert!(matches!(result.sends[..], [(_, Message::Offer(_))]), "{result:?}");
}

#[test]
fn a_plan_waits_for_an_older_job_of_another_coordinator_but_only_for_five_seconds() {
    let mut lab = PlanLab::new(1);
    submitted(&mut lab.view, group(1), wants("bob", 2), 1, node(2));
    lab.submit(2, wants("ada", 1));
    assert_eq!([10_000, 14_999, 15_000].map(|ms| lab.step(ms)), [vec![], vec![], vec![Offer(2, 2)]]);
}

#[test]
fn jobs_without_gpus_leave_the_quota_that_the_plan_keeps_and_are_told_why() {
    let mut lab = PlanLab::new(1);
    lab.view.policy.apply("quota/vision", Some(r#"{"cpu_milli":2000}"#));
    lab.runs(1, GroupSpec { timeout_s: 3_590, ..wants("eve", 0) }, 2);
    lab.submit(2, changed(wants("bob", 0), |spec| spec.requirement.cpu_milli = 2_000));
    lab.submit(3, GroupSpec { array: IndexRanges::from_range(1, 9), ..wants("ada", 0) });
    assert_eq!(lab.step(0), [Turn]);
    did(|out| lab.coordinator.on_pull(at(0), node(2), group(3), (9, None), &lab.view, out));
    assert!(lab.coordinator.assigned().next().is_none());
    lab.view.nodes.get_mut(&ME).unwrap().notes.kept_quotas = lab.coordinator.kept_quotas();
    let reason = QuotaWait::kept(at(0).unix_ms, group(3), &lab.view);
    assert!(matches!(reason, Some(QuotaWait::Kept { timeout_s: Some(2_940), .. })), "{reason:?}");
    lab.submit(4, GroupSpec { timeout_s: 2_940, ..wants("cy", 0) });
    assert_eq!(lab.step(10), [Offer(2, 4)]);
}

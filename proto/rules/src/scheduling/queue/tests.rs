//! Tests of the plan and its list: small labs whose order and times are worked out by hand.

use proto::cluster::edits::JobEdit;
use proto::cluster::group_kind::not_begun;
use proto::cluster::message::{Accepting, Advert};
use proto::cluster::reserved::ReservedRoom;
use proto::cluster::turns::{HeldTurn, turns_event};
use proto::history::record::{AttemptRecord, Record, RecordKey};
use proto::model::capacity::{Capacity, Gpu};
use proto::model::job::{Dependency, IndexRanges, Trigger};
use proto::model::round::NodeCount;
use proto::model::size::ByteSize;
use proto::model::time::Timestamp;
use proto::people::BookedFor;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::cluster::minority::Absence;
use crate::test_support::{ME, TWO, advert, capacity, edit, learned, record, spec, submitted, view};

const HOUR: u64 = 3_600_000;
const NOW: u64 = 1_000 * HOUR;

/// The groups below 100 were submitted in the last second, in the order of their numbers. Group 103 has waited for three
/// hours.
fn group(number: u8) -> GroupId {
    let waited_ms = if number < 100 { 1_000 - u64::from(number) } else { u64::from(number - 100) * HOUR };
    GroupId::v7(NOW - waited_ms, [number; 10])
}

fn job(number: u8) -> JobId {
    JobId::only(group(number))
}

fn attempt(number: u8, epoch: u32, count: u32) -> AttemptId {
    AttemptId { job: job(number), epoch, number: count }
}

/// Two nodes with four GPUs each. Their UUIDs are `0` to `3`.
struct QueueLab {
    view: View,
    inputs: QueueInputs,
}

/// A job without a grace period, so that its timeout is the time for which it holds its GPUs.
fn wants(user: &str, gpus: u32, timeout_h: u64) -> GroupSpec {
    let mut spec = GroupSpec { user: user.to_owned(), timeout_s: timeout_h * 3_600, ..spec(100) };
    spec.requirement.gpus = gpus;
    spec.options.grace_s = Some(0);
    spec
}

fn uuids(numbers: &[u8]) -> BTreeSet<String> {
    numbers.iter().map(u8::to_string).collect()
}

impl QueueLab {
    fn new(nodes: &[NodeId]) -> Self {
        let mut view = view(&nodes[1..]);
        let gpus = (0..4).map(|at: u8| Gpu { uuid: at.to_string(), memory: ByteSize(80), ..Gpu::default() });
        let capacity = Capacity { gpus: gpus.collect(), ..capacity(64_000) };
        for &node in nodes {
            view.on_advert(node, advert(2, &capacity, Accepting::Yes));
        }
        Self { view, inputs: QueueInputs::default() }
    }

    fn waits(&mut self, number: u8, spec: GroupSpec) {
        submitted(&mut self.view, group(number), spec, 1, ME);
    }

    fn runs(&mut self, number: u8, spec: GroupSpec, node: NodeId, gpus: &[u8], for_h: u64) {
        self.waits(number, spec);
        let started = AttemptRecord { started_unix_ms: Some(NOW - for_h * HOUR), ..AttemptRecord::default() };
        learned(&mut self.view, job(number), &record([(1, 1, node, started)]));
        let mut counted = self.view.groups[&group(number)].record.clone();
        counted.tally.running = 1;
        self.view.on_record(&RecordKey::Group(group(number)), Record::Group(counted));
        self.leases(number, node, gpus);
    }

    fn leases(&mut self, number: u8, node: NodeId, gpus: &[u8]) {
        let lease = Reservation { cpu_milli: 100, gpus: uuids(gpus), ..Reservation::default() };
        let mut advert: Advert = self.view.nodes[&node].advert.clone().unwrap();
        advert.version.1 += 1;
        advert.used.add(&lease);
        self.view.on_advert(node, advert);
        self.inputs.leases.entry(node).or_default().push((attempt(number, 1, 1), lease));
    }

    fn reserves(&mut self, number: u8, node: NodeId, gpus: &[u8]) {
        self.view.nodes.get_mut(&node).unwrap().reserved.push(ReservedRoom { job: job(number), gpus: uuids(gpus) });
    }

    /// The log says that the group has had its turn on `node` for an hour.
    fn holds_turn(&mut self, number: u8, node: NodeId) {
        let turn = HeldTurn { since_unix_ms: NOW - HOUR, group: group(number), nodes: vec![node] };
        let event = turns_event(group(number), &[turn]);
        proto::history::record::apply_event(crate::test_support::stamp_at(5), &event, &mut self.view);
    }

    fn listed(&self, limit: usize, filter: QueueFilter) -> Queue {
        let mut scan = QueueScan::new(limit, filter);
        while !scan.step(&self.view, NOW) {}
        queue(&self.view, NOW, &scan, &self.inputs)
    }

    fn queue(&self) -> Queue {
        self.listed(50, Box::new(|_| true))
    }

    /// The number of each waiting group, the hours until its start, and whether they are a bound.
    fn starts(&self) -> Vec<(u8, Option<u64>, bool)> {
        let waiting = self.queue().waiting.into_iter();
        waiting.map(|it| (it.group.0[15], it.start.map(|start| start.in_ms / HOUR), it.is_bound)).collect()
    }
}

#[test]
fn a_small_job_waits_behind_kept_gpus_unless_it_ends_in_time_and_within_twelve_hours() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 1, 168), ME, &[2], 8);
    lab.waits(2, wants("cy", 1, 0));
    lab.waits(101, wants("bob", 4, 10));
    lab.waits(4, wants("dan", 1, 12));
    lab.waits(5, wants("fay", 1, 13));
    lab.holds_turn(101, ME);
    lab.reserves(101, ME, &[0, 1, 3]);
    let starts = [(101, Some(160), true), (4, Some(0), false), (2, Some(170), false), (5, Some(170), false)];
    assert_eq!(lab.starts(), starts);
    let queue = lab.queue();
    let held = &queue.running[0];
    assert_eq!((&held.gpus, held.are_gpus_known, held.longest_ms), (&uuids(&[2]), true, Some(160 * HOUR)));
    assert_eq!(Vec::from_iter(queue.reserved.values().map(|(job, _)| *job)), [job(101); 3]);
}

#[test]
fn a_start_is_a_bound_only_if_everything_in_its_way_has_a_timeout() {
    for (timeout_h, gpus, expected) in [(3, 4, true), (0, 4, false), (0, 3, true)] {
        let mut lab = QueueLab::new(&[ME]);
        lab.runs(1, wants("eve", 2, 10), ME, &[0, 1], 1);
        lab.runs(2, wants("ada", 1, timeout_h), ME, &[2], 1);
        lab.runs(3, wants("ada", 0, 0), ME, &[], 1);
        lab.waits(101, wants("bob", gpus, 0));
        lab.holds_turn(101, ME);
        assert_eq!(lab.starts(), [(101, Some(9), expected)], "{gpus} GPUs beside a timeout of {timeout_h} h");
    }
}

#[test]
fn a_lower_share_passes_a_job_unless_that_holds_a_turn() {
    for (holds_turn, hours) in [(false, 0), (true, 6)] {
        let mut lab = QueueLab::new(&[ME, TWO]);
        lab.runs(1, wants("bob", 3, 6), ME, &[0, 1, 2], 1);
        lab.runs(3, wants("bob", 4, 100), TWO, &[0, 1, 2, 3], 1);
        lab.waits(150, wants("bob", 4, 1));
        lab.waits(2, wants("ada", 1, 20));
        if holds_turn {
            lab.holds_turn(150, ME);
        }
        assert!(lab.starts().contains(&(2, Some(hours), false)), "{:?}", lab.starts());
    }
}

#[test]
fn a_guess_does_not_move_the_room_of_a_turn() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.runs(1, wants("ada", 3, 0), ME, &[0, 1, 2], 40);
    lab.runs(2, wants("ada", 4, 0), TWO, &[0, 1, 2, 3], 1);
    lab.waits(101, wants("bob", 4, 0));
    lab.waits(3, wants("ada", 1, 0));
    assert!(lab.starts().contains(&(3, Some(0), false)), "without a turn, the younger job looks like the next room");
    lab.holds_turn(101, ME);
    assert!(!lab.starts().contains(&(3, Some(0), false)));
}

#[test]
fn jobs_that_have_outlived_the_others_of_their_array_still_end_before_an_unknown_one() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.runs(1, wants("eve", 3, 0), ME, &[0, 1, 2], 1);
    lab.runs(2, wants("ada", 4, 0), TWO, &[0, 1, 2, 3], 2);
    lab.view.groups.get_mut(&group(2)).unwrap().longest_run_ms = HOUR;
    lab.waits(101, wants("bob", 4, 0));
    lab.waits(3, wants("ada", 1, 0));
    assert!(lab.starts().contains(&(3, Some(0), false)), "the free GPU is not kept: {:?}", lab.starts());
}

#[test]
fn an_array_does_not_backfill_beside_its_own_job_that_is_slightly_late() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("ada", 1, 0), ME, &[0], 1);
    lab.waits(2, GroupSpec { array: IndexRanges::from_range(1, 9), ..wants("ada", 1, 0) });
    [1, 2].into_iter().for_each(|it| lab.view.groups.get_mut(&group(it)).unwrap().longest_run_ms = HOUR - 1_000);
    lab.waits(101, wants("bob", 4, 0));
    lab.holds_turn(101, ME);
    assert!(!lab.starts().contains(&(2, Some(0), false)), "{:?}", lab.starts());
}

#[test]
fn an_array_backfills_by_its_completed_jobs_unless_a_start_is_promised() {
    for (timeout_h, backfills) in [(0, true), (100, false)] {
        let mut lab = QueueLab::new(&[ME]);
        lab.runs(1, wants("eve", 1, timeout_h), ME, &[0], 30);
        lab.waits(101, wants("bob", 4, 0));
        lab.holds_turn(101, ME);
        lab.waits(2, GroupSpec { array: IndexRanges::from_range(1, 9), ..wants("ada", 1, 0) });
        lab.view.groups.get_mut(&group(2)).unwrap().longest_run_ms = HOUR;
        assert_eq!(lab.starts().contains(&(2, Some(0), false)), backfills, "{:?}", lab.starts());
    }
}

#[test]
fn a_higher_priority_takes_the_turn_of_an_equal_job_but_a_workspace_does_not() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 1, 2), ME, &[0], 1);
    lab.waits(101, wants("bob", 4, 10));
    lab.holds_turn(101, ME);
    let role = proto::JobRole::Replica { config: None, revision: None };
    lab.waits(2, GroupSpec { priority: 1_000, role, ..wants("bob", 1, 0) });
    assert_eq!(lab.starts(), [(101, Some(1), true), (2, Some(11), false)]);
    lab.waits(3, GroupSpec { priority: 1, ..wants("bob", 4, 5) });
    assert_eq!(lab.starts()[0], (3, Some(1), false));
}

#[test]
fn a_job_without_a_start_keeps_neither_its_quota_nor_a_node() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.view.policy.apply("quota/vision", Some(r#"{"gpus":8}"#));
    lab.view.nodes.get_mut(&TWO).unwrap().advert.as_mut().unwrap().accepting = Accepting::Draining;
    let mut both = wants("ada", 4, 1);
    both.options.nodes = Some(NodeCount { min: 2, max: 2 });
    lab.waits(105, both);
    lab.waits(2, wants("bob", 4, 0));
    assert_eq!(lab.starts(), [(2, Some(0), false), (105, None, false)]);
}

#[test]
fn a_job_keeps_its_quota_while_the_daemon_of_its_node_restarts() {
    for (away_s, hours) in [(5, None), (31, Some(0))] {
        let mut lab = QueueLab::new(&[ME, TWO]);
        lab.view.policy.apply("quota/vision", Some(r#"{"gpus":4}"#));
        let two = lab.view.nodes.get_mut(&TWO).unwrap();
        two.refused_at = Some(Timestamp(0));
        two.absence = Some(Absence { since: Timestamp(0), unix_ms: NOW - away_s * 1_000 });
        let mut large = wants("ada", 4, 1);
        large.requirement.nodes.insert(TWO.to_string());
        lab.waits(101, large);
        lab.waits(2, wants("bob", 1, 0));
        assert!(lab.starts().contains(&(2, hours, false)), "after {away_s} s: {:?}", lab.starts());
    }
}

#[test]
fn a_job_that_is_requeued_ends_at_its_grace_period() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.runs(1, wants("eve", 4, 7), ME, &[0, 1, 2, 3], 1);
    lab.runs(2, wants("bob", 4, 72), TWO, &[0, 1, 2, 3], 1);
    lab.waits(3, wants("ada", 4, 1));
    assert_eq!(lab.starts(), [(3, Some(6), false)]);
    for event in proto::cluster::edits::requeue_events(job(2), &[attempt(2, 1, 1)]) {
        proto::history::record::apply_event(crate::test_support::stamp_at(5), &event, &mut lab.view);
    }
    assert_eq!((lab.starts(), lab.queue().waiting[0].runs[0].node), (vec![(3, Some(0), false)], TWO));
}

#[test]
fn the_ended_jobs_of_an_array_say_how_long_the_others_take() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 3, 2), ME, &[0, 1, 2], 1);
    lab.waits(2, GroupSpec { array: IndexRanges::from_range(1, 60), ..wants("fay", 1, 12) });
    let after = vec![Dependency { on: job(1), trigger: Trigger::AllSucceeded }];
    lab.waits(3, GroupSpec { after, ..wants("eve", 1, 1) });
    assert_eq!(lab.starts(), [(2, Some(0), false), (3, Some(12), false)]);
    lab.view.groups.get_mut(&group(2)).unwrap().longest_run_ms = HOUR / 10;
    assert_eq!(lab.starts(), [(2, Some(0), false), (3, Some(1), false)]);
}

#[test]
fn progress_shortens_the_time_left_and_makes_it_a_guess() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 4, 10), ME, &[0, 1, 2, 3], 1);
    lab.waits(101, wants("bob", 4, 0));
    lab.inputs.left_ms.insert(job(1), 2 * HOUR);
    let queue = lab.queue();
    let expected = Some(Moment { in_ms: 2 * HOUR, basis: Basis::Progress });
    assert_eq!((queue.running[0].end, queue.running[0].longest_ms), (expected, Some(9 * HOUR)));
    assert_eq!((queue.waiting[0].start, queue.waiting[0].is_bound), (expected, false));
}

#[test]
fn users_take_turns_and_an_array_is_one_entry() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 4, 2), ME, &[0, 1, 2, 3], 1);
    lab.waits(2, GroupSpec { array: IndexRanges::from_range(1, 100_000), ..wants("ada", 2, 3) });
    lab.waits(3, wants("ada", 1, 1));
    lab.waits(4, wants("bob", 2, 3));
    lab.waits(5, GroupSpec { priority: 5, ..wants("bob", 2, 3) });
    let starts = [(2, Some(1), false), (5, Some(1), false), (3, Some(4), false), (4, Some(4), false)];
    assert_eq!(lab.starts(), starts);
    assert_eq!((lab.queue().waiting[0].count, lab.queue().waiting_jobs), (100_000, 100_003));
}

#[test]
fn a_job_that_waits_for_a_quota_blocks_later_ones_unless_they_end_in_time() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.view.policy.apply("quota/vision", Some(r#"{"gpus":4}"#));
    lab.runs(1, wants("eve", 2, 6), ME, &[0, 1], 1);
    lab.waits(2, wants("ada", 4, 2));
    lab.waits(3, wants("bob", 1, 6));
    lab.waits(4, wants("cy", 0, 1));
    lab.waits(5, wants("dan", 1, 4));
    lab.waits(6, wants("fay", 1, 0));
    let starts = [(2, 5), (4, 0), (5, 0), (3, 7), (6, 7)];
    assert_eq!(lab.starts(), starts.map(|(number, hours)| (number, Some(hours), false)));
}

#[test]
fn a_job_that_waits_for_a_node_leaves_the_quota_that_it_will_not_need() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.view.policy.apply("quota/vision", Some(r#"{"gpus":6}"#));
    lab.runs(1, wants("eve", 2, 6), ME, &[0, 1], 1);
    lab.runs(5, GroupSpec { project: "speech".to_owned(), ..wants("fay", 1, 100) }, TWO, &[0], 1);
    lab.waits(101, wants("ada", 4, 2));
    lab.holds_turn(101, ME);
    lab.waits(3, wants("bob", 2, 50));
    lab.waits(4, wants("cy", 1, 0));
    assert_eq!(lab.starts(), [(101, Some(5), true), (3, Some(0), false), (4, Some(7), false)]);
}

#[test]
fn a_job_that_waits_for_days_for_its_quota_keeps_no_gpus_from_other_projects() {
    let mut lab = QueueLab::new(&[ME]);
    let of_others = |gpus, timeout_h| GroupSpec { project: "speech".to_owned(), ..wants("cy", gpus, timeout_h) };
    lab.view.policy.apply("quota/vision", Some(r#"{"gpus":3}"#));
    lab.runs(1, wants("eve", 1, 100), ME, &[0], 1);
    lab.runs(2, of_others(3, 2), ME, &[1, 2, 3], 1);
    lab.runs(3, of_others(0, 2), ME, &[], 1);
    lab.waits(4, wants("ada", 3, 2));
    lab.waits(5, of_others(2, 0));
    assert_eq!(lab.starts(), [(4, Some(99), false), (5, Some(1), false)]);
}

#[test]
fn a_job_that_was_put_first_passes_a_reservation() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 1, 11), ME, &[0], 1);
    lab.waits(101, wants("bob", 4, 10));
    lab.holds_turn(101, ME);
    lab.waits(3, wants("ada", 1, 12));
    assert_eq!(lab.starts(), [(101, Some(10), true), (3, Some(20), false)]);
    edit(&mut lab.view, job(3), JobEdit::First(true), 5);
    assert_eq!(lab.starts(), [(3, Some(0), false), (101, Some(12), false)]);
}

#[test]
fn an_elastic_job_counts_with_all_its_nodes_and_a_job_beyond_the_quota_blocks_nothing() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.view.policy.apply("quota/vision", Some(r#"{"gpus":3}"#));
    let mut elastic = wants("eve", 1, 6);
    elastic.options.nodes = Some(NodeCount { min: 1, max: 3 });
    lab.runs(1, elastic, ME, &[0], 1);
    lab.waits(2, wants("ada", 4, 2));
    lab.waits(3, wants("bob", 1, 1));
    assert_eq!(lab.starts(), [(3, Some(5), false), (2, None, false)]);
    assert_eq!(lab.queue().waiting[1].place, QueuePlace::Aside);
}

#[test]
fn a_booked_node_serves_its_holder_first() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    let holder = BookedFor::User("ada".to_owned());
    let booking = Booking { holder, nodes: [TWO].into(), from_unix_ms: NOW - HOUR, until_unix_ms: NOW + 9 * HOUR };
    lab.view.policy.bookings.insert("deadline".to_owned(), booking);
    lab.runs(1, wants("eve", 1, 100), ME, &[0], 1);
    lab.waits(105, wants("bob", 4, 1));
    lab.waits(2, wants("ada", 1, 0));
    let first = lab.queue().waiting.into_iter().find(|it| it.group == group(2)).unwrap().runs.remove(0);
    assert_eq!((first.node, first.start_ms), (TWO, 0));
}

#[test]
fn during_a_maintenance_only_an_admin_starts_a_new_job_that_names_the_node() {
    for (number, user, is_named, hours) in
        [(1, "root", true, 0), (1, "root", false, 2), (1, "ada", true, 2), (103, "root", true, 2)]
    {
        let mut lab = QueueLab::new(&[ME]);
        let (from_unix_ms, until_unix_ms) = (NOW - HOUR, NOW + 2 * HOUR);
        let booking = Booking { holder: BookedFor::Maintenance, nodes: [ME].into(), from_unix_ms, until_unix_ms };
        lab.view.policy.bookings.insert("fans".to_owned(), booking);
        lab.view.policy.apply("founder/lab", Some(r#""root""#));
        let mut test = wants(user, 1, 0);
        test.requirement.nodes.extend(is_named.then(|| ME.to_string()));
        lab.waits(number, test);
        assert_eq!(lab.starts(), [(number, Some(hours), false)], "{user}, {is_named}");
    }
}

#[test]
fn a_booking_delays_the_jobs_of_others_that_would_reach_into_it() {
    let mut lab = QueueLab::new(&[ME]);
    let holder = BookedFor::User("ada".to_owned());
    let booking = Booking { holder, nodes: [ME].into(), from_unix_ms: NOW + 3 * HOUR, until_unix_ms: NOW + 9 * HOUR };
    lab.view.policy.bookings.insert("deadline".to_owned(), booking);
    lab.waits(1, wants("ada", 1, 5));
    lab.waits(2, wants("bob", 1, 5));
    lab.waits(3, wants("cy", 1, 2));
    assert_eq!(lab.starts(), [(1, Some(0), false), (3, Some(0), false), (2, Some(9), false)]);
}

#[test]
fn a_job_on_two_nodes_starts_when_both_are_free() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.runs(1, wants("eve", 1, 3), ME, &[0], 1);
    lab.runs(2, wants("eve", 1, 7), TWO, &[3], 1);
    let mut large = wants("bob", 4, 1);
    large.options.nodes = Some(NodeCount { min: 2, max: 2 });
    lab.waits(3, large);
    let runs = lab.queue().waiting.remove(0).runs.into_iter().map(|run| (run.node, run.start_ms / HOUR));
    assert_eq!(Vec::from_iter(runs), [(ME, 6), (TWO, 6)]);
}

#[test]
fn jobs_that_room_would_not_start_have_no_turn() {
    let mut lab = QueueLab::new(&[ME]);
    lab.runs(1, wants("eve", 4, 3), ME, &[0, 1, 2, 3], 1);
    lab.waits(2, wants("ada", 8, 1));
    lab.waits(3, wants("ada", 1, 1));
    edit(&mut lab.view, job(3), JobEdit::Hold(true), 5);
    let after = vec![Dependency { on: job(1), trigger: Trigger::AllSucceeded }];
    lab.waits(4, GroupSpec { after, ..wants("ada", 0, 1) });
    lab.waits(5, wants("ada", 1, 1));
    assert_eq!(lab.starts(), [(5, Some(2), false), (4, Some(2), false), (2, None, false), (3, None, false)]);
    let places = Vec::from_iter(lab.queue().waiting.into_iter().map(|it| it.place));
    assert_eq!(places, [QueuePlace::Turn(1), QueuePlace::Aside, QueuePlace::Aside, QueuePlace::Aside]);
}

#[test]
fn a_job_that_is_prepared_holds_its_gpus_and_does_not_wait() {
    let mut lab = QueueLab::new(&[ME]);
    lab.waits(1, wants("ada", 1, 1));
    lab.leases(1, ME, &[1]);
    let queue = lab.queue();
    assert_eq!((queue.running_jobs, queue.waiting_jobs, queue.waiting.len()), (1, 0, 0));
    assert_eq!((queue.running[0].since_unix_ms, queue.running[0].longest_ms), (None, None));
}

#[test]
fn the_jobs_of_a_silent_node_hold_its_leased_gpus_in_any_order() {
    let mut lab = QueueLab::new(&[ME, TWO]);
    lab.runs(1, wants("ada", 1, 0), TWO, &[3], 2);
    lab.runs(2, wants("bob", 2, 0), TWO, &[0, 2], 1);
    lab.inputs.leases.clear();
    let held = lab.queue().running.into_iter().map(|it| (it.gpus, it.are_gpus_known));
    assert_eq!(Vec::from_iter(held), [(uuids(&[0]), false), (uuids(&[2, 3]), false)]);
}

#[test]
fn a_filter_finds_a_job_behind_the_front_of_a_long_queue() {
    let mut lab = QueueLab::new(&[ME]);
    for number in 0..12_000 {
        let project = if number == 11_000 { "rare" } else { "vision" }.to_owned();
        submitted(&mut lab.view, GroupId::v7(number, [0; 10]), GroupSpec { project, ..wants("ada", 1, 1) }, 1, ME);
    }
    let all = lab.queue();
    assert_eq!((all.waiting.len(), all.more_groups, all.waiting[49].place), (50, 11_950, QueuePlace::Turn(50)));
    assert_eq!(all.waiting[49].start.map(|start| start.in_ms), Some(12 * HOUR));
    let rare = lab.listed(50, Box::new(|spec| spec.project == "rare"));
    assert_eq!(Vec::from_iter(rare.waiting.iter().map(|it| (it.place, it.start))), [(QueuePlace::Later, None)]);
}

/// A group that differs from most others in few properties.
fn add_random_group(view: &mut View, group: GroupId, rng: &mut StdRng) {
    let mut chance = || rng.random_ratio(1, 6);
    let mut spec = wants(if chance() { "bob" } else { "ada" }, 1 + u32::from(chance()), 1);
    spec.project = if chance() { "rare" } else { "vision" }.to_owned();
    spec.requirement.cpu_milli += u32::from(chance());
    spec.options.nodes = chance().then_some(NodeCount { min: 2, max: 2 });
    spec.requirement.flags.is_preemptible = chance();
    spec.array = if chance() { "1-3".parse().unwrap() } else { IndexRanges::default() };
    let on = JobId::only(GroupId::v7(u64::from(chance()) * 1_000_000, [0; 10]));
    spec.after.extend(chance().then_some(Dependency { on, trigger: Trigger::AllSucceeded }));
    submitted(view, group, spec, 1, ME);
    for change in [JobEdit::Hold(true), JobEdit::First(true), JobEdit::Priority(1)] {
        if chance() {
            edit(view, JobId::only(group), change, 5);
        }
    }
    let mut record = view.groups[&group].record.clone();
    record.tally.running = chance().into();
    record.stop = chance().then(Default::default);
    view.on_record(&RecordKey::Group(group), Record::Group(record));
}

#[test]
fn a_scan_by_kinds_finds_what_reading_each_group_finds() {
    let mut view = view(&[]);
    let mut rng = StdRng::seed_from_u64(1);
    (0..1_500).for_each(|number| add_random_group(&mut view, GroupId::v7(number, [0; 10]), &mut rng));
    let filters: [fn(&GroupSpec) -> bool; 3] = [
        |spec| spec.project == "rare",
        |spec| spec.whole_requirement().gpu_milli() > 1_000,
        |spec| spec.requirement.cpu_milli > 100,
    ];
    let groups = Vec::from_iter(view.groups.iter().map(|(&group, live)| (group, live, view.spec(group).unwrap())));
    let counts = Vec::from_iter(groups.iter().map(|(_, live, spec)| not_begun(&live.record, spec)));
    let running: u64 = groups.iter().map(|(_, live, _)| u64::from(live.record.tally.running)).sum();
    for filter in filters {
        let mut scan = QueueScan::new(groups.len(), Box::new(filter));
        while !scan.step(&view, NOW) {}
        let mut matching = BTreeSet::new();
        let mut ready = BTreeSet::new();
        for (&(group, live, spec), _) in groups.iter().zip(&counts).filter(|(_, count)| **count > 0) {
            let turn = scan::ListRank::of(&view, NOW, group, spec);
            let is_ready = scan::is_ready(&view, live, spec);
            matching.extend(filter(spec).then_some((!is_ready, turn)));
            ready.extend(is_ready.then_some(turn));
        }
        let fronts = scan.fronts.iter().flatten().copied();
        assert_eq!(BTreeSet::from_iter(fronts), ready);
        assert!(!matching.is_empty() && scan.matching == matching);
        assert_eq!((scan.waiting_jobs, scan.running_jobs), (counts.iter().sum::<u64>(), running));
    }
}

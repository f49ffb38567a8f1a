//! Tests of what a worker starts beside claims, bookings, free GPUs and memory that nobody has asked for.

use proto::cluster::message::Offer;
use proto::cluster::round_message::{RoomClaim, RoundMessage};
use proto::model::capacity::{Gpu, Requirement};
use proto::model::size::ByteSize;
use proto::people::{BookedFor, Booking};

use super::*;
use crate::scheduling::order::NO_TURN;
use crate::test_support::{
    ME, THREE, TWO, at, attempt, capacity, changed, did, finished, group, job, position, spec, submitted, view,
};

struct Machine {
    worker: Worker,
    view: View,
}

fn gpus(count: usize, gib: u64) -> Vec<Gpu> {
    let memory = ByteSize(gib << 30);
    (0..count).map(|number| Gpu { uuid: number.to_string(), memory, memory_free: memory, ..Gpu::default() }).collect()
}

fn of(user: &str, gpus: u32, timeout_s: u64) -> GroupSpec {
    let mut spec = GroupSpec { user: user.to_owned(), timeout_s, ..spec(1_000) };
    spec.requirement.gpus = gpus;
    spec
}

impl Machine {
    /// It has eight CPUs, 8 GiB and four GPUs.
    fn new() -> Self {
        let capacity = Capacity { gpus: gpus(4, 80), ..capacity(8_000) };
        let mut view = view(&[TWO, THREE]);
        view.nodes.get_mut(&ME).unwrap().capacity = capacity.clone();
        let mut worker = Worker::new(capacity);
        worker.set_accepting(Accepting::Yes);
        Self { worker, view }
    }

    fn starts(&mut self, ms: u64, number: u8, spec: GroupSpec) -> bool {
        let members = vec![(Member::Only, 1)];
        let checkpoints = BTreeMap::new();
        let offer = Offer { group: group(number), epoch: 1, members, spec, position: position(TWO), checkpoints };
        let from = if self.view.spec(group(number)).is_some() { THREE } else { TWO };
        did(|out| self.worker.on_offer(at(ms), from, offer, &self.view, out));
        did(|out| self.worker.run_next(at(ms), &self.view, out));
        self.worker.holding().any(|(attempt, is_running)| attempt.job == job(number) && is_running)
    }

    fn end(&mut self, number: u8) {
        let end = Box::new(finished(attempt(number, 1, 1), Ending::Exited { code: 0 }));
        did(|out| self.worker.on_ended(at(0), end, Vec::new(), out));
    }

    /// The claimed jobs have another coordinator than the others.
    fn claim(&mut self, ms: u64, number: u8, spec: GroupSpec, (since_unix_ms, starts_in_s): (u64, u64)) {
        let claim = RoomClaim {
            job: job(number),
            epoch: 1,
            since_unix_ms,
            user: spec.user.clone(),
            requirement: spec.requirement.clone(),
            longest_s: None,
            starts_in_s,
        };
        submitted(&mut self.view, group(number), spec, 1, THREE);
        did(|out| self.worker.on_round_message(at(ms), THREE, RoundMessage::Keep(Box::new(claim)), &self.view, out));
    }
}

#[test]
fn a_claim_with_a_turn_keeps_its_gpus_from_jobs_that_no_plan_has_chosen_until_its_job_starts() {
    let mut machine = Machine::new();
    assert!(machine.starts(0, 1, of("eve", 2, 0)));
    machine.view.ledger.change(&of("bob", 1, 0), 5, 0);
    machine.claim(0, 9, of("bob", 4, 0), (0, 0));
    let room = proto::cluster::reserved::ReservedRoom { job: job(9), gpus: ["2", "3"].map(str::to_owned).into() };
    assert_eq!([999, 1_000].map(|ms| machine.worker.reserved(at(ms))), [vec![], vec![room]]);
    assert!(!machine.starts(1_000, 2, of("ada", 1, 0)), "although bob has the higher share");
    assert!(machine.starts(2_000, 3, of("ada", 0, 0)), "it takes no GPU");
    machine.end(1);
    assert!(!machine.starts(2_000, 2, of("ada", 1, 0)));
    assert!(machine.starts(2_000, 9, of("bob", 4, 0)));
    machine.end(9);
    did(|out| machine.worker.tend_kept(at(10_000), &machine.view, out));
    assert!(machine.starts(10_000, 2, of("ada", 1, 0)), "the claim has expired");
}

#[test]
fn the_jobs_of_one_offer_together_leave_the_cpus_of_a_claim() {
    let mut machine = Machine::new();
    machine.claim(0, 9, changed(of("bob", 4, 0), |spec| spec.requirement.cpu_milli = 7_000), (0, 0));
    let (members, checkpoints) = ((0..4).map(|index| (Member::Index(index), 1)).collect(), BTreeMap::new());
    let spec = GroupSpec { array: "0-3".parse().unwrap(), ..of("ada", 0, 0) };
    let offer = Offer { group: group(2), epoch: 1, members, spec, position: position(TWO), checkpoints };
    did(|out| machine.worker.on_offer(at(0), TWO, offer, &machine.view, out));
    assert_eq!(machine.worker.planned().cpu_milli, 1_000);
}

#[test]
fn a_daemon_that_starts_keeps_the_room_of_a_turn_in_its_log() {
    let mut machine = Machine::new();
    submitted(&mut machine.view, group(9), changed(of("bob", 4, 0), |it| it.requirement.cpu_milli = 8_000), 1, THREE);
    let turn = proto::cluster::turns::HeldTurn { since_unix_ms: 1, group: group(9), nodes: vec![ME] };
    let event = proto::cluster::turns::turns_event(group(9), &[turn]);
    proto::history::record::apply_event(crate::test_support::stamp_at(5), &event, &mut machine.view);
    machine.worker.keep_for_turns(at(0), &machine.view);
    assert!(!machine.starts(1_000, 2, of("ada", 0, 0)));
}

#[test]
fn a_claim_does_not_keep_out_the_jobs_of_its_own_plan() {
    let mut machine = Machine::new();
    machine.claim(0, 9, of("bob", 4, 0), (0, 0));
    submitted(&mut machine.view, group(2), of("ada", 1, 0), 1, THREE);
    assert!(machine.starts(0, 2, of("ada", 1, 0)));
}

#[test]
fn a_claim_without_a_turn_yields_to_a_lower_share_and_any_claim_to_a_higher_priority_of_its_user() {
    let mut machine = Machine::new();
    assert!(machine.starts(0, 1, of("eve", 1, 0)));
    machine.view.ledger.change(&of("bob", 1, 0), 5, 0);
    machine.claim(0, 9, of("bob", 4, 0), (NO_TURN, 0));
    assert!(machine.starts(1_000, 2, of("ada", 1, 0)));
    assert!(!machine.starts(1_000, 3, of("bob", 1, 0)));
    machine.claim(1_000, 9, of("bob", 4, 0), (0, 0));
    assert!(machine.starts(1_000, 4, GroupSpec { priority: 1, ..of("bob", 1, 0) }));
}

#[test]
fn a_claim_keeps_only_the_cpus_that_will_not_come_with_its_gpus() {
    for (claimed_cpus, starts) in [(6, true), (8, false)] {
        let mut machine = Machine::new();
        let with_cpus = |cpus: u32| changed(of("bob", 4, 0), |spec| spec.requirement.cpu_milli = cpus * 1_000);
        assert!(machine.starts(0, 1, with_cpus(6)));
        machine.claim(0, 9, with_cpus(claimed_cpus), (0, 0));
        assert_eq!(machine.starts(1_000, 2, of("ada", 0, 0)), starts);
    }
}

#[test]
fn gpus_are_passed_on_while_results_are_stored_but_only_once_each() {
    let mut machine = Machine::new();
    for number in 1..=4 {
        assert!(machine.starts(0, number, of("ada", 4, 0)));
        assert!(!machine.starts(0, number + 1, of("ada", 4, 0)));
        machine.worker.on_vacated(attempt(number, 1, 1));
    }
    assert!(machine.starts(0, 5, of("ada", 4, 0)));
    machine.worker.on_vacated(attempt(5, 1, 1));
    machine.end(1);
    assert_eq!(machine.worker.take_vacated(), [1, 2, 3, 4].map(|number| attempt(number, 1, 1)));
    assert!(!machine.starts(0, 6, of("ada", 1, 0)), "job 5 has kept its GPUs, and job 1 had none left");
    machine.worker.check_invariants();
}

#[test]
fn a_job_backfills_a_claim_if_it_ends_in_time_and_the_room_has_not_become_free_since() {
    for (timeout_s, is_free, starts) in [(500, false, true), (595, false, false), (0, false, false), (500, true, false)]
    {
        let mut machine = Machine::new();
        assert!(machine.starts(0, 1, of("eve", 1, 600)));
        machine.claim(0, 9, of("bob", 4, 0), (0, 600));
        if is_free {
            machine.end(1);
            did(|out| machine.worker.run_next(at(0), &machine.view, out));
        }
        assert_eq!(machine.starts(0, 3, of("ada", 1, timeout_s)), starts, "{timeout_s} s, {is_free}");
    }
}

#[test]
fn a_booked_node_starts_the_jobs_of_its_holder_and_others_that_end_before() {
    const HOUR: u64 = 3_600;
    for (in_hours, user, timeout_s, starts) in [
        (0, "bob", 0, true),
        (0, "ada", 1, false),
        (2, "ada", HOUR, true),
        (2, "ada", 2 * HOUR, false),
        (2, "ada", 0, false),
        (30, "ada", 0, true),
        (30, "ada", 40 * HOUR, false),
    ] {
        let mut machine = Machine::new();
        let from_unix_ms = at(in_hours * HOUR * 1_000).unix_ms;
        let holder = BookedFor::User("bob".to_owned());
        let booking = Booking { holder, nodes: [ME].into(), from_unix_ms, until_unix_ms: from_unix_ms + 1_000 };
        machine.view.policy.bookings.insert("paper".to_owned(), booking);
        assert_eq!(machine.starts(0, 1, of(user, 1, timeout_s)), starts, "in {in_hours} h, {user}, {timeout_s} s");
    }
}

#[test]
fn a_job_without_gpus_takes_what_is_kept_only_if_it_might_otherwise_wait_for_ever() {
    let cpus = |user: &str, cpus: u32| GroupSpec { user: user.to_owned(), ..spec(cpus * 1_000) };
    let mut machine = Machine::new();
    assert!(machine.starts(0, 1, cpus("ada", 4)));
    assert!(!machine.starts(0, 2, cpus("bob", 1)));
    assert!(machine.starts(0, 3, cpus("ada", 1)), "her first job may wait for it");
    assert!(!machine.starts(0, 4, cpus("ada", 1)));
    assert!(machine.starts(0, 5, of("bob", 1, 0)));
}

#[test]
fn memory_counts_as_the_larger_of_reserved_and_used() {
    let asking = |mib: u64| {
        let requirement = Requirement { memory: ByteSize(mib << 20), gpus: 1, ..Requirement::default() };
        GroupSpec { requirement, ..spec(1_000) }
    };
    let mut machine = Machine::new();
    assert!(machine.starts(0, 1, asking(0)) && machine.starts(0, 2, asking(2_048)));
    for (used_mib, counted_mib) in
        [([400, 10], 2_048), ([1_024, 10], 3_072), ([1_024, 4_096], 5_120), ([0, 0], 2_048), ([9_000, 0], 8_192)]
    {
        let measured =
            [1, 2].map(|number| attempt(number, 1, 1)).into_iter().zip(used_mib.map(|mib| ByteSize(mib << 20)));
        machine.worker.on_memory_used(measured.collect());
        machine.worker.check_invariants();
        assert_eq!(machine.worker.used().memory.0 >> 20, counted_mib, "{used_mib:?}");
    }
    assert!(!machine.starts(0, 3, asking(1)));
    machine.end(1);
    assert!(machine.starts(0, 3, asking(6_144)));
}

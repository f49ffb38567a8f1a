//! Tests of the successors of short jobs, and of how jobs that were accepted in advance are given back.

use super::*;
use crate::capacity::Capacity;
use crate::event::Event;
use crate::id::{JobId, Member};
use crate::job::{Ending, GroupSpec, StartFailure};
use crate::message::{Accepting, Message, Offer, OfferReply};
use crate::test_support::{Did, THREE, TWO, at, capacity, did, finished, group, position, spec, view};

/// A worker with two CPUs, and an array of jobs that need one each.
struct Bench {
    worker: Worker,
    view: View,
}

fn member(index: u32) -> AttemptId {
    AttemptId { job: JobId { group: group(1), member: Member::Index(index) }, epoch: 1, number: 1 }
}

impl Bench {
    /// The worker has accepted `count` jobs. Earlier ones have taken `pace_ms`.
    fn new(pace_ms: u64, count: u32) -> Self {
        Self::with_spec(pace_ms, count, spec(1_000))
    }

    fn with_spec(pace_ms: u64, count: u32, spec: GroupSpec) -> Self {
        let mut bench = Self { worker: Worker::new(capacity(2_000)), view: view(&[TWO]) };
        did(|out| bench.worker.on_adopted(at(0), Vec::new(), &bench.view, out));
        bench.worker.pull_mut().record_duration(group(1), &spec, Duration::from_millis(pace_ms));
        let members = (0..count).map(|index| (Member::Index(index), 1)).collect();
        let (position, checkpoints) = (position(TWO), BTreeMap::new());
        let offer = Offer { group: group(1), epoch: 1, members, spec, position, checkpoints };
        did(|out| bench.worker.on_offer(at(0), TWO, offer, &bench.view, out));
        bench
    }

    /// Calls `rule`, starts the next jobs, and describes the effects.
    fn step(&mut self, ms: u64, rule: impl FnOnce(&mut Worker, &View, &mut Out)) -> String {
        let Did { effects, .. } = did(|out| {
            rule(&mut self.worker, &self.view, out);
            self.worker.run_next(at(ms), &self.view, out);
        });
        self.worker.check_invariants();
        let index = |attempt: &AttemptId| attempt.job.to_string().rsplit('/').next().map(str::to_owned).unwrap();
        let text = |effect: &Effect| match effect {
            Effect::Run(run) => format!("run {}", index(&run.attempt)),
            Effect::RunAfter { run, after } => format!("{} after {}", index(&run.attempt), index(after)),
            Effect::Release(attempt) => format!("release {}", index(attempt)),
            Effect::Halt(attempt) => format!("halt {}", index(attempt)),
            Effect::Withdraw(attempt) => format!("withdraw {}", index(attempt)),
            other => panic!("{other:?}"),
        };
        effects.iter().map(text).collect::<Vec<_>>().join(", ")
    }

    fn start(&mut self) -> String {
        self.step(0, |_, _, _| {})
    }

    fn end(&mut self, ms: u64, index: u32) -> String {
        let end = Box::new(finished(member(index), Ending::Exited { code: 0 }));
        self.step(ms, |worker, _, out| worker.on_ended(at(ms), end, Vec::new(), out))
    }
}

#[test]
fn a_successor_inherits_the_reservation_and_gets_a_successor_itself() {
    let mut bench = Bench::new(2, 6);
    assert_eq!(bench.start(), "run 0, run 1, 2 after 0, 3 after 1");
    assert_eq!(bench.end(2, 1), "release 3, 4 after 3");
    assert_eq!(bench.end(3, 0), "release 2, 5 after 2");
    assert_eq!(bench.worker.used().cpu_milli, 2_000);
}

#[test]
fn longer_jobs_get_no_successors() {
    let mut bench = Bench::new(26, 6);
    assert_eq!(bench.start(), "run 0, run 1");
    assert_eq!(bench.end(26, 0), "run 2");
    // The pace falls below the limit, but job 1 has already run for too long.
    assert_eq!(bench.end(27, 2), "run 3, 4 after 3");
}

#[test]
fn jobs_that_must_not_run_twice_get_no_successors() {
    let mut bench = Bench::with_spec(2, 6, GroupSpec { on_lost: OnLost::Fail, ..spec(1_000) });
    assert_eq!(bench.start(), "run 0, run 1");
}

#[test]
fn a_successor_does_not_wait_for_a_long_job_while_a_cpu_is_free() {
    let mut bench = Bench::new(2, 4);
    bench.start();
    assert_eq!(bench.end(2, 1), "release 3");
    assert_eq!(bench.end(4, 3), "release 2");
    assert_eq!(bench.end(5, 0), "");
    assert_eq!(bench.worker.used().cpu_milli, 1_000);
}

#[test]
fn a_successor_can_end_before_the_end_of_its_predecessor_is_known() {
    let mut bench = Bench::new(2, 5);
    bench.start();
    assert_eq!(bench.end(2, 2), "");
    assert_eq!(bench.worker.used().cpu_milli, 2_000);
    assert_eq!(bench.end(3, 0), "release 3, 4 after 3");
}

#[test]
fn a_successor_is_stopped_by_the_daemon_because_it_may_run() {
    let mut bench = Bench::new(2, 5);
    bench.start();
    let cancel = |worker: &mut Worker, _: &View, out: &mut Out| {
        worker.on_cancel(at(1), TWO, &[member(2)], out);
        assert_eq!(out.events, Vec::<Event>::new());
    };
    assert_eq!(bench.step(1, cancel), "halt 2");
    assert_eq!(bench.end(2, 0), "release 2", "a stopped attempt gets no successor");
    assert_eq!(bench.step(2, cancel), "");
    assert_eq!(bench.end(3, 2), "release 3, 4 after 3");
}

#[test]
fn a_successor_runs_if_its_predecessor_cannot_be_prepared() {
    let mut bench = Bench::new(2, 4);
    bench.start();
    let fails = |worker: &mut Worker, view: &View, out: &mut Out| {
        worker.on_unprepared(at(1), member(0), StartFailure::DiskFull, view, out);
    };
    assert_eq!(bench.step(1, fails), "release 2");
}

#[test]
fn successors_do_not_keep_cpus_that_the_node_no_longer_offers() {
    let mut bench = Bench::new(2, 8);
    bench.start();
    bench.worker.set_capacity(capacity(1_000));
    assert_eq!(bench.end(1, 0), "release 2");
    assert_eq!(bench.end(2, 2), "");
    assert_eq!(bench.end(3, 1), "release 3, 4 after 3");
    assert_eq!(bench.worker.used().cpu_milli, 1_000);
}

#[test]
fn when_the_owner_arrives_successors_are_withdrawn_once() {
    let mut bench = Bench::new(2, 4);
    bench.start();
    let facts = [(crate::owner::ACTIVE_FACT.to_owned(), "eve".to_owned())].into();
    bench.worker.set_capacity(Capacity { facts, ..capacity(2_000) });
    for expected in ["withdraw 2, withdraw 3", ""] {
        assert_eq!(bench.step(1, |worker, _, out| worker.return_foreign(at(1), out)), expected);
    }
    assert_eq!(bench.end(2, 1), "release 3", "it may have started before it was withdrawn");
}

#[test]
fn jobs_that_wait_for_a_second_are_given_back_and_no_others_are_accepted_in_advance() {
    let mut bench = Bench::new(2, 6);
    bench.start();
    assert_eq!(did(|out| bench.worker.on_tick(at(999), &bench.view, out)), Did::NOTHING);
    assert_eq!(did(|out| bench.worker.on_tick(at(1_000), &bench.view, out)), all_given_back());
    assert_eq!(did(|out| bench.worker.on_tick(at(1_100), &bench.view, out)), Did::NOTHING);
    assert_eq!(bench.worker.pull().ahead(group(1), &spec(1_000).requirement, &capacity(2_000)), 0);
    bench.worker.check_invariants();
}

#[test]
fn a_withdrawn_successor_does_not_count_as_a_short_job() {
    let mut bench = Bench::new(2, 3);
    bench.start();
    bench.worker.set_capacity(capacity(3_000));
    let tick = |worker: &mut Worker, view: &View, out: &mut Out| worker.on_tick(at(1_000), view, out);
    assert_eq!(bench.step(1_000, tick), "withdraw 2, release 2");
    let stopped = Box::new(super::super::ended(member(2), Ending::Stopped, at(1_001)));
    did(|out| bench.worker.on_ended(at(1_001), stopped, Vec::new(), out));
    assert_eq!(bench.worker.pull().pace(group(1)), None);
}

#[test]
fn the_trials_of_a_paused_sweep_are_given_back_at_once() {
    let mut bench = Bench::new(2, 6);
    bench.start();
    assert_eq!(did(|out| bench.worker.return_group(at(1), group(2), out)), Did::NOTHING);
    assert_eq!(did(|out| bench.worker.return_group(at(1), group(1), out)), all_given_back());
    bench.worker.check_invariants();
}

#[test]
fn a_paused_node_gives_back_all_jobs_that_have_not_started() {
    let mut bench = Bench::new(2, 6);
    bench.start();
    bench.worker.set_accepting(Accepting::Paused);
    assert_eq!(did(|out| bench.worker.run_next(at(1), &bench.view, out)), all_given_back());
    assert_eq!(did(|out| bench.worker.run_next(at(2), &bench.view, out)), Did::NOTHING);
    bench.worker.check_invariants();
}

#[test]
fn jobs_of_an_earlier_coordinator_are_given_back_through_the_log() {
    let mut bench = Bench::new(100, 3);
    bench.start();
    did(|out| bench.worker.on_take_over(THREE, group(1), 2, &bench.view, out));
    let Did { events, sends, .. } = did(|out| bench.worker.on_tick(at(1_000), &bench.view, out));
    let [Event::AttemptFinished { finished, .. }] = events.as_slice() else { panic!("{events:?}") };
    assert_eq!((finished.attempt, &finished.ending, sends.len()), (member(2), &Ending::Stopped, 0));
    bench.worker.check_invariants();
}

/// The successors 2 and 3 are withdrawn, and the jobs 4 and 5 are refused.
fn all_given_back() -> Did {
    let refused = vec![(Member::Index(4), 1), (Member::Index(5), 1)];
    let reply = OfferReply { group: group(1), epoch: 1, accepted: Vec::new(), refused, lacks: Vec::new() };
    let effects = vec![Effect::Withdraw(member(2)), Effect::Withdraw(member(3))];
    Did { effects, ..Did::sent([(TWO, Message::OfferReply(Box::new(reply)))]) }
}

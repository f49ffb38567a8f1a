//! Tests of the successors of short jobs.

use super::*;
use crate::capacity::Capacity;
use crate::event::Event;
use crate::id::{JobId, Member};
use crate::job::{Ending, StartFailure};
use crate::message::Offer;
use crate::test_support::{Did, TWO, at, capacity, did, finished, group, position, spec, view};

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
        let mut bench = Self { worker: Worker::new(capacity(2_000)), view: view(&[TWO]) };
        did(|out| bench.worker.on_adopted(at(0), Vec::new(), &bench.view, out));
        bench.worker.pull_mut().record_duration(group(1), &spec(1_000), Duration::from_millis(pace_ms));
        let members = (0..count).map(|index| (Member::Index(index), 1)).collect();
        let (spec, position, checkpoints) = (spec(1_000), position(TWO), BTreeMap::new());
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
fn when_the_owner_arrives_a_successor_that_still_waits_is_given_back() {
    let mut bench = Bench::new(2, 4);
    bench.start();
    let facts = [(owner::ACTIVE_FACT.to_owned(), "eve".to_owned())].into();
    bench.worker.set_capacity(Capacity { facts, ..capacity(2_000) });
    assert_eq!(bench.end(1, 1), "release 3");
    assert_eq!(bench.end(2, 3), "", "job 2 does not get the free CPU");
    for (ms, expected) in [(249, ""), (250, "halt 2"), (300, "")] {
        assert_eq!(bench.step(ms, |worker, view, out| worker.on_tick(at(ms), view, out)), expected);
    }
}

#[test]
fn when_the_owner_arrives_a_successor_that_has_started_is_not_stopped() {
    let mut bench = Bench::new(2, 4);
    bench.start();
    bench.worker.on_started(at(1), member(2), at(1).unix_ms);
    let facts = [(owner::ACTIVE_FACT.to_owned(), "eve".to_owned())].into();
    bench.worker.set_capacity(Capacity { facts, ..capacity(2_000) });
    assert_eq!(bench.step(250, |worker, view, out| worker.on_tick(at(250), view, out)), "halt 3");
}

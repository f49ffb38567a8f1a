//! Tests of the worker: each input and all its results.

use proto::cluster::edits::JobEdit;
use proto::cluster::message::{HELD_MAX, Message, Offer, OfferReply};
use proto::history::record::{Record, RecordKey, Stamp};
use proto::model::capacity::{Requirement, UnmetRequirement};
use proto::model::job::StartFailure;
use proto::model::size::ByteSize;
use proto::model::time::Hlc;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::effects::core_io::Adopted;
use crate::test_support::{
    Did, ME, THREE, TWO, advert, at, attempt, capacity, did, edit, ended as ended_record, finished, group, job,
    learned, position, record, reply, running, spec, submitted, view,
};

/// A worker with four CPUs that accepts jobs.
fn open(view: &View) -> Worker {
    let mut worker = Worker::new(capacity(4_000));
    assert_eq!(did(|out| worker.on_adopted(at(0), Vec::new(), view, out)), Did::NOTHING);
    worker
}

fn offer(number: u8, epoch: u32, counts: &[u32], spec: &GroupSpec) -> Offer {
    let members = counts.iter().map(|&count| (Member::Only, count)).collect();
    Offer {
        group: group(number),
        epoch,
        members,
        spec: spec.clone(),
        position: position(TWO),
        checkpoints: BTreeMap::new(),
    }
}

fn run(number: u8, epoch: u32, count: u32, spec: &GroupSpec) -> Effect {
    let reservation = Reservation { cpu_milli: spec.requirement.cpu_milli, ..Reservation::default() };
    Effect::Run(Box::new(Run {
        attempt: attempt(number, epoch, count),
        spec: spec.clone(),
        reservation,
        position: position(TWO),
        providers: Vec::new(),
        checkpoint: None,
    }))
}

fn says(to: NodeId, reply: OfferReply) -> Did {
    Did::sent([(to, Message::OfferReply(Box::new(reply)))])
}

/// The end of an attempt without a log.
fn finished_event(finished: AttemptFinished) -> Event {
    Event::AttemptFinished { finished: Box::new(finished), inline: Vec::new() }
}

fn stopped(attempt: AttemptId, now: Now) -> Event {
    finished_event(ended(attempt, Ending::Stopped, now))
}

/// A worker that runs one job, which [`TWO`] has offered.
fn busy(view: &View, spec: &GroupSpec) -> Worker {
    let mut worker = open(view);
    let answered = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], spec), view, out));
    assert_eq!(answered, says(TWO, reply(7, 1, &[1], &[])));
    assert_eq!(did(|out| worker.run_next(at(0), view, out)), Did::ordered([run(7, 1, 1, spec)]));
    worker
}

#[test]
fn an_offer_that_fits_is_accepted_and_started_once() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    assert_eq!(worker.used().cpu_milli, 1_000);
    assert_eq!(did(|out| worker.run_next(at(1), &view, out)), Did::NOTHING);
    worker.check_invariants();
}

#[test]
fn a_repeated_offer_gets_a_reply_and_changes_nothing() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    for now in [at(5), at(1_000)] {
        let again = did(|out| worker.on_offer(now, TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
        assert_eq!(again, says(TWO, reply(7, 1, &[1], &[])));
        assert_eq!(did(|out| worker.run_next(now, &view, out)), Did::NOTHING);
    }
    // This also applies when the attempt has ended and its end is being written to the log.
    let end = finished(attempt(7, 1, 1), Ending::Exited { code: 0 });
    let result = did(|out| worker.on_ended(at(2_000), Box::new(end.clone()), Vec::new(), out));
    assert_eq!(result, Did::wrote([finished_event(end)]));
    let again = did(|out| worker.on_offer(at(2_001), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
    assert_eq!(again, says(TWO, reply(7, 1, &[1], &[])));
    assert_eq!(did(|out| worker.run_next(at(2_001), &view, out)), Did::NOTHING);
    assert_eq!(worker.used(), &Reservation::default());
}

#[test]
fn an_attempt_that_ended_according_to_the_log_is_not_run_again() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    let over = ended_record(attempt(7, 1, 1), Ending::Exited { code: 3 });
    learned(&mut view, job(7), &record([(1, 1, ME, over)]));
    let again = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
    assert_eq!(again, says(TWO, reply(7, 1, &[1], &[])));
    assert_eq!(did(|out| worker.run_next(at(0), &view, out)), Did::NOTHING);
}

#[test]
fn offers_of_a_lower_epoch_are_refused() {
    let view = view(&[TWO, THREE]);
    let mut worker = open(&view);
    let result = did(|out| worker.on_take_over(THREE, group(7), 2, &view, out));
    let nothing = Message::TakeOverReply { group: group(7), epoch: 2, holding: Vec::new() };
    assert_eq!(result, Did::sent([(THREE, nothing)]));
    let late = did(|out| worker.on_offer(at(1), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
    assert_eq!(late, says(TWO, reply(7, 1, &[], &[1])));
    assert_eq!(did(|out| worker.on_take_over(TWO, group(7), 1, &view, out)), Did::NOTHING);
    let newer = did(|out| worker.on_offer(at(2), THREE, offer(7, 2, &[1], &spec(1_000)), &view, out));
    assert_eq!(newer, says(THREE, reply(7, 2, &[1], &[])));
    // The old coordinator cannot cancel the job of the new one.
    assert_eq!(did(|out| worker.on_cancel(at(3), TWO, &[attempt(7, 2, 1)], out)), Did::NOTHING);
}

#[test]
fn offers_are_refused_if_the_log_contains_a_higher_epoch() {
    let mut view = view(&[TWO, THREE]);
    let mut worker = open(&view);
    submitted(&mut view, group(7), spec(1_000), 4, THREE);
    let late = did(|out| worker.on_offer(at(1), TWO, offer(7, 3, &[1], &spec(1_000)), &view, out));
    assert_eq!(late, says(TWO, reply(7, 3, &[], &[1])));
}

#[test]
fn a_refusal_contains_the_free_resources() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    for (number, fits) in [(1, true), (2, true), (3, false)] {
        let answered = did(|out| worker.on_offer(at(0), TWO, offer(number, 1, &[1], &spec(2_000)), &view, out));
        let expected = if fits {
            reply(number, 1, &[1], &[])
        } else {
            OfferReply { lacks: vec![UnmetRequirement::CpuBusy { free: 0 }], ..reply(number, 1, &[], &[1]) }
        };
        assert_eq!(answered, says(TWO, expected));
    }
    let handed = did(|out| worker.run_next(at(0), &view, out));
    assert_eq!(handed, Did::ordered([run(1, 1, 1, &spec(2_000)), run(2, 1, 1, &spec(2_000))]));
    assert_eq!(worker.used().cpu_milli, 4_000);
}

#[test]
fn reservations_never_exceed_the_capacity() {
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let view = view(&[TWO]);
        let mut worker = open(&view);
        for step in 0..60 {
            let now = at(step * 10);
            let number = rng.random_range(1..12);
            let held: Vec<AttemptId> = worker.holding().map(|(attempt, _)| attempt).collect();
            match rng.random_range(0..4) {
                0 | 1 => {
                    let mut spec = spec(rng.random_range(1..3_000));
                    spec.requirement.memory = ByteSize(rng.random_range(0..5 << 30));
                    let count = rng.random_range(1..3);
                    did(|out| worker.on_offer(now, TWO, offer(number, 1, &[count], &spec), &view, out));
                }
                2 => drop(did(|out| worker.on_cancel(now, TWO, &held, out))),
                _ => {
                    if let Some(&attempt) = held.first() {
                        let end = Box::new(finished(attempt, Ending::Exited { code: 0 }));
                        did(|out| worker.on_ended(now, end, Vec::new(), out));
                    }
                }
            }
            did(|out| worker.run_next(now, &view, out));
            worker.check_invariants();
            let used = worker.used();
            assert!(used.cpu_milli <= 4_000 && used.memory <= ByteSize(8 << 30), "seed {seed}: {used:?}");
        }
    }
}

#[test]
fn each_refusal_names_its_reason() {
    let (one_cpu, nine_cpus) = (spec(1_000), spec(9_000));
    let asking = |edit: &dyn Fn(&mut Requirement)| {
        let mut spec = spec(1_000);
        edit(&mut spec.requirement);
        spec
    };
    let rack = asking(&|requirement| drop(requirement.labels.insert("rack".to_owned(), "b".to_owned())));
    let python = asking(&|requirement| requirement.python = "3.11".to_owned());
    let named = asking(&|requirement| requirement.nodes = ["another".to_owned()].into());
    let large = asking(&|requirement| requirement.memory = ByteSize(9 << 30));
    let gpu = asking(&|requirement| requirement.gpus = 1);
    for (accepting, drained, spec, unmet) in [
        (Accepting::Yes, false, nine_cpus, UnmetRequirement::Cpu { total: 4_000 }),
        (Accepting::Yes, false, large, UnmetRequirement::Memory { total: ByteSize(8 << 30) }),
        (Accepting::Yes, false, gpu, UnmetRequirement::Gpu { total: 0 }),
        (Accepting::Yes, false, rack, UnmetRequirement::Label("rack".to_owned())),
        (Accepting::Yes, false, python, UnmetRequirement::Python),
        (Accepting::Yes, false, named, UnmetRequirement::Node),
        (Accepting::Paused, false, one_cpu.clone(), UnmetRequirement::NotAccepting),
        (Accepting::Draining, false, one_cpu.clone(), UnmetRequirement::NotAccepting),
        (Accepting::Yes, true, one_cpu, UnmetRequirement::NotAccepting),
    ] {
        let mut view = view(&[TWO]);
        let mut worker = open(&view);
        worker.set_accepting(accepting);
        view.on_advert(ME, advert(2, &capacity(4_000), accepting));
        let stamp = Stamp { hlc: Hlc::default(), position: position(TWO), event: 0 };
        view.nodes.get_mut(&ME).expect("this node").record.drained = Some((stamp, drained));
        let answered = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &spec), &view, out));
        let expected = OfferReply { lacks: vec![unmet], ..reply(7, 1, &[], &[1]) };
        assert_eq!(answered, says(TWO, expected));
        assert_eq!(did(|out| worker.run_next(at(0), &view, out)), Did::NOTHING);
    }
}

#[test]
fn external_processes_are_tracked_on_paused_nodes() {
    for accepting in [Accepting::Paused, Accepting::Draining] {
        let mut view = view(&[TWO]);
        view.on_advert(ME, advert(2, &capacity(4_000), accepting));
        let mut worker = open(&view);
        worker.set_accepting(accepting);
        let answered = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &spec(0)), &view, out));
        assert_eq!(answered, says(TWO, reply(7, 1, &[1], &[])));
    }
}

#[test]
fn no_jobs_are_accepted_before_the_runner_has_reported() {
    let mut view = view(&[TWO]);
    view.on_advert(ME, advert(2, &capacity(4_000), Accepting::Starting));
    let mut worker = Worker::new(capacity(4_000));
    let answered = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
    let expected = OfferReply { lacks: vec![UnmetRequirement::NotAccepting], ..reply(7, 1, &[], &[1]) };
    assert_eq!(answered, says(TWO, expected));
    // The reply to a new coordinator waits for the runner.
    assert_eq!(did(|out| worker.on_take_over(TWO, group(7), 2, &view, out)), Did::NOTHING);
    let result = did(|out| worker.on_adopted(at(5), Vec::new(), &view, out));
    let nothing = Message::TakeOverReply { group: group(7), epoch: 2, holding: Vec::new() };
    assert_eq!(result, Did::sent([(TWO, nothing)]));
}

#[test]
fn a_running_attempt_is_stopped_once_and_ends_with_its_process() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    let named = [attempt(7, 1, 1)];
    assert_eq!(did(|out| worker.on_cancel(at(5), THREE, &named, out)), Did::NOTHING, "not its coordinator");
    assert_eq!(did(|out| worker.on_cancel(at(5), TWO, &named, out)), Did::ordered([Effect::Halt(named[0])]));
    assert_eq!(did(|out| worker.on_cancel(at(6), TWO, &named, out)), Did::NOTHING);
    assert_eq!(worker.used().cpu_milli, 1_000, "its process is still running");
    let end = finished(named[0], Ending::Stopped);
    let result = did(|out| worker.on_ended(at(9), Box::new(end.clone()), Vec::new(), out));
    assert_eq!(result, Did::wrote([finished_event(end)]));
    assert_eq!(worker.used(), &Reservation::default());
}

#[test]
fn an_attempt_that_is_stopped_before_its_start_never_runs() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
    let stop_requested = JobRecord { stop: Some(Hlc::default()), ..JobRecord::default() };
    let result = did(|out| worker.on_record(at(3), job(7), &stop_requested, &view, out));
    assert_eq!(result, Did::wrote([stopped(attempt(7, 1, 1), at(3))]));
    assert_eq!(did(|out| worker.run_next(at(3), &view, out)), Did::NOTHING);
    // The job is not accepted again.
    learned(&mut view, job(7), &stop_requested);
    let answered = did(|out| worker.on_offer(at(4), TWO, offer(7, 1, &[2], &spec(1_000)), &view, out));
    assert_eq!(answered, says(TWO, reply(7, 1, &[], &[2])));
    worker.check_invariants();
}

#[test]
fn attempts_of_a_job_with_an_outcome_are_stopped() {
    let mut view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    let decided = crate::test_support::with_outcome(JobRecord::default(), TWO, Ending::Exited { code: 0 });
    let result = did(|out| worker.on_record(at(3), job(7), &decided, &view, out));
    assert_eq!(result, Did::ordered([Effect::Halt(attempt(7, 1, 1))]));
}

#[test]
fn a_start_is_logged_after_thirty_milliseconds_unless_the_job_has_ended() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    assert_eq!(did(|_| worker.on_started(at(10), attempt(7, 1, 1), 555)), Did::NOTHING);
    assert_eq!(did(|out| worker.on_tick(at(39), &view, out)), Did::NOTHING);
    let started = Event::AttemptStarted { attempt: attempt(7, 1, 1), started_unix_ms: 555 };
    assert_eq!(did(|out| worker.on_tick(at(40), &view, out)), Did::wrote([started]));
    assert_eq!(did(|out| worker.on_tick(at(80), &view, out)), Did::NOTHING);

    let mut short = busy(&view, &spec(1_000));
    short.on_started(at(10), attempt(7, 1, 1), 555);
    did(|out| {
        short.on_ended(at(20), Box::new(finished(attempt(7, 1, 1), Ending::Exited { code: 0 })), Vec::new(), out)
    });
    assert_eq!(did(|out| short.on_tick(at(100), &view, out)), Did::NOTHING);
}

#[test]
fn a_new_coordinator_gets_running_and_just_ended_attempts() {
    let view = view(&[TWO, THREE]);
    let mut worker = busy(&view, &spec(1_000));
    let holds = |holding: &[AttemptId], epoch| {
        Did::sent([(THREE, Message::TakeOverReply { group: group(7), epoch, holding: holding.to_vec() })])
    };
    assert_eq!(did(|out| worker.on_take_over(THREE, group(7), 2, &view, out)), holds(&[attempt(7, 1, 1)], 2));
    did(|out| {
        worker.on_ended(at(5), Box::new(finished(attempt(7, 1, 1), Ending::Exited { code: 0 })), Vec::new(), out)
    });
    assert_eq!(did(|out| worker.on_take_over(THREE, group(7), 3, &view, out)), holds(&[attempt(7, 1, 1)], 3));
    worker.on_reported(&[attempt(7, 1, 1)]);
    assert_eq!(did(|out| worker.on_take_over(THREE, group(7), 4, &view, out)), holds(&[], 4));
}

#[test]
fn attempts_that_are_unknown_to_the_runner_are_lost() {
    let mut view = view(&[TWO]);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    learned(&mut view, job(7), &record([(1, 1, ME, running()), (1, 2, TWO, running())]));
    let mut worker = Worker::new(capacity(4_000));
    let result = did(|out| worker.on_adopted(at(5), Vec::new(), &view, out));
    let lost = ended(attempt(7, 1, 1), Ending::Lost(LostReason::NotFound), at(5));
    assert_eq!(result, Did::wrote([finished_event(lost.clone())]));
    let mut restarted = Worker::new(capacity(4_000));
    restarted.set_last_alive(900);
    let result = did(|out| restarted.on_adopted(at(5), Vec::new(), &view, out));
    let lost_then = AttemptFinished { ended_unix_ms: 900, ..lost };
    assert_eq!(result, Did::wrote([finished_event(lost_then)]), "it ended when the node went down");
}

#[test]
fn attempts_of_the_runner_are_adopted_and_finished_jobs_are_stopped() {
    let mut view = view(&[TWO]);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    let adopted = |number| Adopted {
        attempt: attempt(number, 1, 1),
        spec: Box::new(spec(1_000)),
        reservation: Reservation { cpu_milli: 1_000, ..Reservation::default() },
        started_unix_ms: 777,
    };
    let mut worker = Worker::new(capacity(4_000));
    let result = did(|out| worker.on_adopted(at(5), vec![adopted(7), adopted(8)], &view, out));
    assert_eq!(result, Did::ordered([Effect::LookUp(job(8))]), "group 8 is not in memory");
    assert_eq!(worker.used().cpu_milli, 2_000);
    let over = crate::test_support::with_outcome(JobRecord::default(), TWO, Ending::Stopped);
    let result = did(|out| worker.on_looked_up(at(6), job(8), None, Some(&over), out));
    assert_eq!(result, Did::ordered([Effect::Halt(attempt(8, 1, 1))]));
    assert_eq!(did(|out| worker.on_looked_up(at(7), job(7), None, None, out)), Did::NOTHING);
    worker.check_invariants();
}

#[test]
fn a_suspicious_attempt_starts_after_another_node_knows_about_it() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    did(|out| worker.on_offer(at(0), TWO, offer(7, SUSPICIOUS_EPOCH, &[1], &spec(1_000)), &view, out));
    let announced = did(|out| worker.run_next(at(0), &view, out));
    let id = attempt(7, SUSPICIOUS_EPOCH, 1);
    let started = Event::AttemptStarted { attempt: id, started_unix_ms: at(0).unix_ms };
    assert_eq!(announced, Did::wrote([started]));
    assert_eq!(worker.used().cpu_milli, 1_000, "its resources are already reserved");
    worker.on_announced(id, 9);
    assert_eq!(did(|out| worker.run_next(at(10), &view, out)), Did::NOTHING);
    view.nodes.get_mut(&TWO).expect("a peer").acked_seq = 9;
    let handed = did(|out| worker.run_next(at(20), &view, out));
    assert_eq!(handed, Did::ordered([run(7, SUSPICIOUS_EPOCH, 1, &spec(1_000))]));
}

#[test]
fn a_suspicious_attempt_waits_two_seconds_for_a_confirmation_and_no_longer() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    did(|out| worker.on_offer(at(0), TWO, offer(7, SUSPICIOUS_EPOCH, &[1], &spec(1_000)), &view, out));
    did(|out| worker.run_next(at(0), &view, out));
    worker.on_announced(attempt(7, SUSPICIOUS_EPOCH, 1), 9);
    assert_eq!(did(|out| worker.run_next(at(1_999), &view, out)), Did::NOTHING);
    let handed = did(|out| worker.run_next(at(2_000), &view, out));
    assert_eq!(handed, Did::ordered([run(7, SUSPICIOUS_EPOCH, 1, &spec(1_000))]));
}

#[test]
fn offers_are_checked_against_labels_of_users() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    let mut wants = spec(1_000);
    wants.requirement.labels.insert("rack".to_owned(), "b".to_owned());
    let stamp = Stamp { hlc: Hlc::default(), position: position(TWO), event: 0 };
    let labels = BTreeMap::from([("rack".to_owned(), "b".to_owned())]);
    let record = proto::history::record::NodeRecord { labels: Some((stamp, labels.clone())), ..Default::default() };
    view.on_record(&RecordKey::Node(ME), Record::Node(record));
    worker.set_labels(labels);
    let answered = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &wants), &view, out));
    assert_eq!(answered, says(TWO, reply(7, 1, &[1], &[])));
    assert_eq!(did(|out| worker.run_next(at(0), &view, out)), Did::ordered([run(7, 1, 1, &wants)]));
    assert!(worker.offered().labels.is_empty(), "they are in the log already");
}

#[test]
fn an_attempt_that_cannot_be_prepared_is_returned_without_a_log_entry() {
    let view = view(&[TWO]);
    let lean = spec(1_000);
    for (failure, why) in [
        (StartFailure::BundleMissing(proto::ContentId([1; 32])), UnmetRequirement::Files),
        (StartFailure::SecretMissing("TOKEN".to_owned()), UnmetRequirement::Secret("TOKEN".to_owned())),
        (StartFailure::DataMissing("/data".to_owned()), UnmetRequirement::Data("/data".to_owned())),
        (StartFailure::DiskFull, UnmetRequirement::Disk),
    ] {
        let mut worker = busy(&view, &lean);
        let is_full = failure == StartFailure::DiskFull;
        let result = did(|out| worker.on_unprepared(at(9), attempt(7, 1, 1), failure, &view, out));
        assert_eq!(result, says(TWO, OfferReply { lacks: vec![why], ..reply(7, 1, &[], &[1]) }));
        worker.check_invariants();
        assert_eq!(worker.used(), &Reservation::default());
        // After a full disk, no jobs are accepted until the free space was measured again.
        let next = did(|out| worker.on_offer(at(10), TWO, offer(8, 1, &[1], &lean), &view, out));
        let accepts = matches!(next.sends.as_slice(), [(_, Message::OfferReply(reply))] if reply.refused.is_empty());
        assert_eq!(accepts, !is_full);
        let later = did(|out| worker.on_offer(at(15_009), TWO, offer(9, 1, &[1], &lean), &view, out));
        assert!(matches!(later.sends.as_slice(), [(_, Message::OfferReply(reply))] if reply.refused.is_empty()));
    }
}

#[test]
fn an_attempt_that_was_stopped_while_it_was_prepared_ends_as_stopped() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    let halts = Did::ordered([Effect::Halt(attempt(7, 1, 1))]);
    assert_eq!(did(|out| worker.on_cancel(at(5), TWO, &[attempt(7, 1, 1)], out)), halts);
    let result = did(|out| worker.on_unprepared(at(9), attempt(7, 1, 1), StartFailure::DiskFull, &view, out));
    assert_eq!(result, Did::wrote([stopped(attempt(7, 1, 1), at(9))]));
}

#[test]
fn a_job_whose_files_do_not_fit_on_the_disk_is_refused() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    let mut small = capacity(4_000);
    small.disk_free = ByteSize(proto::model::capacity::DISK_RESERVE.0 + 1_000);
    worker.set_capacity(small);
    let with = |total_bytes| GroupSpec {
        bundle: Some(proto::model::job::BundleRef { manifest: proto::ContentId([1; 32]), total_bytes, files: 1 }),
        ..spec(1_000)
    };
    for (number, total_bytes, fits) in [(1, 1_001, false), (2, 1_000, true)] {
        let result = did(|out| worker.on_offer(at(0), TWO, offer(number, 1, &[1], &with(total_bytes)), &view, out));
        let accepts = matches!(result.sends.as_slice(), [(_, Message::OfferReply(reply))] if reply.refused.is_empty());
        assert_eq!(accepts, fits, "{total_bytes} bytes");
    }
}

#[test]
fn a_worker_with_a_slow_log_accepts_no_jobs() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    worker.set_log_behind(true);
    let result = did(|out| worker.on_offer(at(0), TWO, offer(1, 1, &[1], &spec(1_000)), &view, out));
    assert!(matches!(result.sends.as_slice(), [(_, Message::OfferReply(reply))] if reply.accepted.is_empty()));
}

/// A worker with `gpus` GPUs that accepts jobs.
fn with_gpus(view: &mut View, gpus: u32) -> Worker {
    let gpu = |number| proto::Gpu { uuid: format!("gpu {number}"), ..proto::Gpu::default() };
    let capacity = Capacity { gpus: (1..=gpus).map(gpu).collect(), ..capacity(4_000) };
    assert!(view.on_advert(ME, advert(2, &capacity, Accepting::Yes)));
    let mut worker = Worker::new(capacity);
    assert_eq!(did(|out| worker.on_adopted(at(0), Vec::new(), view, out)), Did::NOTHING);
    worker
}

/// Records this duration for jobs of these groups. Then the worker accepts more of them in advance if they are short.
fn is_used_to(worker: &mut Worker, groups: impl IntoIterator<Item = u8>, took_ms: u64) {
    for number in groups {
        worker.pull_mut().record_duration(group(number), &spec(1), Duration::from_millis(took_ms));
    }
}

fn exits(worker: &mut Worker, now: Now, attempt: AttemptId) {
    let end = finished(attempt, Ending::Exited { code: 0 });
    let result = did(|out| worker.on_ended(now, Box::new(end.clone()), Vec::new(), out));
    assert_eq!(result, Did::wrote([finished_event(end)]));
}

#[test]
fn memory_of_waiting_and_running_jobs_is_counted_once() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    let mut large = spec(1_000);
    large.requirement.memory = ByteSize(3 << 30);
    let busy = |number| OfferReply {
        lacks: vec![UnmetRequirement::MemoryBusy { free: ByteSize(2 << 30) }],
        ..reply(number, 1, &[], &[1])
    };
    for (number, expected) in [(1, reply(1, 1, &[1], &[])), (2, reply(2, 1, &[1], &[])), (3, busy(3))] {
        let answered = did(|out| worker.on_offer(at(0), TWO, offer(number, 1, &[1], &large), &view, out));
        assert_eq!(answered, says(TWO, expected), "all of them wait");
    }
    did(|out| worker.run_next(at(0), &view, out));
    assert_eq!(worker.used().memory, ByteSize(6 << 30));
    let answered = did(|out| worker.on_offer(at(1), TWO, offer(4, 1, &[1], &large), &view, out));
    assert_eq!(answered, says(TWO, busy(4)), "two of them run");
}

#[test]
fn short_jobs_are_accepted_in_advance_depending_on_their_duration() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(4_000));
    is_used_to(&mut worker, [8], 100);
    let members: Vec<(Member, u32)> = (1..=10).map(|index| (Member::Index(index), 1)).collect();
    let array = Offer { members: members.clone(), ..offer(8, 1, &[], &spec(1_000)) };
    let answered = did(|out| worker.on_offer(at(0), TWO, array, &view, out));
    let (accepted, refused) = (members[..8].to_vec(), members[8..].to_vec());
    let lacks = vec![UnmetRequirement::CpuBusy { free: 0 }];
    let expected = OfferReply { group: group(8), epoch: 1, accepted, refused, lacks };
    assert_eq!(answered, says(TWO, expected), "four at a time in 100 ms each are eight in 200 ms");
    assert_eq!(did(|out| worker.run_next(at(0), &view, out)), Did::NOTHING);
    exits(&mut worker, at(5), attempt(7, 1, 1));
    let result = did(|out| worker.run_next(at(5), &view, out));
    let runs = |(effect, &(member, _)): (&Effect, &(Member, u32))| matches!(effect, Effect::Run(run) if run.attempt.job.member == member);
    assert!(result.effects.len() == 4 && result.effects.iter().zip(&members).all(runs), "{result:?}");
    worker.check_invariants();
}

#[test]
fn when_the_owner_arrives_foreign_jobs_that_wait_are_given_back_and_new_ones_refused() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(4_000));
    is_used_to(&mut worker, [8], 100);
    did(|out| worker.on_offer(at(0), TWO, offer(8, 1, &[1], &spec(1_000)), &view, out));
    let facts = [(proto::cluster::owner_facts::ACTIVE_FACT.to_owned(), "eve".to_owned())].into();
    worker.set_capacity(Capacity { facts, ..capacity(4_000) });
    assert_eq!(did(|out| worker.return_foreign(at(1), out)).events, [stopped(attempt(8, 1, 1), at(1))]);
    did(|out| worker.on_offer(at(2), TWO, offer(8, 1, &[2], &spec(1_000)), &view, out));
    assert_eq!(worker.holding().collect::<Vec<_>>(), [(attempt(7, 1, 1), true)]);
    worker.check_invariants();
}

#[test]
fn a_job_can_overtake_up_to_fifteen_others() {
    let view = view(&[TWO]);
    for (stuck, overtakes) in [(1, true), (15, true), (16, false)] {
        let mut worker = busy(&view, &spec(3_000));
        is_used_to(&mut worker, 10..=30, 10);
        for number in 11..=10 + stuck {
            did(|out| worker.on_offer(at(0), TWO, offer(number, 1, &[1], &spec(2_000)), &view, out));
        }
        let answered = did(|out| worker.on_offer(at(0), TWO, offer(10, 1, &[1], &spec(1_000)), &view, out));
        assert_eq!(answered, says(TWO, reply(10, 1, &[1], &[])));
        let expected = if overtakes { Did::ordered([run(10, 1, 1, &spec(1_000))]) } else { Did::NOTHING };
        assert_eq!(did(|out| worker.run_next(at(0), &view, out)), expected, "{stuck} in front");
        exits(&mut worker, at(5), attempt(7, 1, 1));
        let next = did(|out| worker.run_next(at(5), &view, out));
        assert_eq!(next.effects.first(), Some(&run(11, 1, 1, &spec(2_000))), "the first in the queue");
        worker.check_invariants();
    }
}

#[test]
fn each_gpu_is_reserved_for_one_job() {
    let mut view = view(&[TWO]);
    let mut worker = with_gpus(&mut view, 2);
    let mut wants = spec(1_000);
    wants.requirement.gpus = 1;
    let leases = |worker: &mut Worker, number, gpu: &str| {
        let Effect::Run(mut run) = run(number, 1, 1, &wants) else { unreachable!() };
        run.reservation.gpus.insert(gpu.to_owned());
        let result = did(|out| worker.on_offer(at(0), TWO, offer(number, 1, &[1], &wants), &view, out));
        assert_eq!(result, Did { effects: vec![Effect::Run(run)], ..says(TWO, reply(number, 1, &[1], &[])) });
    };
    leases(&mut worker, 1, "gpu 1");
    leases(&mut worker, 2, "gpu 2");
    let result = did(|out| worker.on_offer(at(0), TWO, offer(3, 1, &[1], &wants), &view, out));
    assert_eq!(
        result,
        says(TWO, OfferReply { lacks: vec![UnmetRequirement::GpuBusy { free: 0 }], ..reply(3, 1, &[], &[1]) })
    );
    exits(&mut worker, at(5), attempt(1, 1, 1));
    leases(&mut worker, 4, "gpu 1");
    worker.check_invariants();
}

#[test]
fn a_gpu_is_kept_for_a_waiting_job() {
    let mut view = view(&[TWO]);
    let mut worker = with_gpus(&mut view, 1);
    is_used_to(&mut worker, [7], 10);
    let mut wants = spec(1_000);
    wants.requirement.gpus = 1;
    let result = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1, 2], &wants), &view, out));
    assert_eq!(result.sends, says(TWO, reply(7, 1, &[1, 2], &[])).sends);
    exits(&mut worker, at(5), attempt(7, 1, 1));
    let result = did(|out| worker.on_offer(at(5), TWO, offer(8, 1, &[1], &wants), &view, out));
    assert_eq!(result, says(TWO, reply(8, 1, &[], &[1])), "the second job is next");
    let result = did(|out| worker.on_offer(at(5), TWO, offer(9, 1, &[1], &spec(1_000)), &view, out));
    assert_eq!(result, says(TWO, reply(9, 1, &[1], &[])), "a job without a GPU fits");
}

#[test]
fn a_worker_accepts_only_as_many_jobs_as_fit_into_a_message() {
    let mut view = view(&[TWO]);
    let large = capacity(4_000_000);
    view.on_advert(ME, advert(2, &large, Accepting::Yes));
    let mut worker = open(&view);
    worker.set_capacity(large);
    let numbers: Vec<u32> = (1..=HELD_MAX as u32 + 1).collect();
    let result = did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &numbers, &spec(1)), &view, out));
    let [(_, Message::OfferReply(reply))] = result.sends.as_slice() else { panic!("{result:?}") };
    assert_eq!((reply.accepted.len(), reply.refused.len()), (HELD_MAX, 1));
    // Ended attempts also count while their end is being written to the log.
    exits(&mut worker, at(5), attempt(7, 1, 1));
    let more = |worker: &mut Worker, number| {
        let result = did(|out| worker.on_offer(at(6), TWO, offer(8, 1, &[number], &spec(1)), &view, out));
        matches!(result.sends.as_slice(), [(_, Message::OfferReply(reply))] if reply.refused.is_empty())
    };
    assert!(!more(&mut worker, 1));
    worker.on_reported(&[attempt(7, 1, 1)]);
    assert!(more(&mut worker, 1));
}

#[test]
fn running_jobs_of_a_stopped_group_are_stopped() {
    let mut view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    assert_eq!(did(|out| worker.on_stop_requested(at(3), group(7), &view, out)), Did::NOTHING, "no stop was requested");
    crate::test_support::edit_group(&mut view, group(7), |record| record.stop = Some(Hlc::default()));
    assert_eq!(did(|out| worker.on_stop_requested(at(4), group(8), &view, out)), Did::NOTHING, "another group");
    let halts = Did::ordered([Effect::Halt(attempt(7, 1, 1))]);
    assert_eq!(did(|out| worker.on_stop_requested(at(5), group(7), &view, out)), halts);
}

#[test]
fn only_the_coordinator_in_the_log_can_cancel_attempts() {
    let mut view = view(&[TWO, THREE]);
    let mut worker = busy(&view, &spec(1_000));
    submitted(&mut view, group(7), spec(1_000), 2, THREE);
    let claim = Claim { epoch: 2, coordinator: THREE };
    worker.on_claim_logged(group(7), claim, &view);
    worker.on_claim_logged(group(8), claim, &view);
    assert_eq!(worker.fences.keys().collect::<Vec<_>>(), [&group(7)], "nothing of group 8 is here");
    let named = [attempt(7, 1, 1)];
    assert_eq!(did(|out| worker.on_cancel(at(5), TWO, &named, out)), Did::NOTHING);
    assert_eq!(did(|out| worker.on_cancel(at(5), THREE, &named, out)), Did::ordered([Effect::Halt(named[0])]));
    // Data about a group is removed when the group has finished and none of its jobs is here.
    exits(&mut worker, at(6), named[0]);
    did(|out| worker.on_tick(at(7), &view, out));
    assert_eq!(worker.fences.len(), 1);
    view.groups.clear();
    did(|out| worker.on_tick(at(8), &view, out));
    assert_eq!(worker.fences.len(), 0);
}

#[test]
fn a_recount_waits_for_the_runner_and_includes_just_ended_attempts() {
    let view = view(&[TWO]);
    let holds = |id, holding: &[AttemptId]| Did::sent([(THREE, Message::Recounted { id, holding: holding.to_vec() })]);
    let mut starting = Worker::new(capacity(4_000));
    assert_eq!(did(|out| starting.on_recount(THREE, 3, out)), Did::NOTHING);
    assert_eq!(did(|out| starting.on_adopted(at(0), Vec::new(), &view, out)), holds(3, &[]));
    let mut worker = busy(&view, &spec(1_000));
    did(|out| worker.on_offer(at(1), TWO, offer(8, 1, &[1], &spec(1_000)), &view, out));
    let both = [attempt(7, 1, 1), attempt(8, 1, 1)];
    assert_eq!(worker.holding().collect::<Vec<_>>(), [(both[0], true), (both[1], false)]);
    assert_eq!(did(|out| worker.on_recount(THREE, 4, out)), holds(4, &both));
    exits(&mut worker, at(5), both[0]);
    assert_eq!(did(|out| worker.on_recount(THREE, 5, out)), holds(5, &[both[1], both[0]]));
    worker.on_reported(&both[..1]);
    assert_eq!(did(|out| worker.on_recount(THREE, 6, out)), holds(6, &both[1..]));
}

#[test]
fn an_attempt_that_no_node_can_run_fails() {
    let mut view = view(&[TWO]);
    let lean = spec(1_000);
    let ends = |failure| Did::wrote([finished_event(ended(attempt(7, 1, 1), Ending::NotStarted(failure), at(9)))]);
    let unprepared = |worker: &mut Worker, failure, view: &View| {
        did(|out| worker.on_unprepared(at(9), attempt(7, 1, 1), failure, view, out))
    };
    let mut worker = busy(&view, &lean);
    let wrong = StartFailure::CommandNotFound("tru".to_owned());
    assert_eq!(unprepared(&mut worker, wrong.clone(), &view), ends(wrong.clone()));
    assert_eq!(unprepared(&mut worker, wrong, &view), Did::NOTHING, "it is not here any more");
    // The log shows the start of this attempt, so it must also show its end.
    let mut worker = busy(&view, &lean);
    submitted(&mut view, group(7), lean, 1, TWO);
    learned(&mut view, job(7), &record([(1, 1, ME, running())]));
    assert_eq!(unprepared(&mut worker, StartFailure::DiskFull, &view), ends(StartFailure::DiskFull));
}

#[test]
fn an_attempt_is_suspicious_if_earlier_ones_have_no_record() {
    let mut view = view(&[TWO]);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    let lost = || proto::history::record::AttemptRecord { lost: Some(LostReason::NodeDown), ..running() };
    for (traces, is_announced) in [(0, true), (1, true), (2, false)] {
        learned(&mut view, job(7), &record((1..=traces).map(|number| (1, number, TWO, lost()))));
        let mut worker = open(&view);
        did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[3], &spec(1_000)), &view, out));
        let result = did(|out| worker.run_next(at(0), &view, out));
        assert_eq!(!result.events.is_empty(), is_announced, "{traces} of two have a record: {result:?}");
        assert_eq!(result.effects.is_empty(), is_announced);
    }
}

#[test]
fn a_single_node_starts_a_suspicious_attempt_after_logging_it() {
    let view = view(&[]);
    let mut worker = open(&view);
    did(|out| worker.on_offer(at(0), ME, offer(7, SUSPICIOUS_EPOCH, &[1], &spec(1_000)), &view, out));
    assert_eq!(did(|out| worker.run_next(at(0), &view, out)).events.len(), 1);
    assert_eq!(did(|out| worker.run_next(at(60_000), &view, out)), Did::NOTHING, "it is not durable yet");
    worker.on_announced(attempt(7, SUSPICIOUS_EPOCH, 1), 9);
    let handed = did(|out| worker.run_next(at(60_001), &view, out));
    assert_eq!(handed, Did::ordered([run(7, SUSPICIOUS_EPOCH, 1, &spec(1_000))]));
    worker.check_invariants();
}

#[test]
fn a_worker_ticks_often_while_a_start_or_a_reply_is_expected() {
    let view = view(&[TWO]);
    let mut worker = busy(&view, &spec(1_000));
    assert!(!worker.needs_tick_soon());
    worker.on_started(at(0), attempt(9, 1, 1), 5);
    assert!(!worker.needs_tick_soon(), "this attempt is unknown");
    worker.on_started(at(0), attempt(7, 1, 1), 5);
    assert!(worker.needs_tick_soon(), "its start must be logged");
    did(|out| worker.on_tick(at(30), &view, out));
    assert!(!worker.needs_tick_soon());
    did(|out| worker.on_offer(at(40), TWO, offer(8, SUSPICIOUS_EPOCH, &[1], &spec(1_000)), &view, out));
    did(|out| worker.run_next(at(40), &view, out));
    assert!(worker.needs_tick_soon(), "the start must be confirmed");
}

#[test]
fn adopted_attempts_are_logged_and_stopped_jobs_are_stopped() {
    let mut view = view(&[TWO, THREE]);
    submitted(&mut view, group(7), spec(1_000), 2, THREE);
    submitted(&mut view, group(8), spec(1_000), 2, THREE);
    crate::test_support::edit_group(&mut view, group(8), |record| record.stop = Some(Hlc::default()));
    let adopted = |number| Adopted {
        attempt: attempt(number, 1, 1),
        spec: Box::new(spec(1_000)),
        reservation: Reservation { cpu_milli: 1_000, ..Reservation::default() },
        started_unix_ms: 777,
    };
    let mut worker = Worker::new(capacity(4_000));
    let result = did(|out| worker.on_adopted(at(5), vec![adopted(7), adopted(8)], &view, out));
    assert_eq!(result, Did::ordered([Effect::Halt(attempt(8, 1, 1))]));
    assert_eq!(worker.accepting(), Accepting::Yes);
    let started = |number| Event::AttemptStarted { attempt: attempt(number, 1, 1), started_unix_ms: 777 };
    assert_eq!(did(|out| worker.on_tick(at(5), &view, out)), Did::wrote([started(8), started(7)]));
    // The log shows the current coordinator.
    assert_eq!(did(|out| worker.on_cancel(at(6), TWO, &[attempt(7, 1, 1)], out)), Did::NOTHING);
    let halts = Did::ordered([Effect::Halt(attempt(7, 1, 1))]);
    assert_eq!(did(|out| worker.on_cancel(at(6), THREE, &[attempt(7, 1, 1)], out)), halts);
}

#[test]
fn a_job_on_hold_is_given_back_and_refused() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    did(|out| worker.on_offer(at(0), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out));
    edit(&mut view, job(7), JobEdit::Hold(true), 1);
    let refusal = says(TWO, reply(7, 1, &[], &[1]));
    assert_eq!(did(|out| worker.on_group_edited(at(1), group(7), &view, out)), refusal);
    assert_eq!(did(|out| worker.on_offer(at(2), TWO, offer(7, 1, &[1], &spec(1_000)), &view, out)), refusal);
    assert_eq!(did(|out| worker.run_next(at(2), &view, out)), Did::NOTHING);
}

#[test]
fn a_running_job_ignores_a_hold_and_gets_each_new_timeout() {
    let mut view = view(&[TWO]);
    submitted(&mut view, group(7), spec(1_000), 1, TWO);
    let mut worker = busy(&view, &spec(1_000));
    let sets = |timeout_s| Did::ordered([Effect::SetTimeout { attempt: attempt(7, 1, 1), timeout_s }]);
    for (ms, change, expected) in [
        (1, JobEdit::Hold(true), Did::NOTHING),
        (2, JobEdit::Timeout(60), sets(60)),
        (3, JobEdit::Priority(1), Did::NOTHING),
        (4, JobEdit::Timeout(0), sets(0)),
    ] {
        edit(&mut view, job(7), change, ms);
        assert_eq!(did(|out| worker.on_group_edited(at(ms), group(7), &view, out)), expected, "{change:?}");
    }
    // It may have been in preparation until now.
    assert_eq!(did(|out| worker.follow_timeout(attempt(7, 1, 1), &view, out)), sets(0));
}

#[test]
fn the_youngest_preemptible_attempt_gives_way_to_a_job_that_the_worker_has_asked_for() {
    let mut view = view(&[TWO]);
    let current = capacity(4_000);
    assert!(view.on_advert(ME, advert(2, &current, Accepting::Yes)));
    let mut worker = open(&view);
    worker.set_capacity(current);
    let (mut willing, urgent) = (spec(1_000), spec(1_000));
    willing.requirement.flags.is_preemptible = true;
    for (number, spec) in [(1, &willing), (2, &willing), (3, &spec(2_000))] {
        did(|out| worker.on_offer(at(number.into()), TWO, offer(number, 1, &[1], spec), &view, out));
        did(|out| worker.run_next(at(number.into()), &view, out));
    }
    assert!(
        !worker.may_claim("ada", &willing.requirement, &view)
            && !worker.may_claim("ada", &spec(3_000).requirement, &view)
    );
    let (requirement, user, project) = (urgent.requirement.clone(), urgent.user.clone(), urgent.project.clone());
    let demand = proto::cluster::message::Demand {
        group: group(7),
        waiting: 1,
        requirement,
        user,
        project,
        priority: 0,
        submitted_unix_ms: at(0).unix_ms,
    };
    worker.pull_mut().on_demands(at(5), TWO, vec![demand]);
    assert_eq!(
        did(|out| worker.ask(at(5), &view, out)),
        Did::sent([(TWO, Message::Pull { group: group(7), count: 1 })])
    );
    let accepted = did(|out| worker.on_offer(at(6), TWO, offer(7, 1, &[1], &urgent), &view, out));
    assert_eq!(accepted, says(TWO, reply(7, 1, &[1], &[])));
    let preempts = Did::ordered([Effect::Preempt { attempt: attempt(2, 1, 1), for_job: job(7) }]);
    for (ms, expected) in [(9_000, Did::NOTHING), (10_002, preempts), (11_000, Did::NOTHING)] {
        assert_eq!(did(|out| worker.on_tick(at(ms), &view, out)), expected, "{ms} ms");
    }
    did(|out| worker.on_ended(at(12_000), Box::new(finished(attempt(2, 1, 1), Ending::Stopped)), Vec::new(), out));
    let again = did(|out| worker.on_offer(at(12_000), TWO, offer(2, 1, &[2], &willing), &view, out));
    assert_eq!(again, says(TWO, reply(2, 1, &[], &[2])));
    assert_eq!(did(|out| worker.run_next(at(12_000), &view, out)), Did::ordered([run(7, 1, 1, &urgent)]));
    worker.check_invariants();
}

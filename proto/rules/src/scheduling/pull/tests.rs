//! Tests of the requests for waiting jobs.

use proto::cluster::message::{Accepting, Offer};
use proto::history::event::Event;
use proto::model::id::{AttemptId, Member};
use proto::model::job::Ending;

use super::*;
use crate::effects::core_io::Effect;
use crate::test_support::changed;
use crate::test_support::{Did, ME, THREE, TWO, at, attempt, capacity, did, finished, group, position, spec, view};

/// A worker with four CPUs that accepts jobs.
fn open(view: &View) -> Worker {
    let mut worker = Worker::new(capacity(4_000));
    assert_eq!(did(|out| worker.on_adopted(at(0), Vec::new(), view, out)), Did::NOTHING);
    worker
}

fn demand(number: u8, waiting: u32, cpu_milli: u32) -> Demand {
    Demand {
        group: group(number),
        waiting,
        requirement: Requirement { cpu_milli, ..Requirement::default() },
        user: "ada".to_owned(),
        project: "vision".to_owned(),
        priority: 0,
        submitted_unix_ms: at(0).unix_ms,
    }
}

fn requests(to: NodeId, number: u8, count: u32) -> Did {
    Did::sent([(to, Message::Pull { group: group(number), count })])
}

fn asks(worker: &mut Worker, now: Now, view: &View) -> Did {
    did(|out| worker.ask(now, view, out))
}

/// Runs a job of group `number` on the worker, which reserves these CPUs.
fn occupy(worker: &mut Worker, view: &View, now: Now, number: u8, cpu_milli: u32) -> AttemptId {
    run(worker, view, now, number, spec(cpu_milli))
}

fn run(worker: &mut Worker, view: &View, now: Now, number: u8, spec: GroupSpec) -> AttemptId {
    let members = vec![(Member::Only, 1)];
    let offer =
        Offer { group: group(number), epoch: 1, members, spec, position: position(TWO), checkpoints: BTreeMap::new() };
    did(|out| worker.on_offer(now, TWO, offer, view, out));
    let handed = did(|out| worker.run_next(now, view, out));
    assert!(matches!(handed.effects.as_slice(), [Effect::Run(_)]), "{handed:?}");
    attempt(number, 1, 1)
}

#[test]
fn a_worker_with_room_asks_for_as_many_as_fit_or_wait() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 100, 1_000)]);
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 4));
    let mut few = open(&view);
    few.pull_mut().on_demands(at(0), TWO, vec![demand(1, 2, 1_000)]);
    assert_eq!(asks(&mut few, at(0), &view), requests(TWO, 1, 2));
}

#[test]
fn only_one_request_is_active_and_it_is_repeated_after_half_a_second() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 1));
    assert_eq!(asks(&mut worker, at(499), &view), Did::NOTHING);
    assert_eq!(asks(&mut worker, at(500), &view), requests(TWO, 1, 1));
    worker.pull_mut().on_reply(TWO, group(1));
    assert_eq!(asks(&mut worker, at(501), &view), requests(TWO, 1, 1), "after a reply, the next request is possible");
}

#[test]
fn a_full_worker_asks_for_nothing() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    occupy(&mut worker, &view, at(0), 9, 4_000);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING);
}

#[test]
fn a_desktop_whose_owner_is_present_asks_only_for_the_jobs_of_that_owner() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    let facts = [(proto::cluster::owner_facts::ACTIVE_FACT.to_owned(), "eve".to_owned())].into();
    worker.set_capacity(Capacity { facts, ..capacity(4_000) });
    let own = Demand { user: "eve".to_owned(), ..demand(2, 1, 1_000) };
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000), own]);
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 2, 1));
}

#[test]
fn a_worker_accepts_exactly_as_many_short_jobs_as_it_has_asked_for() {
    let view = view(&[TWO]);
    for free in 0..=4 {
        let mut worker = open(&view);
        for number in free..4 {
            occupy(&mut worker, &view, at(0), 10 + number, 1_000);
        }
        worker.pull_mut().record_duration(group(1), &spec(1_000), Duration::from_millis(100));
        worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 100, 1_000)]);
        let count = u32::from(free) + 8;
        assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, count));
        let members = (0..=count).map(|index| (Member::Index(index), 1)).collect();
        let (spec, position, checkpoints) = (spec(1_000), position(TWO), BTreeMap::new());
        let offer = Offer { group: group(1), epoch: 1, members, spec, position, checkpoints };
        let answered = did(|out| worker.on_offer(at(0), TWO, offer, &view, out));
        let [(_, Message::OfferReply(reply))] = answered.sends.as_slice() else { panic!("{answered:?}") };
        assert_eq!(reply.refused, [(Member::Index(count), 1)], "with {free} free CPUs");
    }
}

#[test]
fn a_paused_or_drained_worker_asks_for_nothing() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    worker.set_accepting(Accepting::Paused);
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING);
    worker.set_accepting(Accepting::Yes);
    let stamp = proto::history::record::Stamp { hlc: proto::Hlc::default(), position: position(TWO), event: 0 };
    view.nodes.get_mut(&ME).expect("this node").record.drained = Some((stamp, true));
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING);
    view.nodes.get_mut(&ME).expect("this node").record.drained = Some((stamp, false));
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 1));
}

#[test]
fn users_with_the_fewest_resources_come_first_then_priority_then_age() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    occupy(&mut worker, &view, at(0), 9, 1_000);
    let by = |number, user: &str, project: &str, priority, age_ms| Demand {
        user: user.to_owned(),
        project: project.to_owned(),
        priority,
        submitted_unix_ms: at(0).unix_ms - age_ms,
        ..demand(number, 1, 1_000)
    };
    // Ada's project "vision" uses one CPU here. Of Bob's demands, two have a higher priority, and the last of them is
    // older.
    let demands = [
        by(1, "ada", "vision", 100, 900),
        by(2, "ada", "speech", 0, 900),
        by(6, "ada", "vision", 0, 990),
        by(3, "bob", "vision", 0, 900),
        by(4, "bob", "vision", 5, 100),
        by(5, "bob", "vision", 5, 200),
    ];
    worker.pull_mut().on_demands(at(0), TWO, demands.to_vec());
    let mut left = demands.to_vec();
    for expected in [5, 4, 3, 1, 2, 6] {
        assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, expected, 1));
        left.retain(|demand| demand.group != group(expected));
        worker.pull_mut().on_demands(at(0), TWO, left.clone());
    }
}

#[test]
fn recent_cpu_time_counts_and_expires() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    let took = occupy(&mut worker, &view, at(0), 9, 4_000);
    let end = Box::new(finished(took, Ending::Exited { code: 0 }));
    let result = did(|out| worker.on_ended(at(10_000), end.clone(), Vec::new(), out));
    assert_eq!(result, Did::wrote([Event::AttemptFinished { finished: end, inline: Vec::new() }]));
    let bobs = Demand { user: "bob".to_owned(), submitted_unix_ms: at(0).unix_ms + 1, ..demand(2, 1, 1_000) };
    let both = vec![demand(1, 1, 1_000), bobs];
    worker.pull_mut().on_demands(at(10_000), TWO, both.clone());
    assert_eq!(asks(&mut worker, at(10_000), &view), requests(TWO, 2, 1), "ada's job ran ten seconds on four CPUs");
    // The recorded 40,000,000 units are halved every minute.
    for minute in 1..=26 {
        did(|out| worker.on_tick(at(10_000 + minute * 60_000), &view, out));
    }
    let now = at(10_000 + 27 * 60_000);
    worker.pull_mut().on_demands(now, TWO, both);
    assert_eq!(asks(&mut worker, now, &view), requests(TWO, 1, 1), "the older one");
}

#[test]
fn after_a_refusal_the_worker_does_not_ask_for_such_jobs_for_a_moment() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    worker.pull_mut().on_refused(at(0), TWO, &spec(1_000));
    assert_eq!(asks(&mut worker, at(99), &view), Did::NOTHING);
    // This also applies if the jobs are announced again with the id of another group.
    worker.pull_mut().on_demands(at(99), TWO, vec![demand(2, 1, 1_000)]);
    assert_eq!(asks(&mut worker, at(99), &view), Did::NOTHING);
    assert_eq!(asks(&mut worker, at(100), &view), requests(TWO, 2, 1));
}

#[test]
fn a_demand_that_is_not_repeated_is_forgotten() {
    let view = view(&[TWO, THREE]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    did(|out| worker.on_tick(at(9_999), &view, out));
    assert!(worker.pull_mut().may_ask(at(9_999)));
    did(|out| worker.on_tick(at(10_000), &view, out));
    assert_eq!(asks(&mut worker, at(10_000), &view), Did::NOTHING);
    // An empty announcement means that no jobs wait there any more.
    worker.pull_mut().on_demands(at(10_001), THREE, vec![demand(2, 1, 1_000)]);
    worker.pull_mut().on_demands(at(10_002), THREE, Vec::new());
    assert_eq!(asks(&mut worker, at(10_002), &view), Did::NOTHING);
}

#[test]
fn an_unreachable_coordinator_is_not_asked() {
    let mut view = view(&[TWO]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    view.nodes.get_mut(&TWO).expect("a peer").refused_at = Some(at(0).at);
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING);
}

#[test]
fn the_number_of_jobs_in_advance_depends_on_their_duration() {
    let mut pull = Pull::default();
    let one_cpu = Requirement::default();
    assert_eq!(pull.ahead(group(1), &one_cpu, &capacity(4_000)), 0, "nothing if the duration is unknown");
    for (took_ms, expected) in [(400, 2), (100, 8), (10, 80), (1, 512)] {
        let mut pull = Pull::default();
        pull.record_duration(group(1), &spec(1_000), Duration::from_millis(took_ms));
        assert_eq!(pull.ahead(group(1), &one_cpu, &capacity(4_000)), expected, "{took_ms} ms on four CPUs");
    }
    // The average follows new durations: (7 * 40 + 120) / 8.
    pull.record_duration(group(1), &spec(1_000), Duration::from_millis(40));
    pull.record_duration(group(1), &spec(1_000), Duration::from_millis(120));
    assert_eq!(pull.ahead(group(1), &one_cpu, &capacity(1_000)), 200 / 50);
}

#[test]
fn a_reply_with_jobs_of_other_groups_ends_with_the_next_announcement() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 5, 1_000)]);
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 4));
    worker.pull_mut().on_demands(at(1), TWO, vec![demand(1, 5, 1_000)]);
    assert_eq!(asks(&mut worker, at(1), &view), Did::NOTHING, "this is not a reply");
    worker.pull_mut().on_reply(TWO, group(3));
    assert_eq!(asks(&mut worker, at(2), &view), Did::NOTHING, "more offers are on their way");
    worker.pull_mut().on_demands(at(3), TWO, vec![demand(1, 1, 1_000)]);
    assert_eq!(asks(&mut worker, at(3), &view), requests(TWO, 1, 1));
}

#[test]
fn the_number_of_requested_jobs_depends_on_memory_and_gpus() {
    let mut view = view(&[TWO]);
    let gpus = (1..=2).map(|number| proto::Gpu { uuid: format!("gpu {number}"), ..proto::Gpu::default() }).collect();
    let capacity = Capacity { gpus, ..capacity(4_000) };
    view.on_advert(ME, crate::test_support::advert(2, &capacity, Accepting::Yes));
    let asking = |memory, gpus| {
        let requirement = Requirement { memory: proto::ByteSize(memory), gpus, ..Requirement::default() };
        Demand { requirement, ..demand(1, 100, 1_000) }
    };
    for (asked, count) in [(asking(3 << 30, 0), 2), (asking(1, 0), 4), (asking(0, 1), 1)] {
        let mut worker = open(&view);
        worker.set_capacity(capacity.clone());
        worker.pull_mut().on_demands(at(0), TWO, vec![asked]);
        assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, count));
    }
}

#[test]
fn a_busy_worker_asks_for_short_jobs_when_half_of_them_are_done() {
    let view = view(&[TWO]);
    // Four jobs of 100 ms run at the same time, so eight are accepted in advance.
    for (waiting, expected) in [(0, requests(TWO, 1, 8)), (3, requests(TWO, 1, 5)), (4, Did::NOTHING)] {
        let mut worker = open(&view);
        occupy(&mut worker, &view, at(0), 9, 4_000);
        worker.pull_mut().record_duration(group(1), &spec(1_000), Duration::from_millis(100));
        let offer = Offer {
            group: group(1),
            epoch: 1,
            members: (1..=waiting).map(|index| (Member::Index(index), 1)).collect(),
            spec: spec(1_000),
            position: position(TWO),
            checkpoints: BTreeMap::new(),
        };
        did(|out| worker.on_offer(at(0), TWO, offer, &view, out));
        assert_eq!(worker.waiting_of(group(1)), u64::from(waiting));
        worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 100, 1_000)]);
        assert_eq!(asks(&mut worker, at(0), &view), expected, "{waiting} wait");
    }
}

#[test]
fn a_worker_with_a_full_disk_or_a_slow_log_asks_for_no_jobs() {
    let view = view(&[TWO]);
    let full = Capacity { disk_free: proto::ByteSize(0), ..capacity(4_000) };
    let mut worker = open(&view);
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 1, 1_000)]);
    worker.set_capacity(full);
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING);
    worker.set_capacity(capacity(4_000));
    worker.set_log_behind(true);
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING);
    worker.set_log_behind(false);
    assert!(!worker.needs_tick_soon());
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 1));
    assert!(worker.needs_tick_soon(), "a reply is expected");
}

#[test]
fn the_average_duration_is_removed_with_its_group() {
    let mut pull = Pull::default();
    for number in [1, 2] {
        pull.record_duration(group(number), &spec(1_000), Duration::from_millis(100));
    }
    pull.on_tick(at(0), |&alive| alive == group(2));
    let ahead = |number| pull.ahead(group(number), &Requirement::default(), &capacity(4_000));
    assert_eq!((ahead(1), ahead(2)), (0, 8));
}

#[test]
fn short_jobs_in_advance_do_not_starve_another_user() {
    let view = view(&[TWO]);
    let mut worker = open(&view);
    occupy(&mut worker, &view, at(0), 9, 4_000);
    worker.pull_mut().record_duration(group(1), &spec(1_000), Duration::from_millis(10));
    let (many, late) = (demand(1, 10_000, 1_000), Demand { user: "bob".to_owned(), ..demand(2, 1, 1_000) });
    worker.pull_mut().on_demands(at(0), TWO, vec![many.clone(), late]);
    assert_eq!(asks(&mut worker, at(0), &view), Did::NOTHING, "the next free CPU is for bob");
    worker.pull_mut().on_demands(at(0), TWO, vec![many]);
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 80));
}

#[test]
fn no_jobs_are_taken_in_advance_while_a_higher_priority_of_their_user_waits() {
    let view = view(&[TWO]);
    for (priority, expected) in [(0, requests(TWO, 2, 80)), (1, Did::NOTHING)] {
        let mut worker = open(&view);
        occupy(&mut worker, &view, at(0), 9, 4_000);
        worker.pull_mut().record_duration(group(2), &spec(1_000), Duration::from_millis(10));
        let both = vec![Demand { priority, ..demand(1, 1, 2_000) }, demand(2, 100, 1_000)];
        worker.pull_mut().on_demands(at(0), TWO, both);
        assert_eq!(asks(&mut worker, at(0), &view), expected);
    }
}

#[test]
fn weights_and_jobs_on_other_nodes_count_in_the_share() {
    let mut view = view(&[TWO]);
    let bob = GroupSpec { user: "bob".to_owned(), ..spec(1_000) };
    view.ledger.change(&spec(1_000), 30, 0);
    view.ledger.change(&bob, 20, 0);
    for (weight, first) in [(1, 2), (2, 1)] {
        view.policy.apply("user/ada", Some(&format!(r#"{{"weight":{weight}}}"#)));
        let mut worker = open(&view);
        let both = vec![demand(1, 1, 1_000), Demand { user: "bob".to_owned(), ..demand(2, 1, 1_000) }];
        worker.pull_mut().on_demands(at(0), TWO, both);
        assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, first, 1));
    }
}

#[test]
fn an_offer_cannot_take_the_room_that_was_asked_for_another_user() {
    let view = view(&[TWO, THREE]);
    let mut worker = open(&view);
    let bob = GroupSpec { user: "bob".to_owned(), ..spec(1_000) };
    worker.pull_mut().on_demands(at(0), TWO, vec![demand(1, 9, 1_000)]);
    assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 1, 4));
    assert!(worker.pull().has_asked_for_another_user(&bob) && !worker.pull().has_asked_for_another_user(&spec(2_000)));
    worker.pull_mut().on_reply(TWO, group(1));
    assert!(!worker.pull().has_asked_for_another_user(&bob));
}

#[test]
fn an_offer_is_refused_while_a_higher_priority_of_its_user_fits() {
    let view = view(&[TWO, THREE]);
    for (priority, cpu_milli, is_accepted) in [(5, 1_000, false), (0, 1_000, true), (5, 5_000, true)] {
        let mut worker = open(&view);
        worker.pull_mut().on_demands(at(0), THREE, vec![Demand { priority, ..demand(1, 9, cpu_milli) }]);
        let (members, checkpoints) = (vec![(Member::Only, 1)], BTreeMap::new());
        let offer =
            Offer { group: group(2), epoch: 1, members, spec: spec(1_000), position: position(TWO), checkpoints };
        did(|out| worker.on_offer(at(0), TWO, offer, &view, out));
        assert_eq!(worker.holding().count() == 1, is_accepted, "{priority}, {cpu_milli}");
    }
}

#[test]
fn only_a_job_that_does_not_fit_claims_the_room_of_a_preemptible_one() {
    for (cpu_milli, count, is_claim) in [(1_000, 2, false), (3_000, 1, true)] {
        let mut view = view(&[TWO]);
        let own = &mut view.nodes.get_mut(&ME).unwrap().capacity;
        let mut worker = changed(Worker::new(own.clone()), |it| it.set_accepting(Accepting::Yes));
        let spare = changed(spec(2_000), |it| it.requirement.flags.is_preemptible = true);
        run(&mut worker, &view, at(0), 1, spare.clone());
        worker.pull_mut().on_demands(at(0), TWO, vec![demand(7, 9, cpu_milli)]);
        assert_eq!(asks(&mut worker, at(0), &view), requests(TWO, 7, count));
        assert_eq!(
            [TWO, THREE].map(|from| worker.pull().has_asked_to_claim(from, &spec(cpu_milli))),
            [is_claim, false]
        );
        assert!(worker.pull().has_asked_for_another_user(&spare));
    }
}

#[test]
fn a_worker_that_keeps_room_asks_only_for_a_job_that_ends_before_it_is_needed() {
    let limited = Did::sent([(TWO, RoundMessage::PullWithin(group(7), 58).into())]);
    for (starts_in_s, expected) in [(60, limited), (2, Did::NOTHING)] {
        let view = view(&[TWO]);
        let mut worker = open(&view);
        let job = crate::test_support::job(1);
        let claim = proto::cluster::round_message::RoomClaim {
            job,
            epoch: 1,
            since_unix_ms: 1,
            user: "ada".to_owned(),
            requirement: spec(4_000).requirement,
            longest_s: None,
            starts_in_s,
        };
        did(|out| worker.on_round_message(at(0), TWO, RoundMessage::Keep(Box::new(claim)), &view, out));
        worker.pull_mut().on_demands(at(0), TWO, vec![demand(7, 9, 1_000)]);
        assert_eq!(asks(&mut worker, at(0), &view), expected);
        did(|out| worker.on_round_message(at(0), TWO, RoundMessage::Release(job), &view, out));
        assert_eq!(asks(&mut worker, at(500), &view), requests(TWO, 7, 4));
    }
}

#[test]
fn past_use_is_halved_every_minute_until_it_is_forgotten() {
    let mut pull = Pull::default();
    pull.record_duration(group(1), &spec(1), Duration::from_millis(5));
    let spent = [60_000, 120_000, 180_000].map(|ms| {
        pull.on_tick(at(ms), |_| true);
        pull.spent.get("ada").map(|projects| projects["vision"])
    });
    assert_eq!(spent, [Some(2), Some(1), None]);
}

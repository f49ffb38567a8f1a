//! The rules of pools, also under crashes and a failing engine.

use std::time::Duration;

use proto::cluster::message::Accepting;
use proto::history::record::Tally;
use proto::model::capacity::Requirement;

use super::controller::APPEARS_WITHIN_MS;
use super::*;
use crate::test_support::{self, ME, TWO, array, capacity, changed, edit_group, group, submitted, view};

fn pool() -> Pool {
    Pool {
        name: "hpc".to_owned(),
        id: "fnode-1".to_owned(),
        owner: NodeId([1; 32]),
        engine: String::new(),
        options: Vec::new(),
        time_s: 600,
        max_nodes: 3,
        idle_exit_s: 60,
        cpu_milli: 4_000,
        memory: ByteSize(8 << 30),
        gpus: 1,
        labels: BTreeMap::new(),
        mode: Mode::Active,
        generation: 0,
    }
}

fn needs(machines: usize) -> Demand {
    Demand { machines, ..Demand::default() }
}

#[test]
fn jobs_are_packed_into_machines_that_can_run_them() {
    let (mut job, can_run) = (Requirement::default(), |job: &Requirement| pool().refusal(job, 3).is_none());
    assert!(!can_run(&job), "it does not allow outside machines");
    job.allow_outside(Some(Duration::from_secs(540)));
    assert!(!can_run(&job), "it is too long");
    job.allow_outside(None);
    assert!(can_run(&job) && !can_run(&Requirement { gpus: 2, ..job.clone() }));
    let machines =
        |job: &Requirement, count| pool().demand(&[(job, count, 1)], pool().owner, &BTreeMap::new()).machines;
    assert_eq!([0, 4, 5, 1_000_000].map(|count| machines(&job, count)), [0, 1, 2, 3]);
    assert_eq!(pool().demand(&[(&job, 2, 2)], pool().owner, &BTreeMap::new()).machines, 2, "ranks share no node");
    assert_eq!(machines(&Requirement { gpus: 1, ..job }, 2), 2);
}

#[test]
fn waiting_allocations_are_cancelled_when_the_demand_is_gone() {
    let mut state = PoolState::default();
    assert_eq!(state.step(&pool(), &needs(2), Some(&[]), 0).start, ["fnode-1-1", "fnode-1-2"]);
    let listed = ListedMachine::parse("fnode-1-1 RUNNING None\nfnode-1-2 PENDING Priority\nother\n");
    assert_eq!(state.step(&pool(), &needs(2), Some(&listed), 1), PoolOrders::default());
    assert_eq!(pool().status(&state, true), "has asked for 1 machine (Priority)");
    assert_eq!(state.step(&pool(), &needs(0), None, 2), PoolOrders::default(), "the list has failed");
    assert_eq!(state.step(&pool(), &needs(0), Some(&listed), 3).stop, ["fnode-1-2"]);
}

#[test]
fn a_machine_whose_start_has_failed_does_not_end_the_back_off() {
    let mut state = PoolState::default();
    let id = state.step(&pool(), &needs(1), Some(&[]), 0).start.remove(0);
    state.on_started(vec![(id.clone(), Err("connection reset".to_owned()))], 0);
    let busy = Demand { machines: 1, nodes: [(id.clone(), true)].into() };
    assert_eq!(
        state.step(&pool(), &busy, Some(&ListedMachine::parse(&id)), 1),
        PoolOrders { start: vec![], stop: vec![id], read_log: None }
    );
}

#[test]
fn a_pool_backs_off_and_pauses_until_it_is_resumed() {
    let (mut state, mut starts) = (PoolState::default(), Vec::new());
    for second in 0..10_000 {
        let PoolOrders { start, .. } = state.step(&pool(), &needs(1), Some(&[]), second * 1_000);
        starts.extend(start.first().map(|_| second));
        state.on_started(start.into_iter().map(|id| (id, Err("no".to_owned()))).collect(), second * 1_000);
    }
    assert_eq!(starts, [0, 15, 75, 315, 1_275]);
    assert_eq!(pool().status(&state, true), "is paused after 5 failures: no");
    assert_eq!(state.step(&Pool { generation: 1, ..pool() }, &needs(1), Some(&[]), 10_000_000).start.len(), 1);
}

#[test]
fn a_full_engine_never_pauses_a_pool_and_is_asked_again_when_a_machine_ends() {
    for (running, message) in [("", "QOSMaxSubmitJobPerUserLimit"), ("fnode-1-1", "a rule of this site")] {
        let (mut state, listed) = (PoolState::default(), ListedMachine::parse(running));
        let pool = Pool { time_s: 86_400, ..pool() };
        let demand = Demand { machines: 1, nodes: listed.iter().map(|it| (it.id.clone(), true)).collect() };
        state.step(&pool, &needs(0), Some(&listed), 0);
        state.step(&pool, &demand, None, 0);
        for now in (600_000..=36_000_000).step_by(10_000) {
            let start = state.step(&pool, &demand, Some(&listed), now).start;
            state.on_started(start.into_iter().map(|id| (id, Err(message.to_owned()))).collect(), now);
            assert!(state.failures == 0 && pool.status(&state, true).ends_with(message), "{state:?}");
        }
        assert!((100..=600).contains(&state.serial), "{state:?}");
        assert_eq!(state.step(&pool, &needs(1), Some(&[]), 36_000_001).start.len(), listed.len());
    }
}

#[test]
fn a_failed_machine_is_stopped_and_explained_by_the_last_log_that_was_read() {
    let (mut state, id) = (PoolState::default(), "fnode-1-1");
    let step =
        |state: &mut PoolState, line, now| state.step(&pool(), &needs(1), Some(&ListedMachine::parse(line)), now);
    assert_eq!(step(&mut state, id, 0).read_log, None);
    assert_eq!(step(&mut state, id, 10_000).read_log.unwrap(), id);
    state.on_log(id, "first\nno route\n\n");
    let orders = step(&mut state, "fnode-1-1 failed STOPPED", 20_000);
    assert_eq!(orders, PoolOrders { start: vec![], stop: vec![id.into()], read_log: Some(id.into()) });
    state.on_log(id, "");
    step(&mut state, "", 90_000);
    assert_eq!((state.failures, &*state.failure), (1, "fnode-1-1 ended before its node joined (STOPPED): no route"));
}

#[test]
fn a_node_that_never_joins_is_a_failure_also_on_a_machine_with_a_short_time() {
    let mut state = PoolState::default();
    for now in [0, 700_000] {
        state.step(&pool(), &needs(1), Some(&ListedMachine::parse("fnode-1-1")), now);
    }
    assert_eq!(state.failures, 1);
}

#[test]
fn the_largest_state_fits_into_a_document() {
    let (mut state, long) = (PoolState::default(), "\"".repeat(1_000));
    let lines = Vec::from_iter((0..NODES_MAX).map(|serial| format!("fnode-1-{serial} pending {long}"))).join("\n");
    state.step(&pool(), &needs(0), Some(&ListedMachine::parse(&lines)), 1 << 41);
    state.on_log("fnode-1-1", &lines);
    assert!(proto::version::to_text(&state).len() < proto::history::document::DOCUMENT_MAX - 8_000);
}

#[test]
fn the_first_job_of_a_new_node_gets_no_second_machine() {
    let mut state = PoolState::default();
    let id = state.step(&pool(), &needs(1), Some(&[]), 0).start.remove(0);
    let (listed, busy) = (ListedMachine::parse(&id), Demand { machines: 1, nodes: [(id, true)].into() });
    assert_eq!([1_000, 5_000, 6_000].map(|now| state.step(&pool(), &busy, Some(&listed), now).start.len()), [0, 0, 1]);
}

/// The engine fails, answers wrongly after it has acted, and lists late. Nodes are cut off, and the owner crashes.
#[test]
fn no_fault_exceeds_the_maximum_or_loses_a_machine() {
    let mut started = 0;
    for seed in 0..100_u64 {
        let mut bits = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut below = |limit: u64| {
            let mut bytes = [0; 8];
            bits.fill(&mut bytes);
            u64::from_le_bytes(bytes) % limit
        };
        // The machines of the engine, with the times from which they are listed and run.
        let (mut pool, mut stored, mut machines) =
            (pool(), PoolState::default(), BTreeMap::<String, (u64, u64)>::new());
        for step in 0..600 {
            let (now, is_calm) = (step * 10_000, step >= 400);
            pool.mode = if is_calm { Mode::Removing } else { Mode::Active };
            pool.generation += u64::from(below(30) == 0);
            machines.retain(|_, _| is_calm || below(25) != 0);
            let seen = machines.iter().filter(|(_, (_, runs))| *runs <= now).filter(|_| below(3) != 0);
            let nodes = seen.map(|(id, _)| (id.clone(), true)).collect();
            let demand = Demand { machines: usize::try_from(below(6)).unwrap(), nodes };
            let line = |(id, &(listed, runs)): (&String, &(u64, u64))| {
                (listed <= now).then(|| ListedMachine {
                    id: id.clone(),
                    state: if runs <= now { ListedState::Running } else { ListedState::Pending },
                    reason: String::new(),
                })
            };
            let listed = (is_calm || below(4) != 0).then(|| Vec::from_iter(machines.iter().filter_map(line)));
            let mut state = stored.clone();
            let orders = state.step(&pool, &demand, listed.as_deref(), now);
            if !is_calm && below(10) == 0 {
                continue;
            }
            stored = state.clone();
            let mut results = Vec::new();
            for id in orders.start {
                let (listed, fate) = (now + below(APPEARS_WITHIN_MS), below(6));
                assert!(fate == 0 || machines.insert(id.clone(), (listed, listed + below(60_000))).is_none());
                results.push((id, if fate < 2 { Err(String::new()) } else { Ok(()) }));
                started += 1;
            }
            machines.retain(|id, _| !orders.stop.contains(id) || (!is_calm && below(3) == 0));
            state.on_started(results, now);
            if below(10) != 0 {
                stored = state;
            }
            assert!(machines.len() <= 3, "seed {seed}: {machines:?}");
            assert!(machines.keys().all(|id| stored.allocations.iter().any(|it| it.id == *id)), "seed {seed}");
        }
        assert!(machines.is_empty() && stored.allocations.is_empty(), "seed {seed}: {stored:?}");
    }
    assert!(started > 1_000, "{started}");
}

fn with_phases(phases: &[AllocationPhase]) -> PoolState {
    let allocation = |(serial, &phase)| Allocation { id: format!("fnode-1-{serial}"), phase, ..Allocation::default() };
    PoolState { allocations: (1..).zip(phases).map(allocation).collect(), ..PoolState::default() }
}

fn interruptible() -> Requirement {
    changed(Requirement::default(), |job| job.allow_outside(None))
}

#[test]
fn the_status_names_what_matters_most() {
    use AllocationPhase::{Joined, Queued, Requested, Starting};
    let failed = |failures| PoolState { failures, failure: "no disk".to_owned(), ..PoolState::default() };
    for (state, expected) in [
        (with_phases(&[]), "has no machines, and asks for some while jobs wait"),
        (with_phases(&[Joined, Joined]), "has 2 machines of at most 3"),
        (with_phases(&[Joined, Starting]), "is starting 1 machine"),
        (
            changed(with_phases(&[Requested, Queued, Queued]), |it| it.allocations[2].reason = "Priority".to_owned()),
            "has asked for 3 machines (Priority)",
        ),
        (failed(4), "will try again after a failure: no disk"),
        (failed(5), "is paused after 5 failures: no disk"),
        (
            PoolState { refusal: "full".to_owned(), ..with_phases(&[Joined]) },
            "has 1 machine, and its provider gives no more for now: full",
        ),
        (PoolState { engine_error: "no squeue".to_owned(), ..failed(5) }, "cannot use its provider: no squeue"),
    ] {
        assert_eq!(pool().status(&state, true), expected);
        assert!(pool().status(&state, false).starts_with("cannot act"));
    }
}

#[test]
fn only_jobs_that_wait_for_nothing_but_room_need_machines() {
    let waiting = |change: fn(&mut proto::GroupSpec), completed| {
        let mut view = view(&[]);
        submitted(&mut view, group(6), array(1), 1, ME);
        submitted(
            &mut view,
            group(7),
            changed(proto::GroupSpec { requirement: interruptible(), ..array(10) }, change),
            1,
            ME,
        );
        edit_group(&mut view, group(7), |record| record.tally = Tally { running: 2, completed, ..Tally::default() });
        waiting_groups(&view).iter().map(|it| (it.group, it.jobs)).collect::<Vec<_>>()
    };
    assert_eq!(waiting(|_| (), 3), [(group(7), 5)]);
    assert_eq!(waiting(|_| (), 8), []);
    assert_eq!(waiting(|spec| spec.options.array_limit = Some(3), 3), [(group(7), 1)]);
    assert_eq!(waiting(|spec| spec.options.cache = Some(true), 3), []);
    assert_eq!(
        waiting(
            |spec| spec
                .after
                .push(proto::model::job::Dependency { on: test_support::job(6), trigger: Default::default() }),
            3
        ),
        []
    );
}

#[test]
fn free_room_on_open_nodes_is_used_before_new_machines() {
    for (accepting, cpu_milli, jobs, ranks, machines) in [
        (Accepting::Yes, 0, 8, 1, 0),
        (Accepting::Starting, 0, 8, 1, 0),
        (Accepting::Paused, 0, 8, 1, 1),
        (Accepting::Yes, 1_000, 8, 1, 1),
        (Accepting::Yes, 0, 1, 3, 2),
    ] {
        let mut view = view(&[TWO]);
        let machine = changed(capacity(4_000), |it| it.make_temporary(Some("hpc"), Some("fnode-1-1")));
        view.on_advert(TWO, changed(test_support::advert(2, &machine, accepting), |it| it.used.cpu_milli = cpu_milli));
        let demand = pool().demand(&[(&interruptible(), jobs, ranks)], ME, &view.nodes);
        assert_eq!((demand.machines, demand.nodes), (machines, [("fnode-1-1".to_owned(), cpu_milli > 0)].into()));
    }
}

#[test]
fn a_job_goes_to_the_first_active_pool_that_can_run_it() {
    let labelled = Pool {
        name: "paused".to_owned(),
        mode: Mode::Paused,
        labels: [("rack".to_owned(), "4".to_owned())].into(),
        ..pool()
    };
    let pools = [labelled, pool()].map(|pool| (pool, PoolState::default()));
    let chosen =
        |requirement| pool_for(&pools, &proto::GroupSpec { requirement, ..array(1) }).map(|it| it.0.name.as_str());
    assert_eq!(chosen(interruptible()), Some("hpc"));
    assert_eq!(chosen(changed(interruptible(), |job| job.require_pool("paused"))), Some("paused"));
    for (rack, expected) in [("4", Some("paused")), ("", Some("paused")), ("5", None)] {
        assert_eq!(
            chosen(changed(interruptible(), |job| job.labels.extend([("rack".to_owned(), rack.to_owned())]))),
            expected
        );
    }
    assert_eq!(chosen(Requirement { memory: ByteSize(8 << 30), ..interruptible() }), Some("hpc"));
    assert_eq!(chosen(Requirement { memory: ByteSize(9 << 30), ..interruptible() }), None);
    assert_eq!(pool().refusal(&interruptible(), 4).unwrap(), "has --max-nodes 3");
    assert!(pool().refusal(&Requirement { cpu_milli: 4_001, ..interruptible() }, 1).unwrap().contains("only 4 CPUs"));
}

#[test]
fn the_log_of_a_slow_machine_is_read_and_it_is_stopped_at_its_limit() {
    let listed = ListedMachine::parse("fnode-1-1");
    for (time_s, limit_ms) in [(600, 660_000), (6_000, 900_000)] {
        let mut state = PoolState::default();
        let orders = [0, 9_999, 10_000, limit_ms, limit_ms + 1]
            .map(|ms| state.step(&Pool { time_s, ..pool() }, &needs(1), Some(&listed), 500 + ms));
        assert_eq!(
            orders.map(|it| (it.read_log.is_some(), it.stop.len())),
            [(false, 0), (false, 0), (true, 0), (true, 0), (true, 1)]
        );
    }
}

#[test]
fn a_node_that_ends_without_a_job_is_a_failure_only_while_jobs_wait() {
    for (is_busy, machines, failures) in [(false, 1, 1), (false, 0, 0), (true, 1, 0)] {
        let mut state = with_phases(&[AllocationPhase::Starting]);
        state.step(&pool(), &Demand { machines, nodes: [("fnode-1-1".to_owned(), is_busy)].into() }, None, 0);
        let orders = state.step(&pool(), &needs(machines), Some(&[]), 1);
        assert_eq!((state.failures, orders.read_log.as_deref()), (failures, Some("fnode-1-1")));
    }
}

#[test]
fn the_youngest_machines_beyond_a_lower_maximum_are_stopped() {
    let listed = ListedMachine::parse("fnode-1-1\nfnode-1-2\nfnode-1-3");
    assert_eq!(
        PoolState::default().step(&Pool { max_nodes: 1, ..pool() }, &needs(3), Some(&listed), 0).stop,
        ["fnode-1-2", "fnode-1-3"]
    );
}

#[test]
fn the_wait_after_a_failed_start_depends_on_the_answer_and_on_earlier_failures() {
    for (listed, error, failures, wait_ms) in [
        ("", "down", 0, 15_000),
        ("", "down", 3, 960_000),
        ("", "exceeded quota", 0, 60_000),
        ("fnode-1-1", "down", 0, 300_000),
    ] {
        let mut state = PoolState { failures, ..PoolState::default() };
        let id = state
            .step(&pool(), &needs(1 + listed.lines().count()), Some(&ListedMachine::parse(listed)), 500)
            .start
            .remove(0);
        let asked = state.allocations.last().unwrap();
        assert_eq!((asked.asked_unix_ms, asked.expected_until_unix_ms), (500, 500 + START_MAX_MS + APPEARS_WITHIN_MS));
        state.on_started(vec![(id, Err(error.to_owned()))], 500);
        assert_eq!([499, 500].map(|ms| state.missing(&pool(), &needs(2), wait_ms + ms) > 0), [false, true], "{error}");
    }
}

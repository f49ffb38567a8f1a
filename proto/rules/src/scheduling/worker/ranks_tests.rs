//! Tests of a worker in a job on two nodes: the room that it keeps, and the life of its rank.

use proto::cluster::edits::JobEdit;
use proto::cluster::message::{Message, Offer};
use proto::cluster::round_message::{Outlook, RankOrder, RankState, RoomClaim, RoundMessage};
use proto::history::record::AttemptRecord;
use proto::model::job::StartFailure;
use proto::model::round::NodeCount;

use super::*;
use crate::cluster::membership::Liveness;
use crate::cluster::minority::Absence;
use crate::effects::core_io::Adopted;
use crate::test_support::{
    self, Did, ME, THREE, TWO, at, attempt, capacity, changed, did, edit, finished, group, job, learned, position,
    record, reply, running, spec, submitted, view, with_outcome,
};

const SUCCESS: Ending = Ending::Exited { code: 0 };

/// A worker with four CPUs. [`THREE`] coordinates job 7, whose other rank is on [`TWO`].
struct Machine {
    worker: Worker,
    view: View,
    spec: GroupSpec,
}

fn rank(number: usize) -> AttemptId {
    attempt(7, 1, 1).of_rank(number)
}

fn order(order: RankOrder) -> RoundMessage {
    RoundMessage::Order(rank(1), order)
}

fn state(state: RankState) -> RoundMessage {
    RoundMessage::State(rank(1), state)
}

fn sent(message: RoundMessage) -> Did {
    Did::sent([(TWO, message.into())])
}

fn sent_with(message: RoundMessage, effect: Effect) -> Did {
    Did { effects: vec![effect], ..sent(message) }
}

fn round_ends(is_cancelled: bool, other: Ending) -> Did {
    Did::ordered([Effect::EndRound { attempt: rank(0), is_cancelled, others: vec![other] }])
}

fn gives_up(reason: LostReason) -> Did {
    Did {
        effects: vec![Effect::Halt(rank(0))],
        ..Did::wrote([Event::AttemptLost { attempt: rank(1), worker: TWO, reason }])
    }
}

/// Claims of jobs with lower numbers are older.
fn claim(number: u8, cpu_milli: u32) -> RoomClaim {
    RoomClaim {
        job: job(number),
        epoch: 1,
        since_unix_ms: number.into(),
        user: "ada".to_owned(),
        requirement: spec(cpu_milli).requirement,
        longest_s: None,
        starts_in_s: 0,
    }
}

fn outlook(number: u8, outlook: Outlook) -> Did {
    Did::sent([(THREE, RoundMessage::Outlook(job(number), outlook).into())])
}

fn preemptible(cpu_milli: u32) -> GroupSpec {
    changed(spec(cpu_milli), |spec| spec.requirement.flags.is_preemptible = true)
}

impl Machine {
    fn new(own_rank: usize) -> Self {
        let mut spec = spec(4_000);
        spec.options.nodes = Some(NodeCount { min: 2, max: 2 });
        spec.options.round = Some(if own_rank == 0 { vec![ME, TWO] } else { vec![TWO, ME] });
        let mut view = view(&[TWO, THREE]);
        submitted(&mut view, group(7), spec.clone(), 1, THREE);
        let mut worker = Worker::new(capacity(4_000));
        worker.set_accepting(Accepting::Yes);
        Self { worker, view, spec }
    }

    fn preparing(own_rank: usize) -> Self {
        let mut machine = Self::new(own_rank);
        assert_eq!(machine.keep(0, claim(7, 4_000)), outlook(7, Outlook::Free));
        let result = if own_rank == 0 {
            let offer = machine.offer(0);
            let result = did(|out| machine.worker.on_offer(at(0), THREE, offer, &machine.view, out));
            assert_eq!(result.sends, [(THREE, Message::OfferReply(Box::new(reply(7, 1, &[1], &[]))))]);
            assert_eq!(machine.step(0), sent(machine.invitation()));
            result
        } else {
            machine.hear(0, machine.invitation())
        };
        assert!(matches!(&result.effects[..], [Effect::Run(run)] if run.attempt == rank(own_rank)), "{result:?}");
        machine
    }

    /// The daemon has restarted while the round runs.
    fn started(own_rank: usize) -> Self {
        let mut machine = Self::new(own_rank);
        machine.adopt(rank(own_rank), machine.spec.clone());
        assert_eq!(
            machine.step(0),
            sent(if own_rank == 0 { order(RankOrder::Start) } else { state(RankState::Started) })
        );
        machine
    }

    fn busy_with(jobs: &[GroupSpec]) -> Self {
        let mut machine = Self::new(0);
        (1..).zip(jobs).for_each(|(number, spec)| machine.adopt(attempt(number, 1, 1), spec.clone()));
        machine
    }

    fn adopt(&mut self, attempt: AttemptId, spec: GroupSpec) {
        let reservation = Reservation { cpu_milli: spec.requirement.cpu_milli, ..Reservation::default() };
        let adopted = Adopted { attempt, spec: Box::new(spec), reservation, started_unix_ms: at(0).unix_ms };
        did(|out| self.worker.on_adopted(at(0), vec![adopted], &self.view, out));
    }

    fn offer(&self, number: usize) -> Offer {
        Offer {
            group: group(7),
            epoch: 1,
            members: vec![(Member::Only, rank(number).number)],
            checkpoints: [(Member::Only, CheckpointMap::new())].into(),
            spec: self.spec.clone(),
            position: position(THREE),
        }
    }

    fn invitation(&self) -> RoundMessage {
        RoundMessage::Join(Box::new(self.offer(1)))
    }

    fn step(&mut self, ms: u64) -> Did {
        did(|out| self.worker.run_next(at(ms), &self.view, out))
    }

    fn receive(&mut self, ms: u64, from: NodeId, message: RoundMessage) -> Did {
        did(|out| {
            self.worker.on_round_message(at(ms), from, message, &self.view, out);
            self.worker.run_next(at(ms), &self.view, out);
        })
    }

    fn hear(&mut self, ms: u64, message: RoundMessage) -> Did {
        self.receive(ms, TWO, message)
    }

    fn keep(&mut self, ms: u64, claim: RoomClaim) -> Did {
        self.receive(ms, THREE, RoundMessage::Keep(Box::new(claim)))
    }

    fn learn(&mut self, number: usize, node: NodeId, attempt: AttemptRecord) {
        learned(&mut self.view, job(7), &record([(1, rank(number).number, node, attempt)]));
    }

    /// Ends the process, and returns the ending that enters the log.
    fn end(&mut self, number: usize, ending: Ending) -> Ending {
        let result = did(|out| self.worker.on_ended(at(5), Box::new(finished(rank(number), ending)), Vec::new(), out));
        let [Event::AttemptFinished { finished, .. }] = &result.events[..] else { panic!("{result:?}") };
        finished.ending.clone()
    }

    fn time_limit(&self, ms: u64, spec: &GroupSpec) -> Option<u64> {
        let job = WaitingJob::offered(group(1), spec, &self.view);
        self.worker.time_limit_for(at(ms), job, &self.view)
    }
}

#[test]
fn the_first_rank_invites_every_second_and_starts_when_all_are_prepared() {
    let mut machine = Machine::preparing(0);
    assert_eq!(machine.step(999), Did::NOTHING);
    assert_eq!(machine.step(1_000), sent(machine.invitation()));
    assert_eq!(machine.hear(1_001, state(RankState::Preparing)), Did::NOTHING);
    machine.worker.on_rank_prepared(rank(0));
    assert_eq!(machine.step(1_002), sent(order(RankOrder::Wait)));
    assert_eq!(
        machine.hear(1_003, state(RankState::Prepared)),
        sent_with(order(RankOrder::Start), Effect::StartRank(rank(0)))
    );
    assert_eq!(machine.hear(1_004, state(RankState::Started)), Did::NOTHING);
}

#[test]
fn a_higher_rank_starts_only_on_the_order_of_the_first() {
    let mut machine = Machine::preparing(1);
    assert_eq!(machine.hear(1_000, machine.invitation()), sent(state(RankState::Preparing)));
    machine.worker.on_rank_prepared(rank(1));
    assert_eq!(machine.hear(1_001, order(RankOrder::Wait)), sent(state(RankState::Prepared)));
    assert_eq!(machine.receive(1_002, THREE, order(RankOrder::Start)).effects, []);
    assert_eq!(
        machine.hear(1_003, order(RankOrder::Start)),
        sent_with(state(RankState::Started), Effect::StartRank(rank(1)))
    );
    assert_eq!(machine.hear(1_004, order(RankOrder::Start)), Did::NOTHING);
}

#[test]
fn an_invitation_needs_kept_room_disk_space_and_a_job_that_is_wanted() {
    let obstacles: [fn(&mut Machine); 5] = [
        |machine| drop(machine.receive(0, THREE, RoundMessage::Release(job(7)))),
        |machine| machine.adopt(attempt(1, 1, 1), spec(1_000)),
        |machine| machine.worker.capacity.disk_free.0 = 0,
        |machine| edit(&mut machine.view, job(7), JobEdit::Hold(true), 1),
        |machine| machine.view.groups.get_mut(&group(7)).unwrap().record.stop = Some(Default::default()),
    ];
    for obstacle in obstacles {
        let mut machine = Machine::new(1);
        machine.keep(0, claim(7, 4_000));
        obstacle(&mut machine);
        machine.step(1);
        assert_eq!(machine.hear(2, machine.invitation()), sent(state(RankState::Unknown)));
    }
}

#[test]
fn a_worker_answers_for_a_rank_that_it_does_not_have() {
    let mut machine = Machine::new(1);
    assert_eq!(machine.hear(0, order(RankOrder::Start)), sent(state(RankState::Unknown)));
    assert_eq!(machine.hear(0, state(RankState::Started)), sent(order(RankOrder::Stop)));
    assert_eq!(machine.hear(0, state(RankState::Ended)), Did::NOTHING);
    machine.learn(1, ME, test_support::ended(rank(1), SUCCESS));
    assert_eq!(machine.hear(0, machine.invitation()), sent(state(RankState::Ended)));
    machine.worker.set_accepting(Accepting::Starting);
    assert_eq!(machine.hear(0, order(RankOrder::Start)), Did::NOTHING);
}

#[test]
fn a_round_ends_once_when_the_ends_of_all_ranks_are_in_the_log() {
    let mut machine = Machine::started(0);
    machine.worker.on_rank_exited(rank(0), true);
    assert_eq!(machine.hear(1, state(RankState::Ended)), Did::NOTHING);
    machine.learn(1, TWO, test_support::ended(rank(1), SUCCESS));
    assert_eq!(machine.step(2), round_ends(false, SUCCESS));
    assert_eq!(machine.step(3), Did::NOTHING);
    machine.end(0, SUCCESS);
    assert_eq!(machine.step(6), Did::NOTHING);
    assert_eq!(machine.time_limit(6, &spec(1_000)), None, "no room is kept");
}

#[test]
fn a_failure_of_the_first_rank_stops_the_others() {
    let mut machine = Machine::started(0);
    machine.worker.on_rank_exited(rank(0), false);
    assert_eq!(machine.step(1), sent(order(RankOrder::Stop)));
    machine.learn(1, TWO, test_support::ended(rank(1), Ending::Untold));
    assert_eq!(machine.step(2), round_ends(false, Ending::Untold));
}

#[test]
fn a_failure_of_a_higher_rank_cancels_the_first_whose_room_stays_kept() {
    let mut machine = Machine::started(0);
    machine.learn(1, TWO, test_support::ended(rank(1), Ending::OutOfMemory));
    assert_eq!(machine.step(1), Did::ordered([Effect::Halt(rank(0))]));
    machine.worker.on_rank_exited(rank(0), false);
    assert_eq!(machine.step(2), round_ends(true, Ending::OutOfMemory));
    assert_eq!(machine.end(0, Ending::Stopped), Ending::Stopped);
    for (ms, limit) in [(10, Some(0)), (10_009, Some(0)), (10_010, None)] {
        assert_eq!(machine.step(ms), Did::NOTHING);
        assert_eq!(machine.time_limit(ms, &spec(1_000)), limit, "{ms} ms");
    }
}

#[test]
fn a_higher_rank_that_is_ordered_to_stop_does_not_decide_the_ending() {
    for (ending, logged) in [(Ending::Stopped, Ending::Untold), (Ending::OutOfMemory, Ending::OutOfMemory)] {
        let mut machine = Machine::started(1);
        assert_eq!(machine.hear(1, order(RankOrder::Stop)), sent_with(state(RankState::Broken), Effect::Halt(rank(1))));
        assert_eq!(machine.end(1, ending), logged);
        assert_eq!(machine.step(6), sent(state(RankState::Ended)));
    }
}

#[test]
fn a_higher_rank_stops_by_itself_when_it_or_the_first_was_given_up() {
    for (number, node) in [(0, TWO), (1, ME)] {
        let mut machine = Machine::started(1);
        machine.learn(number, node, AttemptRecord { lost: Some(LostReason::NodeDown), ..running() });
        assert_eq!(machine.step(1).effects, [Effect::Halt(rank(1))]);
        assert_eq!(machine.end(1, Ending::Stopped), Ending::Stopped);
    }
}

#[test]
fn a_process_from_before_a_restart_of_the_first_rank_breaks_the_round() {
    assert_eq!(
        Machine::preparing(0).hear(1, state(RankState::Started)),
        sent_with(order(RankOrder::Stop), Effect::Halt(rank(0)))
    );
    assert_eq!(
        Machine::started(1).hear(1, order(RankOrder::Wait)),
        sent_with(state(RankState::Broken), Effect::Halt(rank(1)))
    );
}

#[test]
fn before_the_start_only_a_failed_preparation_counts_as_an_ending() {
    let unprepared = Ending::NotStarted(StartFailure::DiskFull);
    for (ending, counted) in [(SUCCESS, Ending::Stopped), (unprepared.clone(), unprepared)] {
        let mut machine = Machine::preparing(0);
        machine.learn(1, TWO, test_support::ended(rank(1), ending));
        assert_eq!(machine.step(1), Did::ordered([Effect::Halt(rank(0))]));
        machine.worker.on_rank_exited(rank(0), false);
        assert_eq!(machine.step(2), round_ends(true, counted));
    }
}

#[test]
fn silence_ends_a_round_only_while_an_answer_is_awaited() {
    for (connected, limit_ms) in [(true, 120_000), (false, 15_000)] {
        let mut preparing = Machine::preparing(0);
        preparing.view.nodes.get_mut(&TWO).unwrap().connected = connected;
        assert_eq!(preparing.step(limit_ms - 1).effects, []);
        assert_eq!(preparing.step(limit_ms), Did::ordered([Effect::Halt(rank(0))]));
        let mut started = Machine::started(0);
        started.view.nodes.get_mut(&TWO).unwrap().connected = connected;
        assert_eq!(started.step(limit_ms), sent(order(RankOrder::Start)));
        started.worker.on_rank_exited(rank(0), false);
        assert_eq!(started.step(limit_ms).events, gives_up(LostReason::NodeDown).events);
    }
}

#[test]
fn an_unreachable_node_breaks_a_round_at_once_only_before_the_start() {
    for (mut machine, effects) in [(Machine::preparing(1), vec![Effect::Halt(rank(1))]), (Machine::started(1), vec![])]
    {
        machine.learn(0, TWO, running());
        machine.view.nodes.get_mut(&TWO).unwrap().liveness = Some(Liveness::Down);
        machine.view.nodes.get_mut(&TWO).unwrap().absence = Some(Absence { since: at(1).at, unix_ms: at(1).unix_ms });
        assert_eq!(machine.step(1), Did::ordered(effects));
    }
}

#[test]
fn a_rank_is_lost_if_its_node_has_forgotten_it_or_its_end_never_arrives() {
    assert_eq!(Machine::started(0).hear(1, state(RankState::Unknown)), gives_up(LostReason::NotFound));
    let mut machine = Machine::started(0);
    machine.hear(1, state(RankState::Ended));
    machine.view.nodes.get_mut(&TWO).unwrap().liveness = Some(Liveness::Down);
    assert_eq!(machine.step(15_000).effects, []);
    assert_eq!(machine.step(15_001), gives_up(LostReason::NodeDown));
}

#[test]
fn a_round_of_a_job_with_an_outcome_does_not_wait_for_the_log() {
    let mut machine = Machine::started(0);
    did(|out| machine.worker.on_cancel(at(1), THREE, &[rank(0)], out));
    assert_eq!(machine.hear(1, state(RankState::Ended)), sent(order(RankOrder::Stop)));
    machine.worker.on_rank_exited(rank(0), false);
    learned(&mut machine.view, job(7), &with_outcome(record([]), THREE, SUCCESS));
    assert_eq!(machine.step(2), round_ends(false, Ending::Stopped));
}

#[test]
fn the_outlook_of_a_claim_follows_from_the_running_jobs() {
    for (jobs, cpu_milli, expected) in [
        (vec![spec(2_000)], 2_000, Outlook::Free),
        (vec![], 4_001, Outlook::Never),
        (vec![preemptible(2_000)], 4_000, Outlook::Yielded),
        (vec![preemptible(2_000), spec(2_000)], 4_000, Outlook::After(0, 0)),
    ] {
        assert_eq!(Machine::busy_with(&jobs).keep(3_000, claim(7, cpu_milli)), outlook(7, expected));
    }
}

#[test]
fn a_worker_that_takes_no_jobs_promises_no_room() {
    let paused = |machine: &mut Machine| machine.worker.set_accepting(Accepting::Paused);
    assert_eq!(changed(Machine::new(0), paused).keep(0, claim(7, 1_000)), outlook(7, Outlook::Never));
    let behind = |machine: &mut Machine| machine.worker.set_log_behind(true);
    assert_eq!(changed(Machine::new(0), behind).keep(0, claim(7, 1_000)), outlook(7, Outlook::After(0, 0)));
}

#[test]
fn a_younger_claim_waits_unless_it_ends_before_that_of_another_plan_starts() {
    for (longest_s, expected) in
        [(None, Outlook::After(0, 0)), (Some(58), Outlook::After(0, 0)), (Some(57), Outlook::Free)]
    {
        let mut machine = Machine::new(0);
        let older = RoomClaim { starts_in_s: 60, ..claim(6, 4_000) };
        machine.receive(0, TWO, RoundMessage::Keep(Box::new(older)));
        assert_eq!(machine.keep(2_000, RoomClaim { longest_s, ..claim(8, 4_000) }), outlook(8, expected));
    }
}

#[test]
fn only_its_coordinator_releases_a_claim() {
    let mut machine = Machine::new(0);
    machine.receive(0, TWO, RoundMessage::Keep(Box::new(claim(6, 4_000))));
    machine.keep(0, claim(8, 4_000));
    assert_eq!(machine.receive(1, THREE, RoundMessage::Release(job(6))), Did::NOTHING);
    assert_eq!(machine.receive(1, TWO, RoundMessage::Release(job(6))), outlook(8, Outlook::Free));
}

#[test]
fn only_jobs_that_could_delay_a_claim_get_a_time_limit() {
    let mut machine = Machine::new(0);
    machine.keep(0, RoomClaim { starts_in_s: 60, ..claim(7, 3_000) });
    assert_eq!(
        [spec(1_000), spec(1_001), preemptible(4_000)].map(|spec| machine.time_limit(0, &spec)),
        [None, Some(59), None]
    );
}

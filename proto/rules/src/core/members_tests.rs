//! Tests of a core beside another node: connections, adverts, and the departure of a temporary node.

use proto::cluster::advert_message::AdvertMessage;
use proto::cluster::copy_message::{CopyMessage, CopyWork};
use proto::cluster::message::{Advert, Message};
use proto::cluster::temporary_message::{Files, TemporaryMessage};
use proto::history::entry::FIRST_INCARNATION;
use proto::history::event::AttemptFinished;
use proto::history::record::{Records, apply};
use proto::model::job::Ending;

use super::*;
use crate::cluster::doubts::DoubtMessage;
use crate::cluster::view::Presence;
use crate::effects::core_io::{Adopted, News};
use crate::temporary::{Departure, Lifespan, TemporaryInput};
use crate::test_support::{
    THREE, TWO, advert, at, attempt, capacity, changed, did, group, spec, stored_files, submitted,
};

/// A core whose disk stores everything at once. It is connected to [`TWO`].
struct Machine {
    core: Core,
    records: BTreeMap<RecordKey, Record>,
    log: Vec<Event>,
}

impl Records for Machine {
    fn get(&mut self, key: &RecordKey) -> Option<Record> {
        self.records.get(key).cloned()
    }

    fn put(&mut self, key: RecordKey, record: Record) {
        self.records.insert(key, record);
    }
}

fn advert_of(version: (u64, u64)) -> Message {
    let capacity = capacity(4_000);
    Message::Advert(Box::new(Advert { version, ..advert(1, &capacity, Accepting::Yes) }))
}

fn send(message: impl Into<Message>) -> Effect {
    Effect::Send { to: TWO, message: message.into() }
}

fn files(number: u8) -> Files {
    Files { blobs: Vec::new(), bundles: vec![stored_files(number)] }
}

impl Machine {
    fn new(incarnation: u64, attempts: Vec<Adopted>) -> Self {
        let core = Core::new(Boot { incarnation, ..super::tests::boot() });
        let mut machine = Self { core, records: BTreeMap::new(), log: Vec::new() };
        machine.step(0, Input::Adopted { attempts });
        machine.core.set_liveness(at(0), TWO, Liveness::Alive);
        machine.step(0, Input::Connected(TWO));
        machine.hear(0, advert_of((5, 1)));
        machine.step(0, Input::Tick);
        machine.log.clear();
        machine
    }

    fn permanent() -> Self {
        Self::new(1, Vec::new())
    }

    /// It runs job 7.
    fn temporary() -> Self {
        Self::new(
            FIRST_INCARNATION,
            vec![Adopted {
                attempt: attempt(7, 1, 1),
                spec: Box::new(spec(0)),
                reservation: Reservation::default(),
                started_unix_ms: 0,
            }],
        )
    }

    /// Leaves out timers, and the messages that spread the log, the members and the adverts.
    fn step(&mut self, ms: u64, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        for effect in self.core.step(at(ms), input) {
            match effect {
                Effect::Store { ticket, entries } => {
                    for entry in &entries {
                        apply(entry, self);
                        self.log.extend_from_slice(entry.events());
                    }
                    let changed = self.records.clone().into_iter().collect();
                    effects.extend(self.step(ms, Input::Stored { ticket, changed }));
                }
                Effect::WakeAt(_) => {}
                Effect::Send { message, .. } if !matches!(message, Message::Framed(_) | Message::Leaving) => {}
                effect => effects.push(effect),
            }
        }
        effects
    }

    fn hear(&mut self, ms: u64, message: impl Into<Message>) -> Vec<Effect> {
        self.step(ms, Input::Received { from: TWO, message: message.into() })
    }

    fn leave(&mut self, why: Departure) -> Vec<Effect> {
        self.step(1_000, Input::Temporary(TemporaryInput::Leave(why, Some(Duration::from_secs(20)))))
    }

    fn confirm_log(&mut self, ms: u64) {
        self.hear(ms, Message::Held(self.core.durable().of(self.core.view.me).collect()));
    }

    fn ending(&self, ending: Ending, started_unix_ms: u64, ended_ms: u64) -> Ending {
        let finished = AttemptFinished::bare(attempt(7, 1, 1), ending, started_unix_ms, at(ended_ms).unix_ms);
        changed(finished, |finished| self.core.note_interruption(finished)).ending
    }
}

#[test]
fn a_temporary_node_exits_when_a_permanent_one_has_its_files_and_its_log() {
    let mut machine = Machine::temporary();
    let why = Departure::Requested;
    assert_eq!(machine.leave(why), [Effect::News(News::Leaving(why)), Effect::Halt(attempt(7, 1, 1))]);
    let finished = Box::new(AttemptFinished {
        outputs: Some(stored_files(1)),
        ..AttemptFinished::bare(attempt(7, 1, 1), Ending::Stopped, 1, 2)
    });
    assert_eq!(
        machine.step(2_000, Input::Ended { finished: finished.clone(), inline: Vec::new() }),
        [send(TemporaryMessage::Take(files(1)))]
    );
    machine.confirm_log(2_000);
    assert_eq!(machine.step(3_000, Input::Tick), []);
    assert_eq!(machine.log, []);
    machine.hear(3_000, TemporaryMessage::Taken(files(1), true));
    for ms in [4_000, 5_000, 6_000, 11_000] {
        assert_eq!(machine.step(ms, Input::Tick), []);
    }
    let retirement = proto::history::record::NodeRecord::default().set_retired(machine.core.view.me, true);
    assert_eq!(machine.log, [Event::AttemptFinished { finished, inline: Vec::new() }, retirement]);
    machine.confirm_log(11_000);
    assert_eq!(machine.step(12_000, Input::Tick), [Effect::Exit { why, has_handed_over: true }]);
    assert_eq!(machine.step(13_000, Input::Tick), []);
}

#[test]
fn at_its_deadline_a_temporary_node_exits_and_reports_the_missing_handover() {
    let mut machine = Machine::temporary();
    machine.leave(Departure::Signal);
    assert_eq!(machine.step(20_000, Input::Tick), []);
    assert_eq!(machine.step(21_000, Input::Tick), [Effect::Exit { why: Departure::Signal, has_handed_over: false }]);
    assert_eq!(Machine::permanent().leave(Departure::Signal), []);
}

#[test]
fn a_job_that_ends_with_the_signal_of_its_node_was_interrupted() {
    let success = Ending::Exited { code: 0 };
    for (why, ended_ms, expected) in [
        (Departure::Signal, 499, &success),
        (Departure::Signal, 500, &Ending::Stopped),
        (Departure::Requested, 1_000, &success),
    ] {
        let mut machine = Machine::temporary();
        machine.leave(why);
        assert_eq!(&machine.ending(success.clone(), 1, ended_ms), expected);
    }
}

#[test]
fn a_job_that_uses_up_a_machine_of_its_pool_without_a_save_has_timed_out() {
    let mut machine = Machine::temporary();
    let lifespan = Lifespan { left: Some(Duration::from_secs(1_000)), idle_exit: None };
    machine
        .step(1, Input::Capacity(Box::new(changed(capacity(4_000), |it| it.make_temporary(Some("slurm"), Some("1"))))));
    machine.step(1, Input::Temporary(TemporaryInput::Lifespan(lifespan)));
    assert_eq!(machine.core.worker.offered().time_left(), Some(Duration::from_secs(900)));
    machine.leave(Departure::End);
    let start = at(0).unix_ms;
    assert_eq!(machine.ending(Ending::Stopped, start, 810_000), Ending::Stopped, "it may run elsewhere");
    submitted(
        &mut machine.core.view,
        group(7),
        changed(spec(1_000), |it| it.requirement.require_pool("slurm")),
        1,
        TWO,
    );
    assert_eq!(machine.ending(Ending::Stopped, start, 810_000), Ending::TimedOut);
    assert_eq!(machine.ending(Ending::Stopped, start, 809_999), Ending::Stopped);
    assert_eq!(machine.ending(Ending::Stopped, 0, 810_000), Ending::Stopped, "it has never started");
    assert_eq!(machine.ending(Ending::OutOfMemory, start, 810_000), Ending::OutOfMemory);
    machine.core.temporary.handover.note(&Event::CheckpointSaved {
        attempt: attempt(7, 1, 1),
        number: 1,
        bundle: stored_files(1),
        saved_unix_ms: 1,
    });
    assert_eq!(machine.ending(Ending::Stopped, start, 810_000), Ending::Stopped);
}

#[test]
fn only_a_permanent_node_takes_files_and_at_most_128_at_a_time() {
    let take = |number| TemporaryMessage::Take(files(number));
    assert_eq!(Machine::temporary().hear(1, take(0)), []);
    let mut machine = Machine::permanent();
    for number in 0..128 {
        assert_eq!(machine.hear(1, take(number)), [Effect::Take { from: TWO, files: files(number) }]);
        assert_eq!(machine.hear(1, take(number)), []);
    }
    assert_eq!(machine.hear(1, take(128)), []);
    let taken = TemporaryInput::Taken { from: TWO, files: files(0), complete: true };
    assert_eq!(machine.step(2, Input::Temporary(taken)), [send(TemporaryMessage::Taken(files(0), true))]);
    assert_eq!(machine.hear(3, take(128)), [Effect::Take { from: TWO, files: files(128) }]);
}

#[test]
fn a_temporary_node_is_retired_after_three_minutes_of_silence() {
    let mut machine = Machine::permanent();
    machine.hear(1, advert_of((FIRST_INCARNATION, 1)));
    machine.core.set_liveness(at(20_000), TWO, Liveness::Down);
    let retired =
        [190_000, 200_000, 200_001].map(|ms| did(|out| machine.core.tend_temporary(at(ms), out)).events.len());
    assert_eq!(retired, [0, 1, 0]);
}

#[test]
fn only_the_disk_of_a_permanent_node_counts_as_a_copy_of_the_log() {
    for (incarnation, acked_seq) in [(6, 1), (FIRST_INCARNATION, 0)] {
        let mut machine = Machine::permanent();
        machine.hear(1, advert_of((incarnation, 1)));
        machine.hear(2, Message::Vector(machine.core.durable().clone()));
        assert_eq!(machine.core.view.nodes[&TWO].acked_seq, acked_seq);
    }
}

#[test]
fn a_change_of_reserved_resources_needs_the_advert_that_it_is_based_on() {
    let mut machine = Machine::permanent();
    let used = |since, count, cpu_milli| AdvertMessage::Used {
        since,
        version: (5, count),
        used: Reservation { cpu_milli, ..Reservation::default() },
    };
    for message in [used(1, 3, 700), used(1, 3, 800), used(1, 2, 900)] {
        assert_eq!(machine.hear(1, message), []);
    }
    assert_eq!(machine.hear(1, used(4, 5, 100)), [send(AdvertMessage::Repeat)]);
    machine.step(2, Input::Connected(TWO));
    assert_eq!(machine.hear(2, used(1, 6, 100)), [send(AdvertMessage::Repeat)]);
    assert_eq!(machine.core.view.nodes[&TWO].used().cpu_milli, 700);
    let repeated = did(|out| machine.core.on_advert_message(at(2), TWO, AdvertMessage::Repeat, out));
    assert!(matches!(repeated.sends[..], [(TWO, Message::Advert(_))]));
}

#[test]
fn the_advert_of_an_earlier_daemon_counts_only_on_a_new_connection() {
    for (reconnects, sent, kept) in [(false, (4, 9), (5, 1)), (true, (4, 9), (4, 9)), (true, (5, 0), (5, 1))] {
        let mut machine = Machine::permanent();
        if reconnects {
            machine.step(1, Input::Connected(TWO));
        }
        machine.hear(1, advert_of(sent));
        assert_eq!(machine.core.view.nodes[&TWO].version(), kept);
    }
}

#[test]
fn a_daemon_is_down_from_the_first_refusal_until_the_next_connection() {
    let mut machine = Machine::permanent();
    let down = Presence::DaemonDown(Timestamp(3));
    for (ms, input, presence) in [
        (1, Input::Refused(TWO), Presence::Up),
        (2, Input::Disconnected(TWO), Presence::Up),
        (3, Input::Refused(TWO), down),
        (4, Input::Refused(TWO), down),
        (5, Input::Connected(TWO), Presence::Up),
    ] {
        machine.step(ms, input);
        assert_eq!(machine.core.view.presence(TWO), presence, "{ms} ms");
    }
    assert_eq!(machine.step(6, Input::Leave), [send(Message::Leaving)]);
}

#[test]
fn a_node_that_the_protocol_gives_up_is_stalled_until_its_machine_stays_quiet() {
    let mut machine = Machine::permanent();
    did(|out| machine.core.on_membership(at(1), vec![crate::cluster::membership::News::Down(TWO)], out));
    let mut seconds = (1..).map(|second| second * 1_000);
    for ms in seconds.by_ref().take(30) {
        machine.step(ms, Input::HostHeard(TWO));
        assert!(machine.core.view.nodes[&TWO].is_stalled && machine.core.view.is_up(TWO));
    }
    let effects: Vec<_> = seconds.take(60).flat_map(|ms| machine.step(ms, Input::Tick)).collect();
    assert_eq!(effects[0], Effect::Listen { node: TWO, within: Duration::from_secs(1) });
    assert!(effects.contains(&send(DoubtMessage::Ask(TWO))));
    assert!(effects.contains(&Effect::News(News::NodeDown(TWO))));
}

#[test]
fn a_node_confirms_its_own_life_but_not_that_of_a_stranger() {
    let mut machine = Machine::permanent();
    let me = machine.core.view.me;
    assert_eq!(machine.hear(1, DoubtMessage::Ask(me)), [send(DoubtMessage::Heard(me))]);
    assert_eq!(machine.hear(1, DoubtMessage::Ask(THREE)), []);
}

/// Job 7 of [`TWO`] has run here since the time 0.
fn with_running_job() -> Machine {
    let reservation = Reservation { cpu_milli: 1_000, ..Reservation::default() };
    let mut machine = Machine::new(
        1,
        vec![Adopted {
            attempt: attempt(7, 1, 1),
            spec: Box::new(spec(1_000)),
            reservation,
            started_unix_ms: at(0).unix_ms,
        }],
    );
    submitted(&mut machine.core.view, group(7), spec(1_000), 1, TWO);
    machine
}

#[test]
fn a_worker_reports_the_work_of_its_attempt_without_the_time_of_a_standstill() {
    let mut machine = with_running_job();
    let id = attempt(7, 1, 1);
    let runs = |ran_ms| [send(CopyMessage::Runs(id, CopyWork { ran_ms, restored_unix_ms: 0 }))];
    assert_eq!(machine.hear(3_000, CopyMessage::Ask(id)), runs(3_000));
    let due_ms = machine.core.tick_at.0;
    assert_eq!(machine.hear(60_000, CopyMessage::Ask(id)), runs(due_ms));
    assert_eq!(machine.hear(60_000, CopyMessage::Ask(attempt(7, 1, 2))), []);
}

#[test]
fn after_five_seconds_of_work_a_message_alone_cancels_no_attempt() {
    let cancel = |ms| with_running_job().hear(ms, Message::Cancel(vec![attempt(7, 1, 1)]));
    assert_eq!([4_999, 5_000].map(cancel), [vec![Effect::Halt(attempt(7, 1, 1))], vec![]]);
}

#[test]
fn an_attempt_is_held_until_it_ends_and_recorded_until_its_end_is_on_disk() {
    let Machine { mut core, .. } = with_running_job();
    let id = attempt(7, 1, 1);
    let state = |core: &Core| (core.holding().collect::<Vec<_>>(), core.used().cpu_milli, core.is_recording(id));
    assert_eq!(state(&core), (vec![(id, true)], 1_000, false));
    assert_eq!(core.explain(id.job).unwrap().coordinator, Some(TWO));
    assert_eq!((core.unfit(9).len(), core.copies_pending()), (0, 0));
    assert_eq!(core.take_new_durable(), *core.durable());
    core.step(
        at(1),
        Input::Ended { finished: Box::new(AttemptFinished::bare(id, Ending::Stopped, 1, 2)), inline: Vec::new() },
    );
    assert_eq!(state(&core), (vec![], 0, true));
    assert_eq!(core.take_new_durable(), VersionVector::default());
}

#[test]
fn a_busy_core_asks_once_for_an_early_tick() {
    let Machine { mut core, .. } = with_running_job();
    core.step(at(200), Input::Tick);
    assert_eq!(
        core.step(at(201), Input::Started { attempt: attempt(7, 1, 1), started_unix_ms: 5 }),
        [Effect::WakeAt(Timestamp(225))]
    );
    assert_eq!(core.step(at(202), Input::Tick), []);
}

//! Tests of the rules with simulated clocks. The simulator adds networks, disks and the real core.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::id::{GroupId, NodeId};

use super::*;
use crate::cluster::membership::Liveness;
use crate::cluster::view::NodeView;
use crate::service::Nodes;
use proto::schedule::{Overlap, Timetable};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const BERLIN: &str = "Europe/Berlin";
const LORD_HOWE: &str = "Australia/Lord_Howe";

/// The log of one node. Its runs end at once, unless `is_slow` is set.
#[derive(Clone)]
struct Log {
    schedule: Schedule,
    timetable: Timetable,
    history: TickHistory,
    runs: BTreeMap<GroupId, RunState>,
    is_slow: bool,
    began: u64,
}

impl Log {
    fn new(pattern: &str, zone: &str, added: &str) -> Self {
        let began = Timetable::parse_time(added, zone).unwrap();
        let new = Schedule::new(GroupId::v7(began, [7; 10]), "ada".to_owned());
        let schedule = Schedule { pattern: pattern.to_owned(), timezone: zone.to_owned(), ..new };
        let timetable = schedule.timetable().unwrap();
        Self { schedule, timetable, history: TickHistory::default(), runs: BTreeMap::new(), is_slow: false, began }
    }

    fn state(&self) -> impl Fn(GroupId) -> RunState + use<> {
        let runs = self.runs.clone();
        move |run| runs.get(&run).copied().unwrap_or(RunState::Absent)
    }

    fn decide(&self, after_ms: u64) -> Orders {
        self.schedule.decide(&self.timetable, &self.history, self.began + after_ms, self.state())
    }

    fn step(&mut self, after_ms: u64) -> Option<Start> {
        let Orders { rows, start } = self.decide(after_ms);
        if let Some(start) = &start {
            self.runs.extend(start.replaces.iter().map(|&run| (run, RunState::Ended)));
            let state = if self.is_slow { RunState::Unfinished } else { RunState::Ended };
            assert_eq!(self.runs.insert(start.id, state), None, "a tick runs once");
        }
        let state = self.state();
        for row in rows.into_iter().chain(start.clone().map(|start| start.row)) {
            self.history.add(row, |old| state(self.schedule.run_id(old)) == RunState::Unfinished);
        }
        start
    }

    /// The oldest first.
    fn verdicts(&self) -> Vec<Verdict> {
        self.history.rows().into_iter().rev().map(|row| row.verdict.clone()).collect()
    }
}

/// The local times of the runs of a node that looks every five minutes from midnight of `day`.
fn runs(pattern: &str, zone: &str, day: &str, hours: u64) -> String {
    let mut log = Log::new(pattern, zone, day);
    let ticks: Vec<u64> = (0..=hours * 12).filter_map(|at| Some(log.step(at * 5 * MINUTE)?.row.unix_ms)).collect();
    assert!(log.verdicts().iter().all(|verdict| *verdict == Verdict::Started), "{:?}", log.verdicts());
    let backwards = log.timetable.until(log.began + hours * HOUR).take(ticks.len());
    assert!(backwards.eq(ticks.iter().rev().copied()), "both directions must find the same ticks of {pattern}");
    let time = |&tick: &u64| log.timetable.local(tick)[15..].replace(":00 ", " ");
    ticks.iter().map(time).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_fixed_time_in_the_skipped_hour_of_berlin_runs_when_the_hour_is_over() {
    assert_eq!(runs("30 2 * * *", BERLIN, "2026-03-28", 72), "02:30 CET, 03:00 CEST, 02:30 CEST");
    assert_eq!(runs("0,30 2,3 * * *", BERLIN, "2026-03-29", 6), "03:00 CEST, 03:30 CEST");
    assert_eq!(runs("30 * * * *", BERLIN, "2026-03-29", 3), "00:30 CET, 01:30 CET, 03:30 CEST");
}

#[test]
fn a_fixed_time_in_the_repeated_hour_of_berlin_runs_once_and_an_interval_twice() {
    assert_eq!(runs("30 2 * * *", BERLIN, "2026-10-24", 72), "02:30 CEST, 02:30 CEST, 02:30 CET");
    assert_eq!(runs("0 1,2 * * *", BERLIN, "2026-10-25", 6), "01:00 CEST, 02:00 CEST");
    assert_eq!(runs("0 * * * *", BERLIN, "2026-10-25", 4), "01:00 CEST, 02:00 CEST, 02:00 CET, 03:00 CET");
    assert_eq!(runs("*/30 2 * * *", BERLIN, "2026-10-25", 6), "02:00 CEST, 02:30 CEST, 02:00 CET, 02:30 CET");
}

#[test]
fn lord_howe_changes_by_half_an_hour() {
    assert_eq!(runs("15 2 * * *", LORD_HOWE, "2026-10-03", 72), "02:15 +1030, 02:30 +11, 02:15 +11");
    assert_eq!(runs("45 1 * * *", LORD_HOWE, "2026-04-04", 72), "01:45 +11, 01:45 +11, 01:45 +1030");
    assert_eq!(runs("45 * * * *", LORD_HOWE, "2026-04-05", 3), "00:45 +11, 01:45 +11, 01:45 +1030");
}

#[test]
fn a_node_that_starts_in_the_repeated_hour_does_not_repeat_the_run() {
    let mut log = Log::new("30 2 * * *", BERLIN, "2026-10-25");
    assert!(log.step(2 * HOUR + 30 * MINUTE).is_some());
    log.schedule.since_unix_ms = log.began + 3 * HOUR + 10 * MINUTE;
    assert_eq!(log.decide(5 * HOUR), Orders::default());
}

#[test]
fn after_a_sleep_of_a_day_only_the_newest_tick_runs_and_all_others_are_listed() {
    let mut log = Log::new("0 * * * *", BERLIN, "2026-06-01");
    let start = log.step(26 * HOUR + 10 * MINUTE).unwrap();
    assert_eq!(start.row, Row::new(log.began + 26 * HOUR, Verdict::CaughtUp(600)));
    let rows = log.history.rows();
    assert_eq!(rows[20].several, Some((log.began + HOUR, 6)));
    assert_eq!(log.verdicts()[..20], vec![Verdict::Missed; 20]);
    assert!(rows.iter().map(|row| (row.unix_ms - log.began) / HOUR).eq((6..=26).rev()));
    assert_eq!(log.decide(26 * HOUR + 20 * MINUTE), Orders::default());
    assert_eq!(log.step(27 * HOUR).unwrap().row.verdict, Verdict::Started);
}

#[test]
fn a_gap_of_millions_of_ticks_is_not_counted_to_its_end() {
    let mut log = Log::new("* * * * * *", "UTC", "2026-01-01");
    let year = 365 * 24 * HOUR;
    assert_eq!(log.step(year + 999).unwrap().row.unix_ms, log.began + year);
    assert_eq!(log.history.rows()[20].unix_ms, log.began + year - 20_000);
}

#[test]
fn a_missed_tick_that_is_too_old_is_skipped() {
    let mut log = Log::new("0 2 * * *", "UTC", "2026-06-01");
    log.schedule.catch_up_s = 0;
    assert!(log.decide(2 * HOUR + 30_000).start.is_some(), "the fourth node is still on time");
    assert_eq!(log.step(3 * HOUR), None);
    assert_eq!(log.verdicts(), [Verdict::TooLate]);
}

#[test]
fn both_sides_of_a_partition_start_the_same_run_and_nobody_starts_it_again() {
    let mut left = Log::new("0 2 * * *", BERLIN, "2026-06-01");
    let (mut right, mut third) = (left.clone(), left.clone());
    let id = left.step(2 * HOUR).unwrap().id;
    assert_eq!((right.step(2 * HOUR + 10_000).unwrap().id, id.unix_ms()), (id, left.began + 2 * HOUR));
    // This node has received the job, but not its row.
    third.runs = left.runs.clone();
    assert_eq!((third.step(3 * HOUR), third.verdicts()), (None, vec![Verdict::Started]));
    left.schedule.id.0[15] ^= 1;
    assert_ne!(left.schedule.run_id(left.history.rows()[0]), id, "another schedule has other runs");
}

#[test]
fn overlaps_follow_the_setting() {
    let slow = |overlap| {
        let mut log = Log { is_slow: true, ..Log::new("* * * * *", "UTC", "2026-06-01") };
        log.schedule.overlap = overlap;
        (log.step(MINUTE).unwrap().id, log)
    };
    let (first, mut log) = slow(Overlap::Skip);
    assert!((2..300).all(|minute| log.step(minute * MINUTE).is_none()), "the row of an unfinished run stays");
    assert_eq!((log.verdicts().len(), &log.verdicts()[99]), (100, &Verdict::Overlap(first.unix_ms())));
    assert_eq!(log.schedule.start_manually(&log.history, 1, None, log.state()), Err(Verdict::Overlap(first.unix_ms())));
    log.runs.insert(first, RunState::Ended);
    assert!(log.step(300 * MINUTE).is_some());

    let (first, mut log) = slow(Overlap::Replace);
    assert_eq!(log.step(2 * MINUTE).unwrap().replaces, [first]);

    let (_, mut log) = slow(Overlap::Allow);
    assert_eq!((2..50).filter_map(|minute| log.step(minute * MINUTE)).count(), UNFINISHED_MAX - 1);
    assert_eq!(log.verdicts().pop(), Some(Verdict::TooMany));
}

#[test]
fn ticks_before_the_start_after_the_end_and_in_a_pause_do_not_run() {
    let mut log = Log::new("0 * * * *", "UTC", "2026-06-01");
    (log.schedule.start_unix_ms, log.schedule.end_unix_ms) = (Some(log.began + 2 * HOUR), Some(log.began + 4 * HOUR));
    let mut paused = log.clone();
    assert!((0..9).filter(|&hour| log.step(hour * HOUR).is_some()).eq(2..=4));
    paused.schedule.paused = true;
    assert_eq!((paused.step(3 * HOUR), paused.schedule.due_unix_ms(&paused.timetable, 0)), (None, None));
    assert_eq!(paused.schedule.gap(&paused.timetable, &paused.history, u64::MAX, &Verdict::Paused).len(), 3);
}

#[test]
fn jitter_delays_a_run_but_does_not_change_its_tick() {
    let mut log = Log::new("0 * * * *", "UTC", "2026-06-01");
    let plain = log.decide(HOUR);
    log.schedule.jitter_s = 600;
    let due = log.schedule.due_unix_ms(&log.timetable, 0).unwrap() - log.began;
    assert!((HOUR + 1..HOUR + 10 * MINUTE).contains(&due));
    assert_eq!((log.decide(due - 1), log.decide(due)), (Orders::default(), plain));
}

#[test]
fn rows_from_a_clock_in_the_future_block_nothing() {
    let mut log = Log::new("0 * * * *", "UTC", "2026-06-01");
    assert!((1_000..1_200).chain(1..100).all(|hour| log.step(hour * HOUR).is_some()));
    assert_eq!(log.history.rows().iter().filter(|row| row.unix_ms < log.began + 100 * HOUR).count(), 50);
}

#[test]
fn nodes_take_turns_also_when_they_wake_up_together() {
    let alive = NodeView { liveness: Some(Liveness::Alive), ..NodeView::default() };
    let mut all: BTreeMap<NodeId, NodeView> = (1..=3).map(|n| (NodeId([n; 32]), alive.clone())).collect();
    let id = GroupId([7; 16]);
    let turns = |ready| all.keys().map(|&me| turn_unix_ms(id, Nodes { me, all: &all }, 1_000, ready)).collect();
    let (on_time, after_sleep): (BTreeSet<u64>, BTreeSet<u64>) = (turns(0), turns(HOUR));
    assert_eq!((on_time, after_sleep), ([1_000, 11_000, 21_000].into(), [HOUR, HOUR + 10_000, HOUR + 20_000].into()));
    let order = firing_order(id, Nodes { me: NodeId([1; 32]), all: &all });
    all.insert(order[0], NodeView::default());
    assert_eq!(turn_unix_ms(id, Nodes { me: order[1], all: &all }, 1_000, 0), 1_000, "a lost node has no turn");
}

#[test]
fn a_backward_range_is_refused_with_one_that_works() {
    for (pattern, range, parts) in [
        ("0 9 * * FRI-MON", "FRI-MON", "FRI-SAT,SUN-MON"),
        ("0 9 * * 6-1", "6-1", "6,0-1"),
        ("0 0 12,22-2 * * FRI-SUN", "22-2", "22-23,0-2"),
        ("0 9 1 NOV-FEB *", "NOV-FEB", "NOV-DEC,JAN-FEB"),
    ] {
        let error = Timetable::new(pattern, "UTC").unwrap_err().to_string();
        assert_eq!(error, format!("the range {range} ends before it begins, so it must be written as {parts}"));
        assert!(Timetable::new(&pattern.replace(range, parts), "UTC").is_ok(), "{parts}");
    }
}

#[test]
fn patterns_zones_and_dates_are_read_or_refused() {
    let timetable = Timetable::new("*/15 * * * *", "europe/berlin").unwrap();
    assert_eq!((timetable.words().as_str(), timetable.zone()), ("Every 15 minutes", BERLIN));
    let noon = Timetable::parse_time("2026-06-01 12:00", BERLIN).unwrap();
    assert_eq!(timetable.rfc3339(noon), "2026-06-01T12:00:00+02:00");
    assert_eq!(Timetable::parse_time("2026-06-01T10:00:00Z", LORD_HOWE), Ok(noon));
    assert!(Timetable::parse_time("tomorrow", "UTC").is_err() && Timetable::new("@daily", "Etc/Unknown").is_err());
    for pattern in ["", "* * *", "60 * * * *", "*/0 * * * *", "@reboot", "é * * * *", "* * * * * * * *"] {
        assert!(Timetable::new(pattern, "UTC").is_err(), "{pattern}");
    }
    assert_eq!(Timetable::new("0 0 30 2 *", BERLIN).unwrap().after(noon).next(), None);
    assert_eq!((timetable.after(u64::MAX).next(), timetable.until(u64::MAX).next()), (None, None));
}

#[test]
fn a_past_tick_is_found_by_its_time_or_its_date() {
    let now = Timetable::parse_time("2026-11-01", BERLIN).unwrap();
    for (pattern, text, expected) in [
        ("0 2 * * *", "2026-06-01", Some("2026-06-01T02:00:00+02:00")),
        ("0 0 * * *", "2026-06-01", Some("2026-06-01T00:00:00+02:00")),
        ("0 2 * * *", "2026-06-01T00:00:00Z", Some("2026-06-01T02:00:00+02:00")),
        ("0 * * * *", "2026-06-01 07:00", Some("2026-06-01T07:00:00+02:00")),
        ("0 * * * *", "2026-10-25T02:00:00+01:00", Some("2026-10-25T02:00:00+01:00")),
        ("0 * * * *", "2026-06-01", None),
        ("0 2 * * *", "2026-06-01 03:00", None),
        ("0 2 * * SUN", "2026-06-01", None),
        ("0 2 * * *", "2026-11-01", None),
    ] {
        let timetable = Timetable::new(pattern, BERLIN).unwrap();
        let start = Timetable::parse_time(text, BERLIN).unwrap();
        let length = if text.contains(':') { 1_000 } else { 86_400_000 };
        let found = timetable.find_tick(text, start..start + length, now).ok().map(|tick| timetable.rfc3339(tick));
        assert_eq!(found.as_deref(), expected, "{text} of {pattern}");
    }
}

#[test]
fn a_node_without_a_majority_starts_a_run_of_its_own() {
    use crate::test_support::{TWO, at, group, view};
    let schedule = Schedule::new(group(1), "ada".to_owned());
    let row = Row::new(HOUR, Verdict::Started);
    let common = Start { id: schedule.run_id(&row), row, replaces: Vec::new() };
    let mut view = view(&[TWO]);
    assert_eq!(schedule.on_side(common.clone(), Nodes { me: view.me, all: &view.nodes }), common);
    view.nodes.entry(TWO).and_modify(|seen| seen.liveness = None);
    view.count_absent(at(0), false);
    let own = schedule.on_side(common.clone(), Nodes { me: view.me, all: &view.nodes });
    assert_ne!(own.id, common.id);
    let mut history = TickHistory::default();
    assert_ne!(history.clone().add(common.row.clone(), |_| false), history.add(own.row, |_| false));
    history.add(common.row, |_| false);
    assert_eq!(Vec::from_iter(history.rows().into_iter().map(|row| schedule.run_id(row))), [common.id, own.id]);
}

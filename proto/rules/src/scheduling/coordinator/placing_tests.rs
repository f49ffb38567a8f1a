//! Tests of which waiting jobs and trials a coordinator offers, and of when it announces the others.

use proto::history::event::Event;
use proto::history::record::AttemptRecord;
use proto::model::job::GroupSpec;
use proto::sweep::history::SweepHistory;
use proto::sweep::{Definition, EndReason, Search, SweepRecord, TrialPlan, TrialRecord};

use super::*;
use crate::test_support::{
    Did, ME, THREE, TWO, array, at, changed, did, group, job, learned, member, record, running, spec, stamp_at,
    submitted, view, with_outcome,
};

/// [`TWO`] has four free CPUs, and the other nodes have none.
struct Queue {
    coordinator: Coordinator,
    view: View,
}

impl Queue {
    /// The groups are numbered from 1.
    fn new(specs: impl IntoIterator<Item = GroupSpec>) -> Self {
        let mut queue = Self { coordinator: Coordinator::default(), view: view(&[TWO, THREE]) };
        queue.view.nodes.get_mut(&THREE).unwrap().advert.as_mut().unwrap().used.cpu_milli = 4_000;
        (1..).zip(specs).for_each(|(number, spec)| queue.submit(number, spec));
        queue
    }

    fn submit(&mut self, number: u8, spec: GroupSpec) {
        submitted(&mut self.view, group(number), spec, 1, ME);
        did(|out| self.coordinator.on_group(at(0), group(number), true, &self.view, out));
    }

    /// A sweep of ten trials whose history was read.
    fn of_sweep(definition: Definition) -> Self {
        let mut queue = Self::new([changed(array(10), |spec| definition.write_to(spec))]);
        let load = Did::ordered([Effect::LoadSweep { group: group(1), definition: Box::new(definition) }]);
        assert_eq!(queue.work(0), load);
        assert_eq!(queue.work(1), Did::NOTHING);
        queue.coordinator.reload_sweeps(at(2));
        assert_eq!(queue.work(2), load);
        did(|out| queue.coordinator.on_sweep_loaded(at(2), group(1), SweepHistory::default(), &queue.view, out));
        queue
    }

    fn work(&mut self, ms: u64) -> Did {
        did(|out| {
            self.coordinator.work(
                at(ms),
                true,
                || Reservation { cpu_milli: 4_000, ..Reservation::default() },
                &self.view,
                out,
            )
        })
    }
}

fn offered(result: Did) -> Vec<JobId> {
    let offers = result
        .sends
        .into_iter()
        .filter_map(|(_, message)| if let Message::Offer(offer) = message { Some(offer) } else { None });
    offers
        .flat_map(|offer| Vec::from_iter(offer.members.iter().map(|&(member, _)| JobId { group: offer.group, member })))
        .collect()
}

#[test]
fn two_users_share_the_free_room_equally() {
    let mut jobs = offered(Queue::new([array(9), GroupSpec { user: "bob".to_owned(), ..array(9) }]).work(0));
    jobs.sort();
    assert_eq!(jobs, [member(1, 1), member(1, 2), member(2, 1), member(2, 2)]);
}

#[test]
fn a_stalled_node_or_a_desktop_in_use_gets_no_offer() {
    let reasons: [fn(&mut crate::cluster::view::NodeView); 2] = [
        |seen| seen.is_stalled = true,
        |seen| seen.capacity.facts = [(proto::cluster::owner_facts::ACTIVE_FACT.to_owned(), "bob".to_owned())].into(),
    ];
    for reason in reasons {
        let mut queue = Queue::new([spec(1_000)]);
        reason(queue.view.nodes.get_mut(&TWO).unwrap());
        assert_eq!(offered(queue.work(0)), []);
    }
}

#[test]
fn a_worker_with_a_gap_gets_as_many_jobs_as_it_asks_for_that_end_in_time() {
    let mut queue = Queue::new([0, 51, 50, 1, 1].map(|timeout_s| GroupSpec { timeout_s, ..spec(1_000) }));
    assert_eq!(
        offered(did(|out| queue.coordinator.on_pull(at(0), TWO, group(5), (2, Some(60)), &queue.view, out))),
        [job(3), job(4)]
    );
}

#[test]
fn a_job_passes_an_array_of_its_user_that_has_begun() {
    for has_begun in [false, true] {
        let (older, later) = (group(1), group(2));
        let mut queue = Queue::new([]);
        submitted(&mut queue.view, older, array(9), 1, ME);
        submitted(&mut queue.view, later, GroupSpec { array: Default::default(), ..array(9) }, 1, ME);
        if has_begun {
            let started = AttemptRecord { started_unix_ms: Some(at(1).unix_ms), ..AttemptRecord::default() };
            let first = JobId { group: older, member: Member::Index(1) };
            learned(&mut queue.view, first, &record([(1, 1, THREE, started)]));
        }
        for group in [older, later] {
            did(|out| queue.coordinator.on_group(at(2), group, true, &queue.view, out));
        }
        let next = offered(did(|out| queue.coordinator.on_pull(at(2), TWO, older, (1, None), &queue.view, out)));
        assert_eq!(next[0].group == later, has_begun);
    }
}

#[test]
fn a_worker_that_has_not_heard_of_an_urgent_job_gets_no_equal_job_with_a_lower_priority() {
    let mut queue = Queue::new([spec(8_000)]);
    queue.work(0);
    queue.submit(2, GroupSpec { priority: 1, ..spec(8_000) });
    let pull = |queue: &mut Queue, ms| {
        offered(did(|out| queue.coordinator.on_pull(at(ms), TWO, group(1), (1, None), &queue.view, out)))
    };
    assert_eq!(pull(&mut queue, 1), []);
    queue.work(50);
    assert_eq!(pull(&mut queue, 51), [job(1)], "it knows both now, so the urgent one does not suit it");
}

#[test]
fn a_lower_priority_waits_for_the_reply_to_the_offer_of_an_urgent_job() {
    let mut queue = Queue::new([spec(1_000), GroupSpec { priority: 1, ..spec(1_000) }]);
    assert_eq!(offered(queue.work(0)), [job(2)]);
    let pull = |queue: &mut Queue, ms| {
        offered(did(|out| queue.coordinator.on_pull(at(ms), THREE, group(1), (1, None), &queue.view, out)))
    };
    assert_eq!(pull(&mut queue, 1), []);
    assert_eq!(pull(&mut queue, 1_000), [job(1)], "a silent worker blocks it no longer");
}

#[test]
fn waiting_jobs_are_announced_every_two_seconds_and_new_ones_after_a_short_pause() {
    let mut queue = Queue::new([spec(8_000)]);
    assert_eq!([0, 1_999, 2_000].map(|ms| queue.work(ms).sends.len()), [3, 0, 3]);
    queue.submit(2, spec(9_000));
    assert_eq!([2_049, 2_050].map(|ms| queue.work(ms).sends.len()), [0, 3]);
}

#[test]
fn a_sweep_plans_a_trial_for_each_free_place_and_offers_it_when_the_plan_is_stored() {
    let mut queue = Queue::of_sweep(Definition { search: Search::Tpe { startup_trials: 5 }, ..Definition::default() });
    let planned = queue.work(3);
    assert_eq!((planned.events.len(), planned.sends.len()), (4, 0));
    let mut plans = Vec::new();
    for event in planned.events {
        let Event::TrialPlanned { job, plan } = event else { panic!("{event:?}") };
        plans.push(TrialPlan::clone(&plan));
        queue.coordinator.on_trial_record(job, TrialRecord { plan: Some(*plan), ..TrialRecord::default() });
        did(|out| queue.coordinator.on_job(at(4), job, &queue.view, out));
    }
    let plan = |(_, message)| if let Message::Offer(offer) = message { TrialPlan::of(&offer.spec) } else { None };
    assert_eq!(Vec::from_iter(queue.work(4).sends.into_iter().filter_map(plan)), plans);
}

#[test]
fn a_limited_sweep_starts_the_next_trial_when_one_has_ended_unless_it_is_paused() {
    for (is_paused, expected) in [(false, vec![member(1, 2)]), (true, vec![])] {
        let mut queue = Queue::of_sweep(Definition { max_concurrent: Some(2), ..Definition::default() });
        let begun = record([(1, 1, THREE, running())]);
        queue.coordinator.on_trial_job(member(1, 9), &begun);
        assert_eq!(offered(queue.work(3)), [member(1, 1)]);
        let ended = with_outcome(begun, ME, Ending::Exited { code: 0 });
        learned(&mut queue.view, member(1, 9), &ended);
        queue.coordinator.on_trial_job(member(1, 9), &ended);
        queue.coordinator.on_sweep_record(
            group(1),
            &SweepRecord { paused: Some((stamp_at(1), is_paused)), end: None },
            &queue.view,
        );
        assert_eq!(offered(queue.work(4)), expected);
    }
}

#[test]
fn a_sweep_is_stopped_when_its_time_since_the_submission_is_over() {
    let mut queue =
        Queue::of_sweep(Definition { max_seconds: Some(at(5_000).unix_ms / 1_000), ..Definition::default() });
    assert_eq!(queue.work(4_999).events, []);
    assert_eq!(
        queue.work(5_000).events,
        [Event::SweepEnded { group: group(1), reason: EndReason::TimeOver }, Event::StopRequested { job: job(1) }]
    );
}

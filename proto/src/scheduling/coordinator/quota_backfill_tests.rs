//! Tests of which jobs pass the first waiting job under a quota, and of the reason that the others get.

use super::*;
use crate::explain::{QuotaWait, explain};
use crate::feature::Feature;
use crate::job::GroupSpec;
use crate::people::Holder;
use crate::round::NodeCount;
use crate::round_message::Outlook;
use crate::test_support::{
    ME, THREE, TWO, array, at, did, group, job, learned, record, running, spec, submitted, view,
};

/// Only this node has room for four CPUs. Job 1 of eve runs here with two, and job 2 of cy waits for four.
struct QuotaLab {
    coordinator: Coordinator,
    view: View,
}

/// The ids of the groups are older than this.
fn now(second: u64) -> Now {
    Now { unix_ms: group(9).unix_ms() + second * 1_000, ..at(second * 1_000) }
}

fn of(user: &str, timeout_s: u64, spec: GroupSpec) -> GroupSpec {
    let mut spec = GroupSpec { user: user.to_owned(), timeout_s, ..spec };
    spec.options.grace_s = Some(0);
    spec
}

impl QuotaLab {
    fn new(cpus: u32, timeout_s: u64) -> Self {
        Self::with_first(cpus, timeout_s, spec(4_000))
    }

    fn with_first(cpus: u32, timeout_s: u64, first: GroupSpec) -> Self {
        let mut lab = Self { coordinator: Coordinator::default(), view: view(&[TWO, THREE]) };
        lab.set_quota(cpus);
        lab.view.nodes.get_mut(&ME).unwrap().capacity.labels.extend(Feature::labels());
        for node in [TWO, THREE] {
            lab.view.nodes.get_mut(&node).unwrap().capacity.cpu_milli = 3_000;
        }
        lab.submit(1, of("eve", timeout_s, spec(2_000)));
        did(|out| lab.coordinator.on_pull(now(0), ME, group(1), (1, None), &lab.view, out));
        lab.submit(2, of("cy", 0, first));
        lab
    }

    fn set_quota(&mut self, cpus: u32) {
        self.view.policy.apply("quota/vision", Some(&format!(r#"{{"cpu_milli":{}}}"#, cpus * 1_000)));
    }

    fn submit(&mut self, number: u8, spec: GroupSpec) {
        submitted(&mut self.view, group(number), spec, 1, ME);
        did(|out| self.coordinator.on_group(now(0), group(number), true, &self.view, out));
    }

    /// Returns the number of offered jobs of the group `number`.
    fn work(&mut self, second: u64, number: u8) -> usize {
        let used = || Reservation { cpu_milli: 3_500, ..Reservation::default() };
        for _ in 0..2 {
            self.coordinator.urgent = true;
            did(|out| self.coordinator.work(now(second), true, used, &self.view, out));
        }
        self.view.nodes.get_mut(&ME).unwrap().notes.kept_quotas = self.coordinator.kept_quotas(now(second), &self.view);
        self.coordinator.groups[&group(number)].jobs.assignments().len()
    }

    /// The reason, according to a node that does not coordinate the group.
    fn reason(&self, second: u64, number: u8) -> Option<QuotaWait> {
        let explained = explain(job(number), &self.view, &Coordinator::default(), &Reservation::default()).unwrap();
        explained.at_time(&self.view, now(second).unix_ms).quota
    }

    fn kept(&self, timeout_s: Option<u64>) -> Option<QuotaWait> {
        let first = (group(2), self.view.spec(group(2)).unwrap().clone().into());
        Some(QuotaWait::Kept { holder: Holder::Project("vision".to_owned()), first, timeout_s })
    }
}

#[test]
fn a_job_backfills_a_quota_if_it_ends_before_the_first_job_can_start() {
    for (in_the_way_s, timeout_s, started) in [(600, 500, 2), (600, 700, 0), (600, 0, 0), (0, 1, 0)] {
        let mut lab = QuotaLab::new(4, in_the_way_s);
        lab.submit(3, of("dee", timeout_s, array(9)));
        assert_eq!(lab.work(0, 3), started, "a timeout of {timeout_s} s behind one of {in_the_way_s} s");
    }
}

#[test]
fn a_short_job_backfills_behind_a_long_one_of_its_class_and_only_the_long_one_is_told_why_it_waits() {
    let mut lab = QuotaLab::new(4, 600);
    lab.submit(3, of("dee", 700, spec(1_000)));
    lab.submit(4, of("dee", 30, spec(1_000)));
    lab.coordinator.order_under_quotas(now(0), &lab.view);
    lab.view.nodes.get_mut(&ME).unwrap().notes.kept_quotas = lab.coordinator.kept_quotas(now(0), &lab.view);
    assert_eq!([3, 4].map(|number| lab.reason(0, number)), [lab.kept(Some(420)), None]);
    did(|out| lab.coordinator.on_pull(now(0), TWO, group(4), (9, None), &lab.view, out));
    lab.submit(5, of("dee", 30, spec(1_000)));
    assert_eq!([3, 4, 5].map(|number| lab.work(0, number)), [0, 1, 1]);
}

#[test]
fn later_jobs_do_not_move_the_start_of_the_first() {
    let mut lab = QuotaLab::new(4, 600);
    lab.submit(3, of("dee", 590, spec(1_000)));
    assert_eq!(lab.work(0, 3), 1);
    // It starts late, so its timeout ends after that of eve's job.
    let late = crate::record::AttemptRecord { started_unix_ms: Some(now(300).unix_ms), ..running() };
    learned(&mut lab.view, job(3), &record([(1, 1, TWO, late)]));
    lab.submit(4, of("dee", 400, spec(1_000)));
    assert_eq!(lab.work(300, 4), 0);
}

#[test]
fn while_the_first_job_waits_for_a_node_others_use_the_quota_that_it_will_not_need() {
    for (in_the_way_s, outlook, timeout_s, started) in [
        (600, Outlook::Within(600), 0, 2),
        (600, Outlook::Within(600), 700, 2),
        (600, Outlook::Within(600), 500, 4),
        (0, Outlook::After(0, 600), 10, 2),
    ] {
        let mut lab = QuotaLab::new(6, in_the_way_s);
        lab.submit(3, of("dee", timeout_s, array(9)));
        assert_eq!(lab.work(0, 3), 0, "it is not known yet where the first job will run");
        assert_eq!(lab.reason(0, 3), lab.kept(None));
        lab.coordinator.on_outlook(now(1), ME, job(2), outlook);
        assert_eq!(lab.work(1, 3), started, "{outlook:?}, {timeout_s} s");
        assert_eq!(lab.work(20, 3), started);
        let class = lab.coordinator.backlog.class_of(group(2)).unwrap();
        let (nodes, _) = lab.coordinator.gatherings.expected_start(group(2), class).expect("it keeps its claim");
        assert_eq!(nodes, [ME]);
    }
}

#[test]
fn while_the_first_job_waits_long_for_a_node_small_jobs_do_not_starve_the_next_large_one() {
    for (overdue_s, started) in [(200, 1), (500, 2)] {
        let mut lab = QuotaLab::new(6, 600);
        lab.view.overdue_after = Duration::from_secs(overdue_s);
        lab.submit(3, of("dee", 400, array(2)));
        lab.work(0, 3);
        lab.coordinator.on_outlook(now(1), ME, job(2), Outlook::Within(600));
        assert_eq!(lab.work(1, 3), 2);
        lab.submit(4, of("ada", 100, spec(3_000)));
        lab.submit(5, of("bob", 350, array(9)));
        assert_eq!(lab.work(210, 5), started, "a job is overdue after {overdue_s} s");
    }
}

#[test]
fn a_job_on_several_nodes_does_not_start_while_others_still_use_its_quota() {
    let mut wide = spec(2_000);
    wide.options.nodes = Some(NodeCount { min: 2, max: 2 });
    let mut lab = QuotaLab::with_first(6, 0, wide);
    lab.submit(3, of("dee", 100, array(9)));
    assert_eq!([0, 1].map(|second| lab.work(second, 3)), [0, 0]);
    for (node, outlook) in [(ME, Outlook::Never), (TWO, Outlook::Free), (THREE, Outlook::Within(600))] {
        lab.coordinator.on_outlook(now(2), node, job(2), outlook);
    }
    assert_eq!(lab.work(2, 3), 4);
    lab.coordinator.on_outlook(now(3), THREE, job(2), Outlook::Free);
    assert_eq!(lab.work(3, 2), 0);
    assert!(!lab.coordinator.gatherings.is_empty(), "it keeps its nodes");
}

#[test]
fn without_its_quota_the_first_job_claims_only_a_node_that_one_job_under_that_quota_fills() {
    for (gpus, claimed) in [(2, vec![ME]), (3, Vec::new())] {
        let mut lab = QuotaLab { coordinator: Coordinator::default(), view: view(&[TWO]) };
        lab.view.policy.apply("quota/vision", Some(r#"{"gpus":3}"#));
        lab.view.reserve_after = std::time::Duration::ZERO;
        for node in [ME, TWO] {
            let capacity = &mut lab.view.nodes.get_mut(&node).unwrap().capacity;
            capacity.gpus =
                (0..gpus).map(|it| crate::capacity::Gpu { uuid: it.to_string(), ..Default::default() }).collect();
            capacity.labels.extend(Feature::labels().filter(|_| node == ME));
        }
        let with_gpus = |user| {
            let mut spec = of(user, 0, spec(1_000));
            spec.requirement.gpus = 2;
            spec
        };
        lab.submit(1, with_gpus("eve"));
        did(|out| lab.coordinator.on_pull(now(0), ME, group(1), (1, None), &lab.view, out));
        lab.submit(2, with_gpus("cy"));
        assert_eq!(lab.work(1, 2), 0);
        assert_eq!(lab.coordinator.nodes_filled_under_quota(&with_gpus("cy"), &lab.view), claimed);
        assert_eq!(lab.coordinator.gatherings.is_empty(), claimed.is_empty());
    }
}

#[test]
fn a_job_beyond_a_lowered_quota_is_told_so_and_blocks_nothing() {
    let mut lab = QuotaLab::new(4, 0);
    lab.submit(3, of("dee", 0, array(9)));
    lab.set_quota(3);
    assert_eq!(lab.work(0, 3), 1);
    assert!(matches!(lab.reason(0, 2), Some(QuotaWait::TooSmall(reached)) if reached.wanted == 4_000));
}

#[test]
fn the_reason_names_an_elastic_job_that_counts_with_more_nodes_than_it_has() {
    let mut elastic = spec(1_000);
    elastic.options.nodes = Some(NodeCount { min: 1, max: 4 });
    let mut lab = QuotaLab::with_first(6, 0, elastic);
    learned(&mut lab.view, job(2), &record([(1, 1, TWO, running())]));
    did(|out| lab.coordinator.on_job(now(0), job(2), &lab.view, out));
    assert_eq!(lab.coordinator.elastic_groups(&lab.view), [group(2)]);
    lab.view.nodes.get_mut(&ME).unwrap().notes.elastic = vec![group(2)];
    lab.submit(3, of("dee", 0, spec(1_000)));
    let explained = explain(job(3), &lab.view, &lab.coordinator, &Reservation::default()).unwrap();
    assert!(matches!(explained.quota, Some(QuotaWait::InUse(_, Some((named, _)))) if named == group(2)));
}

//! Tests of the rules for nodes on which jobs fail. The failures are on [`ME`].

use proto::history::event::AttemptFinished;
use proto::history::record::AttemptRecord;
use proto::model::id::{GroupId, Member};
use proto::model::job::{Ending, GroupSpec};

use super::*;
use crate::cluster::view::View;
use crate::test_support::{ME, TWO, at, edit_group, learned, record, spec, submitted, view};

fn group(ms: u64) -> GroupId {
    GroupId::v7(at(ms).unix_ms, Default::default())
}

fn script(argument: &str) -> GroupSpec {
    GroupSpec { command: vec!["train".to_owned(), argument.to_owned()], ..spec(1_000) }
}

/// A job is submitted, runs and ends at the time `ms`.
fn end(view: &mut View, ms: u64, node: NodeId, argument: &str, code: u8) {
    let attempt = AttemptId { job: JobId::only(group(ms)), epoch: 1, number: 1 };
    let end = AttemptFinished::bare(attempt, Ending::Exited { code }, at(ms).unix_ms, at(ms).unix_ms);
    view.failures.on_ended(at(ms), node, &end, &script(argument));
}

fn avoids(view: &View, ms: u64, argument: &str) -> bool {
    view.avoids(at(ms), ME, (group(ms), &script(argument)), |_| true)
}

fn suspected() -> View {
    let mut view = view(&[TWO]);
    for ms in [1, 2, 2, 3] {
        assert!(!avoids(&view, ms, "a"));
        end(&mut view, ms, ME, "a", 1);
    }
    view
}

fn broken() -> View {
    let mut view = suspected();
    for (ms, argument) in [(4, "b"), (60_000, "a")] {
        assert_eq!(view.failures.set_aside().count(), 0);
        end(&mut view, ms, TWO, argument, 0);
    }
    view
}

#[test]
fn similar_jobs_avoid_a_suspect_while_another_node_has_room_or_tries_one() {
    let mut view = suspected();
    assert!(avoids(&view, 9_000, "a") && avoids(&view, 5_001, "b") && !avoids(&view, 5_002, "b"));
    let declines = |ms| view.declines(at(ms), (group(ms), &script("a")), std::iter::empty());
    assert!(declines(3_002) && !declines(3_003));
    view.nodes.get_mut(&TWO).unwrap().advert.as_mut().unwrap().used.cpu_milli = 4_000;
    assert!(avoids(&view, 3_002, "a") && !avoids(&view, 3_003, "a"));
    submitted(&mut view, group(4), script("a"), 1, ME);
    view.watch_suspects(at(9_000), [(group(4), TWO)].into_iter());
    assert!(avoids(&view, 9_000, "a"));
}

#[test]
fn a_node_that_has_succeeded_gets_time_to_prepare_the_next_job() {
    let mut view = suspected();
    view.nodes.get_mut(&TWO).unwrap().advert.as_mut().unwrap().used.cpu_milli = 4_000;
    end(&mut view, 10_000, TWO, "a", 0);
    assert!(avoids(&view, 42_999, "a") && !avoids(&view, 43_000, "a"));
}

#[test]
fn jobs_that_fail_on_the_only_node_without_gpus_may_use_the_cpus_of_free_gpus() {
    let mut view = suspected();
    let other = &mut view.nodes.get_mut(&TWO).unwrap().capacity;
    other.cpu_milli = 1_000;
    other.gpus = vec![proto::model::capacity::Gpu::default()];
    let kept = |cpu_milli| view.kept_for_gpus(TWO, &spec(cpu_milli).requirement, &Default::default()).cpu_milli;
    assert_eq!([1_000, 900].map(kept), [0, 500]);
    assert!(avoids(&view, 4, "a"));
}

#[test]
fn a_wrong_script_sets_no_node_aside_also_when_it_is_corrected() {
    let mut view = suspected();
    (9_000..9_005).for_each(|ms| end(&mut view, ms, TWO, "corrected", 0));
    end(&mut view, 20_000, TWO, "a", 1);
    (20_001..20_005).for_each(|ms| end(&mut view, ms, TWO, "a", 0));
    assert!(view.failures.set_aside().count() == 0 && !avoids(&view, 20_005, "a"));
}

#[test]
fn a_node_that_is_set_aside_gets_only_other_projects_and_what_nobody_else_can_run() {
    let view = broken();
    let expected = SetAside {
        node: ME,
        project: "vision".to_owned(),
        failed_job: JobId::only(group(3)),
        until_unix_ms: at(600_003).unix_ms,
    };
    assert_eq!(Vec::from_iter(view.failures.set_aside()), [expected]);
    assert!(avoids(&view, 70_000, "other"));
    let mut tied = script("a");
    tied.requirement.nodes = [ME.to_string()].into();
    let foreign = GroupSpec { project: "speech".to_owned(), ..script("a") };
    for (spec, is_usable) in [(tied, true), (foreign, true), (script("a"), false)] {
        assert!(!view.avoids(at(70_000), ME, (group(9), &spec), |_| is_usable));
    }
}

#[test]
fn a_node_is_tried_with_one_job_and_a_failure_doubles_its_time() {
    let mut view = broken();
    assert!(avoids(&view, 600_002, "a") && !avoids(&view, 600_003, "a"));
    let declines = |accepted_ms| view.declines(at(700_000), (group(9), &script("a")), [at(accepted_ms).at].into_iter());
    assert!(declines(640_001) && !declines(640_000));
    end(&mut view, 690_000, TWO, "a", 0);
    end(&mut view, 700_000, ME, "a", 1);
    assert!(avoids(&view, 1_899_999, "other") && !avoids(&view, 1_900_000, "other"));
}

#[test]
fn a_later_success_or_a_restart_brings_a_node_back() {
    let mut view = broken();
    end(&mut view, 0, ME, "a", 0);
    assert!(avoids(&view, 70_000, "a"));
    end(&mut view, 70_000, ME, "a", 0);
    assert!(!avoids(&view, 70_000, "a"));
    let mut view = broken();
    view.failures.on_restart(ME);
    assert!(!avoids(&view, 70_000, "a"));
}

#[test]
fn long_jobs_prove_a_fault_before_they_end() {
    let mut view = suspected();
    for id in [group(4), group(5)] {
        submitted(&mut view, id, script("a"), 1, ME);
        edit_group(&mut view, id, |record| record.tally.running = 1);
        let running = AttemptRecord { started_unix_ms: Some(at(0).unix_ms), ..AttemptRecord::default() };
        learned(&mut view, JobId::only(id), &record([(1, 1, TWO, running)]));
    }
    for (ms, count) in [(59_000, 0), (60_000, 1), (600_003, 0)] {
        view.watch_suspects(at(ms), std::iter::empty());
        assert_eq!(view.failures.set_aside().count(), count);
    }
}

#[test]
fn the_same_command_with_other_files_tries_another_node_until_that_fails_too() {
    let bundle = proto::model::job::BundleRef { manifest: proto::ContentId([9; 32]), total_bytes: 1, files: 1 };
    let edited = GroupSpec { bundle: Some(bundle), ..script("a") };
    let mut view = suspected();
    assert!(view.avoids(at(9_000), ME, (group(9), &edited), |_| true));
    end(&mut view, 9_000, TWO, "a", 1);
    assert!(!view.avoids(at(9_000), ME, (group(9), &edited), |_| true));
}

#[test]
fn a_script_that_fails_for_some_arguments_sets_no_node_aside_until_they_succeed_elsewhere() {
    let mut view = view(&[TWO]);
    for (ms, argument) in [(1, "a"), (2, "b"), (3, "c")] {
        end(&mut view, ms, ME, argument, 1);
    }
    for (ms, argument) in (4..).zip(["d", "e", "f", "a", "b", "c"]) {
        assert_eq!(view.failures.set_aside().count(), 0, "before {argument}");
        assert_eq!(view.failures.suspected().count(), usize::from(ms > 5), "before {argument}");
        assert!(avoids(&view, ms, argument), "similar jobs still try the other node first");
        end(&mut view, ms, TWO, argument, 0);
    }
    assert_eq!((view.failures.set_aside().count(), view.failures.suspected().count()), (1, 0));
}

#[test]
fn an_array_that_fails_for_some_indices_sets_no_node_aside_until_they_succeed_elsewhere() {
    let mut view = view(&[TWO]);
    for (indices, number, node, code, aside) in [(1..4, 1, ME, 1, 0), (4..8, 1, TWO, 0, 0), (1..4, 2, TWO, 0, 1)] {
        for index in indices {
            let job = JobId { group: group(1), member: Member::Index(index) };
            let attempt = AttemptId { job, epoch: 1, number };
            let end = AttemptFinished::bare(attempt, Ending::Exited { code }, at(1).unix_ms, at(2).unix_ms);
            view.failures.on_ended(at(2), node, &end, &script("a"));
        }
        assert_eq!(view.failures.set_aside().count(), aside);
    }
}

#[test]
fn a_success_counts_also_when_many_others_have_followed_it() {
    let mut view = view(&[TWO]);
    for (ms, argument) in [(1, "a"), (2, "b"), (3, "c")] {
        end(&mut view, ms, ME, argument, 1);
    }
    for (ms, argument) in (4..).zip(["a", "b"].into_iter().chain(["other"; 20]).chain(["c"])) {
        assert_eq!(view.failures.set_aside().count(), 0);
        end(&mut view, ms, TWO, argument, 0);
    }
    assert_eq!(view.failures.set_aside().count(), 1);
}

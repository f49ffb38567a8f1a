//! Tests of the rules of pipelines.

use super::*;
use crate::model::track::Scalar;
use crate::test_support::{ME, files_at, record, with_outcome};

const ID: GroupId = GroupId([7; 16]);

fn step(name: &str, needs: &[&str]) -> Step {
    Step { name: name.to_owned(), needs: needs.iter().map(|need| (*need).to_owned()).collect(), ..Step::default() }
}

fn only_if(condition: &str, step: Step) -> Step {
    Step { condition: condition.to_owned(), ..step }
}

fn reading(inputs: &[&str], step: Step) -> Step {
    Step { inputs: inputs.iter().map(|text| StepInput::parse(text).unwrap()).collect(), ..step }
}

fn round(steps: Vec<Step>, earlier: &Round, reusable: &[&str]) -> Round {
    let number = earlier.number + u32::from(!earlier.steps.is_empty());
    let mut round = Round { number, steps: sorted(steps).unwrap(), ..Round::default() };
    round.assign(ID, earlier, &jobs_of(earlier, reusable));
    round
}

fn spec_of(round: &Round, name: &str) -> GroupSpec {
    let mut spec = GroupSpec::new("ada", "p", vec!["true".to_owned()]);
    round.connect(ID, round.steps.iter().find(|step| step.name == name).unwrap(), &mut spec);
    spec
}

fn diamond() -> Vec<Step> {
    vec![step("d", &["b", "c"]), step("c", &["a"]), reading(&["a"], step("b", &[])), step("a", &[])]
}

fn jobs_of(round: &Round, steps: &[&str]) -> BTreeMap<String, GroupId> {
    steps.iter().filter_map(|name| Some(((*name).to_owned(), round.job_of(name)?))).collect()
}

#[test]
fn a_sweep_and_its_readers_have_their_inputs_like_other_steps() {
    let tune = Step { is_sweep: true, ..reading(&["a"], step("tune", &[])) };
    let steps = vec![step("a", &[]), tune, reading(&["tune"], step("b", &[])), reading(&["a"], step("c", &["tune"]))];
    let round = round(steps, &Round::default(), &[]);
    for (name, input) in [("tune", "a"), ("b", "tune"), ("c", "a")] {
        let spec = spec_of(&round, name);
        assert_eq!(job_inputs(&spec), [(JobId::only(round.job_of(input).unwrap()), StepInput::parse(input).unwrap())]);
    }
}

#[test]
fn steps_come_after_those_that_they_need() {
    let steps = sorted(diamond()).unwrap();
    let found: Vec<_> = steps.iter().map(|step| (step.name.as_str(), step.depth, step.needs.join(""))).collect();
    assert_eq!(found, [("a", 0, "".into()), ("c", 1, "a".into()), ("b", 1, "a".into()), ("d", 2, "bc".to_owned())]);
}

#[test]
fn two_retries_at_different_times_have_the_same_jobs() {
    let first = round(diamond(), &Round::default(), &[]);
    let (one, wider) = (round(diamond(), &first, &["a", "c"]), round(diamond(), &first, &["a"]));
    let mut later = Round { unix_ms: one.unix_ms + 5_000, ..one.clone() };
    later.assign(ID, &first, &jobs_of(&first, &["a", "c"]));
    assert_eq!(later.steps, one.steps);
    assert!(one.job_of("b") > first.job_of("b"), "the job of the retry is the newer one");
    assert_eq!(wider.job_of("b"), one.job_of("b"));
    assert_ne!(wider.job_of("d"), one.job_of("d"), "they wait for different jobs of c");
}

#[test]
fn mistakes_name_their_step_and_key() {
    let a = || step("a", &[]);
    for (steps, expected) in [
        (vec![], "//the pipeline has 0 steps"),
        (vec![step("1", &[])], "1//this cannot name a step"),
        (vec![a(), a()], "a//two steps"),
        (vec![step("a", &["x"])], "a/needs/there is no step \"x\"; use a"),
        (vec![only_if("x.loss < 1", a())], "a/if/there is no step \"x\""),
        (vec![Step { when: Trigger::AllDone, ..a() }], "a/when/the step waits for no other"),
        (vec![a(), reading(&["../../x=a"], step("b", &[]))], "b/inputs/\"../../x\" is not a path"),
        (vec![a(), reading(&["a", "inputs=a"], step("b", &[]))], "b/inputs/two inputs"),
        (vec![step("a", &["a"])], "a/needs/the steps wait for each other: a needs a;"),
        (
            vec![step("z", &["b"]), step("b", &["c"]), step("c", &["b"])],
            "b/needs/the steps wait for each other: b needs c needs b;",
        ),
    ] {
        let StepError { step, key, text } = sorted(steps).unwrap_err();
        assert!(format!("{step}/{key}/{text}").starts_with(expected), "{step}/{key}/{text}");
    }
}

#[test]
fn a_retry_keeps_the_jobs_before_and_beside_the_failed_step() {
    let first = round(diamond(), &Round::default(), &[]);
    assert_eq!(first, round(diamond(), &Round::default(), &[]), "a repeated submission has the same jobs");
    assert!(first.steps.is_sorted_by_key(|step| step.job));
    let kept = |second: Round| -> String {
        ["a", "b", "c", "d"].into_iter().filter(|name| second.job_of(name) == first.job_of(name)).collect()
    };
    assert_eq!(kept(round(diamond(), &first, &["a", "c", "d"])), "ac");
    assert_eq!(kept(round(diamond(), &first, &["b", "c", "d"])), "");
    let mut changed = diamond();
    changed[1].when = Trigger::AllDone;
    assert_eq!(kept(round(changed, &first, &["a", "b", "c", "d"])), "ab");
}

#[test]
fn a_step_that_is_turned_off_counts_as_ended_without_success() {
    let when = |when, name| Step { when, ..step(name, &["off", "on"]) };
    let steps = vec![
        only_if("fast == full", step("off", &[])),
        step("on", &[]),
        when(Trigger::AllSucceeded, "all"),
        step("later", &["all"]),
        when(Trigger::AllDone, "done"),
        when(Trigger::OneFailed, "else"),
    ];
    let round = round(steps, &Round::default(), &[]);
    assert_eq!(["off", "all", "later"].map(|name| round.job_of(name)), [None; 3]);
    let on = JobId::only(round.job_of("on").unwrap());
    assert_eq!(spec_of(&round, "done").after, [Dependency { on, trigger: Trigger::AllDone }]);
    assert!(round.job_of("else").is_some() && spec_of(&round, "else").after.is_empty());
}

#[test]
fn the_worker_learns_the_jobs_of_inputs_and_conditions() {
    let steps = vec![step("a", &[]), only_if("a.loss < 1", reading(&["data=a:*.csv"], step("b", &[])))];
    let round = round(steps, &Round::default(), &[]);
    let a = round.job_of("a").unwrap();
    let input = StepInput { step: "a".to_owned(), path: "data".to_owned(), pattern: "*.csv".to_owned() };
    let plan = Plan { inputs: vec![(a, input)], condition: Some((a, "a.loss < 1".to_owned())), follows_all: true };
    assert_eq!(Plan::of(&spec_of(&round, "b")), plan);
    assert!(matches!(spec_of(&round, "a").role, JobRole::Step { plan: None, .. }));
}

#[test]
fn all_nodes_choose_the_same_round() {
    let document =
        |number, unix_ms| Round { number, unix_ms, file: "é".repeat(99_999), ..Round::default() }.documents();
    let documents =
        [document(10, 5), document(10, 4), document(9, 8), vec![(request_document("a", false), "{}".to_owned())]]
            .concat();
    let order: Vec<_> = Round::all(&documents).iter().map(|round| (round.number, round.unix_ms)).collect();
    assert_eq!(order, [(9, 8), (10, 4), (10, 5)]);
}

#[test]
fn conditions_compare_numbers_texts_and_metrics() {
    for (text, expected) in [("0.10 == 0.1", true), ("10 > 9", true), ("'a.b' != c", true), ("a == \"b\"", false)] {
        assert_eq!(Condition::parse(text), Ok(Condition::Constant(expected)), "{text}");
    }
    for text in ["yes", "a > 1", "a.b > c", "== 1", "a.b > 1 and a.c < 2", "a = b"] {
        assert!(Condition::parse(text).is_err(), "{text}");
    }
    let Ok(Condition::Metric { step, metric, comparison }) = Condition::parse("test.val/top.1>=0.9") else { panic!() };
    assert_eq!((step.as_str(), metric.as_str()), ("test", "val/top.1"));
    let holds = |value: f64| comparison.test(&Scalar::Number(value.into())).0;
    assert_eq!([0.9, 0.89, f64::NAN].map(holds), [true, false, false]);
    assert!(!comparison.test(&Scalar::Text("high".to_owned())).0);
}

#[test]
fn only_a_step_whose_dependency_cannot_be_met_counts_as_skipped() {
    let step = spec_of(&round(diamond(), &Round::default(), &[]), "b");
    let unmet = with_outcome(record([]), ME, Ending::NotStarted(StartFailure::Dependency(JobId::only(ID))));
    assert!(is_skipped(&step, &unmet));
    assert!(!is_skipped(&step, &with_outcome(record([]), ME, Ending::TimedOut)));
    assert!(!is_skipped(&crate::test_support::spec(1_000), &unmet));
    assert!(input_paths(&step).eq(["inputs/a"]));
}

#[test]
fn the_steps_before_one_include_those_that_it_needs_indirectly() {
    let graph = sorted(diamond()).unwrap();
    assert_eq!(paths::steps_before(&graph, "d"), ["a", "b", "c"].into());
    assert_eq!(paths::steps_before(&graph, "c"), ["a"].into());
}

#[test]
fn a_step_starts_without_what_it_writes_but_with_the_directory_for_it() {
    let left = paths::without_writes(files_at(&["out/model/old", "train.py"]), &["out/model".to_owned()].into());
    assert!(left.files.iter().map(|file| &file.path).eq(["out", "train.py"]));
}

#[test]
fn a_job_after_a_pipeline_needs_only_the_end_of_steps_that_may_be_skipped() {
    use Trigger::{AllDone, AllSucceeded, OneFailed};
    let steps = [
        step("train", &[]),
        only_if("train.loss < 1", step("publish", &["train"])),
        step("announce", &["publish"]),
        Step { when: OneFailed, ..step("alert", &["train"]) },
        Step { when: AllDone, ..step("clean", &["publish"]) },
    ]
    .map(|step| Step { job: Some(ID), ..step });
    let triggers =
        |trigger| crate::names::after_pipeline(&steps, trigger).iter().map(|it| it.trigger).collect::<Vec<_>>();
    assert_eq!(triggers(AllSucceeded), [AllSucceeded, AllDone, AllDone, AllDone, AllSucceeded]);
    assert_eq!(triggers(OneFailed), [OneFailed, AllDone, AllDone, AllDone, AllDone, OneFailed, AllDone]);
}

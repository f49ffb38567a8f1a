//! Tests of what the key of a job contains, and of which of several equal jobs runs.

use super::*;
use crate::history::record::{Record, RecordKey, apply_event};
use crate::model::blob::FileKind;
use crate::test_support::{ME, attempt, changed, group, job, record, spec, stamp_at, stored_files};
use crate::{GroupId, GroupSpec, Manifest, ManifestFile, Member};

/// Three jobs read and write their stages in every order of ten such steps, and then take turns.
#[test]
fn exactly_one_of_equal_jobs_runs() {
    let id = |at: usize| JobId::only(GroupId([at as u8; 16]));
    for order in 0..3_usize.pow(10) {
        let (mut written, mut decided) = ([None; 3], [None; 3]);
        for at in (0..10).map(|step| order / 3_usize.pow(step) % 3).chain((0..3).cycle().take(30)) {
            if let Some(stage) = decided[at].take() {
                written[at] = Some(stage);
            } else if written[at] != Some(ReuseStage::Runs) {
                let twins = (0..3).filter(|&it| it != at).filter_map(|it| Some((id(it), written[it]?)));
                decided[at] = Some(ReuseStage::next(id(at), written[at], &twins.collect::<Vec<_>>()));
            }
        }
        assert_eq!(written.iter().filter(|it| **it == Some(ReuseStage::Runs)).count(), 1, "{order}");
    }
}

#[test]
fn what_the_user_has_chosen_always_counts_and_a_token_never() {
    let key = |value: &str| {
        let variables = ["HF_TOKEN", "MKL_NUM_THREADS"].map(|name| (name.to_owned(), value.to_owned()));
        JobKey::new(&GroupSpec { env: variables.into(), ..spec(1_000) }, Member::Only).base()
    };
    assert_eq!(key("1").differences(&key("2")), ["the variable MKL_NUM_THREADS"].into());
}

#[test]
fn parts_beyond_the_limit_still_count() {
    let key = |changed: u32| {
        let mut key = JobKey::default();
        (0..200).for_each(|at| key.add(&at.to_string(), &(at == changed)));
        key
    };
    assert_eq!(key(150).differences(&key(151)), ["one of its more than 100 variables, secrets and inputs"].into());
}

#[test]
fn links_that_may_leave_a_directory_are_found() {
    for (target, leaves) in [("b", false), ("./../b", false), ("../../b", true), ("/b", true), ("up/../b", true)] {
        let files = vec![ManifestFile { path: "dir/link".to_owned(), kind: FileKind::Link(target.to_owned()) }];
        assert_eq!(leaving_link(&Manifest { files, removed: Vec::new() }).is_some(), leaves, "{target}");
    }
}

/// The record of job 7 after these events.
fn after(events: &[Event]) -> JobRecord {
    let mut records = std::collections::BTreeMap::<RecordKey, Record>::new();
    events.iter().for_each(|event| apply_event(stamp_at(1), event, &mut records));
    let Some(Record::Job(record)) = records.remove(&RecordKey::Job(job(7))) else { panic!("no event is about job 7") };
    record
}

#[test]
fn the_last_stage_that_was_written_counts() {
    let mut events = Vec::new();
    let mut record = JobRecord::default();
    for stage in [ReuseStage::WaitsFor(job(6)), ReuseStage::Claims, ReuseStage::Runs] {
        events.insert(0, stage.event(job(7), &record, "why".to_owned()));
        record = after(&events);
        assert_eq!(ReuseStage::of(&record), Some((stage, "why".to_owned())));
    }
}

#[test]
fn a_reused_job_has_the_outputs_and_the_log_of_its_origin_and_saves_its_useful_time() {
    let ran = |number, ending, started_unix_ms| {
        let end = AttemptFinished {
            outputs: Some(stored_files(1)),
            runtime_info: Some(ContentId([2; 32])),
            ..AttemptFinished::bare(attempt(6, 1, number), ending, started_unix_ms, 100)
        };
        (1, number, ME, AttemptRecord { finished: Some(Box::new(end)), ..AttemptRecord::default() })
    };
    let first = record([
        ran(1, Ending::TimedOut, 1),
        ran(2, Ending::Stopped, 0),
        ran(3, Ending::Stopped, 90),
        ran(4, Ending::Exited { code: 0 }, 70),
    ]);
    let mut reused = after(&completion(attempt(7, 1, 1), (job(6), &first), 500));
    assert_eq!(origin(&reused), Some((job(6), 40)));
    assert_eq!(origin(&JobRecord { fields: reused.fields.clone(), ..first.clone() }), None, "it has run after all");
    let files = |record: &JobRecord| {
        record.counted().unwrap().1.finished.clone().map(|end| (end.outputs, end.runtime_info, end.log))
    };
    assert_ne!(files(&reused), files(&first));
    lend(&mut reused, &first);
    assert_eq!(files(&reused), files(&first));
}

#[test]
fn a_key_changes_only_with_what_can_change_the_result() {
    let key = |spec: GroupSpec| JobKey::new(&spec, Member::Only);
    let plain = key(spec(1_000));
    assert_eq!(JobKey::of(&after(&[plain.event(job(7))])).unwrap().shelf(), plain.shelf());
    let with = |change: fn(&mut GroupSpec)| key(changed(spec(1_000), change));
    for (other, expected) in [
        (with(|it| it.options.grace_s = Some(1)), None),
        (with(|it| it.env = [(CACHE_MODE.into(), "on".into())].into()), None),
        (key(spec(500)), None),
        (key(spec(1_001)), Some("the CPUs")),
        (with(|it| it.options.processes = Some(2)), Some("the options")),
        (with(|it| it.requirement.data = ["/nfs".into()].into()), Some("the paths of --data")),
        (with(|it| it.project.clear()), Some("the variable FNODE_PROJECT")),
        (with(|it| it.requirement.nodes = ["a".into()].into()), Some("the variable FNODE_NODE")),
        (with(|it| it.env = [("SEED".into(), "1".into())].into()), Some("the variable SEED")),
    ] {
        assert_eq!(other.differences(&plain).first().copied(), expected);
        assert_eq!(other.shelf() == plain.shelf(), expected.is_none());
    }
}

#[test]
fn a_job_that_continues_another_one_or_turns_the_cache_off_reuses_nothing() {
    let with_mode = |mode: &str| GroupSpec { env: [(CACHE_MODE.into(), mode.into())].into(), ..spec(1_000) };
    assert_eq!(["on", "off"].map(|mode| obstacle(&with_mode(mode))), [None, Some("FNODE_CACHE is set")]);
    assert!(obstacle(&changed(spec(1_000), |it| it.options.continues = Some(vec![group(6)]))).is_some());
}

#[test]
fn a_trace_decides_which_optional_parts_count() {
    let key = |user: &str, code: &str| {
        let mut key = JobKey::new(&GroupSpec { user: user.to_owned(), ..spec(1_000) }, Member::Only);
        key.add(JobKey::CODE, &code);
        key.add(JobKey::SERVICES, &code);
        key
    };
    let mut trace = complete_trace();
    assert_eq!(trace::TraceSummary::of(&after(&[trace.event()])).as_ref(), Some(&trace));
    let (ada, bob) = (key("ada", "one"), key("bob", "two"));
    assert_eq!(ada.base().shelf(), bob.base().shelf());
    assert_eq!(ada.beside(&trace), bob.beside(&trace));
    trace.circumstances.insert("FNODE_USER".to_owned());
    trace.asks_services = true;
    let parts = ["the services", "the variable FNODE_USER"];
    assert_eq!(ada.beside(&trace).differences(&bob.beside(&trace)), parts.into());
}

fn complete_trace() -> trace::TraceSummary {
    let list = (ContentId::of(b""), 0);
    trace::TraceSummary {
        attempt: attempt(7, 1, 1),
        doubt: None,
        inside: [(list, list.0); 2],
        outside: list,
        variables: list,
        circumstances: Default::default(),
        walk: None,
        asks_services: false,
        network: None,
        hub: Default::default(),
    }
}

#[test]
fn a_doubt_is_a_miss_unless_the_user_has_declared_what_answers_it() {
    use crate::model::fields::ASKED_CLUSTER;
    use doubts::Declarations;
    let complete = complete_trace();
    let online = trace::TraceSummary { network: Some("a server".to_owned()), ..complete.clone() };
    let asked = Event::JobFields { job: job(7), fields: TaggedFields::of(&ASKED_CLUSTER, &"has asked".to_owned()) };
    let incomplete = trace::TraceSummary { doubt: Some("has mounted".to_owned()), ..complete.clone() };
    let declared = [(None, false), (None, true), (Some(60), false), (Some(9), true)];
    for (events, expected) in [
        (vec![complete.event()], [true, true, true, false]),
        (vec![online.event()], [false, false, true, false]),
        (vec![complete.event(), asked], [false, false, true, false]),
        (vec![incomplete.event()], [false, true, true, false]),
    ] {
        let is_reused = |(ttl_s, has_inputs)| {
            Declarations { ttl_s, has_inputs }.doubt_about(&after(&events), 10_000, None).is_none()
        };
        assert_eq!(declared.map(is_reused), expected, "{events:?}");
    }
}

//! Test data for unit tests: nodes, groups and views. Also [`Did`], which collects all results of a rule so that they
//! can be compared.

use std::collections::BTreeMap;

use crate::blob::ContentId;
use crate::blob::{FileKind, Manifest, ManifestFile};
use crate::capacity::{Capacity, Requirement};
use crate::core_io::{Effect, Now};
use crate::edits::JobEdit;
use crate::entry::{LogId, Position};
use crate::event::{AttemptFinished, Event, JobOutcome};
use crate::id::{AttemptId, GroupId, JobId, Member, NodeId};
use crate::job::BundleRef;
use crate::job::{Ending, GroupSpec, IndexRanges, Usage};
use crate::membership::Liveness;
use crate::message::{Accepting, Advert, Message, OfferReply};
use crate::outbox::Out;
use crate::record::{
    AttemptKey, AttemptRecord, Claim, GroupRecord, JobRecord, Outcome, Record, RecordKey, Records, Stamp, Submitted,
    Tally, apply_event,
};
use crate::size::ByteSize;
use crate::time::{Hlc, Timestamp};
use crate::view::View;

/// The node that runs the tested rule.
pub(crate) const ME: NodeId = NodeId([1; 32]);
/// Another node.
pub(crate) const TWO: NodeId = NodeId([2; 32]);
/// A third node.
pub(crate) const THREE: NodeId = NodeId([3; 32]);

/// All results of a rule.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Did {
    pub(crate) sends: Vec<(NodeId, Message)>,
    pub(crate) events: Vec<Event>,
    pub(crate) outcomes: BTreeMap<(GroupId, u32), Vec<JobOutcome>>,
    pub(crate) effects: Vec<Effect>,
}

impl Did {
    pub(crate) const NOTHING: Self =
        Self { sends: Vec::new(), events: Vec::new(), outcomes: BTreeMap::new(), effects: Vec::new() };

    pub(crate) fn sent(sends: impl IntoIterator<Item = (NodeId, Message)>) -> Self {
        Self { sends: sends.into_iter().collect(), ..Self::NOTHING }
    }

    pub(crate) fn wrote(events: impl IntoIterator<Item = Event>) -> Self {
        Self { events: events.into_iter().collect(), ..Self::NOTHING }
    }

    pub(crate) fn ordered(effects: impl IntoIterator<Item = Effect>) -> Self {
        Self { effects: effects.into_iter().collect(), ..Self::NOTHING }
    }
}

/// Runs a rule and returns its results.
pub(crate) fn did(rule: impl FnOnce(&mut Out)) -> Did {
    let mut out = Out::default();
    rule(&mut out);
    let Out { sends, events, outcomes, effects } = out;
    Did { sends, events, outcomes, effects }
}

pub(crate) fn at(ms: u64) -> Now {
    Now { at: Timestamp(ms), unix_ms: 1_000_000 + ms }
}

pub(crate) fn group(number: u8) -> GroupId {
    GroupId([number; 16])
}

/// The job of a group with a single job.
pub(crate) fn job(number: u8) -> JobId {
    JobId::only(group(number))
}

pub(crate) fn member(number: u8, index: u32) -> JobId {
    JobId { group: group(number), member: Member::Index(index) }
}

pub(crate) fn attempt(number: u8, epoch: u32, count: u32) -> AttemptId {
    AttemptId { job: job(number), epoch, number: count }
}

pub(crate) fn position(author: NodeId) -> Position {
    Position { log: LogId { author, incarnation: 1 }, seq: 1 }
}

/// A specification that requires this number of CPUs, in thousandths.
pub(crate) fn spec(cpu_milli: u32) -> GroupSpec {
    GroupSpec {
        requirement: Requirement { cpu_milli, ..Requirement::default() },
        ..GroupSpec::new("ada", "vision", vec!["true".to_owned()])
    }
}

/// An array with the indices 1 to `jobs`. Each job requires one CPU.
pub(crate) fn array(jobs: u32) -> GroupSpec {
    GroupSpec { array: IndexRanges::from_indices(1..=jobs), ..spec(1_000) }
}

pub(crate) fn capacity(cpu_milli: u32) -> Capacity {
    Capacity { cpu_milli, memory: ByteSize(8 << 30), disk_free: ByteSize(1 << 40), ..Capacity::default() }
}

/// The advert of a node.
pub(crate) fn advert(count: u64, capacity: &Capacity, accepting: Accepting) -> Advert {
    Advert { version: (1, count), capacity: capacity.clone(), accepting, ..Advert::default() }
}

/// The view of [`ME`] with `peers`. All nodes are alive and connected, and have four CPUs.
pub(crate) fn view(peers: &[NodeId]) -> View {
    let mut view = View::new(ME);
    for &node in peers.iter().chain([&ME]) {
        assert!(view.on_advert(node, advert(1, &capacity(4_000), Accepting::Yes)));
        let seen = view.nodes.get_mut(&node).expect("just heard");
        (seen.liveness, seen.connected) = (Some(Liveness::Alive), true);
    }
    view
}

/// Adds a group to the view that `coordinator` coordinates.
pub(crate) fn submitted(view: &mut View, group: GroupId, spec: GroupSpec, epoch: u32, coordinator: NodeId) {
    let submitted = Submitted { position: position(coordinator), hlc: Hlc::default(), spec: spec.into() };
    let claim = Some(Claim { epoch, coordinator });
    let record = GroupRecord { submitted: Some(submitted), claim, ..GroupRecord::default() };
    view.on_record(&RecordKey::Group(group), Record::Group(record));
}

/// Changes the record of a group.
pub(crate) fn edit_group(view: &mut View, group: GroupId, edit: impl FnOnce(&mut GroupRecord)) {
    let live = view.groups.get_mut(&group).expect("submitted before");
    edit(&mut live.record);
    live.kind = crate::cluster::group_kind::GroupKind::of(&live.record);
}

/// Updates the view with an edit that a user has made at the time `unix_ms`.
pub(crate) fn edit(view: &mut View, job: JobId, change: JobEdit, unix_ms: u64) {
    let stamp = Stamp { hlc: Hlc { unix_ms, ..Hlc::default() }, position: position(TWO), event: 0 };
    change.events(job).iter().for_each(|event| apply_event(stamp, event, view));
}

impl Records for View {
    fn get(&mut self, key: &RecordKey) -> Option<Record> {
        match key {
            RecordKey::Group(group) => Some(Record::Group(self.groups.get(group)?.record.clone())),
            RecordKey::Job(job) => Some(Record::Job(self.groups.get(&job.group)?.jobs.get(&job.member)?.clone())),
            _ => None,
        }
    }

    fn put(&mut self, key: RecordKey, record: Record) {
        self.on_record(&key, record);
    }
}

/// The number of jobs in each final state.
pub(crate) fn tally(completed: u32, failed: u32, stopped: u32) -> Tally {
    Tally { running: 0, completed, failed, stopped, skipped: 0 }
}

/// Updates the view with the record of a job.
pub(crate) fn learned(view: &mut View, job: JobId, record: &JobRecord) {
    view.on_record(&RecordKey::Job(job), Record::Job(record.clone()));
}

/// A job record with these attempts, given by epoch, number and worker.
pub(crate) fn record(attempts: impl IntoIterator<Item = (u32, u32, NodeId, AttemptRecord)>) -> JobRecord {
    let keyed = |(epoch, number, worker, attempt)| (AttemptKey { epoch, number, worker }, attempt);
    JobRecord { attempts: attempts.into_iter().map(keyed).collect(), ..JobRecord::default() }
}

pub(crate) fn running() -> AttemptRecord {
    AttemptRecord { started_unix_ms: Some(5), ..AttemptRecord::default() }
}

pub(crate) fn ended(attempt: AttemptId, ending: Ending) -> AttemptRecord {
    AttemptRecord { finished: Some(Box::new(finished(attempt, ending))), ..running() }
}

/// Adds an outcome that `coordinator` has written.
pub(crate) fn with_outcome(mut record: JobRecord, coordinator: NodeId, ending: Ending) -> JobRecord {
    let claim = Claim { epoch: 1, coordinator };
    let position = position(coordinator);
    record.outcome = Some(Outcome { claim, position, hlc: Hlc::default(), attempt: None, ending });
    record
}

/// The result of an attempt, without outputs.
pub(crate) fn finished(attempt: AttemptId, ending: Ending) -> AttemptFinished {
    AttemptFinished {
        attempt,
        ending,
        usage: Usage::default(),
        started_unix_ms: 0,
        ended_unix_ms: 0,
        outputs: None,
        log: None,
        runtime_info: None,
    }
}

/// The reply of a worker to an offer of a group with a single job.
pub(crate) fn reply(number: u8, epoch: u32, accepted: &[u32], refused: &[u32]) -> OfferReply {
    let named = |counts: &[u32]| counts.iter().map(|&count| (Member::Only, count)).collect();
    OfferReply { group: group(number), epoch, accepted: named(accepted), refused: named(refused), lacks: Vec::new() }
}

/// The stamp of an event that [`TWO`] has written at this time.
pub(crate) fn stamp_at(unix_ms: u64) -> Stamp {
    Stamp { hlc: Hlc { unix_ms, ..Hlc::default() }, position: position(TWO), event: 0 }
}

/// A stored directory with one file of 100 bytes.
pub(crate) fn stored_files(number: u8) -> BundleRef {
    BundleRef { manifest: ContentId([number; 32]), total_bytes: 100, files: 1 }
}

/// Returns `value` after a change.
pub(crate) fn changed<T>(mut value: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut value);
    value
}

#[track_caller]
pub(crate) fn assert_near(found: f64, expected: f64, tolerance: f64) {
    assert!((found - expected).abs() <= tolerance, "{found} is not {expected}");
}

/// Equal files at these sorted paths.
pub(crate) fn files_at(paths: &[&str]) -> Manifest {
    let kind = FileKind::File { content: ContentId([1; 32]), size: 1, executable: false };
    Manifest {
        files: paths.iter().map(|&path| ManifestFile { path: path.to_owned(), kind: kind.clone() }).collect(),
        removed: Vec::new(),
    }
}

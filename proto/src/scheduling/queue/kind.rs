//! Kinds of groups. Reading the specification of each group would take most of the time of a scan, in cache misses.
//! So a scan reads one group of each kind.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::job::GroupSpec;
use crate::order::QueueTurn;
use crate::record::{GroupRecord, Submitted};
use crate::sweep::is_sweep;

/// A hash of everything that a scan and its filter read from the record of a group. It is neither stored nor sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKind(u64);

impl GroupKind {
    pub(crate) fn of(record: &GroupRecord) -> Self {
        let Some(Submitted { spec, .. }) = &record.submitted else { return Self::default() };
        let each = &spec.requirement;
        let mut hasher = DefaultHasher::new();
        (&spec.user, &spec.project, spec.priority, each.is_preemptible(), record.is_first()).hash(&mut hasher);
        (each.cpu_milli, each.gpu_milli(), spec.node_count().min).hash(&mut hasher);
        let jobs = (not_begun(record, spec), record.tally.running > 0);
        (jobs, is_sweep(spec), is_plainly_ready(record, spec)).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// What holds for all groups of a kind.
pub(super) struct SharedByKind {
    pub(super) user: String,
    /// The turn of one of them. The others differ in their ids and times.
    pub(super) turn: QueueTurn,
    /// The number of waiting jobs in each.
    pub(super) waiting: u64,
    pub(super) has_running: bool,
    pub(super) is_sweep: bool,
    /// Whether they are ready, whatever other jobs do.
    pub(super) is_plainly_ready: bool,
    pub(super) is_listed: bool,
}

impl SharedByKind {
    pub(super) fn new(record: &GroupRecord, spec: &GroupSpec, turn: QueueTurn, is_listed: bool) -> Self {
        Self {
            user: spec.user.clone(),
            turn,
            waiting: not_begun(record, spec),
            has_running: record.tally.running > 0,
            is_sweep: is_sweep(spec),
            is_plainly_ready: is_plainly_ready(record, spec),
            is_listed,
        }
    }
}

/// The number of jobs that neither run nor have ended. A stopped group starts none of them.
pub(super) fn not_begun(record: &GroupRecord, spec: &GroupSpec) -> u64 {
    let begun = u64::from(record.tally.running) + u64::from(record.tally.ended());
    if record.stop.is_some() { 0 } else { spec.len().saturating_sub(begun) }
}

fn is_plainly_ready(record: &GroupRecord, spec: &GroupSpec) -> bool {
    !record.is_on_hold(None) && spec.after.is_empty()
}

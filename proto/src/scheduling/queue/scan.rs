//! Walks through all unfinished groups, and keeps the running jobs and the front of the queue.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::cluster::group_kind::{GroupKind, is_plainly_ready, not_begun};
use crate::id::{GroupId, JobId};
use crate::job::{GroupSpec, JobState};
use crate::order::QueueTurn;
use crate::record::{GroupRecord, Submitted};
use crate::scheduling::seniority::waiting_since;
use crate::sweep::is_sweep;
use crate::view::{LiveGroup, View};

/// Number of groups in one slice, which takes about a millisecond.
const SLICE: usize = 5_000;
/// Number of groups whose order is worked out, unless more are listed.
const FRONT_MIN: usize = 200;
/// Maximum numbers of running jobs that are kept: with GPUs, and without.
const RUNNING_MAX: usize = 1_000;

/// Chooses the groups that are listed. The others count for the order and the times all the same.
/// It is asked once for each [`GroupKind`], so it may only read the user, the project, and what counts in a quota.
pub type QueueFilter = Box<dyn Fn(&GroupSpec) -> bool + Send>;

pub struct QueueScan {
    pub(super) filter: QueueFilter,
    pub(super) limit: usize,
    next: Bound<GroupId>,
    kinds: BTreeMap<GroupKind, SharedByKind>,
    pub(super) fronts: BTreeMap<String, UserFront>,
    /// The first groups that match the filter. Those with `true` are not ready.
    pub(super) matching: BTreeSet<(bool, QueueTurn)>,
    pub matching_groups: u64,
    /// The running jobs without GPUs, and those with GPUs.
    running: [Vec<(JobId, Arc<GroupSpec>)>; 2],
    /// The sweeps with waiting trials.
    pub sweeps: Vec<GroupId>,
    pub(super) running_jobs: u64,
    pub(super) waiting_jobs: u64,
}

#[derive(Default)]
pub(super) struct UserFront {
    /// The first groups of the user that are ready.
    pub(super) first: BTreeSet<QueueTurn>,
    /// For ordinary and for preemptible jobs. They are read once, because they can change between two slices.
    shares: [Option<u64>; 2],
}

/// What holds for all groups of a kind. [`GroupKind`] must cover all that this is read from.
struct SharedByKind {
    user: String,
    /// The turn of one of them. The others differ in their ids and times.
    turn: QueueTurn,
    /// The number of waiting jobs in each.
    waiting: u64,
    has_running: bool,
    is_sweep: bool,
    is_plainly_ready: bool,
    is_listed: bool,
}

impl SharedByKind {
    fn new(record: &GroupRecord, spec: &GroupSpec, turn: QueueTurn, is_listed: bool) -> Self {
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

impl QueueScan {
    #[must_use]
    pub fn new(limit: usize, filter: QueueFilter) -> Self {
        Self {
            filter,
            limit,
            next: Bound::Unbounded,
            kinds: BTreeMap::new(),
            fronts: BTreeMap::new(),
            matching: BTreeSet::new(),
            matching_groups: 0,
            running: Default::default(),
            sweeps: Vec::new(),
            running_jobs: 0,
            waiting_jobs: 0,
        }
    }

    /// Reads the next slice. Returns whether the scan is complete.
    pub fn step(&mut self, view: &View, now_unix_ms: u64) -> bool {
        let mut count = 0;
        for (&group, live) in view.groups.range((self.next, Bound::Unbounded)).take(SLICE) {
            self.next = Bound::Excluded(group);
            self.add(view, now_unix_ms, group, live);
            count += 1;
        }
        count < SLICE
    }

    pub fn running(&self) -> impl Iterator<Item = &(JobId, Arc<GroupSpec>)> {
        self.running.iter().rev().flatten()
    }

    pub(super) fn front_len(&self) -> usize {
        self.limit.max(FRONT_MIN)
    }

    fn add(&mut self, view: &View, now_unix_ms: u64, group: GroupId, live: &LiveGroup) {
        debug_assert_eq!(live.kind, GroupKind::of(&live.record));
        let spec = || live.record.submitted.as_ref().map(|submitted| &*submitted.spec);
        let shared = match self.kinds.entry(live.kind) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let Some(spec) = spec() else { return };
                let front = self.fronts.entry(spec.user.clone()).or_default();
                let turn = view.turn_of(now_unix_ms, &view.ledger, group, spec);
                let share = *front.shares[usize::from(turn.is_preemptible)].get_or_insert(turn.share);
                new.insert(SharedByKind::new(&live.record, spec, QueueTurn { share, ..turn }, (self.filter)(spec)))
            }
        };
        if shared.waiting > 0 {
            self.waiting_jobs += shared.waiting;
            self.sweeps.extend(shared.is_sweep.then_some(group));
            let since_unix_ms = waiting_since(now_unix_ms, group, live.last_start_unix_ms, view);
            let turn = QueueTurn { since_unix_ms, group, ..shared.turn };
            let is_ready = shared.is_plainly_ready || spec().is_some_and(|spec| is_ready(view, live, spec));
            if is_ready {
                let front = self.fronts.get_mut(&shared.user).expect("it was added with the kind");
                keep_smallest(&mut front.first, turn, self.limit.max(FRONT_MIN));
            }
            if shared.is_listed {
                self.matching_groups += 1;
                keep_smallest(&mut self.matching, (!is_ready, turn), self.limit);
            }
        }
        if shared.has_running {
            self.add_running(group, live);
        }
    }

    fn add_running(&mut self, group: GroupId, live: &LiveGroup) {
        let Some(Submitted { spec, .. }) = &live.record.submitted else { return };
        self.running_jobs += u64::from(live.record.tally.running);
        let kept = &mut self.running[usize::from(spec.requirement.gpus > 0)];
        let running = live.jobs.iter().filter(|(_, job)| job.state() == JobState::Running);
        kept.extend(running.take(RUNNING_MAX - kept.len()).map(|(&member, _)| (JobId { group, member }, spec.clone())));
    }
}

/// Whether the group is neither on hold nor waits for other jobs.
pub(super) fn is_ready(view: &View, live: &LiveGroup, spec: &GroupSpec) -> bool {
    !live.record.is_on_hold(None) && spec.after.iter().all(|dependency| view.has_outcome(dependency.on))
}

fn keep_smallest<T: Ord>(kept: &mut BTreeSet<T>, item: T, max: usize) {
    if kept.len() < max {
        kept.insert(item);
    } else if kept.last().is_some_and(|last| item < *last) {
        kept.pop_last();
        kept.insert(item);
    }
}

//! Walks through all unfinished groups, and keeps the running jobs and the front of the queue.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use proto::cluster::group_kind::{GroupKind, is_plainly_ready, not_begun};
use proto::cluster::live_group::LiveGroup;
use proto::history::record::{GroupRecord, Submitted};
use proto::model::id::{GroupId, JobId};
use proto::model::job::{GroupSpec, JobState};
use proto::sweep::is_sweep;

use crate::cluster::view::View;
use crate::scheduling::order::OwnRank;
use crate::scheduling::plan::FRONT;

/// Number of groups in one slice, which takes about a millisecond.
const SLICE: usize = 5_000;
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
    /// The first groups that are ready, of each user with GPUs and without.
    pub(super) fronts: Vec<BTreeSet<ListRank>>,
    front_of: BTreeMap<(String, bool), usize>,
    /// They are read once, because they can change between two slices. The `bool` is for preemptible jobs.
    shares: BTreeMap<(String, bool), u64>,
    /// The first groups that only wait for other jobs.
    pub(super) followers: BTreeSet<ListRank>,
    /// The first groups that match the filter. Those with `true` are not ready.
    pub(super) matching: BTreeSet<(bool, ListRank)>,
    pub matching_groups: u64,
    /// The running jobs without GPUs, and those with GPUs.
    running: [Vec<(JobId, Arc<GroupSpec>)>; 2],
    /// The sweeps with waiting trials.
    pub sweeps: Vec<GroupId>,
    pub(super) running_jobs: u64,
    pub(super) waiting_jobs: u64,
}

/// Chooses the groups for the plan, and orders those that it does not reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ListRank {
    is_preemptible: bool,
    is_first: Reverse<bool>,
    share: u64,
    pub(super) own: OwnRank,
}

impl ListRank {
    pub(super) fn of(view: &View, now_unix_ms: u64, group: GroupId, spec: &GroupSpec) -> Self {
        let is_preemptible = spec.requirement.is_preemptible();
        Self {
            is_preemptible,
            is_first: Reverse(view.is_first(group)),
            share: view.share_of(now_unix_ms, &view.ledger, &spec.user, is_preemptible),
            own: OwnRank::new(group, spec.priority, view.has_begun(group)),
        }
    }
}

/// What holds for all groups of a kind. [`GroupKind`] must cover all that this is read from.
struct SharedByKind {
    /// The position in [`QueueScan::fronts`].
    front: usize,
    /// The rank of one of them. The others differ in their ids and times.
    rank: ListRank,
    /// The number of waiting jobs in each.
    waiting: u64,
    has_running: bool,
    is_sweep: bool,
    is_plainly_ready: bool,
    is_listed: bool,
}

impl SharedByKind {
    fn new(record: &GroupRecord, spec: &GroupSpec, (front, rank): (usize, ListRank), is_listed: bool) -> Self {
        Self {
            front,
            rank,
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
            fronts: Vec::new(),
            front_of: BTreeMap::new(),
            shares: BTreeMap::new(),
            followers: BTreeSet::new(),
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
        self.limit.max(FRONT)
    }

    fn add(&mut self, view: &View, now_unix_ms: u64, group: GroupId, live: &LiveGroup) {
        debug_assert_eq!(live.kind, GroupKind::of(&live.record));
        let spec = || live.record.submitted.as_ref().map(|submitted| &*submitted.spec);
        let shared = match self.kinds.entry(live.kind) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let Some(spec) = spec() else { return };
                let line = (spec.user.clone(), spec.requirement.gpus > 0);
                let front = *self.front_of.entry(line).or_insert(self.fronts.len());
                self.fronts.resize(self.fronts.len().max(front + 1), BTreeSet::new());
                let rank = ListRank::of(view, now_unix_ms, group, spec);
                let share = *self.shares.entry((spec.user.clone(), rank.is_preemptible)).or_insert(rank.share);
                new.insert(SharedByKind::new(
                    &live.record,
                    spec,
                    (front, ListRank { share, ..rank }),
                    (self.filter)(spec),
                ))
            }
        };
        if shared.waiting > 0 {
            self.waiting_jobs += shared.waiting;
            self.sweeps.extend(shared.is_sweep.then_some(group));
            let own = OwnRank::new(group, shared.rank.own.priority.0, live.has_begun);
            let rank = ListRank { own, ..shared.rank };
            let is_ready = shared.is_plainly_ready || spec().is_some_and(|spec| is_ready(view, live, spec));
            if is_ready {
                keep_smallest(&mut self.fronts[shared.front], rank, self.limit.max(FRONT));
            } else if !live.record.is_on_hold(None) {
                keep_smallest(&mut self.followers, rank, FRONT);
            }
            if shared.is_listed {
                self.matching_groups += 1;
                keep_smallest(&mut self.matching, (!is_ready, rank), self.limit);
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

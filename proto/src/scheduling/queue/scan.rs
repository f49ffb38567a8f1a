//! Walks through all unfinished groups, and keeps the running jobs and the front of the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::id::{GroupId, JobId};
use crate::job::{GroupSpec, JobState};
use crate::order::QueueTurn;
use crate::scheduling::seniority::waiting_since;
use crate::view::{LiveGroup, View};

/// Number of groups in one slice, which takes about a millisecond.
const SLICE: usize = 5_000;
/// Number of groups that fit into the cache of a CPU.
const BATCH: usize = 128;
/// Number of groups whose order is worked out, unless more are listed.
const FRONT_MIN: usize = 200;
/// Maximum numbers of running jobs that are kept: with GPUs, and without.
const RUNNING_MAX: usize = 1_000;

/// Chooses the groups that are listed. The others count for the order and the times all the same.
pub type QueueFilter = Box<dyn Fn(&GroupSpec) -> bool + Send>;

pub struct QueueScan {
    pub(super) filter: QueueFilter,
    pub(super) limit: usize,
    next: Bound<GroupId>,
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
    known: BTreeMap<TurnClass, QueueTurn>,
}

/// Whether a group is preemptible and put first, and its priority.
type TurnClass = (bool, bool, i32);

impl QueueScan {
    #[must_use]
    pub fn new(limit: usize, filter: QueueFilter) -> Self {
        Self {
            filter,
            limit,
            next: Bound::Unbounded,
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
        let slice = view.groups.range((self.next, Bound::Unbounded)).take(SLICE);
        let slice = Vec::from_iter(slice.map(|(group, live)| (group, &**live)));
        self.next = slice.last().map_or(self.next, |&(&last, _)| Bound::Excluded(last));
        slice.chunks(BATCH).for_each(|batch| self.add_batch(view, now_unix_ms, batch));
        slice.len() < SLICE
    }

    /// The time goes into cache misses. In a short loop over one property, those of many groups overlap.
    fn add_batch(&mut self, view: &View, now_unix_ms: u64, batch: &[(&GroupId, &LiveGroup)]) {
        let groups =
            batch.iter().filter_map(|&(&group, live)| Some((group, live, &live.record.submitted.as_ref()?.spec)));
        let groups = Vec::from_iter(groups);
        let counts = Vec::from_iter(groups.iter().map(|(_, live, spec)| not_begun(live, spec)));
        let ready = Vec::from_iter(groups.iter().map(|(_, live, spec)| is_ready(view, live, spec)));
        let classes = groups
            .iter()
            .map(|(_, live, spec)| (spec.requirement.is_preemptible(), live.record.is_first(), spec.priority));
        let classes = Vec::from_iter(classes);
        let sweeps =
            groups.iter().zip(&counts).filter(|((.., spec), count)| crate::sweep::is_sweep(spec) && **count > 0);
        self.sweeps.extend(sweeps.map(|((group, ..), _)| *group));
        self.waiting_jobs += counts.iter().sum::<u64>();
        for (_, _, spec) in &groups {
            if !self.fronts.contains_key(&spec.user) {
                self.fronts.insert(spec.user.clone(), UserFront::default());
            }
        }
        for (at, &(group, live, spec)) in groups.iter().enumerate() {
            self.add_running(group, live, spec);
            if counts[at] > 0 {
                self.add_waiting(view, now_unix_ms, (group, live, spec), classes[at], ready[at]);
            }
        }
    }

    pub fn running(&self) -> impl Iterator<Item = &(JobId, Arc<GroupSpec>)> {
        self.running.iter().rev().flatten()
    }

    pub(super) fn front_len(&self) -> usize {
        self.limit.max(FRONT_MIN)
    }

    fn add_running(&mut self, group: GroupId, live: &LiveGroup, spec: &Arc<GroupSpec>) {
        if live.record.tally.running == 0 {
            return;
        }
        self.running_jobs += u64::from(live.record.tally.running);
        let kept = &mut self.running[usize::from(spec.requirement.gpus > 0)];
        let running = live.jobs.iter().filter(|(_, job)| job.state() == JobState::Running);
        kept.extend(running.take(RUNNING_MAX - kept.len()).map(|(&member, _)| (JobId { group, member }, spec.clone())));
    }

    fn add_waiting(
        &mut self,
        view: &View,
        now_unix_ms: u64,
        (group, live, spec): (GroupId, &LiveGroup, &GroupSpec),
        class: TurnClass,
        is_ready: bool,
    ) {
        let front_len = self.front_len();
        let front = self.fronts.get_mut(&spec.user).expect("each user of the batch has a front");
        let known = front.known.entry(class).or_insert_with(|| view.turn_of(now_unix_ms, &view.ledger, group, spec));
        let since_unix_ms = waiting_since(now_unix_ms, group, live.last_start_unix_ms, view);
        let turn = QueueTurn { since_unix_ms, group, ..*known };
        if is_ready {
            keep_smallest(&mut front.first, turn, front_len);
        }
        if (self.filter)(spec) {
            self.matching_groups += 1;
            keep_smallest(&mut self.matching, (!is_ready, turn), self.limit);
        }
    }
}

/// The number of jobs that neither run nor have ended. A stopped group starts none of them.
pub(super) fn not_begun(live: &LiveGroup, spec: &GroupSpec) -> u64 {
    let tally = live.record.tally;
    let begun = u64::from(tally.running) + u64::from(tally.ended());
    if live.record.stop.is_some() { 0 } else { spec.len().saturating_sub(begun) }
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

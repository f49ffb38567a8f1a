//! Makes sure that important files are on two nodes: the bundle of every unfinished group, the last checkpoint of a
//! running job, and the outputs of a finished job. Failed copies are retried, and copies on lost nodes are replaced.
//!
//! Every node computes from its own view which two nodes keep a file, so no negotiation is needed. If two views differ,
//! there may be an additional copy. Only [`crate::core`] calls this module; the daemon copies the files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ContentId;
use crate::core_io::{Effect, Now};
use crate::event::LogRef;
use crate::id::{GroupId, JobId, NodeId};
use crate::injected_bug::{self, InjectedBug};
use crate::job::BundleRef;
use crate::outbox::Out;
use crate::record::{AttemptKey, JobRecord, rank};
use crate::time::Timestamp;
use crate::view::{LiveGroup, View};

/// Maximum number of copies at the same time. Enough to use the network, but few enough to keep the disk responsive.
const UNDER_WAY_MAX: usize = 4;
/// Time until a failed copy is tried again. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// Maximum time until a failed copy is tried again.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Maximum number of waiting copies. The search for more continues when there is room again.
const WANTED_MAX: usize = 10_000;
/// Number of nodes that are asked for a file in the first try, the most likely ones first. It doubles with each retry.
const PROVIDERS_MAX: usize = 8;
/// Maximum number of nodes that are asked for a file.
const PROVIDERS_LIMIT: usize = 128;
/// Time between a change of the available nodes, or a start, and the next review. It lets the situation settle.
const REVIEW_AFTER: Duration = Duration::from_secs(5);
/// Minimum interval between reviews, for each known node. In a large cluster, nodes come and go all the time.
const REVIEW_PAUSE_PER_NODE: Duration = Duration::from_secs(1);
/// Interval between reviews if nothing else requests one. They find missed copies.
const REVIEW_EVERY: Duration = Duration::from_secs(600);
/// Jobs that ended more days ago are not reviewed.
const REVIEW_DAYS: u64 = 7;
/// Maximum number of ranks to compute per tick while searching unfinished groups. This takes about 2 ms, so that
/// heartbeats are not delayed by 100,000 groups.
const RANKS_PER_TICK: usize = 20_000;
/// When two nodes should get a copy but one copy may be enough, the second node waits for this time.
const HEAD_START: Duration = Duration::from_secs(1);
/// Files that are older may have their second copy already.
const FRESH_MAX: Duration = Duration::from_secs(10);

/// Files that should be on two nodes: the outputs of a job, or the bundle of an unfinished group. Small files in the
/// log itself are not included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobArtifacts {
    /// The job. For a bundle, any job of its group.
    pub job: JobId,
    /// The node that has the original files. For a bundle, the node that accepted the group.
    pub worker: NodeId,
    /// The log. `None` if it is stored in the record.
    pub log: Option<LogRef>,
    /// The outputs. For a running job, its last checkpoint.
    pub outputs: Option<BundleRef>,
    /// Metrics and artifacts.
    pub tracked: Option<BundleRef>,
    /// The bundle of an unfinished group. All other fields are then empty.
    pub bundle: Option<BundleRef>,
}

/// The copies that this node should make.
#[derive(Debug, Default)]
pub(crate) struct OutputReplication {
    wanted: BTreeMap<CopyKey, Copy>,
    /// Number of copies that are in progress.
    under_way: usize,
    review_at: Option<Timestamp>,
    next_review_from: Timestamp,
    search: Option<GroupScan>,
    /// When to search again. Set when a group ended before its bundle was copied, because another group may need the
    /// same bundle.
    search_at: Option<Timestamp>,
    /// Some copies did not fit into `wanted`.
    has_missed: bool,
    /// Nodes that could store copies at the last tick, in the order of the view.
    able: Vec<NodeId>,
}

/// Identifies a copy. Copies are made in this order. Bundles come first, because unfinished jobs fail without them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CopyKey {
    /// One copy per bundle, even if several groups use it.
    Bundle(ContentId),
    Job(JobId),
}

#[derive(Debug)]
struct Copy {
    artifacts: JobArtifacts,
    /// Whether the job has just ended. Then only its worker can have the files.
    is_fresh: bool,
    tries: u32,
    next: Timestamp,
    under_way: bool,
}

/// A search through all unfinished groups. Each tick continues it.
#[derive(Debug)]
struct GroupScan {
    next: GroupId,
    /// Bundles that were already checked.
    seen: BTreeSet<ContentId>,
}

impl JobArtifacts {
    /// The outputs of the attempt that determined the result. `None` if the job has not ended, or if everything is in
    /// the log itself.
    #[must_use]
    pub fn of(job: JobId, record: &JobRecord) -> Option<Self> {
        let (attempt, worker) = record.outcome.as_ref()?.attempt?;
        let key = AttemptKey::of(attempt, worker);
        let attempt = record.attempts.get(&key)?;
        let finished = attempt.finished.as_ref()?;
        let log = finished.log.clone().filter(|log| !log.is_inline());
        let tracked = attempt.tracked.as_ref().and_then(|tracked| tracked.files);
        let something = log.is_some() || finished.outputs.is_some() || tracked.is_some();
        something.then_some(Self { job, worker, log, outputs: finished.outputs, tracked, bundle: None })
    }

    /// The newest checkpoint of a job that has not ended.
    #[must_use]
    pub fn checkpoint_of(job: JobId, record: &JobRecord) -> Option<Self> {
        let (&(key, _), checkpoint) = record.checkpoints.last_key_value()?;
        record.outcome.is_none().then_some(Self::outputs_of(job, key.worker, checkpoint.bundle))
    }

    /// One bundle of a job that `worker` has made.
    #[must_use]
    pub fn outputs_of(job: JobId, worker: NodeId, outputs: BundleRef) -> Self {
        Self { job, worker, log: None, outputs: Some(outputs), tracked: None, bundle: None }
    }

    /// The bundle of an unfinished group. `None` if it has no bundle or its submission is unknown.
    #[must_use]
    pub fn bundle_of(group: GroupId, live: &LiveGroup) -> Option<Self> {
        let submitted = live.record.submitted.as_ref()?;
        let bundle = Some(submitted.spec.bundle?);
        let worker = submitted.position.log.author;
        Some(Self { job: JobId::only(group), worker, log: None, outputs: None, tracked: None, bundle })
    }

    fn key(&self) -> CopyKey {
        self.bundle.map_or(CopyKey::Job(self.job), |bundle| CopyKey::Bundle(bundle.manifest))
    }
}

/// Whether the job has just ended or saved a checkpoint, so that only its worker can have the files. A node that joins
/// or returns also learns of older files, which others have copied in the meantime.
pub(crate) fn is_fresh(now: Now, daemon_started: Timestamp, record: &JobRecord) -> bool {
    let saved = || record.checkpoints.values().next_back().map(|checkpoint| checkpoint.saved_unix_ms);
    let made_unix_ms = record.outcome.as_ref().map(|outcome| outcome.hlc.unix_ms).or_else(saved).unwrap_or(0);
    let age = Duration::from_millis(now.unix_ms.saturating_sub(made_unix_ms));
    age <= FRESH_MAX && daemon_started + age <= now.at
}

/// All reachable nodes except `worker`, sorted by their rank for the group, the highest first.
fn ranked(group: GroupId, worker: NodeId, view: &View) -> Vec<NodeId> {
    let others = view.nodes.keys().copied().filter(|&node| node != worker && view.is_up(node));
    let mut others: Vec<NodeId> = others.collect();
    others.sort_by_cached_key(|&node| std::cmp::Reverse(rank(group, node)));
    others
}

/// Whether this node is one of the two that should have a copy. These are the node that created the files and the other
/// node with the highest rank. If the former is lost or temporary, they are the two nodes with the highest ranks. Nodes with a full
/// disk do not count.
fn should_keep_copy(artifacts: &JobArtifacts, view: &View) -> bool {
    let keepers = if view.is_up(artifacts.worker) && !view.is_temporary(artifacts.worker) { 1 } else { 2 };
    let is_able = artifacts.worker != view.me && view.has_room(view.me);
    is_able && better_ranked(artifacts, view).take(keepers).count() < keepers
}

/// Nodes that should have a copy rather than this one, because their rank is higher.
fn better_ranked<'a>(artifacts: &JobArtifacts, view: &'a View) -> impl Iterator<Item = NodeId> + 'a {
    let (group, worker) = (artifacts.job.group, artifacts.worker);
    let mine = rank(group, view.me);
    view.peers().filter(move |&node| node != worker && rank(group, node) > mine && view.has_room(node))
}

/// Other nodes that may have a copy, the most likely one first.
pub(crate) fn providers(artifacts: &JobArtifacts, view: &View) -> Vec<NodeId> {
    providers_up_to(PROVIDERS_MAX, artifacts, view)
}

fn providers_up_to(max: usize, artifacts: &JobArtifacts, view: &View) -> Vec<NodeId> {
    let from = view.is_up(artifacts.worker).then_some(artifacts.worker);
    let all = from.into_iter().chain(ranked(artifacts.job.group, artifacts.worker, view));
    let mut all: Vec<NodeId> = all.filter(|&node| node != view.me).collect();
    all.sort_by_key(|&node| !says_that_it_has(node, artifacts, view));
    all.truncate(max);
    all
}

/// Whether the advert of `node` lists the bundle. Adverts list only the bundles that were used last.
fn says_that_it_has(node: NodeId, artifacts: &JobArtifacts, view: &View) -> bool {
    let advert = view.nodes.get(&node).and_then(|seen| seen.advert.as_ref());
    artifacts.bundle.is_some_and(|bundle| advert.is_some_and(|advert| advert.has_bundle(bundle.manifest)))
}

impl OutputReplication {
    /// Plans a copy, if this node should have one. Unless the files are fresh, other nodes are asked first.
    pub(crate) fn want(&mut self, now: Now, artifacts: JobArtifacts, is_fresh: bool, view: &View) {
        let key = artifacts.key();
        let is_known =
            self.wanted.get(&key).is_some_and(|copy| copy.artifacts == artifacts || artifacts.bundle.is_some());
        if is_known || !should_keep_copy(&artifacts, view) {
            return;
        }
        if !self.make_room() {
            self.has_missed = true;
            return;
        }
        // If the original node is lost, two nodes should have a copy. The first of them may already have one. In this
        // case only the second one must copy, so it waits for a moment.
        let first = artifacts.bundle.and_then(|_| better_ranked(&artifacts, view).next());
        let waits = first.is_some_and(|first| !says_that_it_has(first, &artifacts, view));
        let next = if waits { now.at + HEAD_START } else { now.at };
        self.wanted.insert(key, Copy { artifacts, is_fresh, tries: 0, next, under_way: false });
    }

    /// Whether another copy can be added. If there are too many, copies that failed before are removed. The next review
    /// finds them again.
    fn make_room(&mut self) -> bool {
        if self.wanted.len() >= WANTED_MAX {
            self.wanted.retain(|_, copy| copy.under_way || copy.tries == 0);
        }
        self.wanted.len() < WANTED_MAX
    }

    /// Handles the files of recently ended jobs that the daemon found.
    pub(crate) fn on_reviewed(&mut self, now: Now, all: Vec<JobArtifacts>, view: &View) {
        for artifacts in all {
            self.want(now, artifacts, false, view);
        }
    }

    /// Handles the end of a copy, and starts the next one.
    pub(crate) fn on_kept(&mut self, now: Now, artifacts: &JobArtifacts, complete: bool, view: &View, out: &mut Out) {
        self.under_way = self.under_way.saturating_sub(1);
        let key = artifacts.key();
        if let Some(copy) = self.wanted.get_mut(&key).filter(|copy| copy.artifacts == *artifacts) {
            copy.under_way = false;
            copy.next = now.at + RETRY_MIN.saturating_mul(1 << copy.tries.min(16)).min(RETRY_MAX);
            copy.tries = copy.tries.saturating_add(1);
            if complete {
                self.wanted.remove(&key);
            }
        }
        self.begin(now, view, out);
    }

    /// Plans a review, because a node came, went or filled its disk.
    pub(crate) fn on_alarm(&mut self, now: Now) {
        let soon = self.next_review_from.max(now.at + REVIEW_AFTER);
        self.review_at = Some(self.review_at.map_or(soon, |at| at.min(soon)));
    }

    /// Number of copies that this node still has to make, as far as it knows.
    pub(crate) fn pending(&self) -> usize {
        self.wanted.len()
    }

    /// Whether the next tick should come soon.
    pub(crate) fn needs_tick_soon(&self) -> bool {
        self.search.is_some() && self.wanted.len() < WANTED_MAX
    }

    /// Searches for files that need a second copy, if this is due. Unfinished groups are searched as soon as a node is
    /// lost, ended jobs a little later.
    pub(crate) fn on_tick(&mut self, now: Now, view: &View, out: &mut Out) {
        if self.has_missed && self.wanted.len() < WANTED_MAX / 2 {
            self.has_missed = false;
            self.review_at = Some(now.at);
        }
        let due = *self.review_at.get_or_insert(now.at + REVIEW_AFTER);
        if due <= now.at {
            self.review_at = Some(now.at + REVIEW_EVERY);
            self.next_review_from = now.at + REVIEW_PAUSE_PER_NODE * view.nodes.len() as u32;
            if view.peers().next().is_some() && !view.is_temporary(view.me) {
                let oldest_unix_ms = now.unix_ms.saturating_sub(REVIEW_DAYS * 24 * 3_600_000);
                out.effects.push(Effect::Review { oldest_unix_ms });
                self.search = Some(GroupScan::default());
            }
        }
        self.follow_members(now, view);
        self.go_on_searching(now, view);
        self.begin(now, view, out);
    }

    /// Checks which nodes joined, left or filled their disk since the last tick.
    fn follow_members(&mut self, now: Now, view: &View) {
        if view.with_room().eq(self.able.iter().copied()) {
            return;
        }
        // A node with a full disk drops the copies that it has not made yet, also those of jobs that have ended.
        self.on_alarm(now);
        let able: Vec<NodeId> = view.with_room().collect();
        // Both lists are sorted. So one pass through the new list finds all nodes that are still available.
        let mut rest = able.iter();
        if !self.able.iter().all(|node| rest.any(|other| other == node)) {
            self.search = Some(GroupScan::default());
        }
        self.able = able;
        self.wanted.retain(|_, copy| copy.under_way || should_keep_copy(&copy.artifacts, view));
    }

    /// Continues the search through unfinished groups, for their bundles and for checkpoints of their jobs.
    fn go_on_searching(&mut self, now: Now, view: &View) {
        if self.search_at.is_some_and(|at| at <= now.at) {
            self.search_at = None;
            self.search.get_or_insert_default();
        }
        let Some(mut search) = self.search.take() else { return };
        let mut ranks_left = RANKS_PER_TICK;
        for (&group, live) in view.groups.range(search.next..) {
            if ranks_left == 0 || !self.make_room() {
                search.next = group;
                self.search = Some(search);
                return;
            }
            let bundle = JobArtifacts::bundle_of(group, live)
                .filter(|_| !injected_bug::is_injected(InjectedBug::ForgetCopies))
                .filter(|artifacts| artifacts.bundle.is_some_and(|bundle| search.seen.insert(bundle.manifest)));
            ranks_left -= 1;
            let job = |member| JobId { group, member };
            let checkpoints =
                live.jobs.iter().filter_map(|(&member, record)| JobArtifacts::checkpoint_of(job(member), record));
            for artifacts in bundle.into_iter().chain(checkpoints) {
                ranks_left = ranks_left.saturating_sub(view.nodes.len());
                self.want(now, artifacts, false, view);
            }
        }
    }

    /// Starts copies that are due.
    pub(crate) fn begin(&mut self, now: Now, view: &View, out: &mut Out) {
        let mut obsolete = BTreeSet::new();
        for (&key, copy) in self.wanted.iter_mut().filter(|(_, copy)| !copy.under_way && copy.next <= now.at) {
            if self.under_way >= UNDER_WAY_MAX {
                break;
            }
            if copy.artifacts.bundle.is_some() && !view.groups.contains_key(&copy.artifacts.job.group) {
                obsolete.insert(key);
                continue;
            }
            let providers =
                providers_up_to(PROVIDERS_LIMIT.min(PROVIDERS_MAX << copy.tries.min(8)), &copy.artifacts, view);
            if providers.is_empty() {
                continue;
            }
            self.under_way += 1;
            copy.under_way = true;
            let skip_if_replicated = !std::mem::take(&mut copy.is_fresh);
            out.effects.push(Effect::Keep {
                artifacts: Box::new(copy.artifacts.clone()),
                providers,
                skip_if_replicated,
            });
        }
        if !obsolete.is_empty() {
            self.search_at.get_or_insert(now.at + REVIEW_AFTER);
            self.wanted.retain(|key, _| !obsolete.contains(key));
        }
    }
}

impl Default for GroupScan {
    fn default() -> Self {
        Self { next: GroupId([0; 16]), seen: BTreeSet::new() }
    }
}

#[cfg(test)]
mod tests;

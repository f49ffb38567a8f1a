//! Finds the nodes for jobs that need several. The coordinator claims room on the nodes that will be free first, and
//! offers the job to rank 0 when all of them are ready. Each user has one job that waits in this way. The others start
//! only on nodes that are free now. See `docs/design/rounds.md`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Coordinator;
use crate::capacity::{Reservation, UnmetRequirement};
use crate::core_io::Now;
use crate::id::{JobId, NodeId};
use crate::job::GroupSpec;
use crate::outbox::Out;
use crate::record::rank;
use crate::round::{NodeCount, NodeKind};
use crate::round_message::{Outlook, RoomClaim, RoundMessage};
use crate::scheduling::seniority::claim_time;
use crate::time::Timestamp;
use crate::view::View;

/// Interval at which the waiting jobs are checked if there is no news.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Interval at which claims are repeated, and at which nodes that look free are asked.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// Interval at which all nodes are asked whether they will be free earlier.
const ASK_ALL_EVERY: Duration = Duration::from_secs(10);
/// Maximum time to wait for the replies of the nodes.
const REPLY_MAX: Duration = Duration::from_millis(500);
/// Maximum numbers of waiting groups that are checked: of one class, and in all.
const OF_CLASS_MAX: usize = 4;
const CHECKED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Gatherings {
    by_job: BTreeMap<JobId, Gathering>,
    look_at: Timestamp,
}

/// The claims of one job.
#[derive(Debug, Default)]
struct Gathering {
    /// The claimed nodes, with the time of the first claim and their last reply.
    nodes: BTreeMap<NodeId, (Timestamp, Option<Outlook>)>,
    starts_in_s: u64,
    renew_at: Timestamp,
    ask_all_at: Option<Timestamp>,
}

/// A node that could run a rank.
struct AbleNode<'a> {
    node: NodeId,
    kind: NodeKind<'a>,
    /// According to its advert.
    is_free: bool,
}

impl Gatherings {
    pub(super) fn look_now(&mut self) {
        self.look_at = Timestamp::default();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }
}

impl Gathering {
    /// The nodes to claim in addition.
    fn widen(&mut self, now: Now, able: &[AbleNode], size: NodeCount, may_wait: bool) -> Vec<NodeId> {
        let (min, max) = (size.min as usize, size.max as usize);
        let is_free = |it: &&AbleNode| it.is_free;
        let are_enough = able.iter().filter(is_free).count() >= min;
        let ask_all_at = *self.ask_all_at.get_or_insert(if are_enough { now.at + RENEW_EVERY } else { now.at });
        let is_due = self.renew_at <= now.at;
        let wanted: Vec<&AbleNode> =
            if may_wait && (ask_all_at <= now.at || (is_due && !are_enough && self.nodes.len() < min)) {
                self.ask_all_at = Some(now.at + ASK_ALL_EVERY);
                able.iter().collect()
            } else {
                able.iter().filter(is_free).filter(|_| is_due && (may_wait || are_enough)).take(2 * max).collect()
            };
        wanted.into_iter().map(|it| it.node).filter(|node| !self.nodes.contains_key(node)).collect()
    }

    /// The claimed nodes of one kind of which `min` will be free first, the best first.
    fn best(&self, able: &[AbleNode], min: usize) -> Vec<(Outlook, NodeId)> {
        let mut kinds: BTreeMap<NodeKind, Vec<_>> = BTreeMap::new();
        for (order, it) in able.iter().enumerate() {
            if let Some(&(since, outlook)) = self.nodes.get(&it.node) {
                kinds.entry(it.kind).or_default().push((outlook.unwrap_or(Outlook::Never), since, order, it.node));
            }
        }
        kinds.values_mut().for_each(|nodes| nodes.sort_unstable());
        let best = kinds.into_values().min_by_key(|nodes| (nodes.len() < min, nodes.get(min - 1).copied()));
        best.into_iter().flatten().map(|(outlook, .., node)| (outlook, node)).collect()
    }

    fn release(&mut self, job: JobId, is_kept: impl Fn(NodeId) -> bool, out: &mut Out) {
        for (node, _) in self.nodes.extract_if(.., |&node, _| !is_kept(node)) {
            out.send(node, RoundMessage::Release(job).into());
        }
    }

    /// Sends and ends claims. Returns the nodes of the round if enough are ready.
    fn step(
        &mut self,
        now: Now,
        claim: &RoomClaim,
        able: &[AbleNode],
        (size, may_wait): (NodeCount, bool),
        out: &mut Out,
    ) -> Option<Vec<NodeId>> {
        let (min, max) = (size.min as usize, size.max as usize);
        self.release(claim.job, |node| able.iter().any(|it| it.node == node), out);
        let mut told = self.widen(now, able, size, may_wait);
        self.nodes.extend(told.iter().map(|&node| (node, (now.at, None))));
        let best = self.best(able, min);
        let ready: Vec<NodeId> = best.iter().filter(|(it, _)| it.is_ready()).map(|&(_, node)| node).take(max).collect();
        let is_pending = self.nodes.values().any(|&(since, outlook)| outlook.is_none() && now.at < since + REPLY_MAX);
        if ready.len() == max || (ready.len() >= min && !is_pending) {
            self.release(claim.job, |node| ready.contains(&node), out);
            return Some(ready);
        }
        if !is_pending {
            let kept = &best[..if may_wait { min.min(best.len()) } else { 0 }];
            self.release(claim.job, |node| kept.iter().any(|&(_, it)| it == node), out);
            self.starts_in_s = if let Some((Outlook::Within(seconds), _)) = kept.last() { *seconds } else { 0 };
        }
        if self.renew_at <= now.at {
            self.renew_at = now.at + RENEW_EVERY;
            told = self.nodes.keys().copied().collect();
        }
        // The reply from which the time is known is up to one interval old.
        let starts_in_s = self.starts_in_s.saturating_sub(2 * RENEW_EVERY.as_secs());
        for node in told {
            out.send(node, RoundMessage::Keep(Box::new(RoomClaim { starts_in_s, ..claim.clone() })).into());
        }
        None
    }
}

impl Coordinator {
    pub(crate) fn on_outlook(&mut self, now: Now, from: NodeId, job: JobId, outlook: Outlook) {
        let gathering = self.gatherings.by_job.get_mut(&job).and_then(|gathering| gathering.nodes.get_mut(&from));
        let (Some((_, known)), Some(state)) = (gathering, self.groups.get_mut(&job.group)) else { return };
        if outlook == Outlook::Never {
            state.note_unfit(from, UnmetRequirement::Refused, now);
        }
        if known.replace(outlook).is_none_or(|before| before.is_ready() != outlook.is_ready()) {
            self.gatherings.look_now();
        }
    }

    /// Advances the claims of all waiting jobs, and starts the rounds that are ready.
    pub(super) fn gather(&mut self, now: Now, own: impl Fn() -> Reservation, view: &View, out: &mut Out) {
        if (self.spanning.is_empty() && self.gatherings.is_empty()) || now.at < self.gatherings.look_at {
            return;
        }
        self.gatherings.look_at = now.at + LOOK_EVERY;
        let (mut before, own) = (std::mem::take(&mut self.gatherings.by_job), own());
        let mut waiting_users = BTreeSet::new();
        for (job, spec) in self.first_spanning(view) {
            let able = self.able_nodes(now, job, spec, &own, view);
            let Some(size) = self.allowed_size(spec, view).filter(|_| !able.is_empty()) else { continue };
            let may_wait = !spec.requirement.is_preemptible() && waiting_users.insert(&spec.user);
            let Some(state) = self.groups.get_mut(&job.group) else { continue };
            let since = state.claiming_since.filter(|(member, _)| *member == job.member);
            let mut since_unix_ms = since.map_or(now.unix_ms, |(_, since)| since);
            state.claiming_since = may_wait.then_some((job.member, since_unix_ms)).or(since);
            // An array has had its turn when its first job has started.
            let tally = &view.groups[&job.group].record.tally;
            if may_wait && tally.running == 0 && tally.ended() == 0 {
                since_unix_ms = claim_time(now, since_unix_ms, job.group.unix_ms(), view);
            }
            let (user, requirement, longest_s) = (spec.user.clone(), spec.requirement.clone(), spec.longest_s());
            let epoch = state.claim.epoch;
            let claim = RoomClaim { job, epoch, since_unix_ms, user, requirement, longest_s, starts_in_s: 0 };
            let mut gathering = before.remove(&job).unwrap_or_default();
            match gathering.step(now, &claim, &able, (size, may_wait), out) {
                Some(nodes) => {
                    state.rounds.insert(job.member, nodes.clone());
                    self.assign(now, job.group, nodes[0], &[job.member], view, out);
                    self.gatherings.look_now();
                }
                None => drop(self.gatherings.by_job.insert(job, gathering)),
            }
        }
        before.into_iter().for_each(|(job, mut gathering)| gathering.release(job, |_| false, out));
    }

    /// The first waiting job of each of the first groups, in the order in which they may claim.
    fn first_spanning<'a>(&self, view: &'a View) -> Vec<(JobId, &'a GroupSpec)> {
        let (mut groups, mut of_user) = (Vec::new(), BTreeMap::new());
        for (class, queue) in self.spanning.classes() {
            let is_spare = class.requirement.is_preemptible();
            groups.extend(queue.groups.keys().take(OF_CLASS_MAX).map(|&group| (is_spare, class.priority, group)));
        }
        groups.sort_unstable();
        let jobs = groups.into_iter().filter_map(|(.., group)| {
            let (member, spec) = (self.groups.get(&group)?.jobs.queued().iter().next()?, view.spec(group)?);
            let place: &mut usize = of_user.entry(&spec.user).or_default();
            *place += 1;
            Some((*place, JobId { group, member }, spec))
        });
        let mut jobs: Vec<_> = jobs.collect();
        jobs.sort_by_key(|&(place, ..)| place);
        jobs.into_iter().take(CHECKED_MAX).map(|(_, job, spec)| (job, spec)).collect()
    }

    /// The number of nodes within the quotas. `None` if that is too few.
    fn allowed_size(&self, spec: &GroupSpec, view: &View) -> Option<NodeCount> {
        let room =
            view.policy.room(&self.ledger_for_quotas(view), &spec.user, &spec.project, &spec.requirement).ok()?;
        let NodeCount { min, max } = spec.node_count();
        let size = NodeCount { min: min.max(1), max: max.min(u32::try_from(room).unwrap_or(u32::MAX)) };
        (size.min <= size.max).then_some(size)
    }

    /// The nodes that could run a rank if they were idle, and of whose kind there are enough, the best first.
    fn able_nodes<'a>(
        &self,
        now: Now,
        job: JobId,
        spec: &GroupSpec,
        own: &Reservation,
        view: &'a View,
    ) -> Vec<AbleNode<'a>> {
        let (mut able, requirement) = (Vec::new(), &spec.requirement);
        for (&node, seen) in view.nodes.iter().filter(|(_, seen)| seen.connected) {
            let used = if node == view.me { own.clone() } else { seen.used() };
            let lacks = view.lacks(node, requirement, &used);
            let is_fit = self.groups.get(&job.group).is_some_and(|it| !it.is_unfit(node, now, self.node_came_at));
            if lacks.iter().all(crate::pull::is_busy)
                && is_fit
                && view.admits(node, &spec.user, requirement)
                && seen.capacity.has_disk_for(spec)
                && view.missing_feature(node, spec).is_none()
            {
                let wastes_gpu = requirement.gpus == 0 && !seen.capacity.gpus.is_empty();
                let load = u64::from(used.cpu_milli) * 4 / u64::from(seen.capacity.cpu_milli.max(1));
                let found = AbleNode { node, kind: seen.capacity.kind(requirement), is_free: lacks.is_empty() };
                let is_worse = (seen.capacity.lacks_namespaces_for(spec), wastes_gpu);
                able.push(((is_worse, load, Reverse(rank(job.group, node))), found));
            }
        }
        able.sort_by_key(|(score, _)| *score);
        let kinds: Vec<NodeKind> = able.iter().map(|(_, it)| it.kind).collect();
        let are_enough = |kind| kinds.iter().filter(|other| **other == kind).count() >= spec.node_count().min as usize;
        able.into_iter().map(|(_, it)| it).filter(|it| are_enough(it.kind)).collect()
    }
}

//! Reserves room for a waiting job. The coordinator claims it on the nodes where it is expected first. A job on several
//! nodes is offered to rank 0 when all of them are ready. A job on one node is placed as usual, because its claims keep
//! the others out. See `docs/design/scheduling.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Coordinator;
use super::claimants::{AbleNode, Claimant, ClaimedNodes};
use crate::backlog::Class;
use crate::capacity::{Reservation, UnmetRequirement};
use crate::core_io::Now;
use crate::id::{GroupId, JobId, NodeId};
use crate::outbox::Out;
use crate::pull::SmallestDemand;
use crate::reserved::Expected;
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
/// A claim moves to another node only if room is expected there in this part of the time. What has idled for it is lost,
/// and a busy node always looks good, because its jobs are young.
const MOVE_DIVISOR: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Gatherings {
    by_job: BTreeMap<JobId, Gathering>,
    look_at: Timestamp,
    /// Of the waiting jobs of all coordinators.
    pub(super) smallest: SmallestDemand,
}

/// The claims of one job, or of a class of jobs on one node.
#[derive(Debug, Default)]
struct Gathering {
    /// That class, and since when it claims.
    class: Option<(Arc<Class>, u64)>,
    /// The claimed nodes, with the time of the first claim and their last reply.
    nodes: BTreeMap<NodeId, (Timestamp, Option<Outlook>)>,
    starts_in_s: u64,
    /// The nodes of its next job, and the time by which timeouts free them, or 0.
    next_start: (Vec<NodeId>, u64),
    renew_at: Timestamp,
    ask_all_at: Option<Timestamp>,
}

/// What the claims of one job may do.
#[derive(Clone, Copy)]
struct ClaimScope {
    size: NodeCount,
    may_wait: bool,
    /// False while other jobs use its quota.
    may_start: bool,
    /// By which jobs that backfill a guess may delay it.
    delay_max: Duration,
}

impl Gatherings {
    /// The nodes that the next job of `group` or of its `class` claims, and the time by which timeouts free them, or 0.
    pub(super) fn expected_start(&self, group: GroupId, class: &Arc<Class>) -> Option<(&[NodeId], u64)> {
        let (_, gathering) = self.by_job.iter().find(|(job, it)| job.group == group || it.is_of(class))?;
        let (nodes, until_unix_ms) = &gathering.next_start;
        (!nodes.is_empty()).then_some((nodes, *until_unix_ms))
    }

    pub(super) fn look_now(&mut self) {
        self.look_at = Timestamp::default();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    /// A job of this class was offered, so it may need fewer nodes.
    pub(super) fn on_assigned(&mut self, class: Option<&Arc<Class>>) {
        if class.is_some_and(|class| self.by_job.values().any(|it| it.is_of(class))) {
            self.look_now();
        }
    }
}

/// Sorts nodes by when they will have room.
fn expected_wait(outlook: Outlook, it: &AbleNode, is_kept: bool) -> (u8, u64) {
    let divisor = if is_kept { MOVE_DIVISOR } else { 1 };
    match outlook {
        Outlook::Free => (0, 0),
        Outlook::Yielded => (1, 0),
        Outlook::Within(seconds) => (2, seconds / divisor),
        Outlook::After(_, seconds) if it.guesses_times => (2, u64::from(seconds) / divisor),
        Outlook::After(claims, jobs) => (3, u64::from(claims) << 32 | u64::from(jobs)),
        Outlook::Never => (4, 0),
    }
}

impl Gathering {
    fn is_of(&self, class: &Arc<Class>) -> bool {
        self.class.as_ref().is_some_and(|(own, _)| own == class)
    }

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
    fn best(&self, now: Now, able: &[AbleNode], min: usize) -> Vec<(Outlook, NodeId)> {
        let mut kinds: BTreeMap<NodeKind, Vec<_>> = BTreeMap::new();
        for (order, it) in able.iter().enumerate() {
            if let Some(&(since, outlook)) = self.nodes.get(&it.node) {
                let outlook = outlook.unwrap_or(Outlook::Never);
                let wait = expected_wait(outlook, it, since + RENEW_EVERY <= now.at);
                kinds.entry(it.kind).or_default().push((wait, since, order, outlook, it.node));
            }
        }
        kinds.values_mut().for_each(|nodes| nodes.sort_unstable());
        let best = kinds.into_values().min_by_key(|nodes| (nodes.len() < min, nodes.get(min - 1).copied()));
        best.into_iter().flatten().map(|(.., outlook, node)| (outlook, node)).collect()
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
        ClaimScope { size, may_wait, may_start, delay_max }: ClaimScope,
        out: &mut Out,
    ) -> Option<Vec<NodeId>> {
        let (min, max) = (size.min as usize, size.max as usize);
        self.release(claim.job, |node| able.iter().any(|it| it.node == node), out);
        let mut told = self.widen(now, able, size, may_wait);
        self.nodes.extend(told.iter().map(|&node| (node, (now.at, None))));
        let best = self.best(now, able, min);
        let ready: Vec<NodeId> = best.iter().filter(|(it, _)| it.is_ready()).map(|&(_, node)| node).take(max).collect();
        let is_pending = self.nodes.values().any(|&(since, outlook)| outlook.is_none() && now.at < since + REPLY_MAX);
        if self.class.is_none() && may_start && (ready.len() == max || (ready.len() >= min && !is_pending)) {
            self.release(claim.job, |node| ready.contains(&node), out);
            return Some(ready);
        }
        if !is_pending {
            let kept = &best[..if may_wait { min.min(best.len()) } else { 0 }];
            self.release(
                claim.job,
                |node| kept.iter().any(|&(outlook, it)| it == node && outlook != Outlook::Never),
                out,
            );
            let bound = |&(outlook, _): &(Outlook, NodeId)| match outlook {
                Outlook::Within(seconds) => Some(Expected { seconds, is_bound: true }.gap_s(delay_max)),
                _ => outlook.is_ready().then_some(0),
            };
            let latest = |nodes: &[_]| nodes.iter().try_fold(0, |latest, it| Some(bound(it)?.max(latest))).unwrap_or(0);
            let gap_s = |it: &(Outlook, NodeId)| match *it {
                (Outlook::After(_, seconds), _) => {
                    Some(Expected { seconds: seconds.into(), is_bound: false }.gap_s(delay_max))
                }
                _ => bound(it),
            };
            self.starts_in_s = kept.iter().try_fold(0, |latest, it| Some(gap_s(it)?.max(latest))).unwrap_or(0);
            let next = &kept[..if self.class.is_some() { kept.len().min(1) } else { kept.len() }];
            let until_unix_ms = match latest(next).saturating_sub(2 * RENEW_EVERY.as_secs()) {
                0 => 0,
                seconds => now.unix_ms.saturating_add(seconds.saturating_mul(1_000)),
            };
            let nodes = next.iter().map(|&(_, node)| node).filter(|node| self.nodes.contains_key(node));
            self.next_start = (nodes.collect(), until_unix_ms);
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
        let Some(gathering) = self.gatherings.by_job.get_mut(&job) else { return };
        let (Some((_, known)), Some(state)) = (gathering.nodes.get_mut(&from), self.groups.get_mut(&job.group)) else {
            return;
        };
        if outlook == Outlook::Never && gathering.class.is_none() {
            state.note_unfit(from, UnmetRequirement::Refused, now);
        }
        if known.replace(outlook).is_none_or(|before| before.is_ready() != outlook.is_ready()) {
            self.gatherings.look_now();
        }
    }

    pub(crate) fn on_smallest_demand(&mut self, smallest: SmallestDemand) {
        self.gatherings.smallest = smallest;
    }

    /// Advances the claims of all waiting jobs, and starts the rounds that are ready.
    pub(super) fn gather(&mut self, now: Now, own: impl Fn() -> Reservation, view: &View, out: &mut Out) {
        let is_empty = self.spanning.is_empty() && self.backlog.is_empty() && self.gatherings.is_empty();
        if is_empty || now.at < self.gatherings.look_at {
            return;
        }
        self.gatherings.look_at = now.at + LOOK_EVERY;
        let mut before = std::mem::take(&mut self.gatherings.by_job);
        let mut claimed = ClaimedNodes::default();
        let own = own();
        for claimant in self.claimants(now, view) {
            let Claimant { job, spec, class } = &claimant;
            // The claims of a class go on when its first group has started.
            let known = before.iter().find(|(key, it)| class.as_ref().map_or(*key == job, |class| it.is_of(class)));
            let known = known.map(|(&key, _)| key);
            let mut able = self.able_nodes(now, &claimant, &own, view);
            let allowed = self.allowed(now, &self.ledger_for_quotas(view), job.group, view);
            let needed = u64::from(spec.node_count().min);
            let head = self.head_of(&claimant).filter(|_| allowed < needed);
            // Without the quota, it claims only nodes that will be free when the quota is.
            let lacks_quota = head.is_some_and(|head| head.has_lent || !head.has_room);
            if head.is_some_and(|head| head.has_lent) {
                able.retain(|it| known.is_some_and(|key| before[&key].nodes.contains_key(&it.node)));
            } else if lacks_quota {
                let filled = self.nodes_filled_under_quota(spec, view);
                able.retain(|it| filled.contains(&it.node));
            }
            let is_needed = class.is_none()
                || known.is_some()
                || able.iter().any(|it| it.can_be_passed)
                || self.idles_quota(now, &claimant, view);
            let size = self.claim_size(&claimant, able.len(), if lacks_quota { needed } else { allowed });
            let Some(size) = size.filter(|_| is_needed && !(lacks_quota && (able.len() as u64) < needed)) else {
                continue;
            };
            let may_wait = !spec.requirement.is_preemptible()
                && (claimed.add(spec, &able) || self.head_of(&claimant).is_some_and(|head| head.is_stand_in));
            if class.is_some() && !may_wait {
                continue;
            }
            let mut gathering = known.and_then(|key| before.remove(&key)).unwrap_or_default();
            if known.is_some_and(|key| key != *job) {
                gathering.renew_at = now.at;
            }
            let Some(claim) = self.claim_of(now, &claimant, &mut gathering, may_wait, view) else { continue };
            let scope = ClaimScope { size, may_wait, may_start: !lacks_quota, delay_max: view.overdue_after };
            match gathering.step(now, &claim, &able, scope, out) {
                Some(nodes) => {
                    self.groups
                        .entry(job.group)
                        .and_modify(|state| drop(state.rounds.insert(job.member, nodes.clone())));
                    self.assign(now, job.group, nodes[0], &[job.member], view, out);
                    self.gatherings.look_now();
                }
                None => drop(self.gatherings.by_job.insert(*job, gathering)),
            }
        }
        before.into_iter().for_each(|(job, mut gathering)| gathering.release(job, |_| false, out));
    }

    fn claim_of(
        &mut self,
        now: Now,
        Claimant { job, spec, class }: &Claimant,
        gathering: &mut Gathering,
        may_wait: bool,
        view: &View,
    ) -> Option<RoomClaim> {
        let state = self.groups.get_mut(&job.group)?;
        let mut since_unix_ms = if let Some(class) = class {
            gathering.class.get_or_insert_with(|| (class.clone(), now.unix_ms)).1
        } else {
            let since = state.claiming_since.filter(|(member, _)| *member == job.member);
            let since_unix_ms = since.map_or(now.unix_ms, |(_, since)| since);
            state.claiming_since = may_wait.then_some((job.member, since_unix_ms)).or(since);
            since_unix_ms
        };
        // An array has had its turn when its first job has started.
        let tally = &view.groups[&job.group].record.tally;
        if may_wait && tally.running == 0 && tally.ended() == 0 {
            since_unix_ms = claim_time(now, since_unix_ms, job.group.unix_ms(), view);
        }
        Some(RoomClaim {
            job: *job,
            epoch: state.claim.epoch,
            since_unix_ms,
            user: spec.user.clone(),
            requirement: spec.requirement.clone(),
            longest_s: spec.longest_s(),
            starts_in_s: 0,
        })
    }
}

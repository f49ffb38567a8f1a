//! Backfill under a quota: when its first waiting job can start, and what will still run then. Later jobs may start if
//! they end before that time, or fit beside all of these (EASY: Lifka, "The ANL/IBM SP scheduling system", 1995).
//!
//! Only timeouts and the sizes of nodes count. By a guess, young jobs are always about to end, and would starve it.

use std::cmp::Reverse;

use super::Coordinator;
use super::quotas::QuotaHead;
use crate::core_io::Now;
use crate::id::NodeId;
use crate::job::GroupSpec;
use crate::people::{Ledger, cost};
use crate::time::millis;
use crate::view::View;

/// The times that workers report for claims are too early by up to this.
const ROUNDING_MS: u64 = 4_000;

/// The time before the first waiting job under a quota starts.
#[derive(Clone, Debug)]
pub(super) struct QuotaGap {
    /// 0 if timeouts do not bound it.
    pub(super) until_unix_ms: u64,
    /// The jobs that may still run at its end.
    pub(super) staying: Ledger,
    /// Whether the job waits for nodes that it claims. Otherwise it waits for the quota.
    pub(super) is_before_claim: bool,
}

/// A job that was offered or runs. For one on several nodes, `node` has rank 0.
struct QuotaHolder<'a> {
    spec: &'a GroupSpec,
    node: NodeId,
    /// `u64::MAX` without a timeout.
    end_unix_ms: u64,
}

impl Coordinator {
    /// `None` if the start of `head` cannot be foreseen. `known` is the last result for it.
    pub(super) fn gap_before(
        &self,
        now: Now,
        head: &QuotaHead,
        known: Option<&QuotaGap>,
        ledger: &Ledger,
        view: &View,
    ) -> Option<QuotaGap> {
        let first = view.spec(head.group)?;
        let claimed =
            self.gatherings.expected_start(head.group, &head.class).filter(|_| head.has_room || head.has_lent);
        if head.has_room && claimed.is_none() {
            return None;
        }
        let mut holders = self.quota_holders(now, first, view);
        holders.sort_by_key(|holder| holder.end_unix_ms);
        let (nodes, bound) = match claimed {
            Some(claimed) => claimed,
            None => (&[][..], time_of_room(first, &holders, ledger, view)?),
        };
        // While the job lacks the quota, later jobs must not move its start. Small changes would only cause messages.
        let known = known.filter(|known| known.is_before_claim == claimed.is_some()).map(|known| known.until_unix_ms);
        let is_kept = |known: &u64| *known <= bound && (!head.has_room || bound - known < ROUNDING_MS);
        let until_unix_ms = known.filter(is_kept).unwrap_or(bound);
        let gone_at = until_unix_ms.saturating_add(if claimed.is_some() { ROUNDING_MS } else { 0 });
        let (ended, later) = holders.split_at(holders.partition_point(|holder| holder.end_unix_ms <= gone_at));
        let in_the_way = nodes.iter().flat_map(|&node| in_the_way(first, node, later, view));
        let mut staying = ledger.clone();
        ended.iter().chain(in_the_way).for_each(|holder| staying.change(holder.spec, -1, 0));
        Some(QuotaGap { until_unix_ms, staying, is_before_claim: claimed.is_some() })
    }

    /// The nodes where one job under a quota of `first` has all GPUs. A claim there keeps nothing idle. Without one, other
    /// users would refill the node before the quota is known to have room.
    pub(super) fn nodes_filled_under_quota(&self, first: &GroupSpec, view: &View) -> Vec<NodeId> {
        let mut filled = Vec::new();
        for group in self.active.iter().filter(|_| first.requirement.gpus > 0) {
            let spec = view.spec(*group).filter(|spec| view.policy.shared_quota(first, spec).is_some());
            let Some(gpus) = spec.map(|spec| spec.requirement.gpu_milli()) else { continue };
            let is_filled =
                |node: &&NodeId| view.nodes.get(node).is_some_and(|it| it.capacity.gpus.len() as u64 * 1_000 == gpus);
            let state = &self.groups[group];
            for (member, assignment) in state.jobs.assignments() {
                let nodes = state.rounds.get(member).map_or(std::slice::from_ref(&assignment.worker), Vec::as_slice);
                filled.extend(nodes.iter().filter(is_filled));
            }
        }
        filled
    }

    /// The jobs that count in a quota of `first`.
    fn quota_holders<'a>(&self, now: Now, first: &GroupSpec, view: &'a View) -> Vec<QuotaHolder<'a>> {
        let mut holders = Vec::new();
        for group in &self.active {
            let spec = view.spec(*group).filter(|spec| view.policy.shared_quota(first, spec).is_some());
            let Some((spec, live)) = spec.zip(view.groups.get(group)) else { continue };
            for (member, assignment) in self.groups[group].jobs.assignments() {
                let job = live.jobs.get(member);
                let started = job.and_then(|job| job.attempts.get(job.running().next()?)?.started_unix_ms);
                let since = started.unwrap_or_else(|| now.unix_ms.saturating_sub(millis(now.at - assignment.since)));
                let longest_s = match live.record.edited_timeout_s(job).unwrap_or(spec.timeout_s) {
                    0 => u64::MAX,
                    timeout_s => timeout_s.saturating_add(spec.options.grace().as_secs()),
                };
                let end_unix_ms = since.saturating_add(longest_s.saturating_mul(1_000));
                holders.push(QuotaHolder { spec, node: assignment.worker, end_unix_ms });
            }
        }
        holders
    }
}

/// When the timeouts of `holders`, which are sorted by them, have made room for `first` in its quotas.
fn time_of_room(first: &GroupSpec, holders: &[QuotaHolder], ledger: &Ledger, view: &View) -> Option<u64> {
    let needed = first.whole_requirement();
    let mut ledger = ledger.clone();
    let last = holders.iter().take_while(|holder| holder.end_unix_ms < u64::MAX).find(|holder| {
        ledger.change(holder.spec, -1, 0);
        view.policy.room(&ledger, &first.user, &first.project, &needed).is_ok()
    });
    last.map(|holder| holder.end_unix_ms)
}

/// The `holders` that must have ended when `first` starts on `node`, even if the largest ones stay.
fn in_the_way<'a>(
    first: &GroupSpec,
    node: NodeId,
    holders: &'a [QuotaHolder<'a>],
    view: &View,
) -> Vec<&'a QuotaHolder<'a>> {
    let Some(capacity) = view.nodes.get(&node).map(|seen| &seen.capacity) else { return Vec::new() };
    let mut gpu_milli = (capacity.gpus.len() as u64 * 1_000).saturating_sub(first.requirement.gpu_milli());
    let mut cpu_milli = capacity.cpu_milli.saturating_sub(capacity.taken_by(&first.requirement).0);
    let mut there = Vec::from_iter(holders.iter().filter(|holder| holder.node == node));
    there.sort_by_key(|holder| Reverse(cost(&holder.spec.requirement)));
    there.retain(|QuotaHolder { spec: GroupSpec { requirement, .. }, .. }| {
        let stays = requirement.gpu_milli() <= gpu_milli && requirement.cpu_milli <= cpu_milli;
        if stays {
            gpu_milli -= requirement.gpu_milli();
            cpu_milli -= requirement.cpu_milli;
        }
        !stays
    });
    there
}

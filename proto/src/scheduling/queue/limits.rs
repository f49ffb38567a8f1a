//! Quotas and the limits of arrays in the forecast: the first gap under them into which a job fits.

use std::collections::BTreeMap;

use super::{Basis, Moment};
use crate::id::GroupId;
use crate::job::GroupSpec;
use crate::people::Holder;
use crate::sweep::Definition;
use crate::view::View;

/// The `bool` says whether it limits GPUs, and not CPUs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LimitKey {
    User(String, bool),
    Project(String, bool),
    Array(GroupId),
}

/// The jobs under one limit.
struct LimitUse {
    max: u64,
    /// By the milliseconds from now: the change of the use, and what its time rests on.
    changes: BTreeMap<u64, (i128, Basis)>,
}

/// What one job needs of a limit to start, and what it then takes. A job on several nodes counts with the most.
#[derive(Clone, Copy)]
struct LimitAmount {
    needed: u64,
    taken: u64,
}

#[derive(Default)]
pub(super) struct PlannedLimits {
    all: BTreeMap<LimitKey, LimitUse>,
    of_group: BTreeMap<GroupId, Vec<(LimitKey, LimitAmount)>>,
}

impl LimitUse {
    fn first_gap(&self, needed: u64, mut start: Moment, longest_ms: u64) -> Moment {
        let is_full = |used: i128| used + i128::from(needed) > self.max.into();
        let mut used = 0;
        for (&in_ms, &(change, basis)) in &self.changes {
            if start.in_ms < in_ms && is_full(used) {
                start = start.and(Moment { in_ms, basis });
            } else if in_ms.saturating_sub(start.in_ms) >= longest_ms {
                return start;
            }
            used += change;
        }
        if is_full(used) { Moment::NEVER } else { start }
    }

    fn change(&mut self, at: Moment, amount: i128) {
        let (sum, basis) = self.changes.entry(at.in_ms).or_insert((0, at.basis));
        *sum += amount;
        *basis = at.basis.max(*basis);
    }
}

impl PlannedLimits {
    /// The first time from `from` on at which the limits allow a further job of `group` until its timeout.
    pub(super) fn open_from(&mut self, view: &View, group: GroupId, spec: &GroupSpec, mut from: Moment) -> Moment {
        let longest_ms = spec.longest_s().map_or(u64::MAX, |seconds| seconds.saturating_mul(1_000));
        loop {
            let before = from;
            self.each(view, group, spec, |limit, amount| from = limit.first_gap(amount.needed, from, longest_ms));
            if from.in_ms == before.in_ms {
                return from;
            }
        }
    }

    /// Counts a job of `group` from `start_ms` until `end`.
    pub(super) fn take(&mut self, view: &View, group: GroupId, spec: &GroupSpec, start_ms: u64, end: Moment) {
        self.each(view, group, spec, |limit, amount| {
            limit.change(Moment { in_ms: start_ms, ..Moment::NOW }, amount.taken.into());
            if end.in_ms < u64::MAX {
                // A job that is overdue still counts now.
                limit.change(Moment { in_ms: end.in_ms.max(start_ms + 1), ..end }, -i128::from(amount.taken));
            }
        });
    }

    fn each(
        &mut self,
        view: &View,
        group: GroupId,
        spec: &GroupSpec,
        mut visit: impl FnMut(&mut LimitUse, LimitAmount),
    ) {
        let all = &mut self.all;
        let of_group = self.of_group.entry(group).or_insert_with(|| {
            let limits = limits_of(view, group, spec).into_iter().map(|(key, max, amount)| {
                all.entry(key.clone()).or_insert(LimitUse { max, changes: BTreeMap::new() });
                (key, amount)
            });
            limits.collect()
        });
        for (key, amount) in of_group {
            if let Some(limit) = all.get_mut(key) {
                visit(limit, *amount);
            }
        }
    }
}

/// The limits of a group with their sizes, and what one of its jobs takes of them.
fn limits_of(view: &View, group: GroupId, spec: &GroupSpec) -> Vec<(LimitKey, u64, LimitAmount)> {
    let record = view.groups.get(&group).map(|live| &live.record);
    let of_sweep = || Definition::of(spec).filter(|_| record.is_some_and(|it| it.edited_limit().is_none()));
    let at_a_time = record.and_then(|it| it.array_limit()).or_else(|| of_sweep()?.max_concurrent);
    let one = LimitAmount { needed: 1, taken: 1 };
    let mut limits = Vec::from_iter(at_a_time.map(|jobs| (LimitKey::Array(group), u64::from(jobs), one)));
    let each = &spec.requirement;
    let nodes = spec.node_count();
    for (holder, quota) in view.policy.quotas_of(&spec.user, &spec.project) {
        let gpus = (true, quota.gpus.map(|gpus| gpus.saturating_mul(1_000)), each.gpu_milli());
        for (is_of_gpus, max, amount) in [gpus, (false, quota.cpu_milli, each.cpu_milli.into())] {
            let key = match holder.clone() {
                Holder::User(name) => LimitKey::User(name, is_of_gpus),
                Holder::Project(name) => LimitKey::Project(name, is_of_gpus),
            };
            let [needed, taken] = [nodes.min, nodes.max].map(|count| amount.saturating_mul(count.into()));
            let max = max.filter(|_| amount > 0 && !each.is_preemptible());
            limits.extend(max.map(|max| (key, max, LimitAmount { needed, taken })));
        }
    }
    limits
}

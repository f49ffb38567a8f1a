//! The quotas of users and projects in a plan. Each is a timeline of CPUs and GPUs.

use std::collections::BTreeMap;

use proto::cluster::reserved::KeptQuota;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::id::GroupId;
use proto::model::job::GroupSpec;
use proto::people::Policy;

use super::WaitingGroup;
use super::timeline::{Amounts, CPUS, GPUS, GapTimes, HeldAmounts, JobEnd, Timeline};

/// Maximum number of groups in the notes for other nodes.
const NOTED_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaKey<'a> {
    User(&'a str),
    Project(&'a str),
}

struct QuotaRow {
    timeline: Timeline,
    /// The first group for which room is kept.
    kept_for: Option<GroupId>,
}

pub(super) struct QuotaRows<'a> {
    policy: &'a Policy,
    rows: BTreeMap<QuotaKey<'a>, QuotaRow>,
    /// The groups that fit into their quotas now, but could delay another one.
    pub(super) kept: Vec<KeptQuota>,
}

fn need(spec: &GroupSpec, nodes: u32) -> Amounts {
    let mut need = Amounts::default();
    need[CPUS] = u64::from(spec.requirement.cpu_milli) * u64::from(nodes);
    need[GPUS] = spec.requirement.gpu_milli() * u64::from(nodes);
    need
}

impl<'a> QuotaRows<'a> {
    pub(super) fn new(policy: &'a Policy) -> Self {
        Self { policy, rows: BTreeMap::new(), kept: Vec::new() }
    }

    /// Calls `visit` for each quota in which the jobs of `spec` count.
    fn each(&mut self, spec: &'a GroupSpec, mut visit: impl FnMut(&mut QuotaRow)) {
        if !self.policy.limits(spec) {
            return;
        }
        let of_user = self.policy.users.get(&spec.user).map(|user| (QuotaKey::User(&spec.user), &user.quota));
        let of_project = self.policy.quotas.get(&spec.project).map(|quota| (QuotaKey::Project(&spec.project), quota));
        for (key, quota) in of_user.into_iter().chain(of_project) {
            visit(self.rows.entry(key).or_insert_with(|| {
                let mut limit = Amounts::default();
                limit[CPUS] = quota.cpu_milli.unwrap_or(u64::MAX);
                limit[GPUS] = quota.gpus.map_or(u64::MAX, |gpus| gpus.saturating_mul(1_000));
                QuotaRow { timeline: Timeline::new(limit), kept_for: None }
            }));
        }
    }

    /// Counts a job from now on. An elastic job counts with the most nodes, as it does in the ledger.
    pub(super) fn add(&mut self, spec: &'a GroupSpec, end: JobEnd, started_unix_ms: u64) {
        let held = HeldAmounts { amounts: need(spec, spec.node_count().max), end, started_unix_ms };
        self.each(spec, |row| _ = row.timeline.hold(held));
    }

    pub(super) fn keep(&mut self, job: &WaitingGroup<'a>, times: GapTimes) {
        if is_injected(InjectedBug::NoQuotaTurn) {
            return;
        }
        self.each(job.spec, |row| {
            row.timeline.keep(&need(job.spec, job.spec.node_count().min), times);
            row.kept_for.get_or_insert(job.group);
        });
    }

    /// The largest number of nodes on which the quotas let the job start now.
    pub(super) fn nodes_allowed(&mut self, job: &WaitingGroup<'a>, end: JobEnd, now_unix_ms: u64) -> Option<u32> {
        let spec = job.spec;
        let size = spec.node_count();
        let mut allowed = Some(size.max);
        let mut kept: Option<KeptQuota> = None;
        let mut has_room = true;
        self.each(spec, |row| {
            let timeline = &row.timeline;
            let fits = |nodes: &u32| timeline.fits(&need(spec, *nodes)) && timeline.admits(&need(spec, *nodes), end);
            allowed = allowed.min((size.min..=size.max).take_while(fits).last());
            has_room &= timeline.fits(&need(spec, size.min));
            let until = timeline.timeout_for(&need(spec, size.min)).map(|ms| now_unix_ms.saturating_add(ms));
            if let Some((first, until_unix_ms)) = row.kept_for.zip(until)
                && kept.is_none_or(|other| until_unix_ms < other.until_unix_ms)
            {
                // Each change of the notes is sent to all nodes, so the time has whole seconds.
                kept = Some(KeptQuota { waiting: job.group, first, until_unix_ms: until_unix_ms / 1_000 * 1_000 });
            }
        });
        if allowed.is_none() && has_room && self.kept.len() < NOTED_MAX {
            self.kept.extend(kept);
        }
        allowed
    }

    /// When all its quotas have room for the job, and whether those that lack it have some that no job has claimed.
    pub(super) fn gap(&mut self, spec: &'a GroupSpec, backfilled_unix_ms: u64) -> Option<(GapTimes, bool)> {
        let need = need(spec, spec.node_count().min);
        let (mut times, mut has_unclaimed) = (Some(GapTimes::default()), true);
        self.each(spec, |row| {
            times = times.zip(row.timeline.gap(&need, backfilled_unix_ms)).map(|(all, own)| all.and(own));
            let unclaimed = row.timeline.unclaimed();
            has_unclaimed &= [CPUS, GPUS].into_iter().all(|at| need[at] == 0 || unclaimed[at] > 0);
        });
        Some((times?, has_unclaimed))
    }
}

//! Why a quota makes a job wait. All nodes give the same reason, because the coordinator sends them its notes.

use std::sync::Arc;

use proto::cluster::reserved::QueueNotes;
use proto::model::id::{GroupId, JobId};
use proto::model::job::GroupSpec;
use proto::people::{Holder, QuotaReached};

use crate::cluster::view::View;

/// A suggested timeout leaves a quarter of the time for typing it, and at most this.
const MARGIN_MAX_S: u64 = 600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaWait {
    /// The job needs more than the whole quota, which was lowered after its submission.
    TooSmall(QuotaReached),
    /// With a running job that counts in the quota with more nodes than it has.
    InUse(QuotaReached, Option<(GroupId, Arc<GroupSpec>)>),
    /// The job fits into the quota, but could delay the job `first`, unless it gets `timeout_s`.
    Kept { holder: Holder, first: (GroupId, Arc<GroupSpec>), timeout_s: Option<u64> },
}

/// The notes of the coordinator of `group`.
fn notes_about(group: GroupId, view: &View) -> Option<&QueueNotes> {
    Some(&view.nodes.get(&view.groups.get(&group)?.record.claim?.coordinator)?.notes)
}

fn with_spec(group: GroupId, view: &View) -> Option<(GroupId, Arc<GroupSpec>)> {
    Some((group, view.groups.get(&group)?.record.submitted.as_ref()?.spec.clone()))
}

/// Whether a running job counts in a quota with more nodes than it has.
fn has_fewer_nodes(job: JobId, view: &View) -> bool {
    let spec = view.spec(job.group).filter(|spec| spec.options.nodes.is_some() && view.policy.limits(spec));
    let record = view.groups.get(&job.group).and_then(|live| live.jobs.get(&job.member));
    spec.zip(record).is_some_and(|(spec, record)| {
        record.attempts.values().filter(|attempt| attempt.is_running()).count() < spec.node_count().max as usize
    })
}

impl QuotaWait {
    /// The reason of a group for which `reached` has no room now.
    pub(super) fn reached(reached: QuotaReached, group: GroupId, view: &View) -> Self {
        if let Some(Err(too_small)) = view.spec(group).map(|spec| view.policy.check_size(spec)) {
            return Self::TooSmall(too_small);
        }
        let elastic = view.running.iter().filter(|&&job| has_fewer_nodes(job, view));
        let elastic = elastic.filter_map(|job| with_spec(job.group, view)).find(|(_, spec)| match &reached.holder {
            Holder::User(name) => spec.user == *name,
            Holder::Project(name) => spec.project == *name,
        });
        Self::InUse(reached, elastic)
    }

    /// The reason of a group whose quotas have room. `None` if it may use it.
    pub(super) fn kept(now_unix_ms: u64, group: GroupId, view: &View) -> Option<Self> {
        let spec = view.spec(group)?;
        let is_alike = |other: &GroupSpec| {
            (&other.user, &other.project, other.priority) == (&spec.user, &spec.project, spec.priority)
                && other.requirement == spec.requirement
                && spec.options.nodes.is_none()
        };
        let kept = notes_about(group, view)?.kept_quotas.iter().find(|kept| {
            kept.waiting == group
                || (view.spec(kept.waiting).is_some_and(is_alike)
                    && view.is_first(kept.waiting) == view.is_first(group))
        });
        let kept = kept.filter(|kept| kept.first != group && !spec.ends_before(now_unix_ms, kept.until_unix_ms))?;
        let first = with_spec(kept.first, view)?;
        let timeout_s = timeout_within(spec, kept.until_unix_ms.saturating_sub(now_unix_ms) / 1_000);
        Some(Self::Kept { holder: view.policy.shared_quota(&first.1, spec)?, first, timeout_s })
    }
}

/// A timeout with which a job of `spec` ends within `left_s`. Above two minutes, it has whole minutes.
pub(super) fn timeout_within(spec: &GroupSpec, left_s: u64) -> Option<u64> {
    let longest_s = left_s.saturating_sub(spec.options.grace().as_secs());
    let timeout_s = longest_s - longest_s.div_ceil(4).min(MARGIN_MAX_S);
    Some(if timeout_s > 120 { timeout_s / 60 * 60 } else { timeout_s }).filter(|&seconds| seconds > 0)
}

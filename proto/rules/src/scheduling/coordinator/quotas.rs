//! How many jobs of a group the quotas allow now. One node coordinates all groups under quotas, so it knows all their
//! offers. The plan decides whose turn it is under a quota, and pulled jobs leave what it keeps.

use proto::model::id::GroupId;
use proto::people::{Ledger, QuotaReached};

use super::Coordinator;
use crate::cluster::view::View;

impl Coordinator {
    /// What all users and projects use. The log says it for the groups of other coordinators. For its own groups, this
    /// node also knows the jobs that have not started yet.
    pub(super) fn ledger(&self, view: &View) -> Ledger {
        let mut ledger = view.ledger.clone();
        for group in &self.active {
            let Some((spec, live)) = view.spec(*group).zip(view.groups.get(group)) else { continue };
            let assigned = i64::try_from(self.groups[group].jobs.assignments().len()).unwrap_or(i64::MAX);
            ledger.change(spec, assigned - i64::from(live.record.tally.running), 0);
        }
        ledger
    }

    /// Like [`Self::ledger`], but empty if no quota needs it.
    pub(super) fn ledger_for_quotas(&self, view: &View) -> Ledger {
        if view.policy.limits_running() { self.ledger(view) } else { Ledger::default() }
    }

    /// The number of further jobs of `group` for which the quotas have room.
    pub(crate) fn quota_room(&self, group: GroupId, view: &View) -> Result<u64, QuotaReached> {
        match view.spec(group).filter(|spec| view.policy.limits(spec)) {
            Some(spec) => view.policy.room(&self.ledger(view), &spec.user, &spec.project, &spec.whole_requirement()),
            None => Ok(u64::MAX),
        }
    }

    /// The number of further jobs of `group` that this node may offer beside the plan.
    pub(super) fn allowed(&self, ledger: &Ledger, group: GroupId, view: &View) -> u64 {
        let Some(spec) = view.spec(group).filter(|spec| view.policy.limits(spec)) else { return u64::MAX };
        if self.planning.is_held || view.is_quota_elsewhere(group) {
            return 0;
        }
        let mut ledger = ledger.clone();
        for &kept in self.planning.kept.iter().filter(|&&kept| self.class_of(kept) != self.class_of(group)) {
            view.spec(kept).into_iter().for_each(|first| ledger.change(first, 1, 0));
        }
        view.policy.room(&ledger, &spec.user, &spec.project, &spec.requirement).unwrap_or(0)
    }
}

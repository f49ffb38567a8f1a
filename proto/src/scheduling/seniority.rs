//! Lets waiting raise the claim of a large job. Fair share alone lets the small jobs of other users pass it for days.

use crate::capacity::{Requirement, Reservation, UnmetRequirement};
use crate::core_io::Now;
use crate::message::Demand;
use crate::view::View;

/// An overdue job passes no user who has less than this part of what its own user has. So a long queue of large jobs
/// shuts nobody out.
const SHARE_DIVISOR: u64 = 8;
/// A job on several nodes gains at most this multiple of [`View::overdue_after`] on the claims of others.
const HEAD_START_MAX: u64 = 6;

/// The share of a job's user, and since when the job waits.
#[derive(Clone, Copy)]
pub(crate) struct Seniority {
    pub(crate) share: u64,
    since_unix_ms: u64,
    is_overdue: bool,
}

impl Seniority {
    pub(crate) fn new(now: Now, user: &str, since_unix_ms: u64, view: &View) -> Self {
        let share = view.policy.share(user, view.ledger.users.get(user).map_or(0, |usage| usage.cost(false)));
        Self { share, since_unix_ms, is_overdue: is_overdue(now, since_unix_ms, view) }
    }

    /// Whether this large job comes before `other` because of its age.
    pub(crate) fn passes(self, other: Self) -> bool {
        self.is_overdue && self.since_unix_ms < other.since_unix_ms && self.share / SHARE_DIVISOR <= other.share
    }
}

fn is_overdue(now: Now, since_unix_ms: u64, view: &View) -> bool {
    now.unix_ms.saturating_sub(since_unix_ms) / 1_000 >= view.overdue_after.as_secs()
}

/// The time that orders the claims of jobs on several nodes. An overdue job counts from its submission.
pub(crate) fn claim_time(now: Now, claiming_unix_ms: u64, submitted_unix_ms: u64, view: &View) -> u64 {
    let earliest = claiming_unix_ms.saturating_sub(HEAD_START_MAX * view.overdue_after.as_secs() * 1_000);
    if is_overdue(now, submitted_unix_ms, view) { submitted_unix_ms.max(earliest) } else { claiming_unix_ms }
}

/// The largest part that a job takes of this node's CPUs, memory or GPUs, in millionths. `None` if it cannot run here.
pub(crate) fn part_of_node(requirement: &Requirement, view: &View) -> Option<u128> {
    let node = &view.nodes.get(&view.me)?.capacity;
    let never = node.lacks(requirement, &Reservation::default());
    let (cpu_milli, memory) = never.iter().all(UnmetRequirement::is_passing).then(|| node.taken_by(requirement))?;
    let gpus = (requirement.gpu_milli(), node.gpus.len() as u64 * 1_000);
    let parts = [(cpu_milli.into(), node.cpu_milli.into()), (memory.0, node.memory.0), gpus];
    parts.into_iter().filter_map(|(taken, all)| (u128::from(taken) * 1_000_000).checked_div(all.into())).max()
}

/// Moves the overdue large jobs forward in the order of fair share. A job is large if it takes at least one and a half
/// times as much as the smallest one that waits.
pub(crate) fn advance_overdue<'a, T>(now: Now, order: &mut [T], demand: impl Fn(&T) -> &'a Demand, view: &View) {
    if !order.iter().any(|it| is_overdue(now, demand(it).submitted_unix_ms, view)) {
        return;
    }
    let regular = order.partition_point(|it| !demand(it).requirement.is_preemptible());
    let size = |it: &T| part_of_node(&demand(it).requirement, view);
    let smallest = order[..regular].iter().filter_map(size).min().unwrap_or(0);
    let seniority = |demand: &Demand| Seniority::new(now, &demand.user, demand.submitted_unix_ms, view);
    for at in 1..regular {
        let large = demand(&order[at]);
        if size(&order[at]).is_some_and(|size| 2 * size >= 3 * smallest) {
            let own = seniority(large);
            let stays =
                |it: &Demand| !own.passes(seniority(it)) || (it.user == large.user && it.priority > large.priority);
            let to = order[..at].iter().rposition(|it| stays(demand(it))).map_or(0, |before| before + 1);
            order[to..=at].rotate_right(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::GroupSpec;
    use crate::test_support::{at, group, spec, view};

    const HOUR: u64 = 3_600_000;

    #[test]
    fn an_overdue_large_job_passes_younger_ones_within_limits() {
        let demand = |user: &str, cpu_milli, priority, ms| {
            let (GroupSpec { requirement, project, .. }, user) = (spec(cpu_milli), user.to_owned());
            Demand {
                group: group(1),
                waiting: 1,
                requirement,
                user,
                project,
                priority,
                submitted_unix_ms: at(ms).unix_ms,
            }
        };
        for (case, hours, running, other, passes) in [
            ("overdue", 9, 8, demand("bob", 1_000, 9, 2), true),
            ("young", 7, 8, demand("bob", 1_000, 0, 2), false),
            ("far more than the other user", 9, 9, demand("bob", 1_000, 0, 2), false),
            ("equal sizes", 9, 8, demand("bob", 4_000, 0, 2), false),
            ("the other is older", 9, 8, demand("bob", 1_000, 0, 0), false),
            ("own priority", 9, 8, demand("ada", 1_000, 1, 2), false),
        ] {
            let (mut view, large) = (view(&[]), demand("ada", 4_000, 0, 1));
            view.ledger.change(&spec(1_000), running, 0);
            view.ledger.change(&GroupSpec { user: "bob".to_owned(), ..spec(1_000) }, 1, 0);
            let mut order = [&other, &large];
            advance_overdue(at(hours * HOUR), &mut order, |it| *it, &view);
            assert_eq!(order[0] == &large, passes, "{case}");
        }
    }

    #[test]
    fn an_overdue_claim_gains_at_most_two_days() {
        let time = |hours| claim_time(at(hours * HOUR), hours * HOUR, 0, &view(&[])) / HOUR;
        assert_eq!([7, 9, 100].map(time), [7, 0, 52]);
    }
}

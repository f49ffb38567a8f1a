//! Lets waiting raise the claim of a job. Fair share alone lets the small jobs of other users pass a large one for
//! days, and age alone lets every job wait for all older arrays.

use crate::core_io::Now;
use crate::id::GroupId;
use crate::view::View;

/// An overdue job passes no user who has less than this part of what its own user has. So a long queue of large jobs
/// shuts nobody out.
const SHARE_DIVISOR: u64 = 8;
/// A job gains at most this multiple of [`View::overdue_after`] on the claims of others.
const HEAD_START_MAX: u64 = 6;
/// An array that has begun yields to the overdue jobs that were submitted within this multiple of that time after it.
const YIELD_MAX: u64 = 21;

/// The share of a job's user, and since when the job waits.
#[derive(Clone, Copy)]
pub(crate) struct Seniority {
    pub(crate) share: u64,
    since_unix_ms: u64,
    pub(crate) is_overdue: bool,
}

impl Seniority {
    pub(crate) fn new(now: Now, user: &str, since_unix_ms: u64, view: &View) -> Self {
        let share = view.share_of(now.unix_ms, &view.ledger, user, false);
        Self { share, since_unix_ms, is_overdue: is_overdue(now, since_unix_ms, view) }
    }

    /// A small job counts as younger beside a large one under its quota, which would otherwise wait until all older
    /// arrays have run. The head start has a limit, or a steady supply of large jobs would starve it.
    pub(crate) fn of_small_job(self, view: &View) -> Self {
        Self { since_unix_ms: self.since_unix_ms.saturating_add(head_start_ms(view) / 2), ..self }
    }

    /// Whether this large job comes before `other` because of its age.
    pub(crate) fn passes(self, other: Self) -> bool {
        self.is_overdue && self.since_unix_ms < other.since_unix_ms && self.share / SHARE_DIVISOR <= other.share
    }
}

fn head_start_ms(view: &View) -> u64 {
    HEAD_START_MAX * view.overdue_after.as_secs() * 1_000
}

fn is_overdue(now: Now, since_unix_ms: u64, view: &View) -> bool {
    now.unix_ms.saturating_sub(since_unix_ms) / 1_000 >= view.overdue_after.as_secs()
}

/// The time that orders the waiting groups of a user. An array counts from its last start, so it takes turns with later
/// jobs, but only with those that are overdue. That has a limit, or a steady supply of them would never let it end.
pub(crate) fn waiting_since(now_unix_ms: u64, group: GroupId, last_start_unix_ms: u64, view: &View) -> u64 {
    let overdue_ms = view.overdue_after.as_secs() * 1_000;
    let since_unix_ms = last_start_unix_ms.min(now_unix_ms.saturating_sub(overdue_ms));
    since_unix_ms.clamp(group.unix_ms(), group.unix_ms() + YIELD_MAX * overdue_ms)
}

/// The time that orders claims. An overdue job counts from its submission.
pub(crate) fn claim_time(now: Now, claiming_unix_ms: u64, submitted_unix_ms: u64, view: &View) -> u64 {
    let earliest = claiming_unix_ms.saturating_sub(head_start_ms(view));
    if is_overdue(now, submitted_unix_ms, view) { submitted_unix_ms.max(earliest) } else { claiming_unix_ms }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::GroupSpec;
    use crate::test_support::{at, spec, view};

    const HOUR: u64 = 3_600_000;

    #[test]
    fn an_overdue_large_job_passes_younger_ones_within_limits() {
        for (case, hours, running, other_ms, passes) in [
            ("overdue", 9, 8, 2, true),
            ("young", 7, 8, 2, false),
            ("far more than the other user", 9, 9, 2, false),
            ("the other is older", 9, 8, 0, false),
        ] {
            let mut view = view(&[]);
            view.ledger.change(&spec(1_000), running, 0);
            view.ledger.change(&GroupSpec { user: "bob".to_owned(), ..spec(1_000) }, 1, 0);
            let of = |user, ms| Seniority::new(at(hours * HOUR), user, at(ms).unix_ms, &view);
            assert_eq!(of("ada", 1).passes(of("bob", other_ms)), passes, "{case}");
        }
    }

    #[test]
    fn it_passes_a_small_job_that_is_up_to_a_day_older() {
        let (now, view) = (at(200 * HOUR), view(&[]));
        let waiting = |hours: u64| Seniority::new(now, "ada", now.unix_ms - hours * HOUR, &view);
        assert_eq!([32, 34].map(|hours| waiting(9).passes(waiting(hours).of_small_job(&view))), [true, false]);
    }

    #[test]
    fn an_array_takes_turns_with_the_overdue_jobs_of_the_next_week() {
        let array = GroupId::v7(0, [0; 10]);
        let since = |(now, last_start)| waiting_since(now * HOUR, array, last_start * HOUR, &view(&[])) / HOUR;
        assert_eq!([(100, 0), (7, 6), (9, 9), (100, 99), (100, 20), (400, 390)].map(since), [0, 0, 1, 92, 20, 168]);
    }

    #[test]
    fn an_overdue_claim_gains_at_most_two_days() {
        let time = |hours| claim_time(at(hours * HOUR), hours * HOUR, 0, &view(&[])) / HOUR;
        assert_eq!([7, 9, 100].map(time), [7, 0, 52]);
    }
}

//! I16: only a preemptible job gives way, and only to one that is not preemptible. So jobs cannot displace each other in
//! a circle. That this uses no retry is I8. Injected bugs: `preempt-any-job`, `preempt-in-circles`.

use proto::{GroupSpec, JobId};

use super::Violation;

/// Checks a host that stops `victim` to make room for `winner`.
pub(crate) fn check(at: usize, victim: (JobId, &GroupSpec), winner: (JobId, &GroupSpec)) -> Result<(), Violation> {
    let why = match (victim.1.requirement.is_preemptible(), winner.1.requirement.is_preemptible()) {
        (true, false) => return Ok(()),
        (false, _) => "the first is not preemptible",
        (true, true) => "both are preemptible",
    };
    Err(Violation::new("I16", format!("host {at} stops {} for {}, but {why}", victim.0, winner.0)))
}

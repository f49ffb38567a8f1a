//! The invariants of the simulation, with one file each. Most are checked after every step, and some at the end.
//! I19 is in [`super::years`], which has its own world. I20 belongs to `overload.rs`, I21 to I23 to `long_work.rs`,
//! I26 to I28 and I30 to I33 to `week/`, and I34 to `hanging_disk.rs`.

mod checkpoints;
pub(crate) mod endings;
mod i10_sweeps;
pub(crate) mod i11_services;
pub(crate) mod i12_versions;
pub(crate) mod i13_schedules;
pub(crate) mod i14_protocol;
pub(crate) mod i15_holds;
pub(crate) mod i16_preemption;
mod i17_rounds;
pub(crate) mod i18_temporary;
mod i1_accepted;
pub(crate) mod i29_changes;
mod i2_outcome;
mod i3_capacity;
mod i4_merge;
mod i5_progress;
mod i6_stop;
mod i7_log;
mod i8_faults;
mod i9_copies;
pub(crate) mod limits;
mod once;

use std::fmt;

pub(crate) use i5_progress::settled;

use super::coverage::Coverage;
use super::host::Host;
use super::plan::Plan;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// `I1` to `I34`, `once`, `checkpoints`, `endings`, `limits`, or `core` if a check in the core itself panicked.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
}

/// All checks with their state.
#[derive(Debug)]
pub(crate) struct Checks {
    pub(crate) accepted: i1_accepted::Accepted,
    pub(crate) outcome: i2_outcome::Outcomes,
    pub(crate) capacity: i3_capacity::Capacities,
    pub(crate) merge: i4_merge::Merge,
    pub(crate) stop: i6_stop::Stops,
    pub(crate) log: i7_log::Logs,
    pub(crate) faults: i8_faults::FaultFailures,
    pub(crate) copies: i9_copies::Copies,
    pub(crate) sweeps: i10_sweeps::Sweeps,
    pub(crate) holds: i15_holds::Holds,
    pub(crate) rounds: i17_rounds::Rounds,
    pub(crate) changes: i29_changes::Changes,
    pub(crate) once: once::Once,
    pub(crate) checkpoints: checkpoints::Checkpoints,
}

impl Checks {
    pub(crate) fn new(plan: &Plan) -> Self {
        let is_calm = plan.calm && !plan.hanging_disk;
        Self {
            accepted: i1_accepted::Accepted::default(),
            outcome: i2_outcome::Outcomes::default(),
            capacity: i3_capacity::Capacities,
            merge: i4_merge::Merge::default(),
            stop: i6_stop::Stops::default(),
            log: i7_log::Logs::default(),
            faults: i8_faults::FaultFailures::default(),
            copies: i9_copies::Copies::default(),
            sweeps: i10_sweeps::Sweeps::new(is_calm),
            holds: i15_holds::Holds::new(is_calm),
            rounds: i17_rounds::Rounds::default(),
            changes: i29_changes::Changes::default(),
            once: once::Once::new(is_calm),
            checkpoints: checkpoints::Checkpoints::default(),
        }
    }

    /// Checks everything that a step can have violated on its own host.
    pub(crate) fn after_step(&mut self, host: usize, hosts: &[Host], now_us: u64) -> Result<(), Violation> {
        self.capacity.check(host, &hosts[host])?;
        self.outcome.check_held(host, hosts)?;
        self.stop.check(host, &hosts[host], now_us)
    }

    /// Checks the invariants that must be true at the end.
    pub(crate) fn at_end(&self, hosts: &[Host]) -> Result<(), Violation> {
        self.accepted.check(hosts)?;
        self.merge.check_agreement(hosts)?;
        self.changes.check_final(hosts)?;
        self.outcome.check_final(hosts)
    }

    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage = self.outcome.coverage.clone();
        coverage.add(&self.once.coverage);
        coverage
    }
}

impl Violation {
    pub(crate) fn new(invariant: &'static str, what: String) -> Self {
        Self { invariant, what }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

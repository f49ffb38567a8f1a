//! I14: no job is run or offered by a host whose release lacks a feature that the job needs. Injected bug:
//! `ignore-features`.

use proto::GroupSpec;
use proto::feature::Feature;

use super::super::host::Host;
use super::super::upgrades::FIRST_RELEASE;
use super::Violation;

/// Checks a host that runs or offers a job.
pub(crate) fn check(at: usize, host: &Host, spec: &GroupSpec) -> Result<(), Violation> {
    match Feature::of_job(spec).find(|_| host.software == FIRST_RELEASE) {
        Some(feature) => Err(Violation::new("I14", format!("host {at} runs or offers a job, but lacks {feature:?}"))),
        None => Ok(()),
    }
}

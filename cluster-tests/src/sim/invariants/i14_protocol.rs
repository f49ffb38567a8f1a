//! I14: no job is run or offered by a host of a release before that which has accepted it. Injected bug:
//! `ignore-protocol`.

use proto::GroupSpec;

use super::super::host::Host;
use super::Violation;

/// Checks a host that runs or offers a job.
pub(crate) fn check(at: usize, host: &Host, spec: &GroupSpec) -> Result<(), Violation> {
    let required = spec.requirement.protocol;
    if host.capacity.protocol() < required {
        return Err(Violation::new("I14", format!("host {at} runs or offers a job, but lacks protocol {required}")));
    }
    Ok(())
}

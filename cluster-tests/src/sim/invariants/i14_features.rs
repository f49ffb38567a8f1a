//! I14: no job is run or offered by a host whose release lacks a feature that the job needs. Injected bug:
//! `ignore-features`.

use proto::GroupSpec;

use super::super::host::Host;
use super::super::upgrades::{NEWER_FEATURE, OLDEST_RELEASE};
use super::Violation;

/// Checks a host that runs or offers a job.
pub(crate) fn check(at: usize, host: &Host, spec: &GroupSpec) -> Result<(), Violation> {
    if host.software == OLDEST_RELEASE && NEWER_FEATURE.is_required(&spec.requirement) {
        return Err(Violation::new("I14", format!("host {at} runs or offers a job, but lacks {NEWER_FEATURE:?}")));
    }
    Ok(())
}

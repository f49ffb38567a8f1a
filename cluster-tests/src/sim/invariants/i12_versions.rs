//! I12: a version keeps its number and its content, and each label names one version, also after both sides of a
//! partition have used a number. Nodes with the same entries have the same labels. Injected bug: `same-labels`.

use std::collections::BTreeMap;

use proto::ContentId;
use proto::version::Selector;

use super::super::coverage::Coverage;
use super::super::host::Host;
use super::Violation;

/// `added` has the number that each version got.
pub(crate) fn check(
    hosts: &[Host],
    added: &BTreeMap<ContentId, u64>,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let histories: Vec<_> = hosts.iter().map(|host| (host.disk.vector(), host.disk.history())).collect();
    for (at, (vector, history)) in histories.iter().enumerate() {
        let fail = |what: String| Err(Violation::new("I12", format!("on host {at}, {what}")));
        for version in history.versions() {
            if added.get(&version.manifest) != Some(&version.number) {
                return fail(format!("{} has a content that nobody has added with this number", version.label));
            }
            for selector in [Selector::Label(version.label.clone()), Selector::Hash(version.manifest.to_string())] {
                if history.resolve(&selector).ok() != Some(version) {
                    return fail(format!("{selector} does not name the version {}", version.manifest.short()));
                }
            }
            if version.label.contains('-') {
                coverage.count("number of a version used twice");
            }
        }
        if histories.iter().any(|other| other.0 == *vector && other.1 != *history) {
            return fail("the versions differ from those of a host with the same entries".to_owned());
        }
    }
    Ok(())
}

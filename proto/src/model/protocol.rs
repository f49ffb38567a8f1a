//! The number that tells a release from the one before it. A node announces its number, and new work requires that of
//! the node which accepts it. So a node neither runs nor coordinates work that it would misread.
//!
//! The layouts of [`Capacity`] and of a requirement are fixed, so the number travels as a label.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::model::capacity::Capacity;
use crate::model::stored_requirement::FEATURE_NAMES;

/// The protocol of this release. Nodes of 0.6.0 announce none, which counts as 0.
pub const PROTOCOL: u32 = 8;

pub(crate) const LABEL_PREFIX: &str = "fnode.feature/";
const NUMBER_PREFIX: &str = "fnode.feature/protocol-";

#[must_use]
pub fn label(number: u32) -> String {
    format!("{NUMBER_PREFIX}{number}")
}

/// The number in a label. `None` for any other label.
#[must_use]
pub fn number_in(key: &str) -> Option<u32> {
    let digits = key.strip_prefix(NUMBER_PREFIX)?;
    digits.parse().ok().filter(|_| !digits.starts_with(['0', '+']))
}

/// The labels of a node of this release. A node of 0.6.0 looks for the names of features among them.
#[must_use]
pub fn node_labels() -> BTreeMap<String, String> {
    let features = FEATURE_NAMES.iter().map(|name| format!("{LABEL_PREFIX}{name}"));
    features.chain([label(PROTOCOL)]).map(|key| (key, String::new())).collect()
}

impl Capacity {
    /// The protocol that the node announces.
    #[must_use]
    pub fn protocol(&self) -> u32 {
        let following = self.labels.range::<str, _>((Bound::Included(NUMBER_PREFIX), Bound::Unbounded));
        following.map_while(|(key, _)| number_in(key)).max().unwrap_or(0)
    }

    /// Whether the node can read work that requires `protocol`.
    #[must_use]
    pub fn has_protocol(&self, protocol: u32) -> bool {
        protocol == 0 || protocol <= self.protocol()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::capacity::{Requirement, Reservation, UnmetRequirement};
    use crate::model::labels::user_labels;

    #[test]
    fn a_node_runs_the_work_of_its_release_and_of_earlier_ones() {
        let node = Capacity { cpu_milli: 1_000, labels: node_labels(), ..Capacity::default() };
        let idle = Reservation::default();
        for protocol in [0, PROTOCOL - 1, PROTOCOL] {
            assert!(node.fits(&Requirement { protocol, ..Requirement::default() }, &idle));
        }
        let newer = Requirement { protocol: PROTOCOL + 2, ..Requirement::default() };
        assert!(!node.fits(&newer, &idle));
        assert_eq!(node.lacks(&newer, &idle), [UnmetRequirement::Label(label(PROTOCOL + 2))]);
        assert!(user_labels(&node.labels).is_empty());
    }
}

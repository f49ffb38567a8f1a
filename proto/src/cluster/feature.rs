//! What a node can do that nodes of an earlier release cannot. A node announces each feature as a label, and a job
//! requires the labels of the features that it needs. All releases enforce labels, so no older node runs such a job.

use std::collections::BTreeMap;

use crate::capacity::Requirement;

const LABEL_PREFIX: &str = "fnode.feature/";

/// Something that a job can need from the software of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Bundles that do not pass [`crate::Manifest::check_portable`].
    AnyNames,
    /// The options in [`crate::job_options::JobOptions`] about checkpoints and signals.
    SaveOptions,
}

impl Feature {
    const ALL: [Self; 2] = [Self::AnyNames, Self::SaveOptions];

    /// The end of its label, and how users know it.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::AnyNames => ("any-names", "the links or the file names of this job"),
            Self::SaveOptions => ("save-options", "--checkpoint, --grace, --signal and --resume"),
        }
    }

    fn label(self) -> String {
        format!("{LABEL_PREFIX}{}", self.texts().0)
    }

    /// The labels of a node with this software.
    pub fn labels() -> impl Iterator<Item = (String, String)> {
        Self::ALL.into_iter().map(|feature| (feature.label(), String::new()))
    }

    /// Adds this feature to the requirements of a job, or removes it.
    pub fn require(self, requirement: &mut Requirement, is_needed: bool) {
        if is_needed {
            requirement.labels.insert(self.label(), String::new());
        } else {
            requirement.labels.remove(&self.label());
        }
    }

    /// For what a node without the label `key` needs an upgrade. `None` if the label is not that of a feature.
    #[must_use]
    pub fn purpose_of(key: &str) -> Option<&str> {
        let name = key.strip_prefix(LABEL_PREFIX)?;
        Some(Self::ALL.into_iter().map(Self::texts).find(|texts| texts.0 == name).map_or(name, |texts| texts.1))
    }
}

/// The labels that users see: all but those of features.
#[must_use]
pub fn user_labels(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let own = labels.iter().filter(|(key, _)| Feature::purpose_of(key).is_none());
    own.map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capacity::{Capacity, Reservation, UnmetRequirement};

    #[test]
    fn only_a_node_with_the_feature_runs_a_job_that_needs_it() {
        let older = Capacity { cpu_milli: 1_000, ..Capacity::default() };
        let newer = Capacity { labels: Feature::labels().collect(), ..older.clone() };
        let (mut required, idle) = (Requirement::default(), Reservation::default());
        Feature::SaveOptions.require(&mut required, true);
        assert!(newer.fits(&required, &idle) && user_labels(&newer.labels).is_empty());
        let lacks = older.lacks(&required, &idle);
        let [UnmetRequirement::Label(key)] = lacks.as_slice() else { panic!("{lacks:?}") };
        assert!(Feature::purpose_of(key).is_some_and(|purpose| purpose.contains("--grace")));
        Feature::SaveOptions.require(&mut required, false);
        assert!(older.fits(&required, &idle));
    }
}

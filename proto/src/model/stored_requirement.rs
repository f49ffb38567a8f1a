//! The stored form of a [`Requirement`]. Its layout is that of the first release, so the protocol and the flags are
//! stored as labels. No other file knows the labels of the flags.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::capacity::{JobFlags, Requirement};
use crate::model::protocol::{self, LABEL_PREFIX};

/// The features of the releases up to 0.6.0. Their jobs have a label for each one that they needed.
#[rustfmt::skip]
pub(crate) const FEATURE_NAMES: [&str; 50] = [
    "large-clusters", "sweeps", "inputs", "services", "schedules", "workspaces", "pipelines", "any-names",
    "save-options", "checkpoint-paths", "exact-values", "statistics", "functions", "live-files", "erasure",
    "projects", "build-options", "gpu-choice", "retraining", "job-edits", "gpu-share", "preemption", "sessions",
    "several-nodes", "temporary-nodes", "keeper", "permanent-duties", "earlier-jobs", "personal-secrets",
    "shared-directory", "reuse", "reused-values", "hub-models", "named-logs", "all-cpus", "all-memory",
    "language-engines", "outages", "start-options", "declared-paths", "inputs-in-place", "optional-steps",
    "inputs-beside", "changes", "tracing", "written-models", "corrections", "reservations", "levers", "plan",
];

/// The labels of a stored job that mean nothing today, with one bit for each of [`FEATURE_NAMES`]. They are written
/// again, because nodes compare their snapshots by hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnusedLabels(u64);

fn flag_named<'a>(flags: &'a mut JobFlags, name: &str) -> Option<&'a mut bool> {
    Some(match name {
        "preemption" => &mut flags.is_preemptible,
        "all-cpus" => &mut flags.takes_all_cpus,
        "all-memory" => &mut flags.takes_all_memory,
        "several-nodes" => &mut flags.has_ranks,
        "hub-models" => &mut flags.uses_hub,
        "projects" => &mut flags.installs_project,
        "exact-values" => &mut flags.has_exact_values,
        _ => return None,
    })
}

impl Serialize for Requirement {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored = self.clone();
        for (bit, name) in FEATURE_NAMES.iter().enumerate() {
            let is_flag_set = flag_named(&mut stored.flags, name).is_some_and(|flag| *flag);
            if is_flag_set || self.unused_labels.0 & (1 << bit) != 0 {
                stored.labels.insert(format!("{LABEL_PREFIX}{name}"), String::new());
            }
        }
        if self.protocol > 0 {
            stored.labels.insert(protocol::label(self.protocol), String::new());
        }
        Self::serialize(&stored, serializer)
    }
}

impl<'de> Deserialize<'de> for Requirement {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut requirement = Self::deserialize(deserializer)?;
        for (key, value) in std::mem::take(&mut requirement.labels) {
            if !value.is_empty() || !read_label(&mut requirement, &key) {
                requirement.labels.insert(key, value);
            }
        }
        Ok(requirement)
    }
}

/// Sets the field that the label `key` stands for. Returns whether there is one.
fn read_label(requirement: &mut Requirement, key: &str) -> bool {
    if let Some(number) = protocol::number_in(key).filter(|_| requirement.protocol == 0) {
        requirement.protocol = number;
        return true;
    }
    let Some(name) = key.strip_prefix(LABEL_PREFIX) else { return false };
    let Some(bit) = FEATURE_NAMES.iter().position(|known| *known == name) else { return false };
    match flag_named(&mut requirement.flags, name) {
        Some(flag) => *flag = true,
        None => requirement.unused_labels.0 |= 1 << bit,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec::{decode_body, encode_body};

    /// Reads labels as a release has stored them, and checks that no byte changes.
    fn read(names: &[&str]) -> Requirement {
        let mut stored = Requirement::default();
        stored.labels.extend(names.iter().map(|name| (format!("fnode.feature/{name}"), String::new())));
        stored.labels.insert("rack".to_owned(), "b".to_owned());
        let bytes = encode_body(&stored);
        let read: Requirement = decode_body(&bytes).unwrap();
        assert_eq!(encode_body(&read), bytes, "{names:?}");
        read
    }

    #[test]
    fn stored_labels_become_flags_and_no_node_needs_them() {
        let none = JobFlags::default();
        for (name, expected) in [
            ("preemption", JobFlags { is_preemptible: true, ..none }),
            ("all-cpus", JobFlags { takes_all_cpus: true, ..none }),
            ("all-memory", JobFlags { takes_all_memory: true, ..none }),
            ("several-nodes", JobFlags { has_ranks: true, ..none }),
            ("hub-models", JobFlags { uses_hub: true, ..none }),
            ("projects", JobFlags { installs_project: true, ..none }),
            ("exact-values", JobFlags { has_exact_values: true, ..none }),
            ("sweeps", none),
        ] {
            assert_eq!(read(&[name]).flags, expected, "{name}");
        }
        assert!(read(&FEATURE_NAMES).labels.keys().eq(["rack"]));
    }

    #[test]
    fn the_protocol_becomes_a_number_and_an_unknown_label_stays_required() {
        assert_eq!(read(&["protocol-12", "plan"]).protocol, 12);
        for odd in ["protocol-08", "protocol-0", "protocol-", "teleport"] {
            let read = read(&[odd]);
            assert_eq!((read.protocol, read.labels.len()), (0, 2), "{odd}");
        }
        assert_eq!(read(&["protocol-8", "protocol-9"]).labels.len(), 2);
    }
}
